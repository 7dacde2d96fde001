"""Judge the stored runs of students' edits again, and compare each verdict with what the clients were told."""

from dataclasses import replace

import pytest

from comun.installation import ROOT
from comun.messages import Status
from experimento.exits import Exit
from experimento.judgement.summary import summarize
from experimento.reports.judge_folder import read_requirements
from tests.support.students.cases import draw_case, find_case
from tests.support.students.stored import list_stored_runs, load_run
from tests.support.students.truth import iter_contradictions


def judge(run):
    return summarize(run, read_requirements(run))


@pytest.mark.parametrize("name", list_stored_runs())
def test_no_verdict_contradicts_the_clients_and_each_failure_has_a_cause(name):
    run, truth = load_run(name)

    summary = judge(run)

    assert not list(iter_contradictions(summary["requirements"], truth, may_doubt=find_case(name).edits_result_view))
    if summary["exit"] == Exit.NOT_MET:
        assert summary["cause"]


@pytest.mark.parametrize(
    ("name", "verdict", "wrong_verdict"),
    [
        ("breaker", "not_met", "met"),
        ("repeated-breaker", "not_met", "met"),
        ("paused-replica", "not_met", "met"),
        ("only-good-answers", "inconclusive", "met"),
        ("only-logged", "not_met", "met"),
        ("short-degradation-in-result", "inconclusive", "met"),
        ("degradation", "met", "inconclusive"),
    ],
)
def test_a_named_case_has_its_verdict_and_the_truth_rejects_a_wrong_one(name, verdict, wrong_verdict):
    run, truth = load_run(name)

    (result,) = judge(run)["requirements"]

    assert result["verdict"] == verdict
    assert list(iter_contradictions([{**result, "verdict": wrong_verdict}], truth))


def test_streaks_that_could_hide_a_large_rise_give_no_pass():
    run, _truth = load_run("38")  # the platform sheds what exceeds 80 answers a second

    assert judge(run)["requirements"][0]["verdict"] != "met"


def test_a_circuit_that_opened_before_the_injection_is_not_blamed_on_the_fault():
    run, truth = load_run("degradation")
    injected, _undone = truth.faults[0]
    refused_ids = [record.id for record in run.records if record.intended > injected - 2_000_000]
    refusals = {check_id: run.trails[check_id]._replace(status=Status.UNAVAILABLE) for check_id in refused_ids}

    (result,) = judge(replace(run, trails={**run.trails, **refusals}))["requirements"]

    assert (result["verdict"], result["observed"]) == ("inconclusive", None)
    assert "antes del fallo ya había rachas" in result["reason"]


def test_the_usual_bad_answers_after_a_fault_are_no_ongoing_outage():
    run, _truth = load_run("10")  # `receptor-down`, with `reported>=85%`

    assert not any("pleno corte" in result["reason"] for result in judge(run)["requirements"])


def test_each_drawn_edit_still_fits_its_file():
    edits = [draw_case(seed).edit for seed in range(40)]
    for edit in edits:
        if edit and edit.old:
            source = (ROOT / edit.file).read_text()
            assert source.count(edit.old) == 1
            compile(source.replace(edit.old, edit.new) + edit.appended, edit.file, "exec")
