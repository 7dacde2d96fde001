"""A page that works in curl or a browser is up, and one that does not is down."""

import gzip
import random
import socket
import subprocess
import threading
import zlib
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

import brotli
import pytest
import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from yarl import URL

from comun.causes import Cause, Code
from comun.http.client import fetch, is_safe_redirect
from comun.http.repair import ResponseRepair
from tests.integration.observatorio.probes.test_probes import cause_of
from tests.support.call_center import ask
from tests.support.raw_server import answering, response
from tests.support.tls import ended_here

WORD = "sesión"
PAGE = f"<p>{WORD}</p>".encode()
OK = response(PAGE)
HTML = "Content-Type: text/html"
CHUNKED = "Transfer-Encoding: chunked"
CHUNKS = b"%x\r\n%s\r\n0\r\n\r\n" % (len(PAGE), PAGE)
LONG_PAGE = PAGE + str(list(range(3_000))).encode()


def head(*headers, status="HTTP/1.1 200 OK"):
    return "\r\n".join([status, *headers, "", ""]).encode()


def redirect(location, *headers, status=302):
    return response(b"", f"Location: {location}", *headers, status=status)


@contextmanager
def listening(server):
    with server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()


@contextmanager
def streaming(first, repeated=b""):
    """Send `first`, then `repeated` again and again, without ever closing. Yield the URL."""
    stop = threading.Event()

    def serve():
        with suppress(OSError), server.accept()[0] as connection:
            connection.recv(65_536)
            connection.sendall(first)
            while not stop.wait(0.02):
                connection.sendall(repeated)

    with socket.create_server(("127.0.0.1", 0)) as server:
        threading.Thread(target=serve, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.getsockname()[1]}/"
        finally:
            stop.set()


WORKING = {
    "repeated length": response(PAGE, f"Content-Length: {len(PAGE)}"),
    "list of lengths": head(f"Content-Length: {len(PAGE)}, {len(PAGE)}") + PAGE,
    "length and chunks": response(CHUNKS, CHUNKED),
    "identity transfer": response(PAGE, "Transfer-Encoding: identity"),
    "malformed headers": response(PAGE, "X Y: 1", "X-Y : 1", ": 1", "Año: 1"),
    "bytes after the body": OK + b"\n<!-- 3 ms -->",
    "bytes after the chunks": head(CHUNKED) + CHUNKS + b"junk",
    "chunks with bare LF": head(CHUNKED) + CHUNKS.replace(b"\r\n", b"\n"),
    "chunks with a trailer": head(CHUNKED) + CHUNKS[:-2] + b"X: 1\r\n\r\n",
    "loose status line": head(status="http/1.1  200  ok") + PAGE,
    "interim responses": head(status="HTTP/1.1 102 Processing") + head("Link: <a>", status="HTTP/1.1 103 X") + OK,
    "600 headers": response(PAGE, *["X: 1"] * 600),
    "gzip without its trailer": response(gzip.compress(PAGE, mtime=0)[:-8], "Content-Encoding: gzip"),
}


@pytest.mark.parametrize("name", WORKING)
def test_a_response_that_curl_reads_is_up(name):
    with answering(WORKING[name], close=True) as server:
        assert (
            subprocess.run(["curl", "-sf", "--compressed", server.url], capture_output=True, check=True).stdout == PAGE
        )
        assert cause_of(server.url) is cause_of(server.url, body_contains=WORD) is None
        assert fetch(server.url, timeout=5).body == PAGE


@pytest.mark.parametrize("name", WORKING)
def test_a_repair_does_not_depend_on_how_the_bytes_arrive(name):
    raw, rng = WORKING[name], random.Random(name)
    for cuts in (range(1, len(raw)), *(sorted(rng.sample(range(len(raw)), 5)) for _repeat in range(20))):
        repair = ResponseRepair()
        parts = [repair.feed(raw[start:end]) for start, end in zip([0, *cuts], [*cuts, len(raw)], strict=True)]
        assert b"".join(parts) == ResponseRepair().feed(raw)


BROKEN = {
    "short body": OK[:-2],
    "short head": OK[:20],
    "no last chunk": head(CHUNKED) + CHUNKS[:-5],
    "no last chunk of a page": head(CHUNKED, HTML) + CHUNKS[:-5],
    "not in chunks": head(CHUNKED) + PAGE,
    "conflicting lengths": response(PAGE, "Content-Length: 3"),
    "half of a gzip": head("Content-Encoding: gzip") + gzip.compress(LONG_PAGE)[:3_000],
    "half of a deflate": response(zlib.compress(LONG_PAGE)[:3_000], "Content-Encoding: deflate"),
    "half of a brotli": response(brotli.compress(LONG_PAGE)[:1_000], "Content-Encoding: br"),
    "only an interim response": head(status="HTTP/1.1 100 Continue"),
    "redirect to nowhere": response(PAGE, status=302),
    "redirect loop": redirect("/status"),
}


