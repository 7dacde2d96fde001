"""Digest the words inside a value, so that the suite can tell `"state": "failed"` from `"state": "sent"`.

A whole value often differs in every request, because it also holds an id.
"""

from __future__ import annotations

import json
import re
from collections import deque
from collections.abc import Iterator, Mapping
from contextlib import suppress
from itertools import islice

from celery_accounting.effects.digests import Digests, shorten_to_word
from celery_accounting.effects.names import is_failure_report, is_state_name, list_failure_words, list_setback_words
from celery_accounting.effects.stamps import MAX_PARSED

FAILURE = "failure"  # the name of the part that stands for all the places with a word such as `error`
SETBACK = "setback"  # the same, for a weaker sign such as `bounced`
REPORT = "report"  # of an HTTP call: empty unless it reports a failure. Some stored evidence lacks it
BLANK = "blank"  # with a column's name, the part of an empty text or a zero

_MAX_NODES = 128  # of a document, those nearest its top first
_MAX_TEXT = 512  # characters of one string
_MAX_WORDS = 6  # of one string
_SEPARATORS = re.compile(r"""[\s:;,|=&"'()\[\]{}]+""")
_MISSING = ("none", "null", "nan")


def describe_parts(digests: Digests, values: Mapping[str, object]) -> dict[str, str]:
    """Return the digest of each plain word of some named values, by the digest of its place."""
    if not digests:
        return {}
    parts = {}
    signs: dict[str, set[str]] = {FAILURE: set(), SETBACK: set()}
    for path, leaf in _list_leaves(values):
        text = str(leaf)[:_MAX_TEXT]
        is_boolean = isinstance(leaf, bool) or (leaf in (0, 1) and path in values)  # SQLite stores a number
        is_flag = is_boolean or (isinstance(leaf, int) and is_state_name(path))
        for position, word in enumerate(_SEPARATORS.split(text)[:_MAX_WORDS]):
            if is_flag or (word.replace("_", "").isalpha() and word.lower() not in _MISSING):
                parts[shorten_to_word(digests.identify(path, position))] = shorten_to_word(digests.identify(word))
        if leaf:
            signs[FAILURE].update(f"{path} {word}" for word in list_failure_words(f"{path} {text}"))
        setbacks = list_setback_words(path, text if isinstance(leaf, str) else leaf)
        signs[SETBACK].update(f"{path} {word}" for word in setbacks)
    return parts | {name: digests.identify(words) for name, words in signs.items() if words}


def describe_report(digests: Digests, fields: Mapping[str, object]) -> dict[str, str]:
    """Return the part REPORT of an HTTP call with these fields. A whole body has the name ""."""
    reports = [path for path, leaf in _list_leaves(fields) if leaf and is_failure_report(path, str(leaf)[:_MAX_TEXT])]
    return {REPORT: digests.identify(reports) if reports else ""}


def _list_leaves(values: Mapping[str, object]) -> Iterator[tuple[str, str | int]]:
    """Yield the path and the value of each text and integer, also inside JSON."""
    pending = deque(values.items())
    for _node in range(_MAX_NODES):
        if not pending:
            return
        path, value = pending.popleft()
        value = _decode(value)
        if isinstance(value, (dict, list, tuple)):
            items = value.items() if isinstance(value, dict) else enumerate(value)
            pending += [(f"{path}.{name}", item) for name, item in islice(items, _MAX_NODES)]
        elif isinstance(value, str) or (isinstance(value, int) and value.bit_length() < _MAX_TEXT):
            yield path, value


def _decode(value: object) -> object:
    if isinstance(value, bytes):
        value = value[:MAX_PARSED].decode(errors="replace")
    if isinstance(value, str) and value[:1] in ("{", "[") and len(value) < MAX_PARSED:
        with suppress(ValueError, RecursionError):
            return json.loads(value)
    return value
