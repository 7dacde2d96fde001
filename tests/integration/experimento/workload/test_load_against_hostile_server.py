import asyncio
import time
import tracemalloc
from collections import Counter
from pathlib import Path

import click
import pytest

import test_monitor
from comun.http.keep_alive import SHORTEST
from comun.i18n.figures import THIN
from experimento.cli import load as cli_load
from experimento.exits import Exit
from experimento.runs.records import Record, RequestOutcome
from experimento.workload.load import ClosedModel, LoadGenerator
from experimento.workload.transports import http as http_line
from tests.support.hostile_server import attacking, refusing
from tests.support.monitored import monitor_at
from tests.support.stub import Stub
from tests.support.waiting import wait_until

pytestmark = pytest.mark.extended


def put_on(url: str, *, timeout: float = 10.0, threads: int = 2) -> list[Record]:
    made: list[Record] = []
    LoadGenerator(monitor_at(url), ClosedModel(threads, 2, 0), timeout=timeout).run(made.extend)
    return made


@pytest.mark.parametrize(
    ("behaviour", "outcomes"),
    [
        ("brackets", {RequestOutcome.REFUSED}),
        ("surrogate", {RequestOutcome.REFUSED}),
        ("surrogate_id", {RequestOutcome.REFUSED}),
        ("escapes", {RequestOutcome.REFUSED}),
        ("huge_number", {RequestOutcome.REFUSED}),
        ("huge", {RequestOutcome.UNKNOWN}),  # beyond the limit of a body
        ("endless", {RequestOutcome.UNKNOWN}),  # read until the timeout
        ("gzip_bomb", {RequestOutcome.UNKNOWN}),  # beyond the limit of a body
        ("endless_headers", {RequestOutcome.UNKNOWN}),  # beyond the limits of the headers
        ("endless_line", {RequestOutcome.UNKNOWN}),  # beyond the limits of the headers
        ("garbage", {RequestOutcome.FAILED}),
        ("drip:60", {RequestOutcome.UNKNOWN}),
        ("drip_headers:60", {RequestOutcome.UNKNOWN}),
    ],
)
def test_a_hostile_target_never_ends_a_load_without_a_report(
    behaviour: str, outcomes: set[RequestOutcome], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    with attacking(behaviour) as server:
        words = ["--url", server.url, "--threads", "2", "--requests", "2", "--pause", "0", "--timeout", "2"]
        code = cli_load.command.main([*words, "--settle", "0"], standalone_mode=False)
        assert {record.outcome for record in put_on(server.url, timeout=2)} == outcomes
    assert code in (Exit.NOT_MET, Exit.INCONCLUSIVE)
    run = tmp_path / "runs" / "latest"
    assert (run / "report.html").stat().st_size
    assert len((run / "records.jsonl").read_text(encoding="utf-8").splitlines()) == 4


def test_no_answer_is_compressed_that_a_load_could_not_read() -> None:
    with attacking("compressed") as server:
        assert {record.outcome for record in put_on(server.url)} == {RequestOutcome.ACCEPTED}


def test_a_connection_that_the_service_closed_while_the_loop_was_busy_is_not_used_again() -> None:
    async def ask_twice(server: Stub) -> None:
        line = http_line.HttpTransportFactory(monitor_at(server.url).tables.put)()
        await line.ask("")
        rested = time.monotonic() + SHORTEST
        wait_until(lambda: time.monotonic() > rested and not server._open, timeout=10)  # the event loop stands still
        assert (await line.ask("")).code == 200
        await line.close()

    with attacking("once") as server:
        asyncio.run(ask_twice(server))


@pytest.mark.parametrize("behaviour", ["huge", "endless", "gzip_bomb", "endless_line"])
def test_no_answer_fills_the_memory(behaviour: str) -> None:
    with attacking(behaviour) as server:
        put_on(server.url, timeout=2)  # what the first load needs by itself
        tracemalloc.start()  # the resident size would also depend on the heap that earlier tests left
        try:
            put_on(server.url, timeout=2, threads=8)
            _current, peak = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
    assert peak < 50_000_000  # 4 MiB for each request in flight, and a few copies of the one that is judged


def test_the_time_allowed_is_that_of_the_whole_request() -> None:
    with attacking("drip:12") as server:
        made = put_on(server.url, timeout=3)  # enough to connect on a busy machine
    assert Counter(record.outcome for record in made) == {RequestOutcome.UNKNOWN: 4}
    assert {record.reason for record in made} == {f"sin respuesta en 3{THIN}s"}


def test_a_slow_answer_within_the_time_allowed_is_accepted() -> None:
    with attacking("drip:0.5") as server:
        assert {record.outcome for record in put_on(server.url, timeout=10)} == {RequestOutcome.ACCEPTED}


@pytest.mark.parametrize(
    ("command", "phase"),
    [*((cli_load.command, phase) for phase in (0.0, 0.25, 0.5, 0.75)), (test_monitor.command, 0.5)],
)
def test_no_phase_of_a_server_that_refuses_a_tenth_of_every_second_meets_the_requirement(
    command: click.Command, phase: float, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    with attacking(refusing(phase=phase)) as server:
        words = ["--url", server.url, "--threads", "100", "--requests", "4"]
        # the few outages that a short run sees may be too few independent ones to refute it
        assert command.main(words, standalone_mode=False) in (Exit.NOT_MET, Exit.INCONCLUSIVE)
