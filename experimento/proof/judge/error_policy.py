"""Judge a request after one of its effects was made to fail. After an error, a missing effect is often right."""

from collections.abc import Iterator
from dataclasses import replace
from itertools import takewhile

from celery_accounting.effects.record import Action, Effect, EffectKind
from celery_accounting.faults import Fault, FaultEventKind
from comun.i18n.language import _
from experimento.causes import errors
from experimento.causes.crashed import OTHER_CONTENT
from experimento.causes.model import Fact
from experimento.proof.compare.claims import Claims, is_deletion, is_stored
from experimento.proof.judge.continuation import Continuation
from experimento.proof.judge.excuses import has_left_work
from experimento.proof.judge.fallbacks import has_doubtful_record
from experimento.proof.judge.handling import may_undo
from experimento.proof.judge.model import Analysis, Verdict
from experimento.proof.judge.repeats import explain_avoidable_repeat
from experimento.proof.model.harm import LOSSES_AFTER_ERROR, Harm, HarmKind, describe_differences
from experimento.proof.model.mechanism import Mechanism, classify_repeat
from experimento.proof.model.points import DOUBTS, Deviation, Doubt, EffectDifference, NextEffect
from experimento.proof.model.recording import RELAY, OwnedEffect, list_effects, removes_file
from experimento.proof.model.row import LostRetry

_LOST_RETRIES: dict[LostRetry | None, Mechanism] = {
    LostRetry.UNSENT: Mechanism.UNSENT_RETRY,
    LostRetry.EXPIRED: Mechanism.EXPIRED_RETRY,
}


def decide(analysis: Analysis) -> Verdict:
    """Return a harm for each repeat, and one for the work that stayed undone."""
    completion = _judge_completion(analysis)
    kind = HarmKind.REPEATED if analysis.select(Deviation.REPEATED) else completion
    if kind is HarmKind.FAILED_VISIBLY and (redone := _list_redone_differently(analysis)):
        return Verdict(HarmKind.UNDECIDED, effects=redone, why=_(DOUBTS[Doubt.REDONE]))
    is_decided = kind is not HarmKind.UNDECIDED
    effects = _select_shown_effects(analysis, completion)
    return Verdict(
        kind,
        list(_list_harms(analysis, completion)),
        effects,
        is_counted=is_decided and all(effect.deviation.is_harm for effect in effects),
        why="" if is_decided else _explain_doubt(analysis),
        left=_select_shown_leftovers(analysis, completion),
    )


def _judge_completion(analysis: Analysis) -> HarmKind:
    """Judge whether the work got done, whatever was repeated on the way."""
    if Continuation(analysis).has_outrun_expiry:
        return HarmKind.UNDECIDED
    if analysis.lacks_amounts:
        return HarmKind.SKIPPED
    if Continuation(analysis).has_closed_undone_work:
        return HarmKind.STUCK
    is_done_by_next_tick = analysis.evidence.next_tick and not analysis.missing
    outcome = HarmKind.NONE if is_done_by_next_tick else _judge_seen_effects(analysis)
    if outcome in LOSSES_AFTER_ERROR:
        return outcome
    is_altered = outcome is HarmKind.NONE and analysis.select(Deviation.ALTERED, Deviation.UNEXPECTED)
    is_doubtful = is_altered or _has_altered_retry(analysis) or analysis.select(Deviation.UNSEEN)
    return HarmKind.UNDECIDED if is_doubtful else outcome


def _has_altered_retry(analysis: Analysis) -> bool:
    """Return whether the failed call was made again with other content. No later failure explains an empty body."""
    if not (analysis.missing and analysis.evidence.is_single_error and Continuation(analysis).is_retry):
        return False
    failed = analysis.failed_effect
    return any((sent.where, sent.caller) == (failed.where, failed.caller) for sent in analysis.altered_messages)


def _list_redone_differently(analysis: Analysis) -> list[EffectDifference]:
    """A task fails, and a sweeper publishes it again with other arguments."""
    is_republished = analysis.extra_runs or any(owner is RELAY for owner, _effect in analysis.effects)
    if analysis.missing or not is_republished:
        return []
    return [replace(effect, doubt=Doubt.REDONE) for effect in analysis.select(Deviation.ALTERED)]


