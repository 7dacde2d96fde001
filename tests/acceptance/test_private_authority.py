"""Brokers and targets whose certificate comes from an authority that a plain `openssl req -x509` made."""

import shutil
import subprocess
from contextlib import contextmanager
from urllib.parse import urlsplit

import pytest
import requests

from comun import store
from comun.brokers import connection
from comun.brokers.address import BrokerAddress
from comun.causes import Code
from comun.config import addresses, receptor_model
from comun.config.settings import Settings
from comun.errors import StoreUnavailable
from comun.messaging.celery_app import SuiteCelery
from comun.messaging.rabbitmq import RabbitQueues
from experimento.exits import Exit
from observatorio.probes.redis import RedisProbe
from tests.support import rabbitmq, tls
from tests.support.waiting import missing, wait_until

VARIABLES = ("SSL_CERT_FILE", "SSL_CERT_DIR", "REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE")
ADVICE = "una autoridad propia va en SSL_CERT_FILE"
FLAWS = {  # how to issue the certificate, and the cause
    "wrong name": ({"host": "DNS:other.test"}, "IP address mismatch"),
    "expired": ({"days": 0}, "certificate has expired"),
    "untrusted": ({}, "unable to get local issuer certificate"),
}


@pytest.fixture(autouse=True)
def no_other_trust(monkeypatch):
    for name in VARIABLES:
        monkeypatch.delenv(name, raising=False)


@pytest.fixture
def authority(tmp_path):
    return tls.PlainAuthority(tmp_path / "authority")


@pytest.fixture
def port(authority, tmp_path):
    with tls.redis_with_tls(tmp_path, *authority.issue("redis")) as number:
        yield number


@contextmanager
def sentinel(folder, authority, certificate, primary_port):
    """Yield the start of the URL of a sentinel that speaks only TLS."""
    configuration = folder / "sentinel.conf"
    configuration.write_text(f"sentinel monitor main 127.0.0.1 {primary_port} 1\n")
    options = ("--tls-replication", "yes", "--tls-ca-cert-file", authority.file, "--tls-auth-clients", "no")
    with tls.redis_with_tls(folder, *certificate, configuration, "--sentinel", *options) as number:
        yield f"sentinel://127.0.0.1:{number}/0?primary=main&tls=true"


def issue_flawed(authority, folder, flaw):
    issuer = tls.PlainAuthority(folder / "stranger") if flaw == "untrusted" else authority
    certificate = issuer.issue("flawed", **FLAWS[flaw][0])
    if flaw == "expired":
        wait_until(lambda: subprocess.call(["openssl", "verify", "-CAfile", issuer.file, certificate[0]]) != 0, 10)
    return certificate


def does_redis_cli_connect(port, *options):
    if not shutil.which("redis-cli"):
        missing("redis-cli is not installed")
    argv = ["redis-cli", "--tls", "-h", "127.0.0.1", "-p", str(port), *options, "ping"]
    return subprocess.run(argv, capture_output=True, text=True, check=False).stdout == "PONG\n"


def connect_as_store(url):
    store.command(addresses.store(url), "PING", timeout=20)


def connect_as_worker(url):
    app = SuiteCelery(Settings(broker_url=addresses.broker(url), store_url="unix:///unused"), "prueba")
    with connection.translate_errors(), app.connection() as broker:
        broker.ensure_connection(max_retries=0, reraise_as_library_errors=False)


def connect_as_applications_broker(url):
    with connection.connect(BrokerAddress(url, tls={"ssl_cert_reqs": "required"})):
        pass


def connect_as_target(url):
    component = receptor_model.parse_target(url)
    if failure := RedisProbe(component.target, 20, 1).call("an id"):
        assert failure.cause.code is Code.TLS
        raise StoreUnavailable(failure.cause.describe())


BROKER_CLIENTS = [connect_as_store, connect_as_worker, connect_as_applications_broker]
CLIENTS = [*BROKER_CLIENTS, connect_as_target]


def assert_suite_works(suite):
    assert requests.get(f"{suite.url}/status?wait=30", timeout=60).json()["status"] in ("available", "unavailable")
    for command in (("status", "--check"), ("verify",), ("dead-letters",)):
        wait_until(lambda command=command: suite.run(*command).returncode == Exit.MET, 60)


