"""A report with severities: its exit code, its stories, and what it says has changed."""

import re
import xml.etree.ElementTree as ET
from dataclasses import replace
from pathlib import Path

import pytest

from celery_accounting.effects.parts import FAILURE
from celery_accounting.effects.record import CALLBACK_RUN, Action, EffectKind
from celery_accounting.faults import Fault
from celery_proof.diagnosis import history
from celery_proof.diagnosis.assembly import add_usual_effects
from celery_proof.diagnosis.deployment import Deployment, Expected
from celery_proof.diagnosis.model import Acceptance, choose_exit_code
from celery_proof.diagnosis.ranking import rank_findings
from celery_proof.diagnosis.replay import NeedsNewTrials, choose_severity, replay_proof
from celery_proof.diagnosis.report import render
from celery_proof.diagnosis.report.junit_cases import render_junit
from celery_proof.diagnosis.risk_rating import rate_after_proof, rate_risk
from celery_proof.diagnosis.risks import list_risks
from celery_proof.diagnosis.source import SourceExcerpt
from celery_proof.proof.judge.verdict import ERROR_POLICY, analyze, judge_trial, make_row
from celery_proof.proof.model.harm import HarmKind
from celery_proof.proof.model.points import Deviation, Doubt, EffectDifference, NextEffect
from celery_proof.proof.model.recording import RELAY, OwnedEffect
from celery_proof.proof.model.row import ErrorOutcome, ExpiredKey, NextTick, StaleLock
from celery_proof.proof.model.severity import Damage, Occasion, Rating, Severity
from celery_proof.tests.support.recordings import list_recordings, load_recording
from celery_proof.tests.support.trials import call, judge_differences, make_trial, update
from celery_proof.tests.unit.diagnosis.test_acceptance import SQL
from celery_proof.tests.unit.diagnosis.test_errors import (
    BODY,
    CRASHED_CHARGE,
    ERROR_TABLE,
    RECOVERED,
    RETRIED_CHARGE,
    fail,
    flatten,
    judge_errors,
    rate,
)
from celery_proof.tests.unit.diagnosis.test_ranking import PUBLISH, crash, crash_without_rerun, write_body
from celery_proof.tests.unit.diagnosis.test_reports import EARLY, OPEN
from celery_proof.tests.unit.diagnosis.test_risks import worker
from celery_proof.tests.unit.proof.test_severity import make_usual, time_run
from comun.i18n.language import use_language
from experimento.causes.catalogue import Diagnosis
from experimento.causes.model import Fact
from experimento.causes.trials import Trial
from experimento.exits import Exit
from experimento.journal.workers import Configuration
from experimento.system.reading import read_system


def change_harms(row, **keys):
    return replace(row, diagnoses=tuple(harm | keys for harm in row.diagnoses))


def make_low(row):
    return change_harms(row, severity="low", takes="brief_crash", leaves="repeat")


def render_in_english(diagnosis, before=None):
    with use_language("en"):
        return flatten(diagnosis, before)


REPEATED_MAIL = crash(BODY, 3, repeated=BODY[2:3])
UNDECIDED = fail(1, ErrorOutcome.UNDECIDED)
SWALLOWED = fail(3, ErrorOutcome.SWALLOWED, missing=[BODY[3]])


@pytest.mark.parametrize(
    ("row", "usual_code", "high_code"),
    [
        (REPEATED_MAIL, Exit.NOT_MET, Exit.NOT_MET),
        (make_low(REPEATED_MAIL), Exit.NOT_MET, Exit.MET),
        (UNDECIDED, Exit.INCONCLUSIVE, Exit.INCONCLUSIVE),
        (replace(UNDECIDED, doubt_rating=Rating(Occasion.MIDWAY)), Exit.INCONCLUSIVE, Exit.MET),
    ],
)
def test_only_what_could_be_high_decides_with_the_option(row, usual_code, high_code):
    assert choose_exit_code(judge_errors([row])) is usual_code
    assert choose_exit_code(judge_errors([row], is_high_only=True)) is high_code


@pytest.mark.parametrize(
    ("seconds", "tasks", "longest", "severity"),
    [
        (0.01, ("work",), None, "low"),
        (2.0, ("work",), None, "high"),
        (0.01, ("work", "never_timed"), None, "high"),
        (0.01, ("work",), 60.0, "high"),
    ],
)
def test_an_early_acknowledgement_is_low_only_if_all_its_tasks_are_brief(seconds, tasks, longest, severity):
    deployment = Deployment([], Expected(5.0, longest), append_only=True)
    assert rate_risk(replace(EARLY, tasks=tasks), deployment, make_usual(time_run(seconds))).severity == severity
    assert rate_risk(EARLY, deployment).severity == "high"


@pytest.mark.parametrize(
    ("setting", "severity"), [("result_expires", "low"), ("task_acks_late", "high"), ("visibility_timeout", "high")]
)
def test_after_a_proof_an_ignored_setting_is_low_if_it_protects_no_work(setting, severity):
    configuration = Configuration(names={setting: setting}, ignored={f"CELERY_{setting.upper()}": setting})
    deployment = Deployment([worker(configuration=configuration)], Expected(5.0), append_only=True)
    (risk,) = [risk for risk in list_risks(deployment) if risk.diagnosis is Diagnosis.IGNORED_SETTING]
    assert risk.rating.severity == "high"
    assert rate_risk(risk, deployment, make_usual(time_run(0.01))).severity == severity


@pytest.mark.parametrize(
    ("tasks", "seconds", "longest", "is_apart"),
    [
        (("nightly",), 2.0, None, True),
        (("work", "nightly"), 0.01, None, True),  # it is low for the request's own task
        (("work", "nightly"), 2.0, None, False),
        (("work", "nightly"), 0.01, 60.0, False),
    ],
)
def test_a_risk_of_other_tasks_is_listed_apart_and_still_fails(tasks, seconds, longest, is_apart):
    deployment = Deployment([], Expected(5.0, longest), append_only=True)
    risk = rate_after_proof(replace(EARLY, tasks=tasks), deployment, make_usual(time_run(seconds)), ())
    diagnosis = judge_errors([make_low(REPEATED_MAIL)], risks=(risk,), is_high_only=True)

    assert choose_exit_code(diagnosis) is Exit.NOT_MET
    assert rank_findings(diagnosis)[1 if is_apart else 0].offers[0].risk == "early_ack"
    assert ("2. No visto" in flatten(diagnosis).partition("esta petición no ejecuta")[2]) is is_apart
    assert ("esta petición no ejecuta" in render.render_page(diagnosis, None)) is is_apart