@pytest.mark.parametrize("name", BROKEN)
def test_a_broken_response_is_down(name):
    with answering(BROKEN[name], close=True) as server:
        assert cause_of(server.url) is not None
        assert cause_of(server.url, body_contains=WORD) is not None


@pytest.mark.parametrize(
    ("text", "codec", "content_type", "markup"),
    [
        (WORD, "latin-1", "text/html", '<meta charset="ISO-8859-1">'),
        ("Привет", "koi8-r", "text/html", '<META HTTP-EQUIV="Content-Type" CONTENT="text/html; charset=koi8-r">'),
        ("Привет", "cp1251", "text/html", "<!-- <meta charset=koi8-r> --><meta charset=windows-1251>"),
        ("Привет", "cp1251", "text/html; charset=windows-1251", "<meta charset=koi8-r>"),  # the header wins
        ("Łódź", "iso8859-2", "application/xml", "<?xml version='1.0' encoding='ISO-8859-2'?>"),
        ("①日本", "cp932", "text/html; charset=Shift_JIS", ""),  # browsers read the superset
        ("5 €", "cp1252", "text/html", ""),  # the browsers' default
        (WORD, "utf-8", "text/html", "<meta charset=utf-16>"),
        (WORD, "ascii", "text/html", ""),  # as an entity
    ],
)
def test_a_text_is_found_in_the_charset_of_the_page(text, codec, content_type, markup):
    body = f"{markup}<p>{text}</p>".encode(codec, "xmlcharrefreplace")
    with answering(response(body, f"Content-Type: {content_type}")) as server:
        assert cause_of(server.url, body_contains=text) is None
        assert cause_of(server.url, body_contains="año").code is Code.BODY


EVENTS = head("Content-Type: text/event-stream")


@pytest.mark.parametrize(
    ("first", "repeated", "keys", "code"),
    [
        (EVENTS, b"", {}, None),
        (EVENTS, b"data: ready\n\n", {"body_contains": "ready", "body_matches": "(?s)ready.*ready"}, None),
        (head("Content-Type: audio/mpeg", "Content-Length: 2147483647"), b"\xff\xfb", {}, None),
        (head("icy-name: Radio", status="ICY 200 OK"), b"\xff\xfb", {}, None),
        (head(CHUNKED, "Content-Type: application/json"), b'8\r\n{"a":1}\n\r\n', {"max_latency": "1s"}, None),
        (head("Content-Type: text/plain"), b"a log line\n", {"timeout": "1s"}, None),
        (head("Content-Type: text/event-stream", status="HTTP/1.1 503 X"), b"", {}, Code.STATUS),
        (EVENTS, b"data: starting\n\n", {"body_contains": "ready", "timeout": "200ms"}, Code.TIMEOUT),
        # A document that stalls never finishes loading.
        (OK[:-2], b"", {"timeout": "200ms"}, Code.TIMEOUT),
        (head(CHUNKED, HTML) + CHUNKS[:-5], b"", {"body_contains": WORD, "timeout": "200ms"}, Code.TIMEOUT),
    ],
)
def test_an_endless_response_is_read_as_far_as_the_conditions_need(first, repeated, keys, code):
    with streaming(first, repeated) as url:
        cause = cause_of(url, **keys)
    assert (cause and cause.code) is code


@pytest.mark.parametrize("family", [socket.AF_INET, socket.AF_INET6])
def test_pythons_file_server_is_up_behind_its_redirect_on_either_loopback_address(family, tmp_path):
    (tmp_path / "docs").mkdir()
    handler = type("Handler", (SimpleHTTPRequestHandler,), {"protocol_version": "HTTP/1.1"})
    server_class = type("Server", (ThreadingHTTPServer,), {"address_family": family})
    try:
        server = server_class(
            ("::1" if family == socket.AF_INET6 else "127.0.0.1", 0), partial(handler, directory=tmp_path)
        )
    except OSError:
        pytest.skip("this machine has no IPv6")
    with listening(server) as port:
        for host in ("localhost", "shop.localhost"):
            assert cause_of(f"http://{host}:{port}/docs", body_contains="Directory listing") is None