def _judge_seen_effects(analysis: Analysis) -> HarmKind:
    if analysis.lacks_only_lease_release or _has_failed_only_to_unlock(analysis):
        return HarmKind.LOCKED
    if Continuation(analysis).was_turned_away:
        return HarmKind.STUCK
    if analysis.evidence.is_endless:
        waits_for_itself = not all(effect.expiry for _owner, effect in analysis.handling.locks)
        return HarmKind.STUCK if waits_for_itself and analysis.own_missing else HarmKind.ENDLESS
    if not analysis.missing and any(lock.effect.kind is EffectKind.REDIS for lock in analysis.handling.locks):
        return HarmKind.LOCKED
    if analysis.evidence.failure:
        return _judge_failure(analysis)
    return _judge_false_success(analysis) if analysis.missing else HarmKind.NONE


def _has_failed_only_to_unlock(analysis: Analysis) -> bool:
    """Return whether all the work is done, and the error kept the task from deleting a lock that another one took."""
    failed = analysis.failed_effect
    if {(missing.where, missing.target) for missing in analysis.missing} != {(failed.where, failed.target)}:
        return False
    locks = Claims(analysis.usual_effects).lock_operations
    return any(lock.site == failed.site and is_deletion(lock) for lock in locks)


def _judge_failure(analysis: Analysis) -> HarmKind:
    """Judge a visible failure. One that the code also records is judged as if it had not raised."""
    handling = analysis.handling
    has_worked = analysis.unsaved_children or has_left_work(_select_own_leftovers(analysis), analysis)
    if handling.records:
        outcome = _judge_recorded_failure(analysis)
    elif analysis.evidence.lost_retry and analysis.missing:  # unlike a task without retries, it did not mean to give up
        outcome = HarmKind.HALF_DONE
    elif analysis.evidence.is_single_error and analysis.own_missing and has_worked:
        outcome = _judge_half_done(analysis)
    elif analysis.owes_retry:
        # A handler's call, or its write through an unseen driver, may record the failure or do the work.
        may_be_handled = any(call.kind is not EffectKind.PUBLISH for call in handling.calls)
        outcome = HarmKind.UNDECIDED if may_be_handled else HarmKind.UNRETRIED
    else:
        outcome = HarmKind.FAILED_VISIBLY
    return HarmKind.GAVE_UP if analysis.point.is_permanent and outcome is not HarmKind.HALF_DONE else outcome


def _judge_false_success(analysis: Analysis) -> HarmKind:
    handling = analysis.handling
    has_cached_mark = any(effect.expiry for effect in analysis.own_effects)
    has_mark = bool(handling.left) or (has_cached_mark and not (handling.records or handling.calls))
    is_skipped = Continuation(analysis).is_retry and has_mark and analysis.evidence.is_single_error
    if is_skipped and not handling.is_marked_failed:
        return HarmKind.SKIPPED
    if handling.records:
        outcome = _judge_recorded_failure(analysis)
        return HarmKind.UNDECIDED if outcome is HarmKind.RECORDED and has_doubtful_record(analysis) else outcome
    # A handler's call may be an alert, or another way to do the work.
    return HarmKind.UNDECIDED if handling.calls else HarmKind.SWALLOWED


def _judge_recorded_failure(analysis: Analysis) -> HarmKind:
    """A record of failure is wrong if a call took effect and no write says so, as with a charge that timed out."""
    lacks_write = any(effect.kind.is_store for effect in analysis.own_missing)
    if not analysis.evidence.is_single_error:
        return HarmKind.RECORDED
    if _has_announced_lost_write(analysis) or analysis.has_stranded_items:
        return HarmKind.HALF_DONE
    if lacks_write and _has_unrecorded_call(analysis):
        outcome = _judge_half_done(analysis)
        if outcome is HarmKind.HALF_DONE or not analysis.point.is_permanent:
            return outcome
    return HarmKind.RECORDED


def _has_announced_lost_write(analysis: Analysis) -> bool:
    """Return whether a task was published inside a transaction that was then rolled back, and did its work anyway."""
    lost_tables = {effect.target for effect in analysis.own_missing if effect.kind is EffectKind.SQL}
    left_sites = {effect.site for _owner, effect in analysis.handling.left}
    pending: set[str] = set()
    for operation in analysis.evidence.observation.operations if analysis.evidence.observation else ():
        sites = {effect.site for effect in operation.effects if operation.has_ended}
        pending -= sites
        if operation.uncommitted and operation.uncommitted.target in lost_tables and sites & left_sites:
            pending.add(operation.uncommitted.site)
    return bool(pending)


