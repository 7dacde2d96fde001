"""Reports of synthetic runs, comparisons and damaged records match their golden files.

After an intended change, run `GOLDEN=new venv/bin/python -m pytest tests/simulated/test_golden.py`, and review the
diff of tests/simulated/golden/.
"""

import json
import os
import random
import re
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from comun.messages import Status
from experimento.comparison import history_report
from experimento.comparison import report as comparison_report
from experimento.comparison.history import split_history
from experimento.comparison.repetition import collect_figures, compare_runs
from experimento.comparison.two_runs import compare_two_runs
from experimento.judgement.measures import measure_run
from experimento.judgement.summary import summarize
from experimento.reports import page
from experimento.reports.formats import render
from experimento.runs.events import Event, EventKind
from experimento.runs.records import Record, RequestOutcome
from experimento.runs.run_folder import Run
from experimento.stats.requirements import parse_requirement
from tests.support.made_run import START, make_run, reconcile
from tests.support.reports import judged, past
from tests.support.witnesses import Event as Line
from tests.support.witnesses import World

KEPT = Path(__file__).with_name("golden")
FIGURE = re.compile(r"\d+\.\d{8,}(?:e-\d+)?")
ASKED = ("service>=99%", "reported>85%", "p99<50ms", "end_to_end_p90<=20ms", "lost==0", "unanswered<5")


