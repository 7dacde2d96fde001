"""Tell a record of failure from a fallback, in code that catches an error and then reports success.

The agent records no values, so `rate = 1.0` and `code = 503` look alike. That leaves the result undecided,
unless the file has `[app] lost_work = "note"`.
"""

from collections.abc import Iterator

from celery_accounting.effects.digests import NULL
from celery_accounting.effects.record import Action, Effect, EffectKind
from celery_accounting.faults import FaultEventKind
from celery_proof.proof.compare.changes import are_equal
from celery_proof.proof.compare.claims import Claims, Write, is_stored, list_column_writes
from celery_proof.proof.compare.content import mentions_new_failure, mentions_new_setback
from celery_proof.proof.judge.model import Analysis
from celery_proof.proof.model.names import Guess
from celery_proof.proof.model.points import Deviation, Doubt, EffectDifference


def has_certain_record(analysis: Analysis) -> bool:
    """Return whether a handler's effect cannot pass for the work's result. None can if the error was raised too."""
    records = analysis.handling.records
    return any(analysis.evidence.failure or _is_certain(record, analysis) for record in records)


def has_doubtful_record(analysis: Analysis) -> bool:
    """Return whether the handlers stored something, and the file does not let that count as a record of failure."""
    if not (analysis.declared.is_lost_work_high and analysis.handling.records):
        return False
    return not (has_certain_record(analysis) or _has_other_outcome(analysis))


def list_unanswered_reads(analysis: Analysis) -> Iterator[EffectDifference]:
    """Yield the HTTP read that failed, if its task had further effects without its answer and recorded no failure.

    `except RequestException: rate = 1.0` leaves every usual effect, so no comparison needs to show it.
    """
    point = analysis.point
    evidence = analysis.evidence
    read = point.effect
    if not (analysis.declared.is_lost_work_high and point.fault and read and read.is_read) or point.trial.hits_web:
        return
    is_handled = evidence.failure or evidence.count_in_log(FaultEventKind.PASSED) or has_certain_record(analysis)
    if not is_handled and _has_effect_without_answer(analysis):
        yield EffectDifference(
            Deviation.UNSEEN,
            point.task,
            read.kind,
            read.target,
            read.where,
            doubt=Doubt.FALLBACK,
            own_line=read.own_line,
        )


def _has_effect_without_answer(analysis: Analysis) -> bool:
    """Return whether a run had an effect after its read failed, and before another line read the same address."""
    evidence = analysis.evidence
    failures = {(event.process, event.number) for event in evidence.fault_log if event.kind is FaultEventKind.INJECTED}
    failed_runs = set()
    for call in evidence.observation.calls if evidence.observation else ():
        if (call.process, call.number) in failures:
            failed_runs.add(call.run)
        elif any(effect.target == analysis.failed_effect.target for effect in call.effects):
            failed_runs.discard(call.run)
        elif call.run in failed_runs and call.effects and not call.is_read:
            return True
    return False


def _is_certain(record: Effect, analysis: Analysis) -> bool:
    """Return whether a record is a message, names the failure, or sets the work aside for later."""
    usual = _list_usual_writes(record, analysis)
    if not is_stored(record) or mentions_new_failure(record, usual):
        return True
    if not usual and _adds_entries(record) and (_is_backlog(record, analysis) or _says_unfinished(record, analysis)):
        return True
    return any(map(Guess.FAILURE.fits, _list_unusual_names(record, analysis)))


def _is_backlog(record: Effect, analysis: Analysis) -> bool:
    """Return whether a target is named like `dead_letters` or `retry_queue`, unless the file declares it work."""
    has_name = any(guess.fits(record.target) for guess in (Guess.BACKLOG, Guess.FAILURE, Guess.ATTEMPT))
    return has_name and analysis.declared.find_treatment(record.kind, record.target) != "work"


def _has_other_outcome(analysis: Analysis) -> bool:
    """Return whether a handler stored a setback, an attempt or a retry's time in place of a write of success.

    `attempts + 1` beside the usual `notified = true` is none. Nor is any state after a failed lookup, because a
    lookup's fallback is often a state.
    """
    if analysis.failed_effect.is_read or not _lacks_usual_value(analysis):
        return False
    return any(_says_unfinished(record, analysis) for record in analysis.handling.records)


def _says_unfinished(record: Effect, analysis: Analysis) -> bool:
    """`status = 'bounced'` does. `status = 'approved'` does not, even if the usual value is `held`."""
    names = _list_unusual_names(record, analysis)
    if names and mentions_new_setback(record, _list_usual_writes(record, analysis)):
        return True
    return any(Guess.ATTEMPT.fits(name) or Guess.RETRY_TIME.fits(name) for name in names)


def _list_usual_writes(record: Effect, analysis: Analysis) -> list[Effect]:
    return [effect for effect in analysis.usual_effects if effect.target == record.target]


def _lacks_usual_value(analysis: Analysis) -> bool:
    """Return whether a usual write is missing, and no handler stored the same values.

    In a batch of two rows, the other row's `sent = true` does not stand for this one's.
    """
    stored = analysis.claims.standing
    for missing in analysis.missing:
        absent = list(filter(is_stored, analysis.list_usual_effects_of(missing)))
        if any(effect.changes is None for effect in absent):
            return True
        usual_writes = list_column_writes(*absent)
        if any(_count_equal_rows(write, stored) < _count_equal_rows(write, usual_writes) for write in usual_writes):
            return True
    return False


def _count_equal_rows(write: Write, others: list[Write]) -> int:
    return len({other.place for other in others if _is_among(write, [other])})


def _list_unusual_names(record: Effect, analysis: Analysis) -> list[str]:
    """Return the key, the file or the columns that get an unusual value, unless the file declares them work."""
    declared = analysis.declared
    if record.kind is not EffectKind.SQL:
        is_work = declared.find_treatment(record.kind, record.target) == "work"
        return [] if is_work else [record.target, record.hash_field]
    if record.changes is None:
        return list(record.values)
    usual = Claims(analysis.usual_effects).standing
    writes = [write for write in list_column_writes(record) if NULL not in write.value and not _is_among(write, usual)]
    return [write.column for write in writes if not declared.is_work_column(write.table, write.column)]


def _is_among(write: Write, others: list[Write]) -> bool:
    """Return whether another write gives the same column the same value. Any two times count as the same."""
    values = [other.value for other in others if other.name == write.name]
    is_time = len(write.value) != 1
    return any((is_time and len(value) != 1) or are_equal(write.value, value) for value in values)


def _adds_entries(effect: Effect) -> bool:
    """Return whether an effect inserts a row, creates a file, or adds to a list, a set or a file."""
    if effect.changes:
        return any(row.before is None for row in effect.changes)
    return effect.is_new or effect.action is Action.ADD or effect.target.startswith(("SADD ", "ZADD "))
