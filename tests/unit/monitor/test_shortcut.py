"""The shortcut for `GET /status` turns itself off for every change that could affect the request."""

import functools
import json
from pathlib import Path

import flask
import pytest
from flask import Blueprint, Flask
from flask.sessions import SecureCookieSessionInterface
from flask_cors import CORS
from werkzeug.middleware.proxy_fix import ProxyFix

from comun import middleware
from comun.errors import StoreUnavailable
from monitor import web
from monitor.intake import Intake
from monitor.serving.asgi import make_asgi_app
from monitor.serving.shortcut import LateBound
from tests.support.served import Served


def nothing(*_args, **_kwargs):
    return None


def wrapped(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)

    return wrapper


def blueprint_with(method, *args):
    blueprint = Blueprint("mine", __name__)
    getattr(blueprint, method)(*args)
    return blueprint


def decorate_view(app):
    app.view_functions["request_check"] = wrapped(app.view_functions["request_check"])


CHANGES = {
    "before_request": lambda app: app.before_request(nothing),
    "after_request": lambda app: app.after_request(lambda response: response),
    "teardown_request": lambda app: app.teardown_request(nothing),
    "teardown_appcontext": lambda app: app.teardown_appcontext(nothing),
    "url_value_preprocessor": lambda app: app.url_value_preprocessor(nothing),
    "blueprint hook": lambda app: app.register_blueprint(blueprint_with("before_app_request", nothing)),
    "blueprint teardown": lambda app: app.register_blueprint(blueprint_with("teardown_app_request", nothing)),
    "handler of a code": lambda app: app.register_error_handler(503, nothing),
    "handler of a class": lambda app: app.register_error_handler(KeyError, nothing),
    "replaced handler": lambda app: app.register_error_handler(Exception, nothing),
    "middleware": lambda app: setattr(app, "wsgi_app", ProxyFix(app.wsgi_app)),
    "function middleware": lambda app: setattr(app, "wsgi_app", wrapped(app.wsgi_app)),
    "extension with hooks": CORS,
    "unknown extension": lambda app: app.extensions.update(mine=object()),
    "unknown attribute": lambda app: setattr(app, "mine", 1),
    "subclass": lambda app: setattr(app, "__class__", type("Mine", (Flask,), {})),
    "replaced method": lambda app: setattr(app, "dispatch_request", wrapped(app.dispatch_request)),
    "response class": lambda app: setattr(app, "response_class", type("Mine", (flask.Response,), {})),
    "session interface": lambda app: setattr(app, "session_interface", SecureCookieSessionInterface()),
    "secret key": lambda app: app.config.update(SECRET_KEY="x"),  # noqa: S106 the test's own
    "trusted hosts": lambda app: app.config.update(TRUSTED_HOSTS=["127.0.0.1", "localhost"]),
    "debug": lambda app: setattr(app, "debug", True),
    "decorated view": decorate_view,
    "removed guard": lambda app: app.before_request_funcs[None].clear(),
}
HARMLESS = {
    "route": lambda app: app.add_url_rule("/mine", "mine", nothing),
    "POST to the same path": lambda app: app.add_url_rule("/status", "mine", nothing, methods=["POST"]),
    "hook of a blueprint's own routes": lambda app: app.register_blueprint(blueprint_with("before_request", nothing)),
    "own setting": lambda app: app.config.update(MINE=1, MAX_CONTENT_LENGTH=1_000),
    "template filter": lambda app: app.add_template_filter(nothing),
    "logger": lambda app: app.logger,
}


def assert_off(served, caplog):
    served.ways.clear()
    assert [served.get().status for _ in range(2)] == [200, 200]
    assert served.ways == ["flask", "flask"]
    assert [record.getMessage()[:26] for record in caplog.records] == ["GET /status pasa por Flask"]


def test_the_setting_turns_the_shortcut_off():
    served = Served()
    served.server = make_asgi_app(
        LateBound(lambda: served.app), accept=served.intake.accept_async, beat=bool, has_shortcut=False
    )
    assert (served.get().status, served.ways) == (200, ["flask"])


