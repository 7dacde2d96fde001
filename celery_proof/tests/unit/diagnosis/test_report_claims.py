"""A report claims only what the proof showed, and first says what could hurt its reader."""

import xml.etree.ElementTree as ET
from dataclasses import replace

import pytest

from celery_accounting.faults import Fault
from celery_proof.diagnosis import history
from celery_proof.diagnosis.model import Acceptance, StoppedProcess, choose_exit_code
from celery_proof.diagnosis.patch import Patch, Snippet
from celery_proof.diagnosis.ranking import rank_findings
from celery_proof.diagnosis.report import render
from celery_proof.diagnosis.report.finding_facts import explain_finding
from celery_proof.diagnosis.report.second_run import warn_before_remedy
from celery_proof.diagnosis.stopped import list_stopped_processes
from celery_proof.proof.judge.stored_harms import add_error_doubt
from celery_proof.proof.model.harm import HarmKind
from celery_proof.proof.model.points import Deviation, EffectDifference
from celery_proof.proof.model.row import CrashOutcome, ErrorOutcome
from celery_proof.proof.results import ProofResults
from celery_proof.tests.support.recordings import load_recording
from celery_proof.tests.unit.diagnosis.test_errors import BODY, RECOVERED, RETRIED_CHARGE, fail, judge_errors
from celery_proof.tests.unit.diagnosis.test_high_findings import SWALLOWED, render_in_english
from celery_proof.tests.unit.diagnosis.test_ranking import crash
from celery_proof.tests.unit.diagnosis.test_reports import EARLY, report
from comun.i18n.language import use_language
from experimento.causes.catalogue import Diagnosis, Remedy
from experimento.causes.findings import Finding, describe_finding
from experimento.causes.model import Fact
from experimento.exits import Exit
from experimento.output.document import to_plain
from experimento.system.reading import read_system

WHY = "“start” of “worker” ended with code 2."
STOPPED = StoppedProcess("worker", WHY, "exec celery -A shop worker")
PATCH = Patch((Snippet(Fact("in_app"), ("app.conf.task_acks_late = True",)),))
SEEN = "A second run repeated effects, so prevent that first: "
UNTRIED = "A second run was not tried or was undecided, so first check that it repeats no effect: "
TRIED = "No trial rules out that a second run repeats effects, so check that first: "
UNSEEN_MAIL = EffectDifference(Deviation.UNSEEN, "work", BODY[2].kind, BODY[2].target, BODY[2].where)
DOUBT = add_error_doubt(replace(fail(1, ErrorOutcome.UNDECIDED), effects=(UNSEEN_MAIL,)))
HARMLESS_CRASH = replace(crash(BODY, len(BODY)), outcome=CrashOutcome.RAN_TWICE, is_counted=True)
HARMLESS_RETRY = fail(len(BODY) - 1, ErrorOutcome.RECOVERED, fault=Fault.ANSWER_LOST, skipped_wait=180)


@pytest.mark.parametrize("form", ["text", "html", "markdown", "junit"])
def test_a_stopped_process_comes_first_and_is_no_note(tmp_path, form):
    notes = (Fact.of("proof_aborted", why=WHY),)
    history.write_report(tmp_path, judge_errors([SWALLOWED], notes=notes, stopped_processes=(STOPPED,)))
    with use_language("en"):
        text = render.FORMATS[form](history.read_report(tmp_path), None).rpartition("<main")[2]
    positions = [text.index(part) for part in ("The proof left ", "ended with code 2", STOPPED.start, "swallowed")]
    assert positions == sorted(positions)
    assert "could not go on" not in text
    if form == "junit":
        assert ET.fromstring(text)[0][0].tag == "error"  # noqa: S314 - our own text


def test_a_proof_that_leaves_a_process_stopped_does_not_pass():
    assert choose_exit_code(judge_errors([RECOVERED])) is Exit.MET
    assert choose_exit_code(judge_errors([RECOVERED], stopped_processes=(STOPPED,))) is Exit.INCONCLUSIVE


def test_the_start_of_a_stopped_process_has_no_secret(tmp_path):
    start = "API_KEY=${API_KEY} DB_PASSWORD=hunter22 celery worker"
    table = f'[[process]]\nname = "worker"\npid_file = "worker.pid"\nstart = "{start}"\n'
    (tmp_path / "experiment.toml").write_text(f'name = "a"\n[put]\nurl = "http://localhost/"\n{table}')
    system = read_system(tmp_path / "experiment.toml", {"API_KEY": "canary-0123"}.get)
    stopped = list_stopped_processes(system, {"worker"}, ProofResults(start_failures={"worker": WHY}))
    assert stopped == (StoppedProcess("worker", WHY, start.replace("hunter22", "***")),)