@pytest.mark.parametrize(
    ("path", "location", "page", "is_up"),
    [
        ("/", "/es/", PAGE, True),
        ("/docs", "/downloads/latest", PAGE, True),
        ("/errors", "/errors/latest", PAGE, True),
        ("/", "/users/sign_in", b'<input type="password">', True),  # the front page of a private site
        ("/orders", "/users/sign_in", PAGE, False),
        ("/orders", "/welcome", b'<input type="password">', False),
        ("/", "/mantenimiento.html", PAGE, False),
        ("/", "/503.html", PAGE, False),
        ("/", "/notice", b"<title>Down for maintenance</title>", False),
    ],
)
def test_a_temporary_redirect_is_up_unless_it_ends_at_a_login_or_outage_page(path, location, page, is_up):
    with answering(
        lambda request: redirect(location) if request.path == path else response(page), close=True
    ) as server:
        cause = cause_of(server.url.removesuffix("/status") + path)
    assert cause == (None if is_up else Cause(Code.STATUS, f"HTTP 302 → {location}"))


@pytest.mark.parametrize("cookie", ['a={"x":1, "y":2}', "a[b]=x/y+z==", 'a="q r"'])
@pytest.mark.parametrize("attributes", ["Secure; Partitioned; Priority=High", "Domain=localhost; Path=/"])
def test_a_cookie_returns_as_it_came_and_replaces_the_users(cookie, attributes):
    moved = redirect("/status", f"Set-Cookie: {cookie}; {attributes}")
    with answering(lambda request: OK if request.headers["Cookie"] == f"b=1; {cookie}" else moved) as server:
        headers = {"Cookie": f"{cookie.partition('=')[0]}=old; b=1"}
        assert cause_of(server.url.replace("127.0.0.1", "localhost"), headers=headers) is None


def test_a_target_that_opts_in_follows_a_redirect_to_another_origin_without_its_credentials():
    with answering(OK) as other:
        location = other.url.replace("127.0.0.1", "localhost")
        with answering(redirect(location, "Set-Cookie: a=1", status=301)) as server:
            url = server.url.replace("//", "//user:password@")
            assert (cause_of(url).code, other.received) == (Code.STATUS, [])
            assert cause_of(url, headers={"X-Key": "key", "Cookie": "b=2"}, external_redirects=True) is None
            assert ask(server.url, receptor_timeout=5).code is Code.STATUS  # the call center gets the rate of a load
        (request,) = other.received
        assert not {"authorization", "x-key", "cookie"} & {name.lower() for name in request.headers}
        with answering(redirect(location)) as server:  # temporary, so perhaps a provider's outage page
            assert cause_of(server.url, external_redirects=True).code is Code.STATUS
            assert cause_of(server.url, body_contains=WORD, external_redirects=True) is None


@pytest.mark.parametrize(
    ("location", "is_safe"),
    [
        ("https://www.shop.example/", True),
        ("http://shop.example:8080/", True),
        *((f"http://{host}/", False) for host in ("localhost.", "a.localhost", "192.0.2.1", "[2001:db8::1]", "0x7f.1")),
        ("ftp://shop.example/", False),
    ],
)
def test_a_site_cannot_redirect_to_this_machine_or_to_an_address(location, is_safe):
    assert is_safe_redirect(URL("https://shop.example/"), URL(location)) == is_safe


def reissue(authority, issuer, days):
    """Return an authority's certificate, signed by `issuer`, that expires in so many days."""
    original, now = x509.load_pem_x509_certificate(authority.cert_pem.bytes()), datetime.now(UTC)
    builder = x509.CertificateBuilder(
        issuer_name=x509.load_pem_x509_certificate(issuer.cert_pem.bytes()).subject,
        subject_name=original.subject,
        public_key=original.public_key(),
        serial_number=x509.random_serial_number(),
        not_valid_before=now - timedelta(days=90),
        not_valid_after=now + timedelta(days=days),
    ).add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
    key = serialization.load_pem_private_key(issuer.private_key_pem.bytes(), None)
    return builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


@pytest.mark.parametrize(
    ("intermediate_days", "root_days", "cause"),
    [
        (60, 60, None),
        (2.05, 60, Cause(Code.CERTIFICATE, "2 d < 14 d")),
        (60, 5.05, Cause(Code.CERTIFICATE, "5 d < 14 d")),
    ],
)
def test_every_certificate_that_the_chain_uses_must_last(intermediate_days, root_days, cause, tmp_path, monkeypatch):
    root, pem = trustme.CA(), tmp_path / "server.pem"
    intermediate = root.create_child_ca()
    leaf = intermediate.issue_cert("127.0.0.1")
    unused = reissue(root, trustme.CA(), -1)  # an expired cross-signature
    chain = leaf.cert_chain_pems[0].bytes() + reissue(intermediate, root, intermediate_days) + unused
    pem.write_bytes(leaf.private_key_pem.bytes() + chain)
    (tmp_path / "ca.pem").write_bytes(reissue(root, root, root_days))
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    with answering(OK) as server, ended_here(pem, pem, server.server_address[1]) as port:
        assert cause_of(f"https://127.0.0.1:{port}/", certificate_valid_for="14d") == cause