def rate_beside_work(*tasks, seconds=0.01, risk=EARLY):
    deployment = Deployment([], Expected(5.0), append_only=True)
    return rate_after_proof(replace(risk, tasks=tasks), deployment, make_usual(time_run(seconds)), ())


@pytest.mark.parametrize(
    ("tasks", "seconds", "subject"),
    [
        (("work", "nightly"), 0.01, "`nightly`"),
        (("work", "nightly", "weekly"), 0.01, "`nightly` and 1 more"),
        (("work", "nightly"), 2.0, "`work` and 1 more"),  # it is long, so it makes the risk high too
    ],
)
def test_a_high_risk_names_only_the_tasks_that_make_it_high(tasks, seconds, subject):
    diagnosis = judge_errors([RECOVERED], risks=(rate_beside_work(*tasks, seconds=seconds),), is_high_only=True)
    text = render_in_english(diagnosis)
    assert f"1. {subject}, predicted: early acknowledgement" in text
    assert "`work`" not in text.partition("that this request does not run")[2].partition("Severity")[0]
    assert rank_findings(diagnosis)[0].offers[0].tasks == tuple(sorted(tasks))


def test_a_low_risk_lends_no_task_to_the_high_one_that_has_its_fix():
    killed_child = rate_beside_work("nightly", risk=replace(EARLY, diagnosis=Diagnosis.KILLED_CHILD))
    diagnosis = judge_errors([RECOVERED], risks=(rate_beside_work("work"), killed_child), is_high_only=True)
    prediction = render_in_english(diagnosis).partition("that this request does not run")[2].partition("Severity")[0]
    assert re.findall("`(work|nightly)`", prediction) == ["nightly"]


@pytest.mark.parametrize(("accepted", "code"), [("nightly", Exit.MET), ("work", Exit.NOT_MET)])
def test_a_risk_is_low_once_the_tasks_that_make_it_high_are_accepted(accepted, code):
    table = Acceptance(risk="early_ack", tasks=(accepted,), severity="high")
    risks = (rate_beside_work("work", "nightly"),)
    assert choose_exit_code(judge_errors([RECOVERED], table, risks=risks, is_high_only=True)) is code


@pytest.mark.parametrize(
    ("task", "outcome", "fault", "is_in_terminal"),
    [
        ("work", ErrorOutcome.RECORDED, Fault.REFUSED, False),
        ("web", ErrorOutcome.FAILED, Fault.REFUSED, False),
        ("work", ErrorOutcome.RECORDED, Fault.ANSWER_LOST, True),  # the record is wrong
        ("work", ErrorOutcome.FAILED, Fault.REFUSED, True),  # the work is lost
        ("work", ErrorOutcome.GAVE_UP, Fault.REFUSED, True),
    ],
)
def test_a_terminal_leaves_notes_on_correct_behaviour_to_the_page(task, outcome, fault, is_in_terminal):
    body = write_body(task, SQL)
    diagnosis = judge_errors([fail(0, outcome, body=body, fault=fault, missing=body)])
    assert ("Nota · " in flatten(diagnosis)) is is_in_terminal
    assert "Nota · " in re.sub("<.*?>", "", render.render_page(diagnosis, None))


@pytest.mark.parametrize(("earlier", "named"), [("2.0", []), ("1.9", ["1.9"]), ("", ["1.6.0 o anterior"])])
def test_the_news_say_when_the_suite_has_changed(earlier, named):
    before = judge_errors([RECOVERED], suite_version=earlier)
    text = flatten(judge_errors([RETRIED_CHARGE], suite_version="2.0"), before)
    assert re.findall(r"Nuevo: .* La suite cambió .*\((.*) → 2.0\)", text) == named
    assert "La suite cambió" not in flatten(replace(before, suite_version="2.0"), before)


@pytest.mark.parametrize("is_error", [False, True])
def test_a_low_harm_hides_no_doubt_that_could_be_high(is_error):
    child = EffectDifference(Deviation.UNSEEN, "work", EffectKind.PROCESS, "ffmpeg", "work.py:9")
    row = judge_differences(REPEATED_MAIL.point, [*REPEATED_MAIL.effects, child])
    row = replace(row, diagnoses=(make_low(row).diagnoses[0], row.diagnoses[1]))
    if is_error:  # its doubt has no finding of its own
        row = replace(row, point=RETRIED_CHARGE.point, error=RETRIED_CHARGE.error, diagnoses=row.diagnoses[:1])
    diagnosis = judge_errors([row], is_high_only=True)
    assert choose_exit_code(diagnosis) is Exit.INCONCLUSIVE
    assert choose_exit_code(judge_errors([row], *rank_findings(diagnosis)[0].offers, is_high_only=True)) is Exit.MET


def test_rows_that_serializable_hides_are_undecided_until_they_are_accepted():
    unread = EffectDifference(Deviation.UNSEEN, "work", EffectKind.SQL, "plans", "work.py:9", doubt=Doubt.ISOLATION)
    row = judge_differences(REPEATED_MAIL.point, [unread])
    diagnosis = judge_errors([row])

    assert choose_exit_code(diagnosis) is Exit.INCONCLUSIVE
    assert "SERIALIZABLE" in render_in_english(diagnosis)
    assert choose_exit_code(judge_errors([row], *rank_findings(diagnosis)[0].offers)) is Exit.MET


