"""The load generator and the HTTP receptor accept what browsers accept, and blame their own limits on nobody."""

import errno
import gzip
import json
import socket
import subprocess
import time
import zlib
from collections import Counter
from pathlib import Path

import brotli
import pytest

from comun.errors import ConfigurationError
from comun.http import keep_alive
from comun.http.body import BODY_LIMIT
from comun.http.client import fetch, fetch_all
from comun.http.errors import HttpError
from experimento.runs.records import RequestOutcome
from experimento.system.reading import read_system
from experimento.workload.load import ClosedModel, LoadGenerator, OpenModel
from experimento.workload.reachability import Unreachable, check_reachable
from tests.support.call_center import ask
from tests.support.raw_server import answering, response
from tests.support.tls import certificate, ended_here

ID = "pedido-ñ"
TEXT = json.dumps({"id": ID}, ensure_ascii=False)
BODY = TEXT.encode()
OK = response(BODY)
ID_IN_BODY = '[request.id]\njson = "/id"'
OWN_ID = 'headers = {X-Id = "{id}"}'
ONCE = ClosedModel(1, 1, 0)
PROXY_VARIABLES = ("HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "http_proxy", "https_proxy", "no_proxy")
TLS_VARIABLES = ("SSL_CERT_FILE", "SSL_CERT_DIR", "REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE")


@pytest.fixture(autouse=True)
def _environment(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    for name in (*PROXY_VARIABLES, *TLS_VARIABLES):
        monkeypatch.delenv(name, raising=False)


def system(url, more=ID_IN_BODY):
    Path("experiment.toml").write_text(f'version = 1\nname = "shop"\n[put]\nurl = "{url}"\n{more}\n')
    return read_system(Path("experiment.toml"), {}.get)


def load(url, more=ID_IN_BODY, model=ONCE, timeout=20):
    records = []
    LoadGenerator(system(url, more), model, timeout=timeout).run(records.extend)
    return records


def is_available(url):
    return ask(url, receptor_timeout=5) is None


def resolve_to(monkeypatch, *addresses):
    """Resolve every name to these loopback addresses."""
    real = socket.getaddrinfo
    monkeypatch.setattr(
        socket, "getaddrinfo", lambda _host, *args, **more: [e for a in addresses for e in real(a, *args, **more)]
    )


def chunked(body, *headers):
    chunks = b"".join(b"1;x=y\r\n%c\r\n" % byte for byte in body)
    head = "\r\n".join(["HTTP/1.1 200 OK", "Transfer-Encoding: chunked", *headers, "", ""])
    return head.encode() + chunks + b"0\r\nX-Trailer: 1\r\n\r\n"


ACCEPTED = {
    "gzip": response(gzip.compress(BODY), "Content-Encoding: gzip"),
    "x-gzip": response(gzip.compress(BODY), "Content-Encoding: X-GZip"),
    "gzip members": response(gzip.compress(BODY[:4]) + gzip.compress(BODY[4:]), "Content-Encoding: gzip"),
    "deflate": response(zlib.compress(BODY), "Content-Encoding: deflate"),
    "raw deflate": response(zlib.compress(BODY, wbits=-15), "Content-Encoding: deflate"),
    "brotli": response(brotli.compress(BODY), "Content-Encoding: br"),
    "two codings": response(brotli.compress(gzip.compress(BODY)), "Content-Encoding: gzip", "Content-Encoding: br"),
    "no real coding": response(BODY, "Content-Encoding: UTF-8"),
    "chunked": chunked(BODY),
    "chunked gzip": chunked(gzip.compress(BODY), "Content-Encoding: gzip"),
    "close-delimited": b"HTTP/1.0 200 OK\r\n\r\n" + BODY,
    "bare LF, no reason": b"HTTP/1.1 200\nX: 1\n\n" + BODY,
    "folded header": response(BODY, "X: 1", "  2"),
    "1xx": b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\r\nLink: </a.css>\r\n\r\n" + OK,
    "long header": response(BODY, "Content-Security-Policy: " + "x" * 100_000),
    "many cookies": response(BODY, *(f"Set-Cookie: c{n}={'v' * 300}" for n in range(400))),
    "UTF-8 BOM": response(TEXT.encode("utf-8-sig")),
    "UTF-16 BOM": response(TEXT.encode("utf-16")),
    "UTF-16": response(TEXT.encode("utf-16-be"), "Content-Type: application/json; charset=UTF-16BE"),
    "Latin-1": response(TEXT.encode("latin-1"), 'Content-Type: application/json; charset="ISO-8859-1"'),
    "wrong charset": response(BODY, "Content-Type: application/json; charset=ISO-8859-1"),
    "stray byte": response(BODY[:-1] + b', "name": "\xe9"}', "Content-Type: text/plain; charset=nonsense"),
    "3 MB": response(b" " * 3_000_000 + BODY),
}


@pytest.mark.parametrize("name", ACCEPTED)
def test_a_response_that_browsers_accept_is_accepted(name):
    with answering(ACCEPTED[name], close=True) as server:
        assert [(record.outcome, record.id) for record in load(server.url)] == [(RequestOutcome.ACCEPTED, ID)]
        assert is_available(server.url)


BEYOND = {
    "body": response(b" " * BODY_LIMIT + BODY),
    "decompressed body": response(gzip.compress(b" " * BODY_LIMIT + BODY), "Content-Encoding: gzip"),
    "brotli body": response(brotli.compress(b" " * 2 * BODY_LIMIT + BODY, quality=1), "Content-Encoding: br"),
    "zstd": response(b"\x28\xb5\x2f\xfd", "Content-Encoding: zstd"),
    "header": response(BODY, "Set-Cookie: secret=" + "x" * 200_000),
    "headers": response(BODY, *["X: 1"] * 600),
    "repeated length": response(BODY, f"Content-Length: {len(BODY)}"),
}


@pytest.mark.parametrize("name", BEYOND)
def test_a_response_beyond_the_limits_is_not_a_failure_of_the_service(name):
    with answering(BEYOND[name], close=True) as server:
        (record,) = load(server.url)
    assert (record.outcome, record.client_limit) == (RequestOutcome.UNKNOWN, True)
    assert record.reason.startswith("límite del cliente: ")
    assert "secret" not in record.reason


@pytest.mark.parametrize("name", ["body", "zstd"])
def test_a_body_beyond_the_limits_matters_only_if_it_is_needed(name):
    with answering(BEYOND[name], close=True) as server:
        assert load(server.url, OWN_ID)[0].outcome is RequestOutcome.ACCEPTED
        assert is_available(server.url)
    with answering(BEYOND[name].replace(b"200", b"500", 1), close=True) as server:
        assert load(server.url)[0].outcome is RequestOutcome.REFUSED


@pytest.mark.parametrize("raw", [b"SSH-2.0-OpenSSH\r\n\r\n", response(BODY, "Content-Encoding: gzip"), OK[:-3], b""])
def test_a_response_that_browsers_reject_is_a_failure(raw):
    with answering(raw, close=True) as server:
        (record,) = load(server.url)
        assert len(server.received) == 1  # aiohttp would retry the empty one
        assert not is_available(server.url)
    assert (record.outcome, record.client_limit) == (RequestOutcome.FAILED, False)


AS_WRITTEN = [
    "/login?next=%2Fhome",
    "/query?full&city=Bogot%E1&q=a%20b",
    "/a%2Fb/%7euser/%41;v=1?sig=a%2bb%3D&plus=a+b&&=",
    "/100%?ids[]=1|2&at=12:00&url=http://a/../b?c",
    "//a//%2e%2e/b",
    "/empty?",
    "?only=%3F",
    "/a/./b/../c/..#fragment",
]


def curl(*arguments):
    subprocess.run(["curl", "--globoff", "--silent", "--fail", *arguments], check=True, capture_output=True)


@pytest.mark.parametrize("path", AS_WRITTEN)
def test_a_path_and_query_arrive_as_curl_sends_them(path):
    with answering(OK) as server:
        url = server.url.removesuffix("/status") + path
        curl(url)
        fetch(url, timeout=5)
        load(url)
    assert [request.path for request in server.received] == [server.received[0].path] * 3


@pytest.mark.parametrize("location", [*AS_WRITTEN[:4], "?q=%2f", "next%2Fpage", "../%7e//y", "./", "//HOST/x?%2F"])
def test_a_location_is_followed_as_curl_follows_it(location):
    start = "/a%2Fb/c%20d/start?k=%31"

    def answer(request):
        header = f"Location: {location.replace('HOST', server.url.split('/')[2])}"
        return response(b"", header, status=308) if request.path == start else OK

    with answering(answer) as server:
        curl("--location", server.url.removesuffix("/status") + start)
        fetch(server.url.removesuffix("/status") + start, timeout=5)
    paths = [request.path for request in server.received]
    assert paths[2:] == paths[:2]


def test_only_what_a_request_line_cannot_hold_is_encoded():
    moved = b"HTTP/1.1 308 Moved\r\nContent-Length: 0\r\nLocation: /Bogot\xe1 D.C.?q=\xc3\xb1\r\n\r\n"
    with answering(lambda request: OK if "Bogot" in request.path else moved) as server:
        fetch(server.url.removesuffix("/status") + "/año 1?q=a ñ%2F", timeout=5)
    paths = [request.path for request in server.received]
    assert paths == ["/a%C3%B1o%201?q=a%20%C3%B1%2F", "/Bogot%E1%20D.C.?q=%C3%B1"]


def redirecting(status, target):
    return lambda request: OK if request.path == target else response(b"", f"Location: {target}", status=status)


@pytest.mark.parametrize(
    ("status", "target", "more", "outcome"),
    [
        *((status, "/new", ID_IN_BODY, RequestOutcome.ACCEPTED) for status in (301, 302, 303, 307, 308)),
        (307, "/status/", OWN_ID, RequestOutcome.ACCEPTED),  # the same resource
        (301, "/new", OWN_ID, RequestOutcome.ACCEPTED),
        (302, "/login", OWN_ID, RequestOutcome.UNKNOWN),  # its 200 proves nothing
        (301, "/status/", f'method = "POST"\n{OWN_ID}', RequestOutcome.UNKNOWN),  # the POST became a GET
        (302, "/new", f'{OWN_ID}\n[request]\nwhere = {{"/id" = "{ID}"}}', RequestOutcome.ACCEPTED),
    ],
)
def test_a_redirect_is_followed(status, target, more, outcome):
    with answering(redirecting(status, target)) as server:
        assert load(server.url, more)[0].outcome is outcome


@pytest.mark.parametrize(("status", "method", "body"), [(303, "GET", b""), (307, "POST", b"order")])
def test_a_redirected_post_keeps_its_body_as_in_browsers(status, method, body):
    with answering(redirecting(status, "/new")) as server:
        load(server.url, f'method = "POST"\nbody = "order"\ntoken = "t"\n{ID_IN_BODY}')
    last = server.received[-1]
    assert (last.method, last.body, last.headers["Authorization"]) == (method, body, "Bearer t")


def test_a_redirect_to_another_origin_is_neither_followed_nor_a_failure():
    with answering(OK) as other, answering(response(b"", f"Location: {other.url}?secret", status=302)) as server:
        (record,) = load(server.url)
    assert (record.outcome, record.client_limit, other.received) == (RequestOutcome.UNKNOWN, True, [])
    assert record.reason.endswith(other.url.removesuffix("/status"))


def test_a_connection_that_the_request_asked_to_close_is_not_reused():
    with answering(redirecting(308, "/new"), close=True) as server:
        records = load(server.url, f'headers = {{Connection = "close"}}\n{ID_IN_BODY}', ClosedModel(1, 5, 0))
    assert [record.outcome for record in records] == [RequestOutcome.ACCEPTED] * 5


def test_an_expected_redirect_is_not_followed():
    with answering(redirecting(303, "/new")) as server:
        assert load(server.url, f"{OWN_ID}\n[request]\nstatus = [303]")[0].outcome is RequestOutcome.ACCEPTED
        assert is_available(f"{server.url}?expect=303")
    assert {request.path for request in server.received} == {"/status"}


def test_a_login_page_does_not_make_a_component_available(caplog):
    with answering(redirecting(302, "/login")) as server:
        assert not is_available(server.url)
    assert "302 → /login" in caplog.text


@pytest.mark.parametrize(("suffix", "requests"), [("", 1), ("x", 21)])
def test_a_redirect_loop_is_refused(suffix, requests):
    with answering(lambda request: response(b"", f"Location: {request.path}{suffix}", status=302)) as server:
        assert [(record.outcome, record.code) for record in load(server.url)] == [(RequestOutcome.REFUSED, 302)]
    assert len(server.received) == requests


def test_cookies_last_for_one_chain_of_redirects():
    def reply(request):
        return OK if request.headers["Cookie"] else response(b"", "Location: /status", "Set-Cookie: a=1", status=302)

    with answering(reply) as server:
        assert {record.outcome for record in load(server.url, model=ClosedModel(1, 2, 0))} == {RequestOutcome.ACCEPTED}
    assert [request.headers["Cookie"] for request in server.received] == [None, "a=1"] * 2


def test_an_address_that_refuses_is_passed_over_for_the_next(monkeypatch):
    def connect_ipv4(sock, address, real=socket.socket.connect):
        if sock.family == socket.AF_INET6:
            raise OSError(errno.ECONNREFUSED, "refused")
        real(sock, address)

    resolve_to(monkeypatch, "::1", "127.0.0.1")
    monkeypatch.setattr(socket.socket, "connect", connect_ipv4)
    with answering(OK) as server:
        url = server.url.replace("127.0.0.1", "localhost")
        assert load(url)[0].outcome is RequestOutcome.ACCEPTED
        assert is_available(url)


def test_no_request_races_with_the_keep_alive_timeout():
    """A timeout of 1 s and a round trip of 80 ms: a request sent after 0.92 s meets the server's FIN."""
    with answering(lambda request: b"" if (request.idle or 0) > 0.92 else OK) as server:
        records = load(server.url, model=ClosedModel(10, 3, 0.95, lockstep=True))
    assert Counter(record.outcome for record in records) == {RequestOutcome.ACCEPTED: 30}
    assert len(server.received) == 30


def test_a_reused_connection_that_closes_at_once_is_reported_and_not_retried(monkeypatch):
    monkeypatch.setattr(keep_alive, "ASSUMED", keep_alive.LONGEST)
    monkeypatch.setattr(keep_alive, "_SLACK", 20)  # however slow this machine is
    with answering(lambda request: OK if request.idle is None else b"") as server:
        records = load(server.url, model=ClosedModel(1, 3, 0.15, lockstep=True))
    assert [record.client_limit for record in records] == [False, True, False]
    assert len(server.received) == 3


def test_a_connection_is_reused_without_a_pause():
    with answering(OK) as server:
        load(server.url, model=ClosedModel(1, 20, 0))
    assert sum(request.idle is not None for request in server.received) > 10


@pytest.mark.parametrize("number", [errno.EMFILE, errno.EADDRNOTAVAIL, errno.ENOBUFS])
def test_running_out_of_descriptors_or_ports_is_not_a_failure_of_the_service(monkeypatch, number):
    def exhausted(*_args):
        raise OSError(number, "exhausted")

    with answering(OK) as server:
        monkeypatch.setattr(socket.socket, "connect", exhausted)
        records = []
        fared = LoadGenerator(system(server.url), OpenModel(100, 0.03), timeout=5).run(records.extend)
    assert [(record.sent, record.client_limit) for record in records] == [(None, True)] * 3
    assert (fared.unjudged, fared.unjudged_reason) == (3, records[0].reason)


@pytest.mark.parametrize("timeout", [0.2, 20])
def test_a_stalled_generator_is_not_a_slow_service(monkeypatch, timeout):
    real = socket.socket.connect
    with answering(OK) as server:
        monkeypatch.setattr(socket.socket, "connect", lambda *args: time.sleep(0.4) or real(*args))
        (record,) = load(server.url, timeout=timeout)
    assert record.client_limit if timeout < 1 else 300_000 < record.lag <= record.latency


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    return certificate(tmp_path_factory.mktemp("tls"))


@pytest.mark.parametrize("name", TLS_VARIABLES)
def test_all_clients_trust_the_authority_that_the_environment_names(monkeypatch, tmp_path, authority, name):
    (tmp_path / "certs").mkdir()
    (tmp_path / "certs" / "a.pem").write_bytes(authority[0].read_bytes())
    subprocess.run(["openssl", "rehash", "certs"], check=True)
    with answering(OK) as server, ended_here(*authority, server.server_address[1]) as port:
        url = f"https://127.0.0.1:{port}/status"
        with pytest.raises(Unreachable, match="SSL_CERT_FILE"):
            check_reachable(system(url), 5)
        assert not is_available(url)
        monkeypatch.setenv(name, str(tmp_path / "certs" if name == "SSL_CERT_DIR" else authority[0]))
        check_reachable(system(url), 5)
        assert load(url)[0].outcome is RequestOutcome.ACCEPTED
        assert is_available(url)
        assert fetch(url, timeout=5).body == BODY
        with answering(response(b"", f"Location: {url}", status=301)) as plain:
            assert load(plain.url)[0].outcome is RequestOutcome.ACCEPTED


def test_a_missing_certificate_file_is_a_configuration_error_for_https_only(monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", "missing.pem")
    with answering(OK) as server:
        assert is_available(server.url)
        for client in (load, is_available):
            with pytest.raises(ConfigurationError, match=r"SSL_CERT_FILE=missing\.pem"):
                client(server.url.replace("http:", "https:"))


def test_all_clients_use_the_proxy_except_for_this_machine_and_no_proxy(monkeypatch):
    resolve_to(monkeypatch, "127.0.0.1")
    with answering(OK) as proxy, answering(OK) as server:
        monkeypatch.setenv("HTTP_PROXY", f"http://user:secret@127.0.0.1:{proxy.server_address[1]}")
        url = server.url.replace("127.0.0.1", "shop.invalid")
        assert (load(url)[0].outcome, is_available(url)) == (RequestOutcome.ACCEPTED, True)
        assert [request.path for request in proxy.received] == [url] * 2
        assert proxy.received[0].headers["Proxy-Authorization"] == "Basic dXNlcjpzZWNyZXQ="
        assert LoadGenerator(system(url), ONCE, timeout=5).run(list).proxy == proxy.url.removesuffix("/status")
        load(server.url)
        monkeypatch.setenv("NO_PROXY", ".invalid")
        assert (load(url)[0].outcome, is_available(url)) == (RequestOutcome.ACCEPTED, True)
    assert (len(proxy.received), len(server.received)) == (3, 3)


@pytest.mark.parametrize(
    ("scheme", "status", "ours"), [("http", 407, True), ("https", 403, True), ("https", 502, False)]
)
def test_a_proxy_that_refuses_is_not_the_service(monkeypatch, scheme, status, ours):
    resolve_to(monkeypatch, "127.0.0.1")
    with answering(response(status=status)) as proxy:
        monkeypatch.setenv(f"{scheme}_proxy", f"127.0.0.1:{proxy.server_address[1]}")
        (record,) = load(f"{scheme}://shop.invalid:{proxy.server_address[1]}/", f'token = "t"\n{ID_IN_BODY}')
    assert record.client_limit is ours
    assert ("Authorization" in proxy.received[0].headers) == (scheme == "http")  # never in a CONNECT


def test_a_proxy_that_is_down_is_not_the_service(monkeypatch):
    resolve_to(monkeypatch, "127.0.0.1")
    with socket.socket() as closed, answering(OK) as server:
        closed.bind(("127.0.0.1", 0))
        monkeypatch.setenv("HTTP_PROXY", f"127.0.0.1:{closed.getsockname()[1]}")
        url = server.url.replace("127.0.0.1", "shop.invalid")
        assert load(url)[0].client_limit
        with pytest.raises(Unreachable, match="proxy"):
            check_reachable(system(url), 5)


def test_many_urls_are_fetched_in_order_and_the_first_error_is_raised():
    with answering(lambda request: b"" if request.path.endswith("x") else response(request.path.encode())) as server:
        urls = [f"{server.url}{number}" for number in range(50)]
        bodies = [each.body for each in fetch_all(urls, timeout=20, at_once=4)]
        assert bodies == [b"/status%d" % number for number in range(50)]
        assert fetch_all([], timeout=1) == []
        with pytest.raises(HttpError, match="la cerró"):
            fetch_all([f"{server.url}x", *urls], timeout=20)


def test_a_task_load_is_refused_before_it_starts_if_its_broker_is_down():
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        app = f'[app]\nbroker = "redis://127.0.0.1:{closed.getsockname()[1]}/0"'
        Path("experiment.toml").write_text(f'version = 1\nname = "shop"\n[put]\ntask = "add"\n{app}\n')
        with pytest.raises(Unreachable):
            check_reachable(read_system(Path("experiment.toml"), {}.get), 2)
