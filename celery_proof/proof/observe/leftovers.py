"""Keep the work that earlier trials left unfinished apart from the present trial's.

An error makes a tick postpone its row for a second. That row falls due in the next trial, which then sends two mails.
"""

import time
from collections.abc import Iterable, Sequence
from enum import Enum, auto

from celery_accounting.effects.record import Effect, EffectKind, Operation
from celery_proof.proof.compare.request import ObservedRequest
from celery_proof.proof.compare.usual import UsualRequest
from celery_proof.proof.judge.model import Analysis
from celery_proof.proof.model.evidence import Observation
from celery_proof.proof.model.points import Deviation
from celery_proof.proof.model.recording import list_effects, list_row_changes

_CALLS = (EffectKind.HTTP, EffectKind.MAIL)


class Mix(Enum):
    """How much other work a trial's tasks did. A mixed trial is made again, and is judged only if that never helps.

    It is made again up to three times. If the work still cannot be told apart, the trial has no result.
    """

    NONE = auto()
    SEPARABLE = auto()  # its result stands
    AT_FAULT = auto()  # the fault may have hit the other work, so only a repeat of its own stands
    INSEPARABLE = auto()


class Leftovers:
    """The unfinished work of a proof's trials so far."""

    def __init__(self, usual: UsualRequest) -> None:
        self._usual = usual
        self._identifying_sites = _find_identifying_sites(usual)
        self._last_loss_at: float | None = None  # when a trial last lacked an effect, in epoch seconds
        self._calls: set[str] = set()  # the items of the mails and calls that unfinished ticks made
        self.rows: dict[str, float] = {}  # each with when it was left

    def note_trial(self, analysis: Analysis, request: ObservedRequest) -> None:
        """Remember a trial's work, unless it ended as usual."""
        began_at = analysis.evidence.sent_at
        if analysis.differences:
            self.rows |= dict.fromkeys(request.share.rows, began_at)
        if not analysis.missing:
            return
        self._last_loss_at = began_at
        if analysis.evidence.next_tick:
            calls = _list_calls(request.observation)
            self._calls |= {call.item for call in calls if call.site in self._identifying_sites}

    def forget_removed_rows(self, operations: Iterable[Operation]) -> None:
        """SQLite gives the key of a deleted row to the next one."""
        changes = list_row_changes(list_effects(operation for operation in operations if operation.has_ended))
        last_changes = {change.row: change for change in changes}
        for row, change in last_changes.items():
            if change.after is None:
                self.rows.pop(row, None)

    def measure_delay(self, observation: Observation) -> float:
        """Return the most seconds for which the work that has turned up in a trial can have been postponed."""
        times = [self.rows[row] for row in observation.earlier_rows if row in self.rows]
        now = time.time()
        return now - min(times, default=self._last_loss_at or now)

    def find_mix(self, analysis: Analysis, request: ObservedRequest) -> Mix:
        """Return whether a trial that is not noted yet also did other work."""
        observation = request.observation
        if any(call.item in self._calls for call in _list_calls(observation)):
            return Mix.INSEPARABLE
        if self._has_unexplained_calls(analysis):
            # Each attempt leaves new work to the next only if it stays unfinished itself.
            return Mix.INSEPARABLE if analysis.missing else Mix.SEPARABLE
        may_find_earlier_rows = bool(analysis.evidence.next_tick or observation.earlier_rows)
        if not (may_find_earlier_rows and self._has_extra_rows(observation)):
            return Mix.NONE
        if request.earlier_rows != observation.earlier_rows:  # they took the place of its own
            return Mix.INSEPARABLE
        return Mix.AT_FAULT if request.earlier_rows and request.share.has_fault_in_other_work else Mix.SEPARABLE

    def _has_extra_rows(self, observation: Observation) -> bool:
        """Return whether a request changed more prepared rows than usual, as when an old claim has run out."""
        if not self._usual.needs_work:  # a web request adds its own rows, so they are certainly its own
            return False
        usual_counts = self._usual.last.observation.count_found_rows()
        counts = observation.count_found_rows()
        return any(counts[table] > usual_counts[table] for table in usual_counts)

    def _has_unexplained_calls(self, analysis: Analysis) -> bool:
        """Return whether a task that looks for its work made extra calls, all different, and no row says for whom.

        Its queue is a sorted set in Redis, and it sends one mail to this trial's user and one to an earlier trial's.
        """
        patterns = self._usual.patterns
        looks_for_work = patterns.has_anonymous_task or analysis.evidence.next_tick is not None
        if self._last_loss_at is None or not looks_for_work or patterns.has_progress:
            return False
        repeats = [repeat for repeat in analysis.select(Deviation.REPEATED) if repeat.kind in _CALLS]
        return bool(repeats) and all(_are_distinct(analysis.list_effects_of(repeat)) for repeat in repeats)


def _find_identifying_sites(usual: UsualRequest) -> set[str]:
    """Return the sites whose mails or calls differ in every request, and so show which request they are for."""
    calls_by_baseline = [_list_calls(baseline.observation) for baseline in usual.baselines]
    constant_items = set.intersection(*({call.item for call in calls} for calls in calls_by_baseline))
    last_calls = calls_by_baseline[-1]
    return {call.site for call in last_calls} - {call.site for call in last_calls if call.item in constant_items}


def _list_calls(observation: Observation) -> list[Effect]:
    return [effect for effect in observation.list_tick_effects() if effect.item and effect.kind in _CALLS]


def _are_distinct(calls: Sequence[Effect]) -> bool:
    return len({call.item for call in calls}) == len(calls)
