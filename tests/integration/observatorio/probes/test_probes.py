"""Each kind of target against real local servers: conditions, causes, and the absence of secrets."""

import errno
import socket
import sys
import threading
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from importlib import import_module
from queue import SimpleQueue

import pytest
import trustme

from comun.causes import Cause, Code
from comun.config.receptor_model import PROBE_MODULES, Component
from comun.config.targets import Target
from comun.errors import ConfigurationError
from observatorio.probes import build_probe
from observatorio.probes.cause_log import CauseLog
from observatorio.probes.probe_queue import ProbeQueue
from observatorio.watch import target_table
from tests.support.broker_process import BrokerProcess
from tests.support.raw_server import answering, response
from tests.support.stub import serving
from tests.support.tls import ended_here
from tests.support.waiting import free_port, wait_until

SECRET = "s3cr3t"  # noqa: S105 made up
OK = response(b'{"status": "UP"}')


def cause_of(url, **keys):
    """Check a target once, and return its cause or None."""
    target = target_table.build({"name": "shop", "url": url, **keys}, lambda name: SECRET, 20.0)
    queue = ProbeQueue(target, build_probe(target, target.probe), at_once=1, observe=CauseLog(target).observe)
    (failure,) = queue.run_all(["an id"])
    return failure.cause if failure else None


@contextmanager
def replying(raw):
    """Answer the first bytes of one connection with `raw`, whatever the protocol. Yield the port."""
    with socket.create_server(("127.0.0.1", 0)) as server:

        def serve():
            with server.accept()[0] as connection:
                connection.recv(65_536)
                connection.sendall(raw)

        threading.Thread(target=serve, daemon=True).start()
        yield server.getsockname()[1]


@pytest.mark.parametrize(
    ("raw", "keys", "cause"),
    [
        (OK, {}, None),
        (response(SECRET.encode(), status=500), {}, Cause(Code.STATUS, "HTTP 500")),
        (response(status=204), {"status": "2xx"}, None),
        (response(b"", "Location: /login", status=302), {"status": "200-399"}, None),  # not followed
        (OK, {"json": {"status": "UP"}, "body_contains": "UP", "body_matches": "U."}, None),
        (response(b"x" * 200_000 + b"ready"), {"body_contains": "ready"}, None),
        (response(SECRET.encode()), {"body_contains": "ready"}, Cause(Code.BODY, 'body_contains "ready"')),
        (OK, {"body_contains": "${TOKEN}"}, Cause(Code.BODY, 'body_contains "***"')),
        (response(b'{"status": "DOWN"}'), {"json": {"status": "UP"}}, Cause(Code.JSON, 'status = "DOWN" ≠ "UP"')),
        (b"", {}, Cause(Code.CONNECTION, "EOF")),
        (OK[:-3], {}, Cause(Code.CONNECTION, "EOF")),
        (f"{SECRET}\r\n\r\n".encode(), {}, Cause(Code.PROTOCOL, "≠ HTTP")),
        (response(b"plain", "Content-Encoding: gzip"), {}, Cause(Code.PROTOCOL, "Content-Encoding: gzip")),
        # The client's limits say nothing about the target.
        (response(b"x", "Content-Encoding: zstd"), {"body_contains": "y"}, Cause(Code.CLIENT, "Content-Encoding")),
        (response(b"x" * 5_000_000), {"body_contains": "y"}, Cause(Code.CLIENT, "body > 4 MiB")),
    ],
    ids=lambda value: "" if isinstance(value, bytes) else None,
)
def test_an_http_response_gives_its_cause_and_no_secret(raw, keys, cause, caplog):
    with answering(raw, close=True) as server:
        url = server.url.replace("//", f"//user:{SECRET}@") + f"?key={SECRET}"
        assert cause_of(url, headers={"X-Key": SECRET}, **keys) == cause
    (request,) = server.received
    assert (request.path, request.headers["X-Key"]) == (f"/status?key={SECRET}", SECRET)
    assert SECRET not in caplog.text
    assert cause.describe() in caplog.text if cause else not caplog.text


