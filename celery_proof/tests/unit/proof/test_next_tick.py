"""A fault of a periodic task is judged together with the next tick."""

from dataclasses import replace

import pytest

from celery_accounting.effects.digests import NULL
from celery_accounting.effects.record import Operation
from celery_accounting.faults import Fault
from celery_proof.proof.compare.baseline import Baseline
from celery_proof.proof.judge.continuation import Remainder, choose_claim_wait, find_dated_claim, measure_claims
from celery_proof.proof.judge.verdict import CRASH_POLICY, analyze, judge_trial
from celery_proof.proof.model.points import NextEffect
from celery_proof.proof.model.row import NextTick, StaleLock
from celery_proof.proof.wording import list_main_differences
from celery_proof.tests.support.trials import TASK, call, change_rows, insert, make_trial, update
from experimento.causes.trials import Trial

MAIL = call("mail", "smtp", line=1)
MARK = update("reminders", "is_sent", 0, 1, line=2)
PING = call("http", "POST monitor.test/ping", line=3)
BATCH = call("http", "POST crm.test/batch", line=4, content=["rows", "7"])
EMPTY_BATCH = BATCH._replace(content=["rows"], item="empty")


def judge_ticks(usual_effects, idle_effects, effects, trial=Trial.CHILD_KILL, locks=(), **fields):
    evidence, usual = make_trial(usual_effects, effects, trial, next_tick=NextTick(TASK, 300, locks), **fields)
    idle, _usual = make_trial(usual_effects, idle_effects)
    evidence = replace(evidence, observation=replace(evidence.observation, next_ticks=1))
    return judge_trial(evidence, replace(usual, idle_tick=Baseline(idle.observation, frozenset())))


@pytest.mark.parametrize("trial", [Trial.CHILD_KILL, Trial.TASK_ERROR])
@pytest.mark.parametrize(
    ("usual", "idle", "effects", "outcome"),
    [
        ([MAIL, MARK], [], [MAIL, MARK], "once"),
        ([MAIL, MARK], [], [MAIL, MAIL, MARK], "effect_twice"),
        ([MARK, MAIL], [], [MARK], "lost"),
        ([PING, MARK], [PING], [PING, PING, MARK], "once"),  # every tick pings
        ([MAIL], [MAIL], [MAIL, MAIL, MAIL], "effect_twice"),  # two ticks explain only two digests
        ([MAIL] * 3, [MAIL] * 3, [MAIL] * 5, "lost"),  # one recipient never gets today's digest
        ([MAIL] * 3, [MAIL] * 3, [MAIL] * 6, "once"),
        ([PING] * 3, [PING] * 3, [PING] * 5, "once"),
        ([BATCH, MARK], [EMPTY_BATCH], [BATCH, MARK, EMPTY_BATCH], "once"),
        ([BATCH, MARK], [EMPTY_BATCH], [BATCH, BATCH, MARK], "effect_twice"),  # the same line, but with work
    ],
)
def test_two_ticks_owe_the_work_once_and_may_each_do_their_routine(usual, idle, effects, outcome, trial):
    assert judge_ticks(usual, idle, effects, trial).outcome == outcome


@pytest.mark.parametrize(("expiry", "causes"), [(600, []), (86_400, ["stale_lock"]), (0, ["stale_lock"])])
def test_a_lock_is_harm_only_if_it_outlasts_a_few_ticks(expiry, causes):
    row = judge_ticks([MARK], [], [MARK], locks=(StaleLock("lock", expiry, "tasks.py:1"),))
    assert [finding.diagnosis.value for finding in row.findings] == causes


@pytest.mark.parametrize(("expiry", "damage"), [(60, "delay"), (86_400, "loss"), (0, "loss")])
def test_a_stale_lock_that_soon_expires_only_delays_the_work(expiry, damage):
    tick = NextTick(TASK, 5, (StaleLock("lock", expiry, "tasks.py:1"),))
    (harm,) = judge_trial(*make_trial([MARK], [MARK], next_tick=tick)).diagnoses
    assert harm["leaves"] == damage


