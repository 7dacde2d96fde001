"""Over plain HTTP a browser sends no fetch metadata, so only Origin and Referer reveal another site's page."""

import base64

import pytest
from flask import Flask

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