def test_every_kind_has_a_probe_and_a_forgotten_one_is_an_error():
    assert all(import_module(f"observatorio.probes.{name}").build_probe for name in PROBE_MODULES.values())
    component = Component("", "smtp", "smtp://mail.invalid")
    with pytest.raises(ConfigurationError, match="smtp"):
        build_probe(Target("mail", component), component)


def test_a_header_of_the_target_replaces_the_default_one():
    with answering(OK) as server:
        assert cause_of(server.url, headers={"user-agent": "mine"}) is None
    assert server.received[0].headers.get_all("User-Agent") == ["mine"]


def test_a_redirect_to_another_page_is_judged_only_by_a_condition_on_the_body():
    moved = response(b"", f"Location: /login;session={SECRET}", status=302)
    with answering(lambda request: moved if request.path == "/status" else OK) as server:
        assert cause_of(server.url) == Cause(Code.STATUS, "HTTP 302 → /login")
        assert cause_of(server.url, json={"status": "UP"}) is None
        assert cause_of(server.url, body_contains="orders").code is Code.BODY


def test_a_hanging_server_times_out_and_a_slow_one_fails_its_latency_condition():
    with serving("hang") as server:
        assert cause_of(server.url, timeout="100ms") == Cause(Code.TIMEOUT, "0.1 s")
        server.released.set()
    with serving("slow:0.1") as server:
        assert cause_of(server.url, max_latency="1ms").code is Code.LATENCY
        assert cause_of(server.url, max_latency="20s") is None


@pytest.mark.parametrize("scheme", ["http", "https", "tcp", "redis"])
def test_a_closed_port_is_refused(scheme):
    assert cause_of(f"{scheme}://127.0.0.1:{free_port()}") == Cause(Code.REFUSED)


@pytest.mark.parametrize("scheme", ["http", "tcp"])
def test_a_refusal_outranks_an_unusable_address_family(scheme, monkeypatch):
    port, connect = free_port(), socket.socket.connect
    addresses = [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (host, port)) for host in ("127.0.0.2", "127.0.0.1")]

    def connect_to_the_second(sock, address):
        if address[0] == "127.0.0.2":
            raise OSError(errno.EADDRNOTAVAIL, "unusable")
        connect(sock, address)

    monkeypatch.setattr(socket, "getaddrinfo", lambda *args, **options: addresses)
    monkeypatch.setattr(socket.socket, "connect", connect_to_the_second)
    assert cause_of(f"{scheme}://shop.localhost:{port}") == Cause(Code.REFUSED)


@pytest.mark.parametrize("scheme", ["http", "tcp", "redis"])
def test_an_unknown_name_is_a_dns_failure(scheme, monkeypatch):
    def unknown(*args, **options):
        raise socket.gaierror(socket.EAI_NONAME, "unknown")

    monkeypatch.setenv("no_proxy", "*")
    monkeypatch.setattr(socket, "getaddrinfo", unknown)
    assert cause_of(f"{scheme}://shop.invalid:80") == Cause(Code.DNS, "shop.invalid")


@pytest.mark.parametrize("scheme", ["http", "tcp"])
def test_a_silent_resolver_is_a_dns_failure(scheme, monkeypatch):
    released = threading.Event()
    monkeypatch.setattr(socket, "getaddrinfo", lambda *args, **options: released.wait(60) and [])
    url = f"{scheme}://shop.localhost:{free_port()}"
    assert cause_of(url, timeout="100ms") == Cause(Code.DNS, "shop.localhost, > 0.1 s")
    released.set()


@pytest.mark.parametrize("scheme", ["http", "tcp", "redis"])
def test_running_out_of_descriptors_is_not_blamed_on_the_target(scheme, monkeypatch):
    def exhausted(sock, address):
        raise OSError(errno.EMFILE, "too many open files")

    url = f"{scheme}://127.0.0.1:{free_port()}"
    monkeypatch.setattr(socket.socket, "connect", exhausted)
    assert cause_of(url) == Cause(Code.CLIENT, "EMFILE")


