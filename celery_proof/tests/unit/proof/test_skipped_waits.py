"""A skipped wait neither adds a harm nor hides one, and a wait that cannot be skipped is announced."""

from dataclasses import replace
from unittest.mock import MagicMock

import pytest

from celery_accounting.effects.record import Action
from celery_accounting.event import Event, Kind
from celery_accounting.faults import MAX_HURRIED, FaultEvent, FaultEventKind
from celery_proof.proof.estimate import describe_countdowns
from celery_proof.proof.inject.crasher import CrashContext, Crasher
from celery_proof.proof.judge.uncrashed import UncrashedRequest
from celery_proof.proof.judge.verdict import judge_trial
from celery_proof.proof.model.evidence import RequestState
from celery_proof.proof.model.points import BASELINE
from celery_proof.proof.model.row import CrashOutcome, CrashRow, ErrorOutcome
from celery_proof.proof.observe.leftovers import Mix
from celery_proof.proof.observe.relays import RelaySearch
from celery_proof.proof.results import ProofResults
from celery_proof.proof.trial_loop import TrialLoop
from celery_proof.tests.support.trials import call, insert, make_trial
from experimento.account.outcomes import Ending, Outcome
from experimento.causes.trials import Trial

_TRIAL, USUAL = make_trial([insert("orders", "1"), call("mail", "smtp", line=2)], [insert("orders", "1")])
POINT = replace(_TRIAL.point, process="worker")
LOST_MAIL = replace(_TRIAL, crash=replace(_TRIAL.crash, point=POINT))


class MailLoser(Crasher):
    def crash(self, point):
        return self._crash_with_retries(point, lambda _probe: lambda: LOST_MAIL)


@pytest.fixture
def context():
    follower = MagicMock(usual=USUAL)
    follower.uncrashed.has_seen.return_value = False
    follower.watcher.leftovers.find_mix.return_value = Mix.NONE
    relays = MagicMock(RelaySearch, unawaited=set(), wasted_seconds=0.0)
    return CrashContext(follower, MagicMock(), MagicMock(), [POINT], 0.0, relays=relays)


@pytest.mark.parametrize(("was_awaited", "outcome"), [(True, CrashOutcome.LOST), (False, CrashOutcome.UNKNOWN)])
def test_an_interrupted_proof_keeps_only_the_losses_that_it_waited_for(context, was_awaited, outcome):
    context.follower.run_request.return_value = LOST_MAIL
    context.relays.finish.side_effect = KeyboardInterrupt
    if not was_awaited:
        context.relays.unawaited.add(POINT)
    results = ProofResults()

    with pytest.raises(KeyboardInterrupt):
        TrialLoop(context, results, MagicMock(), lambda: None).run(MagicMock())

    assert [row.outcome for row in results.rows] == [outcome]
    assert judge_trial(results.trials[POINT], USUAL).outcome is outcome  # as a replay would


@pytest.mark.parametrize(
    ("skipped_seconds", "lock_seconds", "later_failure"),
    [
        (20, 10, ""),  # the lock expires during the wait
        (20, 60, "locked"),  # it outlasts the wait
        (0, 10, "locked"),  # no wait was skipped
    ],
)
def test_a_lock_gets_the_skipped_wait_to_expire(context, skipped_seconds, lock_seconds, later_failure):
    waits = []
    probe = MagicMock(is_overdue=False, follow=lambda seconds, **_options: waits.append(seconds))
    locked_out = UncrashedRequest(CrashRow(BASELINE, CrashOutcome.FAILED, "r2", why="locked"))
    context.follower.run_request = lambda send: send(probe)
    context.follower.check_next_request = lambda: [locked_out] if sum(waits) < lock_seconds else []
    context.relays.seconds_left = skipped_seconds

    evidence = MailLoser(context).crash(POINT)

    assert evidence.later_failure == later_failure
    context.follower.uncrashed.dismiss_similar.assert_called_with(locked_out)  # it is no finding of its own


def test_a_message_that_expires_during_its_hold_is_lost():
    expiry = Event(*[""] * len(Event._fields))._replace(time="1", kind=Kind.REVOKED, task="work", detail="expired")
    crash = replace(LOST_MAIL.crash, task="work", held=300, returned=["work"])
    state = RequestState([expiry], Ending(Outcome.FAILED, task="work"))

    row = judge_trial(replace(LOST_MAIL, crash=crash, state=state, tolerated_hold=300), USUAL)

    assert row.outcome is CrashOutcome.LOST
    assert [finding.diagnosis.value for finding in row.findings] == ["expired"]


def test_only_a_slow_countdown_is_announced():
    (warning,) = describe_countdowns({"shop.remind": 59.9, "shop.mail": 1.0})
    assert "shop.remind" in warning
    assert "1 min" in warning


@pytest.mark.parametrize("library_attempts", [1, 3])
def test_a_hurried_retry_may_meet_an_expired_lock_also_after_the_retries_of_a_library(library_attempts):
    lock = call("redis", "SET lock:*", Action.SET, expiry=60)
    evidence, usual = make_trial([lock, call("http", "POST bank/orders", line=2)], [lock], Trial.TASK_ERROR)
    outage = [FaultEvent("", FaultEventKind.INJECTED, detail="one call")] * library_attempts
    evidence = replace(evidence, fault_log=[*outage, FaultEvent("", FaultEventKind.HURRIED, seconds=180)])

    assert judge_trial(evidence, usual).outcome is CrashOutcome.UNKNOWN


def test_a_task_that_keeps_publishing_itself_after_one_error_has_one_failed_attempt():
    lock = call("redis", "SET lock:*", Action.SET)
    unlock = call("redis", "DEL lock:*", Action.REMOVE, line=3)._replace(item=lock.item)
    charge = call("http", "POST bank/orders", line=2)
    evidence, usual = make_trial([lock, charge, unlock, call("mail", "smtp", line=4)], [lock], Trial.TASK_ERROR)
    hurried_runs = [FaultEvent("", FaultEventKind.HURRIED, seconds=1)] * MAX_HURRIED
    evidence = replace(evidence, fault_log=[FaultEvent("", FaultEventKind.INJECTED), *hurried_runs])

    error = judge_trial(evidence, usual).error

    assert (error.outcome, error.attempts) == (ErrorOutcome.STUCK, 1)


def test_a_trial_that_reaches_its_limit_is_undecided_and_sends_no_further_request(context):
    probe = MagicMock(is_overdue=True, explain_limit=lambda: "the limit")
    context.follower.run_request = MagicMock(side_effect=lambda send: send(probe))

    row = judge_trial(MailLoser(context).crash(POINT), context.follower.usual)

    assert (row.outcome, row.why) == (CrashOutcome.UNKNOWN, "the limit")
    assert context.follower.run_request.call_count == 1
