"""Hold a run before an effect, start a second run, and release the first when the second has ended or is waiting.

If the second run is turned away, try once more with both runs past the checks that did that.
"""

import math
import time
import uuid
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from itertools import cycle
from typing import NamedTuple, cast

from celery_accounting import pause
from celery_accounting.effects.record import Action, Effect, Operation
from celery_accounting.event import Event, Kind
from celery_accounting.faults import FaultEventKind
from celery_proof.proof.compare.claims import Claims, is_deletion, list_lifetimes
from celery_proof.proof.gaps import count_turns
from celery_proof.proof.inject.crasher import CrashContext
from celery_proof.proof.inject.pauses import PauseStatus
from celery_proof.proof.inject.task_crasher import TaskHolder, find_worker
from celery_proof.proof.judge.verdict import judge_trial
from celery_proof.proof.model.evidence import Crash, Evidence, Observation, Overlap
from celery_proof.proof.model.names import Guess
from celery_proof.proof.model.points import CrashPoint, NextEffect, Rival, list_lines
from celery_proof.proof.model.recording import list_effects
from celery_proof.proof.model.row import CrashOutcome, SecondRun
from celery_proof.proof.model.steps import CrashStep
from celery_proof.proof.observe.effects import EffectWatcher
from celery_proof.proof.observe.in_worker import publish_copy
from celery_proof.proof.observe.probe import Probe
from celery_proof.proof.observe.sending import Missed
from celery_proof.proof.shared_trials import is_claim_standing
from comun.config.durations import spoken
from comun.i18n.language import _
from comun.secrets import mask
from experimento.journal.deliveries import Delivery, is_final_failure
from experimento.journal.tasks import SECOND

# The second run counts as waiting once it has had this much time to get as far as the first, plus a margin.
_SLOWDOWN = 1.5
_MARGIN = 1.5  # seconds; well within SQLite's default timeout of 5
_MIN_MARGIN = 0.3  # seconds, if a limit allows no more
_SLOT_WAIT = 15.0  # seconds; with `worker_max_tasks_per_child`, a slot is empty while its next process starts


class _Limit(NamedTuple):
    """An expiry or a time limit that the hold must not reach."""

    time: float  # in epoch seconds
    name: str


class _Hold(NamedTuple):
    """A run that is being held."""

    crash: Crash
    probe: Probe
    token: str  # of the request that hurries retries
    started_at: float  # in epoch seconds
    held_at: float
    lead: float  # the seconds that another run needs to get as far

    def find_deadline(self, limit: _Limit) -> float:
        """Return when the hold must end: halfway to a limit."""
        return (self.held_at + limit.time) / 2


_Guards = tuple[NextEffect, ...]  # writes, such as those of two locks in a row, that two runs can both get past


