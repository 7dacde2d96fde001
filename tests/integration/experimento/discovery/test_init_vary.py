"""`init --vary` and the offers to use it, on a sign-up that the browser has already made."""

import os
import pty
import shlex
import subprocess
import sys
import tomllib
import uuid

import pytest

from tests.integration.experimento.discovery.test_init_curl import experimento, running
from tests.support.accounted import ROOT
from tests.support.flawed import flawed
from tests.support.waiting import free_port

pytestmark = pytest.mark.extended
PASSWORD = "Correct-horse-9"  # noqa: S105 - made up
QUICK = ("--wait", "2s")


@pytest.fixture(scope="module")
def origin(tmp_path_factory):
    with flawed(tmp_path_factory.mktemp("forum")) as app:
        app.start_worker()
        port = free_port()
        argv = [sys.executable, "-m", "tests.support.signups", str(port)]
        with running(argv, port, env=app.environment(), cwd=app.folder) as url:
            yield url


def sign_up(origin, query="", extra=""):
    """Sign up with curl, and return the command."""
    name = f"ana{uuid.uuid4().hex[:5]}"
    command = f"curl '{origin}/signup?{query}' -d 'username={name}&email={name}@example.org&password={PASSWORD}{extra}'"
    subprocess.run(shlex.split(command), check=True, capture_output=True)
    return command


def paste_offered_command(folder, output):
    (line,) = (line for line in output.splitlines() if "experimento init --vary" in line)
    return experimento(folder, *shlex.split(line.partition("experimento ")[2]))


def read_file(folder):
    return tomllib.loads((folder / "experiment.toml").read_text())


def answer_at_terminal(folder, answer, *words):
    keyboard, device = pty.openpty()
    try:
        os.write(keyboard, answer)
        environment = {**os.environ, "PYTHONPATH": str(ROOT), "CI": ""}
        argv = [sys.executable, "-m", "experimento", *words]
        return subprocess.call(argv, cwd=folder, env=environment, stdin=device, stdout=device, timeout=60)
    finally:
        os.close(keyboard)
        os.close(device)


@pytest.mark.parametrize("duplicate", ["form", pytest.param("silent", marks=pytest.mark.slow), "other_task"])
def test_the_offered_command_repairs_a_file_that_was_written_from_a_duplicate(origin, tmp_path, duplicate):
    code, output = experimento(tmp_path, "init", *QUICK, "--curl", sign_up(origin, f"duplicate={duplicate}"))
    assert code == 0, output
    assert "CELERY_LOADER" not in output
    assert ("already taken" in output) == (duplicate == "form")
    path = tmp_path / "experiment.toml"
    edited = path.read_text().replace("[put]", "[put]  # mine\ncookies = { theme = 'dark' }")
    path.write_text(edited)

    code, output = paste_offered_command(tmp_path, output)

    assert "Funciona dos veces" in output
    assert all(line in path.read_text() for line in edited.splitlines())
    assert [hop["task"] for hop in read_file(tmp_path)["hop"]] == ["work"]
    code, output = experimento(tmp_path, "check")
    assert (code, "--vary" in output) == (0, False), output


def test_after_a_refusal_the_offered_command_works_and_shows_no_secret(origin, tmp_path):
    code, output = experimento(tmp_path, "init", "--curl", "-", stdin=sign_up(origin, "text"))
    assert (code, PASSWORD in output, "That user already exists" in output) == (64, False, True), output

    code, output = paste_offered_command(tmp_path, output)

    assert code == 0, output
    assert [path.name for path in tmp_path.glob("*.*") if PASSWORD in path.read_text()] == ["experiment.env"]
    code, output = experimento(tmp_path, "check")  # the response has the user's name before the id
    assert code == 0, output


def test_a_varied_reference_is_refused_in_the_applications_words(origin, tmp_path):
    code, output = experimento(tmp_path, "init", "--vary=auto", "--curl", sign_up(origin, extra="&coupon=SAVE20"))
    assert (code, "No such coupon" in output, "--vary CAMPO" in output) == (64, True, True), output
    assert not (tmp_path / "experiment.toml").exists()


@pytest.mark.parametrize("duplicate", ["silent", "other_task"])
def test_the_same_redirect_does_not_show_that_the_second_request_worked(origin, tmp_path, duplicate):
    command = f"curl '{origin}/signup?duplicate={duplicate}' -d 'username=marta&email={duplicate}@example.org'"
    code, output = experimento(tmp_path, "init", *QUICK, "--vary=username", "--curl", command)
    assert (code, "no funciona dos veces" in output) == (64, True), output


def test_a_rate_limit_is_named_and_not_taken_for_a_duplicate(origin, tmp_path):
    (tmp_path / "a.toml").write_text(f"name = 'a'\nput.url = '{origin}/limited'\nput.method = 'POST'")
    for words in (["init", "--curl", f"curl {origin}/limited -d username=ana"], ["check", "a.toml"]):
        _code, output = experimento(tmp_path, *words)
        assert "Retry-After: 30" in output
        assert "Slow down" in output
        assert "--vary" not in output
        assert "<head>" not in output


def test_check_varies_the_fields_at_a_terminal_only_if_the_user_agrees(origin, tmp_path):
    experimento(tmp_path, "init", "--curl", f"curl {origin}/signup -d 'username=luisa&email=luisa@example.org'")
    assert ("env_file" in read_file(tmp_path)) == (tmp_path / "experiment.env").exists()
    assert answer_at_terminal(tmp_path, b"\x04", "check") == 1
    assert answer_at_terminal(tmp_path, b"s\n", "check") == 0
    assert read_file(tmp_path)["put"]["vary"] == ["username", "email"]


@pytest.mark.parametrize(
    ("refusal", "words"),
    [("page", "límite de peticiones"), ("error", "registro del servidor"), ("login", "sesión caducada")],
)
def test_the_fields_are_not_blamed_for_a_lockout(origin, tmp_path, refusal, words):
    command = f"curl {origin}/once/{refusal} -d 'nick=marta&sender=ana@example.org'"
    code, output = experimento(tmp_path, "init", *QUICK, "--vary=auto", "--curl", command)
    assert (code, words in output, "no funciona dos veces" in output) == (64, True, False), output
    assert output.index("sender no se varía") < output.index("Se envía dos veces")


@pytest.mark.parametrize(
    ("duplicate", "exit_code", "words"), [("form", 1, "duplicada"), ("silent", 0, "Nada confirma")]
)
def test_a_file_that_was_written_from_a_duplicate_shows_the_way_out(origin, tmp_path, duplicate, exit_code, words):
    experimento(tmp_path, "init", *QUICK, "--curl", sign_up(origin, f"duplicate={duplicate}"))
    code, output = experimento(tmp_path, "check")
    assert (code, words in output) == (exit_code, True), output
    _code, output = experimento(tmp_path, "diagnose", "--experiment", "experiment.toml", "--prove")
    assert "init --vary auto" in output.partition("falta la tabla [app]")[2]
