"""Say how the application's code turned an injected error into a harm.

`error_policy` has already decided that an effect was repeated or that work was lost. The `Mechanism` that is chosen
here decides which remedy the report gives.
"""

from collections.abc import Sequence
from itertools import dropwhile, takewhile

from celery_accounting.effects.record import Action, Effect, EffectKind
from celery_accounting.faults import Fault, FaultEventKind
from celery_proof.proof.compare.claims import Claims, is_stored
from celery_proof.proof.judge.continuation import Continuation
from celery_proof.proof.judge.model import Analysis
from celery_proof.proof.judge.repeats import explain_avoidable_repeat
from celery_proof.proof.judge.rerun import Rerun, classify_rerun
from celery_proof.proof.model.harm import HarmKind
from celery_proof.proof.model.mechanism import Mechanism, classify_repeat
from celery_proof.proof.model.points import EffectDifference
from celery_proof.proof.model.recording import removes_file
from celery_proof.proof.model.row import LostRetry


def explain_repeat(repeat: EffectDifference, analysis: Analysis) -> Mechanism:  # noqa: PLR0911 - one per rule
    """Return the mechanism by which an error made an effect happen twice."""
    if avoidable := explain_avoidable_repeat(repeat, analysis):  # a mark expired, or a batch started over
        return avoidable
    tick = analysis.evidence.next_tick
    if tick and not tick.follows_repeat:  # the next tick repeated it, so no retry is to blame
        return classify_repeat(repeat.kind)
    if repeat.kind is EffectKind.HTTP and repeat.target.startswith("PUT "):
        return Mechanism.MOVED_UPLOAD
    if repeat.kind is EffectKind.HTTP:  # no key spans two providers
        return Mechanism.FAILOVER if repeat.second_target else Mechanism.RETRIED_CALL
    if repeat.task != analysis.point.task:  # the mail's task was published twice
        return Mechanism.SECOND_MESSAGE
    if repeat.kind is EffectKind.SQL:
        return Mechanism.SPLIT_WRITES if _could_have_rolled_back(repeat, analysis) else Mechanism.REPEATED_ROW
    fault = analysis.point.fault
    is_answer_lost = fault is not None and fault.loses_answer
    if is_answer_lost and repeat.where == analysis.failed_effect.where:  # the mail left, timed out, and was retried
        return _explain_lost_answer(analysis)
    return Mechanism.RESTARTED_BODY  # the mail left, a later write failed, and the retry began at the top


def explain_loss(outcome: HarmKind, analysis: Analysis) -> Mechanism:  # noqa: PLR0911 - one per rule
    """Return the mechanism by which an error left work undone. The first rule that applies wins."""
    evidence = analysis.evidence
    if analysis.lacks_amounts:
        return Mechanism.TOTAL_IN_MEMORY
    if Continuation(analysis).has_closed_undone_work:
        return Mechanism.CLOSED_BY_SWEEPER
    if outcome is HarmKind.SWALLOWED:
        return _explain_swallowed_error(analysis)
    if evidence.failure and evidence.count_in_log(FaultEventKind.LIMIT_REACHED):
        return Mechanism.TIME_LIMIT
    if evidence.lost_retry is LostRetry.UNSENT:
        return Mechanism.UNSENT_RETRY
    if evidence.lost_retry is LostRetry.EXPIRED:
        return Mechanism.EXPIRED_RETRY
    if evidence.lost_retry or _is_handler_to_blame(analysis):
        return Mechanism.FAILED_HANDLER
    if _has_split_transaction(analysis):
        return Mechanism.SPLIT_WRITES
    if outcome is HarmKind.HALF_DONE:
        return _explain_half_done(analysis)
    if outcome is HarmKind.UNRETRIED:
        return Mechanism.UNRETRIED
    return _explain_stuck_or_skipped(outcome, analysis)


def _is_handler_to_blame(analysis: Analysis) -> bool:
    """Return whether a handler failed, unless it caught that error and recorded the failure all the same."""
    has_coped = analysis.handling.records and not analysis.evidence.failure
    return bool(analysis.evidence.failed_handler) and not has_coped


def _explain_lost_answer(analysis: Analysis) -> Mechanism:
    """Return the mechanism for a failed effect that may have happened all the same, such as a mail that timed out.

    Giving up avoids a repeat, but is safe only if no work follows that effect.
    """
    failed = analysis.failed_effect
    is_mail = failed.kind is EffectKind.MAIL
    later_work = _list_work_after_failed_line(analysis)
    if not later_work:
        if is_mail and failed.is_in_loop:  # giving up would strand the other recipients
            return Mechanism.MAIL_IN_DOUBT
        return Mechanism.RETRIED_IN_DOUBT
    if not is_mail:
        return classify_repeat(failed.kind)
    later_sites = {effect.site for effect in later_work}
    only_marks_as_sent = len(later_sites) == 1 and is_stored(later_work[0])
    if only_marks_as_sent or analysis.evidence.next_tick:
        return Mechanism.MAIL_IN_DOUBT
    return Mechanism.MAIL_BEFORE_WORK


