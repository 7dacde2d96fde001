"""Requests of another site's page. Over plain HTTP a browser sends no fetch metadata, but only Origin and Referer."""

import base64
import html
import re

import pytest
from flask import Flask
from flask_cors import CORS, cross_origin

from comun.access import check_may_start_runs, make_guard
from comun.middleware import protect
from tests.support.served import Served

HOST = "monitor.test:5000"
TOKEN = "the-monitors-token"  # noqa: S105 the tests' own
JOB_TOKEN = "the-targets-own-token"  # noqa: S105
FOREIGN = {"Referer": "http://other.test/"}


def request_status(route, headers, token=""):
    """Return the status of a request such as `GET /status`, to an application that accepts whatever reaches it."""
    app = Flask(__name__)
    app.add_url_rule("/<path:path>", "any", lambda path: "ok", methods=["GET", "POST"])
    guard = make_guard(
        token=token,
        allow_public=False,
        hosts=("127.0.0.1", "monitor.test", "Panel.test"),
        sites=("monitor.test", "Panel.test"),
        heartbeat_tokens={"job": "", "guarded": JOB_TOKEN},
    )
    protect(app, refusal=guard)
    method, path = route.split()
    return app.test_client().open(path, method=method, headers={"Host": HOST, **headers}).status_code


@pytest.mark.parametrize(
    "route", ["GET /status", "GET /heartbeat/job/fail", "POST /heartbeat/job", "GET /api/comparison", "POST /api/runs"]
)
@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({}, 200),  # curl
        (FOREIGN, 403),
        ({"Origin": "http://other.test"}, 403),
        ({"Origin": "null"}, 403),  # a sandboxed frame
        ({"Origin": f"http://{HOST}", **FOREIGN}, 403),
        ({"Referer": "http://monitor.test.other.test/"}, 403),
        ({"Referer": "http://monitor.test@other.test/"}, 403),
        ({"Referer": "http://["}, 403),
        ({"Referer": "http://localhost:8000/"}, 403),  # accepted as a Host, but not in MONITOR_HOSTS
        ({"Referer": "http://127.0.0.1:8000/"}, 403),
        ({"Referer": "http://MONITOR.test:8000/page"}, 200),
        ({"Origin": "https://panel.test"}, 200),
        ({"Host": "[::1]:5000", "Referer": "http://[::1]/"}, 200),
        ({"Sec-Fetch-Site": "same-site", **FOREIGN}, 200),  # the browser knows better
    ],
)
def test_another_sites_page_causes_no_work(route, headers, status):
    assert request_status(route, headers) == status


@pytest.mark.parametrize("path", ["/status", "/heartbeat/job", "/api/comparison"])
def test_behind_a_proxy_that_rewrites_host_the_error_names_the_setting_that_cures_it(path):
    environ = {"PATH_INFO": path, "HTTP_HOST": "127.0.0.1:5000", "HTTP_REFERER": "http://panel.test/"}
    assert "MONITOR_HOSTS" in make_guard(token="", allow_public=False)(environ).description
    assert make_guard(token="", allow_public=False, hosts=["panel.test"])(environ) is None


def test_starting_a_run_behind_a_proxy_asks_to_keep_host():
    request = {"PATH_INFO": "/api/runs", "REQUEST_METHOD": "POST", "HTTP_ORIGIN": "http://panel.test"}
    rewritten = {**request, "HTTP_HOST": "127.0.0.1:5000"}
    for error in (make_guard(token="", allow_public=False)(rewritten), check_may_start_runs(rewritten, has_token=True)):
        assert "conservar la cabecera Host" in error.description
        assert "MONITOR_HOSTS" in error.description
    assert check_may_start_runs({**request, "HTTP_HOST": "panel.test"}, has_token=True) is None


@pytest.mark.parametrize("route", ["GET /index", "GET /api/runs", "GET /badge/availability.svg", "GET /health/live"])
def test_another_site_may_link_to_what_only_reads(route):
    assert request_status(route, FOREIGN) == 200


