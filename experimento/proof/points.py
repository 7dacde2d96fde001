"""The points at which a request is crashed, and the stored result of each crash. Durations are in seconds."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Any

from celery_accounting.effects.record import EffectKind
from celery_accounting.event import Event
from experimento.causes.findings import Finding, from_documents
from experimento.causes.model import Trial
from experimento.journal.deliveries import Deliveries, Delivery
from experimento.journal.workers import Worker
from experimento.proof.steps import CrashStep, RunShape, list_steps

_MAX_CALLS = 3


class CrashOutcome(StrEnum):
    """What became of a crashed request, the worst first."""

    LOST = "lost"
    FAILED = "failed"
    EFFECT_TWICE = "effect_twice"
    RAN_TWICE = "ran_twice"  # a body did; harmless only if the agent or a witness counted one effect
    UNKNOWN = "unknown"
    HELD = "held"  # done once, after the visibility timeout
    ONCE = "once"


class Deviation(StrEnum):
    """How an effect of a crashed request differs from the request without a crash."""

    MISSING = "missing"
    REPEATED = "repeated"
    UNEXPECTED = "unexpected"  # only the crashed request has it, so the row is undecided
    ALTERED = "altered"  # its content differs where the requests without a crash agree, so the row is undecided
    UNSEEN = "unseen"  # the agent cannot tell what it did, so the row is undecided

    @property
    def is_harm(self) -> bool:
        return self in (Deviation.MISSING, Deviation.REPEATED)


@dataclass(frozen=True, slots=True)
class EffectDifference:
    """One effect that a crash changed, or may have changed."""

    deviation: Deviation
    task: str  # the name of the task that has the effect, or of the web server's `[[process]]`
    kind: EffectKind
    target: str
    where: str  # the application's `file:line`
    count: int = 0  # how often it happened
    expected: int = 0  # and how often without a crash
    caller: str = ""  # if that line is in a helper that has several callers, the line of this one

    @property
    def is_uncountable(self) -> bool:
        """Whether a mail or an HTTP call had different content, which a witness cannot check by counting."""
        return self.deviation is Deviation.ALTERED and self.kind in (EffectKind.MAIL, EffectKind.HTTP)


@dataclass(frozen=True, slots=True)
class NextEffect:
    """The effect before which a crash is made."""

    kind: EffectKind
    target: str
    where: str
    site: str  # as in `Effect.site`
    occurrence: int = 1  # among the operations of that site in one run
    number: int = 0  # among all those of the run that changed something
    follows_early_publication: bool = False  # it is the commit of a transaction that has published a task
    caller: str = ""  # as in `EffectDifference`


@dataclass(frozen=True, slots=True)
class RequestEffect:
    """An effect of the request without a crash. An effect that a loop repeats is listed once."""

    task: str  # as in `EffectDifference`
    kind: EffectKind
    target: str
    where: str
    site: str  # as in `Effect.site`
    caller: str = ""  # as in `EffectDifference`


@dataclass(frozen=True, slots=True)
class CrashPoint:
    """One crash to make."""

    task: str  # its name; in a crash of the web server, the name of that `[[process]]`
    step: CrashStep
    trial: Trial  # who dies
    attempt: int = 1  # above 1, a retry
    process: str = ""  # the `[[process]]` of its worker; empty if the file has none
    call: int = 1  # above 1, a later one of the independent tasks that the request publishes with this name
    effect: NextEffect | None = None  # at the step EFFECT


@dataclass(frozen=True, slots=True)
class CrashRow:
    """One crash and its outcome."""

    point: CrashPoint
    outcome: CrashOutcome
    request: str = ""
    held: float = 0.0  # how long production would have kept its message from the queue
    is_stranded: bool = False  # no running worker would return it even then
    is_counted: bool = False  # the agent or a witness counted the request's effects
    why: str = ""  # of an unknown outcome
    seconds: float = 0.0
    diagnoses: tuple[Mapping[str, Any], ...] = ()
    others: Mapping[str, CrashOutcome] = field(default_factory=dict)  # the independent tasks that it also hit, by name
    effects: tuple[EffectDifference, ...] = ()
    is_compared: bool = False  # its effects were recorded, and compared with those of the request without a crash
    sent_at: float = 0.0  # when its request was sent, in epoch seconds
    accepted: tuple[Mapping[str, Any], ...] = ()  # the findings that `[[accept]]` covers, each with its `reason`
    is_void: bool = False  # the web server died without answering, and nothing had happened
    breaks_later_requests: bool = False  # the requests that followed it went wrong without any crash

    @property
    def findings(self) -> list[Finding]:
        return from_documents(self.diagnoses)

    @property
    def was_made(self) -> bool:
        """Whether its crash took place. A request that got no response has no id."""
        return bool(self.point.task and (self.request or self.is_compared))

    @property
    def is_only_in_records(self) -> bool:
        """Whether Celery lost or failed the task although the request had exactly its usual effects."""
        is_gone = self.outcome in (CrashOutcome.LOST, CrashOutcome.FAILED)
        has_other_harm = bool(self.effects or self.others or self.breaks_later_requests)
        return is_gone and self.is_compared and self.point.step.has_begun and not has_other_harm

    @property
    def is_undecided(self) -> bool:
        return self.outcome is CrashOutcome.UNKNOWN or (self.outcome is CrashOutcome.RAN_TWICE and not self.is_counted)


BASELINE = CrashPoint("", CrashStep.NONE, Trial.BASELINE)


def plan_crashes(
    events: Sequence[Event],
    workers: Mapping[str, tuple[str, Worker]],
    *,
    has_broker: bool,
    list_gaps: Callable[[Delivery], Sequence[NextEffect]] = lambda _run: (),
) -> list[CrashPoint]:
    """Return the crashes for a request with these events, in the order of its tasks and their steps.

    `workers` has the `[[process]]` and the worker of each process that the suite can kill. Of the tasks with one name,
    one is crashed; of its retries, the last. If the request itself publishes that name several times, they may do
    different things, so the first `_MAX_CALLS` and the last are crashed. Between two effects, one kill is enough:
    that of the pool process if there is one, since it needs no restart.
    """
    points, deliveries = [], [delivery for delivery in Deliveries(events) if not delivery.is_poll]
    runs = sorted((one for one in deliveries if one.start), key=lambda run: int(run.start.time) if run.start else 0)
    for name in dict.fromkeys(run.name for run in runs):
        own_runs = [run for run in runs if run.name == name]
        receivers = (run.receipt.process for run in own_runs if run.receipt)
        process, worker = next((workers[one] for one in receivers if one in workers), ("", None))
        impossible = {Trial.BROKER_KILL: not has_broker, Trial.CHILD_KILL: not (worker and worker.pool == "prefork")}
        chosen = {
            (attempt, 1): next((run for run in own_runs if run.attempt == attempt), own_runs[0])
            for attempt in (1, max(run.attempt for run in own_runs))
        }
        for (attempt, call), run in (chosen | _choose_later_calls(own_runs)).items():
            for step in list_steps(RunShape.of(run, events)):
                trials = [trial for trial in step.spec.trials if not impossible.get(trial)]
                points += [CrashPoint(name, step, trial, attempt, process, call) for trial in trials]
                gaps = list_gaps(run) if step is CrashStep.STARTED else ()
                points += [CrashPoint(name, CrashStep.EFFECT, trials[0], attempt, process, call, gap) for gap in gaps]
    return points


def _choose_later_calls(runs: Sequence[Delivery]) -> dict[tuple[int, int], Delivery]:
    """Return the runs of one name that are crashed besides the first, by attempt and call."""
    firsts = {
        run.task: (run.receipt, run) for run in runs if run.receipt and not run.receipt.parent and run.attempt == 1
    }
    calls = sorted(firsts.values(), key=lambda call: int(call[0].time))
    if len({receipt.request or receipt.task for receipt, _run in calls}) < 2:  # such as the members of a chord
        return {}
    numbered = enumerate((run for _receipt, run in calls), 1)
    return {(1, call): run for call, run in numbered if 1 < call <= _MAX_CALLS or call == len(calls)}


def name_effect(kind: str, target: str) -> str:
    """Return an effect as the experiment file lists it. A mail server's address differs between environments."""
    return str(kind) if kind == EffectKind.MAIL else f"{kind} {target}".strip()


def merge_findings(findings: Sequence[Finding]) -> list[Finding]:
    """Add up the findings that differ only in their crash."""
    merged: dict[tuple[object, ...], Finding] = {}
    for finding in findings:
        key = (finding.diagnosis, finding.outcome, finding.remedy, finding.task)
        merged[key] = replace(finding, count=finding.count + merged[key].count) if key in merged else finding
    return list(merged.values())
