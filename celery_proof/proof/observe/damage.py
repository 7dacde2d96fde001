"""Keep a list of the proof's own requests that did not leave their usual work, so that the user can clean up.

A row of the report is not enough for that. A trial may send several requests, a harmless overlap may write twice, and
the proof's own rerun may finish the work that an error lost.
"""

from dataclasses import dataclass, replace
from enum import StrEnum

from celery_proof.proof.compare.usual import UsualRequest
from celery_proof.proof.judge.excuses import list_changes
from celery_proof.proof.judge.verdict import analyze, choose_policy, judge_trial
from celery_proof.proof.model.evidence import Evidence
from celery_proof.proof.model.points import Deviation, has_missing
from celery_proof.proof.model.row import CrashOutcome, CrashRow
from celery_proof.proof.observe.probe import Probe


class WorkState(StrEnum):
    """What was wrong with a request's work when the proof last saw it. The first that fits decides."""

    REPEATED = "repeated"
    UNFINISHED = "unfinished"
    UNKNOWN = "unknown"  # its result is undecided, or the proof stopped before it ended


@dataclass(frozen=True, slots=True)
class DamagedRequest:
    """One such request, as `diagnosis.json` stores it."""

    state: WorkState
    sent_at: float  # in epoch seconds
    request: str = ""  # the id by which the proof followed it, which may be only Celery's
    data_id: str = ""  # the id that its response or `prepare` gave, such as an order's


class DamageLog:
    """The latest state of each request that the proof has sent."""

    def __init__(self) -> None:
        self._by_time: dict[float, DamagedRequest | None] = {}  # None if the request is intact
        self._first_use: dict[str, float] = {}  # when the first request with each id was sent

    def list_requests(self) -> tuple[DamagedRequest, ...]:
        return tuple(request for _time, request in sorted(self._by_time.items()) if request)

    def note(self, probe: Probe, state: WorkState | None) -> None:
        """Store the state of a request, or None if it is intact."""
        for name in probe.data_ids:
            self._first_use.setdefault(name, probe.sent_at)
        # An id that an earlier request had too, such as the user's, does not tell them apart.
        new_ids = [name for name in probe.data_ids if self._first_use[name] == probe.sent_at]
        data_id = next(iter(new_ids or probe.data_ids), "")
        self._by_time[probe.sent_at] = DamagedRequest(state, probe.sent_at, probe.id, data_id) if state else None

    def note_abandoned(self, probe: Probe) -> None:
        """Note that the proof has stopped following a request, unless it was never sent or its state is known."""
        if probe.sent_at and probe.sent_at not in self._by_time:
            self.note(probe, WorkState.UNKNOWN)

    def note_outdated(self, sent_at: float) -> None:
        """Note that a relay or a sweeper may have finished a request after the proof last saw it."""
        request = self._by_time.get(sent_at)
        if request and request.state is WorkState.UNFINISHED:
            self.revise(sent_at, WorkState.UNKNOWN)

    def revise(self, sent_at: float, state: WorkState | None) -> None:
        """Give a listed request another state, or take it off the list with None."""
        if request := self._by_time.get(sent_at):
            self._by_time[sent_at] = replace(request, state=state) if state else None

    def note_uncrashed(self, probe: Probe, row: CrashRow) -> None:
        """Store the state of a request without a fault. One that was refused before any effect is intact."""
        if not probe.id:  # nothing has followed it
            probe.read()
        has_effects = any(operation.has_ended and operation.effects for operation in probe.operations)
        self.note(probe, _read_state(row) if probe.id or has_effects else None)


def find_work_state(evidence: Evidence, usual: UsualRequest | None) -> WorkState | None:
    """Return what a trial left of its request; None if it left all the usual work, or was refused without a trace."""
    is_view = evidence.point.trial.hits_web
    if not is_view:  # compare two runs with one, since a row that is added twice is there even without a race
        evidence = replace(evidence, overlap=None)
    row = judge_trial(evidence, usual)
    if row.is_void:
        return None
    if evidence.observation is None or not evidence.has_ended:
        return _read_state(row)

    analysis = analyze(evidence, choose_policy(evidence), usual)
    is_refused = is_view and bool(evidence.failure)
    if is_refused and not list_changes(analysis.effects, analysis):
        return None
    if analysis.rerun:  # it replaces the result of the error
        row = CrashRow(row.point, CrashOutcome.ONCE, effects=tuple(analysis.rerun.differences))
    else:
        row = replace(row, effects=(*row.effects, *analysis.differences))
    return _read_state(row)


def _read_state(row: CrashRow) -> WorkState | None:
    has_repeat = any(effect.deviation is Deviation.REPEATED for effect in row.effects)
    if has_repeat or row.outcome is CrashOutcome.EFFECT_TWICE:
        return WorkState.REPEATED
    if row.outcome is CrashOutcome.UNKNOWN:  # a second provider may have done the work that is missing
        return WorkState.UNKNOWN
    is_gone = row.outcome in (CrashOutcome.LOST, CrashOutcome.FAILED) and not row.is_only_in_records
    has_noted_loss = row.outcome is CrashOutcome.NOTED and row.error is not None and row.lacks_work
    if any((is_gone, has_noted_loss, has_missing(row.effects), row.leftovers)):
        return WorkState.UNFINISHED
    return WorkState.UNKNOWN if row.is_undecided or row.effects else None