def test_the_suite_runs_on_such_a_redis_and_watches_it(launch_suite, authority, port, tmp_path):
    url = f"rediss://127.0.0.1:{port}/0?ssl_ca_certs={authority.file}"
    assert does_redis_cli_connect(port, "--cacert", authority.file)
    targets = tmp_path / "targets.toml"
    targets.write_text(f'[[target]]\nname = "cache"\nurl = "{url}"\ninterval = "1s"\n')
    suite = launch_suite(BROKER_URL=url, TARGETS=str(targets)).wait_ready()
    wait_until(lambda: requests.get(f"{suite.url}/api/targets/cache", timeout=60).json()["state"] == "up", 60)
    assert suite.run("check", str(targets)).returncode == Exit.MET
    assert_suite_works(suite)


def test_the_suite_runs_through_such_a_sentinel(launch_suite, authority, port, tmp_path):
    with sentinel(tmp_path, authority, authority.issue("sentinel"), port) as url:
        assert_suite_works(launch_suite(BROKER_URL=url, REQUESTS_CA_BUNDLE=str(authority.file)).wait_ready())


def test_up_names_an_untrusted_certificate_and_its_cure(launch_suite, port):
    suite = launch_suite(BROKER_URL=f"rediss://127.0.0.1:{port}/0").wait_ready(ADVICE)
    assert "unable to get local issuer certificate" in suite.output()


@pytest.mark.parametrize("source", [*VARIABLES, "ssl_ca_certs", "ssl_ca_path"])
def test_each_source_of_trust_serves_each_client_until_it_is_withdrawn(authority, port, monkeypatch, source):
    url = f"rediss://127.0.0.1:{port}/0"
    subprocess.run(["openssl", "rehash", authority.file.parent], check=True, capture_output=True)
    path = authority.file.parent if source in ("SSL_CERT_DIR", "ssl_ca_path") else authority.file
    with monkeypatch.context() as patch:
        if source in VARIABLES:
            patch.setenv(source, str(path))
        for connect in CLIENTS:
            connect(url if source in VARIABLES else f"{url}?{source}={path}")
    for connect in CLIENTS:
        with pytest.raises(StoreUnavailable, match="local issuer"):
            connect(url)


@pytest.mark.parametrize("flaw", FLAWS)
def test_a_flawed_certificate_fails_with_its_cause(authority, port, tmp_path, flaw):
    certificate = issue_flawed(authority, tmp_path, flaw)
    trust = f"ssl_ca_certs={authority.file}"
    with tls.redis_with_tls(tmp_path, *certificate) as flawed_port:
        assert does_redis_cli_connect(flawed_port, "--cacert", authority.file) == (
            flaw == "wrong name"
        )  # it reads none
        for connect in CLIENTS:
            with pytest.raises(StoreUnavailable, match=FLAWS[flaw][1]) as failure:
                connect(f"rediss://127.0.0.1:{flawed_port}/0?{trust}")
            assert flaw == "untrusted" or ADVICE not in str(failure.value)
    with sentinel(tmp_path, authority, certificate, port) as url:
        for connect in BROKER_CLIENTS:
            with pytest.raises(StoreUnavailable, match=FLAWS[flaw][1]):
                connect(f"{url}&{trust}")


@pytest.mark.parametrize("option", ["ssl_check_hostname=false", "ssl_cert_reqs=none"])
def test_an_option_accepts_another_name_as_redis_cli_does(authority, tmp_path, option):
    with tls.redis_with_tls(tmp_path, *authority.issue("generic", host="DNS:other.test")) as port:
        for connect in CLIENTS:
            connect(f"rediss://127.0.0.1:{port}/0?ssl_ca_certs={authority.file}&{option}")