@pytest.mark.parametrize(
    ("path", "authorization", "status"),
    [
        ("/heartbeat/job", f"Bearer {TOKEN}", 200),
        ("/heartbeat/job", "Bearer wrong", 401),
        ("/heartbeat/job", "Basic " + base64.b64encode(f":{TOKEN}".encode()).decode(), 403),  # a browser remembers it
        (f"/heartbeat/job?token={JOB_TOKEN}", "", 403),  # that of another target
        (f"/heartbeat/guarded?token={JOB_TOKEN}", "", 200),
        (f"/heartbeat/{JOB_TOKEN}/guarded/fail", "", 200),
        ("/heartbeat/guarded?token=wrong", "", 401),
    ],
)
def test_a_bearer_token_or_the_targets_own_is_accepted_from_any_page(path, authorization, status):
    assert request_status(f"GET {path}", {"Authorization": authorization, **FOREIGN}, TOKEN) == status


@pytest.mark.parametrize(("referer", "checks"), [(b"http://other.test/", []), (b"http://localhost/", ["shortcut"])])
def test_the_asgi_entry_point_makes_no_check_for_another_sites_page(referer, checks):
    served = Served()
    answer = served.get(headers=[(b"host", b"localhost:5000"), (b"referer", referer)])
    assert (answer.status, served.ways) == (200 if checks else 403, checks)


CROSS_SITE = {"Sec-Fetch-Site": "cross-site", **FOREIGN}
CLICK = {**CROSS_SITE, "Sec-Fetch-Mode": "navigate", "Sec-Fetch-Dest": "document", "Sec-Fetch-User": "?1"}
OWN_FRONT_END = {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Mode": "cors", "Origin": "http://panel.test:3000"}


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        (CLICK, 200),
        ({**CLICK, "Sec-Fetch-Dest": "iframe"}, 403),
        ({**CLICK, "Sec-Fetch-Mode": "no-cors"}, 403),
        ({**CLICK, "Sec-Purpose": "prefetch;prerender"}, 403),
        (OWN_FRONT_END, 200),
        ({**CROSS_SITE, "Referer": "http://panel.test:3000/"}, 200),  # a `no-cors` fetch has no Origin
        ({**OWN_FRONT_END, "Purpose": "prefetch"}, 403),
        ({**OWN_FRONT_END, "Upgrade": "websocket"}, 403),
        ({**OWN_FRONT_END, "Origin": "http://panel.test.other.test"}, 403),
        ({**OWN_FRONT_END, "Origin": "null", "Referer": "http://panel.test/"}, 403),  # redirected by another site
        ({**OWN_FRONT_END, "Origin": "http://127.0.0.1:3000"}, 403),  # accepted as a Host, but not in MONITOR_HOSTS
    ],
)
def test_of_cross_site_requests_only_a_click_and_a_listed_page_make_a_check(headers, status):
    assert request_status("GET /status", headers) == status


@pytest.mark.parametrize("headers", [CLICK, OWN_FRONT_END])
@pytest.mark.parametrize(
    "route", ["HEAD /status", "POST /status", "GET /heartbeat/job/fail", "GET /api/comparison", "POST /api/runs"]
)
def test_a_click_and_a_listed_page_open_no_other_route(route, headers):
    assert request_status(route, headers) == 403


@pytest.mark.parametrize("headers", [CLICK, OWN_FRONT_END])
def test_a_click_and_a_listed_page_still_need_the_token(headers):
    assert request_status("GET /status", headers, TOKEN) == 401


@pytest.mark.parametrize(
    ("origin", "advice"),
    [("http://localhost:3000", "añada localhost a MONITOR_HOSTS"), ("null", "y no como archivo")],
)
def test_the_refusal_of_a_front_end_says_how_to_admit_it(origin, advice):
    environ = {"PATH_INFO": "/status", "REQUEST_METHOD": "GET", "HTTP_SEC_FETCH_SITE": "cross-site"}
    assert advice in make_guard(token="", allow_public=False)({**environ, "HTTP_ORIGIN": origin}).description


SAFARI_CLICK = {**CROSS_SITE, "Sec-Fetch-Mode": "navigate", "Sec-Fetch-Dest": "document", "Accept": "text/html"}
UNMARKED_CLICK = {**FOREIGN, "Accept": "text/html,*/*;q=0.8"}  # over plain HTTP, or in an old browser
PREFLIGHT = {**OWN_FRONT_END, "Access-Control-Request-Method": "GET", "Access-Control-Request-Headers": "authorization"}


