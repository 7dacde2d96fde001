"""A report counts only the trials that were made, and lists the requests that the proof left damaged."""

import json
from dataclasses import replace
from types import SimpleNamespace

import pytest

from celery_accounting.faults import Fault
from celery_proof.diagnosis import history
from celery_proof.diagnosis.model import DiagnosisReport
from celery_proof.diagnosis.report.damaged_requests import build_damaged_requests
from celery_proof.diagnosis.report.task_coverage import build_remaining_trials, count_examined_tasks
from celery_proof.proof.model.evidence import Overlap
from celery_proof.proof.model.points import CrashPoint
from celery_proof.proof.model.row import CrashOutcome, CrashRow, SecondRun
from celery_proof.proof.model.steps import CrashStep
from celery_proof.proof.observe.damage import DamagedRequest, DamageLog, WorkState, find_work_state
from celery_proof.proof.observe.sending import Reply
from celery_proof.proof.results import ProofResults
from celery_proof.tests.support.trials import call, make_trial
from comun.i18n.language import use_language
from experimento.causes.model import Fact
from experimento.causes.trials import Trial
from experimento.output import terminal
from experimento.runs.records import Record, RequestOutcome
from experimento.system.reading import read_system
from experimento.system.request.answers import Answer

CRASH = CrashPoint("bill", CrashStep.STARTED, Trial.CHILD_KILL)
ERROR = CrashPoint("bill", CrashStep.EFFECT, Trial.TASK_ERROR, fault=Fault.REFUSED)
WEB_CRASH = CrashPoint("web", CrashStep.EFFECT, Trial.WEB_KILL)
WEB_ERROR = replace(WEB_CRASH, trial=Trial.WEB_ERROR, fault=Fault.REFUSED)
CRASHED = CrashRow(CRASH, CrashOutcome.ONCE, "r1")
MAIL = call("mail", "smtp:25", line=1)
POST = call("http", "POST crm.test/leads", line=2)


@pytest.fixture(autouse=True)
def _speak_english():
    with use_language("en"):
        yield


def make_report(planned=(), rows=(), notes=(), **fields):
    unreached = ProofResults(owed_points=list(planned), rows=list(rows)).list_unreached_points()
    report = DiagnosisReport("shop", "shop.toml", 0, {}, {}, (), tuple(map(Fact, notes)), registered_tasks=("bill",))
    return replace(report, crashes=tuple(rows), unreached_points=unreached, **fields)


def render(document):
    return terminal.render(document, terminal.plain, terminal.WIDE)


def test_a_task_with_all_its_trials_is_examined():
    report = make_report([CRASH], [CRASHED])
    assert count_examined_tasks(report) == "1 of 1 task examined"
    assert not build_remaining_trials(report)


@pytest.mark.parametrize(
    ("rows", "notes", "advice"),
    [
        ([CRASHED], ["interrupted"], "Run:"),
        ([CRASHED], ["proof_aborted"], "Resolve"),  # a rate limit, or a stopped process
        ([CRASHED, CrashRow(ERROR, CrashOutcome.UNKNOWN, why="missed")], [], "Resolve"),
    ],
)
def test_a_task_that_lacks_a_trial_is_examined_only_in_part(rows, notes, advice):
    report = make_report([CRASH, ERROR], rows, notes, is_high_only=True)
    text = render(build_remaining_trials(report))
    assert count_examined_tasks(report) == "0 of 1 task examined, and 1 in part"
    assert f"Trials that remain: `bill` (1). {advice}" in text
    assert "shop.toml --errors --severity high --task bill" in text


def test_a_stopped_proof_of_an_earlier_release_claims_no_whole_task():
    report = replace(make_report([], [CRASHED], ["application_broken"]), unreached_points=None)
    assert count_examined_tasks(report).startswith("0 of 1")


