"""Compare values without recording them. Equal values get equal digests, however a library spells them.

The present time, which is any time since the request began, differs in every run and is ignored.
Any other time has an absolute digest, and others relative to now. So `now + 30 days` is equal in
two runs, and `expires + 30 days` is not.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from datetime import datetime
from decimal import Decimal
from enum import Enum, auto
from hashlib import blake2b
from typing import Any

from celery_accounting.effects.stamps import (
    MAX_PARSED,
    NOW,
    ROUNDINGS,
    Time,
    equals_pid,
    find_times,
    hide_clock_readings,
    is_run_stamp,
    replace_times,
)

NULL = "null"  # takes the place of the digest of a missing value
MAX_WORDS = 512  # the most words that are recorded for one message
_WORD_DIGEST_LENGTH = 8

_GUESS = "?"  # begins a digest that holds only if a doubtful number is a stamp
_STAMP_GUESS = "?stamp"  # the whole value may be the present time, or the process's id
_UNREADABLE = "!"  # begins the random digest of a value that cannot be read
_UNKNOWN_TEXT = "\0unknown"  # begins the canonical text of such a value

# ASCII's separator characters, which join the parts of a value.
_PART_SEPARATOR = "\x1f"
_ITEM_SEPARATOR = "\x1e"
_KEY_SEPARATOR = "\x1d"

_DECIMAL = re.compile(r"-?(?:0|[1-9]\d*)\.\d+")
_UUID = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_UUID_LENGTH = 36
_DRIVER_PACKAGES = ("psycopg", "sqlalchemy", "asyncpg")
_PRINTABLE_PACKAGES = ("datetime", "uuid", "ipaddress", "pathlib", "fractions", "time", "numpy", "pendulum")
_SCALAR_TYPES = (str, int, float, Decimal, type(None))

_WORD = re.compile(r"[^\s\x1d\x1e\"'<>=&?{}\[\]();]+")  # between spaces, or signs of JSON, HTML and URLs
_MISSING = re.compile(r"(?<![^\W_])(?:None|null|undefined|NaN|nan)(?![^\W_])")  # with no letter or digit beside it
_AMOUNT = re.compile(r"\W?\d[\d.,]*\W?")  # `17`, `$1,200.50`, `15%`
_LABEL = re.compile(r"[^\W\d][^\W\dA-Z]+(?:[A-Z][a-z]+)?")  # `Order` or `orderId`, but no code such as `QXZHT`
_CLOCK = re.compile(r"\d\d?:\d\d|^[ap]\.?m\b", re.IGNORECASE)  # `9:30` or `p.m.`, which `find_times` does not read


class Likeness(Enum):
    """How two values compare."""

    EQUAL = auto()
    DIFFERENT = auto()
    UNKNOWN = auto()  # one cannot be read, or they are equal only if their numbers are stamps


class Digests:
    """The digests of one proof. Without a salt they are all empty, and the object is false."""

    def __init__(self, lease: bytes) -> None:
        """`lease` has the salt and, on a second line, the epoch seconds at which the current request began."""
        self.lease = lease
        salt, _newline, began = lease.partition(b"\n")
        self._began = int(began) if began.isdigit() else None
        self._hash = blake2b(blake2b(salt).digest(), digest_size=8) if salt else None

    def __bool__(self) -> bool:
        return self._hash is not None

    def identify(self, *parts: object) -> str:
        """Digest a name, such as a key or a path, in which every character counts."""
        if not self._hash:
            return ""
        return self._digest(_PART_SEPARATOR.join(map(_to_exact_text, parts)))

    def identify_condition(self, *parts: object) -> str:
        """Digest values, ignoring the present time in them."""
        if not self._hash:
            return ""
        texts = [self._remove_present(normalise(part)) for part in parts]
        return self._digest(_PART_SEPARATOR.join(texts))

    def identify_content(self, *parts: object) -> str:
        """Digest values, ignoring every time in them."""
        if not self._hash:
            return ""
        texts = [self._remove_times(normalise(part)) for part in parts]
        return self._digest(_PART_SEPARATOR.join(texts))

    def identify_column(self, table: object, column: object) -> str:
        """Digest a column, and append its name for the reports: it is code, not data."""
        return f"{self.identify(table, column)} {column}"

    def describe(self, value: object, name: str = "", *, utc_offset: int = 0) -> tuple[str, ...]:
        """Return a value's digests for `compare_values`, the exact one first; none if it differs in every run.

        `name` is its column, field or key. `utc_offset` is the zone of its database session, in seconds.
        """
        if value is None:
            return (NULL,)
        try:
            text = normalise(value)
        except (ValueError, RecursionError):  # such as a huge integer, or a list that contains itself
            text = make_unknown()
        if _UNKNOWN_TEXT in text:
            return (_UNREADABLE + self._digest(text),)
        if times := find_times(text, self._began, name, utc_offset):
            return self._describe_times(text, times)
        if is_run_stamp(text, name):
            return ()
        if equals_pid(text):
            return (self._digest(text), _STAMP_GUESS)
        spellings = dict.fromkeys((text, hide_clock_readings(text, self._began)))
        return tuple(map(self._digest, spellings))

    def describe_fields(self, scope: object, fields: Iterable[tuple[object, object]]) -> dict[str, tuple[str, ...]]:
        """Return `Effect.values` for the names and values of a `scope`, such as a Redis key.

        A field that is given several times has the digests of all its values, each once.
        """
        if not self._hash:
            return {}
        digests_by_field: dict[str, list[str]] = {}
        for name, value in fields:
            full_name = f"{_to_exact_text(scope)} {_to_exact_text(name)}"
            if digests := self.describe(value, full_name):
                field = self.identify(scope, name)
                digests_by_field.setdefault(field, []).extend(digests)
        return {field: tuple(dict.fromkeys(digests)) for field, digests in digests_by_field.items()}

    def describe_words(self, *parts: object) -> tuple[str, ...]:
        """Return `Effect.content`: a digest for each distinct word of a message, other than times.

        A number is digested with its label, so `order 6` differs from `invoice 6`.
        Each missing value, such as a `None` that a template printed, adds `null0`, `null1` and so on.
        """
        if not self._hash:
            return ()
        phrases: dict[str, None] = {}  # an ordered set
        nulls: list[str] = []
        for part in parts:
            text = normalise(part)[: MAX_PARSED - 1]
            timeless_text = self._remove_times(text)
            for word, phrase in _pair_words_with_phrases(timeless_text):
                if len(phrases) >= MAX_WORDS:
                    break
                phrases[phrase] = None
                if _MISSING.search(word):
                    nulls.append(f"{NULL}{len(nulls)}")
        digests = [shorten_to_word(self._digest(phrase)) for phrase in phrases]
        return (*digests, *nulls)[:MAX_WORDS]

    def find_times(self, value: object, name: str, utc_offset: int) -> list[Time]:
        """Return the times in a column's value."""
        return find_times(normalise(value), self._began, name, utc_offset)

    def _describe_times(self, text: str, times: list[Time]) -> tuple[str, ...]:
        exact = replace_times(text, times, [time.spell_exactly() for time in times])
        if exact == NOW:
            return ()
        digests = [self._digest(exact)]
        for rounding in ROUNDINGS:
            spellings = [time.spell_distance(rounding) if time.is_certain else time.absolute for time in times]
            digests.append(self._digest(replace_times(text, times, spellings)))
            if not all(time.is_certain for time in times):
                guess = replace_times(text, times, [time.spell_distance(rounding) for time in times])
                digests.append(_STAMP_GUESS if guess == NOW else _GUESS + self._digest(guess))
        return tuple(dict.fromkeys(digests))

    def _remove_present(self, text: str) -> str:
        times = find_times(text, self._began)
        return replace_times(text, times, [NOW if time.is_present else time.absolute for time in times])

    def _remove_times(self, text: str) -> str:
        """Remove doubtful times too, since a stamp in a message or in a task's arguments often has no name."""
        times = find_times(text, self._began)
        return replace_times(text, times, [NOW] * len(times))

    def _digest(self, text: str) -> str:
        if not self._hash:
            return ""
        state = self._hash.copy()
        state.update(text.encode("utf-8", "surrogatepass"))
        return state.hexdigest()