@pytest.mark.parametrize(
    ("name", "days", "is_trusted", "cause"),
    [
        ("127.0.0.1", 30, True, None),
        ("127.0.0.1", 3.55, True, Cause(Code.CERTIFICATE, "3.5 d < 14 d")),
        ("127.0.0.1", -1, True, Cause(Code.TLS, "certificate has expired")),
        ("127.0.0.1", 30, False, Cause(Code.TLS, "unable to get local issuer certificate")),
        ("shop.localhost", 30, True, Cause(Code.TLS, "IP address mismatch, certificate is not valid for '127.0.0.1'.")),
    ],
)
def test_a_certificate_must_be_valid_and_last(name, days, is_trusted, cause, *, tmp_path, monkeypatch):
    authority, pem = trustme.CA(), tmp_path / "server.pem"
    issued = authority.issue_cert(name, not_after=datetime.now(UTC) + timedelta(days=days))
    issued.private_key_and_cert_chain_pem.write_to_path(pem)
    (authority if is_trusted else trustme.CA()).cert_pem.write_to_path(tmp_path / "ca.pem")
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    with answering(OK) as server, ended_here(pem, pem, server.server_address[1]) as port:
        assert cause_of(f"https://127.0.0.1:{port}/", certificate_valid_for="14d") == cause


@pytest.mark.parametrize("scheme", ["https", "rediss"])
def test_a_server_without_tls_is_a_tls_failure(scheme):
    with replying(response(status=400)) as port:
        assert cause_of(f"{scheme}://127.0.0.1:{port}").code is Code.TLS


def test_redis_must_answer_ping(broker):
    server, port = BrokerProcess(broker), free_port()
    try:
        server.start("--port", str(port), "--bind", "127.0.0.1")
        server.client.execute_command("ACL", "SETUSER", "probe", "on", f">{SECRET}", "+ping")
        assert cause_of(f"redis://probe:{SECRET}@127.0.0.1:{port}") is None
        assert cause_of(f"redis://probe:wrong@127.0.0.1:{port}") == Cause(Code.STATUS, "Redis AuthenticationError")
        server.client.execute_command("ACL", "SETUSER", "probe", "-ping")
        assert cause_of(f"redis://probe:{SECRET}@127.0.0.1:{port}") == Cause(Code.STATUS, "Redis NOPERM")
    finally:
        server.kill()
    with replying(response(SECRET.encode(), status=400)) as port:
        assert cause_of(f"redis://127.0.0.1:{port}") == Cause(Code.PROTOCOL, "≠ Redis")


@pytest.mark.parametrize(
    ("statement", "cause"),
    [
        ("return True", None),
        ("return False", Cause(Code.REPORTED)),
        ("return SECRET", Cause(Code.PROTOCOL, "str ≠ bool")),
        ("return missing", Cause(Code.EXCEPTION, "NameError: name 'missing' is not defined")),
        ("raise RuntimeError('the queue is full')", Cause(Code.EXCEPTION, "RuntimeError: the queue is full")),
        (f"raise RuntimeError('http://user:{SECRET}@shop/')", Cause(Code.EXCEPTION, "RuntimeError: http://***@shop/")),
        ("raise TypeError(f'the body is {SECRET}')", Cause(Code.EXCEPTION, "TypeError: the body is ***")),
        ("raise RuntimeError() from ValueError(SECRET)", Cause(Code.EXCEPTION, "RuntimeError")),
        ("return int(SECRET)", Cause(Code.EXCEPTION, "ValueError: invalid literal for int() with base 10: '***'")),
        ("open(SECRET)", Cause(Code.EXCEPTION, "FileNotFoundError: ENOENT")),
        ("raise SystemExit(1)", Cause(Code.EXCEPTION, "SystemExit: 1")),
        ("raise StopIteration", Cause(Code.EXCEPTION, "StopIteration")),
        (f"raise OSError({errno.EMFILE}, SECRET)", Cause(Code.CLIENT, "OSError: EMFILE")),
    ],
)
def test_a_function_gives_its_cause_and_a_traceback_without_secrets(statement, cause, tmp_path, monkeypatch, caplog):
    (tmp_path / "shop_probe.py").write_text(f"SECRET = {SECRET!r}\ndef check(check_id):\n    {statement}\n")
    monkeypatch.syspath_prepend(tmp_path)
    try:
        assert cause_of("python:shop_probe:check") == cause
    finally:
        del sys.modules["shop_probe"]
    assert SECRET not in caplog.text
    assert ('shop_probe.py", line 3, in check' in caplog.text) == bool(cause and cause.code is Code.EXCEPTION)