def test_a_lock_that_never_expires_is_the_one_cause_of_the_work_that_a_crash_left():
    row = judge_ticks([MARK], [], [], locks=(StaleLock("lock", 0, "tasks.py:1"),))
    assert row.outcome == "lost"
    assert [finding.diagnosis.value for finding in row.findings] == ["stale_lock"]


def test_a_lost_mail_is_named_before_a_doubled_log():
    logs = [insert("entries", key, line=5) for key in "ab"]
    row = judge_ticks([logs[0], MARK, MAIL], [], [*logs, MARK], Trial.TASK_ERROR)
    assert list_main_differences(row) == ["falta correo, tasks.py:1", "escritura en entries dos veces, tasks.py:5"]


def test_work_is_not_stuck_if_its_failure_is_stored_where_another_task_stores_success():
    failed = update("outgoing", "state", 0, 9, line=6)
    evidence, usual = make_trial([MARK, MAIL], [MARK, failed], Trial.TASK_ERROR, next_tick=NextTick(TASK, 300))
    evidence = replace(evidence, fault_log=[evidence.fault_log[0]._replace(process="p", number=1)])
    sent = Operation("p", 3, 0, True, [update("outgoing", "state", 0, 5, line=7)], "child", "child")
    first = usual.last.observation
    with_child = replace(first, operations=[*first.operations, sent], own_tasks={TASK: TASK, "child": "child"})

    assert judge_trial(evidence, usual).error.outcome == "stuck"
    usual = replace(usual, baselines=[Baseline(with_child, frozenset())] * 2, recorded_tasks={TASK, "child"})
    assert judge_trial(evidence, usual).error.outcome == "recorded"


@pytest.mark.parametrize(("column", "outcome"), [("scheduled_time", "undecided"), ("state", "recorded")])
def test_a_mail_whose_answer_was_lost_may_be_repeated_at_a_stored_time(column, outcome):
    effects = [MAIL, update("reminders", column, 0, 9, line=6)]
    evidence, usual = make_trial([MAIL, MARK], effects, Trial.TASK_ERROR, next_tick=NextTick(TASK, 300))
    failed = NextEffect(MAIL.kind, MAIL.target, MAIL.where, MAIL.site)
    crash = replace(evidence.crash, point=replace(evidence.point, effect=failed, fault=Fault.ANSWER_LOST))
    evidence = replace(evidence, crash=crash, fault_log=[evidence.fault_log[0]._replace(process="p", number=1)])
    assert judge_trial(evidence, usual).error.outcome == outcome


def stamp(effect, column, **leases):
    """Let an update also store the present time."""
    (row,) = effect.changes
    return effect._replace(changes=[row._replace(after={**row.after, column: ()}, leases=leases)])


CLAIM = update("sync", "state", 0, 5, line=7)
RELEASE = stamp(update("sync", "state", 5, 9, line=8), "updated_at")


@pytest.mark.parametrize("trial", [Trial.CHILD_KILL, Trial.TASK_ERROR])
@pytest.mark.parametrize(
    ("claim", "is_in_idle_tick", "later_failure", "outcome"),
    [
        (stamp(CLAIM, "started_at"), False, "", "unknown"),
        (stamp(CLAIM, "updated_at"), False, "", "lost"),  # every write of the row renews it
        (stamp(CLAIM, "updated_at"), True, "", "unknown"),
        (stamp(CLAIM, "updated_at"), False, "no mail", "unknown"),
        (CLAIM, True, "", "lost"),  # nothing tells its age
    ],
)
def test_a_dated_claim_may_lapse_before_the_real_tick(claim, is_in_idle_tick, later_failure, outcome, trial):
    idle = [claim, RELEASE] if is_in_idle_tick else []
    on_own_row = claim._replace(changes=[claim.changes[0]._replace(row="own")])
    row = judge_ticks([claim, MAIL, RELEASE], idle, [on_own_row], trial, later_failure=later_failure)
    assert row.outcome == outcome


def test_any_time_may_date_a_claim_on_a_row_that_all_requests_share():
    claim = stamp(CLAIM, "updated_at")
    assert judge_ticks([claim, MAIL, RELEASE], [], [claim]).outcome == "unknown"


