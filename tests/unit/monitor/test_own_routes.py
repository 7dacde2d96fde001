"""Our headers cover our routes only, and Flask's hooks, handlers and signals see refusals and errors."""

import re
from pathlib import Path
from unittest.mock import Mock

import flask
import pytest
from flask import render_template

from comun.middleware import HEADERS, OWN_PATHS
from monitor import web
from observatorio.panel.api import make_api
from observatorio.panel.runs_api import RunSources, make_runs_api
from tests.support.served import Served

TOKEN = "0123456789abcdef"  # noqa: S105 the tests' own
FORM = "<form method=post></form>"


def whole_app(token=""):
    app = Served(token).app
    app.register_blueprint(make_api(Mock()))
    app.register_blueprint(make_runs_api(RunSources(Mock(), Mock(), has_token=bool(token))))
    return app


def is_restricted(response):
    return all(response.headers.getlist(name) == [value] for name, value in HEADERS)


def test_every_route_of_the_monitor_counts_as_its_own():
    rules = [rule.rule for rule in whole_app().url_map.iter_rules() if rule.endpoint != "static"]
    assert [rule for rule in rules if not OWN_PATHS.fullmatch(re.sub("<.*?>", "x", rule))] == []


def test_every_static_file_that_the_pages_load_counts_as_the_monitors_own():
    client = whole_app().test_client()
    paths = {path for page in ("/", "/docs") for path in re.findall(r'"(/static/[^"]+)"', client.get(page).text)}
    modules = re.findall(r"from '\./(\w+\.js)'", client.get("/static/panel.js").text)
    assert paths
    assert modules
    assert all(is_restricted(client.get(path)) for path in [*paths, *(f"/static/{name}" for name in modules)])


def test_a_users_static_files_and_templates_are_served_beside_the_panels(tmp_path):
    for name, text in {
        "static/mine.css": "a {}",
        "static/favicon.svg": "<svg/>",
        "templates/mine.html": "{{ 6 * 7 }}",
    }.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    app = whole_app()
    assert Path(app.root_path) == Path(web.__file__).parent
    app.root_path = str(tmp_path)
    app.get("/mine")(lambda: render_template("mine.html"))
    client = app.test_client()
    assert [client.get(path).text for path in ("/static/mine.css", "/static/favicon.svg", "/mine")] == [
        "a {}",
        "<svg/>",
        "42",
    ]
    statuses = [
        client.get(path).status_code for path in ("/", "/static/panel.css", "/static/none", "/static/../api.py")
    ]
    assert statuses == [200, 200, 404, 404]


@pytest.mark.parametrize("path", ["/", "/docs", "/status", "/health/live", "/openapi.json", "/missing", "/?x=1"])
def test_our_responses_carry_each_header_once(path):
    response = whole_app().test_client().get(path)
    assert is_restricted(response)
    assert response.headers.getlist("Cache-Control") == ["no-store"]


@pytest.mark.parametrize("path", ["/form", "/api/mine", "/status/mine/form", "/static/form.html"])
def test_a_users_page_gets_the_headers_that_flask_gives_it_and_no_others(path, tmp_path):
    (tmp_path / "form.html").write_text(FORM)
    names = []
    for app in (whole_app(), flask.Flask(__name__)):
        app.static_folder = tmp_path
        if not path.startswith("/static/"):
            app.get(path)(lambda: FORM)
        response = app.test_client().get(path)
        assert response.text == FORM
        names.append(list(response.headers.keys()))
    assert names[0] == names[1]


@pytest.mark.parametrize("path", ["/", "/status"])
def test_a_page_that_a_hook_returns_for_one_of_our_routes_is_not_restricted(path):
    app = whole_app()
    app.before_request(lambda: FORM)
    assert "Content-Security-Policy" not in app.test_client().get(path).headers


def test_a_header_of_a_hook_takes_precedence():
    app = whole_app()

    @app.after_request
    def cache(response):
        response.headers["Cache-Control"] = "max-age=5"
        return response

    assert app.test_client().get("/health/live").headers.getlist("Cache-Control") == ["max-age=5"]


def test_the_token_guards_a_users_route_and_precedes_a_hook_that_was_registered_first():
    def create(**collaborators):
        app = web.create_app(**collaborators)
        app.before_request(lambda: "secret")
        return app

    client = Served(TOKEN, create).app.test_client()
    assert client.get("/mine").status_code == 401
    assert client.get("/mine", headers={"Authorization": f"Bearer {TOKEN}"}).text == "secret"


def test_a_refused_request_reaches_error_handlers_hooks_and_signals():
    served, seen = Served(TOKEN), []
    served.app.register_error_handler(401, lambda _error: (FORM, 401))
    served.app.after_request(lambda response: seen.append(response.status_code) or response)
    with flask.request_started.connected_to(lambda _app: seen.append("started")):
        assert served.get().body == FORM.encode()
    assert seen == ["started", 401]
    assert served.ways == []


def test_an_unexpected_error_reaches_the_signal_the_teardown_and_a_handler_for_500():
    served, seen = Served(), []
    served.outcome = KeyError("defect")
    served.app.register_error_handler(500, lambda error: (repr(error.original_exception), 500))
    served.app.teardown_request(seen.append)
    with flask.got_request_exception.connected_to(lambda _app, exception: seen.append(exception)):
        assert served.get().body == b"KeyError('defect')"
    assert seen == [served.outcome, served.outcome]