def _list_work_after_failed_line(analysis: Analysis) -> list[Effect]:
    """Return the victim's usual effects after the failed line, the last first, without reads, caches and locks."""
    usual = analysis.usual_own_effects
    later = takewhile(lambda effect: effect.site != analysis.failed_effect.site, reversed(usual))
    changes = [effect for effect in later if not effect.is_read and effect.action is not Action.CACHE]
    locks = Claims(usual).lock_operations
    return [effect for effect in changes if effect not in locks]


def _explain_swallowed_error(analysis: Analysis) -> Mechanism:
    """Return SWALLOWED if letting the error out would end the harm, and otherwise a more specific mechanism."""
    if _is_handler_to_blame(analysis):  # it tried to store `failed`, and only logged that it could not
        return Mechanism.FAILED_HANDLER
    if analysis.has_failed_in_receiver:  # Celery itself catches the errors of a signal's receiver
        return Mechanism.SWALLOWED_IN_RECEIVER
    failed = analysis.failed_effect
    earlier = takewhile(lambda effect: effect.site != failed.site, analysis.usual_own_effects)
    follows_message = any(effect.kind in (EffectKind.HTTP, EffectKind.MAIL) for effect in earlier)
    if failed.kind is EffectKind.SQL and follows_message:  # the card was charged, and `paid` was not stored
        return Mechanism.SWALLOWED_RECORD
    if failed.kind is EffectKind.PUBLISH and _has_left_commit(analysis):  # the order was saved without its task
        return Mechanism.UNFINISHED_VIEW if analysis.point.trial.hits_web else Mechanism.LOST_HANDOVER
    if analysis.handling.opening_claim:  # raising would leave the order in `processing`
        return Mechanism.SWALLOWED_UNDER_CLAIM
    return Mechanism.SWALLOWED


def _explain_stuck_or_skipped(outcome: HarmKind, analysis: Analysis) -> Mechanism:
    """Return the mechanism by which the failed run kept the next run from doing the work."""
    locks = analysis.handling.held_claims
    has_claim_lost_answer = any(lock.effect.site == analysis.failed_effect.site for lock in locks)
    if has_claim_lost_answer:
        # A retry could recognise its own claim by the task's id. The next tick has another id.
        return Mechanism.UNRELEASED_CLAIM if analysis.evidence.was_retried_by_tick else Mechanism.UNNOTICED_CLAIM
    lacks_input = outcome is HarmKind.STUCK and _has_only_removed_files(analysis)
    if lacks_input or classify_rerun(analysis) is Rerun.FAILED_ANEW:  # there is no claim to release
        return Mechanism.REMOVED_INPUT
    if _may_failed_mail_have_left(analysis) and not locks:
        return Mechanism.MAIL_IN_DOUBT
    if _holds_releasable_claim(analysis):
        return Mechanism.UNRELEASED_CLAIM
    if _has_left_commit(analysis) and _find_first_missing_kind(analysis) is EffectKind.PUBLISH:
        return Mechanism.LOST_HANDOVER  # `paid` was committed, and the receipt's task was never published
    return Mechanism.EARLY_MARK  # `sent` was stored before the mail


def _explain_half_done(analysis: Analysis) -> Mechanism:
    """Return the mechanism by which a task or a view left some effects without the others."""
    if analysis.failed_effect.follows_early_publication or has_published_for_lost_write(analysis):
        return Mechanism.EARLY_PUBLICATION
    if not analysis.point.trial.hits_web:
        return _explain_half_done_task(analysis)
    first_missing = analysis.own_missing[0]
    last_done = analysis.handling.left[-1].effect
    if last_done.kind is EffectKind.SQL and first_missing.kind is EffectKind.SQL:
        return Mechanism.SPLIT_WRITES
    return Mechanism.UNFINISHED_VIEW  # it saved the order, and never published its task


def _explain_half_done_task(analysis: Analysis) -> Mechanism:
    """Return the mechanism by which a task left some effects without the others."""
    if analysis.has_stranded_items:
        return Mechanism.STRANDED_BATCH
    has_sent_nothing = all(effect.kind.is_store for _owner, effect in analysis.handling.left)
    if has_sent_nothing and _holds_releasable_claim(analysis):
        return Mechanism.UNRELEASED_CLAIM
    if _may_failed_mail_have_left(analysis):
        return _explain_stop_at_doubtful_mail(analysis)
    if analysis.evidence.failure:  # it charged the card, and then raised
        return Mechanism.UNRETRIED_REST
    return Mechanism.PARTIAL_FAILURE  # it charged the card, stored `failed`, and returned


def _explain_stop_at_doubtful_mail(analysis: Analysis) -> Mechanism:
    """Return the mechanism of a task that stopped at a mail that may have left. A plain retry could repeat it."""
    has_stored_progress = any(is_stored(effect) for _owner, effect in analysis.handling.left)
    can_tick_resume = analysis.evidence.next_tick and has_stored_progress
    if analysis.failed_effect.is_in_loop and not can_tick_resume:
        return Mechanism.STRANDED_BATCH
    mechanism = _explain_lost_answer(analysis)
    if mechanism is Mechanism.RETRIED_IN_DOUBT:  # that blames a retry, but this task gave up
        return Mechanism.MAIL_IN_DOUBT
    return mechanism


