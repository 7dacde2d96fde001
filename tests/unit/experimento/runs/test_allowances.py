"""A met requirement such as `lost<=40` waives its own count, in the headline and in the exit code."""

from dataclasses import replace

import pytest

from experimento.exits import Exit
from experimento.faults.report.fault_run import FaultRun
from experimento.faults.report.outcome import measure_result
from experimento.faults.report.verdict_text import name_verdict
from experimento.judgement.summary import summarize
from experimento.reports.formats import render
from experimento.reports.run_report import get_headline
from experimento.stats.requirements import parse_requirement
from tests.support.made_run import make_run, reconcile
from tests.support.suite_faults import FAULTS


@pytest.mark.parametrize(
    ("findings", "allowances", "code", "headline"),
    [
        ({"lost": 12}, ["lost<=40"], Exit.MET, "Cumple"),
        ({"lost": 12, "duplicated": 2}, ["lost<=40", "duplicated<3"], Exit.MET, "Cumple"),
        ({"lost": 12}, ["lost<=40", "p50<1us"], Exit.NOT_MET, "No cumple"),
        ({"lost": 41}, ["lost<=40"], Exit.BROKEN, "Hay peticiones perdidas"),
        ({"lost": 12}, [], Exit.BROKEN, "Hay peticiones perdidas"),
        ({"lost": 12}, ["duplicated<=40"], Exit.BROKEN, "Hay peticiones perdidas"),
        ({"lost": 12, "duplicated": 1}, ["lost<=40"], Exit.BROKEN, "Hay peticiones duplicadas"),
        ({"lost": 12, "altered": 1}, ["lost<=40"], Exit.BROKEN, "La contabilidad no cuadra"),
    ],
)
def test_only_an_allowance_that_holds_waives_a_count(findings, allowances, code, headline):
    texts = ["service>=90%", *allowances]
    run = make_run(2_000, gap=10_000, experiment="shop", requirements=texts)
    run = replace(run, reconciliation=reconcile(run.trails, **findings))
    summary = summarize(run, [parse_requirement(text) for text in texts])
    assert (summary["exit"], get_headline(summary)) == (code, headline)
    assert ("<error" in render(summary, "junit")) == (code is Exit.BROKEN)

    injected = run.records[500].intended
    fault = FAULTS["platform-kill"]
    fault_run = FaultRun(fault, run, measure_result(fault, run, injected, injected + 1, unknown=None, steady=True))
    assert (fault_run.exit, name_verdict([fault_run])) == (code, headline)
