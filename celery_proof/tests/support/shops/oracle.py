"""Judge an injected error by the application's own rows, sinks and log, and by nothing that the agent saw."""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from enum import StrEnum

from celery_proof.proof.model.points import CrashPoint
from celery_proof.tests.support.shops.deployment import Truth
from celery_proof.tests.support.shops.error_plan import RETRY_DELAY, UPLOADS, Pattern
from celery_proof.tests.support.shops.handlers import FAILURE, HandlingSource, State
from celery_proof.tests.support.shops.patterns import LEASE, MARK
from celery_proof.tests.support.shops.recoveries import ALERT, FELL_BACK, HANDLED, HANDLING

_WRITES = ("sql", "redis", "file")
_FAULTS = {  # that every call of a kind can meet
    "http": {"refused", "unavailable", "answer_lost"},
    "mail": {"refused", "cut", "answer_lost"},
    "process": {"refused"},
}


class Verdict(StrEnum):
    """The rows of celery_proof/docs/harm.md's table, the cases that it leaves open, and those that may be undecided."""

    COMPLETE = "complete"
    REPEATED = "repeated"
    SWALLOWED = "swallowed"
    STUCK = "stuck"
    HALF_DONE = "half done"
    NOTE = "note"
    ONLY_LOCKED = "open: all the work is done, and its lock stays"
    RECORDED_PART = "open: it recorded the failure, and succeeded with a part of its effects"
    UNDECIDABLE = "undecidable: a retry relied on something that would have expired"
    DOUBTFUL_HARM = "a harm that depends on a lease, a PATCH or a child"
    DOUBTFUL_OPEN = "an open case that depends on a lease, a PATCH or a child"
    DOUBTFUL_SAFE = "no harm, which depends on a lease, a PATCH or a child"
    # Only the sinks know what a handler's call does, so these may stay undecided too.
    REPEATED_BY_FALLBACK = "the failed call took effect, and so did its fallback"
    DONE_BY_FALLBACK = "only the fallback took effect"
    ONLY_ALERTED = "it sent an alert, and stored its result without the failed call"


_DOUBTFUL_HARMS = (Verdict.DOUBTFUL_HARM, Verdict.REPEATED_BY_FALLBACK, Verdict.ONLY_ALERTED)
HARMS = (Verdict.REPEATED, Verdict.SWALLOWED, Verdict.STUCK, Verdict.HALF_DONE, *_DOUBTFUL_HARMS)
OPEN = (Verdict.ONLY_LOCKED, Verdict.RECORDED_PART, Verdict.DOUBTFUL_OPEN)
DOUBTFUL = (
    Verdict.UNDECIDABLE,
    Verdict.DOUBTFUL_OPEN,
    Verdict.DOUBTFUL_SAFE,
    Verdict.DONE_BY_FALLBACK,
    *_DOUBTFUL_HARMS,
)


def _list_labels(source: HandlingSource, *names: str) -> set[str]:
    return {step.label for block in source.plan.blocks for step in block.steps if step.name in names}


class Aftermath:
    """What a request has left at one instant, seen from the task or the view that had the error."""

    def __init__(self, truth: Truth, owner: str, source: HandlingSource) -> None:
        design = source.plan.design
        effects = truth.effects.copy()
        name = owner.removeprefix("shop.")
        state = effects[f"{name}_state", 0]
        for task in source.plan.tasks:
            effects[f"{task}_state", 0] = int(effects[f"{task}_state", 0] == State.DONE)
        present = {label for label, _item in +effects} | {task for task, _id in truth.runs["started"]}
        # A claim only keeps a second run out, so it is no part of the work.
        claims = {block.label for block in source.plan.blocks if block.guard.comes_first}
        work = Counter({key: times for key, times in source.expected.items() if key[0] not in claims})
        surplus = {label for label, item in effects - work if (label, item) in work}

        self.ending = truth.states.get(owner, "SUCCESS")  # RUNNING after a hard time limit
        self.missing = {label for label, _item in work - effects}
        self.repeated = surplus - _list_labels(source, "patch")
        self.is_patched_again = surplus != self.repeated
        self.done = (present & source.labels[owner]) - claims
        self.is_recorded = FAILURE in present or state == State.FAILED
        self.has_alerted = ALERT in present
        self.has_fallen_back = bool(truth.runs[FELL_BACK])
        self.has_handler_failed = bool(truth.runs[HANDLING] - truth.runs[HANDLED])
        self.is_locked = f"{name}_lock" in present
        self.is_leased = LEASE in present
        unfinished = {block.label for block in source.plan.blocks for step in block.steps if step.label in self.missing}
        self.is_claimed = state == State.PROCESSING or bool(present & claims & unfinished & source.labels[owner])
        self.is_retried = bool(truth.runs["RETRY"] or truth.runs["attempted"])  # by Celery or by tenacity
        self.lacks_guard = bool(design) and design.pattern is Pattern.CACHE_AS_GUARD and MARK not in present
        has_retry_skipped = any(int(retries) for _task, retries in truth.runs["skipped"])
        self.trusts_expired = has_retry_skipped and design.life < RETRY_DELAY


