"""Translate messages stored without a code: those of version 1 runs, dead letters and the monitor's events.

A message is matched against the templates in the catalogues. Text that matches none, such as a service's response, is
left unchanged.
"""

import re
from collections.abc import Iterator
from functools import cache, lru_cache
from string import Formatter
from typing import NamedTuple

from comun.i18n.figures import decimal, percent
from comun.i18n.language import LANGUAGES, OURS, Message, current, read_catalogue

_MIN_LETTERS = 6  # minimum letters in a template outside its placeholders; fewer could match foreign text
MAX_MESSAGE_LENGTH = 2_000  # maximum characters in a message, which may quote a service's response
_CACHE_SIZE = 2_000  # messages
_MAX_DEPTH = 4  # maximum nesting of messages in placeholders
_MAX_FIGURE_LENGTH = 20  # characters
_FIGURES = {  # groups: integer part, decimals, and unit or percent sign
    "es": re.compile(r"(\d{1,3}(?:\u202f\d{3})*)(?:,(\d+))?(\u202f%|(?:\u202f\D+)?)"),
    "en": re.compile(r"(\d{1,3}(?:,\d{3})*)(?:\.(\d+))?(%|(?:\u202f\D+)?)"),
}


class _Template(NamedTuple):
    """A message template in one language, split at its placeholders, with its translations."""

    language: str
    parts: tuple[str, ...]
    names: tuple[str, ...]
    everywhere: dict[str, str]

    @property
    def own(self) -> str:
        """The literal text, without placeholders."""
        return "".join(self.parts)

    def values(self, sentence: str) -> dict[str, str] | None:
        """Return the placeholder values in `sentence`, or None if it does not match this template."""
        first = self.parts[0]
        last = self.parts[-1]
        if not self.names:
            return {} if sentence == first else None
        start = len(first)
        end = len(sentence) - len(last)
        if start >= end or not (sentence.startswith(first) and sentence.endswith(last)):
            return None
        captured = []
        for part in self.parts[1:-1]:  # leftmost match without backtracking, so that no input is slow
            position = sentence.find(part, start + 1, end)
            if position < 0:
                return None
            captured.append(sentence[start:position])
            start = position + len(part)
        return dict(zip(self.names, [*captured, sentence[start:end]], strict=True)) if start < end else None


def translate_stored(sentence: str, quoted: tuple[str, ...] = ()) -> str:
    """Translate one of the suite's messages into the current language. Values listed in `quoted` stay unchanged."""
    if isinstance(sentence, Message) and sentence.language == current():
        return sentence
    return sentence if len(sentence) > MAX_MESSAGE_LENGTH else _translate(sentence, current(), quoted, _MAX_DEPTH)


@lru_cache(maxsize=_CACHE_SIZE)
def _translate(sentence: str, language: str, quoted: tuple[str, ...], depth: int) -> str:
    candidates = _list_candidates(sentence[:2], sentence[-1:])
    matches = [(text, values) for text in candidates if (values := text.values(sentence)) is not None]
    if not matches or not depth:
        return sentence
    text, values = max(matches, key=lambda match: (len(match[0].own), match[0].language == language))
    if text.language == language:
        return sentence
    parts, names = _split_template(text.everywhere[language])
    translated = parts[0]
    for name, part in zip(names, parts[1:], strict=True):
        value = values.get(name, "")
        if value not in quoted:
            value = _convert_number(value, text.language) or _translate(value, language, quoted, depth - 1)
        translated += value + part
    return translated


def _convert_number(value: str, source_language: str) -> str | None:
    """Convert a number from `source_language` to the current one. Return None for other text or bare digits."""
    figure = _FIGURES[source_language].fullmatch(value[: _MAX_FIGURE_LENGTH + 1])
    if figure is None or len(value) > _MAX_FIGURE_LENGTH or value.isdigit():
        return None
    whole, decimals, unit = figure.groups(default="")
    digits = "".join(filter(str.isdigit, whole))
    return decimal(float(f"{digits}.{decimals or 0}"), len(decimals)) + (percent(0)[1:] if unit.endswith("%") else unit)


@lru_cache(maxsize=_CACHE_SIZE)
def _list_candidates(start: str, end: str) -> list[_Template]:
    """Return the few templates, of thousands, that could match a sentence with this start and this last character."""
    return [text for text in _load_templates() if start.startswith(text.parts[0][:2]) and text.parts[-1][-1:] in end]


@cache
def _load_templates() -> tuple[_Template, ...]:
    """Return the templates of all languages that are distinctive enough to match."""
    templates = []
    for everywhere in _iter_translations():
        for language, text in everywhere.items():
            parts, names = _split_template(text)
            template = _Template(language, parts, names, everywhere)
            if sum(map(str.isalpha, template.own)) >= _MIN_LETTERS and all(parts[1:-1]):
                templates.append(template)
    return tuple(templates)


def _iter_translations() -> Iterator[dict[str, str]]:
    """Yield each message, and each of its plural forms, as a mapping from language to template."""
    source_language, *others = LANGUAGES
    for language in others:
        for originals, translations in read_catalogue(OURS, language):
            for original, translation in zip(originals, translations, strict=True):
                yield {source_language: original, language: translation}


def _split_template(text: str) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Split a template into its n + 1 literal parts and n placeholder names."""
    parts = [""]
    names = []
    try:
        fields = list(Formatter().parse(text))
    except ValueError:  # not a format string: its braces are literal
        return (text,), ()
    for literal, name, _spec, _conversion in fields:
        parts[-1] += literal
        if name is not None:
            names.append(name)
            parts.append("")
    return tuple(parts), tuple(names)


def translate_stored_reason(reason: str) -> str:
    """Translate the Spanish sentence of a dead letter's `ExceptionName: sentence` or of a refusal's `503: sentence`."""
    kind, separator, sentence = reason.partition(": ")
    return f"{kind}{separator}{translate_stored(sentence)}"
