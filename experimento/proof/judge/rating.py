"""Give each harm of a trial its severity, from what the fault takes and what the harm leaves."""

from collections.abc import Sequence
from dataclasses import replace

from celery_accounting.effects.record import Action, Effect, EffectKind
from celery_accounting.faults import Fault, FaultEventKind
from experimento.causes.catalogue import Diagnosis
from experimento.proof.compare.claims import Claims, Place, list_places, list_writes
from experimento.proof.compare.content import mentions_new_failure
from experimento.proof.compare.usual import UsualRequest
from experimento.proof.judge.continuation import list_held_locks
from experimento.proof.judge.excuses import AttemptCounter
from experimento.proof.judge.model import Analysis, Verdict
from experimento.proof.judge.occasion import (
    ORDINARY_DELAY,
    find_occasion,
    is_near_payment,
    is_under_claim,
    list_payments,
)
from experimento.proof.model.evidence import Evidence
from experimento.proof.model.harm import Harm, HarmKind
from experimento.proof.model.mechanism import Mechanism
from experimento.proof.model.points import Deviation, EffectDifference
from experimento.proof.model.recording import list_effects
from experimento.proof.model.severity import Damage, Occasion, Rating

_CONNECTION_ERRORS = (".InterfaceError", ".OperationalError")  # as PEP 249 names them


def rate_verdict(verdict: Verdict, analysis: Analysis, usual: UsualRequest | None) -> Verdict:
    """Return a verdict with the rating of each harm, and of whatever it leaves undecided."""
    occasion = find_occasion(analysis.point, usual)
    if occasion is Occasion.SHORT_INTERVAL and analysis.evidence.overlap and analysis.evidence.overlap.guard:
        occasion = Occasion.QUEUED_TICKS  # its lock stops a later run, but not a simultaneous one
    is_any_error = occasion is Occasion.MIDWAY and is_under_claim(analysis.point, usual)
    is_any_error = is_any_error and not _has_handler_lost_connection(analysis.evidence)
    harms = []
    for harm in verdict.harms:
        needed = Occasion.UNDER_CLAIM if is_any_error and harm.kind is HarmKind.STUCK else occasion
        harms.append(replace(harm, rating=Rating(needed, _find_damage(harm, analysis, usual))))
    doubt_rating = Rating(occasion, _find_possible_damage(verdict.effects, analysis, usual))
    worst_case = verdict.worst_case and rate_verdict(verdict.worst_case, analysis, usual)
    return replace(verdict, harms=harms, doubt_rating=doubt_rating, worst_case=worst_case)


def _has_handler_lost_connection(evidence: Evidence) -> bool:
    """A handler that fails on the connection which the fault broke says nothing about any other exception."""
    failed = evidence.point.effect
    if not (evidence.failed_handler and failed and failed.kind is EffectKind.SQL):
        return False
    error = evidence.find_in_log(FaultEventKind.CALLBACK_RAISED) or evidence.find_in_log(FaultEventKind.RAISED)
    return error.endswith(_CONNECTION_ERRORS) and not error.startswith("sqlite3.")


def _find_damage(harm: Harm, analysis: Analysis, usual: UsualRequest | None) -> Damage:
    if harm.mechanism is Mechanism.EARLY_PUBLICATION:
        return Damage.EARLY_PUBLICATION
    if harm.kind is HarmKind.DELAYED:
        return _find_damage_of_delay(harm, analysis, usual)
    if harm.cause is Diagnosis.BREAKS_LATER_REQUESTS:
        return Damage.UNKNOWN
    if harm.effects or not harm.is_loss:
        possible = _find_possible_damage(harm.effects, analysis, usual)
        if possible is not Damage.UNKNOWN:
            return possible
    if harm.is_loss:
        return _find_damage_of_loss(harm, analysis, usual) if usual else Damage.LOSS
    return _find_damage_of_repeat(harm, analysis.evidence) if harm.is_repeat else Damage.UNKNOWN


def _find_damage_of_repeat(harm: Harm, evidence: Evidence) -> Damage:
    """A mail that a bounded retry sends again after its own lost answer is low, since giving up may lose it.

    Ticks never end, so they are no bounded retry. An endless retry shows in the trial that fails every attempt.
    """
    point = evidence.point
    failed = point.effect
    if not (failed and failed.kind is EffectKind.MAIL and point.fault in (Fault.ANSWER_LOST, Fault.HANG_UP)):
        return Damage.REPEAT
    (repeat,) = harm.effects
    is_failed_mail = (repeat.task, repeat.kind, repeat.where) == (point.task, failed.kind, failed.where)
    is_same_call = is_failed_mail and repeat.caller in ("", failed.caller)
    has_one_copy_per_error = repeat.count - repeat.expected <= evidence.failed_attempts
    is_left_to_tick = evidence.next_tick is not None and not evidence.next_tick.follows_repeat
    is_bounded = not (evidence.is_endless or is_left_to_tick)
    return Damage.MAIL_IN_DOUBT if is_same_call and has_one_copy_per_error and is_bounded else Damage.REPEAT