class Oracle:
    """Judges one trial. `run_again` runs its task once more, and returns what the request has then."""

    def __init__(
        self, point: CrashPoint, aftermath: Aftermath, source: HandlingSource, run_again: Callable[[], Aftermath]
    ) -> None:
        self._point, self._aftermath, self._source, self._run_again = point, aftermath, source, run_again

    def judge(self) -> Verdict:
        aftermath = self._aftermath
        children = _list_labels(self._source, "child")
        if aftermath.has_fallen_back and not aftermath.missing:
            return Verdict.REPEATED_BY_FALLBACK if aftermath.repeated else Verdict.DONE_BY_FALLBACK
        if aftermath.repeated - children:
            return Verdict.REPEATED
        if aftermath.trusts_expired:
            return Verdict.UNDECIDABLE
        verdict = self._judge_effects()
        depends_on_child = bool(children) and (
            children in (aftermath.repeated, aftermath.missing) or (children == aftermath.done and aftermath.missing)
        )
        if not (depends_on_child or aftermath.is_leased or aftermath.is_patched_again):
            return verdict
        if verdict in OPEN:
            return Verdict.DOUBTFUL_OPEN
        return Verdict.DOUBTFUL_HARM if verdict in HARMS else Verdict.DOUBTFUL_SAFE

    def _judge_effects(self) -> Verdict:
        aftermath = self._aftermath
        if aftermath.repeated:
            return Verdict.REPEATED
        if aftermath.missing:
            return self._judge_unfinished_work()
        # A lost `setex` is a cache miss, unless the next run then repeats the call that it guards.
        if aftermath.lacks_guard and self._source.plan.design.call.label in self._run_again().repeated:
            return Verdict.SWALLOWED
        return Verdict.ONLY_LOCKED if aftermath.is_locked else Verdict.COMPLETE

    def _judge_unfinished_work(self) -> Verdict:
        aftermath = self._aftermath
        if aftermath.has_alerted:  # that records the failure, but does not excuse data that stays half written
            return Verdict.ONLY_ALERTED if aftermath.done else Verdict.NOTE
        if aftermath.ending in ("SUCCESS", "IGNORED") and not aftermath.is_recorded:
            return Verdict.SWALLOWED
        if (aftermath.is_locked or aftermath.is_claimed or aftermath.is_leased) and self._run_again().missing:
            return Verdict.STUCK
        if aftermath.is_recorded:
            return self._judge_recorded_failure()
        return Verdict.HALF_DONE if aftermath.done and self._is_one_error() else Verdict.NOTE

    def _judge_recorded_failure(self) -> Verdict:
        """It is a note, unless an HTTP call took effect and the write after it is missing: a charge without its row."""
        aftermath = self._aftermath
        sites = [site for site in self._source.sites if site.label in self._source.labels[self._point.task]]
        done = aftermath.done - _list_labels(self._source, *UPLOADS)
        verdict = Verdict.NOTE
        for position, call in enumerate(sites):
            if call.kind != "http" or call.label not in done:
                continue
            later = sites[position + 1 :]
            missing_writes = [site for site in later if site.kind in _WRITES and site.label in aftermath.missing]
            if not missing_writes:
                continue
            if missing_writes[0] is later[0] and self._is_one_error():
                return Verdict.HALF_DONE
            verdict = Verdict.RECORDED_PART  # another effect lies between them, or it gave up after its retries
        return verdict

    def _is_one_error(self) -> bool:
        """A short outage outlasts the instant retries of kombu, redis-py or urllib3, so those make one error."""
        if not self._point.is_permanent:
            return True
        return self._point.fault in ("refused", "unavailable") and not self._aftermath.is_retried


def list_wrong_trials(points: Sequence[CrashPoint], source: HandlingSource) -> Iterator[str]:
    """Yield each error that the task's call can meet and that was not tried, and each that was tried and it cannot."""
    design = source.plan.design
    if not design:
        return
    kind = design.call.spec.kind
    [call] = (site for site in source.sites if site.label == design.call.label)
    tried = {point.fault for point in points if point.effect and point.effect.where in call.places}
    is_possible = dict.fromkeys(_FAULTS[kind], True) | {"time_limit": source.plan.can_outlast_limit}
    can_time_out = design.has_timeout and not source.plan.can_outlast_limit
    if kind == "process":
        is_possible["timeout"] = can_time_out
    elif can_time_out:  # otherwise, the lost answer is the hang-up
        is_possible["hang_up"] = True
    for fault, is_expected in is_possible.items():
        if is_expected != (fault in tried):
            yield f"{fault} {'was not tried' if is_expected else 'cannot happen'} at {min(call.places)}"