def test_an_accepted_early_publication_covers_a_rollback_that_only_a_later_proof_tries():
    view = write_body("web", PUBLISH, SQL)
    rollback = change_harms(
        crash(view, 1, missing=view[1:], follows_early_publication=True), leaves="early_publication"
    )
    table = Acceptance(risk=OPEN.diagnosis.value, tasks=OPEN.tasks, severity="high")
    assert choose_exit_code(judge_errors([rollback], table, risks=(OPEN,))) is Exit.MET
    assert choose_exit_code(judge_errors([rollback, SWALLOWED], table, risks=(OPEN,))) is Exit.NOT_MET


def test_a_risk_that_no_fault_showed_names_its_tasks():
    diagnosis = judge_errors([RECOVERED], risks=(replace(EARLY, tasks=("cleanup",)),))
    _details, _title, findings = render_in_english(diagnosis).rpartition("What can go wrong")
    assert "`cleanup`" in findings


@pytest.mark.parametrize(("name", "option"), [("experiment.toml", ""), ("bills.toml", "--experiment bills.toml ")])
def test_the_next_step_names_a_file_that_is_not_the_default(name, option):
    diagnosis = replace(judge_errors([RECOVERED]), file=str(Path.cwd() / name))
    assert f"`diagnose {option}--errors`" in render_in_english(diagnosis)


def test_the_next_step_keeps_the_folder_of_a_file_that_is_elsewhere():
    file = str(Path(Path.cwd().anchor, "elsewhere", "experiment.toml"))
    assert file in render_in_english(replace(judge_errors([RECOVERED]), file=file)).partition("Next step")[2]


def test_the_next_step_keeps_the_folder_of_a_file_below_the_working_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    diagnosis = replace(judge_errors([RECOVERED]), file=str(tmp_path / "shop/experiment.toml"), is_errors_only=True)
    assert "`diagnose --experiment shop/experiment.toml --errors`" in render_in_english(diagnosis)


def test_a_pass_says_that_an_effect_could_not_be_made_to_fail():
    unexamined = (Fact.of("uninjectable", lines="`work.py:3`"),)
    diagnosis = replace(judge_errors([RECOVERED], is_high_only=True), unexamined=unexamined)
    assert "not tried: crashes, overlaps; an effect could not be made to fail" in render_in_english(diagnosis)


def test_a_pass_says_that_every_overlap_was_left_out():
    diagnosis = replace(judge_errors([RECOVERED], is_high_only=True), unexamined=(Fact("low_overlaps"),))
    assert "No high finding; tried: errors; not tried: crashes, overlaps" in render_in_english(diagnosis)


def test_a_story_calls_a_deletion_by_its_name():
    diagnosis = judge_errors([fail(2, ErrorOutcome.STUCK, missing=[BODY[2]])], is_high_only=True)
    removals = tuple(replace(effect, is_removal=True) for effect in BODY)

    assert "`work` writes to" in render_in_english(diagnosis)
    assert "`work` deletes rows from" in render_in_english(replace(diagnosis, request_effects=removals))


def test_a_cached_error_page_is_no_record_of_a_failure():
    page = call("redis", "SET errors:*", Action.CACHE, line=9, parts={FAILURE: "error"})
    evidence, usual = make_trial([update("orders", "n", 1, 2)], [page], Trial.WEB_ERROR, failure="HTTP 500")
    operations = [operation._replace(run=CALLBACK_RUN) for operation in evidence.observation.operations]
    evidence = replace(evidence, observation=replace(evidence.observation, operations=operations))

    assert judge_trial(evidence, usual).error.outcome is ErrorOutcome.FAILED


def test_a_high_finding_is_told_in_order_and_a_low_one_takes_a_line():
    timeout = fail(0, ErrorOutcome.REPEATED, fault=Fault.ANSWER_LOST, repeated=BODY[:1])
    diagnosis = judge_errors([make_low(REPEATED_MAIL), timeout], is_high_only=True, omitted_trials=9)
    text = render_in_english(diagnosis)
    assert "1 high finding; 1 low one does not count; 9 rare faults were left out" in text
    assert (
        "`work` calls `POST bank.test/charges` (work.py:1). That takes effect, but the answer never arrives. "
        "A retry follows. So `work` calls `POST bank.test/charges` again."
    ) in text
    assert "`work` · mail sent twice, work.py:3 · low, because the crash has to hit a fraction of a second" in text
    assert text.count("Remedy:") == 1


@pytest.mark.parametrize("is_high_only", [False, True])
def test_a_terminal_keeps_the_released_lines_of_a_finding_unless_the_option_is_given(is_high_only):
    view = write_body("web", *(f"sql table_{number}" for number in range(8)))
    unfinished = make_low(crash(view, 1, missing=view[1:]))
    text = render_in_english(judge_errors([RETRIED_CHARGE, unfinished], is_high_only=is_high_only))
    lines = ("After an error, a retry does", "· if this fails: ", "left unfinished in 1 crash", "· also: ")
    assert [line in text for line in lines] == [not is_high_only] * len(lines)


def test_a_view_with_two_gaps_has_two_findings_whatever_triggers_them():
    view = write_body("web", "sql events", SQL, PUBLISH)
    rows = crash_without_rerun(view)
    for gap, remedy in ((1, "one_transaction"), (2, "defer_to_outbox")):
        for position, fault in ((gap - 1, Fault.ANSWER_LOST), (gap, Fault.REFUSED)):
            error = fail(position, ErrorOutcome.HALF_DONE, body=view, fault=fault, missing=view[gap:])
            rows.append(change_harms(error, remedy=remedy))
    assert [len(finding.harms) for finding in rank_findings(judge_errors(rows))] == [3, 3]


def test_a_low_harm_does_not_join_two_high_findings():
    def get_stuck(gap, remedy):
        return change_harms(fail(gap, ErrorOutcome.STUCK, missing=BODY[gap:]), remedy=remedy)

    crashes = [
        make_low(change_harms(crash(BODY, gap, missing=BODY[gap:]), mechanism="one_transaction")) for gap in (1, 3)
    ]
    findings = rank_findings(judge_errors([get_stuck(1, "release_on_failure"), get_stuck(3, "mark_last"), *crashes]))

    assert len(rank_findings(judge_errors(crashes))) == 1
    assert sorted([harm.gap.where for harm in finding.harms] for finding in findings) == [
        ["work.py:2", "work.py:2"],
        ["work.py:4", "work.py:4"],
    ]


