"""Each network condition against each kind of target, on real servers. curl and redis-cli are the truth.

Only the resolver is substituted. A silent address is a listener whose backlog is full, so that it ignores connections.
"""

import asyncio
import os
import shutil
import socket
import subprocess
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from urllib.parse import urlsplit

import pytest

from comun import network, store
from comun.brokers.address import BrokerAddress
from comun.causes import Code
from comun.errors import SuiteError
from comun.http.connection import Destination
from experimento.faults.inject.confirmation import Confirmation
from experimento.sources import redis as redis_witness
from experimento.system.file.fault_tables import CommandFault
from experimento.system.reading import parse_system
from experimento.workload.reachability import check_reachable
from observatorio.probes import build_probe
from observatorio.probes.probe_queue import ProbeQueue
from observatorio.watch import target_table
from tests.support.raw_server import answering, response
from tests.support.servers import redis_server
from tests.support.tls import PlainAuthority, ended_here, redis_with_tls
from tests.support.waiting import missing

pytestmark = pytest.mark.extended

NAME = "shop.test"
LIVE = "127.0.0.1"  # where the servers listen
SILENT = "127.0.0.2"
SILENT_IPV6 = "::1"
CLOSED = "127.0.0.3"
SHORT = 0.9  # seconds; the timeout where nothing will answer
LONG = 20.0  # the timeout elsewhere
TLS_SCHEMES = ("https", "rediss", "amqps")
CURL_OUTCOMES = {0: "up", 7: "refused", 28: "timeout", 60: "tls"}  # by exit code
OUTCOMES_BY_WORDS = {
    "nadie escucha": "refused",
    "nombre de equipo desconocido": "dns",
    "el DNS no responde": "silent dns",
    "fallo de TLS": "tls",
    "certificado no válido": "tls",
    "sin respuesta": "timeout",
    "timed out": "timeout",
    "no responde": "timeout",
}


@dataclass(frozen=True)
class Condition:
    outcome: str
    addresses: tuple[str, ...] = (LIVE,)  # what the resolver answers for `host`
    host: str = NAME
    certificate: str = ""  # if set, the condition applies only to TLS
    trust_variable: str = "SSL_CERT_FILE"


CONDITIONS = {
    "sound": Condition("up"),
    "an address for a name": Condition("up", host=LIVE),
    "first address silent": Condition("up", (SILENT, LIVE)),
    "broken IPv6": Condition("up", (SILENT_IPV6, LIVE)),
    "first address closed": Condition("up", (CLOSED, LIVE)),
    "last address silent": Condition("up", (LIVE, SILENT)),
    "localhost unknown to the resolver": Condition("up", (), host="shop.localhost"),
    "all addresses closed": Condition("refused", (CLOSED, "127.0.0.4")),
    "only address silent": Condition("timeout", (SILENT,)),
    "one silent and one closed": Condition("timeout", (SILENT, CLOSED)),
    "unknown name": Condition("dns", ()),
    "silent resolver": Condition("silent dns", ()),
    "authority in REQUESTS_CA_BUNDLE": Condition("up", certificate="valid", trust_variable="REQUESTS_CA_BUNDLE"),
    "authority in CURL_CA_BUNDLE": Condition("up", certificate="valid", trust_variable="CURL_CA_BUNDLE"),
    "untrusted certificate": Condition("tls", certificate="untrusted"),
    "expired certificate": Condition("tls", certificate="expired"),
    "certificate for another name": Condition("tls", certificate="misnamed"),
    "untrusted behind a silent address": Condition("tls", (SILENT, LIVE), certificate="untrusted"),
}


def probe(table, timeout, own_store=None):
    target = target_table.build({"name": "shop", "timeout": f"{timeout}s", **table}, os.getenv, LONG)
    (failure,) = ProbeQueue(target, build_probe(target, target.probe, own_store), at_once=1).run_all(["an id"])
    if failure is None or failure.cause.code is Code.QUEUE_MISSING:  # which only the broker can have said
        return "up"
    code = failure.cause.code.value
    if code == Code.BROKER:
        code = failure.cause.detail.partition(" ")[0]
    return "silent dns" if code == Code.DNS and ", > " in failure.cause.detail else code


def probe_url(url, timeout, _request):
    return probe({"url": url}, timeout)


def probe_queue(url, timeout, request):
    # An application's client verifies only what its settings ask for, and so does the probe.
    parts = urlsplit(url)
    queries = {"rediss": "?ssl_cert_reqs=required", "amqps": f"?ssl_server_hostname={parts.hostname}"}
    table = {"broker": url + queries.get(parts.scheme, ""), "queue": "absent"}
    return probe(table, timeout, store.connect(request.getfixturevalue("broker_url")))


def read_witness(address, timeout, request):
    request.getfixturevalue("monkeypatch").setattr(redis_witness, "_TIMEOUT", timeout)
    return name_outcome(lambda: redis_witness.RedisWitness(address, "done")(()))


def read_result_backend(url, timeout, request):
    return read_witness(BrokerAddress(url, {"global_keyprefix": "shop:"}), timeout, request)


