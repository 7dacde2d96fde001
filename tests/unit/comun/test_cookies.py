"""The cookie jar sends what a browser would."""

import time
from copy import deepcopy

import pytest
from multidict import CIMultiDict
from yarl import URL

from comun.http.cookies import CookieJar


def make_jar(url, *lines):
    jar = CookieJar()
    jar.update(URL(url), CIMultiDict(("Set-Cookie", line) for line in lines))
    return jar


@pytest.mark.parametrize(
    ("origin", "attributes", "allowed", "refused"),
    [
        ("http://shop.test/", "", ["http://shop.test:81/"], ["http://api.shop.test/"]),
        ("http://localhost/", "", ["http://localhost:81/"], ["http://app.localhost/", "http://127.0.0.1/"]),
        ("http://127.0.0.1/", "", ["http://127.0.0.1:81/"], ["http://127.0.0.2/"]),
        ("http://[::1]:80/", "", ["http://[::1]:81/"], ["http://[::2]/"]),
        ("http://web:8000/", "", ["http://web/"], ["http://api.web/", "http://myweb/"]),  # a Compose service
        ("http://web:8000/", "Domain=web", ["http://web/"], ["http://myweb/"]),
        ("http://localhost/", "Domain=localhost", ["http://localhost/", "http://app.localhost/"], []),
        ("http://127.0.0.1/", "Domain=127.0.0.1", ["http://127.0.0.1/"], []),
        ("http://a.shop.test/", "Domain=Shop.test", ["http://shop.test/", "http://b.shop.test"], ["http://ashop.test"]),
        ("http://shop.test/", "Domain=other.test", [], ["http://shop.test/", "http://other.test/"]),
        ("http://shop.test/", "Domain=test", [], ["http://shop.test/", "http://other.test/"]),
        ("http://web/", "Path=/app", ["http://web/app", "http://web/app/a"], ["http://web/", "http://web/apple"]),
        ("http://web/", "Path=/app/", ["http://web/app", "http://web/app/a"], ["http://web/apple"]),
        ("http://web/app/login", "", ["http://web/app/a"], ["http://web/a"]),
        ("https://shop.test/", "Secure", ["https://shop.test/"], ["http://shop.test/"]),
        ("http://localhost/", "Secure", ["http://localhost/"], []),
        ("http://web/", "Max-Age=60.0; Domain=; Path=app; Version=x; Port=1; Expires=never", ["http://web/"], []),
    ],
)
def test_a_cookie_goes_only_where_its_scope_allows(origin, attributes, allowed, refused):
    jar = make_jar(origin, f"a=1; {attributes}")
    assert [url for url in [*allowed, *refused] if jar.format_header(URL(url)) == "a=1"] == allowed


@pytest.mark.parametrize(
    ("lines", "header"),
    [
        (["a=1", "a=2"], "a=2"),
        (["a=1", "a=; Max-Age=0"], ""),
        (["a=1", "a=; Expires=Thu, 01 Jan 1970 00:00:00 GMT"], ""),
        (["a=; Max-Age=0", "a=1"], "a=1"),
        (["a=1; Expires=Thu, 01 Jan 1970 00:00:00 GMT; Max-Age=60"], "a=1"),
        (["a=1; Path=/", "a=2; Path=/app"], "a=2; a=1"),
        (['a="q r"; Version=1', 'b={"x":1, "y":2}', "c=", "nameless"], 'a="q r"; b={"x":1, "y":2}; c='),
    ],
)
def test_the_header_after_a_response(lines, header):
    assert make_jar("http://web/", *lines).format_header(URL("http://web/app")) == header


def test_the_server_decides_when_a_session_is_over(monkeypatch):
    jar = make_jar("http://web/", "a=1; Max-Age=1")
    later = time.time() + 60
    monkeypatch.setattr(time, "time", lambda: later)
    assert jar.format_header(URL("http://web/")) == "a=1"


def test_a_later_response_changes_the_header_but_not_that_of_a_copy():
    url = URL("http://web/")
    jar = make_jar(url, "a=1")
    assert jar.format_header(url) == "a=1"
    copy = deepcopy(jar)
    jar.update(url, {"Set-Cookie": "a=2"})
    assert (jar.format_header(url), copy.format_header(url)) == ("a=2", "a=1")