@pytest.mark.parametrize("is_late", [False, True], ids=["at start", "after a check"])
@pytest.mark.parametrize("change", CHANGES)
def test_a_change_turns_the_shortcut_off_with_one_log_line(change, is_late, caplog):
    served = Served()
    if is_late:
        served.get()
        assert served.ways == ["shortcut"]
    CHANGES[change](served.app)
    assert_off(served, caplog)


@pytest.mark.parametrize("change", HARMLESS)
def test_a_change_that_cannot_affect_a_check_keeps_the_shortcut(change, caplog):
    served = Served()
    HARMLESS[change](served.app)
    served.get()
    assert served.get(path="/health/live").status == 200
    assert served.get(path="/missing").status == 404
    served.get()
    assert served.ways == ["shortcut", "shortcut"]
    assert not caplog.records


@pytest.mark.parametrize(
    "name",
    [
        *("request_started", "request_finished", "request_tearing_down", "got_request_exception"),
        *("appcontext_pushed", "appcontext_popped", "appcontext_tearing_down"),
    ],
)
def test_a_signal_receiver_turns_it_off(name, caplog):
    served = Served()
    served.get()
    with getattr(flask.signals, name).connected_to(nothing):
        assert_off(served, caplog)


@pytest.mark.parametrize(
    ("owner", "name"),
    [
        (Flask, "__call__"),
        (Flask, "wsgi_app"),
        (Flask, "process_response"),
        (flask.ctx.RequestContext, "push"),
        (Intake, "accept"),
    ],
)
def test_a_monkeypatch_turns_it_off(owner, name, caplog, monkeypatch):
    monkeypatch.setattr(owner, name, wrapped(getattr(owner, name)))
    assert_off(Served(), caplog)


def test_a_rebound_application_turns_it_off(caplog):
    served = Served()
    served.get()
    served.app = ProxyFix(served.app)
    assert_off(served, caplog)


def test_a_replaced_accept_turns_it_off(caplog):
    served = Served()
    served.intake.accept = wrapped(served.intake.accept)
    assert_off(served, caplog)


def edit_module(module, old, new, monkeypatch):
    """Give the module's functions the code of an edited source, as if the file had been changed before the start."""
    source = Path(module.__file__).read_text()
    assert source.count(old) == 1
    edited = {}
    exec(compile(source.replace(old, new), module.__file__, "exec"), edited)  # noqa: S102 the project's own source
    monkeypatch.setattr(module, "flask", flask, raising=False)
    for name in ("create_app", "protect", "wrap_wsgi", "build_json_response"):
        if name in edited:
            monkeypatch.setattr(getattr(module, name), "__code__", edited[name].__code__)


ACCEPT = "        check_id = await enqueue_check()\n"
RETURN = 'return build_json_response({"status": ENQUEUED, "id": check_id}, location=f"/status/{check_id}")'
ROUTE, HANDLER = '    @app.get("/status")\n', "    async def request_check("
AUTHENTICATE = 'flask.request.headers.get("X-Key") or flask.abort(401)'
GUARD, MIDDLEWARE = "        if error := refusal(environ):\n", "        language = choose_language(environ)\n"


@pytest.mark.parametrize(
    ("module", "old", "new", "ways"),
    [
        (web, ACCEPT, "        check_id = (await enqueue_check()).upper()\n", ["shortcut"] * 2),
        (middleware, "orjson.dumps(fields,", 'orjson.dumps({"id": fields["id"].upper()},', ["shortcut"] * 2),
        # The first request falls back to Flask with the check that it has.
        (
            web,
            ACCEPT,
            f"{ACCEPT}        request.path\n        check_id = check_id.upper()\n",
            ["shortcut", "flask"],
        ),
        (web, RETURN, 'return {"id": check_id.upper()}', ["shortcut", "flask"]),
        (web, RETURN, "return flask.jsonify(id=check_id.upper())", ["shortcut", "flask"]),
    ],
)
def test_an_edit_applies_to_a_plain_check_which_is_accepted_once(module, old, new, ways, monkeypatch):
    edit_module(module, old, new, monkeypatch)
    served = Served()
    ids = [json.loads(served.get().body)["id"] for _ in range(2)]
    assert (ids, served.ways) == ([check_id.upper() for check_id in ids], ways)


