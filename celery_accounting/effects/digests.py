"""Compare values without recording them. Equal values get equal digests, however a library spells them.

The present time, which is any time since the request began, differs in every run and is ignored.
Any other time has two digests, one absolute and one relative to now. So `now + 30 days` is equal in
two runs, and `expires + 30 days` is not.
"""

from __future__ import annotations

import json
import os
import re
import time
from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime, timezone
from decimal import Decimal
from enum import Enum
from hashlib import blake2b
from typing import Any, NamedTuple

NULL = "null"  # takes the place of the digest of a missing value
MAX_WORDS = 512  # the most words that are recorded for one message
RECENT = 3_600  # seconds before now that count as now, if the lease does not say when the request began
_CLOCK_MARGIN = 5  # seconds by which the present extends at both ends
_EPOCH_RANGE = 400 * 86_400  # seconds around now in which a number is taken for a time
_MAX_PARSED = 262_144  # characters; a longer text is compared as it is
_WORD_DIGEST_LENGTH = 8

# ASCII's separator characters, which join the parts of a value.
_PART_SEPARATOR = "\x1f"
_ITEM_SEPARATOR = "\x1e"
_KEY_SEPARATOR = "\x1d"

_TIME = re.compile(
    r"""
    # ISO 8601
    (?P<year>\d{4}) - (?P<month>\d\d) - (?P<day>\d\d) [T ] (?P<hour>\d\d) : (?P<minute>\d\d)
    (?: : (?P<second>\d\d) (?: [.,] (?P<fraction>\d{1,9}) )? )?
    (?P<zone> Z | [+-]\d\d (?: :?\d\d )? )?
    # seconds, milliseconds, microseconds or nanoseconds since the epoch
    | (?<![\w.]) [12]\d{9} (?:\d{3}){0,3} (?:\.\d+)? (?!\w)
    """,
    re.VERBOSE,
)
_SECONDS_DIGITS = 10  # the length of an epoch time in seconds
_MILLISECONDS_DIGITS = 13
_NOW = "\0now"  # replaces a time that is ignored

_DECIMAL = re.compile(r"-?(?:0|[1-9]\d*)\.\d+")
_UUID = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_UUID_LENGTH = 36
_DRIVER_PACKAGES = ("psycopg", "sqlalchemy", "asyncpg")
_PRINTABLE_PACKAGES = ("datetime", "uuid", "ipaddress", "pathlib", "fractions", "time", "numpy", "pendulum")
_SCALAR_TYPES = (str, int, float, Decimal, type(None))

_MAX_STAMP = 100  # characters of a time of day, or of a process's name
_TIME_OF_DAY = re.compile(r"\d\d:\d\d(?::\d\d(?:\.\d+)?)?")
_TIME_CONVERTERS = (time.gmtime, time.localtime)
_PROCESS = re.compile(r"(?P<host>[\w.@-]*[a-z][\w.-]*:)?(?P<pid>\d{1,9})")
_MIN_PID = 1_000  # PIDs in a container are low, and could equal a count or an id by chance

_WORD = re.compile(r"[^\s\x1d\x1e\"'<>=&?{}\[\]();]+")  # between spaces, or signs of JSON, HTML and URLs
_MISSING = re.compile(r"(?<![^\W_])(?:None|null|undefined|NaN|nan)(?![^\W_])")  # with no letter or digit beside it
_AMOUNT = re.compile(r"\W?\d[\d.,]*\W?")  # `17`, `$1,200.50`, `15%`
_LABEL = re.compile(r"[^\W\d][^\W\dA-Z]+(?:[A-Z][a-z]+)?")  # `Order` or `orderId`, but no code such as `QXZHT`
_CLOCK = re.compile(r"\d\d?:\d\d|^[ap]\.?m\b", re.IGNORECASE)  # `9:30` or `p.m.`, which `_TIME` does not read


class _TimeForms(NamedTuple):
    """A text with its times written in three ways."""

    absolute: str  # as epoch time
    relative: str  # as minutes from now
    timeless: str  # each replaced with `_NOW`