class Overlapper(TaskHolder):
    def __init__(self, context: CrashContext) -> None:
        super().__init__(context)
        self._watcher = cast("EffectWatcher", context.follower.watcher)  # overlaps are planned from its effects
        self._sequences: dict[CrashPoint, Evidence] = {}
        self._guards: dict[CrashPoint, list[_Guards]] = defaultdict(list)  # the latest last

    def can_stand_in(self, trial: Evidence, point: CrashPoint) -> bool:
        unheld = _drop_hold(point)
        may_pass_claim = bool(self._guards[unheld])  # two runs at once may both take it
        if may_pass_claim or _drop_hold(trial.point) != unheld:
            return False
        return is_claim_standing(trial, point, self._watcher.usual)

    def crash(self, point: CrashPoint) -> Evidence:
        """Make an overlap. Before a task's first one, observe two of its runs in sequence."""
        unheld = _drop_hold(point)
        if unheld not in self._sequences:
            self._sequences[unheld] = super().crash(unheld)
        if self._sequences[unheld].observation is None:
            return replace(self._sequences[unheld], crash=Crash(point))
        evidence = super().crash(point)
        if not (evidence.overlap and evidence.observation and point.effect and point.effect.occurrence == 1):
            return evidence
        if _has_passed_hold(evidence, point.effect):
            self._guards[unheld].append((point.effect,))
            return evidence
        if evidence.overlap.second_run is SecondRun.REFUSED or not self._may_hide_race(evidence):
            return evidence
        began = time.monotonic()
        result = self._overlap_past_guards(point, point.effect) or evidence
        return replace(result, seconds=evidence.seconds + time.monotonic() - began)

    def _overlap_past_guards(self, point: CrashPoint, effect: NextEffect) -> Evidence | None:
        """Try to get two runs past the writes that turned the second away. Return None if no harm comes of it.

        A task reads its lock, and then sets it. One run waits between the two, while the other goes on to the point.
        """
        candidates = self._guards[_drop_hold(point)]
        while candidates:
            guards = candidates[-1]
            evidence = self._crash_with_retries(point, partial(self._crash_request, point, guards=guards))
            if not (evidence.overlap and evidence.observation):
                return evidence
            if not evidence.overlap.guard:  # an earlier write turned the second run away
                candidates.pop()
            elif len(_count_turns_in_hold(evidence, guards[-1])) < 2:  # it is atomic, and guards every later effect too
                candidates.clear()
            elif not self._is_harmless(evidence):
                return evidence
            else:
                if _has_passed_hold(evidence, effect):  # it may be a further lock
                    candidates.append((*guards, effect))
                return None
        return None

    def _may_hide_race(self, evidence: Evidence) -> bool:
        """Return whether an overlap showed no harm, and no doubt other than an effect that the agent cannot see."""
        effects = judge_trial(evidence, self._follower.usual).effects
        return not any(effect.kind.is_seen for effect in effects) if effects else self._is_harmless(evidence)

    def _is_harmless(self, evidence: Evidence) -> bool:
        return judge_trial(evidence, self._follower.usual).outcome in (CrashOutcome.ONCE, CrashOutcome.NOTED)

    def _crash_request(self, point: CrashPoint, probe: Probe, guards: _Guards = ()) -> Callable[[], Evidence]:
        try:
            reserved = self._reserve_first_run(point, probe)
            _instance, worker = find_worker(self._follower.list_instances(), reserved.process)
            crash = Crash(point, reserved.task, worker, has_begun=True, has_returned=True)
            # Nothing fails, but the retry of a run that was turned away is brought forward.
            polling_tasks = self._watcher.usual.list_polling_tasks()
            token = self._control.request_fault(self._get_hurried_task(crash), _drop_hold(point), polling_tasks)
            if point == _drop_hold(point):
                evidence = self._run_in_sequence(crash, probe)
            else:
                evidence = self._run_at_once(crash, probe, token, guards)
        finally:
            self._end_pauses(probe)
        return lambda: evidence

    def _reserve_first_run(self, point: CrashPoint, probe: Probe) -> PauseStatus:
        return self._pause_at_reservation(point, probe)

    def _get_hurried_task(self, crash: Crash) -> str:
        """Return the id of the task from which the second run descends."""
        return crash.task

    def _start_first_run(self, crash: Crash) -> None:
        self._control.release(pause.RESERVED)

    def _end_pauses(self, probe: Probe) -> None:
        self._control.clear()

    def _has_settled(self, probe: Probe) -> bool:
        return probe.has_settled()

    def _list_unended(self, probe: Probe) -> list[Delivery]:
        return probe.unended_deliveries

    def _have_others_ended(self, crash: Crash, probe: Probe) -> bool:
        return len(self._list_unended(probe)) <= 1 and not _is_other_running(crash, probe)

    def _run_in_sequence(self, crash: Crash, probe: Probe) -> Evidence:
        self._start_first_run(crash)
        probe.wait(partial(self._has_settled, probe))
        self._start_second_run(crash, probe)
        return self._collect_evidence(crash, probe)

    def _run_at_once(self, crash: Crash, probe: Probe, token: str, guards: _Guards) -> Evidence:
        """Hold a run at the point. With `guards`, two runs first overtake each other from one guard to the next."""
        step = crash.point.step.spec.pause
        sequence = cast("Observation", self._sequences[_drop_hold(crash.point)].observation)
        stops = [*guards, crash.point.effect]
        if stops[0]:
            self._control.request_effect(crash.task, stops[0])
            self._start_first_run(crash)
            self._wait_for_pause(step, probe)
        hold = self._measure_hold(crash, probe, token, has_guards=bool(guards))
        limit = self._find_limit(hold)
        longest_wait = min(self._follower.request_seconds + _MARGIN, (hold.find_deadline(limit) - time.time()) / 2)
        probe.wait(partial(self._have_others_ended, crash, probe), longest_wait)

        if guards:
            self._control.advance_run(pause.SECOND, crash.task, stops[1])
        second_run = self._follow_other_run(hold, limit) if self._start_second_run(crash, probe) else SecondRun.REFUSED
        foreign_release = ""
        if stops[0] and not guards and second_run is SecondRun.ENDED:
            foreign_release = _find_foreign_release(probe, stops[0], sequence)
        if foreign_release and self._start_second_run(crash, probe):  # only a third run then finds the lock free
            second_run = self._follow_other_run(hold, limit)
        passed_guard = ""
        for lagging_run, stop in zip(cycle((pause.EFFECT, pause.SECOND)), [*stops[2:], None]):
            if not (guards and self._control.are_two_held()):
                break
            self._control.advance_run(lagging_run, crash.task, stop)
            limit = self._find_limit(hold)  # the other run has taken a lock
            second_run = self._follow_other_run(hold, limit)
            passed_guard = "" if stop else _trace_guard(guards[0], sequence)

        released_at = len(probe.operations)
        release_time = time.time()
        self._control.release(step)
        self._control.release(pause.SECOND)
        evidence = self._collect_evidence(crash, probe)
        failures = self._follower.uncrashed.select_unusual(filter(is_final_failure, probe.events))
        failure = mask(failures[0].detail or failures[0].kind) if failures else ""
        overlap_end = release_time if second_run is SecondRun.ENDED else _get_time(probe.events[-1])
        reached = limit.name if limit.time <= overlap_end else _name_timeout(probe, hold.lead)
        overlap = Overlap(sequence, second_run, released_at, reached, passed_guard, foreign_release)
        return replace(evidence, overlap=overlap, failure=failure)

    def _measure_hold(self, crash: Crash, probe: Probe, token: str, *, has_guards: bool) -> _Hold:
        probe.read()
        held_at = time.time()
        starts = [_get_time(start) for start in probe.trace.events(Kind.STARTED) if start.task == crash.task]
        started_at = max(starts, default=held_at)
        is_lead_unknown = has_guards or crash.point.rival is Rival.TICK
        lead = self._follower.request_seconds if is_lead_unknown else held_at - started_at
        return _Hold(crash, probe, token, started_at, held_at, lead)

    def _find_limit(self, hold: _Hold) -> _Limit:
        hold.probe.read()
        earliest_hold = hold.held_at - _MIN_MARGIN  # a pause is seen a little after it begins
        limits = self._list_limits(hold.crash, hold.probe, hold.started_at)
        return min((limit for limit in limits if limit.time > earliest_hold), default=_Limit(math.inf, ""))

    def _follow_other_run(self, hold: _Hold, limit: _Limit) -> SecondRun:
        """Wait for the run that is not held."""
        crash = hold.crash
        probe = hold.probe
        deadline = hold.find_deadline(limit)
        began = time.monotonic()
        has_other_ended = partial(self._have_others_ended, crash, probe)

        def has_retried() -> bool:
            return any(event.kind is FaultEventKind.HURRIED for event in self._control.read_fault_log(hold.token))

        def has_been_silent(margin: float) -> bool:
            return min(probe.silence, time.monotonic() - began) > _SLOWDOWN * hold.lead + margin

        def is_over() -> bool:
            return has_other_ended() or has_retried() or has_been_silent(_MARGIN)

        probe.wait(lambda: is_over() or self._control.are_two_held() or time.time() > deadline)
        if self._control.are_two_held():
            return SecondRun.WAITED
        if has_retried():
            return SecondRun.RETRIED
        if has_other_ended():
            return SecondRun.ENDED
        if not _is_other_running(crash, probe) and time.time() < deadline:  # the tick ran, and its child is queued
            if not probe.wait(lambda: _is_other_running(crash, probe) or has_other_ended(), _SLOT_WAIT):
                raise _make_slot_error()
            return self._follow_other_run(hold, limit)
        return SecondRun.WAITED if has_been_silent(_MIN_MARGIN) else SecondRun.CUT_SHORT

    def _start_second_run(self, crash: Crash, probe: Probe) -> bool:
        """Publish the second run, and wait for its start. Return False if the application refuses. Raises Missed."""
        self._check_no_failure(probe)
        probe.mark_crash()
        starts = len(probe.trace.events(Kind.STARTED))
        with self._control.naming_ticks(probe.list_ticks):
            if not self._publish_rival(crash, probe):
                return False
            if not probe.wait(lambda: len(probe.trace.events(Kind.STARTED)) > starts, _SLOT_WAIT):
                raise _make_slot_error()
        return True

    def _publish_rival(self, crash: Crash, probe: Probe) -> bool:
        if crash.point.rival is Rival.TICK:
            return probe.tick_again()
        task_id = crash.task if crash.point.rival is Rival.REDELIVERY else str(uuid.uuid4())
        return publish_copy(self._system, crash, task_id)

    def _collect_evidence(self, crash: Crash, probe: Probe) -> Evidence:
        if not probe.wait(partial(self._has_settled, probe)):
            return Evidence(crash, probe.id, has_ended=False)
        return Evidence(crash, probe.id, observation=self._watcher.observe(probe, with_relayed=False))

    def _list_limits(self, crash: Crash, probe: Probe, started_at: float) -> Iterator[_Limit]:
        """Yield when each key and each lease of the request expires, and each time limit of the held run."""
        limits = []
        for operation in probe.operations:
            for effect in operation.effects:
                limits += [(name, operation.time / SECOND, seconds) for name, seconds in list_lifetimes(effect)]
        if crash.worker and crash.point.effect:
            settings = crash.worker.task(crash.point.task)
            limits += [(name, started_at, getattr(settings, name)) for name in ("soft_time_limit", "time_limit")]
        for name, since, seconds in limits:
            if seconds:
                yield _Limit(since + seconds, f"`{name}` ({spoken(seconds)})")


