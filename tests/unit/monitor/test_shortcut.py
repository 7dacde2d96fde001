"""The shortcut for `GET /status` turns itself off for every change that could affect the request."""

import functools
import importlib.util
import os
import subprocess
import sys
from pathlib import Path

import flask
import pytest
from flask import Blueprint, Flask
from flask.sessions import SecureCookieSessionInterface
from flask_cors import CORS
from werkzeug.middleware.proxy_fix import ProxyFix

from comun.installation import ROOT
from monitor import web
from monitor.serving.shortcut import VERIFIED_SOURCE, source_digest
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


def test_the_shipped_source_is_the_verified_one():
    """After an edit, make `monitor/serving/asgi.py` respond as the view does; only then update VERIFIED_SOURCE."""
    assert source_digest(Served().app) == VERIFIED_SOURCE


def test_the_launcher_assembles_the_verified_application(tmp_path):
    """A callable that only the launcher passes to the view would change the digest, and turn the shortcut off."""
    code = "import monitor.app as m, monitor.serving.shortcut as s; print(s.source_digest(m.app))"
    environment = {**os.environ, "VAR_DIR": str(tmp_path)}
    done = subprocess.run([sys.executable, "-c", code], cwd=ROOT, env=environment, capture_output=True, check=True)
    assert done.stdout.decode().strip() == VERIFIED_SOURCE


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
        (web, "accepted"),
        (web, "only"),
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


@pytest.mark.parametrize(
    ("old", "new", "way"),
    [
        ("check_id = intake.accept()", "check_id = intake.accept().upper()", "flask"),
        ('    only("wait", "target")', '    only("wait", "target", "mine")', "flask"),  # a helper of the view
        ('@app.get("/status")\n', '@app.get("/status")\n    @(lambda view: lambda: view())\n', "flask"),
        ("    return app\n", "    app.before_request(lambda: None)\n    return app\n", "flask"),
        ("    return app\n", "    app.wsgi_app = app.wsgi_app.__call__\n    return app\n", "flask"),
        ("app = Flask(__name__)", 'app = type("Mine", (Flask,), {})(__name__)', "flask"),
        ("    return app\n", '    app.get("/mine")(lambda: "mine")\n    return app\n', "shortcut"),
        ('ok=[_("proceso")], failing={})', "ok=[], failing={})", "shortcut"),  # another view
    ],
)
def test_an_edit_of_the_source_counts_if_a_check_could_run_it(old, new, way, tmp_path, monkeypatch):
    source = Path(web.__file__).read_text()
    assert source.count(old) == 1
    (tmp_path / "edited.py").write_text(source.replace(old, new))
    spec = importlib.util.spec_from_file_location("edited", tmp_path / "edited.py")
    edited = importlib.util.module_from_spec(spec)
    monkeypatch.setitem(sys.modules, "edited", edited)
    spec.loader.exec_module(edited)
    served = Served(create=edited.create_app)
    assert served.get().status == 200
    assert served.ways == [way]