def test_a_task_that_is_stuck_between_its_commit_and_its_publication_needs_an_outbox():
    mark = update("reminders", "sent", 0, 5)
    evidence, usual = make_trial([mark, call("publish", "send", line=2)], [mark], Trial.TASK_ERROR, failure="OSError")
    assert list_remedies(judge_trial(replace(evidence, rerun=evidence.observation), usual)) == ["outbox"]


def test_a_swallowed_error_comes_before_a_task_that_fails_visibly_and_can_be_run_again():
    half_done = fail(1, ErrorOutcome.HALF_DONE, missing=BODY[1:], failure="OSError")
    visible = change_harms(half_done, harmed_task="work", effects=[0], takes="outside_call", leaves="loss")
    silent = rate(SWALLOWED, ("outside_call", "loss"))
    findings = rank_findings(judge_errors([visible, silent]))
    assert [finding.main_harm.kind for finding in findings] == [HarmKind.SWALLOWED, HarmKind.HALF_DONE]


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (("outside_call", "loss"), ("long_crash", "repeat")),  # the commoner fault
        (("long_crash", "loss"), ("outage", "repeat")),
        (("batch_crash", "repeat"), ("long_crash", "loss")),
        (("outside_call", "payment"), ("outside_call", "repeat")),  # then the worse damage
        (("batch_crash", "repeat"), ("batch_crash", "loss")),
        (("brief_crash", "payment"), ("outside_call", "seen")),  # but high before low
    ],
)
def test_the_ratings_give_the_order_of_the_findings(first, second):
    for ratings in ((first, second), (second, first)):
        rows = list(map(rate, (CRASHED_CHARGE, REPEATED_MAIL), ratings, strict=False))
        assert [finding.rating for finding in rank_findings(judge_errors(rows))] == [first, second]


def test_what_was_demonstrated_precedes_a_commoner_risk_or_doubt():
    common = Rating(Occasion.NO_FAULT, Damage.LOSS)
    rows = [replace(UNDECIDED, doubt_rating=common), change_harms(REPEATED_MAIL, takes="outage", leaves="repeat")]
    findings = rank_findings(judge_errors(rows, risks=(replace(EARLY, rating=common),)))
    assert [finding.state.value for finding in findings] == ["demonstrated", "undecided", "not_seen"]


@pytest.mark.parametrize(("interval", "severity"), [(60, "low"), (3600, "high"), (None, "high")])
def test_an_unexamined_periodic_task_keeps_early_acknowledgement_high_unless_it_is_frequent(interval, severity):
    deployment = Deployment([worker(intervals={"sweep": interval})], Expected(5.0), append_only=True)
    risk = replace(EARLY, tasks=("work", "sweep"))
    assert rate_risk(risk, deployment, make_usual(time_run(0.01))).severity == severity


@pytest.mark.parametrize("intervals", [{}, {"sweep": 3600}])
def test_lost_work_points_to_a_periodic_task_that_may_recover_it_later(intervals):
    deployment = Deployment([worker(intervals=intervals)], Expected(5.0), append_only=True)
    diagnosis = judge_errors([crash(BODY, 1, missing=BODY[1:])], is_high_only=True)
    text = render_in_english(add_usual_effects(diagnosis, make_usual(time_run(0.01)), deployment, has_errors=True))
    assert ("`sweep`" in text) is ("If a periodic task already" in text) is bool(intervals)


def test_a_swallowed_write_after_a_call_is_to_be_retried():
    row = judge_trial(*make_trial([LAST, update("hooks", "state", 0, 5)], [LAST], Trial.TASK_ERROR))
    assert list_remedies(row) == ["retry_write"]


@pytest.mark.parametrize(("leaves", "severity"), [("recorded", "low"), ("loss", "high")])
def test_the_early_acknowledgement_of_a_long_task_is_low_if_every_kill_was_made_up_for(leaves, severity):
    deployment = Deployment([], Expected(5.0), append_only=True)
    finished = judge_differences(REPEATED_MAIL.point, [])
    lost = change_harms(crash(BODY, 1, missing=BODY[1:]), takes="long_crash", leaves=leaves)
    rows = [finished, REPEATED_MAIL, lost]
    rating = rate_risk(replace(EARLY, tasks=("work",)), deployment, make_usual(time_run(2.0)), rows)
    assert rating.severity == severity


@pytest.mark.parametrize(
    ("seconds", "column", "remedy"),
    [(2.0, "state", "resume_claim"), (2.0, "total", "one_transaction"), (0.01, "state", "one_transaction")],
)
def test_a_long_job_with_a_claim_is_not_told_to_hold_a_transaction(seconds, column, remedy):
    claim = update("jobs", "state", 0, 5)
    last = update("jobs", column, 5, 9, line=2)
    evidence, _usual = make_trial([claim, last], [claim])
    assert list_remedies(judge_trial(evidence, make_usual(time_run(claim, seconds, last)))) == [remedy]


def test_all_that_a_lock_without_an_expiry_stops_is_one_finding():
    lock = call("redis", "SET lock", Action.SET)
    tick = NextTick("work", 60, (StaleLock("lock", 0, lock.where),))
    fields = {"failure": "OSError", "next_tick": tick, "later_failure": "no mail"}
    row = judge_trial(*make_trial([lock, MAIL], [lock], Trial.TASK_ERROR, **fields))
    diagnosis = judge_errors([row], is_high_only=True)

    assert [len(finding.harms) for finding in rank_findings(diagnosis)] == [3]
    assert "until someone deletes it" in render_in_english(diagnosis)


