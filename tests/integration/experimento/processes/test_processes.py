"""Locating another system's processes for fault injection."""

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from uuid import uuid4

import psutil
import pytest

from comun.config.settings import Settings
from comun.errors import SuiteError
from experimento.faults.actions import end, inject
from experimento.faults.inject.sandbox import Sandbox
from experimento.faults.plan import ExperimentPlan, FaultLoad
from experimento.faults.runner import run_fault
from experimento.judgement.masking import NOTHING
from experimento.processes.pids import find_pids
from experimento.supervision import rollback
from experimento.system.file.fault_tables import Process
from tests.support.forks import Fork
from tests.support.suite_faults import FAULTS
from tests.support.waiting import is_gone, wait_until

PARENT = "import subprocess, sys; subprocess.run([sys.executable, '-c', 'import time; time.sleep(600)', sys.argv[1]])"


class Family:
    """A process with one child; both have the same marker word in their command lines."""

    def __init__(self) -> None:
        self.word = uuid4().hex
        self.main = subprocess.Popen([sys.executable, "-c", PARENT, self.word])
        self.child = wait_until(lambda: psutil.Process(self.main.pid).children(), timeout=20)[0].pid

    def end(self) -> None:
        psutil.Process(self.child).kill()  # its parent ends with it
        self.main.wait()


@pytest.fixture
def family() -> Iterator[Family]:
    family = Family()
    yield family
    family.end()


def of(**keys: object) -> Process:
    return Process.model_validate({"name": "worker", **keys})


def test_a_fault_hits_the_process_one_of_its_children_or_all(family: Family, tmp_path: Path) -> None:
    (tmp_path / "worker.pid").write_text(f"{family.main.pid}\n")
    for part, hit in (
        ("main", [family.main.pid]),
        ("child", [family.child]),
        ("group", [family.main.pid, family.child]),
    ):
        assert find_pids(of(pid_file="worker.pid", part=part), tmp_path) == hit
    with pytest.raises(SuiteError, match="«worker» no tiene ningún proceso hijo"):
        (tmp_path / "worker.pid").write_text(str(family.child))
        find_pids(of(pid_file="worker.pid", part="child"), tmp_path)


def test_one_that_was_killed_is_gone_though_nobody_has_asked_for_it(tmp_path: Path) -> None:
    worker = subprocess.Popen(["sleep", "600"])
    (tmp_path / "worker.pid").write_text(str(worker.pid))
    assert find_pids(of(pid_file="worker.pid"), tmp_path) == [worker.pid]
    worker.kill()
    wait_until(lambda: is_gone(worker.pid), timeout=20)
    with pytest.raises(SuiteError, match="«worker» no está en marcha"):
        find_pids(of(pid_file="worker.pid"), tmp_path)
    worker.wait()


def test_a_number_that_another_process_has_since_is_not_its_own(tmp_path: Path) -> None:
    stranger = subprocess.Popen(["sleep", "600"])
    path = tmp_path / "worker.pid"
    path.write_text(str(stranger.pid))
    os.utime(path, (time.time() - 86_400,) * 2)  # from before a reboot
    with pytest.raises(SuiteError, match=f"es de antes de que empezara el proceso {stranger.pid}"):
        find_pids(of(pid_file="worker.pid"), tmp_path)
    stranger.kill()
    stranger.wait()


def test_by_its_command_line_the_parent_is_found_before_its_children(family: Family, tmp_path: Path) -> None:
    assert find_pids(of(command=f"time.* {family.word}$"), tmp_path) == [family.main.pid]