def _has_unrecorded_call(analysis: Analysis) -> bool:
    """Return whether no write follows some call. An upload is like a file, and "failed" replaces a sent "started"."""
    handling = analysis.handling
    report_targets = {record.target for record in handling.records}
    uploads = {effect.target for _owner, effect in handling.left if effect.is_new}
    for _owner, effect in reversed(_drop_later_turns(analysis)):
        is_upload = effect.target in uploads or (effect.target.startswith("PUT ") and not effect.values)
        if effect.target in report_targets and not effect.changes:
            continue
        if is_stored(effect):
            return False
        if effect.kind is EffectKind.HTTP and not is_upload:
            return True
    return False


def _drop_later_turns(analysis: Analysis) -> list[OwnedEffect]:
    """Return what a loop had left when it recorded a failure. The next item's write does not record that call."""
    handling = analysis.handling
    if not analysis.failed_effect.is_in_loop:
        return list(handling.left)
    earlier = takewhile(lambda owned: owned.effect not in handling.records, analysis.effects)
    return [owned for owned in earlier if owned in handling.left]


def _judge_half_done(analysis: Analysis) -> HarmKind:
    handling = [*analysis.handling.calls, *analysis.handling.records]
    may_be_undone = any(may_undo(call, effect) for call in handling for _owner, effect in analysis.handling.left)
    has_unseen_handler = any(not call.kind.is_seen for call in handling)
    return HarmKind.UNDECIDED if may_be_undone or has_unseen_handler else HarmKind.HALF_DONE


def _select_shown_effects(analysis: Analysis, completion: HarmKind) -> list[EffectDifference]:
    """Return the differences that explain an outcome. Doubts stay beside a repeat, which may be accepted."""
    if completion is HarmKind.UNDECIDED:
        return list(analysis.differences)
    repeats = analysis.select(Deviation.REPEATED)
    if repeats and completion not in LOSSES_AFTER_ERROR:
        return repeats
    if completion not in LOSSES_AFTER_ERROR:
        return [*repeats, *analysis.missing]
    postponed_repeats = [effect for effect in analysis.differences if effect.doubt is Doubt.LEASE]
    return [*repeats, *analysis.missing, *analysis.altered_messages, *postponed_repeats]


def _select_shown_leftovers(analysis: Analysis, completion: HarmKind) -> list[OwnedEffect]:
    """Return what stays of unfinished work."""
    if not analysis.own_missing:
        return []
    if completion is HarmKind.HALF_DONE:
        return list(analysis.handling.left or analysis.unsaved_children)
    has_failed = completion in (HarmKind.GAVE_UP, HarmKind.FAILED_VISIBLY, HarmKind.UNRETRIED)
    return _select_own_leftovers(analysis) if has_failed else list(analysis.handling.left)


def _select_own_leftovers(analysis: Analysis) -> list[OwnedEffect]:
    """Return what the failed task itself left. Of two tasks with one name, it did not send the other's mail."""
    left = list(analysis.handling.left)
    observation = analysis.evidence.observation
    log = analysis.evidence.fault_log
    failures = {(event.process, event.number) for event in log if event.kind is FaultEventKind.INJECTED}
    calls = observation.calls if observation else ()
    failed_tasks = {call.task for call in calls if (call.process, call.number) in failures}
    if not (failed_tasks and any(call.name == analysis.victim and call.task not in failed_tasks for call in calls)):
        return left
    own_effects = list_effects(call for call in calls if call.has_ended and call.task in failed_tasks)
    own_sites = {effect.site for effect in own_effects}
    return [owned for owned in left if owned.effect.site in own_sites]


def _list_harms(analysis: Analysis, completion: HarmKind) -> Iterator[Harm]:
    point = analysis.point
    failed = analysis.failed_effect
    injected = Fact.of("error_injected", where=failed.where, kind=failed.kind.value, target=failed.target)
    for repeat in analysis.select(Deviation.REPEATED):
        mechanism = explain_avoidable_repeat(repeat, analysis) or _explain_repeat(repeat, analysis)
        case = errors.RETRY_REPEATS.blame(injected, *describe_differences([repeat]))
        yield Harm.blame(HarmKind.REPEATED, point, case, [repeat], mechanism)
    if diagnosis := LOSSES_AFTER_ERROR.get(completion):
        if analysis.lacks_amounts:
            mechanism = Mechanism.TOTAL_IN_MEMORY
        elif Continuation(analysis).has_closed_undone_work:
            mechanism = Mechanism.CLOSED_BY_SWEEPER
        else:
            mechanism = _explain_loss(completion, analysis)
        case = diagnosis.cause.blame(injected, *describe_differences(analysis.missing))
        yield Harm.blame(completion, point, case, analysis.missing, mechanism)
        if analysis.altered_messages and not point.is_supplementary:
            case = OTHER_CONTENT.blame(*describe_differences(analysis.altered_messages))
            yield Harm.blame(HarmKind.UNDECIDED, point, case, analysis.altered_messages)


