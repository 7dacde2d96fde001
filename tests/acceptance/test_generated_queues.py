"""The commands time a running queue system by its witness, and agree with its own record."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.queue_systems import WITNESSES, QueueSystem, draw_system, serve
from tests.support.seeds import read_seeds
from tests.support.waiting import free_port

pytestmark = pytest.mark.extended
ROOT = Path(__file__).parents[2]
REQUIRE = 'deadline = "2s"\nthat = ["service>=95%"]'


def run_command(folder, *arguments):
    environment = {**os.environ, "VAR_DIR": str(folder / ".var"), "BROKER_URL": "redis://127.0.0.1:1/0"}
    command = [sys.executable, "-m", "experimento", *map(str, arguments)]
    return subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)


def run_fault(system, folder, port=0):
    """Return the exit code, the folder of the results, and the share of late jobs in the system's own record."""
    folder.mkdir()
    with serve(system, folder, port) as served:
        file = served.write_experiment(REQUIRE, 'duration = "32s"\nsettle = "30s"')
        done = run_command(folder, "faults", "run", "dead", "--experiment", file, "--runs", folder / "runs")
    (page,) = (folder / "runs").glob("2*/faults.html")
    return done.returncode, page.parent, served.count_late() / len(served.accepted)


def test_a_dead_worker_fails_and_a_spare_one_gets_the_credit(tmp_path):
    port = free_port()
    dead_exit, before, dead_late = run_fault(QueueSystem(), tmp_path / "dead", port)
    spare_exit, after, spare_late = run_fault(QueueSystem(takeover=0.0), tmp_path / "spare", port)

    assert (dead_exit, spare_exit, spare_late) == (1, 0, 0)
    (summary,) = before.glob("dead/2*/summary.json")
    assert 1 - json.loads(summary.read_text())["service"]["ratio"] == pytest.approx(dead_late, abs=0.02)
    assert run_command(tmp_path, "report", summary.parent).returncode == 1
    compared = run_command(tmp_path, "compare", before, after)
    assert "se atribuye al cambio" in compared.stdout + compared.stderr


@pytest.mark.parametrize("witness", WITNESSES)
def test_a_sound_system_plainly_meets_its_deadline(tmp_path, witness):
    with serve(QueueSystem(witness=witness), tmp_path) as served:
        file = served.write_experiment(REQUIRE.replace('"]', '", "end_to_end_p90<2s"]'), 'duration = "5s"')
        done = run_command(tmp_path, "load", "--experiment", file, "--runs", tmp_path / "runs")

    assert (done.returncode, served.count_late()) == (0, 0), done.stdout
    assert "resolución" in done.stdout


def test_work_is_timed_without_a_deadline_unlike_in_a_stored_run(tmp_path):
    with serve(QueueSystem(), tmp_path) as served:
        file = served.write_experiment("", 'duration = "1s"')
        for name in ("untimed", "timed"):
            run_command(tmp_path, "load", "--experiment", file, "--runs", tmp_path / name, "--require", "p50<2s")
    stored = tmp_path / "untimed/latest/run.json"
    plan = json.loads(stored.read_text())
    assert plan.pop("timed_by_witness")
    stored.write_text(json.dumps(plan))

    compared = run_command(tmp_path, "compare", tmp_path / "untimed/latest", tmp_path / "timed/latest")
    assert compared.returncode == 4
    assert "cronometrado" in compared.stdout + compared.stderr


@pytest.mark.slow
@pytest.mark.parametrize("seed", read_seeds("0-11"))
def test_no_verdict_contradicts_the_systems_own_record(tmp_path, seed):
    code, _results, late = run_fault(draw_system(seed), tmp_path / "system")
    assert code in ((0, 2) if late <= 0.05 else (1, 2))