class Digests:
    """The digests of one proof. Without a salt they are all empty, and the object is false."""

    def __init__(self, lease: bytes) -> None:
        """`lease` has the salt and, on a second line, the epoch seconds at which the current request began."""
        salt, _newline, began = lease.partition(b"\n")
        self._since = int(began) - _CLOCK_MARGIN if began.isdigit() else None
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
        texts = [_rewrite_times(_normalise(part), self._since).absolute for part in parts]
        return self._digest(_PART_SEPARATOR.join(texts))

    def identify_content(self, *parts: object) -> str:
        """Digest values, ignoring every time in them."""
        if not self._hash:
            return ""
        texts = [_rewrite_times(_normalise(part), self._since).timeless for part in parts]
        return self._digest(_PART_SEPARATOR.join(texts))

    def identify_column(self, table: object, column: object) -> str:
        """Digest a column, and append its name for the reports: it is code, not data."""
        return f"{self.identify(table, column)} {column}"

    def describe(self, value: object) -> tuple[str, ...]:
        """Return a value's digests: two if it holds a time, and none if it differs in every run."""
        if value is None:
            return (NULL,)
        absolute, relative, _timeless = _rewrite_times(_normalise(value), self._since)
        if absolute == _NOW or _is_run_stamp(absolute):
            return ()
        if absolute == relative:
            return (self._digest(absolute),)
        return (self._digest(absolute), self._digest(relative))

    def describe_fields(
        self, scope: object, fields: Iterable[tuple[object, object]], *, are_columns: bool = False
    ) -> dict[str, tuple[str, ...]]:
        """Return `Effect.values` for the names and values of a `scope`, such as a table or a key.

        A field that is given several times has the digests of all its values, each once.
        """
        if not self._hash:
            return {}
        identify_field = self.identify_column if are_columns else self.identify
        digests_by_field: dict[str, list[str]] = {}
        for name, value in fields:
            if digests := self.describe(value):
                field = identify_field(scope, name)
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
            text = _normalise(part)[: _MAX_PARSED - 1]
            timeless_text = _rewrite_times(text, self._since).timeless
            for word, phrase in _pair_words_with_phrases(timeless_text):
                if len(phrases) >= MAX_WORDS:
                    break
                phrases[phrase] = None
                if _MISSING.search(word):
                    nulls.append(f"{NULL}{len(nulls)}")
        digests = [self._digest(phrase)[:_WORD_DIGEST_LENGTH] for phrase in phrases]
        return (*digests, *nulls)[:MAX_WORDS]

    def _digest(self, text: str) -> str:
        if not self._hash:
            return ""
        state = self._hash.copy()
        state.update(text.encode("utf-8", "surrogatepass"))
        return state.hexdigest()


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


def _is_run_stamp(text: str) -> bool:
    """Return whether a text is the present time of day, or this process's PID, such as `web1:4312`."""
    if len(text) >= _MAX_STAMP:
        return False
    if _TIME_OF_DAY.fullmatch(text):
        return text.startswith(_list_present_minutes())
    process = _PROCESS.fullmatch(text)
    if not process or int(process["pid"]) != os.getpid():
        return False
    return bool(process["host"]) or os.getpid() > _MIN_PID


def _list_present_minutes() -> tuple[str, ...]:
    """Return `HH:MM` for now and for a moment ago, in UTC and in local time."""
    now = time.time()
    moments = (now, now - _CLOCK_MARGIN)
    return tuple(time.strftime("%H:%M", convert(moment)) for convert in _TIME_CONVERTERS for moment in moments)


def make_unknown() -> str:
    """Return a value that equals no other, in place of one that cannot be read."""
    return f"\0{os.urandom(8).hex()}"


def _normalise(value: Any) -> str:  # noqa: PLR0911 - one per type
    """Return a value's canonical text, which survives a round trip through a database or JSON.

    For example, `1`, `True`, `1.0` and `Decimal("1.00")` all give "1".
    """
    # The two most frequent types come first. Their subclasses follow, bypassing any `__str__`.
    if type(value) is str:
        return _normalise_text(value)
    if type(value) is int:
        return str(value)
    if isinstance(value, Enum):
        return _normalise(value.value)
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
        entries = sorted(f"{_normalise(key)}{_KEY_SEPARATOR}{_normalise(item)}" for key, item in value.items())
        return "{" + _ITEM_SEPARATOR.join(entries) + "}"
    if isinstance(value, (list, tuple)):
        return "[" + _ITEM_SEPARATOR.join(map(_normalise, value)) + "]"
    if isinstance(value, (set, frozenset)):
        return _normalise(sorted(map(_normalise, value)))
    return _normalise_object(value)


def _normalise_object(value: Any) -> str:
    """Return the canonical text of any other object, or an unknown value if it cannot be read safely."""
    package = type(value).__module__.partition(".")[0]
    if package.startswith(_DRIVER_PACKAGES):
        for attribute in ("adapted", "obj", "addr"):  # where adapters such as `Json` keep their value
            if hasattr(value, attribute):
                return _normalise(getattr(value, attribute))
    elif package not in _PRINTABLE_PACKAGES:
        # The application's `__str__` might run a query, so read only the attributes.
        attributes = getattr(value, "__dict__", None)
        is_plain = attributes and all(isinstance(item, _SCALAR_TYPES) for item in attributes.values())
        return _normalise(attributes) if is_plain else make_unknown()
    text = str(value)
    hides_content = " at 0x" in text or "..." in text
    return make_unknown() if hides_content else _normalise_text(text)


