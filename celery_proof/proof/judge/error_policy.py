"""Name the harm of an injected error, by the table "Harm" of `celery_proof/docs/harm.md`.

`handling` has separated the work from the error handlers, and `excuses` has taken out the harmless differences.
A repeat is then always harm, but a missing effect is often right: a task may fail visibly, or record its failure.
So most rules here judge the *completion*, which is what became of the work apart from any repeat.
`error_mechanisms` then says how the code came to do each harm.
"""

from collections.abc import Iterator
from dataclasses import replace
from itertools import takewhile

from celery_accounting.effects.record import EffectKind
from celery_accounting.faults import FaultEventKind
from celery_proof.proof.compare.claims import Claims, is_deletion, is_stored
from celery_proof.proof.judge.continuation import Continuation
from celery_proof.proof.judge.error_mechanisms import explain_loss, explain_repeat, has_published_for_lost_write
from celery_proof.proof.judge.excuses import has_left_work
from celery_proof.proof.judge.fallbacks import has_doubtful_record
from celery_proof.proof.judge.handling import may_undo
from celery_proof.proof.judge.model import Analysis, TrialVerdict
from celery_proof.proof.model.harm import LOSSES_AFTER_ERROR, Harm, HarmKind, describe_differences
from celery_proof.proof.model.points import DOUBTS, Deviation, Doubt, EffectDifference
from celery_proof.proof.model.recording import RELAY, OwnedEffect, list_effects
from comun.i18n.language import _
from experimento.causes import errors
from experimento.causes.crashed import OTHER_CONTENT
from experimento.causes.model import Fact


def decide(analysis: Analysis) -> TrialVerdict:
    """Return a verdict with a harm for each repeat, and one for the work that stayed undone."""
    completion = _judge_completion(analysis)
    kind = HarmKind.REPEATED if analysis.select(Deviation.REPEATED) else completion
    if kind is HarmKind.FAILED_VISIBLY:
        redone = _list_redone_differently(analysis)
        if redone:
            return TrialVerdict(HarmKind.UNDECIDED, effects=redone, why=_(DOUBTS[Doubt.REDONE]))

    harms = list(_list_harms(analysis, completion))
    effects = _select_shown_effects(analysis, completion)
    leftovers = _select_shown_leftovers(analysis, completion)
    if kind is HarmKind.UNDECIDED:
        return TrialVerdict(kind, harms, effects, why=_explain_doubt(analysis), left=leftovers)
    are_all_certain = all(effect.deviation.is_harm for effect in effects)
    return TrialVerdict(kind, harms, effects, is_counted=are_all_certain, left=leftovers)


def _judge_completion(analysis: Analysis) -> HarmKind:  # noqa: PLR0911 - one per rule
    """Return what became of the work, whatever was repeated on the way. NONE means that it got done."""
    continuation = Continuation(analysis)
    if continuation.has_outrun_expiry:  # the retry came early, and met a key that the real one would not
        return HarmKind.UNDECIDED
    if analysis.lacks_amounts:  # the retry stored a total without the orders that the first run had finished
        return HarmKind.SKIPPED
    if continuation.has_closed_undone_work:  # a sweeper stored `done`, but the mail never left
        return HarmKind.STUCK

    is_done_by_next_tick = analysis.evidence.next_tick and not analysis.missing
    outcome = HarmKind.NONE if is_done_by_next_tick else _judge_seen_effects(analysis)
    if outcome in LOSSES_AFTER_ERROR:  # a certain loss counts, whatever else is in doubt
        return outcome
    if outcome is HarmKind.NONE and analysis.select(Deviation.ALTERED, Deviation.UNEXPECTED):
        return HarmKind.UNDECIDED  # the mail left, but with other words than usual
    if _has_altered_retry(analysis):
        return HarmKind.UNDECIDED
    if analysis.select(Deviation.UNSEEN):  # as when the retry ran a child process again
        return HarmKind.UNDECIDED
    return outcome


def _has_altered_retry(analysis: Analysis) -> bool:
    """Return whether work is missing after a single error, whose call was retried with other content.

    A retry posts an empty body, and the task then fails. That failure does not explain the empty body.
    """
    if not analysis.missing:
        return False
    is_retry_of_single_error = analysis.evidence.is_single_error and Continuation(analysis).is_retry
    if not is_retry_of_single_error:
        return False
    failed = analysis.failed_effect
    return any((sent.where, sent.caller) == (failed.where, failed.caller) for sent in analysis.altered_messages)


