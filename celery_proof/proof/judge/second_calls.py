"""Find the calls with which a handler may do again what a failed call has already done.

The first provider makes a charge, and its answer is lost. The handler then asks a second provider. Each line runs only
once, so no count shows the repeat. Only the services know what the two calls did, so the result is undecided.
"""

from celery_accounting.effects.parts import FAILURE, REPORT, SETBACK
from celery_accounting.effects.record import Action, Effect, EffectKind
from celery_proof.proof.judge.model import Analysis
from celery_proof.proof.model.names import Guess
from celery_proof.proof.model.points import Deviation, Doubt, EffectDifference, NextEffect
from celery_proof.proof.model.recording import has_idempotency_key


def list_second_calls(analysis: Analysis) -> list[EffectDifference]:
    """Return a doubt for each call of a handler that may repeat the work of the call that failed."""
    failed = analysis.failed_effect
    if failed.kind.is_store or not analysis.point.lets_effect_happen:
        return []
    applied_calls = [effect for effect in analysis.own_effects if effect.site == failed.site]
    doubts = (
        EffectDifference(
            Deviation.UNSEEN,
            analysis.point.task,
            call.kind,
            call.target,
            call.where,
            doubt=Doubt.SECOND_CALL,
            own_line=call.own_line,
        )
        for call in (*analysis.handling.calls, *_list_keyed_calls_elsewhere(applied_calls, analysis))
        if any(_may_repeat(call, first, analysis) for first in applied_calls)
    )
    return list(dict.fromkeys(doubts))


def is_sent_to_log(call: Effect, work: Effect | EffectDifference | NextEffect) -> bool:
    """Return whether a call goes to an address such as `/alerts` or `/logs`, and the work itself does not."""
    if call.kind is not EffectKind.HTTP:
        return False
    return Guess.LOG_ADDRESS.fits(call.target) and not Guess.LOG_ADDRESS.fits(work.target)


def may_replace_failed_call(call: Effect, analysis: Analysis) -> bool:
    """Return whether a handler's HTTP call may do a failed call's work, even if it has `"note": "primary failed"`."""
    failed = analysis.failed_effect
    is_failed_message = failed.kind in (EffectKind.HTTP, EffectKind.MAIL) and not failed.is_read
    if not is_failed_message or call.kind is not EffectKind.HTTP:
        return False
    return not (is_sent_to_log(call, failed) or _list_failure_signs(call))


def _list_keyed_calls_elsewhere(applied_calls: list[Effect], analysis: Analysis) -> list[Effect]:
    """Return the failed line's calls that took its idempotency key to an unusual address. No count shows those.

    A loop tries `/first/charges` and `/second/charges` on one gateway. Neither provider need know the other's keys.
    """
    usual_targets = {effect.target for effect in analysis.usual_effects}
    usual_keys = {call.item for call in applied_calls if has_idempotency_key(call) and call.target in usual_targets}
    return [call for call in applied_calls if call.item in usual_keys and call.target not in usual_targets]


def _may_repeat(call: Effect, first: Effect, analysis: Analysis) -> bool:  # noqa: PLR0911 - one per rule
    """Return whether a handler's call may do the same work as the `first` one, which took effect.

    A mail that is sent again as plain text may. A refund does not, nor does a call to the same address with the same
    `Idempotency-Key`.
    """
    is_usual_target = any(usual.target == call.target for usual in analysis.usual_effects)
    if analysis.declared.find_treatment(call.kind, call.target) == "bookkeeping":
        return False
    if call.kind is EffectKind.PUBLISH:  # a task that ran is judged by its own calls
        return not _has_run(call.target, analysis)
    if first.kind is EffectKind.PUBLISH and not is_usual_target:  # only doing that task's work in place repeats it
        return False
    if not call.kind.is_seen:
        # `sendmail` may send the mail again. The task's usual driver does not, nor does code that then gives up.
        return not (is_usual_target or analysis.evidence.failure)
    if analysis.is_payment(first) and call.kind is EffectKind.MAIL:
        return False
    if has_idempotency_key(call) and (call.target, call.item) == (first.target, first.item):
        return False
    return not (_is_reversal(call, first) or _reports_failure(call, first, analysis))


def _has_run(task: str, analysis: Analysis) -> bool:
    observation = analysis.evidence.observation
    return observation is not None and task in observation.count_runs(observation.own_tasks)


def _is_reversal(call: Effect, first: Effect) -> bool:
    """Return whether a call refunds, cancels or deletes something, and the first one does not."""

    def takes_back(effect: Effect) -> bool:
        return effect.action is Action.REMOVE or Guess.REVERSAL.fits(f"{effect.target} {effect.payment_word}")

    return takes_back(call) and not takes_back(first)


def _reports_failure(call: Effect, first: Effect, analysis: Analysis) -> bool:
    """Return whether a call's address or its words show that it only tells someone of the failure."""
    if is_sent_to_log(call, first):
        return True
    if analysis.is_payment(call) and analysis.is_payment(first):  # a second charge may say "primary failed"
        return False
    has_every_word = set(first.content).issubset(call.content)
    if call.kind is EffectKind.MAIL and has_every_word:  # the same recipient gets "Your receipt (HTML failed)"
        return False
    # If the work itself says "payment failed", that word tells nothing.
    return bool(_list_failure_signs(call) - first.parts.keys())


def _list_failure_signs(call: Effect) -> set[str]:
    """Return the parts by which a call reports a failure, as with `"status": "failed"` or "Could not send it"."""
    signs = {FAILURE, SETBACK}.intersection(call.parts)
    if call.kind is EffectKind.MAIL:  # these come from its subject
        return signs
    if REPORT in call.parts:  # the agent knows whether they are only in a field such as `note`
        return signs if call.parts[REPORT] else set()
    return signs - {SETBACK}  # `"status": "pending"` may be in any provider's body