def compare_values(digests: Collection[str], other: Collection[str]) -> Likeness:
    """Compare two results of `Digests.describe`."""
    if not digests and not other:
        return Likeness.EQUAL
    if any(digest in other for digest in select_certain(digests)):
        return Likeness.EQUAL
    if is_unreadable(digests) or is_unreadable(other):
        return Likeness.UNKNOWN
    return Likeness.DIFFERENT if list_readings(digests).isdisjoint(list_readings(other)) else Likeness.UNKNOWN


def select_certain(digests: Iterable[str]) -> list[str]:
    """Return those of a value's digests that prove another value equal if it has one of them."""
    return [digest for digest in digests if not digest.startswith((_GUESS, _UNREADABLE))]


def list_readings(digests: Collection[str]) -> set[str]:
    """Return the digests that a value may have. Two readable values differ if they share none."""
    return {digest.removeprefix(_GUESS) for digest in digests or (_STAMP_GUESS,)}


def is_unreadable(digests: Iterable[str]) -> bool:
    """Return whether these are the digests of a value that could not be read."""
    return any(digest.startswith(_UNREADABLE) for digest in digests)


def shorten_to_word(digest: str) -> str:
    """Return the digest that a value has when it is a word of a message."""
    return digest[:_WORD_DIGEST_LENGTH]