def has_published_for_lost_write(analysis: Analysis) -> bool:
    """Return whether a task was published inside a transaction that was then rolled back, and did its work anyway."""
    observation = analysis.evidence.observation
    if observation is None:
        return False
    lost_tables = {effect.target for effect in analysis.own_missing if effect.kind is EffectKind.SQL}
    left_sites = {effect.site for _owner, effect in analysis.handling.left}
    sites_awaiting_commit: set[str] = set()
    for operation in observation.operations:
        if not operation.has_ended:
            continue
        sites = {effect.site for effect in operation.effects}
        sites_awaiting_commit -= sites
        open_write = operation.uncommitted  # only a publication inside a transaction has one
        if open_write is None:
            continue
        did_task_work = not sites.isdisjoint(left_sites)
        if did_task_work and open_write.target in lost_tables:
            sites_awaiting_commit.add(open_write.site)
    return bool(sites_awaiting_commit)


def _has_split_transaction(analysis: Analysis) -> bool:
    """Return whether the code stopped between two commits that one transaction could join.

    A task commits an invoice, and the commit of the invoice's lines fails.
    """
    failed = analysis.failed_effect
    if failed.kind is not EffectKind.SQL:
        return False
    if failed.follows_early_publication:  # that has its own mechanism
        return False
    left_only_rows = {effect.kind for _owner, effect in analysis.handling.left} == {EffectKind.SQL}
    if not left_only_rows:
        return False
    lacks_row = _find_first_missing_kind(analysis) is EffectKind.SQL
    return lacks_row and _fits_in_one_transaction(analysis.usual_own_effects, analysis)


def _could_have_rolled_back(repeat: EffectDifference, analysis: Analysis) -> bool:
    """Return whether one transaction could hold some repeated rows and the later write that failed.

    An import commits its texts, the commit of their labels is refused, and the retry adds the texts again.
    A commit that only loses its answer would keep all the rows.
    """
    failed = analysis.failed_effect
    if failed.kind is not EffectKind.SQL or analysis.point.lets_effect_happen:
        return False
    from_repeat = list(dropwhile(lambda effect: effect.where != repeat.where, analysis.usual_own_effects))
    up_to_failure = list(dropwhile(lambda effect: effect.site != failed.site, reversed(from_repeat)))
    return len(up_to_failure) > 1 and _fits_in_one_transaction(up_to_failure, analysis)


def _fits_in_one_transaction(effects: Sequence[Effect], analysis: Analysis) -> bool:
    """Return whether these effects only write rows and publish tasks, and the victim holds no row as a lock."""
    observation = analysis.evidence.observation
    outside_reads = observation.reads if observation else ()  # such as a `GET`
    if any(read.name == analysis.victim for read in outside_reads):
        return False
    if any(effect.kind not in (EffectKind.SQL, EffectKind.PUBLISH) for effect in effects):
        return False
    # A row that the task inserts and later deletes is a lock. Other runs see it only once it is committed.
    claimed_tables = {lock.target for _owner, lock in analysis.handling.held_claims}
    return claimed_tables.isdisjoint(Claims(analysis.usual_own_effects).emptied_tables)


def _holds_releasable_claim(analysis: Analysis) -> bool:
    """Return whether the failed code holds a claim that a handler could release, such as `state = 'processing'`.

    A row that is inserted with `sid = NULL` and completed later has no earlier state to restore. So a new row counts
    only if the usual work also deletes from its table.
    """
    emptied_tables = Claims(analysis.usual_effects).emptied_tables

    def adds_lasting_rows(effect: Effect) -> bool:
        rows = effect.changes or ()
        return bool(rows) and all(row.before is None and row.table not in emptied_tables for row in rows)

    return any(not adds_lasting_rows(lock.effect) for lock in analysis.handling.held_claims)


def _has_only_removed_files(analysis: Analysis) -> bool:
    """Return whether the work before the error consists of removing files, such as the upload that it had read."""
    earlier = list(takewhile(lambda owned: owned.effect.site != analysis.failed_effect.site, analysis.handling.left))
    return bool(earlier) and all(removes_file(effect) for _owner, effect in earlier)


def _may_failed_mail_have_left(analysis: Analysis) -> bool:
    """Return whether a mail failed, and the code cannot know if it left. Only a refusal shows that it did not."""
    return analysis.failed_effect.kind is EffectKind.MAIL and analysis.point.fault is not Fault.REFUSED


def _has_left_commit(analysis: Analysis) -> bool:
    """Return whether the failed code's work includes an SQL write that stays."""
    return any(effect.kind is EffectKind.SQL for _owner, effect in analysis.handling.left)


def _find_first_missing_kind(analysis: Analysis) -> EffectKind | None:
    """Return the kind of the first effect that the failed code lacks; None if it lacks none."""
    missing = analysis.own_missing
    return missing[0].kind if missing else None
