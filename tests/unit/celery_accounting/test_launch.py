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
        ("-e SEED=trompeta -e DEBUG=1", "-e *** -e DEBUG=1"),
        ("--login from-environment", "--login ***"),
        ("--login=Zq87xCanaryZq87xCanaryZq87x", "***"),
        ("--db app:canary@db -P solo", "--db *** -P solo"),
        ("--app pytest", "--app pytest"),  # a password that is also a module's name
    ],
)
def test_an_argument_that_may_be_a_secret_is_masked(monkeypatch, arguments, recorded):
    monkeypatch.setenv("API_KEY", "from-environment")
    monkeypatch.setenv("SHOP_DBPASS", "pytest")
    monkeypatch.setattr(sys, "orig_argv", ["python", "bin/gunicorn", *arguments.split()])
    launch = describe_launch()
    assert launch["command"] == [sys.executable, "bin/gunicorn", *recorded.split()]
    assert launch["variables"]["SHOP_DBPASS"] == "***"


def test_an_own_script_records_only_options_quantities_modules_and_paths(monkeypatch):
    arguments = ["worker", "--count=2", "-p", "8000", "pytest", __file__]
    monkeypatch.setattr(sys, "orig_argv", ["python", "-u", "serve.py", *arguments, "trompeta", "--seed=girasol"])
    assert describe_launch()["command"] == [sys.executable, "-u", "serve.py", *arguments, "***", "***"]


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


@pytest.mark.parametrize(
    ("name", "secret", "plain"),
    [
        ("REMAP_SIGTERM", "SIGCANARY", "SIGQUIT"),
        ("SLACK_WEBHOOK_PATH", "/services/team/canary", "/usr/hook.sh"),
        ("NOTIFY_PATH", "/bot17:canary9Xq/send", "/api/v2/orders"),
        ("TELEGRAM_PATH", "/bot123456:AAshort/sendMessage", "/bot/send"),
        ("TELEGRAM_PATH", "/bot1234:canary/send", "/usr/bot1"),
        ("NOTIFY_PATH", "/dev/notify/x7Kq2mPz", "/dev/notify/report2027.sqlite3"),  # `/dev` is also a folder
        ("NOTIFY_PATH", "/dev/notify?k=canary", "/usr/lib/python3:/usr/not/made"),
        ("NOTIFY_PATH", "//chat.example/AAcanary", "./not/made"),
        ("DB_HOST", "app:canary@db:5432", "db-1.internal:5432"),
        ("CACHE_HOST", "cache:6379:canary", "[::1]:6379,cache:6380"),
        ("WEBHOOK_HOST", "https://chat.example/canary", "http://127.0.0.1:8000"),
        ("ORACLE_HOST", "app/canary@db", "127.0.0.1"),
        ("BACKUP_DIR", "app:canary@nas:/backups", "/usr/not/made/Yet9x"),
        ("FLASK_APP", "shop:create('x9-canary')", "shop:create('test')"),
    ],
)
def test_a_harmless_name_does_not_reveal_a_secret_value(monkeypatch, name, secret, plain):
    monkeypatch.setenv(name, secret)
    assert describe_launch()["variables"][name] == "***"
    monkeypatch.setenv(name, plain)
    assert describe_launch()["variables"][name] == plain
