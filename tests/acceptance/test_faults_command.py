"""`python -m experimento faults` as a user calls it: three faults, an interruption, a kill, and a plain `chaos run`."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import click
import psutil
import pytest
import requests
from click.testing import CliRunner

from comun import files, store
from experimento.cli.faults import command
from experimento.supervision import rollback
from tests.acceptance.conftest import OURS, ROOT, Suite
from tests.support import forks
from tests.support.faulty_system import CHAOS
from tests.support.preload import library
from tests.support.waiting import running_for, wait_until

SHORT = ("--threads", "20", "--pause", "1s", "--duration", "10s")
TOO_FEW = (2, 1)  # 200 requests cannot prove 99 %; 1: a starved machine may recover late


@pytest.fixture
def environment(tmp_path: Path) -> dict[str, str]:
    """What a user's terminal has, with a VAR_DIR of its own."""
    foreign = {name: value for name, value in os.environ.items() if not name.startswith(OURS)}
    return foreign | {"VAR_DIR": str(tmp_path / "var"), "RUNS_DIR": str(tmp_path / "runs")}


def faults(*words: str) -> list[str]:
    return [sys.executable, "-m", "experimento", "faults", *words]


def run(environment: dict[str, str], *words: str) -> subprocess.CompletedProcess[str]:
    return forks.run(faults(*words), cwd=ROOT, env=environment)


def table(runs: Path) -> list[dict[str, Any]]:
    """The figures of the one folder that a command left."""
    (path,) = runs.glob("*/faults.json")
    assert (path.parent / "faults.html").stat().st_size > 2_000
    return list(json.loads(path.read_text())["faults"])


@pytest.mark.smoke
def test_a_fault_on_the_running_suite_loses_nothing_and_leaves_a_table(suite: Suite, tmp_path: Path) -> None:
    killed = suite.pid("platform")
    done = suite.run("faults", "run", "platform-kill", "--here", "--runs", str(tmp_path / "runs"), *SHORT)
    assert done.returncode in TOO_FEW, done.stdout + done.stderr
    (row,) = table(tmp_path / "runs")
    assert (row["fault"], row["lost"], row["duplicated"]) == ("platform-kill", 0, 0)
    assert row["accepted"] > 0
    assert suite.pid("platform") != killed


def test_three_faults_lose_nothing_and_leave_a_table_and_no_process(
    environment: dict[str, str], tmp_path: Path
) -> None:
    done = run(environment, "run", "platform-kill", "broker-kill", "link-cut", *SHORT)
    assert done.returncode in TOO_FEW, done.stdout + done.stderr
    rows = table(tmp_path / "runs")
    assert [row["fault"] for row in rows] == ["platform-kill", "broker-kill", "link-cut"]
    for row in rows:
        assert (row["failed"], row["lost"], row["duplicated"]) == ([], 0, 0)
        assert row["accepted"] > 100
        assert row["before"]["total"] > 0
        assert row["after"]["total"] > 0
    assert running_for(tmp_path / "var") == []
    assert list((tmp_path / "var" / rollback.FOLDER).iterdir()) == []


def test_a_suite_on_a_slow_disk_is_steady_before_and_after_a_fault(start_suite, tmp_path):
    """There a check is still in flight for a moment after its answer, until its lines are synced."""
    delay = tmp_path / "delay"
    delay.write_text("30")  # milliseconds
    suite = start_suite(LD_PRELOAD=str(library("slow_disk", tmp_path)), SLOW_DISK=str(delay))
    done = suite.run("faults", "run", "receptor-down", "--here", "--runs", str(tmp_path / "runs"), *SHORT)
    assert done.returncode in TOO_FEW, done.stdout + done.stderr
    (row,) = table(tmp_path / "runs")
    assert (row["steady"], row["lost"]) == (True, 0)


def stopped(suite: Suite, name: str) -> bool:
    return psutil.Process(suite.pid(name)).status() == psutil.STATUS_STOPPED