def _list_redone_differently(analysis: Analysis) -> list[EffectDifference]:
    """Return, as doubts, the effects with other content of a further run that completed the work.

    A task fails, and a sweeper publishes it again with other arguments. The mail leaves, but it may be the wrong one.
    """
    is_republished = analysis.extra_runs or any(owner is RELAY for owner, _effect in analysis.effects)
    if analysis.missing or not is_republished:
        return []
    return [replace(effect, doubt=Doubt.REDONE) for effect in analysis.select(Deviation.ALTERED)]


def _judge_seen_effects(analysis: Analysis) -> HarmKind:  # noqa: PLR0911 - one per rule
    """Return what became of the work according to the recorded effects, before any doubt is considered."""
    if analysis.lacks_only_lease_release or _has_failed_only_to_unlock(analysis):
        return HarmKind.LOCKED
    if Continuation(analysis).was_turned_away:  # it gave up, and a later tick or rerun saw `processing`
        return HarmKind.STUCK
    if analysis.evidence.is_looping and not analysis.rerun:  # it keeps coming back, although the error is over
        return HarmKind.STUCK if analysis.missing else HarmKind.UNDECIDED
    if analysis.evidence.is_endless:
        return _judge_endless_retries(analysis)
    holds_redis_lock = any(lock.effect.kind is EffectKind.REDIS for lock in analysis.handling.held_claims)
    if holds_redis_lock and not analysis.missing:
        return HarmKind.LOCKED
    if analysis.evidence.failure:
        return _judge_failure(analysis)
    if analysis.missing:
        return _judge_false_success(analysis)
    return HarmKind.NONE


def _judge_endless_retries(analysis: Analysis) -> HarmKind:
    """Return STUCK if a task's undone work waits for its own lock, which never expires; otherwise the note ENDLESS."""
    holds_lock_for_ever = any(not lock.effect.expiry for lock in analysis.handling.held_claims)
    if holds_lock_for_ever and analysis.own_missing:
        return HarmKind.STUCK
    return HarmKind.ENDLESS


def _has_failed_only_to_unlock(analysis: Analysis) -> bool:
    """Return whether the only missing effect is the one that failed, and that is the deletion of a lock.

    A view takes a lock. Its task sends the mail, and Redis then refuses the task's `DEL`.
    """
    failed = analysis.failed_effect
    if {(missing.where, missing.target) for missing in analysis.missing} != {(failed.where, failed.target)}:
        return False
    locks = Claims(analysis.usual_effects).lock_operations
    return any(lock.site == failed.site and is_deletion(lock) for lock in locks)


def _judge_failure(analysis: Analysis) -> HarmKind:
    """Return the outcome of a task that raised, or of a view that answered with an error."""
    is_recorded = bool(analysis.handling.records)
    outcome = _judge_recorded_failure(analysis) if is_recorded else _judge_unrecorded_failure(analysis)
    # If the mail server refuses every attempt, giving up is right. That does not excuse work that is half done.
    if analysis.point.is_permanent and outcome is not HarmKind.HALF_DONE:
        return HarmKind.GAVE_UP
    return outcome


def _judge_unrecorded_failure(analysis: Analysis) -> HarmKind:
    """Return the outcome of a visible failure that the application's data does not record."""
    if analysis.evidence.lost_retry and analysis.missing:  # it asked for a retry, so it did not mean to give up
        return HarmKind.HALF_DONE
    if analysis.evidence.is_single_error and _has_stopped_midway(analysis):
        return _judge_half_done(analysis)
    if not analysis.owes_retry:
        return HarmKind.FAILED_VISIBLY
    # A handler's call, or its write through an unseen driver, may record the failure or do the work.
    may_be_handled = any(call.kind is not EffectKind.PUBLISH for call in analysis.handling.calls)
    return HarmKind.UNDECIDED if may_be_handled else HarmKind.UNRETRIED


def _has_stopped_midway(analysis: Analysis) -> bool:
    """Return whether the failed code did only part of its work, such as a charge without its receipt."""
    if not analysis.own_missing:
        return False
    if analysis.unsaved_children:  # `ffmpeg` ran, and its result was never stored
        return True
    return has_left_work(_select_own_leftovers(analysis), analysis)


