"""The judge's last step: give each harm its severity, by the table "Severity" of `celery_proof/docs/harm.md`.

A `Rating` has that table's two columns. The *occasion* is "what it takes", and comes from `occasion`. The *damage* is
"what it leaves", and is found here. `model/severity.py` says which of each are high.
"""

from collections.abc import Sequence
from dataclasses import replace

from celery_accounting.effects.record import Action, Effect, EffectKind
from celery_accounting.faults import Fault, FaultEventKind
from celery_proof.proof.compare.claims import Claims, Place, list_places, list_writes
from celery_proof.proof.compare.content import mentions_new_failure
from celery_proof.proof.compare.usual import UsualRequest
from celery_proof.proof.judge.excuses import AttemptCounter
from celery_proof.proof.judge.held_claims import list_held_locks
from celery_proof.proof.judge.model import Analysis, TrialVerdict
from celery_proof.proof.judge.occasion import (
    ORDINARY_DELAY,
    find_occasion,
    is_near_payment,
    is_under_claim,
    list_payments,
)
from celery_proof.proof.model.evidence import Evidence
from celery_proof.proof.model.harm import Harm, HarmKind
from celery_proof.proof.model.mechanism import Mechanism
from celery_proof.proof.model.points import Deviation, Doubt, EffectDifference
from celery_proof.proof.model.recording import list_effects
from celery_proof.proof.model.severity import Damage, Occasion, Rating
from experimento.causes.catalogue import Diagnosis

_CONNECTION_ERRORS = (".InterfaceError", ".OperationalError")  # as PEP 249 names them


def rate_verdict(verdict: TrialVerdict, analysis: Analysis, usual: UsualRequest | None) -> TrialVerdict:
    """Return a verdict with the rating of each harm, and of whatever it leaves undecided."""
    occasion = _find_trial_occasion(analysis.evidence, usual)
    harms = [replace(harm, rating=_rate_harm(harm, occasion, analysis, usual)) for harm in verdict.harms]
    has_untried_claim = any(effect.doubt is Doubt.UNTRIED_CLAIM for effect in verdict.effects)
    if has_untried_claim or not analysis.evidence.has_ended:  # the work may be stuck
        occasion = _find_occasion_if_stuck(occasion, analysis, usual)
    doubt_rating = Rating(occasion, _find_possible_damage(verdict.effects, analysis, usual))
    worst_case = rate_verdict(verdict.worst_case, analysis, usual) if verdict.worst_case else None
    return replace(verdict, harms=harms, doubt_rating=doubt_rating, worst_case=worst_case)


def _find_trial_occasion(evidence: Evidence, usual: UsualRequest | None) -> Occasion:
    """Return what it takes for a trial's fault to happen in production."""
    occasion = find_occasion(evidence.point, usual)
    has_racy_lock = evidence.overlap and evidence.overlap.guard
    if occasion is Occasion.SHORT_INTERVAL and has_racy_lock:
        return Occasion.QUEUED_TICKS  # the lock stops a later tick, so two must leave the queue together
    return occasion


def _rate_harm(harm: Harm, occasion: Occasion, analysis: Analysis, usual: UsualRequest | None) -> Rating:
    """Return a harm's damage, with what it takes to do that harm."""
    if harm.kind is HarmKind.STUCK:
        occasion = _find_occasion_if_stuck(occasion, analysis, usual)
    return Rating(occasion, _find_damage(harm, analysis, usual))


def _find_occasion_if_stuck(occasion: Occasion, analysis: Analysis, usual: UsualRequest | None) -> Occasion:
    """Return the trial's occasion, or a commoner one if any exception would leave the work stuck.

    A database seldom fails between `processing` and `done`. But if that leaves the order stuck, so would any bug.
    """
    if occasion is not Occasion.MIDWAY or _has_handler_lost_connection(analysis.evidence):
        return occasion
    return Occasion.UNDER_CLAIM if is_under_claim(analysis.point, usual) else occasion


def _has_handler_lost_connection(evidence: Evidence) -> bool:
    """Return whether the error handler failed on the database connection that the fault broke.

    After any other exception, that handler might have released the claim. SQLite has no connection to lose.
    """
    if not evidence.failed_handler:
        return False
    failed = evidence.point.effect
    if failed is None or failed.kind is not EffectKind.SQL:
        return False
    error = evidence.handler_exception or evidence.find_in_log(FaultEventKind.RAISED)
    return error.endswith(_CONNECTION_ERRORS) and not error.startswith("sqlite3.")