def _to_exact_text(value: object) -> str:
    """Return text or bytes character for character, and the canonical text of any other value."""
    if isinstance(value, (bytes, bytearray, memoryview)):
        return bytes(value).decode("utf-8", "surrogateescape")
    return value if isinstance(value, str) else _normalise(value)


def _normalise_text(text: str) -> str:
    """Rewrite JSON canonically, and drop a UUID's hyphens and a decimal number's trailing zeros."""
    if text[:1] in ("{", "[") and len(text) < _MAX_PARSED:
        try:
            return _normalise(json.loads(text))
        except (ValueError, RecursionError):
            return text
    if len(text) == _UUID_LENGTH and _UUID.fullmatch(text):
        return text.replace("-", "")
    if "." in text and _DECIMAL.fullmatch(text):
        return text.rstrip("0").rstrip(".")
    return text


def _rewrite_times(text: str, since: float | None) -> _TimeForms:
    """Rewrite each time in a text. The present begins at `since`, in epoch seconds."""
    is_searched = _SECONDS_DIGITS <= len(text) < _MAX_PARSED
    matches = list(_TIME.finditer(text)) if is_searched else None
    if not matches:
        return _TimeForms(text, text, text)
    now = time.time()
    if since is None:
        since = now - RECENT
    pieces = []
    end = 0
    for match in matches:
        pieces.append(_repeat_in_all_forms(text[end : match.start()]))
        pieces.append(_rewrite_time(match, now, since))
        end = match.end()
    pieces.append(_repeat_in_all_forms(text[end:]))
    absolute, relative, timeless = zip(*pieces)
    return _TimeForms("".join(absolute), "".join(relative), "".join(timeless))


def _rewrite_time(match: re.Match[str], now: float, since: float) -> _TimeForms:
    """Return the forms of one match of `_TIME`. A match that is not a real time stays as it is."""
    text = match[0]
    is_iso = match["year"] is not None
    try:
        moments = _parse_iso(match) if is_iso else [_parse_epoch(text, now)]
    except (ValueError, OverflowError, OSError):
        return _repeat_in_all_forms(text)
    if any(since <= moment <= now + _CLOCK_MARGIN for moment in moments):
        return _repeat_in_all_forms(_NOW)
    absolute = f"\0{moments[0]:.6f}" if is_iso else text
    minutes_from_now = round((moments[0] - now) / 60)
    return _TimeForms(absolute, relative=f"\0{minutes_from_now:+}", timeless=_NOW)


def _repeat_in_all_forms(text: str) -> _TimeForms:
    return _TimeForms(text, text, text)


def _parse_epoch(number: str, now: float) -> float:
    """Return a number as epoch seconds. Raises ValueError if it is too far from now to be a time."""
    digits = len(number.partition(".")[0])
    units_per_second: int = 10 ** (digits - _SECONDS_DIGITS)
    seconds = float(number) / units_per_second
    max_distance = _EPOCH_RANGE if digits <= _MILLISECONDS_DIGITS else RECENT  # longer numbers are usually ids
    if abs(seconds - now) > max_distance:
        raise ValueError("not a time")
    return seconds


def _parse_iso(match: re.Match[str]) -> list[float]:
    """Return the epoch seconds that a time may mean. Without a zone it is either UTC or local."""
    year, month, day, hour, minute = map(int, match.group("year", "month", "day", "hour", "minute"))
    second = int(match["second"] or 0)
    fraction = float(f"0.{match['fraction'] or 0}")
    as_utc = datetime(year, month, day, hour, minute, second, tzinfo=timezone.utc)
    if match["zone"]:
        return [as_utc.timestamp() - _parse_offset(match["zone"]) + fraction]
    as_local = as_utc.replace(tzinfo=None)
    return [as_utc.timestamp() + fraction, as_local.timestamp() + fraction]


def _parse_offset(zone: str) -> int:
    """Return the seconds by which a zone such as `Z`, `-05` or `+05:30` is ahead of UTC."""
    if zone == "Z":
        return 0
    digits = zone[1:].replace(":", "")
    hours = int(digits[:2])
    minutes = int(digits[2:] or 0)
    seconds = hours * 3_600 + minutes * 60
    return -seconds if zone.startswith("-") else seconds