def _explain_doubt(analysis: Analysis) -> str:
    if Continuation(analysis).has_outrun_expiry:
        return _("el reintento adelantado encontró una clave de Redis que habría caducado durante su espera real")
    if doubt := next((effect.doubt for effect in analysis.differences if effect.doubt), None):
        return _(DOUBTS[doubt])
    if has_doubtful_record(analysis):
        record = analysis.handling.records[0]
        return _("no se sabe si {where} registra el fallo o guarda un valor de respaldo", where=record.where)
    if calls := analysis.handling.calls:
        return _("no se sabe si {where} completa o deshace el trabajo", where=calls[0].where or calls[0].target)
    return _("los efectos no muestran si el código resolvió el error")


def _explain_repeat(repeat: EffectDifference, analysis: Analysis) -> Mechanism:
    point = analysis.point
    tick = analysis.evidence.next_tick
    if tick and not tick.follows_repeat:  # there is no retry to narrow
        return classify_repeat(repeat.kind)
    if repeat.kind is EffectKind.HTTP:
        return Mechanism.MOVED_UPLOAD if repeat.target.startswith("PUT ") else Mechanism.RETRIED_CALL
    if repeat.task != point.task:
        return Mechanism.SECOND_MESSAGE
    if repeat.kind is EffectKind.SQL:
        return Mechanism.REPEATED_ROW
    failed = analysis.failed_effect
    if not (point.fault and point.fault.loses_answer and repeat.where == failed.where):
        return Mechanism.RESTARTED_BODY
    return _explain_lost_answer(failed, analysis)


def _explain_lost_answer(failed: NextEffect, analysis: Analysis) -> Mechanism:
    """Explain an effect that may have happened. Giving up is safe only if it is the last one of its task."""
    usual = analysis.usual_own_effects
    later = takewhile(lambda effect: effect.site != failed.site, reversed(usual))
    locks = Claims(usual).lock_operations
    work = [effect for effect in later if not (effect.is_read or effect.action is Action.CACHE or effect in locks)]
    if not work and failed.kind is EffectKind.MAIL and failed.is_in_loop:  # giving up would strand the other items
        return Mechanism.MAIL_IN_DOUBT
    if not work:
        return Mechanism.RETRIED_IN_DOUBT
    only_marks = len({effect.site for effect in work}) == 1 and is_stored(work[0])
    if failed.kind is EffectKind.MAIL and not (only_marks or analysis.evidence.next_tick):
        return Mechanism.MAIL_BEFORE_WORK
    return classify_repeat(failed.kind)


def _explain_loss(outcome: HarmKind, analysis: Analysis) -> Mechanism:
    failed = analysis.failed_effect
    if outcome is HarmKind.SWALLOWED:
        return _explain_swallowed_error(analysis)
    if analysis.evidence.failure and analysis.evidence.count_in_log(FaultEventKind.LIMIT_REACHED):
        return Mechanism.TIME_LIMIT
    if analysis.evidence.lost_retry or analysis.evidence.failed_handler:
        return _LOST_RETRIES.get(analysis.evidence.lost_retry, Mechanism.FAILED_HANDLER)
    if _has_split_transaction(failed, analysis):
        return Mechanism.SPLIT_WRITES
    if outcome is HarmKind.HALF_DONE:
        return _explain_half_done(failed, analysis)
    return Mechanism.UNRETRIED if outcome is HarmKind.UNRETRIED else _explain_claim(outcome, failed, analysis)


def _explain_swallowed_error(analysis: Analysis) -> Mechanism:
    """An error that is only let out would strand the work that the code has already claimed."""
    if analysis.has_failed_in_receiver:
        return Mechanism.SWALLOWED_IN_RECEIVER
    failed = analysis.failed_effect
    usual = analysis.usual_own_effects
    earlier_kinds = {effect.kind for effect in takewhile(lambda effect: effect.site != failed.site, usual)}
    if failed.kind is EffectKind.SQL and earlier_kinds & {EffectKind.HTTP, EffectKind.MAIL}:
        return Mechanism.SWALLOWED_RECORD
    has_commit = any(effect.kind is EffectKind.SQL for _owner, effect in analysis.handling.left)
    if failed.kind is EffectKind.PUBLISH and has_commit:
        return Mechanism.UNFINISHED_VIEW if analysis.point.trial.hits_web else Mechanism.LOST_HANDOVER
    return Mechanism.SWALLOWED_UNDER_CLAIM if analysis.handling.has_claim else Mechanism.SWALLOWED