def make_app(token="", decorate=lambda view: view, methods=("GET",)):
    """Return an application, and the list of the paths for which its view has run."""
    app = Flask(__name__)
    calls = []

    @app.route("/<path:path>", methods=methods)
    @decorate
    def view(path):
        calls.append(path)
        return "secret"

    protect(app, refusal=make_guard(token=token, allow_public=False, hosts=["panel.test"]))
    return app, calls


@pytest.mark.parametrize("headers", [SAFARI_CLICK, UNMARKED_CLICK])
@pytest.mark.parametrize(("language", "action"), [("es-CO", "Hacer la consulta"), ("en-US,es;q=0.5", "Make the check")])
def test_a_click_that_the_browser_does_not_mark_gets_a_link_and_makes_no_check(headers, language, action):
    app, calls = make_app()
    page = app.test_client().get("/status", headers={**headers, "Accept-Language": language})
    assert (page.status_code, page.mimetype, calls) == (200, "text/html", [])
    assert f'<a href="status">{action}</a>' in page.text
    assert "frame-ancestors 'none'" in page.headers["Content-Security-Policy"]
    assert (page.headers["X-Frame-Options"], page.headers["Cache-Control"]) == ("DENY", "no-store")


@pytest.mark.parametrize(
    ("query", "link"),
    [("wait=5&target=a%20b+c", "status?wait=5&target=a%20b+c"), ('a="><b>#', "status?a=%22%3E%3Cb%3E%23")],
)
def test_the_link_keeps_the_query(query, link):
    app, _calls = make_app()
    page = app.test_client().get("/status", headers=SAFARI_CLICK, environ_overrides={"QUERY_STRING": query})
    assert html.unescape(re.search('href="(.*?)"', page.text)[1]) == link


@pytest.mark.parametrize(
    ("route", "headers", "token", "status"),
    [
        ("GET /status", {"Sec-Fetch-Dest": "iframe"}, "", 403),
        ("GET /status", {"Sec-Fetch-Dest": "object"}, "", 403),
        ("GET /status", {"Sec-Fetch-Dest": "script", "Sec-Fetch-Mode": "no-cors"}, "", 403),
        ("GET /status", {"Sec-Purpose": "prefetch;prerender"}, "", 403),
        ("GET /heartbeat/job", {}, "", 403),
        ("GET /status", {}, TOKEN, 401),
    ],
)
def test_nothing_else_gets_the_link(route, headers, token, status):
    assert request_status(route, {**SAFARI_CLICK, **headers}, token) == status


@pytest.mark.parametrize(("path", "token"), [("/status", ""), ("/status", TOKEN), ("/api/state", TOKEN)])
@pytest.mark.parametrize("way", ["extension", "decorator", "extension, and a view that takes OPTIONS"])
def test_the_preflight_of_a_listed_front_end_gets_its_headers_and_runs_no_view(path, token, way):
    if way == "decorator":
        app, calls = make_app(token, cross_origin())
    else:
        app, calls = make_app(token, methods=["GET"] if way == "extension" else ["GET", "OPTIONS"])
        CORS(app)
    response = app.test_client().options(path, headers=PREFLIGHT)
    assert (response.status_code, response.text, calls) == (200, "", [])
    assert response.headers["Access-Control-Allow-Headers"] == "authorization"


def test_a_hook_reveals_nothing_to_a_preflight_without_the_token():
    app, _calls = make_app(TOKEN)
    app.before_request(lambda: "secret")
    assert app.test_client().options("/status", headers=PREFLIGHT).text == ""


@pytest.mark.parametrize(
    ("headers", "client", "token", "status"),
    [
        ({**PREFLIGHT, "Origin": "http://other.test"}, "127.0.0.1", "", 403),
        ({**PREFLIGHT, "Host": "other.test"}, "127.0.0.1", TOKEN, 403),
        (PREFLIGHT, "192.0.2.1", "", 403),  # without a token, only this machine is served
        ({"Origin": "http://panel.test"}, "127.0.0.1", TOKEN, 401),  # no preflight
    ],
)
def test_any_other_options_request_is_refused(headers, client, token, status):
    app, _calls = make_app(token)
    assert (
        app.test_client().options("/status", headers=headers, environ_base={"REMOTE_ADDR": client}).status_code
        == status
    )