def _judge_false_success(analysis: Analysis) -> HarmKind:
    """Return the outcome of code that reported success, although an effect is missing."""
    if _has_retry_skipped_work(analysis):
        return HarmKind.SKIPPED
    if analysis.handling.records:
        outcome = _judge_recorded_failure(analysis)
        if outcome is HarmKind.RECORDED and has_doubtful_record(analysis):  # `rate = 1.0` may be a fallback
            return HarmKind.UNDECIDED
        return outcome
    if analysis.handling.calls:  # a handler's call may be an alert, or another way to do the work
        return HarmKind.UNDECIDED
    return HarmKind.SWALLOWED


def _has_retry_skipped_work(analysis: Analysis) -> bool:
    """Return whether the retry of a single error met something of the first run that it could take for "done".

    A task stores `sent` or `processing`, and then its mail fails. Its own retry sees that, and returns.
    """
    handling = analysis.handling
    is_retry_of_single_error = analysis.evidence.is_single_error and Continuation(analysis).is_retry
    if not is_retry_of_single_error:
        return False
    if handling.is_marked_failed:  # `failed` stops the retry on purpose
        return False
    if handling.left:
        return True
    # A key in a cache may be the mark too, unless a handler's effects explain why the work is missing.
    if handling.records or handling.calls:
        return False
    return any(effect.expiry for effect in analysis.own_effects)


def _judge_recorded_failure(analysis: Analysis) -> HarmKind:
    """Return the note RECORDED, unless a single error left work that the record of failure does not account for."""
    if not analysis.evidence.is_single_error:
        return HarmKind.RECORDED
    if has_published_for_lost_write(analysis):  # the confirmation left, but the order was rolled back
        return HarmKind.HALF_DONE
    if analysis.has_stranded_items:  # a batch marked one mail as failed, and never tried the others
        return HarmKind.HALF_DONE

    # A charge times out after the bank has made it, and the order says only `failed`.
    lacks_write = any(effect.kind.is_store for effect in analysis.own_missing)
    if lacks_write and _has_unrecorded_call(analysis):
        outcome = _judge_half_done(analysis)
        if outcome is HarmKind.UNDECIDED and analysis.point.is_permanent:
            return HarmKind.RECORDED  # the trial that fails every attempt reports this harm only if it is certain
        return outcome
    return HarmKind.RECORDED


def _has_unrecorded_call(analysis: Analysis) -> bool:
    """Return whether an HTTP call took effect and no write of the work follows it, as with a charge without `paid`."""
    handling = analysis.handling
    record_targets = {record.target for record in handling.records}
    upload_targets = {effect.target for _owner, effect in handling.left if effect.is_new}
    for _owner, effect in reversed(_list_leftovers_before_next_item(analysis)):
        is_replaced_status = effect.target in record_targets and not effect.changes
        if is_replaced_status:  # it posted "started", and the handler posted "failed" to the same address
            continue
        if is_stored(effect) and not analysis.is_bookkeeping(effect):  # `progress = 90` records no charge
            return False
        puts_file = effect.target.startswith("PUT ") and not effect.values
        if puts_file or effect.target in upload_targets:  # an upload leaves only a spare file
            continue
        if effect.kind is EffectKind.HTTP:
            return True
    return False


def _list_leftovers_before_next_item(analysis: Analysis) -> list[OwnedEffect]:
    """Return the work that stays. In a loop, return only what came before the first record of failure.

    The write that marks the second order as paid does not record the first order's charge.
    """
    handling = analysis.handling
    if not analysis.failed_effect.is_in_loop:
        return list(handling.left)
    earlier = takewhile(lambda owned: owned.effect not in handling.records, analysis.effects)
    return [owned for owned in earlier if owned in handling.left]


def _judge_half_done(analysis: Analysis) -> HarmKind:
    """Return HALF_DONE, or UNDECIDED if a handler may have undone the part that was done, as a refund would."""
    handling = analysis.handling
    for handler_effect in (*handling.calls, *handling.records):
        if not handler_effect.kind.is_seen:  # a child process may do anything
            return HarmKind.UNDECIDED
        if any(may_undo(handler_effect, done) for _owner, done in handling.left):
            return HarmKind.UNDECIDED
    return HarmKind.HALF_DONE