@pytest.mark.parametrize(("is_altered", "code"), [(True, Exit.INCONCLUSIVE), (False, Exit.MET)])
def test_failed_work_that_another_run_finishes_with_other_content_is_undecided(is_altered, code):
    evidence, usual = make_trial([MAIL], [MAIL], Trial.TASK_ERROR, failure="OSError")
    altered = [EffectDifference(Deviation.ALTERED, "work", MAIL.kind, MAIL.target, MAIL.where)] if is_altered else []
    effects = [OwnedEffect(RELAY, call("publish", "work")), OwnedEffect("work", MAIL)]
    analysis = replace(analyze(evidence, ERROR_POLICY, usual), differences=altered, effects=effects)
    row = make_row(ERROR_POLICY.decide(analysis), evidence, usual)

    diagnosis = judge_errors([replace(row, needs_result=True)])
    assert choose_exit_code(diagnosis) is code
    assert ("rehízo el trabajo con otros valores" in flatten(diagnosis)) is is_altered
    assert choose_exit_code(judge_errors([row])) is Exit.MET  # as an earlier release stored it


def test_a_finding_about_bookkeeping_offers_to_ignore_it():
    for repeated, is_offered in ((BODY[1], True), (BODY[2], False)):
        diagnosis = judge_errors([crash(BODY, 3, repeated=[repeated])], bookkeeping=(SQL,))
        assert (f'ignore_effects = ["{SQL}"]' in flatten(diagnosis)) is is_offered


@pytest.mark.parametrize(("early_ack", "label"), [(Occasion.BRIEF_CRASH, ""), (Occasion.LONG_CRASH, "Partly fixed")])
def test_a_finding_with_two_risks_is_partly_fixed_only_if_one_of_them_became_low(early_ack, label):
    def diagnose(occasion):
        killed_child = replace(EARLY, diagnosis=Diagnosis.KILLED_CHILD, rating=Rating(Occasion.LONG_CRASH))
        return judge_errors([RECOVERED], risks=(replace(EARLY, rating=Rating(occasion)), killed_child))

    text = render_in_english(diagnose(Occasion.BRIEF_CRASH), diagnose(early_ack))
    assert re.findall(r"Partly \w+", text) == label.splitlines()


def test_a_finding_that_became_high_is_not_partly_fixed():
    timeout = fail(0, ErrorOutcome.REPEATED, fault=Fault.ANSWER_LOST, repeated=BODY[:1])
    rows = [change_harms(row, harmed_task="work", effects=[0]) for row in (timeout, RETRIED_CHARGE)]
    before = judge_errors(list(map(make_low, rows)))
    assert "Partly fixed" not in render_in_english(judge_errors([timeout, RECOVERED]), before)


def test_an_expired_mark_and_a_lost_answer_are_two_findings_and_neither_table_covers_the_other():
    timeout = fail(0, ErrorOutcome.REPEATED, fault=Fault.ANSWER_LOST, repeated=BODY[:1])
    rows = [timeout, change_harms(RETRIED_CHARGE, remedy="outlast_wait")]
    findings = rank_findings(judge_errors(rows))
    assert sorted(finding.main_harm.has_expired_mark for finding in findings) == [False, True]

    for accepted, other in (findings, reversed(findings)):
        tables = [replace(offer, errors=("*",), reason="rare") for offer in accepted.offers]
        assert [finding.harms for finding in rank_findings(judge_errors(rows, *tables))] == [other.harms]


@pytest.mark.parametrize(
    ("outcome", "harm"),
    [(ErrorOutcome.REPEATED, {"repeated": BODY[:1]}), (ErrorOutcome.HALF_DONE, {"missing": BODY[1:]})],
)
def test_a_table_for_a_lost_answer_does_not_cover_the_same_harm_after_a_refusal(outcome, harm):
    timeout, refusal = (fail(0, outcome, fault=fault, **harm) for fault in (Fault.ANSWER_LOST, Fault.REFUSED))
    (finding,) = rank_findings(judge_errors([timeout]))
    assert choose_exit_code(judge_errors([timeout], *finding.offers)) is Exit.MET
    assert choose_exit_code(judge_errors([timeout, refusal], *finding.offers)) is Exit.NOT_MET


def test_a_finding_names_every_line_that_repeats_its_mail():
    body = write_body("work", "mail smtp:25", "mail smtp:25", SQL)
    diagnosis = replace(judge_errors([crash(body, 2, repeated=body[:2])]), is_high_only=True)
    assert "It affects these lines: work.py:1, work.py:2." in render_in_english(diagnosis)


MAIL = call("mail", "", line=5)
MARK = call("redis", "SET mark:*", Action.SET, line=6, expiry=60.0)
OTHER_MARK = call("redis", "SET other:*", Action.SET, line=7, expiry=600.0)
RELEASE = call("redis", "EVALSHA", Action.REMOVE, line=7)._replace(item=MARK.item)


@pytest.mark.parametrize("trial", [Trial.CHILD_KILL, Trial.TASK_ERROR])
@pytest.mark.parametrize(
    ("effects", "is_blamed"),
    [
        ([MAIL, MARK], True),
        ([MARK, MAIL], True),
        ([MAIL, MARK._replace(action=Action.CACHE)], True),
        ([MARK._replace(action=Action.CACHE), MAIL], False),  # it fills a cache
        ([MARK, MAIL, RELEASE], False),  # it is a lock
        ([MARK, MAIL, OTHER_MARK], False),  # it marks earlier work
    ],
)
def test_only_an_effects_own_mark_is_blamed_for_expiring(trial, effects, is_blamed):
    last = call("http", "POST done", line=9)
    expired_keys = [ExpiredKey("mark:*", 60, 180)]
    row = judge_trial(*make_trial([*effects, last], [*effects, *effects, last], trial, expired_keys=expired_keys))
    assert any(finding.remedy.value == "outlast_wait" for finding in row.findings) == is_blamed
    assert row.outcome == "effect_twice"