def confirm_fault(url, _timeout, request):
    table = CommandFault(name="stop", inject="true", undo="true", confirm_url=url)
    why = Confirmation(table, request.getfixturevalue("tmp_path")).find_failure()
    return name_message(why) if why else "up"


def prepare_load(url, timeout, request):
    path = request.getfixturevalue("tmp_path") / "experiment.toml"
    system = parse_system(f'[put]\nurl = "{url}"\n', path, os.getenv, needs_load=False)
    return name_outcome(lambda: check_reachable(system, timeout))


def name_outcome(action):
    try:
        action()
    except SuiteError as exc:
        return name_message(str(exc))
    return "up"


def name_message(message):
    return next((outcome for words, outcome in OUTCOMES_BY_WORDS.items() if words in message), message)


@dataclass(frozen=True)
class Kind:
    connect: Callable[..., str]
    scheme: str


KINDS = {
    **{f"{scheme} target": Kind(probe_url, scheme) for scheme in ("http", "https", "tcp", "redis", "rediss")},
    **{f"{scheme} queue": Kind(probe_queue, scheme) for scheme in ("redis", "rediss", "amqp", "amqps")},
    **{f"{scheme} witness": Kind(read_witness, scheme) for scheme in ("redis", "rediss")},
    "redis result backend": Kind(read_result_backend, "redis"),
    **{f"{scheme} confirmation": Kind(confirm_fault, scheme) for scheme in ("http", "tcp")},
    **{f"{scheme} load": Kind(prepare_load, scheme) for scheme in ("http", "https")},
}


class Servers:
    """Starts each server when a test first needs it."""

    def __init__(self, folder, stack, get_rabbit_url):
        self._folder = folder
        self._stack = stack
        self._get_rabbit_url = get_rabbit_url
        self._ports = {}
        self._silent_ipv6_ports = set()
        self.authority = PlainAuthority(folder / "ours")
        names = f"DNS:{NAME},DNS:shop.localhost,IP:{LIVE}"
        self._certificates = {
            "valid": self.authority.issue("valid", names),
            "expired": self.authority.issue("expired", names, days=0),
            "misnamed": self.authority.issue("misnamed", "DNS:other.test"),
            "untrusted": PlainAuthority(folder / "theirs").issue("untrusted", names),
        }

    def make_url(self, scheme, condition):
        port = self.get_port(scheme, condition.certificate or "valid")
        if SILENT_IPV6 in condition.addresses:
            self._silence_ipv6(port)
        if scheme.startswith("amqp"):
            return f"{scheme}://guest:guest@{condition.host}:{port}{urlsplit(self._get_rabbit_url()).path}"
        return f"{scheme}://{condition.host}:{port}"

    def get_port(self, scheme, certificate="valid"):
        if (scheme, certificate) not in self._ports:
            port = self._start(scheme, self._certificates[certificate])
            self._stack.enter_context(ignoring_connections(SILENT, port))
            self._ports[scheme, certificate] = port
        return self._ports[scheme, certificate]

    def _silence_ipv6(self, port):
        if port in self._silent_ipv6_ports:
            return
        try:
            self._stack.enter_context(ignoring_connections(SILENT_IPV6, port, socket.AF_INET6))
        except OSError as exc:
            pytest.skip(f"this machine has no IPv6 loopback: {exc}")
        self._silent_ipv6_ports.add(port)

    def _start(self, scheme, certificate):
        if scheme == "sentinel":
            configuration = self._folder / "sentinel.conf"
            configuration.write_text(f"sentinel monitor mymaster {LIVE} {self.get_port('redis')} 1\n")
            return self._stack.enter_context(redis_server(self._folder, configuration, "--sentinel"))
        if scheme in ("http", "tcp"):
            return urlsplit(self._stack.enter_context(answering(response())).url).port
        if scheme == "amqp":
            return urlsplit(self._get_rabbit_url()).port
        if scheme == "redis":
            return self._stack.enter_context(redis_server(self._folder))
        if scheme == "rediss":
            return self._stack.enter_context(redis_with_tls(self._folder, *certificate))
        return self._stack.enter_context(ended_here(*certificate, self.get_port(scheme.removesuffix("s"))))


@contextmanager
def ignoring_connections(address, port, family=socket.AF_INET):
    with socket.create_server((address, port), family=family, backlog=0), ExitStack() as waiting:
        with suppress(TimeoutError):
            while True:
                waiting.enter_context(socket.create_connection((address, port), timeout=0.2))
        yield


@pytest.fixture(scope="module")
def servers(request, tmp_path_factory):
    with ExitStack() as stack:
        yield Servers(tmp_path_factory.mktemp("servers"), stack, lambda: request.getfixturevalue("rabbit_url"))