def _find_damage_of_delay(harm: Harm, analysis: Analysis, usual: UsualRequest | None) -> Damage:
    """A lock that stays for a minute delays the work. One that stays for a day leaves it stuck."""
    tick = analysis.evidence.next_tick
    if harm.cause is not Diagnosis.STALE_LOCK:
        return Damage.LOSS if analysis.evidence.crash.is_stranded else Damage.DELAY
    if not tick:  # only a lock without an expiry is reported then
        locks = list_held_locks(analysis)
        is_bookkeeping = usual and all(usual.is_bookkeeping(lock.kind, lock.target) for lock in locks)
        return Damage.BOOKKEEPING if is_bookkeeping else Damage.LOSS
    if usual and _harms_payment(harm.effects, analysis, usual):
        return Damage.PAYMENT
    return Damage.DELAY if all(0 < lock.expiry <= ORDINARY_DELAY for lock in tick.locks) else Damage.LOSS


def _find_possible_damage(
    effects: Sequence[EffectDifference], analysis: Analysis, usual: UsualRequest | None
) -> Damage:
    """Return what some differing effects say by themselves. Without any, a nearby payment may be among them."""
    if not (usual and effects):
        return Damage.PAYMENT if is_near_payment(analysis.point, usual) else Damage.UNKNOWN
    if _harms_payment(effects, analysis, usual):
        return Damage.PAYMENT
    work = [effect for effect in effects if not usual.is_bookkeeping(effect.kind, effect.target)]
    if all(AttemptCounter().counts_attempts(effect, analysis) for effect in work):
        return Damage.BOOKKEEPING
    if any(effect.deviation is not Deviation.MISSING for effect in effects):
        return Damage.UNKNOWN
    if analysis.is_failed_by_sweeper:
        return Damage.RECORDED
    return Damage.HANDLED if _is_failed_by_handler(analysis) else Damage.UNKNOWN


def _is_failed_by_handler(analysis: Analysis) -> bool:
    """A pool process dies, and a receiver of `task_failure` stores `failed` in a row or a key of the request.

    A new row in a table of errors leaves the job as it was.
    """
    evidence = analysis.evidence
    operations = evidence.observation.after_worker_lost if evidence.observation else ()
    own = [operation for operation in operations if operation.has_ended and operation.task == evidence.crash.task]
    marks = Claims(effect for effect in list_effects(own) if mentions_new_failure(effect, analysis.usual_effects))
    written = {write.place.record for write in analysis.claims.writes}
    return any(mark.place.record in written for mark in marks.writes)


def _harms_payment(effects: Sequence[EffectDifference], analysis: Analysis, usual: UsualRequest) -> bool:
    """Return whether a payment may have been repeated, or was made without the write that records it."""
    if any(analysis.is_payment(effect) and effect.deviation is not Deviation.MISSING for effect in effects):
        return True
    made_calls = {effect.target for _owner, effect in analysis.effects}
    records = [record for call, record in list_payments(usual) if record and call.effect.target in made_calls]
    if not records:
        return False
    absent = [effect for effect in effects if effect.deviation in (Deviation.MISSING, Deviation.UNSEEN)]
    return any(record.effect in analysis.list_usual_effects_of(effect) for record in records for effect in absent)


def _find_damage_of_loss(harm: Harm, analysis: Analysis, usual: UsualRequest) -> Damage:
    evidence = analysis.evidence
    if harm.mechanism is Mechanism.LATE_WRITE:  # what replaces the task's write is the harm
        return Damage.LOSS
    if harm.trial.hits_web and (evidence.failure or evidence.is_unanswered):
        return Damage.SEEN
    if harm.kind is HarmKind.HALF_DONE:  # work that is stuck or skipped stays undone even if someone retries it
        is_unintended = analysis.has_stranded_items or evidence.lost_retry or analysis.owes_retry
        if analysis.handling.records and not analysis.has_stranded_items:
            return Damage.RECORDED
        left = [effect for _owner, effect in (*analysis.handling.left, *analysis.unsaved_children)]
        if not is_unintended and all(usual.is_bookkeeping(effect.kind, effect.target) for effect in left):
            return Damage.BOOKKEEPING
    work = [effect for effect in harm.effects if not usual.is_bookkeeping(effect.kind, effect.target)]
    if work and all(_is_replaced(effect, analysis) for effect in work):
        return Damage.REPLACED
    is_complete = harm.trigger.step.has_begun and not (analysis.differences or analysis.owes_retry)
    is_awaited = evidence.state is not None and (evidence.state.has_backend or evidence.state.effects == 0)
    return Damage.BOOKKEEPING if is_complete and not is_awaited else Damage.LOSS


def _is_replaced(missing: EffectDifference, analysis: Analysis) -> bool:
    """`state = 'started'` was never stored, but `state = 'done'` was. Nothing replaces `total = total + 5`."""
    absent = analysis.list_usual_effects_of(missing)
    if not (absent and missing.kind.is_store):
        return False
    usual = analysis.usual_effects
    is_release = any(write.is_removal for write in list_writes(absent[-1]))
    if not is_release and Claims(usual).is_temporary(absent[-1]):
        return True
    done_sites = {effect.site for _owner, effect in analysis.effects}
    later = [effect for effect in usual[usual.index(absent[-1]) + 1 :] if effect.site in done_sites]
    overwritten = set().union(*map(_list_assigned_places, later))
    return all(places and places <= overwritten for places in map(_list_assigned_places, absent))


def _list_assigned_places(effect: Effect) -> set[Place]:
    """Return each row and column, or each key and field, that a write overwrites. Timestamps do not count."""
    if effect.action is not Action.SET:
        return set()
    if effect.kind is not EffectKind.SQL:
        return {Place(effect.item, field) for field in effect.values}
    return {place for place in list_places(effect) if place.column}