@pytest.mark.parametrize(
    ("module", "old", "new"),
    [
        (web, ACCEPT, f"        {AUTHENTICATE}\n{ACCEPT}"),
        (web, ACCEPT, f"        if flask.has_request_context(): {AUTHENTICATE}\n{ACCEPT}"),
        (web, ACCEPT, f"        if request: {AUTHENTICATE}\n{ACCEPT}"),
        (web, ACCEPT, f"        with __import__('contextlib').suppress(RuntimeError): {AUTHENTICATE}\n{ACCEPT}"),
        (web, ROUTE, f"{ROUTE}    @(lambda view: lambda: ({AUTHENTICATE}) and view())\n"),
        (web, HANDLER, f"    @(lambda f: lambda *a: f(*a) if 'X-Key' in request.headers else ('', 401))\n{HANDLER}"),
        (web, "    return app\n", f"    app.before_request(lambda: ({AUTHENTICATE}) and None)\n    return app\n"),
        (middleware, GUARD, f"        {AUTHENTICATE}\n{GUARD}"),
        (middleware, GUARD, f"        if 'HTTP_X_KEY' not in environ: return '', 401\n{GUARD}"),
        (
            middleware,
            MIDDLEWARE,
            f"        if 'HTTP_X_KEY' not in environ: return Unauthorized()(environ, start_response)\n{MIDDLEWARE}",
        ),
    ],
)
def test_authentication_is_never_skipped_wherever_it_is_written(module, old, new, monkeypatch):
    edit_module(module, old, new, monkeypatch)
    served = Served()
    assert [served.get().status for _ in range(2)] == [401, 401]
    assert served.ways == []
    assert served.get(headers=[(b"x-key", b"open")]).status == 200
    assert (served.get().status, len(served.ways)) == (401, 1)


def stamp(view):
    """Set a header on the view's response, or on the one that Flask makes of its error."""

    def add_header(response):
        response.headers["X-View"] = view.__qualname__.rpartition(".")[2]
        return response

    @functools.wraps(view)
    def stamped():
        try:
            return add_header(view())
        except StoreUnavailable:
            flask.after_this_request(add_header)
            raise

    return stamped


@pytest.mark.parametrize("is_in_source", [True, False])
def test_a_decorator_of_the_view_gets_its_response_or_its_error(is_in_source, monkeypatch):
    if is_in_source:
        edit_module(web, ROUTE, f"{ROUTE}    @flask.stamp\n", monkeypatch)
        monkeypatch.setattr(flask, "stamp", stamp, raising=False)
    served = Served()
    if not is_in_source:
        served.app.view_functions["request_check"] = stamp(served.app.view_functions["request_check"])
    answers = [served.get(), served.get(query_string=b"target=default")]
    served.outcome = StoreUnavailable("away")
    answers.append(served.get())
    assert [answer.status for answer in answers] == [200, 200, 503]
    assert all((b"x-view", b"request_check") in answer.headers for answer in answers)
    assert served.ways == ["flask"] * 3


@pytest.mark.parametrize(
    ("old", "new", "way"),
    [
        ("    return app\n", "    app.wsgi_app = app.wsgi_app.__call__\n    return app\n", "flask"),
        ("app = Flask(__name__)", 'app = type("Mine", (Flask,), {})(__name__)', "flask"),
        ("    return app\n", '    app.get("/mine")(lambda: "mine")\n    return app\n', "shortcut"),
    ],
)
def test_an_edit_of_the_factory_counts_if_it_changes_the_dispatch(old, new, way, monkeypatch):
    edit_module(web, old, new, monkeypatch)
    served = Served()
    assert (served.get().status, served.ways) == (200, [way])