@pytest.fixture(autouse=True)
def _fix_zone_and_assets(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Keep the golden files free of the machine's time zone, and of the inlined styles and scripts."""
    monkeypatch.setenv("TZ", "America/Bogota")
    time.tzset()
    monkeypatch.setattr(page, "_read_asset", lambda name: name)
    yield
    monkeypatch.undo()
    time.tzset()


def assert_golden(name: str, text: str) -> None:
    text = FIGURE.sub(lambda found: f"{float(found[0]):.8g}", text)  # the last digits are the machine's
    path = KEPT / name
    if os.environ.get("GOLDEN") == "new":
        path.parent.mkdir(exist_ok=True)
        path.write_text(text, "utf-8", newline="")
    with path.open(encoding="utf-8", newline="") as kept:
        assert text == kept.read()


def troubled() -> Run:
    """Return an open-model run with each kind of failed request, a killed worker and a few unfinished checks."""
    run = make_run(3_000, fails=lambda number: 900 <= number < 960 or number == 2_000, seed=3, model="open", rate=200,
                   duration=15, arrivals="poisson", seed_of="x", timeout=10, url="http://127.0.0.1:5000/status",
                   events_from="supervisor", planned=3_000, warnings=["una advertencia"])  # fmt: skip
    rows, ways, rng = list(run.records), dict(run.trails), random.Random(4)
    for place, outcome in (
        (1_200, RequestOutcome.FAILED),
        (1_201, RequestOutcome.UNKNOWN),
        (1_202, RequestOutcome.UNKNOWN),
    ):
        old = rows[place]
        ways.pop(old.id or "")
        done = None if outcome is RequestOutcome.FAILED else old.intended + 10_000_000
        rows[place] = Record(None, old.intended, old.sent, done, outcome, None, f"sin respuesta en {place} s")
    for name in rng.sample([*ways], 12):
        late = ways[name].times
        ways[name] = ways[name]._replace(status=rng.choice([None, Status.UNANSWERED]), times=(*late[:3], None, None))
    kinds = [(EventKind.ENDED, -9), (EventKind.STARTED, None), (EventKind.READY, None)]
    events = [
        Event(kind, "callcenter", START + 4_500_000 + n * 70_000, code) for n, (kind, code) in enumerate(kinds * 12)
    ]
    events += [
        Event(EventKind.INJECTED, "callcenter-kill", START + 4_400_000),
        Event(EventKind.LOST, "broker", START + 9_000_000),
    ]
    return replace(run, records=rows, trails=ways, events=events, reconciliation=reconcile(ways, lost=2, altered=1))


def closed() -> Run:
    """Return a healthy run of 100 users, whose slow requests come in bursts."""
    run = make_run(2_000, seed=5, model="closed", threads=100, requests=20, pause=1.0, lockstep=False, timeout=10)
    rows = [
        record._replace(done=(record.done or 0) + 80_000 * (number % 200 < 15))
        for number, record in enumerate(run.records)
    ]
    return replace(run, records=rows)


def of_a_stranger() -> Run:
    """Return a short, interrupted run of another system, with only the client's records."""
    run = make_run(80, seed=6, fails=lambda number: number % 11 == 5, model="closed", threads=2, requests=40, pause=0.0)
    return replace(
        run, trails={}, reconciliation=None, plan={**run.plan, "interrupted": True, "outage": "3", "experiment": "shop"}
    )


RUNS: dict[str, Callable[[], Run]] = {
    "troubled": troubled,
    "closed": closed,
    "stranger": of_a_stranger,
    "one": lambda: make_run(1),
    "none": lambda: Run("nada", []),
}


@pytest.mark.parametrize("name", RUNS)
@pytest.mark.parametrize("form", ["text", "markdown", "csv", "junit", "html"])
def test_the_report_of_a_run(name: str, form: str) -> None:
    summary = summarize(RUNS[name](), [parse_requirement(text) for text in ASKED])
    assert_golden(f"{name}.{form}", render(summary, form))


def coloured(text: str, colour: str) -> str:
    return f"[{colour}]{text}[/]"


def test_the_comparisons_of_two_runs_of_two_groups_and_of_a_history() -> None:
    slower = [
        measure_run(make_run(600, seed=seed, slowness=1 + seed % 2, fails=lambda n: n % 50 == 7)) for seed in range(8)
    ]
    usual = [measure_run(make_run(600, seed=seed)) for seed in range(20, 28)]
    ways = {
        "two": compare_two_runs(measure_run(closed()), measure_run(troubled())),
        "likes": compare_two_runs(usual[0], usual[1]),
        "few": compare_two_runs(measure_run(of_a_stranger()), measure_run(make_run(40))),
        "several": compare_runs(usual[:4], slower[:4]),
    }
    told = [comparison_report.render_text("antes", "después", found, coloured) for found in ways.values()]
    told += [comparison_report.FORMATS["markdown"]("antes", "después", found) for found in ways.values()]
    runs = [
        make_run(600, seed=seed, name=f"ejecución-{seed}", made_with={"commit": f"{seed // 4:040}"})
        for seed in range(16)
    ]
    changed = split_history(collect_figures([*usual, *slower]))
    told += [history_report.render_text(runs, changed, coloured), history_report.FORMATS["markdown"](runs, changed)]
    assert_golden("comparisons", "\n".join(told))


def damage(world: World) -> None:
    """Apply a few random corruptions to the log files and the ledger."""
    rng = world.rng
    for _ in range(rng.randint(1, 5)):
        line, answer = rng.randrange(len(world.logs)), rng.randrange(len(world.answers))
        row = rng.choice([*world.rows.values()])
        match rng.randrange(12):
            case 0 | 1:
                del world.logs[line]
            case 2:
                world.logs.insert(line, rng.choice(world.logs))
            case 3:
                world.logs[line] = world.logs[line]._replace(text=world.logs[line].text[:31] + "otra cosa\n")
            case 4:
                world.logs.insert(line, Line("", None, "[2026-11-18 21:30:00.123456] - Nadie - nada\n"))
            case 5 | 6:
                del world.answers[answer]
            case 7:
                world.answers.insert(answer, world.answers[answer])
            case 8:
                world.answers[answer] = ("", "un texto ajeno")
            case 9:
                row.line = rng.randrange(40)
            case 10:
                row.hops ^= 1 << rng.randrange(6)
            case 11:
                world.outbox = world.outbox[1:]


def test_the_reconciliation_of_damaged_logs_and_ledgers() -> None:
    found = []
    for seed in range(60):
        world = past(seed)
        damage(world)
        some = world.rng.sample(world.ids, len(world.ids) // 2)
        found += [judged(world).as_dict(samples=2), judged(world, some).as_dict(samples=2)]
    assert_golden("damages", "\n".join(json.dumps(each, ensure_ascii=False) for each in found) + "\n")
