"""Which deploys and holds may share a trial."""

from dataclasses import replace

import pytest

from celery_accounting.effects.record import Operation
from celery_accounting.event import Event
from celery_proof.proof.compare.baseline import Baseline
from celery_proof.proof.compare.usual import UsualRequest
from celery_proof.proof.model.evidence import Crash, Evidence, Observation, Overlap
from celery_proof.proof.model.points import CrashPoint, NextEffect, Rival
from celery_proof.proof.model.row import SecondRun
from celery_proof.proof.model.steps import CrashStep
from celery_proof.proof.shared_trials import is_claim_standing, plan_shared_deploys
from celery_proof.tests.support.trials import call, insert, update
from experimento.causes.trials import Trial
from experimento.journal.tasks import SECOND
from experimento.journal.workers import TaskSettings, Worker

CLAIM = update("jobs", "state", 0, 5)
LEASE = CLAIM._replace(changes=[CLAIM.changes[0]._replace(leases={"claimed_at": 0})])  # of unknown length
MAIL = call("mail", "smtp.test:25", line=9)


def make_event(kind, task, seconds=0.0, parent=""):
    """A task's name is its id without a final digit."""
    columns = {"time": str(int(seconds * SECOND)), "process": "p", "kind": kind, "task": task, "parent": parent}
    return Event(**dict.fromkeys(Event._fields, "") | columns | {"name": task.rstrip("12"), "detail": "1"})


def observe(events, operations=()):
    return Observation(operations, events, {event.task: event.name for event in events})


def make_usual(observation):
    return UsualRequest([Baseline(observation, frozenset())] * 2, frozenset(observation.own_tasks.values()), "")


def plan(durations, *, publishers="", late="", elsewhere="", expiring="", parent_of_b="", parent_of_c="", hook=False):
    """Return the stand-in of each of the tasks `a`, `b` and `c` that has one."""
    events = [make_event("expires", task) for task in expiring]
    events += [make_event("sent", "b", parent=parent_of_b), make_event("sent", "c", parent=parent_of_c)]
    points = []
    for task, seconds in zip("abc", durations, strict=True):
        events += [make_event("received", task), make_event("started", task), make_event("finished", task, seconds)]
        points.append(CrashPoint(task, CrashStep.RUNNING, Trial.DEPLOY, process="other" if task in elsewhere else "w"))
    operations = [Operation("p", 1, 0, True, [call("publish", "c")], task, task) for task in publishers]
    worker = Worker("host", "1", tasks=dict.fromkeys(late, TaskSettings(acks_late=True)), has_shutdown_hook=hook)
    stand_ins = plan_shared_deploys(points, make_usual(observe(events, operations)), [worker])
    return {point.task: stand_in.task for point, stand_in in stand_ins.items()}


@pytest.mark.parametrize(
    ("durations", "options", "stand_ins"),
    [
        ((0.01, 0.05, 0.02), {}, {"b": "a", "c": "a"}),
        ((0.01, 0.8, 0.02), {}, {"a": "b", "c": "b"}),  # a short grace period hits the longest first
        ((0.01, 1.5, 1.5), {}, {}),
        ((0.01, 0.01, 0.01), {"late": "b"}, {"c": "a"}),
        ((0.01, 0.01, 0.01), {"elsewhere": "a"}, {"c": "b"}),
        ((0.01, 0.01, 0.01), {"publishers": "b"}, {"a": "b", "c": "b"}),
        ((0.01, 0.8, 0.5), {"publishers": "a"}, {"c": "b"}),
        ((0.01, 0.01, 0.01), {"publishers": "ab", "expiring": "c"}, {}),
        ((0.01, 0.05, 0.01), {"publishers": "ab", "parent_of_c": "b"}, {"a": "b", "c": "b"}),  # `b` may wait for `c`
        ((0.09, 0.05, 0.01), {"publishers": "ab", "parent_of_c": "b", "parent_of_b": "a"}, {"c": "a"}),  # both may wait
        ((0.01, 0.01, 0.01), {"hook": True}, {}),
    ],
)
def test_a_deploy_stands_in_only_for_a_like_task_that_is_no_easier_to_harm(durations, options, stand_ins):
    assert plan(durations, **options) == stand_ins


def can_skip_hold(claims=(CLAIM,), since_then=(), *, seconds=0.1, children=("child1",), rival=Rival.TICK, **overlap):
    """A child was held before it started. Return whether its hold before the mail, `seconds` later, can be skipped."""
    starts = [make_event("started", "tick1"), *(make_event("started", task, parent="tick1") for task in children)]
    operations = [Operation("p", 1, 0, True, [effect], "tick1") for effect in claims]
    operations += [Operation("p", 2, 1, True, [effect], "child1") for effect in since_then]
    operations.append(Operation("p", 3, int(seconds * SECOND), False, [MAIL], "child1"))
    observation = observe([*starts, make_event("started", "tick2")], operations)
    held = CrashPoint("child", CrashStep.RESERVED, Trial.OVERLAP, rival=rival)
    runs = replace(Overlap(observation, SecondRun.ENDED, len(claims)), **overlap)
    later = replace(held, step=CrashStep.EFFECT, effect=NextEffect(MAIL.kind, MAIL.target, MAIL.where, MAIL.site))
    trial = Evidence(Crash(held, "child1"), observation=observation, overlap=runs)
    return is_claim_standing(trial, later, make_usual(observe(starts[:2])))


@pytest.mark.parametrize(
    "circumstances",
    [
        {"seconds": 0.8},
        {"claims": [LEASE]},
        {"since_then": [call("http", "POST hooks.test")]},
        {"claims": [call("redis", "SET lock:*", expiry=600)]},
    ],
)
def test_a_claim_stands_while_the_child_works_elsewhere(circumstances):
    assert can_skip_hold(**circumstances)


@pytest.mark.parametrize(
    "circumstances",
    [
        {"since_then": [update("jobs", "retry", 0, 5)]},
        {"since_then": [insert("started_jobs", "1")]},  # the tick's query may join it
        {"since_then": [call("redis", "SREM waiting")]},
        {"claims": [call("http", "POST locks.test")], "since_then": [call("http", "DELETE locks.test")]},
        {"since_then": [call("publish", "release")]},
        {"since_then": [call("driver", "psycopg2")]},
        {"claims": [call("redis", "SET lock:*")], "since_then": [call("redis", "DEL lock:*")]},
        {"claims": [call("redis", "SET lock:*", expiry=2)]},
        {"claims": [CLAIM, call("driver", "psycopg2")]},
        {"claims": []},
        {"seconds": 3},
        {"claims": [LEASE], "seconds": 0.8},
        {"children": ["child1", "child2"]},  # the next tick was not turned away
        {"second_run": SecondRun.WAITED},
        {"rival": Rival.REDELIVERY},
    ],
)
def test_a_hold_is_made_if_the_claim_may_have_ended(circumstances):
    assert not can_skip_hold(**circumstances)
