"""Make up the evidence of a trial from its effects, for the tests of the judge."""

from dataclasses import replace

from celery_accounting.effects.record import OWN_VALUE, Action, Effect, EffectKind, Operation, RowChange
from celery_accounting.faults import Fault, FaultEvent, FaultEventKind
from celery_proof.proof.compare.baseline import Baseline
from celery_proof.proof.compare.usual import UsualRequest
from celery_proof.proof.judge.model import Analysis
from celery_proof.proof.judge.verdict import CRASH_POLICY, judge_trial, make_row
from celery_proof.proof.model.evidence import Crash, Evidence, Observation
from celery_proof.proof.model.points import CrashPoint, NextEffect
from celery_proof.proof.model.steps import CrashStep
from experimento.causes.trials import Trial

TASK = "work"


def update(table, column, before, after, *, line=1):
    """Return `UPDATE table SET column = column + n`. A value stands for its own digest."""
    steps = {column: after - before} if abs(after - before) == 1 else {}
    row = RowChange(
        table, table, {column: (str(before),)}, {column: (str(after),)}, {column: OWN_VALUE}, unit_steps=steps
    )
    return Effect(EffectKind.SQL, table, (f"tasks.py:{line}",), item="id", changes=[row])


def save(*updates):
    """Join the updates of several columns into one statement."""
    rows = [effect.changes[0] for effect in updates]
    fields = ("before", "after", "steps", "unit_steps")
    merged = {name: dict(item for row in rows for item in getattr(row, name).items()) for name in fields}
    return updates[0]._replace(changes=[rows[0]._replace(**merged)])


def insert(table, *keys, line=1):
    """Return an `INSERT` of one row for each key."""
    rows = [RowChange(table, key, None, {"id": (key,), "text": ("hello",)}, keys=["id"]) for key in keys]
    return Effect(EffectKind.SQL, table, (f"tasks.py:{line}",), rows=len(rows), changes=rows)


def change_rows(table, *changes, line=1):
    """Return a statement from triples of a row's key and its columns before and after: `("1", {"n": 1}, None)`."""

    def digest(columns):
        return columns and {name: (str(value),) for name, value in columns.items()}

    rows = [RowChange(table, f"{table} {key}", digest(old), digest(new), keys=["id"]) for key, old, new in changes]
    _key, before, after = changes[0]
    action = Action.ADD if before is None else Action.REMOVE if after is None else Action.SET
    return Effect(EffectKind.SQL, table, (f"tasks.py:{line}",), action, "where", rows=len(rows), changes=rows)


def call(kind, target, action=Action.ADD, *, line=1, **fields):
    """Return any other effect, such as `call("redis", "INCRBY visits:*")`."""
    return Effect(EffectKind(kind), target, (f"tasks.py:{line}",), action, target, **{"counts_from": (), **fields})


def make_trial(usual_effects, effects, trial=Trial.CHILD_KILL, *, first_effects=None, **fields):
    """Return the evidence of a request with `effects`, and its baselines. An error refuses the last usual effect.

    `first_effects` are those of the first baseline, if they differ from the second's.
    """
    task = "" if trial.hits_web else TASK

    def observe(effects):
        operations = [Operation("p", number, 0, True, [effect], task, task) for number, effect in enumerate(effects, 1)]
        return Observation(operations, own_tasks={TASK: TASK}, operations_before_response=len(effects))

    baselines = [Baseline(observe(usual), frozenset("p")) for usual in (first_effects or usual_effects, usual_effects)]
    usual = UsualRequest(baselines, frozenset([TASK]), "web")
    last = usual_effects[-1]
    point = CrashPoint(
        task or "web", CrashStep.EFFECT, trial, effect=NextEffect(last.kind, last.target, last.where, last.site)
    )
    if trial.spec.is_error:
        point = replace(point, fault=Fault.REFUSED)
        fields["fault_log"] = [FaultEvent("token", FaultEventKind.INJECTED)]
    return Evidence(Crash(point, has_begun=True), observation=observe(effects), **fields), usual


def judge_effects(usual_effects, effects, trial=Trial.CHILD_KILL, **fields):
    """Return the outcome of a trial, followed by the rules that set something aside: `once attempt_counter`."""
    row = judge_trial(*make_trial(usual_effects, effects, trial, **fields))
    return " ".join([row.outcome, *sorted({effect.rule for effect in row.excused})])


def judge_differences(point, differences):
    """Return the row of a crash after which Celery did its part, and some effects differ."""
    evidence = Evidence(Crash(point), "r1", observation=Observation(()))
    return make_row(CRASH_POLICY.decide(Analysis(evidence, differences=differences)), evidence, None)