def _drop_hold(point: CrashPoint) -> CrashPoint:
    return replace(point, step=CrashStep.NONE, effect=None)


def _is_other_running(crash: Crash, probe: Probe) -> bool:
    held_runs = 1 if crash.point.effect else 0
    return probe.count_open_runs() > held_runs


def _trace_guard(guard: NextEffect, sequence: Observation) -> str:
    """Return the lines that take a lock, from the outside in. A decorator's lock has no line in the task itself."""
    stacks = (effect.stack for effect in list_effects(sequence.operations) if effect.site == guard.site)
    lines = list_lines(guard) if guard.own_line else reversed(next(stacks, (guard.where,)))
    return " → ".join(lines)


def _find_foreign_release(probe: Probe, held: NextEffect, sequence: Observation) -> str:
    """Return the line at which a run that was turned away changed a key, column or file that the first set, or ""."""
    operations = probe.operations
    second_start = probe.operations_before_fault
    has_made_held_query = any(read.site == held.site for read in list_effects(probe.reads))
    if has_made_held_query or _is_whole_work(count_turns(operations[second_start:], held.site), held, sequence):
        return ""

    def select_effects(records: Sequence[Operation]) -> list[Effect]:
        effects = list_effects(record for record in records if record.has_ended and record.task)
        return [effect for effect in effects if effect.action is not Action.CACHE or is_deletion(effect)]

    claims = Claims(select_effects(operations[:second_start]))
    return claims.find_foreign_release(select_effects(operations[second_start:]))


