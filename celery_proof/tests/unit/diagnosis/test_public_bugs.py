"""Judge the stored proofs of the rebuilt public bugs, before and after each fix. `make evidence` records them."""

from dataclasses import replace
from typing import NamedTuple

import pytest

from celery_proof.diagnosis.acceptance import apply_acceptances
from celery_proof.diagnosis.model import choose_exit_code
from celery_proof.diagnosis.ranking import rank_findings
from celery_proof.proof.model.severity import Severity
from celery_proof.tests.support.recordings import load_recording
from celery_proof.tests.unit.diagnosis.test_accept_command import accept_all, judge
from celery_proof.tests.unit.diagnosis.test_high_findings import render_in_english
from experimento.causes.trials import Trial
from experimento.exits import Exit

pytestmark = pytest.mark.extended


class Bug(NamedTuple):
    """The harm that a fix ended upstream, and how the proof reports it."""

    task: str
    cause: str
    trigger: str
    rank: int = 1  # of the finding that tells it
    other_findings: int = 1  # the high findings of the fixed form

    def matches(self, harm):
        trigger = harm.trigger.fault_code or harm.trial.value
        return (harm.task, harm.cause.value, trigger, harm.severity) == (*self[:3], Severity.HIGH)


BUGS = {
    "banzai_frame_reduction": Bug("bug.reduce_frame", "killed_child", "child_kill", rank=2),
    "inspire_drain_before_commit": Bug("bug.migrate_pushed_records", "stuck_after_error", "refused", other_findings=0),
    "kpi_hook_logs": Bug("bug.post_submission", "killed_child", "child_kill"),
    "lms_digest_emails": Bug("bug.send_digest", "not_idempotent", "worker_kill", other_findings=2),
    "mailqueue_swallowed_failure": Bug("bug.deliver", "error_swallowed", "refused", other_findings=0),
    "metabrainz_webhook_queue": Bug("web", "error_swallowed", "refused_every_time", rank=2),
    "notify_pending_job": Bug("bug.start_due_jobs", "stuck_after_error", "refused_every_time"),
    "paperless_task_status": Bug("bug.consume", "killed_child", "child_kill"),
    "revel_payout_statements": Bug("bug.pay_referrers", "stuck_after_error", "refused", rank=2, other_findings=4),
    "sentry_weekly_report_repeats": Bug("bug.deliver_mail", "not_idempotent", "worker_kill", other_findings=3),
    "turnout_welcome_sms": Bug("bug.welcome", "stuck_after_error", "refused", other_findings=2),
    "ureport_poll_lock": Bug("bug.pull_archives", "stale_lock", "child_kill", other_findings=4),
}


def list_high_findings(report):
    return [finding for finding in rank_findings(report) if finding.severity is Severity.HIGH]


def check_bug(bug, buggy, fixed):
    """Check that a finding tells the bug, and that the real fix ends that harm."""
    assert bug.matches(list_high_findings(buggy)[bug.rank - 1].main_harm)
    remaining = [harm for finding in list_high_findings(fixed) for harm in finding.harms]
    assert not any(map(bug.matches, remaining))


def load_forms(name, folder):
    return [load_recording(f"bugs/{name}-{form}", folder / form) for form in ("buggy", "fixed")]


@pytest.mark.parametrize("name", BUGS)
def test_a_bug_is_found_and_its_real_fix_ends_it(name, tmp_path):
    buggy, fixed = map(judge, load_forms(name, tmp_path))
    check_bug(BUGS[name], buggy, fixed)
    assert len(list_high_findings(fixed)) == BUGS[name].other_findings


@pytest.mark.parametrize("name", [name for name, bug in BUGS.items() if bug.other_findings])
def test_undoing_a_fix_fails_although_all_that_remained_was_accepted(name, tmp_path):
    buggy, fixed = load_forms(name, tmp_path)
    tables = accept_all(judge(fixed), fixed.folder / "experiment.toml")
    undone = apply_acceptances(replace(judge(buggy), acceptances=tables))
    assert choose_exit_code(undone) is Exit.NOT_MET


@pytest.mark.parametrize("is_high_only", [True, False])
def test_a_file_that_accepts_a_lost_task_still_fails_for_its_lock(is_high_only, tmp_path):
    buggy, _fixed = load_forms("ureport_poll_lock", tmp_path)
    report = judge(buggy)
    tables = accept_all(report, buggy.folder / "experiment.toml")
    older_tables = tuple(table for table in tables if table.kind != "delayed" and table.risk != "stale_lock")
    report = apply_acceptances(replace(report, acceptances=older_tables, is_high_only=is_high_only))
    assert choose_exit_code(report) is Exit.NOT_MET


def test_a_handler_that_records_a_dead_pool_process_is_told_what_it_misses(tmp_path):
    buggy, fixed = map(judge, load_forms("paperless_task_status", tmp_path))
    text = render_in_english(fixed, buggy)
    assert "Partly fixed: early acknowledgement; killed pool child" in text
    assert "A handler records the death of a pool process, but not that of the whole worker." in text
    assert "1. Risk · early acknowledgement" in text
    assert "Price: " in text.partition("Paste the lines under")[2]


@pytest.mark.parametrize(
    ("name", "after_fix", "after_undo"),
    [
        ("inspire_drain_before_commit", "No longer high", "New"),  # the fix makes its crash a rare one
        ("lms_digest_emails", "Partly fixed", "Partly new"),  # another fault still repeats the mail
        ("turnout_welcome_sms", "Partly fixed", "Partly new"),  # it now takes a lasting error
    ],
)
def test_the_comparison_names_a_fix_and_its_undoing(name, after_fix, after_undo, tmp_path):
    buggy, fixed = map(judge, load_forms(name, tmp_path))
    assert f"{after_fix}: " in render_in_english(fixed, buggy)
    assert "Partly new" not in render_in_english(fixed, buggy)
    assert f"{after_undo}: 1." in render_in_english(buggy, fixed)


def test_a_handler_is_not_blamed_for_the_risk_of_other_tasks(tmp_path):
    _buggy, fixed = map(judge, load_forms("paperless_task_status", tmp_path))
    risks = tuple(
        replace(risk, tasks=("bug.other",)) if risk.diagnosis.value == "early_ack" else risk for risk in fixed.risks
    )
    text = render_in_english(replace(fixed, risks=risks))
    assert "Tasks at risk: `bug.other`" in text
    assert "A handler records" not in text


def test_the_comparison_calls_a_cause_not_seen_if_its_faults_were_tried_again(tmp_path):
    buggy, fixed = map(judge, load_forms("lms_digest_emails", tmp_path))
    rows = [row for row in fixed.crashes if row.point.trial is not Trial.WORKER_KILL]
    assert "task is not idempotent Demonstrated Not seen" in render_in_english(fixed, buggy)
    assert "task is not idempotent Demonstrated Not tried" in render_in_english(replace(fixed, crashes=rows), buggy)