@pytest.mark.parametrize(("lease", "is_blamed"), [(60, False), (86_400, True)])
def test_a_lease_breaks_later_requests_only_if_it_outlasts_the_interval(lease, is_blamed):
    claim = stamp(CLAIM, "until", until=lease)
    row = judge_ticks([claim, MAIL, RELEASE], [], [claim], later_failure="no mail")
    assert any(finding.diagnosis.value == "breaks_later_requests" for finding in row.findings) is is_blamed


@pytest.mark.parametrize(
    ("claim", "interval", "wait"),
    [
        (stamp(CLAIM, "since"), 300, 300),
        (stamp(CLAIM, "until", until=20), 300, 20),
        (stamp(CLAIM, "since"), 86_400, 0),
        (CLAIM, 300, 0),
    ],
)
def test_a_blocked_proof_waits_one_short_interval_for_a_dated_claim(claim, interval, wait):
    evidence, usual = make_trial([claim, MAIL, RELEASE], [claim], next_tick=NextTick(TASK, interval))
    assert choose_claim_wait(analyze(evidence, CRASH_POLICY, usual)) == wait
    predicted = find_dated_claim(usual, interval)
    assert (predicted.seconds if predicted else 0) == wait


def test_a_dated_claim_lasts_until_the_last_of_two_equal_releases():
    _evidence, usual = make_trial([stamp(CLAIM, "since"), RELEASE, MAIL, RELEASE, PING], [])
    assert find_dated_claim(usual, 60).held_sites == {MAIL.site, RELEASE.site}


def test_a_time_that_the_release_clears_is_a_dated_claim_by_itself():
    take = change_rows("leases", ("digest", {"started_at": NULL}, {"other": 0}))
    take = take._replace(changes=[take.changes[0]._replace(after={"started_at": ()}, leases={"started_at": 0})])
    release = change_rows("leases", ("digest", {"started_at": "now"}, {"started_at": NULL}), line=8)
    _evidence, usual = make_trial([take, MAIL, release], [])
    assert find_dated_claim(usual, 60).held_sites == {MAIL.site, release.site}


@pytest.mark.parametrize(("column", "seconds"), [("started_at", 900), ("updated_at", 0)])
def test_looping_tasks_may_wait_for_a_claim_only_if_it_has_a_time_of_its_own(column, seconds):
    evidence, usual = make_trial([stamp(CLAIM, column), MAIL, RELEASE], [stamp(CLAIM, column)])
    assert measure_claims(evidence.observation.operations, usual) == seconds


@pytest.mark.parametrize(
    ("effect", "fault", "may_leave_claim"),
    [
        (CLAIM, Fault.REFUSED, False),
        (CLAIM, Fault.ANSWER_LOST, True),
        (MAIL, None, True),
        (RELEASE, Fault.REFUSED, True),
        (PING, Fault.REFUSED, False),
    ],
)
def test_the_faults_between_a_dated_claim_and_its_release_may_leave_it(effect, fault, may_leave_claim):
    evidence, usual = make_trial([stamp(CLAIM, "since"), MAIL, RELEASE, PING], [])
    point = replace(
        evidence.point, effect=NextEffect(effect.kind, effect.target, effect.where, effect.site), fault=fault
    )
    assert find_dated_claim(usual, 300).may_be_left_by(point) is may_leave_claim


@pytest.mark.parametrize(
    ("expiry", "is_still_held", "needs_tick"),
    [
        (600, True, True),
        (0, True, False),  # no tick ever gets past it
        (600, False, True),  # the tick that it turned away deleted it
        (60, False, False),  # it was gone before that tick
    ],
)
def test_a_further_tick_follows_one_that_a_passing_lock_turned_away(expiry, is_still_held, needs_tick):
    earlier = Remainder([call("redis", "SET lock", expiry=expiry)], has_work=True)
    later = earlier if is_still_held else Remainder([], has_work=True)
    assert later.needs_further_tick(earlier, 300) is needs_tick
