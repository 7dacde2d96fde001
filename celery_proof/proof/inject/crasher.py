"""The interface through which the proof injects one kind of fault."""

import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import NamedTuple

from celery_accounting.event import Event
from celery_proof.processes.restarter import Restarter
from celery_proof.proof.compare.request import ObservedRequest
from celery_proof.proof.inject.pauses import PauseControl
from celery_proof.proof.judge.continuation import choose_claim_wait
from celery_proof.proof.judge.uncrashed import UncrashedRequest, blame_on_proof
from celery_proof.proof.judge.verdict import judge_trial
from celery_proof.proof.model.evidence import Crash, Evidence
from celery_proof.proof.model.points import CrashPoint, Deviation, has_missing
from celery_proof.proof.model.row import CrashOutcome
from celery_proof.proof.model.steps import CrashStep
from celery_proof.proof.observe.damage import find_work_state
from celery_proof.proof.observe.follower import MAX_HARMED, Follower
from celery_proof.proof.observe.leftovers import Mix
from celery_proof.proof.observe.probe import Probe
from celery_proof.proof.observe.relays import RelaySearch
from celery_proof.proof.observe.sending import LockedOut, Missed
from comun.errors import SuiteError
from comun.i18n.language import _
from comun.secrets import mask
from comun.text import clean
from experimento.causes.catalogue import Diagnosis
from experimento.causes.model import Fact

_MAX_REPEATS = 3  # of a crash after which a task fails as it also does without one

# Sends a request and crashes it, or raises Missed. The function that it returns waits for the evidence.
CrashRequest = Callable[[Probe], Callable[[], Evidence]]


class Unrecorded(Missed):
    """Raised when the request was not recorded from its beginning, or not apart from another client's."""


class NotInjectable(SuiteError):
    """Raised when the agent cannot make an effect fail. Without a `limit`, no such fault exists."""

    def __init__(self, limit: Fact | None) -> None:
        super().__init__(limit.code if limit else "")
        self.limit = limit


@dataclass
class _Tries:
    """The requests that have been sent for one point without giving its row."""

    began: float  # monotonic time
    misses: int = 0  # those that did not get to the point, although no task failed
    forestalled: int = 0  # those among them in which another task or the view had added the point's row
    repeats: int = 0  # those that were crashed
    uncrashed: list[UncrashedRequest] = field(default_factory=list)
    why: str = ""  # what became of the last one


@dataclass(frozen=True)
class CrashContext:
    """What the crashers of one proof share."""

    follower: Follower
    restarter: Restarter
    control: PauseControl
    points: Sequence[CrashPoint]  # all the planned crashes, in the order in which they are made
    tolerated_hold: float  # seconds for which a message may be held without harm
    # The name and call of each task that the witnesses do not cover: they were satisfied before it ran.
    unwitnessed: set[tuple[str, int]] = field(default_factory=set)
    # The points that no request got to, only because another task or the view had added their row.
    forestalled: set[CrashPoint] = field(default_factory=set)
    relays: RelaySearch = field(default_factory=RelaySearch)
    shares_trials: bool = False  # a point is skipped if an earlier trial stands in for it
    shared_deploys: Mapping[CrashPoint, CrashPoint] = field(default_factory=dict)  # the planned stand-in of each


class WorkerTable(NamedTuple):
    """A `[[process]]` that runs a Celery worker."""

    name: str
    is_prefork: bool
    is_whole: bool  # it names the worker, and not only a pool process
    signals_all: bool  # a deploy sends SIGTERM to all its processes


class LoadSetup(NamedTuple):
    """What decides the faults to run under load."""

    workers: Sequence[WorkerTable]
    causes: Collection[Diagnosis]  # the diagnoses that are or were a risk
    faults: Collection[str]  # the names that `faults run` accepts for this experiment file


