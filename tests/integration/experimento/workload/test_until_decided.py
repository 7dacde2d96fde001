import asyncio
import threading
import time
from pathlib import Path

import pytest
from rich.console import Console

from comun.config.settings import Settings
from experimento.reports.judge_folder import judge_folder
from experimento.runs import records
from experimento.runs.records import Record
from experimento.stats import outage
from experimento.stats.requirements import parse_requirement
from experimento.stats.verdict import count_requests_needed
from experimento.workload.client import LoadClient
from experimento.workload.load import ClosedModel, LoadGenerator, MonotonicClock, OpenModel
from experimento.workload.run import PreparedRun, RunSpec
from tests.integration.experimento.workload.test_load_against_stub import NOW
from tests.support.monitored import monitor_at
from tests.support.stub import serving

pytestmark = pytest.mark.extended


@pytest.mark.parametrize("model", [ClosedModel(40, 25, 0.02), OpenModel(400, 2.5)], ids=["closed", "open"])
def test_a_service_whose_failures_hang_is_never_said_to_comply(tmp_path: Path, model: ClosedModel | OpenModel) -> None:
    """Nine in ten are answered at once and one hangs: the first 408 to *end* are good, whatever the truth."""
    settings = Settings(logs_dir=tmp_path, var_dir=tmp_path)
    with serving(lambda n: "hang" if n % 10 == 5 else "ok") as stub:
        order = RunSpec(
            monitor_at(stub.url),
            model,
            timeout=2,
            settle=0,
            requirements=(parse_requirement("service>=99%"),),
            until_decided=0.99,
        )
        done = PreparedRun(order, settings, Console(quiet=True)).carry_out(
            records.make_folder(tmp_path / "runs", "cuelga", NOW)
        )
    assert done.summary["verdict"] == "not_met"


class Interrupted(MonotonicClock):
    """A clock whose first reader in another thread is interrupted before it can do anything with the time."""

    def __init__(self) -> None:
        super().__init__()
        self._home, self._was_interrupted = threading.get_ident(), False

    def now(self) -> int:
        found = super().now()
        if not self._was_interrupted and threading.get_ident() != self._home:
            self._was_interrupted = True
            time.sleep(0.3)  # the interruption itself
        return found


@pytest.mark.parametrize("model", [ClosedModel(20, 5, 0.01), OpenModel(200, 0.5)], ids=["closed", "open"])
def test_the_generator_says_until_when_every_intended_request_has_ended(model: ClosedModel | OpenModel) -> None:
    """Records collected later were scheduled after the watermark, even when requests finish out of order."""
    with serving(lambda n: "slow:0.3" if n % 7 == 3 else "ok") as stub:
        generator = LoadGenerator(monitor_at(stub.url), model, timeout=5)
        generator._clock = Interrupted()
        limits: list[int] = []
        made: list[Record] = []

        def collect(new: list[Record]) -> None:
            assert all(record.intended >= limits[-1] for record in new if limits)
            limits.append(generator.ended_before())
            made.extend(new)

        generator.run(collect)
    assert len(made) == model.planned
    assert limits == sorted(limits)
    assert made[0].intended < limits[-1]  # the limit follows the load; it does not stand still


def test_the_first_volley_of_many_users_does_not_end_a_run(tmp_path: Path) -> None:
    """The first 460 requests, one of each user, are served; of the later ones a fifth is refused."""
    settings = Settings(logs_dir=tmp_path, var_dir=tmp_path)
    with serving(lambda n: "error:503" if n >= 460 and n % 5 == 0 else "ok") as stub:
        order = RunSpec(
            monitor_at(stub.url),
            ClosedModel(460, 4, 0.5),
            timeout=20,
            settle=0,
            requirements=(parse_requirement("service>=99%"),),
            until_decided=0.99,
        )
        done = PreparedRun(order, settings, Console(quiet=True)).carry_out(
            records.make_folder(tmp_path / "runs", "salva", NOW)
        )
    assert done.summary["verdict"] == "not_met"


def test_what_fails_during_maintenance_ends_no_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The window starts at the first request, however long the generator takes to start."""
    begin = LoadClient.__aenter__

    async def begin_late(client: LoadClient) -> LoadClient:
        await asyncio.sleep(0.5)
        return await begin(client)

    monkeypatch.setattr(LoadClient, "__aenter__", begin_late)
    settings = Settings(logs_dir=tmp_path, var_dir=tmp_path)
    with serving(lambda n: "error:503" if n < 100 else "ok") as stub:  # the first half second
        order = RunSpec(
            monitor_at(stub.url),
            OpenModel(200, 1.5),
            timeout=5,
            settle=0,
            requirements=(parse_requirement("service>=90%"),),
            until_decided=0.9,
            maintenance=((0, 0.7),),
        )
        done = PreparedRun(order, settings, Console(quiet=True)).carry_out(
            records.make_folder(tmp_path / "runs", "obras", NOW)
        )
    assert len(done.attack.records) > 140  # it went on after the window
    assert done.summary["verdict"] == "met"


@pytest.mark.parametrize("way", ["shape", "replay"])
def test_a_run_whose_rate_changes_is_decided_against_an_outage_where_it_is_highest(tmp_path: Path, way: str) -> None:
    """10 ms hit ten requests of the first 300, though on average there are two."""
    shape = "1000/s 300ms, 50/s 2s"
    times = tmp_path / "times.txt"
    times.write_text("\n".join(str(at / 1e6) for at in OpenModel(174, 2.3, shape=shape).offsets()))
    model = OpenModel(174, 2.3, shape=shape) if way == "shape" else OpenModel(174, 2.3, replay=str(times))
    settings = Settings(logs_dir=tmp_path, var_dir=tmp_path)
    with serving(lambda _n: "ok") as stub:
        order = RunSpec(
            monitor_at(stub.url),
            model,
            timeout=5,
            settle=0,
            requirements=(parse_requirement("service>=90%"),),
            outage=outage.parse_outage("10ms"),
            until_decided=0.9,
        )
        done = PreparedRun(order, settings, Console(quiet=True)).carry_out(
            records.make_folder(tmp_path / "runs", "picos", NOW)
        )
    (judged,) = done.summary["requirements"]
    assert (judged["decided_after"] or len(done.attack.records)) >= count_requests_needed(0, 0.9, outage=10)
    assert (
        judge_folder(done.folder, order.requirements, outage.parse_outage("11ms"))["requirements"][0]["decided_after"]
        is None
    )
