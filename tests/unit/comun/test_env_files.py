"""What a process takes from `.env` and `.flaskenv`."""

import os
import socket
from unittest import mock

import flask.cli
import pytest

from comun.config import env_files, settings
from comun.config.settings import Settings
from comun.errors import ConfigurationError
from experimento.discovery.addresses import iter_settings
from experimento.processes.setup_files import list_self_loaded_variables

SETTING = "RECEPTOR_AVAILABILITY=0"
CANARY = "canary-0123456789"
SAVED_FORMS = [
    SETTING.encode(),
    b"export RECEPTOR_AVAILABILITY = '0' # never\r\n",
    f"{SETTING}\r\n".encode("utf-8-sig"),
    f"{SETTING}\r\n".encode("utf-16"),  # PowerShell's `>`
    f"# año\n{SETTING}\n".encode("cp1252"),
    f'not a line\nDATA_DIR=${{HOME}}\nALONE\nOPEN="quote\n{SETTING}\n'.encode(),
    f"RECEPTOR_AVAILABILITY=1\n{SETTING}\n".encode(),
]


@pytest.fixture
def load(tmp_path):
    """Give a function that writes `.env` and loads it, in an empty environment in which only localhost resolves."""

    def load(text=None, **options):
        if text is not None:
            (tmp_path / ".env").write_text(text)
        env_files.load(tmp_path, **options)
        return {name: os.environ[name] for name in env_files.origins}

    def resolve(host, _port):
        if host != "localhost":
            raise socket.gaierror

    with (
        mock.patch.dict(os.environ, clear=True),
        mock.patch.dict(env_files.origins),
        mock.patch.dict(env_files.left_to_compose),
        mock.patch("socket.getaddrinfo", resolve),
    ):
        yield load


@pytest.mark.parametrize("content", SAVED_FORMS)
@pytest.mark.parametrize("name", env_files.FILE_NAMES)
def test_a_setting_applies_however_the_file_was_saved(load, tmp_path, caplog, name, content):
    (tmp_path / name).write_bytes(content)
    load()
    assert Settings.load().receptor_availability == 0
    assert not caplog.text


@pytest.mark.parametrize("content", SAVED_FORMS)
def test_another_applications_file_is_read_alike(tmp_path, content):
    (tmp_path / ".env").write_bytes(content)
    (tmp_path / "app.py").write_text("load_dotenv()")
    process = mock.Mock(words=(), environment={}, cwd=tmp_path)
    assert ("RECEPTOR_AVAILABILITY", "0") in iter_settings([process], {})
    assert list_self_loaded_variables(["PATH", "RECEPTOR_AVAILABILITY"], tmp_path) == {"RECEPTOR_AVAILABILITY"}


def test_the_environment_wins_over_dotenv_and_that_over_flaskenv(load, tmp_path):
    os.environ.update(A="shell", EMPTY="", MONITOR_TOKEN=CANARY, USER="ana")
    (tmp_path / ".flaskenv").write_text("A=flask\nB=flask\nC=flask\nALERT_URLS_FILE=urls")
    taken = load("A=env\nB=env\nEMPTY=env\nMONITOR_TOKEN_FILE=token\nALERT_URLS=x://y\nUSER_FILE=users")
    assert taken == {"B": "env", "C": "flask", "ALERT_URLS": "x://y", "USER_FILE": "users"}


def test_paths_are_relative_to_the_files_folder(load, tmp_path):
    (tmp_path / "key").write_text("k")
    paths = {"LOGS_DIR": "out", "TARGETS": "t.toml", "MONITOR_TOKEN_FILE": "missing", "API_KEY_FILE": "key"}
    others = {"USE_FILE": "yes", "RUNS_DIR": "", "VAR_DIR": str(tmp_path.parent)}
    taken = load("\n".join(f"{name}={value}" for name, value in (paths | others).items()))
    assert taken == {name: str(tmp_path / value) for name, value in paths.items()} | others