def test_a_table_covers_only_its_own_error_and_the_lasting_form_of_a_single_one():
    faults = (Fault.REFUSED, Fault.UNAVAILABLE, Fault.CUT)
    rows = [fail(3, ErrorOutcome.SWALLOWED, fault=fault, missing=[BODY[3]]) for fault in faults]
    rows += [replace(row, point=replace(row.point, is_permanent=True)) for row in rows]

    for accepted in rows:
        (finding,) = rank_findings(judge_errors([accepted]))
        covered = {row.point for row in rows if choose_exit_code(judge_errors([row], *finding.offers)) is Exit.MET}
        assert covered == {accepted.point, replace(accepted.point, is_permanent=True)}


@pytest.mark.parametrize("is_batch", [False, True])
def test_the_next_item_of_a_batch_is_not_called_a_retry_of_other_errors(is_batch):
    refusal = fail(3, ErrorOutcome.FAILED, exception="ConnectionError")
    point = replace(refusal.point, effect=replace(refusal.point.effect, is_first_of_batch=is_batch))
    lasting = replace(point, fault=Fault.UNAVAILABLE, is_permanent=True)
    text = render_in_english(judge_errors([replace(refusal, point=point), replace(refusal, point=lasting)]))
    assert ("it retries other errors" in text) != is_batch


LAST = call("http", "POST done", line=9)


def list_remedies(row):
    return [finding.remedy.value for finding in row.findings]


@pytest.mark.parametrize("trial", [Trial.CHILD_KILL, Trial.TASK_ERROR])
@pytest.mark.parametrize(
    ("item", "sent", "is_blamed"),
    [
        (MAIL, 5, True),
        (MAIL, 4, False),  # only the one in doubt
        (call("http", "POST hooks"), 6, True),
        (call("http", "POST bank/charges"), 6, False),
    ],
)
def test_a_batch_is_blamed_if_it_repeats_more_than_the_item_in_doubt(trial, item, sent, is_blamed):
    row = judge_trial(*make_trial([*[item] * 3, LAST], [*[item] * sent, LAST], trial))
    assert row.outcome == "effect_twice"
    assert ("mark_each_item" in list_remedies(row)) == is_blamed


@pytest.mark.parametrize(("fault", "remedy"), [(Fault.REFUSED, "mark_each_item"), (Fault.ANSWER_LOST, "choose_mail")])
def test_an_item_that_was_refused_is_not_in_doubt(fault, remedy):
    evidence, usual = make_trial([MAIL] * 2, [MAIL] * 3, Trial.TASK_ERROR)
    point = replace(evidence.point, effect=replace(evidence.point.effect, occurrence=2), fault=fault)
    row = judge_trial(replace(evidence, crash=replace(evidence.crash, point=point)), usual)
    assert list_remedies(row) == [remedy]


def test_a_restarted_batch_leads_its_finding_and_a_table_for_one_item_does_not_cover_it():
    usual = [MAIL, MAIL, MAIL, LAST]
    item = judge_trial(*make_trial(usual, [MAIL, *usual], Trial.TASK_ERROR))
    batch = judge_trial(*make_trial(usual, [MAIL, MAIL, *usual], Trial.TASK_ERROR))
    (finding,) = rank_findings(judge_errors([item]))
    assert choose_exit_code(judge_errors([item], *finding.offers)) is Exit.MET
    assert choose_exit_code(judge_errors([batch], *finding.offers)) is Exit.NOT_MET
    text = render_in_english(replace(judge_errors([item, batch]), is_high_only=True))
    assert "starts its batch again, and sends the mail (tasks.py:5) 5 times instead of 3" in text
    assert "Remedy: Mark each item" in text


def test_a_story_names_the_pass_of_a_loop_that_its_fault_hit():
    third = replace(CRASHED_CHARGE.point.effect, occurrence=3)
    row = replace(CRASHED_CHARGE, point=replace(CRASHED_CHARGE.point, effect=third))
    assert "(work.py:2) in pass 3 of its loop." in render_in_english(replace(judge_errors([row]), is_high_only=True))


def test_a_call_that_was_answered_with_an_error_is_not_said_to_be_never_made():
    row = fail(3, ErrorOutcome.SWALLOWED, fault=Fault.UNAVAILABLE, missing=[BODY[3]])
    assert "So that call never takes effect." in render_in_english(replace(judge_errors([row]), is_high_only=True))


def lose_mail_answer(usual_effects, effects, **fields):
    evidence, usual = make_trial(usual_effects, effects, Trial.TASK_ERROR, **fields)
    failed = NextEffect(MAIL.kind, MAIL.target, MAIL.where, MAIL.site)
    point = replace(evidence.point, effect=failed, fault=Fault.ANSWER_LOST)
    return judge_trial(replace(evidence, crash=replace(evidence.crash, point=point)), usual)


@pytest.mark.parametrize(
    ("later", "remedy"), [([LAST], "separate_mail"), ([update("orders", "sent", 0, 5, line=8)], "choose_mail")]
)
def test_a_mail_in_doubt_has_one_remedy_whether_the_task_retries_or_gives_up(later, remedy):
    assert list_remedies(lose_mail_answer([MAIL, *later], [MAIL, MAIL, *later])) == [remedy]
    assert list_remedies(lose_mail_answer([MAIL, *later], [MAIL], failure="TimeoutError")) == [remedy]


def test_the_marks_of_parallel_tasks_are_no_further_work_of_one():
    marks = [update("orders", "sent", 0, 5, line=8), update("orders", "sent", 0, 5, line=8)]
    assert list_remedies(lose_mail_answer([MAIL, MAIL, *marks], [MAIL, MAIL, MAIL, *marks])) == ["choose_mail"]


def test_a_retry_is_narrowed_only_if_nothing_follows_its_mail():
    assert list_remedies(lose_mail_answer([MAIL], [MAIL, MAIL])) == ["narrow_retry"]


def test_a_retry_that_cannot_be_published_is_told_with_its_error():
    result = {"failure": "Reject: a1", "failed_handler": "work.py:9", "exception": "once.AlreadyQueued"}
    half_done = fail(2, ErrorOutcome.HALF_DONE, missing=BODY[2:], **result)
    text = render_in_english(judge_errors([half_done]))
    assert "The code asks for a retry (work.py:9), but publishing it raises `once.AlreadyQueued`." in text