def _explain_claim(outcome: HarmKind, failed: NextEffect, analysis: Analysis) -> Mechanism:
    locks = analysis.handling.locks
    if any(lock.effect.site == failed.site for lock in locks):  # the next tick has another id than the owner
        return Mechanism.UNRELEASED_CLAIM if analysis.evidence.was_retried_by_tick else Mechanism.UNNOTICED_CLAIM
    earlier = list(takewhile(lambda owned: owned.effect.site != failed.site, analysis.handling.left))
    if outcome is HarmKind.STUCK and earlier and all(removes_file(effect) for _owner, effect in earlier):
        return Mechanism.REMOVED_INPUT  # the next run misses the file
    if failed.kind is EffectKind.MAIL and analysis.point.fault is not Fault.REFUSED and not locks:
        return Mechanism.MAIL_IN_DOUBT  # the code cannot tell this error from one after which the mail has left
    if _list_releasable_locks(analysis):
        return Mechanism.UNRELEASED_CLAIM
    lacks_publication = any(effect.kind is EffectKind.PUBLISH for effect in analysis.own_missing[:1])
    has_commit = any(effect.kind is EffectKind.SQL for _owner, effect in analysis.handling.left)
    return Mechanism.LOST_HANDOVER if has_commit and lacks_publication else Mechanism.EARLY_MARK


def _list_releasable_locks(analysis: Analysis) -> list[OwnedEffect]:
    """A row that is inserted with `sid = NULL` and completed later has no earlier state to restore."""
    emptied_tables = Claims(analysis.usual_effects).emptied_tables

    def adds_lasting_rows(effect: Effect) -> bool:
        rows = effect.changes or ()
        return bool(rows) and all(row.before is None and row.table not in emptied_tables for row in rows)

    return [lock for lock in analysis.handling.locks if not adds_lasting_rows(lock.effect)]


def _has_split_transaction(failed: NextEffect, analysis: Analysis) -> bool:
    """Return whether a task stopped between two commits, and has no call, lock or file that a rollback would miss."""
    usual = analysis.usual_own_effects
    usual_kinds = {effect.kind for effect in usual}
    left_kinds = {effect.kind for _owner, effect in analysis.handling.left}
    reads = analysis.evidence.observation.reads if analysis.evidence.observation else ()
    if any(read.name == analysis.victim for read in reads) or usual_kinds - {EffectKind.SQL, EffectKind.PUBLISH}:
        return False
    if Claims(usual).emptied_tables & {lock.target for _owner, lock in analysis.handling.locks}:
        return False
    lacks_write = any(effect.kind is EffectKind.SQL for effect in analysis.own_missing[:1])
    return lacks_write and left_kinds == {failed.kind} == {EffectKind.SQL} and not failed.follows_early_publication


def _explain_half_done(failed: NextEffect, analysis: Analysis) -> Mechanism:
    if failed.follows_early_publication or _has_announced_lost_write(analysis):
        return Mechanism.EARLY_PUBLICATION
    if not analysis.point.trial.hits_web:
        return _explain_half_done_task(failed, analysis)
    kinds = {analysis.own_missing[0].kind, analysis.handling.left[-1].effect.kind}
    return Mechanism.SPLIT_WRITES if kinds == {EffectKind.SQL} else Mechanism.UNFINISHED_VIEW


def _explain_half_done_task(failed: NextEffect, analysis: Analysis) -> Mechanism:
    has_sent_nothing = all(effect.kind.is_store for _owner, effect in analysis.handling.left)
    if _list_releasable_locks(analysis) and has_sent_nothing and not analysis.has_stranded_items:
        return Mechanism.UNRELEASED_CLAIM
    is_mail_in_doubt = failed.kind is EffectKind.MAIL and analysis.point.fault is not Fault.REFUSED
    can_tick_resume = analysis.evidence.next_tick and any(is_stored(owned.effect) for owned in analysis.handling.left)
    if analysis.has_stranded_items or (is_mail_in_doubt and failed.is_in_loop and not can_tick_resume):
        return Mechanism.STRANDED_BATCH
    if is_mail_in_doubt:  # a retry could repeat it
        mechanism = _explain_lost_answer(failed, analysis)
        return Mechanism.MAIL_IN_DOUBT if mechanism is Mechanism.RETRIED_IN_DOUBT else mechanism
    return Mechanism.UNRETRIED_REST if analysis.evidence.failure else Mechanism.PARTIAL_FAILURE