def test_an_installed_suite_takes_only_its_own_prefixes(load):
    text = f"{SETTING}\nMONITOR_PORT=1\nALERT_FAILURES=2\nBROKER_URL=redis://localhost\nLOG_FORMAT=%s\nset VAR_DIR=x"
    assert list(load(text, is_installed=True)) == ["RECEPTOR_AVAILABILITY", "MONITOR_PORT", "ALERT_FAILURES"]


@pytest.mark.parametrize("inherit", [dict, settings.get_bare_environment])
def test_a_child_does_not_read_the_files_again(load, inherit):
    load("")
    with mock.patch.dict(os.environ, inherit(os.environ), clear=True):
        assert load(SETTING) == {}


def test_the_projects_tests_read_neither_file():
    assert env_files.SKIP_FILES.items() <= os.environ.items()


@pytest.mark.parametrize(
    ("text", "left_out"),
    [
        ("COMPOSE_FILE=compose.yaml:deploy/compose.targets.yaml\nTARGETS=targets.toml", ["TARGETS"]),
        ("PORT=80\nMESSAGES_URL=redis://broker:6379/0", []),
        ("BROKER_URL=amqp://u:p@rabbit//\nSTORE_URL=redis://broker:6379", ["BROKER_URL", "STORE_URL"]),
        ("BROKER_URL=redis://host.docker.internal", ["BROKER_URL"]),
        ("BROKER_URL=redis://localhost:1/0\nSTORE_URL=redis://user:pw@db.example.com", []),
        ("BROKER_URL=unix://:pw@/run/broker.sock\nSTORE_URL=redis://10.0.0.5", []),
    ],
)
def test_only_the_places_of_containers_are_left_to_compose(load, text, left_out):
    assert "RECEPTOR_AVAILABILITY" in load(f"{text}\n{SETTING}")
    assert list(env_files.left_to_compose) == left_out
    assert not os.environ.keys() & left_out


@pytest.mark.parametrize("create", [os.mkdir, os.mkfifo, lambda path: path.symlink_to(path)])
def test_what_is_no_file_is_skipped_without_waiting(load, tmp_path, create):
    create(tmp_path / ".env")
    assert load() == {}


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("RECEPTOR_AVAILABILITY=mucho", ": RECEPTOR_AVAILABILITY=mucho: debe ser"),
        (f"MONITOR_TOKEN={CANARY} x", ": MONITOR_TOKEN=***: debe ser"),
        ("MONITOR_TOKEN_FILE=missing", ": MONITOR_TOKEN_FILE="),
        ("MONITOR_HOST=0.0.0.0", ": MONITOR_HOST=0.0.0.0"),
        (f"A=1\n\nset MONITOR_TOKEN={CANARY}", ", línea 3: se espera NOMBRE=valor"),
        (f'MONITOR_TOKEN="{CANARY}', ", línea 1: se espera NOMBRE=valor"),
        (f"SECRET_KEY=x\nMONITOR_TOKEN={CANARY}\0", ": no es texto"),
    ],
)
def test_an_error_names_the_file_and_no_secret(load, tmp_path, text, message):
    with pytest.raises(ConfigurationError) as error:
        load(text) and Settings.load()
    assert str(error.value).startswith(f"{tmp_path / '.env'}{message}")
    assert CANARY not in str(error.value)


def test_a_command_isolates_what_it_takes(load, tmp_path):
    (tmp_path / ".env").write_text("CELERY_A=file\nCELERY_B=file\nNO_PROXY=shop")
    os.environ["CELERY_A"] = "shell"
    with mock.patch.dict(settings._removed_variables), mock.patch.object(env_files.load, "__defaults__", (tmp_path,)):
        settings.isolate_environment()
        settings.apply_env_files()
        assert not os.environ.keys() & {"CELERY_A", "CELERY_B"}
        assert {"CELERY_A": "shell", "CELERY_B": "file"}.items() <= settings.get_user_environment().items()
    assert os.environ["no_proxy"].startswith("shop,localhost")