def _count_turns_in_hold(evidence: Evidence, effect: NextEffect) -> Counter[str]:
    """Count how often each run had an effect between the second run's start and the end of the hold."""
    observation = cast("Observation", evidence.observation)
    released_at = cast("Overlap", evidence.overlap).operations_before_release
    return count_turns(observation.operations[observation.operations_before_fault : released_at], effect.site)


def _has_passed_hold(evidence: Evidence, held: NextEffect) -> bool:
    """Return whether one run did the work before which the other was held."""
    return _is_whole_work(_count_turns_in_hold(evidence, held), held, cast("Overlap", evidence.overlap).sequence)


def _is_whole_work(turns: Counter[str], effect: NextEffect, sequence: Observation) -> bool:
    """Return whether some run had an effect as often as an undisturbed run has it. A query is no work."""
    if effect.is_read:
        return False
    usual_turns = count_turns(sequence.operations, effect.site)
    return max(turns.values(), default=0) >= max(usual_turns.values(), default=0)


def _name_timeout(probe: Probe, lead: float) -> str:
    """Name the timeout that ended a run which had been waiting, or return "". SQLite may also refuse at once."""
    for run in probe.deliveries:
        if run.start and run.end and Guess.TIMEOUT_ERROR.fits(run.end.detail):
            has_waited = _get_time(run.end) - _get_time(run.start) > lead + _MIN_MARGIN
            if has_waited:
                return f"`timeout` ({run.end.detail.partition(':')[0]})"
    return ""


def _make_slot_error() -> Missed:
    return Missed(_("la segunda ejecución no empezó. Use `--concurrency 2` en su trabajador, y ningún `rate_limit`"))


def _get_time(event: Event) -> float:
    return int(event.time) / SECOND


CRASHER = Overlapper
