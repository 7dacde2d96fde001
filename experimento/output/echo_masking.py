"""Mask the values of a run's requests where a service quotes them back, as in `no such code: girasol`.

They are not registered with `comun.secrets`, which masks every text. Most are ordinary words and numbers, and would
vanish from the suite's own sentences and figures.
"""

import re
from collections.abc import Iterable, Iterator
from typing import cast

from celery_accounting.secret_patterns import SHORTEST, find_anchor, find_secrets, replace_spans
from comun.i18n.language import Message, message
from experimento.output.error_masking import VOCABULARY

_LONGEST_QUOTE = 200  # characters; a longer value can be quoted only in part, so its words stand for it
_WORD = re.compile(r"%[\dA-Fa-f]{2}|\\u[\dA-Fa-f]{4}|\\[nrt]|(?P<word>[A-Za-z0-9]+)")  # no escape is part of one
_CUT = re.compile(r"… \(\+\d+\)|\Z")
_OWN_ARGUMENTS = ("pointer", "task")  # of a message; they quote a name of the experiment file, and not the service


class SentValues:
    """The values that requests carry, whole and word by word."""

    def __init__(self) -> None:
        self._anchors: dict[str, str] = {}  # by value
        self._words: dict[str, set[str]] = {}  # in lower case, by their first characters

    def add(self, values: Iterable[str]) -> None:
        for value in values:
            if SHORTEST <= len(value) <= _LONGEST_QUOTE:
                self._anchors[value] = find_anchor(value)
            for word in re.findall(r"[a-z0-9]+", value.lower()):
                if len(word) >= SHORTEST and word not in VOCABULARY:
                    self._words.setdefault(word[:SHORTEST], set()).add(word)

    def mask(self, text: str) -> str:
        """Return a text without the values. A translated message keeps its own words, and stays translatable."""
        if not (self._anchors or self._words):
            return text
        if isinstance(text, Message):
            return self._mask_arguments(text)
        return replace_spans(text, [*find_secrets(text, self._anchors.items()), *self._find_words(text)])

    def _mask_arguments(self, original: Message) -> str:
        text = str(original)
        arguments = dict(original.values)
        for name, argument in original.values.items():
            if isinstance(argument, str) and name not in _OWN_ARGUMENTS:
                arguments[name] = self.mask(argument)
                text = text.replace(argument, cast("str", arguments[name]))
        return original if arguments == original.values else message(text, original.source, **arguments)

    def _find_words(self, text: str) -> Iterator[tuple[int, int]]:
        for match in _WORD.finditer(text):
            word = (match["word"] or "").lower()
            candidates = self._words.get(word[:SHORTEST], ())
            may_be_cut = bool(candidates and _CUT.match(text, match.end()))
            if word in candidates or (may_be_cut and any(candidate.startswith(word) for candidate in candidates)):
                yield match.span()


_sent = SentValues()


def register_sent_values(values: Iterable[str]) -> None:
    """Have `mask_echoes` hide these values from now on. Call it before any request is sent."""
    _sent.add(values)


def mask_echoes(text: str) -> str:
    """Return what a service or a monitor said, without the values that this process sends."""
    return _sent.mask(text)
