"""Compare what one site sent or stored after a crash with what it usually does.

`usual` has the site's effects in each request without a crash, and `crashed` its effects in the crashed request.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence

from celery_accounting.effects.digests import MAX_WORDS, NULL, select_certain
from celery_accounting.effects.parts import FAILURE, SETBACK
from celery_accounting.effects.record import Effect

_COMPARED_WORDS = MAX_WORDS * 3 // 4  # a few more words may push the last ones out of the record


def has_other_words(usual: Sequence[Sequence[Effect]], crashed: Sequence[Effect]) -> bool:
    """Return whether mails or HTTP calls lack a usual word, have a new `None`, or differ in their word count."""
    new_words = _collect_words(crashed) - _collect_words(_flatten(usual))
    has_new_null = any(word.startswith(NULL) for word in new_words)
    return has_new_null or _lacks_usual_word(usual, crashed) or _has_other_word_count(usual, crashed)


def _lacks_usual_word(usual: Sequence[Sequence[Effect]], crashed: Sequence[Effect]) -> bool:
    words_by_request = [_collect_words(messages, _COMPARED_WORDS) for messages in usual]
    in_every_request = set.intersection(*words_by_request)
    if not in_every_request.issubset(_collect_words(crashed)):
        return True
    # Each message is also checked alone, or a complete first copy would hide what the second lacks.
    words_by_message = [set(message.content[:_COMPARED_WORDS]) for message in _flatten(usual)]
    in_every_message = set.intersection(*words_by_message)
    return not all(in_every_message.issubset(message.content) for message in crashed)


def _has_other_word_count(usual: Sequence[Sequence[Effect]], crashed: Sequence[Effect]) -> bool:
    """Return whether the messages have unusual lengths, or one has more varying words than any usual message.

    A word that differs in every request, such as a code, can be checked only by counting.
    """
    usual_messages = _flatten(usual)
    if any(len(message.content) >= MAX_WORDS for message in usual_messages):
        return False  # the record is truncated
    usual_lengths = _collect_lengths(usual[0])
    are_lengths_fixed = all(_collect_lengths(messages) == usual_lengths for messages in usual)
    if are_lengths_fixed and _collect_lengths(crashed) != usual_lengths:
        return True
    fixed_words = set.intersection(*map(_collect_words, usual))

    def count_varying_words(message: Effect) -> int:
        return len(set(message.content) - fixed_words)

    most = max(map(count_varying_words, usual_messages))
    return any(count_varying_words(message) > most for message in crashed)


def list_changed_fields(usual: Sequence[Sequence[Effect]], crashed: Sequence[Effect]) -> list[str]:
    """Return the fields that lack the value that they get in every request, or that are null only after the crash."""
    usual_fields = [_collect_digests(effects) for effects in usual]
    changed = []
    for name, crashed_digests in _collect_digests(crashed).items():
        usual_digests = [fields.get(name, set()) for fields in usual_fields]
        is_newly_null = crashed_digests == {NULL} and NULL not in set.union(*usual_digests)
        constant = set.intersection(*usual_digests)
        lacks_constant = bool(constant) and constant.isdisjoint(crashed_digests)
        if is_newly_null or lacks_constant:
            changed.append(name)
    return changed


def list_parts(effect: Effect) -> set[tuple[str, str]]:
    """Return the place and the digest of each word that an effect stores or sends."""
    parts = set(effect.parts.items()).union(*(row.parts.items() for row in effect.changes or ()))
    return {(place, word) for place, word in parts if word}


def mentions_new_failure(effect: Effect, usual: Iterable[Effect]) -> bool:
    """Return whether an effect has a word such as `failed` or `error` where the usual ones do not."""
    return FAILURE in _list_new_places(effect, usual)


def mentions_new_setback(effect: Effect, usual: Iterable[Effect]) -> bool:
    """Return whether an effect has a word such as `bounced`, or a number as a state, where the usual ones do not."""
    return SETBACK in _list_new_places(effect, usual)


def has_unusual_word(effect: Effect, usual: Sequence[Effect]) -> bool:
    """Return whether an effect mentions a failure, or has another word where the usual ones agree on one."""
    constant_places = {place for place, _word in set.intersection(*map(list_parts, usual))}
    return not _list_new_places(effect, usual).isdisjoint({FAILURE, *constant_places})


def _list_new_places(effect: Effect, usual: Iterable[Effect]) -> set[str]:
    return {place for place, _word in list_parts(effect).difference(*map(list_parts, usual))}


def _flatten(requests: Sequence[Sequence[Effect]]) -> list[Effect]:
    return [effect for effects in requests for effect in effects]


def _collect_words(messages: Sequence[Effect], limit: int = MAX_WORDS) -> set[str]:
    return {word for message in messages for word in message.content[:limit]}


def _collect_lengths(messages: Sequence[Effect]) -> set[int]:
    return {len(message.content) for message in messages}


def _collect_digests(effects: Sequence[Effect]) -> dict[str, set[str]]:
    """Return the digests of all the values of each field."""
    fields = defaultdict[str, set[str]](set)
    for effect in effects:
        for name, value in effect.values.items():
            fields[name].update(select_certain(value))
    return fields
