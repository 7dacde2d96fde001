"""Find the flaws that a request shows without any fault, such as a call without a timeout."""

from collections import defaultdict
from collections.abc import Sequence

from celery_accounting.effects.record import Action, Effect, EffectKind
from celery_proof.proof.compare.usual import UsualRequest, list_arguments
from celery_proof.proof.model.points import RequestEffect, name_effect, name_host
from celery_proof.proof.model.recording import WEB, OwnedEffect, Owner, has_idempotency_key, is_ignored, list_effects


def list_hanging_calls(usual: UsualRequest) -> list[RequestEffect]:
    """Return the calls without a timeout, in tasks without a soft time limit."""
    observation = usual.last.observation
    tasks = observation.own_tasks
    calls = []
    for operation in observation.calls:
        is_start_record = not operation.has_ended
        if is_start_record and operation.task in tasks:
            calls += [OwnedEffect(operation.name, effect) for effect in operation.effects if effect.can_hang]
    return usual.describe_effects(calls)


def list_failing_calls(usual: UsualRequest) -> list[RequestEffect]:
    """Return the mails and calls that never succeed even without a fault, as when their mock is not running."""
    effects = [effect for recording in usual.reference.recordings for _owner, effect in recording.effects]
    done = {name_effect(effect.kind, effect.target) for effect in effects if effect.action is not Action.UNSURE}
    failing = {}
    owners: list[Owner] = [WEB, *sorted(usual.recorded_tasks)]
    for owner in owners:
        for call in list_effects(usual.last.list_calls(owner)):
            name = name_effect(call.kind, call.target)
            if name in done or not _is_mail_or_http_write(call):
                continue
            if not _may_have_nothing_to_delete(call, effects):
                failing[name] = OwnedEffect(owner, call)
    calls = usual.describe_effects(failing.values())
    return [call for call in calls if not is_ignored(call.kind, call.target, usual.ignored_effects)]


def list_calls_with_fixed_key(usual: UsualRequest) -> list[RequestEffect]:
    """Return the calls that have one idempotency key for different work. A service would do only the first."""
    effects = usual.reference.recordings[-1].effects
    contents_by_key = defaultdict(set)
    for owned in effects:
        contents_by_key[owned.site, owned.effect.item].add(tuple(owned.effect.content))  # `item` is a call's key
    upload_targets = {effect.target for _owner, effect in effects if effect.is_new}

    calls = []
    for owned in effects:
        effect = owned.effect
        if not has_idempotency_key(effect):
            continue
        is_upload = effect.target.startswith("PUT ") or effect.target in upload_targets
        if is_upload:  # its key is only its address
            continue
        # A loop may give the order's key to the call for each recipient.
        is_reused_within_request = len(contents_by_key[owned.site, effect.item]) > 1
        if is_reused_within_request or _is_key_reused_across_requests(usual, owned):
            calls.append(owned)
    return usual.describe_effects(calls)


def _is_key_reused_across_requests(usual: UsualRequest, call: OwnedEffect) -> bool:
    """Return whether a call of the last baseline has an idempotency key that the first one used for other work.

    Equal calls may rightly share a key, as when each order creates the same customer. Two orders' payments may not.
    """
    first = usual.reference.recordings[0]
    last = usual.reference.recordings[-1]
    effect = call.effect
    calls_with_same_key = [other for other in first.select_site(call.site) if other.item == effect.item]
    if not calls_with_same_key:
        return False
    if any(other.content != effect.content for other in calls_with_same_key):
        return True
    is_payment = name_effect(effect.kind, effect.target) in usual.payments
    have_tasks_other_arguments = list_arguments(first) != list_arguments(last)
    return is_payment and have_tasks_other_arguments


def _is_mail_or_http_write(call: Effect) -> bool:
    if call.kind is EffectKind.HTTP:
        return call.action in (Action.ADD, Action.SET, Action.REMOVE)
    return call.kind is EffectKind.MAIL


def _may_have_nothing_to_delete(call: Effect, effects: Sequence[Effect]) -> bool:
    """Return whether a `DELETE` that had no effect went to a service that accepted the request's other calls.

    A task deletes a search entry, gets a 404, and creates the entry. The agent does not record that status.
    """
    if call.action is not Action.REMOVE:
        return False
    calls = [effect for effect in effects if effect.kind is EffectKind.HTTP]
    actions_at_host = {other.action for other in calls if name_host(other.target) == name_host(call.target)}
    return bool(actions_at_host) and Action.UNSURE not in actions_at_host