class Crasher(ABC):
    """Injects one kind of fault. Methods raise SuiteError if the proof cannot go on."""

    max_misses = 3  # requests per point: another client's task may take the pause

    def __init__(self, context: CrashContext) -> None:
        self._context = context
        self._follower = context.follower
        self._restarter = context.restarter
        self._control = context.control
        self._system = context.follower.system

    @staticmethod
    def list_load_faults(setup: LoadSetup) -> list[str]:
        """Return the names of the faults of `faults run` that stand for this kind under load."""
        return []

    def introduce(self, point: CrashPoint) -> str:
        """Return a message to print before a crash's line of progress, or ""."""
        return ""

    def plan_follow_up(self, evidence: Evidence) -> CrashPoint | None:
        """Return a further fault that a trial calls for."""
        return None

    def can_stand_in(self, trial: Evidence, point: CrashPoint) -> bool:
        """Return whether an earlier, harmless trial shows that the fault at a point is harmless too."""
        return False

    @abstractmethod
    def crash(self, point: CrashPoint) -> Evidence:
        """Send a request, crash it at a point, restart what died, and return what became of the request."""

    def _crash_with_retries(self, point: CrashPoint, crash_request: CrashRequest) -> Evidence:
        """Send requests until one is crashed at the point. If none gets there, the evidence says why."""
        tries = _Tries(time.monotonic())
        for _try in range(MAX_HARMED):
            if evidence := self._follower.run_request(partial(self._try_crash, point, crash_request, tries)):
                return evidence
            if tries.misses == self.max_misses:
                break
        if tries.forestalled == self.max_misses:
            self._context.forestalled.add(point)
        blame_on_proof(tries.uncrashed)  # what happens every time at one point may come from its pause
        return Evidence(Crash(point), why=tries.why, seconds=time.monotonic() - tries.began)

    def _try_crash(
        self, point: CrashPoint, crash_request: CrashRequest, tries: _Tries, probe: Probe
    ) -> Evidence | None:
        """Send one request, and return its evidence; None if another is needed."""
        try:
            collect_evidence = crash_request(probe)
        except Missed as exc:
            self._note_miss(point, exc, tries, probe)
            if probe.is_overdue:  # another request would get the whole limit again
                return Evidence(Crash(point), why=probe.explain_limit(), seconds=time.monotonic() - tries.began)
            return None
        except NotInjectable:  # the request has ended without any fault
            self._follower.damage.note(probe, None)
            raise
        self._follower.uncrashed.note_crash(point)
        evidence = replace(collect_evidence(), seconds=time.monotonic() - tries.began, sent_at=probe.sent_at)
        if probe.is_overdue:
            self._follower.damage.note_abandoned(probe)
            return replace(evidence, has_ended=False, why=probe.explain_limit())
        clock = self._control.clock
        evidence = replace(evidence, expired_keys=clock.read_expired_keys(), kept_keys=clock.read_kept_keys())
        self._follower.damage.note(probe, find_work_state(evidence, self._follower.usual))
        is_rolled_back = point.effect is not None and point.effect.follows_early_publication
        may_be_chance = not is_rolled_back and self._follower.uncrashed.has_seen(self._list_failures(probe))
        can_repeat = tries.repeats < _MAX_REPEATS
        mix = self._separate_leftovers(evidence, probe, can_repeat=can_repeat)
        if (may_be_chance or mix is not Mix.NONE) and can_repeat:
            tries.repeats += 1
            return None
        is_inconclusive = mix is Mix.AT_FAULT and not self._follower.analyze(evidence).select(Deviation.REPEATED)
        if is_inconclusive or mix is Mix.INSEPARABLE:
            why = _("cada tic retoma el trabajo que dejó un fallo anterior. Haga que `prepare` retire las filas viejas")
            return Evidence(Crash(point), why=why, seconds=evidence.seconds)
        return self._check_later_requests(evidence, probe, collect_evidence, tries)

    def _separate_leftovers(self, evidence: Evidence, probe: Probe, *, can_repeat: bool) -> Mix:
        """Return whether a trial did work that earlier ones had left, and remember what it leaves itself.

        If it has to be made again, a normal request first takes up what it has postponed, once that is due.
        """
        watcher = self._follower.watcher
        if not (watcher and evidence.observation):
            return Mix.NONE
        analysis = self._follower.analyze(evidence)
        request = ObservedRequest(watcher.usual, evidence.observation)
        mix = watcher.leftovers.find_mix(analysis, request)
        delay = watcher.leftovers.measure_delay(evidence.observation)
        watcher.leftovers.note_trial(analysis, request)
        if mix is not Mix.NONE and can_repeat and analysis.missing:
            probe.follow(min(delay, self._system.tables.require.deadline))
            for failed in self._follower.check_next_request():  # the trial's repeat will show whether it causes that
                self._follower.uncrashed.dismiss_similar(failed)
        return mix

    def _note_miss(self, point: CrashPoint, miss: Missed, tries: _Tries, probe: Probe) -> None:
        """Let a request that missed its crash end, and keep what became of it."""
        tries.why = str(miss)
        if probe.was_crashed and not isinstance(miss, Unrecorded):  # the fault was given up halfway
            self._follower.uncrashed.note_crash(point)
            self._follower.damage.note_abandoned(probe)
            probe.wait(probe.has_settled)
        elif request := self._follower.follow_missed(probe, miss):
            tries.uncrashed.append(request)
            if request.is_harmed:
                tries.why = _describe_early_failure(request.describe_failure())
                return
        if isinstance(miss, Unrecorded):
            self._follower.damage.note_abandoned(probe)
            return
        tries.misses += 1
        watcher = self._follower.watcher
        if watcher and point.effect and watcher.was_forestalled(probe, point.effect):
            tries.forestalled += 1
            self._follower.damage.note(probe, None)

    def _list_failures(self, probe: Probe) -> list[Event]:
        """Return the failures of a request's tasks so far, apart from those that every request may have."""
        watcher = self._follower.watcher
        failures = watcher.list_failures(probe) if watcher and not probe.id else probe.trace.failures
        return self._follower.uncrashed.select_unusual(failures)

    def _check_no_failure(self, probe: Probe) -> None:
        """Raise Missed if a task has failed already, since the crash would be blamed for it."""
        if failures := self._list_failures(probe):
            raise Missed(_describe_early_failure(clean(failures[0].detail)))

    def _check_later_requests(
        self, evidence: Evidence, probe: Probe, collect_again: Callable[[], Evidence], tries: _Tries
    ) -> Evidence | None:
        """Send another request after a crash between two effects, or after one that left work which it may take over.

        If it does take that work over, the crash is observed again. If it fails, the evidence says so.
        Return None if the crash has to be repeated, to tell whether it made the application refuse requests.
        """
        watcher = self._follower.watcher
        row = judge_trial(evidence, self._follower.usual)
        has_recovered = bool(row.error or row.overlap) and row.outcome is CrashOutcome.ONCE
        if has_recovered or not (watcher and row.was_made):
            return evidence
        has_left_work = has_missing(row.effects)
        is_between_effects = row.point.step is CrashStep.EFFECT
        may_block_ticks = row.next_tick is not None and bool(row.effects or row.next_tick.locks)
        if not (is_between_effects or may_block_ticks or (has_left_work and watcher.may_share_work)):
            return evidence
        self._follower.wait_for_late_effects(probe)
        had_sweeper = watcher.has_sweeper
        try:
            failed = self._check_next_request(probe, evidence)
            # A rate limit may look like any other error, for example if the template of its page is missing.
            were_refused = bool(failed) and not any(request.row.request for request in failed)
            if were_refused and not tries.repeats and self._follower.is_refusal_temporary():
                tries.repeats += 1
                return None
        except LockedOut:
            if has_left_work and watcher.may_share_work:
                raise  # only that request could show whether the work is lost
            return evidence
        probe.read()
        if row.effects and not row.is_void and watcher.list_taken_over(probe):
            was_swept_meanwhile = watcher.has_sweeper and not had_sweeper
            evidence = replace(
                collect_again(),
                seconds=row.seconds,
                sent_at=row.sent_at,
                awaited_later_request=has_left_work and not was_swept_meanwhile,
                expired_keys=row.expired_keys,
                kept_keys=evidence.kept_keys,
            )
            self._follower.damage.note(probe, find_work_state(evidence, self._follower.usual))
        if not failed:
            return evidence
        for request in failed:
            self._follower.uncrashed.dismiss_similar(request)
        return replace(evidence, later_failure=mask(failed[-1].describe_failure()).rstrip("."))

    def _check_next_request(self, probe: Probe, evidence: Evidence) -> list[UncrashedRequest]:
        """Return the requests that fail after a crash. A wait that was skipped may yet see a lock or a claim expire."""
        self._follower.time_limits.note_claims(probe.operations)
        failed = self._follower.check_next_request()
        tick_wait = 0.0
        if failed and evidence.next_tick:
            blocked = replace(evidence, later_failure=failed[-1].describe_failure())
            tick_wait = choose_claim_wait(self._follower.analyze(blocked))
        wait = max(tick_wait, self._context.relays.seconds_left)
        if not (failed and wait):
            return failed
        for request in failed:
            self._follower.uncrashed.dismiss_similar(request)
        if tick_wait:
            self._follower.wait_for_claim(wait)
        else:
            probe.follow(wait, is_relay=True)
        return self._follower.check_next_request()


def _describe_early_failure(why: str) -> str:
    return _("la petición salió mal antes del fallo provocado: {why}", why=why)