def _find_damage(harm: Harm, analysis: Analysis, usual: UsualRequest | None) -> Damage:
    """Return what a harm leaves. UNKNOWN counts as high."""
    if harm.mechanism is Mechanism.EARLY_PUBLICATION:
        return Damage.EARLY_PUBLICATION
    if harm.kind is HarmKind.DELAYED:
        return _find_damage_of_delay(harm, analysis, usual)
    if harm.cause is Diagnosis.BREAKS_LATER_REQUESTS:
        return Damage.UNKNOWN
    # The effects may settle it, as a payment or mere bookkeeping does.
    is_loss_without_effects = harm.is_loss and not harm.effects
    if not is_loss_without_effects:
        possible = _find_possible_damage(harm.effects, analysis, usual)
        if possible is not Damage.UNKNOWN:
            return possible
    if harm.is_loss:
        return _find_damage_of_loss(harm, analysis, usual) if usual else Damage.LOSS
    return _find_damage_of_repeat(harm, analysis.evidence) if harm.is_repeat else Damage.UNKNOWN


def _find_damage_of_repeat(harm: Harm, evidence: Evidence) -> Damage:
    """Return REPEAT, or the low MAIL_IN_DOUBT for a mail that a bounded retry sent again after its own lost answer.

    The code cannot know that the first mail left, so giving up might lose it.
    """
    point = evidence.point
    if point.fault not in (Fault.ANSWER_LOST, Fault.HANG_UP):
        return Damage.REPEAT
    failed = point.effect
    if failed is None or failed.kind is not EffectKind.MAIL:
        return Damage.REPEAT

    (repeat,) = harm.effects  # after an error, each repeat has its own harm
    is_on_failed_line = (repeat.task, repeat.kind, repeat.where) == (point.task, failed.kind, failed.where)
    is_failed_mail = is_on_failed_line and repeat.caller in ("", failed.caller)
    if not is_failed_mail:
        return Damage.REPEAT
    extra_mails = repeat.count - repeat.expected
    if extra_mails > evidence.failed_attempts:  # a batch also sent its earlier mails again
        return Damage.REPEAT
    is_repeated_by_tick = evidence.next_tick is not None and not evidence.next_tick.follows_repeat
    if evidence.is_endless or is_repeated_by_tick:  # ticks never end, so they are no bounded retry either
        return Damage.REPEAT
    return Damage.MAIL_IN_DOUBT


def _find_damage_of_delay(harm: Harm, analysis: Analysis, usual: UsualRequest | None) -> Damage:
    """Return what a held message or a stale lock leaves.

    A lock that stays for a minute delays the work. One that stays for a day counts as a loss.
    """
    tick = analysis.evidence.next_tick
    if harm.cause is not Diagnosis.STALE_LOCK:  # a held message, which is stranded if no worker would requeue it
        return Damage.LOSS if analysis.evidence.crash.is_stranded else Damage.DELAY
    if not tick:  # only a lock without an expiry is reported then
        locks = list_held_locks(analysis)
        is_bookkeeping = usual and all(usual.is_bookkeeping(lock.kind, lock.target) for lock in locks)
        return Damage.BOOKKEEPING if is_bookkeeping else Damage.LOSS
    if usual and _harms_payment(harm.effects, analysis, usual):
        return Damage.PAYMENT
    do_locks_expire_soon = all(0 < lock.expiry <= ORDINARY_DELAY for lock in tick.locks)
    return Damage.DELAY if do_locks_expire_soon else Damage.LOSS


def _find_possible_damage(  # noqa: PLR0911 - one per rule
    effects: Sequence[EffectDifference], analysis: Analysis, usual: UsualRequest | None
) -> Damage:
    """Return the damage that some differing effects imply, whatever harm they belong to; UNKNOWN if they imply none."""
    if usual is None:
        return Damage.UNKNOWN
    if not effects:  # nothing shows what went wrong, so assume the worst of code that pays
        return Damage.PAYMENT if is_near_payment(analysis.point, usual) else Damage.UNKNOWN
    if _harms_payment(effects, analysis, usual):
        return Damage.PAYMENT
    work = [effect for effect in effects if not usual.is_bookkeeping(effect.kind, effect.target)]
    is_only_bookkeeping = all(AttemptCounter().counts_attempts(effect, analysis) for effect in work)
    if is_only_bookkeeping:
        return Damage.BOOKKEEPING
    # Storing `failed` accounts for missing work, but not for a repeat or a doubt.
    if any(effect.deviation is not Deviation.MISSING for effect in effects):
        return Damage.UNKNOWN
    if analysis.is_failed_by_sweeper:
        return Damage.RECORDED
    return Damage.HANDLED if _is_failed_by_handler(analysis) else Damage.UNKNOWN