def test_a_report_opens_with_what_was_fixed_and_what_is_new():
    text = render_in_english(judge_errors([RECOVERED, SWALLOWED]), before=judge_errors([RETRIED_CHARGE]))
    assert "✓ Fixed: a retry repeats an effect: `work` · http POST bank.test/charges" in text
    assert "✕ New: 1. an error is swallowed: `work` What can go" in text
    timeout = fail(0, ErrorOutcome.REPEATED, fault=Fault.ANSWER_LOST, repeated=BODY[:1])
    before = judge_errors([timeout, RETRIED_CHARGE])
    assert "Partly fixed: " in render_in_english(judge_errors([timeout, RECOVERED]), before)
    assert "New: " in render_in_english(judge_errors([SWALLOWED]), judge_errors([RECOVERED], omitted_trials=1))
    lowered = judge_errors([make_low(REPEATED_MAIL)])
    assert "No longer high: " in render_in_english(lowered, judge_errors([REPEATED_MAIL]))


@pytest.mark.parametrize(
    "diagnosis",
    [
        judge_errors([RETRIED_CHARGE], ERROR_TABLE),
        judge_errors([UNDECIDED]),
        judge_errors([RECOVERED], notes=(Fact("interrupted"),)),
        judge_errors([RECOVERED], unexamined=(Fact.of("ignored_effects", effects="http"),)),
        judge_errors([REPEATED_MAIL]),  # no error was injected
        judge_errors([SWALLOWED], is_high_only=True, omitted_trials=1),
    ],
)
def test_what_was_accepted_ignored_or_not_decided_is_not_called_fixed(diagnosis):
    assert "Fixed" not in render_in_english(diagnosis, before=judge_errors([RETRIED_CHARGE]))


def test_a_finding_that_comes_back_is_new_after_other_changes_too():
    ignoring = judge_errors([RETRIED_CHARGE], unexamined=(Fact.of("ignored_effects", effects="redis"),))
    assert "New: 1." in render_in_english(ignoring, before=judge_errors([RECOVERED]))
    brief = replace(EARLY, rating=Rating(Occasion.BRIEF_CRASH))
    assert "New: 1." in render_in_english(judge_errors([], risks=(EARLY,)), before=judge_errors([], risks=(brief,)))
    losses = [fail(gap, ErrorOutcome.HALF_DONE, missing=BODY[gap:]) for gap in (1, 2)]
    assert "Partly new: 1." in render_in_english(judge_errors(losses), before=judge_errors(losses[:1]))


@pytest.mark.parametrize(
    ("gaps", "is_error", "line"),
    [
        ((1,), False, 3),
        ((1, 2), True, 3),
        ((1,), True, 2),  # only the message's own error stops the work
    ],
)
def test_the_source_points_at_the_work_rather_than_at_a_progress_message(gaps, is_error, line):
    body = write_body("work", SQL, "redis PUBLISH progress", "sql reports")
    errors = [fail(gap, ErrorOutcome.HALF_DONE, body=body, missing=body[gap:]) for gap in gaps]
    rows = errors if is_error else [crash(body, gap, missing=body[gap:]) for gap in gaps]
    sources = tuple(SourceExcerpt(effect.where, 1, ("claim()", "progress()", "save()")) for effect in body)
    diagnosis = judge_errors(rows, bookkeeping=("redis PUBLISH progress",), sources=sources)
    assert f"> {line} |" in flatten(replace(diagnosis, request_effects=tuple(body)))


@pytest.mark.parametrize(("is_in_receiver", "remedy"), [(False, "surface_error"), (True, "move_out_of_receiver")])
def test_a_signal_receiver_is_not_told_to_raise(is_in_receiver, remedy):
    row = judge_trial(*make_trial([call("mail", "", is_in_receiver=is_in_receiver)], [], Trial.TASK_ERROR))
    assert [finding.remedy.value for finding in row.findings] == [remedy]


def test_an_undecided_finding_and_a_risk_without_a_proof_give_their_accept_command():
    child = EffectDifference(Deviation.UNSEEN, "work", EffectKind.PROCESS, "ffmpeg", "work.py:9")
    assert "`accept 1 --reason" in flatten(judge_errors([judge_differences(REPEATED_MAIL.point, [child])]))
    text = flatten(replace(judge_errors([], risks=(EARLY,)), is_proved=False))
    assert "`accept 1 --reason" in text
    assert "`--prove --severity high`" in text


def test_an_undecided_effect_is_to_be_checked_in_the_data():
    altered = EffectDifference(Deviation.ALTERED, "work", EffectKind.HTTP, "POST sms", "work.py:9")
    assert "Remedy: Look in your data" in render_in_english(judge_errors([replace(UNDECIDED, effects=(altered,))]))


def test_a_risk_is_not_new_only_because_a_proof_failed_to_time_it():
    timed = replace(EARLY, rating=Rating(Occasion.BRIEF_CRASH, Damage.LOSS))
    failed = judge_errors([], risks=(EARLY,), notes=(Fact("request_failed"),))
    assert "New" not in render_in_english(failed, judge_errors([RECOVERED], risks=(timed,)))


def test_a_view_that_is_no_longer_examined_is_not_called_fixed():
    view = write_body("web", SQL, PUBLISH)
    before = judge_errors([fail(1, ErrorOutcome.HALF_DONE, body=view, missing=view[1:])])
    assert "Fixed" not in render_in_english(judge_errors([RECOVERED], unexamined=(Fact("no_web_errors"),)), before)