def _pair_words_with_phrases(text: str) -> Iterator[tuple[str, str]]:
    """Yield each word, except times of day, and the phrase by which it is compared.

    A number's phrase includes the label before it. Otherwise "order 5, invoice 6" and
    "order 6, invoice 7" would seem to share the constant 6.
    """
    label = ""
    for match in _WORD.finditer(text):
        word = match[0].rstrip(".,:")
        if _CLOCK.search(word):
            continue
        phrase = f"{label} {word}" if _AMOUNT.fullmatch(word) else word
        yield word, phrase
        if _LABEL.fullmatch(word):
            label = word


def make_unknown() -> str:
    """Return a value that equals no other, in place of one that cannot be read."""
    return _UNKNOWN_TEXT + os.urandom(8).hex()


def normalise(value: Any) -> str:  # noqa: PLR0911 - one per type
    """Return a value's canonical text, which survives a round trip through a database or JSON.

    For example, `1`, `True`, `1.0` and `Decimal("1.00")` all give "1".
    """
    # The two most frequent types come first. Their subclasses follow, bypassing any `__str__`.
    if type(value) is str:
        return _normalise_text(value)
    if type(value) is int:
        return str(value)
    if isinstance(value, Enum):
        return normalise(value.value)
    if isinstance(value, str):
        return _normalise_text(str.__str__(value))
    if isinstance(value, int):
        return str(int(value))
    if value is None:
        return "\0null"
    if isinstance(value, (float, Decimal)):
        number = Decimal(float.__repr__(value)) if isinstance(value, float) else value
        return _normalise_text(format(number, "f"))
    if isinstance(value, (bytes, bytearray, memoryview)):
        return _normalise_text(_to_exact_text(value))
    if isinstance(value, datetime):
        return value.isoformat()
    if isinstance(value, Mapping):
        entries = sorted(f"{normalise(key)}{_KEY_SEPARATOR}{normalise(item)}" for key, item in value.items())
        return "{" + _ITEM_SEPARATOR.join(entries) + "}"
    if isinstance(value, (list, tuple)):
        return "[" + _ITEM_SEPARATOR.join(map(normalise, value)) + "]"
    if isinstance(value, (set, frozenset)):
        return normalise(sorted(map(normalise, value)))
    return _normalise_object(value)


def _normalise_object(value: Any) -> str:
    """Return the canonical text of any other object, or an unknown value if it cannot be read safely."""
    package = type(value).__module__.partition(".")[0]
    if package.startswith(_DRIVER_PACKAGES):
        for attribute in ("adapted", "obj", "addr"):  # where adapters such as `Json` keep their value
            if hasattr(value, attribute):
                return normalise(getattr(value, attribute))
    elif package not in _PRINTABLE_PACKAGES:
        # The application's `__str__` might run a query, so read only the attributes.
        attributes = getattr(value, "__dict__", None)
        is_plain = attributes and all(isinstance(item, _SCALAR_TYPES) for item in attributes.values())
        return normalise(attributes) if is_plain else make_unknown()
    text = str(value)
    hides_content = " at 0x" in text or "..." in text
    return make_unknown() if hides_content else _normalise_text(text)


def _to_exact_text(value: object) -> str:
    """Return text or bytes character for character, and the canonical text of any other value."""
    if isinstance(value, (bytes, bytearray, memoryview)):
        return bytes(value).decode("utf-8", "surrogateescape")
    return value if isinstance(value, str) else normalise(value)


def _normalise_text(text: str) -> str:
    """Rewrite JSON canonically, and drop a UUID's hyphens and a decimal number's trailing zeros."""
    if text[:1] in ("{", "[") and len(text) < MAX_PARSED:
        try:
            return normalise(json.loads(text))
        except (ValueError, RecursionError):
            return text
    if len(text) == _UUID_LENGTH and _UUID.fullmatch(text):
        return text.replace("-", "")
    if "." in text and _DECIMAL.fullmatch(text):
        return text.rstrip("0").rstrip(".")
    return text