def _select_shown_effects(analysis: Analysis, completion: HarmKind) -> list[EffectDifference]:
    """Return the differences that the report shows to explain the verdict."""
    if completion is HarmKind.UNDECIDED:  # keep the doubts even beside a repeat, since the user may accept that
        return list(analysis.differences)
    repeats = analysis.select(Deviation.REPEATED)
    if completion in LOSSES_AFTER_ERROR:
        doubts = [effect for effect in analysis.differences if effect.doubt in (Doubt.LEASE, Doubt.SECOND_CALL)]
        return [*repeats, *analysis.missing, *analysis.altered_messages, *doubts]
    if repeats:
        return repeats
    return analysis.missing  # they explain a note, such as "gave up"


def _select_shown_leftovers(analysis: Analysis, completion: HarmKind) -> list[OwnedEffect]:
    """Return the effects that the report shows as left by unfinished work, such as a charge without its receipt."""
    if not analysis.own_missing:
        return []
    if completion is HarmKind.HALF_DONE:
        return list(analysis.handling.left or analysis.unsaved_children)
    has_failed = completion in (HarmKind.GAVE_UP, HarmKind.FAILED_VISIBLY, HarmKind.UNRETRIED)
    return _select_own_leftovers(analysis) if has_failed else list(analysis.handling.left)


def _select_own_leftovers(analysis: Analysis) -> list[OwnedEffect]:
    """Return the work that the failed task itself left, without that of other tasks of the same name.

    A request publishes `notify` twice. One sends its mail, and the other fails before its own, so it left nothing.
    """
    left = list(analysis.handling.left)
    observation = analysis.evidence.observation
    calls = observation.calls if observation else ()
    log = analysis.evidence.fault_log
    failed_calls = {(event.process, event.number) for event in log if event.kind is FaultEventKind.INJECTED}
    failed_ids = {call.task for call in calls if (call.process, call.number) in failed_calls}
    if not failed_ids:
        return left
    namesake_ids = {call.task for call in calls if call.name == analysis.victim} - failed_ids
    if not namesake_ids:
        return left
    own_effects = list_effects(call for call in calls if call.has_ended and call.task in failed_ids)
    own_sites = {effect.site for effect in own_effects}
    return [owned for owned in left if owned.effect.site in own_sites]


def _list_harms(analysis: Analysis, completion: HarmKind) -> Iterator[Harm]:
    """Yield a harm for each repeat. If work is lost, also yield that loss, and a doubt for any altered messages."""
    point = analysis.point
    failed = analysis.failed_effect
    injected = Fact.of("error_injected", where=failed.where, kind=failed.kind.value, target=failed.target)
    for repeat in analysis.select(Deviation.REPEATED):
        case = errors.RETRY_REPEATS.blame(injected, *describe_differences([repeat]))
        yield Harm.blame(HarmKind.REPEATED, point, case, [repeat], explain_repeat(repeat, analysis))

    if completion not in LOSSES_AFTER_ERROR:
        return
    case = LOSSES_AFTER_ERROR[completion].cause.blame(injected, *describe_differences(analysis.missing))
    yield Harm.blame(completion, point, case, analysis.missing, explain_loss(completion, analysis))

    if analysis.altered_messages:
        case = OTHER_CONTENT.blame(*describe_differences(analysis.altered_messages))
        yield Harm.blame(HarmKind.UNDECIDED, point, case, analysis.altered_messages)


def _explain_doubt(analysis: Analysis) -> str:
    """Return the sentence that tells the user why the trial is undecided. The first reason that applies wins."""
    if Continuation(analysis).has_outrun_expiry:
        return _("el reintento adelantado encontró una clave de Redis que habría caducado durante su espera real")
    for difference in analysis.differences:
        if difference.doubt is Doubt.SECOND_CALL:
            return f"{difference.own_line or difference.where} {_(DOUBTS[difference.doubt])}"
        if difference.doubt:
            return _(DOUBTS[difference.doubt])
    if has_doubtful_record(analysis):
        record = analysis.handling.records[0]
        return _(
            "no se sabe si {where} registra el fallo o guarda un valor de respaldo",
            where=record.own_line or record.where,
        )
    if calls := analysis.handling.calls:
        where = calls[0].own_line or calls[0].where or calls[0].target
        return _("no se sabe si {where} completa o deshace el trabajo", where=where)
    return _("los efectos no muestran si el código resolvió el error")