@pytest.mark.parametrize(
    ("effects", "tried_positions", "is_fixed"),
    [
        ([SQL, SQL], [0], False),  # the other write to the same table
        ([SQL, SQL], [1], True),
        ([PUBLISH, SQL, SQL], [1], False),  # an edit moved the other write to the harm's line
        ([PUBLISH, SQL, SQL], [2], True),
        ([SQL, SQL, SQL], [0, 1], False),  # it may be any of them now
        ([SQL, SQL, SQL], [0, 1, 2], True),
    ],
)
def test_a_rare_fault_is_fixed_only_if_it_was_tried_at_its_own_write(effects, tried_positions, is_fixed):
    old_body = write_body("work", SQL, SQL)
    half_done = rate(fail(1, ErrorOutcome.HALF_DONE, body=old_body, missing=old_body[1:]), ("brief_crash", "loss"))
    before = replace(judge_errors([half_done]), request_effects=tuple(old_body))
    body = write_body("work", *effects)
    rows = [fail(position, ErrorOutcome.RECOVERED, body=body) for position in tried_positions]
    after = replace(judge_errors(rows, is_high_only=True, omitted_trials=1), request_effects=tuple(body))
    assert ("Fixed" in render_in_english(after, before)) is is_fixed


def test_an_effect_that_has_vanished_is_named_instead_of_being_called_fixed():
    idle = replace(judge_errors([RECOVERED]), request_effects=tuple(BODY[:2]))
    text = render_in_english(idle, judge_errors([SWALLOWED]))
    assert "http POST stats.test/ping, mail" in text.partition("No longer happens in any request: ")[2]
    assert "Fixed" not in text
    assert "No longer happens in any request" in render_in_english(idle, judge_errors([RECOVERED]))


def test_the_headline_says_if_errors_or_the_whole_proof_were_left_out():
    diagnosis = replace(judge_errors([], is_high_only=True), with_errors=False)
    assert "No high finding; not tried: crashes, errors" in render_in_english(diagnosis)
    assert "only the settings" in render_in_english(replace(diagnosis, is_proved=False))


def test_a_crash_is_told_in_order():
    story = "`work` sends the mail (work.py:3). The worker dies before `work` calls `POST stats.test/ping` (work.py:4)."
    assert story in render_in_english(judge_errors([REPEATED_MAIL]))


def test_a_proof_that_left_trials_out_cannot_be_replayed_for_every_severity():
    with pytest.raises(NeedsNewTrials):
        choose_severity(judge_errors([RECOVERED], is_high_only=True, omitted_trials=1), Severity.LOW)


@pytest.mark.parametrize("name", list_recordings())
def test_the_findings_the_exit_code_and_junit_agree(tmp_path, name):
    recording = load_recording(name, tmp_path)
    system = read_system(recording.folder / "experiment.toml", {}.get)
    report = replay_proof(choose_severity(recording.report, Severity.HIGH), recording.proof, system)
    history.write_report(tmp_path, report)
    report = history.read_report(tmp_path)

    high = [finding for finding in rank_findings(report) if finding.severity is Severity.HIGH]
    is_red = any({harm.kind for harm in finding.worst_harms} != {HarmKind.UNDECIDED} for finding in high)
    assert (choose_exit_code(report) is Exit.NOT_MET) is is_red
    assert (choose_exit_code(report) is Exit.MET) is (not high)
    assert (ET.fromstring(render_junit(report)).get("failures") != "0") is is_red  # noqa: S314
    assert render_in_english(report).count("Remedy:") == len(high)


def test_a_rollback_after_a_publication_is_told_at_its_commit():
    body = write_body("work", PUBLISH, SQL)
    half_done = fail(1, ErrorOutcome.HALF_DONE, body=body, missing=body[1:])
    row = change_harms(half_done, effects=[0], harmed_task="work", takes="outage", leaves="early_publication")
    assert "At the commit of the transaction in which `work` writes" in render_in_english(judge_errors([row]))


@pytest.mark.parametrize(("is_closed", "remedies"), [(False, []), (True, ["redo_in_sweeper"])])
def test_a_visible_failure_is_harm_once_a_sweeper_calls_its_work_done(is_closed, remedies):
    evidence, usual = make_trial([MAIL], [], Trial.TASK_ERROR, failure="OSError")
    analysis = replace(analyze(evidence, ERROR_POLICY, usual), is_closed_by_sweeper=is_closed)
    assert [harm.remedy.value for harm in ERROR_POLICY.decide(analysis).harms] == remedies


@pytest.mark.parametrize("trial", [Trial.CHILD_KILL, Trial.TASK_ERROR])
@pytest.mark.parametrize(
    ("usual", "seen", "is_undecided"),
    [
        ("mail mark call", "mail mark call", True),  # only the key may have prevented a second mail
        ("mark call", "mark", True),  # it may have turned the second run away
        ("mark call", "mark mark call", False),  # the second run did all the work
        ("mail mark call", "mail mark mail mark call", False),  # the repeat is certain
    ],
)
def test_a_result_is_undecided_only_if_it_may_depend_on_a_kept_key(trial, usual, seen, is_undecided):
    effects = {"mail": MAIL, "mark": MARK, "call": call("http", "POST done", line=9)}
    usual, seen = ([effects[name] for name in names.split()] for names in (usual, seen))
    row = judge_trial(*make_trial(usual, seen, trial, kept_keys=[ExpiredKey("mark:*", 60, 180)]))
    assert row.is_undecided == bool(row.kept_keys) == is_undecided


@pytest.mark.parametrize("has_unsafe_agent", [False, True])
def test_the_page_shows_keys_as_code_and_blames_only_an_old_agent(has_unsafe_agent):
    keys = {"kept_keys": [ExpiredKey("mark:*", 60, 180)], "expired_keys": [ExpiredKey("<lock>", 60, 180)]}
    trials = (Trial.CHILD_KILL, Trial.TASK_ERROR)
    rows = [judge_trial(*make_trial([MAIL, MARK], [MAIL, MARK], trial, **keys)) for trial in trials]
    page = render.render_page(judge_errors(rows, has_unsafe_agent=has_unsafe_agent), None)
    assert "<code>mark:*</code>" in page
    assert "<code>&lt;lock&gt;</code>" in page
    assert not re.findall(".{0,80}`(?:mark|&lt;lock)", page)
    assert ("Actualice" in page.partition("Claves de Redis")[2].partition("</section>")[0]) == has_unsafe_agent