def test_systemd_is_asked_for_the_process_of_a_unit(
    family: Family, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """systemctl is faked, with the arguments and output that its manual describes."""
    answers = tmp_path / "systemctl"
    answers.write_text(f'#!/bin/sh\necho "$@" > "{tmp_path}/asked"\necho {family.main.pid}\n')
    answers.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    assert find_pids(of(unit="shop"), tmp_path) == [family.main.pid]
    assert (tmp_path / "asked").read_text().split()[-1] == "shop"
    answers.write_text("#!/bin/sh\necho 0\n")  # it is stopped
    with pytest.raises(SuiteError, match="«worker» no está en marcha"):
        find_pids(of(unit="shop"), tmp_path)


@pytest.mark.parametrize("keys", [{"pid_file": "none.pid"}, {"command": uuid4().hex}, {"container": "none"}])
def test_a_process_that_is_not_there_is_told_of_by_its_name(keys: dict[str, str], tmp_path: Path) -> None:
    with pytest.raises(SuiteError, match="«worker» no está en marcha"):
        find_pids(of(**keys), tmp_path)


def test_a_killed_worker_is_started_again_though_its_number_is_still_taken(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Like Celery, the worker refuses to start while its PID file names an existing process, even a zombie."""
    monkeypatch.setenv("VAR_DIR", str(tmp_path))
    (tmp_path / "worker.sh").write_text("kill -0 $(cat worker.pid) || echo $$ > worker.pid")
    (tmp_path / "experiment.toml").write_text(
        "name = 'shop'\n[put]\nurl = 'http://shop/{id}'\n"
        "[[process]]\nname = 'worker'\npid_file = 'worker.pid'\nstart = 'sh worker.sh'\n"
    )
    monkeypatch.setenv("EXPERIMENT", str(tmp_path / "experiment.toml"))
    worker = subprocess.Popen(["sleep", "600"])
    pid_file = tmp_path / "worker.pid"
    pid_file.write_text(str(worker.pid))
    inject("worker-kill")
    end("worker-kill")
    assert int(wait_until(lambda: pid_file.exists() and pid_file.read_text(), timeout=20)) != worker.pid
    assert worker.wait() == -signal.SIGKILL


def test_a_worker_that_takes_its_time_to_end_is_started_again_though_its_experiment_was_killed_meanwhile(
    tmp_path: Path,
) -> None:
    (tmp_path / "experiment.toml").write_text(
        "name = 'shop'\n[put]\nurl = 'http://shop/{id}'\n"
        "[[process]]\nname = 'worker'\npid_file = 'worker.pid'\nstart = 'echo again > started'\n"
    )
    (tmp_path / "worker.sh").write_text("trap 'touch asked; read _; exit' TERM; echo; while :; do sleep 0.05; done")
    worker = subprocess.Popen(
        ["sh", "worker.sh"], cwd=tmp_path, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    )
    assert worker.stdin
    assert worker.stdout
    worker.stdout.readline()
    (tmp_path / "worker.pid").write_text(str(worker.pid))
    restarts = "from experimento.faults.actions import inject; inject('worker-restart')"
    variables = {"VAR_DIR": str(tmp_path), "EXPERIMENT": str(tmp_path / "experiment.toml")}
    experiment = Fork([sys.executable, "-c", restarts], env=os.environ | variables)
    try:
        wait_until((tmp_path / "asked").exists, timeout=20)
    finally:
        experiment.kill()
        experiment.wait()
    with ThreadPoolExecutor() as threads:
        undone = threads.submit(rollback.replay, tmp_path)
        worker.communicate("\n")
        assert undone.result() == ["Se ha deshecho el fallo «worker-restart»."]
    wait_until((tmp_path / "started").exists, timeout=20)


def test_who_plays_a_fault_is_told_what_is_left_undone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(rollback, "_TIMEOUT", 0.1)
    settings = Settings.load({"VAR_DIR": str(tmp_path)})
    with subprocess.Popen(["sleep", "60"]) as worker:
        kept = rollback.keep(tmp_path, "worker-restart", [rollback.wait(worker.pid)])
        kept.write_text(json.dumps({**json.loads(kept.read_text()), "born": None}))  # its experiment has ended
        played = run_fault(
            ExperimentPlan(FAULTS[NOTHING], FaultLoad(), tmp_path / "nothing"), Sandbox(tmp_path, settings)
        )
        worker.kill()
    assert played.failed
    assert "El fallo «worker-restart» sigue sin deshacer" in capsys.readouterr().out


def test_a_process_whose_children_are_killed_is_itself_restarted_and_started_again(
    family: Family, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("VAR_DIR", str(tmp_path))
    (tmp_path / "experiment.toml").write_text(
        "name = 'shop'\n[put]\nurl = 'http://shop/{id}'\n[[process]]\nname = 'worker'\npart = 'child'\n"
        "pid_file = 'worker.pid'\nstart = 'echo again > started'\n"
    )
    monkeypatch.setenv("EXPERIMENT", str(tmp_path / "experiment.toml"))
    (tmp_path / "worker.pid").write_text(str(family.main.pid))
    inject("worker-restart")
    end("worker-restart")
    assert family.main.wait() == -signal.SIGTERM
    wait_until((tmp_path / "started").exists, timeout=20)