def _is_failed_by_handler(analysis: Analysis) -> bool:
    """Return whether a handler marked one of the request's rows or keys as failed after the pool process died.

    A receiver of `task_failure` sets the job's state to `failed`. A new row in a table of errors does not count,
    since it leaves the job as it was.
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
    maybe_missing = [effect for effect in effects if effect.deviation in (Deviation.MISSING, Deviation.UNSEEN)]
    absent_effects = [effect for missing in maybe_missing for effect in analysis.list_usual_effects_of(missing)]
    return any(record.effect in absent_effects for record in records)


def _find_damage_of_loss(harm: Harm, analysis: Analysis, usual: UsualRequest) -> Damage:  # noqa: PLR0911 - one per rule
    """Return LOSS, or a low damage if the failure is visible or nothing of value is affected."""
    if harm.mechanism is Mechanism.LATE_WRITE:  # here the write that replaces the task's result is itself the harm
        return Damage.LOSS
    has_request_failed = analysis.evidence.failure or analysis.evidence.is_unanswered
    if harm.trial.hits_web and has_request_failed:
        return Damage.SEEN
    # Someone may retry work that is half done. Work that is stuck or skipped would stay undone even then.
    if harm.kind is HarmKind.HALF_DONE and not analysis.has_stranded_items:
        if analysis.handling.records:
            return Damage.RECORDED
        if _has_given_up_after_bookkeeping(analysis, usual):
            return Damage.BOOKKEEPING
    missing_work = [effect for effect in harm.effects if not usual.is_bookkeeping(effect.kind, effect.target)]
    if missing_work and all(_is_replaced(effect, analysis) for effect in missing_work):
        return Damage.REPLACED
    if _is_lost_only_in_celery(harm, analysis):
        state = analysis.evidence.state
        return Damage.RESULT if state and state.has_backend else Damage.BOOKKEEPING
    return Damage.LOSS


def _has_given_up_after_bookkeeping(analysis: Analysis, usual: UsualRequest) -> bool:
    """Return whether a task for which no retry was due left only bookkeeping, such as a key with its progress."""
    if analysis.evidence.lost_retry or analysis.owes_retry:
        return False
    left = (*analysis.handling.left, *analysis.unsaved_children)
    return all(usual.is_bookkeeping(effect.kind, effect.target) for _owner, effect in left)


def _is_lost_only_in_celery(harm: Harm, analysis: Analysis) -> bool:
    """Return whether a lost task had all its effects, perhaps through the copy that a sweeper published.

    A task sends its mail, and is killed just before Celery records its success.
    """
    has_work_begun = harm.trigger.step.has_begun or harm.trigger.task in analysis.taken_over
    if not has_work_begun:
        return False
    if analysis.differences or analysis.owes_retry:
        return False
    state = analysis.evidence.state
    witness_found_nothing = state is not None and state.effects == 0
    return not witness_found_nothing


def _is_replaced(missing: EffectDifference, analysis: Analysis) -> bool:
    """Return whether a missing write would have been removed or overwritten anyway.

    `state = 'started'` was never stored, but `state = 'done'` was. Nothing replaces `total = total + 5`.
    """
    if not missing.kind.is_store:
        return False
    absent_writes = analysis.list_usual_effects_of(missing)
    if not absent_writes:
        return False
    last_absent = absent_writes[-1]
    usual = analysis.usual_effects
    is_release = any(write.is_removal for write in list_writes(last_absent))
    if not is_release and Claims(usual).is_temporary(last_absent):  # a lock that was never taken is not missed
        return True

    done_sites = {effect.site for _owner, effect in analysis.effects}
    later_effects = usual[usual.index(last_absent) + 1 :]
    overwritten: set[Place] = set()
    for effect in later_effects:
        if effect.site in done_sites:
            overwritten |= _list_assigned_places(effect)
    places_by_write = [_list_assigned_places(write) for write in absent_writes]
    return all(places and places <= overwritten for places in places_by_write)


def _list_assigned_places(effect: Effect) -> set[Place]:
    """Return each row and column, or each key and field, that a write overwrites. Timestamps do not count."""
    if effect.action is not Action.SET:
        return set()
    if effect.kind is not EffectKind.SQL:
        return {Place(effect.item, field) for field in effect.values}
    return {place for place in list_places(effect) if place.column}