@pytest.fixture
def impose(monkeypatch, servers):
    """Return a function that makes the resolver and the environment those of a condition.

    Its result is a function that makes a silent resolver fail.
    """
    look_up = socket.getaddrinfo
    has_ended = threading.Event()

    def impose(condition):
        def answer(host, *arguments, **options):
            if host != condition.host or host == LIVE:
                return look_up(host, *arguments, **options)
            if condition.outcome == "silent dns":
                has_ended.wait(10)
            if not condition.addresses:
                raise socket.gaierror(socket.EAI_NONAME, "unknown")
            options.pop("flags", None)  # they would drop ::1 on a machine without another IPv6 address
            return [entry for address in condition.addresses for entry in look_up(address, *arguments, **options)]

        monkeypatch.setattr(socket, "getaddrinfo", answer)
        monkeypatch.setenv("no_proxy", "*")
        monkeypatch.setenv(condition.trust_variable, str(servers.authority.file))
        return has_ended.set

    yield impose
    has_ended.set()


def list_cases(schemes_by_name, conditions=CONDITIONS):
    return [
        pytest.param(name, condition, id=f"{name}: {title}")
        for name, scheme in schemes_by_name.items()
        for title, condition in conditions.items()
        if scheme in TLS_SCHEMES or not condition.certificate
    ]


def choose_timeout(condition):
    return SHORT if condition.outcome in ("timeout", "silent dns") else LONG


def run_tool(name, *arguments):
    argv = [shutil.which(name) or missing(f"{name} is not installed"), *arguments]
    return subprocess.run(argv, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(("kind", "condition"), list_cases({name: kind.scheme for name, kind in KINDS.items()}))
def test_every_kind_of_target_has_the_outcome_of_the_condition(kind, condition, servers, impose, request):
    url = servers.make_url(KINDS[kind].scheme, condition)
    impose(condition)
    first_address_expires = time.monotonic() + LONG / 3  # a queue's probe gives a connection a third of its timeout
    assert KINDS[kind].connect(url, choose_timeout(condition), request) == condition.outcome
    assert time.monotonic() < first_address_expires


@pytest.mark.parametrize("title", ["sound", "first address silent", "broken IPv6", "localhost unknown to the resolver"])
def test_a_queue_behind_a_sentinel_is_reached(title, servers, impose, request):
    """The table has no such kind, because redis-py does not keep why a sentinel failed."""
    url = servers.make_url("sentinel", CONDITIONS[title])
    impose(CONDITIONS[title])
    first_address_expires = time.monotonic() + LONG / 3
    assert probe_queue(url, LONG, request) == "up"
    assert time.monotonic() < first_address_expires


def test_a_lookup_that_fails_after_its_request_has_timed_out_logs_nothing(impose, caplog):
    end_silence = impose(CONDITIONS["silent resolver"])

    async def outlive_request():
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(Destination().resolver.resolve(NAME, 80), 0.05)
        end_silence()
        await asyncio.wait(asyncio.all_tasks() - {asyncio.current_task()})

    asyncio.run(outlive_request())
    assert not caplog.text


def test_a_blocking_client_may_be_called_from_a_coroutine(servers, impose):
    port = servers.get_port("redis")
    impose(CONDITIONS["first address silent"])

    async def read_peer():
        with network.connect(NAME, port, LONG) as sock:
            return sock.getpeername(), sock.gettimeout()

    assert asyncio.run(read_peer()) == ((LIVE, port), LONG)


def test_a_lookup_that_outlasts_the_timeout_does_not_fail_the_suites_own_store(servers, monkeypatch):
    port = servers.get_port("redis")
    look_up = socket.getaddrinfo

    def answer_late(_host, *arguments, **options):
        time.sleep(1.5 * SHORT)
        return look_up(LIVE, *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", answer_late)
    assert store.command(f"redis://{NAME}:{port}", "PING", timeout=SHORT)


# curl is given the addresses, so it asks no resolver. Its versions differ on the cause when two addresses fail.
CURL_CONDITIONS = {
    title: condition
    for title, condition in CONDITIONS.items()
    if "dns" not in condition.outcome and title != "one silent and one closed"
}


@pytest.mark.parametrize(("scheme", "condition"), list_cases({"http": "http", "https": "https"}, CURL_CONDITIONS))
def test_curl_has_that_outcome(scheme, condition, servers):
    url = servers.make_url(scheme, condition)
    timeout = min(choose_timeout(condition), 6)  # curl may give half of it to a family's first address
    options = ["--noproxy", "*", "--cacert", servers.authority.file, "--max-time", str(timeout)]
    if condition.addresses:
        addresses = ",".join(f"[{address}]" if ":" in address else address for address in condition.addresses)
        options += ["--resolve", f"{NAME}:{urlsplit(url).port}:{addresses}"]
    assert CURL_OUTCOMES[run_tool("curl", *options, url).returncode] == condition.outcome


@pytest.mark.parametrize(
    ("certificate", "reply"),
    [("valid", "PONG"), ("untrusted", "certificate verify failed"), ("expired", "certificate verify failed")],
)
def test_redis_cli_judges_the_certificates_alike(certificate, reply, servers):
    """It checks no name, and takes no list of addresses."""
    address = ["-h", LIVE, "-p", str(servers.get_port("rediss", certificate))]
    result = run_tool("redis-cli", *address, "--tls", "--cacert", servers.authority.file, "ping")
    assert reply in result.stdout + result.stderr