def test_the_headline_counts_what_was_demonstrated_apart():
    diagnosis = judge_errors([SWALLOWED, DOUBT], risks=(EARLY,), is_high_only=True)
    assert "app: 3 high findings, 1 demonstrated, 1 undecided, 1 predicted " in render_in_english(diagnosis)
    assert "app: 2 risks, 1 demonstrated, 1 predicted " in render_in_english(judge_errors([SWALLOWED], risks=(EARLY,)))
    assert "app: 1 risk, 1 demonstrated; 1 undecided finding " in render_in_english(judge_errors([SWALLOWED, DOUBT]))


def test_a_doubt_that_does_not_recur_is_not_called_fixed():
    text = render_in_english(judge_errors([RECOVERED]), before=judge_errors([DOUBT]))
    assert "Was undecided, and did not recur: " in text
    assert "fixed" not in text.lower()


def test_without_a_proof_the_lines_to_paste_follow_a_warning():
    assert f"What to change {UNTRIED}`work`. Paste this" in render_in_english(replace(report(), patch=PATCH))


@pytest.mark.parametrize(
    ("row", "warning"),
    [
        (RETRIED_CHARGE, f"{SEEN}`work` (call POST bank.test/charges). "),
        (RECOVERED, f"{UNTRIED}`work` (call POST bank.test/charges; write to shop_order; mail; and 2 more). "),
        (HARMLESS_CRASH, ""),
        (HARMLESS_RETRY, ""),
    ],
)
def test_late_acknowledgement_is_advised_after_what_a_second_run_does(row, warning):
    text = render_in_english(judge_errors([row], risks=(EARLY,), patch=PATCH))
    assert f"What to change {warning}Paste this" in text
    assert f"Remedy: {warning}Paste the lines" in text


@pytest.mark.parametrize(
    ("row", "start"),
    [
        (crash(BODY, 2, repeated=BODY[:2]), SEEN),
        (fail(0, ErrorOutcome.REPEATED, fault=Fault.ANSWER_LOST, repeated=BODY[:1]), UNTRIED),  # the client's own retry
        (replace(HARMLESS_CRASH, is_counted=False), UNTRIED),
        (crash(BODY, 2, missing=BODY[2:]), TRIED),  # its redelivery was turned away
        (fail(0, ErrorOutcome.RECOVERED, fault=Fault.ANSWER_LOST, skipped_wait=180), TRIED),  # only the first effect
    ],
)
def test_only_a_remedy_that_runs_the_task_again_has_a_warning(row, start):
    with use_language("en"):
        assert warn_before_remedy(judge_errors([row]), Remedy.RETRY_SAFELY, ["work"]).startswith(start)
        assert not warn_before_remedy(judge_errors([row]), Remedy.UNIQUE_KEY, ["work"])


def test_an_account_warns_before_late_acknowledgement():
    finding = Finding(Diagnosis.EARLY_ACK, "lost", 1, Diagnosis.EARLY_ACK.remedy, "work")
    with use_language("en"):
        assert describe_finding(finding)["text"]["remedy"].startswith(f"{UNTRIED}`work`. Set ")


def test_a_finding_shows_every_line_from_the_task_to_its_call(tmp_path):
    diagnosis = load_recording("bugs/inspire_drain_before_commit-buggy", tmp_path).replay()
    assert "bug.py:65 → bug.py:51 → bug.py:40" in render_in_english(diagnosis)


@pytest.mark.parametrize(
    "name",
    [
        "races/batch-keeps_its_claim",  # its next tick ran
        "bugs/turnout_welcome_sms-buggy",  # the proof ran it again
    ],
)
def test_a_second_run_that_was_turned_away_is_not_called_untried(tmp_path, name):
    text = render_in_english(load_recording(name, tmp_path).replay())
    assert "does not finish the work" in text
    assert f"Remedy: {TRIED}" in text


