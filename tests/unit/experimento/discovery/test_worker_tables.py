"""The `[[process]]` tables and notes for workers that cannot simply be started again."""

import json
import mmap
import os
import re
import socket
import subprocess
import sys
import tomllib

import psutil
import pytest

from celery_accounting.event import Event
from comun.shell import running_command
from experimento.discovery.draft import Draft
from experimento.discovery.vault import Vault
from experimento.journal.tail import JournalEntry
from experimento.journal.trace import Trace
from experimento.journal.workers import Launch
from experimento.processes import machine, titles
from experimento.processes.ancestors import loops_over_celery
from experimento.processes.describe import describe_worker
from experimento.processes.machine import LocalProcess
from experimento.processes.pids import find_top_pid
from experimento.system.file.fault_tables import Process
from tests.support.waiting import free_port, wait_until


def drafted(folder, host, pid, names=("a.work",), **settings):
    """Return the tables and the notes for one request, served by a worker whose record has only these settings."""
    process, notes = f"{pid}.token", []
    record = {"version": 1, "host": host, "process": process, "node": "w@h", "defaults": {}, "tasks": {}}
    (folder / f"{host}.{process}.worker.json").write_text(json.dumps(record | settings))
    entries = [
        JournalEntry(folder, host, Event("1", process, "1", str(step), kind, name, "request", "", "", name, "celery"))
        for name in names
        for step, kind in enumerate(("received", "started", "finished"))
    ]
    draft = Draft(folder, Vault({}.get), {}, lambda _text: None, notes.append)
    draft.add_application(Trace.of("request", entries), [folder], [], "", {})
    return tomllib.loads("\n".join(draft.lines)), "\n".join(notes)


def test_a_worker_in_a_container_and_a_missing_broker_are_named(tmp_path):
    tables, notes = drafted(tmp_path, "container", 1, ("a.work", "b.work", "c.get"))
    assert "process" not in tables
    assert "trabajador w@h: está en un contenedor" in notes
    assert (tables["app"]["broker"], "--broker" in notes) == ("${APP_BROKER_URL}", True)
    assert len({hop.get("name", "work") for hop in tables["hop"]} - {"get"}) == 3


def test_a_broker_and_a_backend_that_do_not_answer_are_warnings_and_the_file_needs_no_variable(tmp_path):
    url = f"redis://127.0.0.1:{free_port()}/0"
    tables, notes = drafted(tmp_path, "container", 1, broker_url=url, result_backend="redis", result_backend_url=url)
    assert "Sin testigo" in notes
    assert tables["app"]["broker"] == f"${{APP_BROKER_URL:-{url}}}"


def test_a_system_that_hides_its_processes_gives_a_note_and_no_fault_target(tmp_path, monkeypatch):
    def denied(*_arguments, **_options):
        raise psutil.AccessDenied

    for name in ("environ", "cwd", "cmdline", "open_files", "net_connections"):
        monkeypatch.setattr(psutil.Process, name, denied)
    monkeypatch.setattr(psutil, "net_connections", denied)
    assert (machine.find_server(80), machine.find_workers()) == ([], [])
    tables, notes = drafted(tmp_path, socket.gethostname(), os.getpid())
    assert "process" not in tables
    assert "No se sabe reiniciar el trabajador w@h" in notes


@pytest.mark.parametrize(
    ("script", "restarts"),
    [
        ("while true; do celery -A a worker >log 2>&1; sleep 1; done", True),
        ("until celery -A a worker\ndo sleep 1\ndone", True),
        ("until redis-cli ping; do sleep 1; done\ncelery -A a worker", False),
        ("while read q; do celery -A a worker -Q $q & done", False),
        ("celery -A a worker &\nwhile true; do celery -A b worker; done", False),  # it may be either
    ],
)
def test_only_a_foreground_loop_counts_as_a_supervisor(script, restarts):
    assert loops_over_celery(script) == restarts


TITLE = "[celeryd: w@h:MainProcess] -active- (-A shop -b redis://:hidden@h/0 worker -Q mail)"
SERVER = machine.LocalProcess(1, environment={"CELERY_LOADER": "a:B", "APP_MODE": "1"})


@pytest.fixture
def titled(tmp_path, monkeypatch):
    """Describe this process as a worker that has loaded setproctitle from a virtual environment."""
    if sys.platform != "linux":
        pytest.skip("needs the memory maps of a process")
    library = tmp_path / "lib/python3/site-packages/setproctitle/_setproctitle.so"
    library.parent.mkdir(parents=True)
    library.write_bytes(b"\0")
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/python").symlink_to(sys.executable)
    monkeypatch.setattr(
        "experimento.processes.describe.find_supervisor", lambda _pid: ("", "")
    )  # the test run may have one

    def describe(title, server):
        worker = machine.LocalProcess(os.getpid(), (title, "", ""), tmp_path, {})
        return describe_worker(worker, tmp_path, Vault({}.get), {}, server)

    with library.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ):
        yield describe