@pytest.mark.parametrize(
    ("keys", "content_type", "body"),
    [
        ({"body": '{"price": 10.50, "key": "${TOKEN}"}'}, "application/json", b'{"price": 10.50, "key": "a\\"&b"}'),
        ({"body": "key=${TOKEN}&a=%2F"}, "application/x-www-form-urlencoded", b"key=a%22%26b&a=%2F"),
        ({"body": "año ${TOKEN}", "headers": {"content-type": "text/plain"}}, "text/plain", 'año a"&b'.encode()),
    ],
)
def test_a_request_has_the_method_and_body_of_its_target(keys, content_type, body):
    with answering(OK) as server:
        target = target_table.build({"name": "a", "url": server.url, "method": "post", **keys}, lambda _: 'a"&b', 20.0)
        assert ProbeQueue(target, build_probe(target, target.probe), at_once=1).run_all(["an id"]) == [None]
    (request,) = server.received
    assert (request.method, request.headers.get_all("Content-Type"), request.body) == ("POST", [content_type], body)


def test_a_head_request_waits_for_no_body():
    with answering(b"HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nContent-Length: 50\r\n\r\n") as server:
        assert cause_of(server.url, method="HEAD") is None


def test_a_pattern_with_leading_wildcards_is_decided_on_a_large_page():
    with answering(response(b"lorem ipsum " * 17_000)) as server:
        assert cause_of(server.url, body_matches=".*Welcome.*") == Cause(Code.BODY, 'body_matches ".*Welcome.*"')


def test_a_pattern_that_backtracks_without_end_fails_alone():
    finished = SimpleQueue()

    def submit(url, **keys):
        target = target_table.build({"name": "shop", "url": url, **keys}, lambda _name: None, 20.0)
        queue = ProbeQueue(target, build_probe(target, target.probe), at_once=1)
        queue.submit_measured("an id", lambda failure, reading: finished.put((failure and failure.cause, reading)))

    with answering(response(b"a" * 90 + b"b")) as server:
        submit(server.url, body_matches="(a|aa)+$")
        wait_until(lambda: server.received, 30)
        submit(server.url)
        (first, quick), (second, slow) = finished.get(timeout=60), finished.get(timeout=60)
    assert (first, second) == (None, Cause(Code.BODY, 'body_matches > 1 s CPU: "(a|aa)+$"'))
    assert quick.latency < slow.latency


@pytest.mark.parametrize(
    ("query", "keys", "sent"),
    [
        ("?expect=200&timeout=5s", {}, ""),
        ("?timeout=5s&q=a%20b&expect=200&full", {}, "?q=a%20b&full"),
        ("?expect=200&timeout=5s", {"timeout": 20}, ""),
        ("?expect=200&timeout=5s", {"status": 200}, "?expect=200&timeout=5s"),
        ("?expect=all&timeout=5s", {}, "?expect=all&timeout=5s"),
        ("?expect=0", {}, "?expect=0"),
        ("?expect=204&expect=200", {}, "?expect=204&expect=200"),
        ("?wait_for_status=green&timeout=5s", {}, "?wait_for_status=green&timeout=5s"),
    ],
)
def test_expect_and_timeout_are_sent_unless_they_were_written_for_the_probe(query, keys, sent):
    with answering(OK) as server:
        assert cause_of(server.url + query, **keys) is None
    assert [request.path for request in server.received] == [f"/status{sent}"]
