"""A process that uses setproctitle records its command line without secrets."""

import sys
from types import ModuleType

import pytest

from celery_accounting.launch import describe_launch


@pytest.fixture(autouse=True)
def _setproctitle(monkeypatch):
    monkeypatch.setitem(sys.modules, "setproctitle", ModuleType("setproctitle"))


@pytest.mark.parametrize(
    ("arguments", "recorded"),
    [
        ("-b redis://:canary@db/0 worker", "-b *** worker"),
        ("--ssl-keyfile-password canary shop:web", "--ssl-keyfile-password *** shop:web"),
        ("--env=DBPASS=canary --workers=2", "*** --workers=2"),
        ("--login from-environment", "--login ***"),
        ("--login=Zq87xCanaryZq87xCanaryZq87x", "***"),
        ("--app pytest", "--app pytest"),  # a password that is also a module's name
    ],
)
def test_an_argument_that_may_be_a_secret_is_masked(monkeypatch, arguments, recorded):
    monkeypatch.setenv("API_KEY", "from-environment")
    monkeypatch.setenv("SHOP_DBPASS", "pytest")
    monkeypatch.setattr(sys, "orig_argv", ["python", "serve.py", *arguments.split()])
    launch = describe_launch()
    assert launch["command"] == [sys.executable, "serve.py", *recorded.split()]
    assert launch["variables"]["SHOP_DBPASS"] == "***"


@pytest.mark.parametrize("original", [[], ["python", "-c", "from multiprocessing.spawn import spawn_main"]])
def test_python_3_9_and_a_spawned_child_rebuild_the_command(monkeypatch, original):
    monkeypatch.setattr(sys, "orig_argv", original)
    monkeypatch.setattr(sys, "argv", ["/lib/pytest/__main__.py", "-q"])
    monkeypatch.setitem(sys.modules, "__main__", ModuleType("__main__"))
    assert describe_launch()["command"] == [sys.executable, "-m", "pytest", "-q"]


def test_nothing_is_recorded_without_setproctitle(monkeypatch):
    monkeypatch.delitem(sys.modules, "setproctitle")
    assert describe_launch() == {}


@pytest.mark.parametrize("value", ["false", "no", "YES", "on", "off", "0"])
def test_a_flag_is_no_secret_in_any_spelling(monkeypatch, value):
    monkeypatch.setenv("SHOP_SEARCH", value)
    assert describe_launch()["variables"]["SHOP_SEARCH"] == value
