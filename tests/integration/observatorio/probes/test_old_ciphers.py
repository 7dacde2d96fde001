"""TLS 1.2 servers whose only cipher most builds of Python leave out. curl says what is right."""

import os
import shutil
import ssl
import subprocess
import threading
from contextlib import contextmanager
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
import trustme
from aiosmtpd.controller import Controller
from aiosmtpd.handlers import Sink

from comun.causes import Code
from comun.config.settings import Settings
from comun.http.client import fetch
from observatorio.probes import build_probe
from observatorio.probes.probe_queue import ProbeQueue
from observatorio.watch import target_table
from observatorio.watch.alerts.channels import channels
from observatorio.watch.alerts.failures import FAILURES
from observatorio.watch.alerts.watchdog import ping
from tests.support.waiting import free_port, missing

pytestmark = pytest.mark.extended
CIPHERS = ["AES128-GCM-SHA256", "AES256-SHA", "ECDHE-RSA-AES128-SHA"]
ALERT = {"kind": "test", "status": "available", "since": 1.7e9, "text": "prueba", "target": "default"}
# Python's own list since 3.10. Debian's builds use OpenSSL's.
PYTHONS_CIPHERS = "@SECLEVEL=2:ECDH+AESGCM:ECDH+CHACHA20:ECDH+AES:DHE+AES:!aNULL:!eNULL:!aDSS:!SHA1:!AESCCM"


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def do_POST(self):
        self.do_GET()


@pytest.fixture(autouse=True)
def usual_build(monkeypatch):
    """Give each new context the ciphers that it has outside Debian."""
    create = ssl.SSLContext.__new__

    def create_as_usual(*args, **options):
        context = create(*args, **options)
        context.set_ciphers(PYTHONS_CIPHERS)
        return context

    monkeypatch.setattr(ssl.SSLContext, "__new__", create_as_usual)
    monkeypatch.setenv("no_proxy", "127.0.0.1")


@pytest.fixture
def authority(tmp_path, monkeypatch):
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    return authority


def make_context(authority, cipher, host="127.0.0.1", **options):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    context.set_ciphers(cipher)
    authority.issue_cert(host, key_type=trustme.KeyType.RSA, **options).configure_cert(context)
    return context


@contextmanager
def serve(context):
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield f"https://127.0.0.1:{server.server_port}/"
        server.shutdown()


def does_curl_read(url):
    if not shutil.which("curl"):
        missing("curl is not installed")
    argv = ["curl", "-fs", "--cacert", os.environ["SSL_CERT_FILE"], url]
    return subprocess.run(argv, check=False).returncode == 0


def probe(url):
    target = target_table.build({"name": "site", "url": url}, lambda _name: None, 20.0)
    (failure,) = ProbeQueue(target, build_probe(target, target.probe), at_once=1).run_all(["an id"])
    return failure and failure.cause.code


def list_channels(url):
    return channels(Settings(alert_webhook=url, alert_urls=url.replace("https", "jsons"))).values()


@pytest.mark.parametrize("cipher", CIPHERS)
def test_probes_loads_and_alerts_reach_a_site_that_curl_reads(authority, cipher):
    with serve(make_context(authority, cipher)) as url:
        assert does_curl_read(url)
        assert probe(url) is None
        assert fetch(url, timeout=20).status == fetch(url, timeout=20, verify=False).status == 200
        assert not ping(url)
        for deliver in list_channels(url):
            deliver(ALERT)


@pytest.mark.parametrize("flaw", ["unknown authority", "another name", "expired", "no encryption", "no certificate"])
def test_a_site_that_curl_refuses_is_refused(authority, flaw):
    past = {"not_before": datetime(2020, 1, 1, tzinfo=UTC), "not_after": datetime(2021, 1, 1, tzinfo=UTC)}
    context = make_context(
        trustme.CA() if flaw == "unknown authority" else authority,
        {"no encryption": "eNULL:@SECLEVEL=0", "no certificate": "aNULL:@SECLEVEL=0"}.get(flaw, CIPHERS[0]),
        "shop.example" if flaw == "another name" else "127.0.0.1",
        **(past if flaw == "expired" else {}),
    )
    with serve(context) as url:
        assert not does_curl_read(url)
        assert probe(url) is Code.TLS
        assert ping(url)
        for deliver in list_channels(url):
            with pytest.raises(FAILURES):
                deliver(ALERT)


def test_mail_reaches_a_server_with_an_old_cipher_despite_an_unreadable_bundle(authority, monkeypatch):
    monkeypatch.setenv("CURL_CA_BUNDLE", os.devnull)
    context = make_context(authority, CIPHERS[0])
    server = Controller(Sink(), "127.0.0.1", free_port(), ready_timeout=60, tls_context=context, require_starttls=True)
    server.start()
    try:
        url = f"mailtos://127.0.0.1:{server.port}?from=monitor@example.com&to=ops@example.com"
        (deliver,) = channels(Settings(alert_urls=url)).values()
        deliver(ALERT)
    finally:
        server.stop()
