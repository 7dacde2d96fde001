"""How a process follows the supervisor's copy of the targets file."""

import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from itertools import islice, pairwise, product
from unittest.mock import Mock

import pytest
from cronsim import CronSim

from comun import files, ids
from comun.checks import Check
from comun.config.schedules import Cron, parse_cron
from comun.config.settings import Settings
from comun.messages import Status
from observatorio.probes.named_targets import NamedTargets
from observatorio.watch import targets_file
from observatorio.watch.targets_file import FollowedTargets


def describe(*names):
    return "".join(f'[[target]]\nname = "{name}"\nurl = "bernoulli?p=1"\n' for name in names)


@pytest.fixture
def slow_edit(tmp_path, monkeypatch):
    """Give targets whose file has gained `new`, and the event without which that edit is never parsed."""
    path, release, load = tmp_path / "targets.toml", threading.Event(), targets_file.load
    path.write_text(describe("old"))
    targets = FollowedTargets(path, Settings(targets=str(path)))
    monkeypatch.setattr(targets_file, "load", lambda *args, **options: release.wait(60) and load(*args, **options))
    files.replace(path, describe("old", "new"))
    yield targets, release
    release.set()


def test_the_previous_targets_stay_in_use_while_an_edit_is_parsed(slow_edit):
    targets, release = slow_edit
    assert [target.name for target in targets] == ["old"]
    assert targets.named("old")
    release.set()
    assert [target.name for target in targets.wait_for_edit()] == ["old", "new"]


def test_only_a_target_that_the_edit_adds_waits_for_it(slow_edit):
    targets, release = slow_edit
    receptor = NamedTargets(targets, Mock(), Settings())

    def answer(name):
        check_id = ids.add_target_key(ids.new_id(1_800_000_000_000_000, 1), ids.target_key(name))
        (check,), _probes = receptor.split([Check(check_id, None, (1, 2, 3))])
        return check.status

    assert answer("old") is Status.AVAILABLE
    with ThreadPoolExecutor() as pool:
        status, target = pool.submit(answer, "new"), pool.submit(targets.named, "new")
        with pytest.raises(TimeoutError):
            status.result(2 * targets_file.SHORT_READ)
        release.set()
        assert (status.result(60), target.result(60).name) == (Status.AVAILABLE, "new")


def test_a_shared_period_equals_that_of_the_jobs_own_runs():
    times = ("0 0", "00 00", "1 0", "30 3", "59 23", "0 0 0", "5 0 0", "0,30 3", "0 */7", "* *")
    days = ("* * *", "* * MON-FRI", "1 * *", "1,3 1,6 *", "L * *", "29 2 *", "13 * FRI", "* * MON#1")
    for expression in map(" ".join, product(times, days)):
        runs = islice(CronSim(expression, datetime(2024, 1, 1, tzinfo=UTC)), 8)
        period = min((later - earlier).total_seconds() for earlier, later in pairwise(runs))
        assert Cron(expression).measure_period() == period, expression
    with pytest.raises(ValueError, match="hora"):
        parse_cron("30 24 * * *")