def is_fault_lock_free(suite: Suite) -> bool:
    descriptor = files.take_lock(suite.var_dir / rollback.FOLDER / "lock", shared=True)
    if descriptor is not None:
        os.close(descriptor)
    return descriptor is not None


@pytest.fixture
def paused(suite: Suite, tmp_path: Path) -> Iterator[subprocess.Popen[str]]:
    """A command that has a worker of a running suite stopped, in the middle of the fault."""
    words = faults("run", "platform-pause", "--here", "--runs", str(tmp_path / "faults"), *SHORT)
    with subprocess.Popen(
        words, cwd=ROOT, env=suite.env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as process:
        wait_until(lambda: process.poll() is not None or stopped(suite, "platform"), 60)
        yield process
        process.kill()


@pytest.mark.parametrize(
    "how",
    [signal.SIGTERM, *(pytest.param(how, marks=pytest.mark.slow) for how in (signal.SIGINT, signal.SIGHUP))],
)
def test_interrupted_in_the_middle_it_undoes_the_fault_at_once(
    suite: Suite, paused: subprocess.Popen[str], how: signal.Signals
) -> None:
    paused.send_signal(how)
    assert paused.wait(60) == 130
    assert not stopped(suite, "platform")
    assert '"undone"' in suite.read(suite.var_dir / "events.jsonl")  # else a report blames it for all that follows
    assert suite.run("verify").returncode == 0


def test_interrupted_it_ends_the_suite_of_its_own_and_leaves_nothing_of_it(
    environment: dict[str, str], tmp_path: Path
) -> None:
    words = faults("run", "platform-kill", *SHORT)
    with subprocess.Popen(words, cwd=ROOT, env=environment, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout
        assert any(line.startswith("platform-kill: ") for line in process.stdout)
        assert running_for(tmp_path / "var")
        process.send_signal(signal.SIGINT)
        process.stdout.read()
    assert process.returncode == 130
    assert running_for(tmp_path / "var") == []
    assert list((tmp_path / "var" / rollback.FOLDER).iterdir()) == []


def test_a_paused_process_is_resumed_when_the_command_is_killed(suite: Suite, paused: subprocess.Popen[str]) -> None:
    pid = suite.pid("platform")
    paused.kill()
    wait_until(lambda: '"undone"' in suite.read(suite.var_dir / "events.jsonl"), 30)
    assert (suite.pid("platform"), stopped(suite, "platform")) == (pid, False)


def test_what_a_killed_experiment_and_its_guard_left_is_undone_by_the_next(
    suite: Suite, paused: subprocess.Popen[str], tmp_path: Path
) -> None:
    descendants = psutil.Process(paused.pid).children(recursive=True)
    (guard,) = [process for process in descendants if "experimento.faults.inject.guard" in process.cmdline()]
    guard.kill()
    paused.kill()
    paused.wait()
    wait_until(lambda: is_fault_lock_free(suite), 10)  # the engine shares the lock, and dies just after the command
    assert stopped(suite, "platform")
    said = suite.run("faults", "run", "nothing", "--here", "--runs", str(tmp_path / "after"), *SHORT)
    assert "Se ha deshecho el fallo «platform-pause»." in said.stdout
    assert said.returncode in TOO_FEW, said.stdout + said.stderr
    told = [line for line in suite.read(suite.var_dir / "events.jsonl").splitlines() if "platform-pause" in line]
    assert '"undone"' in told[-1]
    assert table(tmp_path / "after")[0]["lost"] == 0


def test_a_receptor_that_a_fault_left_in_the_brokers_files_is_undone_once_the_broker_is_up(
    start_suite: Callable[..., Suite], tmp_path: Path
) -> None:
    """As after a power cut in the middle of `receptor-down`."""

    def start() -> Suite:
        return start_suite(VAR_DIR=str(tmp_path / "var"), LOGS_DIR=str(tmp_path))

    first = start()
    board = first.board()
    assert board
    before = str(first.store().get(store.RECEPTOR_MODEL))
    assert first.run("receptor", "set", "bernoulli?p=0").returncode == 0
    path = rollback.keep(
        tmp_path / "var", "receptor-down", [rollback.command(board.store, "SET", store.RECEPTOR_MODEL, before)]
    )
    path.write_text(json.dumps({**json.loads(path.read_text()), "born": None}))
    first.interrupt()

    second = start()
    assert second.store().get(store.RECEPTOR_MODEL) == before
    assert "Se ha deshecho el fallo «receptor-down»." in second.output()
    assert not path.exists()


def test_a_plain_chaos_run_plays_the_same_document(suite: Suite, tmp_path: Path) -> None:
    document, journal = tmp_path / "broker-drop.json", tmp_path / "journal.json"
    words = ("--runs", str(tmp_path / "out"), "--require", "service>=90%", *SHORT)
    shown = suite.run("faults", "show", "broker-drop", *words)
    document.write_text(shown.stdout)
    # The document names its suite. PYTHONPATH stands for the .pth file that `make` writes into the checkout's venv.
    environment = {name: value for name, value in suite.env.items() if name != "VAR_DIR"} | {"PYTHONPATH": str(ROOT)}
    chaos = [str(CHAOS), "--no-version-check", "--log-file", str(tmp_path / "log"), "run"]
    done = subprocess.run(
        [*chaos, "--journal-path", str(journal), str(document)],
        cwd=tmp_path, env=environment, capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stdout + done.stderr
    assert json.loads(journal.read_text())["status"] == "completed"
    events = suite.read(suite.var_dir / "events.jsonl")
    assert '"injected", "name": "broker-drop"' in events


def test_the_panel_and_the_report_say_which_fault_it_was(suite: Suite, tmp_path: Path) -> None:
    done = suite.run("faults", "run", "receptor-down", "--here", "--runs", str(tmp_path / "out"), *SHORT)
    assert done.returncode in TOO_FEW, done.stdout + done.stderr
    events = requests.get(f"{suite.url}/api/state", timeout=60).json()["events"]
    texts = [event["text"] for event in events if event["kind"] == "fault"]
    assert texts[:2] == [f"Experimento: {what} el fallo «receptor-down»" for what in ("termina", "empieza")]
    (report,) = (tmp_path / "out").glob("*/receptor-down/*-faults/report.html")
    assert "hizo el fallo «receptor-down»" in report.read_text()


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (("run", "no-such-fault"), "No hay ningún fallo «no-such-fault»"),
        (("run", "link-cut", "--here"), "pide una suite propia"),
        (("run", "logs-file-deleted", "--here"), "pide una suite propia"),
        (("run", "link-cut", "--stock"), "no se puede hacer con --stock"),
        (("run", "platform-kill", "--acks-late"), "--acks-late solo va con --stock"),
        (("run", "platform-kill", "--stock", "--here"), "--here y --stock no van juntas"),
    ],
)
def test_what_does_not_fit_is_refused_with_a_sentence(words: tuple[str, ...], said: str) -> None:
    done = CliRunner().invoke(command, words, standalone_mode=False)
    assert isinstance(done.exception, click.UsageError)
    assert said in done.exception.format_message()


def test_without_a_suite_it_is_said_how_to_start_one(environment: dict[str, str]) -> None:
    nobody = {"BROKER_URL": os.environ["BROKER_URL"]}  # another test may have a broker at the default URL
    done = run(environment | nobody, "run", "platform-kill", "--here")
    assert done.returncode == 69
    assert "python -m experimento up" in done.stderr


@pytest.mark.slow
def test_the_stock_system_loses_what_the_suite_does_not(environment: dict[str, str], tmp_path: Path) -> None:
    names = ("nothing", "callcenter-kill", "platform-kill", "broker-refuse")
    done = run(environment, "run", *names, "--stock", "--threads", "50", "--pause", "300ms", "--duration", "15s")
    nothing, *broken = table(tmp_path / "runs")
    assert (nothing["lost"], nothing["duplicated"], nothing["failed"]) == (0, 0, [])
    assert sum(row["lost"] + row["held"] for row in broken) > 0  # lost, or in the hands of the dead for an hour
    assert done.returncode in (1, 2, 3)  # 2: nothing is lost yet, and some are still held