def test_a_client_shows_its_own_certificate_to_servers_that_ask_for_one(authority, tmp_path):
    made, key = authority.issue("client")
    query = f"ssl_ca_certs={authority.file}&ssl_certfile={made}&ssl_keyfile={key}"
    with tls.redis_with_tls(tmp_path, *authority.issue("redis"), "--tls-ca-cert-file", authority.file) as port:
        assert does_redis_cli_connect(port, "--cacert", authority.file, "--cert", made, "--key", key)
        for connect in CLIENTS:
            connect(f"rediss://127.0.0.1:{port}/0?{query}")
        with sentinel(tmp_path, authority, authority.issue("sentinel"), port) as url:
            for connect in BROKER_CLIENTS:
                connect(f"{url}&{query}&ssl_min_version=771")


def test_a_missing_file_is_named_and_a_stale_variable_stops_nothing(authority, port, monkeypatch, caplog):
    monkeypatch.setenv("CURL_CA_BUNDLE", "stale.pem")
    for connect in CLIENTS:
        connect(f"rediss://127.0.0.1:{port}/0?ssl_ca_certs={authority.file}")
        with pytest.raises(StoreUnavailable, match=r"ssl_ca_certs=missing\.pem.*no existe"):
            connect(f"rediss://127.0.0.1:{port}/0?ssl_ca_certs=missing.pem")
    assert "CURL_CA_BUNDLE=stale.pem" in caplog.text


def test_the_store_serves_as_celerys_result_backend(authority, port):
    app = SuiteCelery(Settings(broker_url=f"rediss://127.0.0.1:{port}/0?ssl_ca_certs={authority.file}"), "prueba")
    app.conf.result_backend = app.store_url
    app.backend.store_result("an-id", 7, "SUCCESS")
    assert app.backend.get_result("an-id") == 7


@pytest.mark.parametrize(
    "url",
    [
        "sentinel://one,two/0?ssl_ca_certs=ca.pem",  # it would connect without TLS
        "sentinel://one,two/0?tls=true&ssl_ca_cert=ca.pem",
        "amqp://host//?ssl_ca_certs=ca.pem",
        "amqps://host//?ssl_ca_cert=ca.pem",
        "amqps://host//?ssl_cert_reqs=perhaps",
    ],
)
def test_a_tls_option_that_would_be_ignored_is_refused(url):
    with pytest.raises(ValueError, match="una dirección"):
        addresses.broker(url)


@contextmanager
def rabbitmq_with_tls(certificate):
    with rabbitmq.virtual_host() as url:
        plain_port = urlsplit(url).port
        with tls.ended_here(*certificate, plain_port) as port:
            yield url.replace("amqp:", "amqps:").replace(f":{plain_port}/", f":{port}/")


def test_the_suite_runs_on_such_a_rabbitmq(launch_suite, authority, monkeypatch):
    with rabbitmq_with_tls(authority.issue("rabbitmq")) as url:
        suite = launch_suite(BROKER_URL=f"{url}?ssl_ca_certs={authority.file}").wait_ready()
        assert_suite_works(suite)
        assert suite.interrupt() == Exit.MET

        monkeypatch.setenv("CURL_CA_BUNDLE", str(authority.file))
        assert not RabbitQueues(url).is_busy()
        connect_as_applications_broker(url)


@pytest.mark.parametrize("flaw", FLAWS)
def test_a_rabbitmq_with_a_flawed_certificate_fails_with_its_cause(authority, tmp_path, flaw):
    with tls.redis_with_tls(tmp_path, *issue_flawed(authority, tmp_path, flaw)) as port:  # only its handshake is used
        url = f"amqps://guest:guest@127.0.0.1:{port}//?ssl_ca_certs={authority.file}"
        for connect in (connect_as_worker, lambda url: RabbitQueues(url).is_busy()):
            with pytest.raises(StoreUnavailable, match=FLAWS[flaw][1]):
                connect(url)


def test_an_applications_rabbitmq_whose_name_is_not_checked_trusts_only_its_own_authority(
    authority, tmp_path, monkeypatch
):
    public = tls.PlainAuthority(tmp_path / "public")
    monkeypatch.setenv("SSL_CERT_FILE", str(public.file))
    with (
        tls.redis_with_tls(tmp_path, *public.issue("anyone")) as port,
        pytest.raises(StoreUnavailable, match="local issuer"),
    ):
        connect_as_applications_broker(f"amqps://guest:guest@127.0.0.1:{port}//?ssl_ca_certs={authority.file}")
