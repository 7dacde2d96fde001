"""Today's suite goes on with the intake files and the digest key that a release left in VAR_DIR (tests/fixtures)."""

import json
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from comun.ledger_format import ANSWERS
from comun.messages import Status
from comun.store.intake_files import read_saved_ids
from experimento.runs.trails import read_ledger_trails
from experimento.supervision import broker
from experimento.supervision.probes import Probes
from tests.acceptance.conftest import Suite
from tests.support import releases
from tests.support.releases import FIXTURES, WITH_DIGESTS, WITH_INTAKE_FILES
from tests.support.waiting import wait_until


@pytest.fixture
def var_dir(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A short path. Intake files are named after the broker's socket, which a long one would move elsewhere."""
    return tmp_path_factory.mktemp("v") / "var"


def fill_embedded_broker(release: str, var_dir: Path) -> None:
    embedded = broker.prepare(var_dir)
    with subprocess.Popen(embedded.argv, stdout=subprocess.DEVNULL) as server:
        try:
            wait_until(Probes(embedded.url, "").broker_answers, 20)
            releases.fill_broker(release, embedded.url, "intake/broker.json")
        finally:
            server.terminate()


@pytest.mark.parametrize("release", WITH_INTAKE_FILES)
@pytest.mark.parametrize("has_keys", [False, True], ids=["empty broker", "broker with its keys"])
def test_each_check_in_released_intake_files_is_answered_once(
    var_dir: Path, launch_suite: Callable[..., Suite], release: str, has_keys: bool
) -> None:
    accepted = releases.document(release, "intake/accepted.json")
    shutil.copytree(FIXTURES / release / "intake" / "var", var_dir)
    if has_keys:
        fill_embedded_broker(release, var_dir)

    suite = launch_suite(VAR_DIR=str(var_dir), MONITOR_RESEND_GRACE="0.5").wait_ready()
    store_url = suite.board().store
    wait_until(lambda: suite.lines(ANSWERS) >= len(accepted), 120)
    wait_until(lambda: not read_saved_ids(var_dir, store_url) and suite.outbox_size() == 0, 120)

    trails = read_ledger_trails(suite.logs_dir, accepted)
    assert sorted(trails) == accepted
    assert {trail.status for trail in trails.values()} <= {Status.AVAILABLE, Status.UNAVAILABLE}
    assert suite.lines(ANSWERS) == len(accepted)

    (note,) = (FIXTURES / release).glob("intake/var/intake/*.peer")
    other_var_dir = json.loads(note.read_text())["var_dir"]
    assert other_var_dir in suite.run("verify", "--format", "json").stdout


def read_plan(runs_dir: Path, name: str) -> Any:
    (path,) = runs_dir.glob(f"*-{name}/run.json")
    return json.loads(path.read_text(encoding="utf-8"))


@pytest.mark.parametrize("release", WITH_DIGESTS)
def test_a_released_key_gives_the_same_commands_and_files_the_same_digests(
    tmp_path: Path, launch_suite: Callable[..., Suite], release: str
) -> None:
    """Otherwise `compare` would report changes between a run from before the upgrade and one from after it."""
    data = shutil.copytree(FIXTURES / release / "digests", tmp_path / "digests")
    services = ("--services", str(data / "system" / "services.toml"))
    suite = launch_suite(options=services, VAR_DIR=str(data / "var"), MONITOR_WORKERS="1").wait_ready()
    load = ("load", "--threads", "1", "--requests", "2", "--pause", "0")
    suite.run(*load, "--name", "service")
    suite.run(*load, "--name", "secrets", "--experiment", str(data / "system" / "experiment.toml"))
    runs_dir = Path(suite.env["RUNS_DIR"])
    released_runs_dir = FIXTURES / release / "runs"

    released_digests = read_plan(released_runs_dir, "service")["made_with"]["service_digests"]
    assert released_digests["idle"]
    assert read_plan(runs_dir, "service")["made_with"]["service_digests"] == released_digests

    plan = read_plan(runs_dir, "secrets")
    released = read_plan(released_runs_dir, "secrets")
    assert released["system_files"]["keyed_digests"][".env"]
    assert "compared.txt" in released["system_files"]["left_out"]
    assert plan["system_files"].items() >= released["system_files"].items()
    assert plan["experiment_file"] == released["experiment_file"]