def test_a_worker_with_a_process_title_is_restarted_from_its_virtual_environment(titled, tmp_path):
    keys, _remark, is_complete, is_guess = titled(TITLE, [SERVER])
    assert (is_complete, is_guess) == (True, True)
    assert " bin/python -m celery -A shop -b ${WORKER_ARGUMENT} worker -Q mail" in keys["start"]
    assert "APP_MODE=1" in keys["start"]
    assert "hidden" not in str(keys)
    assert re.search(keys["command"], TITLE)
    assert not re.search(keys["command"], TITLE.replace("mail", "video"))  # the same node name on another queue


@pytest.mark.parametrize(
    ("title", "server"),
    [
        (TITLE, []),  # no environment is known to be the application's
        (TITLE[:-9], [SERVER]),  # truncated
        ("[celeryd: w@h:MainProcess] -active- ()", [SERVER]),  # a script that calls `worker_main`
    ],
)
def test_no_start_command_is_guessed_from_an_incomplete_title_or_environment(titled, title, server):
    assert not titled(title, server).is_complete


@pytest.mark.parametrize(
    ("script", "is_wrapped"),
    [
        ("sleep 61; true", True),
        ("exec sleep 61", False),
        ("sleep 61 & sleep 62; true", False),  # it runs something else too
        ("(sleep 61; true) & sleep 62; true", False),  # a subshell shows the command line of the whole script
    ],
)
def test_a_shell_is_a_wrapper_only_if_it_runs_nothing_else(tmp_path, script, is_wrapped):
    with running_command(["sh", "-c", script], tmp_path, detached=True) as shell:
        top = psutil.Process(shell.pid)

        def find_sleepers():
            sleepers = [one for one in (top, *top.children(recursive=True)) if one.cmdline()[:1] == ["sleep"]]
            return len(sleepers) == script.count("sleep") and sleepers

        (pid,) = (one.pid for one in wait_until(find_sleepers, 30) if one.cmdline()[1] == "61")
        keys = describe_worker(machine.LocalProcess.of(pid), tmp_path, Vault({}.get), {}).keys
        assert ("wrapper" in keys, "sh -c" in keys["start"]) == (is_wrapped, is_wrapped)
        assert find_top_pid(Process(name="w", **keys), pid) == (shell.pid if is_wrapped else pid)


def make_checkout(folder):
    """Create a project with a virtual environment whose `celery` prints its folder and arguments."""
    (folder / "venv/bin").mkdir(parents=True)
    (folder / "src").mkdir()
    (folder / "venv/bin/python").symlink_to("/bin/sh")
    (folder / "venv/bin/celery").write_text(f'#!{folder}/venv/bin/python\necho "$PWD $PYTHONPATH $*"\n')
    (folder / "venv/bin/celery").chmod(0o700)
    words = (f"{folder}/venv/bin/python", f"{folder}/venv/bin/celery", "worker", f"--logfile={folder}/logs/worker.log")
    return words, f"{folder}/venv/bin:{os.defpath}"


@pytest.mark.parametrize("is_activated", [True, False])
def test_the_table_finds_and_starts_the_worker_in_another_checkout(tmp_path, monkeypatch, is_activated):
    monkeypatch.setattr("experimento.processes.describe.find_supervisor", lambda _pid: ("", ""))
    monkeypatch.setattr(
        "experimento.processes.command_line._build_redirection", lambda *_arguments: ""
    )  # this process stands in for the worker
    here, there = tmp_path / "here", tmp_path / "there"
    (words, path), (other_words, other_path) = make_checkout(here), make_checkout(there)
    environment = {"PATH": path if is_activated else os.defpath, "PYTHONPATH": f"{here}/lib"}
    worker = machine.LocalProcess(os.getpid(), words, here / "src", environment)
    keys = describe_worker(worker, here, Vault({}.get), {}).keys
    assert str(tmp_path) not in str(keys)
    assert ("venv" in keys["start"]) != is_activated
    output = subprocess.check_output(["/bin/sh", "-c", keys["start"]], cwd=there, env={"PATH": other_path}, text=True)
    assert output == f"{there}/src ../lib worker --logfile=../logs/worker.log\n"
    restarted = ("../venv/bin/python3", "../venv/bin/celery", "worker", "--logfile=../logs/worker.log")
    assert all(re.search(keys["command"], " ".join(line)) for line in (words, other_words, restarted))


@pytest.mark.parametrize(("secret", "can_start"), [("canary", True), ("two canaries", False)])
def test_a_secret_argument_is_taken_from_a_title_only_if_it_is_one_word(monkeypatch, secret, can_start):
    monkeypatch.setattr(titles, "find_interpreter", lambda _pid: "python")
    title = f"[celeryd: celery@host:MainProcess] -active- (-A shop worker --password {secret})"
    launch = Launch("host", "1", ("python", "celery", "-A", "shop", "worker", "--password", "***"), {})
    recovered = titles.recover_process(LocalProcess(1, (title,)), launch, [])
    assert (recovered.can_start, recovered.process.words[-1]) == (can_start, secret if can_start else "***")
