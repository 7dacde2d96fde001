"""A report claims only what the proof showed, and first says what could hurt its reader."""

import xml.etree.ElementTree as ET
from dataclasses import replace

import pytest

from celery_accounting.faults import Fault
from comun.i18n.language import use_language
from experimento.causes.catalogue import Diagnosis, Remedy
from experimento.causes.findings import Finding, describe_finding
from experimento.causes.model import Fact
from experimento.diagnosis import history
from experimento.diagnosis.model import StoppedProcess, choose_exit_code
from experimento.diagnosis.patch import Patch, Snippet
from experimento.diagnosis.report import render
from experimento.diagnosis.report.second_run import warn_before_remedy
from experimento.diagnosis.stopped import list_stopped_processes
from experimento.exits import Exit
from experimento.proof.judge.row_harms import add_error_doubt
from experimento.proof.model.points import Deviation, EffectDifference
from experimento.proof.model.row import CrashOutcome, ErrorOutcome
from experimento.proof.results import ProofResults
from experimento.system.reading import read_system
from tests.support.recordings import load_recording
from tests.unit.experimento.diagnosis.test_errors import BODY, RECOVERED, RETRIED_CHARGE, fail, judge_errors
from tests.unit.experimento.diagnosis.test_high_findings import SWALLOWED, render_in_english
from tests.unit.experimento.diagnosis.test_ranking import crash
from tests.unit.experimento.diagnosis.test_reports import EARLY, report

WHY = "“start” of “worker” ended with code 2."
STOPPED = StoppedProcess("worker", WHY, "exec celery -A shop worker")
PATCH = Patch((Snippet(Fact("in_app"), ("app.conf.task_acks_late = True",)),))
SEEN = "A second run repeated effects, so prevent that first: "
UNTRIED = "A second run was not tried or was undecided, so first check that it repeats no effect: "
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
        (fail(0, ErrorOutcome.RECOVERED, fault=Fault.ANSWER_LOST, skipped_wait=180), UNTRIED),  # only the first effect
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