def test_no_command_repeats_the_trial_that_stopped_the_proof():
    blocker = CrashRow(WEB_ERROR, CrashOutcome.FAILED, is_compared=True, breaks_later_requests=True)
    planned = [CRASH, WEB_ERROR, replace(WEB_ERROR, fault=Fault.ANSWER_LOST), ERROR, WEB_CRASH]
    text = render(build_remaining_trials(make_report(planned, [CRASHED, blocker], ["application_broken"])))
    options = [line.partition("shop.toml ")[2] for line in text.splitlines() if "shop.toml" in line]
    assert options == ["--errors --task bill", "--prove --no-errors --no-overlaps --task web"]
    assert "what stopped the proof: `web` (1)" in text


@pytest.mark.parametrize(
    ("trial", "effects", "failure", "state"),
    [
        (Trial.CHILD_KILL, [MAIL, POST], "", None),
        (Trial.CHILD_KILL, [MAIL, MAIL, POST], "", WorkState.REPEATED),
        (Trial.TASK_ERROR, [], "OSError", WorkState.UNFINISHED),  # only a note
        (Trial.WEB_ERROR, [], "HTTP 500", None),  # refused without a trace
        (Trial.WEB_ERROR, [MAIL], "HTTP 500", WorkState.UNFINISHED),
    ],
)
def test_the_state_of_a_request_follows_from_its_effects(trial, effects, failure, state):
    assert find_work_state(*make_trial([MAIL, POST], effects, trial, failure=failure)) is state


def test_work_that_the_proofs_rerun_finished_is_intact():
    evidence, usual = make_trial([MAIL, POST], [MAIL], Trial.TASK_ERROR, failure="OSError")
    assert find_work_state(replace(evidence, rerun=usual.last.observation), usual) is None


def test_an_overlap_without_a_race_may_still_repeat_an_effect():
    evidence, usual = make_trial([MAIL], [MAIL, MAIL], Trial.OVERLAP)
    overlap = Overlap(evidence.observation, SecondRun.ENDED)
    assert find_work_state(replace(evidence, overlap=overlap), usual) is WorkState.REPEATED


@pytest.mark.parametrize(
    ("body", "location", "ids"),
    [
        ({"task_id": "t-1", "data": {"id": 17}}, "", ["17", "t-1"]),
        ({}, "/users/1/diaries/8/?next=3", ["8", "1"]),
        ({"session_id": "s1", "token": {"id": "s2"}, "id": "a@b.test", "paid": 3}, "", []),
    ],
)
def test_only_ids_are_taken_from_a_response(tmp_path, body, location, ids):
    file = tmp_path / "shop.toml"
    file.write_text('name = "shop"\n[put]\nurl = "http://shop.test/"\n')
    record = Record("r1", 0, 0, 0, RequestOutcome.ACCEPTED, 200, None)
    answer = Answer(200, json.dumps(body).encode(), {"location": location})
    assert Reply(read_system(file, {}.get), record, answer).list_data_ids("") == ids


def test_a_stored_report_names_each_damaged_request_by_an_id_of_its_own(tmp_path):
    intact, lost, cut_off = (SimpleNamespace(sent_at=n, id=f"t{n}", data_ids=["ana", f"job{n}"]) for n in (1, 2, 3))
    log = DamageLog()
    log.note(intact, None)
    log.note(lost, WorkState.UNFINISHED)
    for probe in (intact, lost, cut_off):
        log.note_abandoned(probe)
    requests = (*log.list_requests(), DamagedRequest(WorkState.UNFINISHED, 1e9))
    history.write_report(tmp_path, make_report(damaged_requests=requests, scheduled_tasks={"t9": "remind"}))
    text = render(build_damaged_requests(history.read_report(tmp_path)))
    assert "Unfinished requests (2): `job2`, the one sent at " in text
    assert "unknown state (1): `job3`" in text
    assert "for later (1): `remind`" in text


def test_a_request_that_a_sweeper_may_have_finished_is_not_called_unfinished():
    log = DamageLog()
    for sent_at, state in enumerate([WorkState.UNFINISHED, WorkState.REPEATED, None]):
        log.note(SimpleNamespace(sent_at=sent_at, id="", data_ids=[]), state)
        log.note_outdated(sent_at)
    assert [request.state for request in log.list_requests()] == [WorkState.UNKNOWN, WorkState.REPEATED]