@pytest.mark.parametrize(
    ("result", "sentence"),
    [
        ({"failure": "OSError", "rerun_at": 1}, "The task gives up, and running it again does not finish the work."),
        ({"rerun_at": 1}, "Running the task again does not finish the work."),  # it caught the error
        ({"attempts": 25}, "The work stays unfinished."),  # it never stopped retrying
    ],
)
def test_stuck_work_is_said_to_give_up_and_run_again_only_if_it_did(result, sentence):
    text = render_in_english(judge_errors([fail(2, ErrorOutcome.STUCK, missing=BODY[2:], **result)]))
    assert sentence in text
    assert ("gives up" in text) is ("failure" in result)


def test_a_call_that_took_effect_is_not_said_never_to_happen():
    row = fail(0, ErrorOutcome.SWALLOWED, fault=Fault.ANSWER_LOST, missing=BODY[1:])
    assert "The code reports success, although work is missing." in render_in_english(judge_errors([row]))


def test_what_a_tick_or_a_sweeper_did_is_not_put_down_to_a_retry(tmp_path):
    ticked = replace(load_recording("races/batch-added_at_end", tmp_path).replay(), is_high_only=False)
    assert "The retry reports success" not in render_in_english(ticked)
    swept = fail(1, ErrorOutcome.REPEATED, repeated=BODY[:1], failure="OSError")
    assert "The work runs again. So " in render_in_english(judge_errors([swept]))


def test_both_headlines_count_the_same_accepted_outcomes():
    tables = tuple(Acceptance("work", "effect_twice", "ok", (effect,), count=1) for effect in ("mail", "sql orders"))
    diagnosis = replace(judge_errors([RECOVERED]), acceptances=tables)
    assert "except 1 accepted outcome; " in render_in_english(diagnosis)
    assert "; 1 accepted outcome " in render_in_english(replace(diagnosis, is_high_only=True))


def test_the_triggers_list_the_overlaps_that_they_count(tmp_path):
    diagnosis = load_recording("races/overlap-reminder", tmp_path).replay()
    harmful = [row for row in diagnosis.overlap_rows if row.diagnoses]
    assert f"Triggers: {len(harmful)} overlaps." in render_in_english(diagnosis)


def test_one_vanished_effect_does_not_hide_that_the_others_are_fixed():
    before = judge_errors([fail(1, ErrorOutcome.HALF_DONE, missing=BODY[1:3])])
    without_mail = replace(judge_errors([RECOVERED]), request_effects=(*BODY[:2], *BODY[3:]))
    text = render_in_english(without_mail, before)
    assert "No longer happens in any request: mail" in text
    assert "Partly fixed: a single error leaves the work half done" in text


def test_the_only_gap_is_named_in_any_order_and_only_if_the_others_were_tried():
    diagnosis = judge_errors([crash(BODY, 1, repeated=BODY[:1])])
    (finding,) = rank_findings(diagnosis)
    (repeat,) = finding.harms
    loss = replace(repeat, kind=HarmKind.LOST)

    def names_gap(harms, **changes):
        with use_language("en"):
            facts = explain_finding(replace(finding, harms=harms), replace(diagnosis, **changes))
        return "just before" in to_plain(facts)

    assert names_gap([repeat, loss])
    assert names_gap([loss, repeat])
    assert not names_gap([repeat], omitted_trials=3)


def test_a_doubt_about_a_payment_does_not_say_that_it_was_repeated(tmp_path):
    text = render_in_english(load_recording("errors-1201", tmp_path).replay())
    assert "Severity: high, in case a payment is repeated" in text.partition(". Undecided · ")[2]


@pytest.mark.parametrize("repeats_in_sequence", [False, True])
def test_a_task_that_repeats_in_sequence_too_is_not_said_to_find_old_data(tmp_path, repeats_in_sequence):
    diagnosis = load_recording("races/overlap-reminder", tmp_path).replay()
    rows = [
        replace(row, overlap=replace(row.overlap, repeats_in_sequence=repeats_in_sequence))
        for row in diagnosis.overlap_rows
    ]
    text = render_in_english(replace(diagnosis, crashes=tuple(rows)))
    assert "another run starts" in text
    assert ("starts and finds" in text) is not repeats_in_sequence


def test_a_note_names_the_handler_that_failed():
    row = fail(0, ErrorOutcome.FAILED, missing=BODY, failure="KeyError", failed_handler="tasks.py:70")
    assert "The error handler raises `KeyError` at tasks.py:70" in render_in_english(judge_errors([row]))
