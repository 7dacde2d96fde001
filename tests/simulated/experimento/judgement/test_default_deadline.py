"""Work that is only later than the default deadline gets the line that sets another."""

import re
from dataclasses import replace

import pytest

from comun.config.settings import Settings
from experimento.faults.report.verdict_text import _list_run_caveats
from experimento.faults.target import STOCK
from experimento.judgement.summary import summarize
from experimento.output.terminal import wrap
from experimento.reports import formats
from experimento.reports.run_report import render_text
from experimento.runs.trails import Trail
from experimento.stats.requirements import parse_requirement
from experimento.system.evidence.application import ApplicationEvidence
from experimento.system.reading import parse_system, read_system
from tests.support.made_run import make_run, reconcile

SLOW = 4_500  # most requests take from 20 to 40 s
ADVICE = "es solo el valor por omisión"


@pytest.fixture
def make_slow_run(tmp_path):
    def make(require="", **options):
        system = parse_system(f"[put]\ncommand = 'true'\n[require]\n{require}", tmp_path / "shop.toml", {}.get)
        told = ApplicationEvidence(system, Settings()).told()
        plan = {name: told[name] for name in ("experiment", "deadline", "is_deadline_default")}
        return make_run(500, **{"slowness": SLOW, **plan, **options})

    return make


def judge(run, text="service>=99%"):
    return summarize(run, [parse_requirement(text)])


def test_every_report_gives_a_line_with_which_the_same_run_is_met(make_slow_run):
    summary = judge(make_slow_run())
    (warning,) = (warning for warning in _list_run_caveats(summary) if ADVICE in warning)
    line = warning.partition("Añada a [require]: ")[2]
    assert summary["verdict"] == "not_met"
    assert warning in render_text(summary)
    assert ADVICE in formats.render(summary, "html")
    assert all(any(line in part for part in wrap(warning, width)) for width in range(40, 120))
    assert judge(make_slow_run(line))["verdict"] == "met"


def test_the_suite_gets_its_variable():
    text = render_text(judge(make_run(500, slowness=SLOW, is_deadline_default=True)))
    seconds = int(re.findall(r"Añada a \.env: CHECK_DEADLINE=(\d+)", text)[0])
    assert judge(make_run(500, slowness=SLOW, deadline=seconds))["verdict"] == "met"


@pytest.mark.parametrize(
    ("options", "requirement"),
    [
        ({"require": "deadline = '30s'"}, "service>=99%"),
        ({"slowness": 1}, "service>=99%"),
        ({"fails": lambda number: number % 2}, "service>=99%"),  # no deadline would help
        ({}, "lost==0"),
        ({}, "end_to_end_p99<1s"),
    ],
)
def test_a_deadline_that_was_written_or_decides_nothing_gets_no_advice(options, requirement, make_slow_run):
    assert ADVICE not in render_text(judge(make_slow_run(**options), requirement))


def test_no_deadline_is_advised_while_much_work_is_unfinished(make_slow_run):
    run = make_slow_run()
    trails = run.trails | dict.fromkeys(list(run.trails)[250:], Trail(None, (None,) * 5))
    plan = {**run.plan, "joined": run.records[-1].intended + 35_000_000}
    summary = judge(replace(run, trails=trails, reconciliation=reconcile(trails), plan=plan))
    assert summary["verdict"] == "not_met"
    assert ADVICE not in render_text(summary)


def test_an_older_run_may_have_had_its_deadline_written():
    assert ADVICE not in render_text(judge(make_run(500, slowness=SLOW, experiment="shop", deadline=30.0)))


def test_nobody_is_told_to_edit_a_shipped_file():
    variables = {"SUITE_BROKER": "redis://127.0.0.1:21999", "SUITE_LOGS": "logs", "SUITE_URL": "http://127.0.0.1:21999"}
    assert not read_system(STOCK, variables.get).has_default_deadline
