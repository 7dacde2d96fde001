"""The rules by which a missing or repeated effect is only undecided."""

from dataclasses import replace

from celery_accounting.effects.record import EffectKind
from celery_accounting.faults import FaultEventKind
from experimento.proof.judge.model import Analysis
from experimento.proof.model.points import Deviation, Doubt, EffectDifference


def add_doubts(analysis: Analysis) -> Analysis:
    """Turn into doubts the differences that the trial does not prove."""
    has_outrun_lease = bool(analysis.own_missing) and _has_outrun_lease(analysis)

    def add_doubt(difference: EffectDifference) -> EffectDifference:
        if difference.deviation is Deviation.MISSING and has_outrun_lease:
            return replace(difference, deviation=Deviation.UNSEEN, doubt=Doubt.LEASE)
        if difference.deviation is Deviation.REPEATED and _is_same_patch(difference, analysis):
            return replace(difference, deviation=Deviation.UNSEEN, doubt=Doubt.SAME_PATCH)
        return difference

    return replace(analysis, differences=list(map(add_doubt, analysis.differences)))


def _is_same_patch(difference: EffectDifference, analysis: Analysis) -> bool:
    """`PATCH {"status": "finished"}` may be sent twice, but `PATCH {"add": 10}` may not. Only the service knows."""
    if difference.kind is not EffectKind.HTTP or not difference.target.startswith("PATCH "):
        return False
    return len({effect.item for effect in analysis.list_effects_of(difference)}) <= difference.expected


def _has_outrun_lease(analysis: Analysis) -> bool:
    """A run sets `locked_until = now + 60 s`. Its retry is due in 180 s, runs at once, and finds the row taken."""
    evidence = analysis.evidence
    wait = evidence.crash.held + evidence.skipped_wait
    has_got_past = evidence.count_in_log(FaultEventKind.PASSED) or (evidence.fault_log and not evidence.is_single_error)
    if not wait or has_got_past:
        return False
    leases: dict[tuple[str, str], int | None] = {}  # by row and column; None once it is released
    for owner, effect in analysis.effects:
        for row in effect.changes or ():
            if owner == analysis.victim:
                leases |= {(row.row, column): row.leases.get(column) for column in row.after or row.before or ()}
    return any(seconds is not None and seconds <= wait for seconds in leases.values())