def test_flasks_search_is_undone_but_not_the_environment_or_its_env_file_option(load, tmp_path, monkeypatch):
    (tmp_path / ".env").write_text("SAME=1\nFOUND=1\nCHOSEN=found\nGROWN=${GROWN}x\nFLASK_DEBUG=1")
    (tmp_path / "other").write_text("CHOSEN=option")
    (tmp_path / "monitor").mkdir()
    monkeypatch.chdir(tmp_path / "monitor")
    os.environ.update({**env_files.SKIP_FILES, "FLASK_SKIP_DOTENV": "0", "SAME": "1"})
    flask.cli.cli.make_context("flask", ["--env-file", "../other", "run"])
    assert "FOUND" in os.environ
    env_files.load_for_role()
    names = ("SAME", "FOUND", "CHOSEN", "GROWN", "FLASK_DEBUG")
    assert [os.environ.get(name) for name in names] == ["1", None, "option", None, "1"]


@pytest.mark.parametrize("name", [".env.txt", ".flaskenv.txt", ".env.rtf"])
def test_a_file_with_an_editors_suffix_is_refused_without_its_secret(load, tmp_path, name):
    (tmp_path / name).write_text(f"MONITOR_TOKEN={CANARY}\r\n", encoding="utf-8-sig")
    with pytest.raises(ConfigurationError, match=f"{name} no se lee") as refusal:
        load()
    assert CANARY not in str(refusal.value)


def test_a_copy_with_a_suffix_is_refused_only_if_it_says_something_else(load, tmp_path):
    (tmp_path / ".env.txt").write_text("A=1\nB=2")
    with pytest.raises(ConfigurationError, match=r"difiere de \.env\."):
        load("A=1\nB=3")
    assert load("A=1\nB=2\nC=3") == {"A": "1", "B": "2", "C": "3"}


def test_an_installed_suite_ignores_the_mistakes_in_another_applications_files(load, tmp_path):
    (tmp_path / ".env.txt").write_text("DATABASE_URL=sqlite://")
    assert load(r'UPLOADS="C:\temp"', is_installed=True) == {}


@pytest.mark.parametrize(
    "line",
    [
        r'LOGS_DIR="C:\temp\runs"',
        r'LOGS_DIR="out\results"',
        r'LOGS_DIR="C:\Users\Ana\"',  # the last quote is escaped
        r"LOGS_DIR='\\server\share'",  # it would lose a backslash
        r'export MONITOR_TOKEN_FILE = "secrets\token" # mine',
        r'ALERT_COMMAND="python tools\notify.py"',
        r'UPLOADS="D:\archivos"',
        r'UPLOADS=".\fotos"',
    ],
)
def test_a_path_that_its_quotes_would_alter_is_refused(load, line):
    with pytest.raises(ConfigurationError, match=r"línea 2: .* Quite las comillas"):
        load(f"A=1\n{line}\n")


@pytest.mark.parametrize(
    ("written", "value"),
    [
        (r"C:\temp\my runs", r"C:\temp\my runs"),
        (r"\\server\temp", r"\\server\temp"),
        (r"'C:\temp\runs'", r"C:\temp\runs"),
        (r'"C:\\temp\\runs"', r"C:\temp\runs"),
        (r'"\\\\server\\temp"', r"\\server\temp"),
        (r'"C:\Users\Ana"', r"C:\Users\Ana"),
        (r'"-----BEGIN-----\nabc\n-----END-----"', "-----BEGIN-----\nabc\n-----END-----"),
        (r'"Note:\nbye.\n"', "Note:\nbye.\n"),
    ],
)
def test_other_backslashes_mean_what_they_did(load, written, value):
    assert load(f"MINE={written}") == {"MINE": value}
