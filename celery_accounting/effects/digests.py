"""Compare values without recording them. Equal values get equal digests, however a library spells them.

A time between the start of the request and now differs in every run, and means nothing. Any other time has two digests,
one absolute and one relative to now, so that `now + 30 days` is equal in two runs and `expires + 30 days` is not.
"""

from __future__ import annotations

import json
import os
import re
import time
from collections.abc import Iterable, Mapping
from datetime import datetime, timezone
from decimal import Decimal
from enum import Enum
from hashlib import blake2b
from typing import Any

NULL = "null"  # takes the place of the digest of a missing value
MAX_WORDS = 512  # of one message
RECENT = 3_600  # seconds before now that count as now, if the lease does not say when the request began
_SOON = 5  # seconds after now that do
_EPOCH_RANGE = 400 * 86_400  # seconds around now in which a number is taken for a time
_MAX_PARSED = 262_144  # characters; a longer text is compared as it is

_ISO = r"(\d{4})-(\d\d)-(\d\d)[T ](\d\d):(\d\d)(?::(\d\d)(?:[.,](\d{1,9}))?)?(Z|[+-]\d\d(?::?\d\d)?)?"
_TIME = re.compile(rf"{_ISO}|(?<![\w.])[12]\d{{9}}(?:\d{{3}}){{0,3}}(?:\.\d+)?(?!\w)")
_NUMBER = re.compile(r"-?(?:0|[1-9]\d*)\.\d+")
_UUID = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_NOW = "\0now"

_MAX_STAMP = 100  # characters
_TIME_OF_DAY = re.compile(r"\d\d:\d\d(?::\d\d(?:\.\d+)?)?")
_CLOCKS = [(read, age) for read in (time.gmtime, time.localtime) for age in (0, _SOON)]
_PROCESS = re.compile(r"([\w.@-]*[a-z][\w.-]*:)?(\d{1,9})")
_MIN_PID = 1_000  # in a container, a lower one on its own may well equal a count or an id

_WORD = re.compile(r"[^\s\x1d\x1e\"'<>=&?{}\[\]();]+")
_MISSING = re.compile(r"(?<![^\W_])(?:None|null|undefined|NaN|nan)(?![^\W_])")  # as a template or JSON prints one
_AMOUNT = re.compile(r"\W?\d[\d.,]*\W?")
_NAME = re.compile(r"[^\W\d][^\W\dA-Z]+(?:[A-Z][a-z]+)?")  # no random code, such as `QXZHT`
_CLOCK = re.compile(r"\d\d?:\d\d|^[ap]\.?m\b", re.IGNORECASE)  # a time of day in a form that `_TIME` does not read


class Digests:
    """The digests of one proof. Without a salt they are all empty."""

    def __init__(self, lease: bytes) -> None:
        """`lease` has the salt and, on a second line, the epoch seconds at which the current request began."""
        salt, _newline, began = lease.partition(b"\n")
        self._since = int(began) - _SOON if began.isdigit() else None
        self._hash = blake2b(blake2b(salt).digest(), digest_size=8) if salt else None

    def __bool__(self) -> bool:
        return self._hash is not None

    def identify(self, *parts: object) -> str:
        """Digest a name, such as a key or a path, in which every character counts."""
        return self._digest("\x1f".join(map(_spell_exactly, parts))) if self._hash else ""

    def identify_condition(self, *parts: object) -> str:
        """Digest values in which a time that is about now does not count."""
        return (
            self._digest("\x1f".join(_read_times(spell(part), self._since)[0] for part in parts)) if self._hash else ""
        )

    def identify_content(self, *parts: object) -> str:
        """Digest values in which no time counts."""
        return (
            self._digest("\x1f".join(_read_times(spell(part), self._since)[2] for part in parts)) if self._hash else ""
        )

    def describe(self, value: object) -> tuple[str, ...]:
        """Return a value's digests; none if it is about now, or names this process."""
        if value is None:
            return (NULL,)
        absolute, relative, _timeless = _read_times(spell(value), self._since)
        if absolute == _NOW or (len(absolute) < _MAX_STAMP and _is_stamp(absolute)):
            return ()
        return (self._digest(absolute),) if absolute == relative else (self._digest(absolute), self._digest(relative))

    def identify_column(self, table: object, column: object) -> str:
        """Digest a column, and append its name for the reports: it is code, not data."""
        return f"{self.identify(table, column)} {column}"

    def describe_fields(
        self, scope: object, fields: Iterable[tuple[object, object]], *, are_columns: bool = False
    ) -> dict[str, tuple[str, ...]]:
        """Return `Effect.values`. A field that is given several times has the digests of all its values."""
        key = self.identify_column if are_columns else self.identify
        values: dict[str, dict[str, None]] = {}
        for name, value in fields if self._hash else ():
            if digests := self.describe(value):
                values.setdefault(key(scope, name), {}).update(dict.fromkeys(digests))
        return {field: tuple(digests) for field, digests in values.items()}

    def describe_words(self, *parts: object) -> tuple[str, ...]:
        """Return `Effect.content`: a digest for each word of a message, other than times.

        A number is taken with the word that precedes it. Otherwise "order 5, invoice 6" and "order 6, invoice 7" would
        seem to have a constant. Each missing value, such as `None`, also gives a word that starts with NULL.
        """
        words: dict[str, None] = {}
        missing = 0
        for part in parts if self._hash else ():
            name = ""
            for match in _WORD.finditer(_read_times(spell(part)[: _MAX_PARSED - 1], self._since)[2]):
                if len(words) < MAX_WORDS and not _CLOCK.search(word := match[0].rstrip(".,:")):
                    words[f"{name} {word}" if _AMOUNT.fullmatch(word) else word] = None
                    name = word if _NAME.fullmatch(word) else name
                    missing += bool(_MISSING.search(word))
        nulls = (f"{NULL}{number}" for number in range(missing))
        return (*(self._digest(word)[:8] for word in words), *nulls)[:MAX_WORDS]

    def _digest(self, text: str) -> str:
        if not self._hash:
            return ""
        state = self._hash.copy()
        state.update(text.encode("utf-8", "surrogatepass"))
        return state.hexdigest()


def _is_stamp(text: str) -> bool:
    """Return whether a text is the present time of day, or ends with this process's id, as `web1:4312` does."""
    if _TIME_OF_DAY.fullmatch(text):
        return any(text.startswith(time.strftime("%H:%M", read(time.time() - age))) for read, age in _CLOCKS)
    match = _PROCESS.fullmatch(text)
    return bool(match and int(match[2]) == os.getpid() and (match[1] or os.getpid() > _MIN_PID))


def make_unknown() -> str:
    """Return a value that equals no other, in place of one that cannot be read."""
    return f"\0{os.urandom(8).hex()}"


def spell(value: Any) -> str:  # noqa: PLR0911 - one per type
    """Return the same text for a value as it is written and as it is read back."""
    if type(value) is str:
        return _spell_text(value)
    if type(value) is int:
        return str(value)
    if isinstance(value, Enum):
        return spell(value.value)
    if isinstance(value, str):
        return _spell_text(str.__str__(value))
    if isinstance(value, int):
        return str(int(value))
    if value is None:
        return "\0null"
    if isinstance(value, (float, Decimal)):
        return _spell_text(format(Decimal(float.__repr__(value)) if isinstance(value, float) else value, "f"))
    if isinstance(value, (bytes, bytearray, memoryview)):
        return _spell_text(_spell_exactly(value))
    if isinstance(value, datetime):
        return value.isoformat()
    if isinstance(value, Mapping):
        return "{" + "\x1e".join(sorted(f"{spell(key)}\x1d{spell(item)}" for key, item in value.items())) + "}"
    if isinstance(value, (list, tuple)):
        return "[" + "\x1e".join(map(spell, value)) + "]"
    if isinstance(value, (set, frozenset)):
        return spell(sorted(map(spell, value)))
    return _spell_object(value)


def _spell_object(value: Any) -> str:
    """Only the standard library's and the drivers' types are read: the application's `__str__` might run a query."""
    package = type(value).__module__.partition(".")[0]
    if package.startswith(("psycopg", "sqlalchemy", "asyncpg")):
        for attribute in ("adapted", "obj", "addr"):  # adapters, such as `Json`
            if hasattr(value, attribute):
                return spell(getattr(value, attribute))
    elif package not in ("datetime", "uuid", "ipaddress", "pathlib", "fractions", "time", "numpy", "pendulum"):
        fields = getattr(value, "__dict__", None)
        is_plain = fields and all(isinstance(item, (str, int, float, Decimal, type(None))) for item in fields.values())
        return spell(fields) if is_plain else make_unknown()
    text = str(value)
    return make_unknown() if " at 0x" in text or "..." in text else _spell_text(text)


def _spell_exactly(value: object) -> str:
    if isinstance(value, (bytes, bytearray, memoryview)):
        return bytes(value).decode("utf-8", "surrogateescape")
    return value if isinstance(value, str) else spell(value)


def _spell_text(text: str) -> str:
    if text[:1] in ("{", "[") and len(text) < _MAX_PARSED:
        try:
            return spell(json.loads(text))
        except (ValueError, RecursionError):
            return text
    if len(text) == 36 and _UUID.fullmatch(text):
        return text.replace("-", "")
    return text.rstrip("0").rstrip(".") if "." in text and _NUMBER.fullmatch(text) else text


def _read_times(text: str, since: float | None) -> tuple[str, str, str]:
    """Return a text with its times absolute, relative to now, and left out."""
    if not 10 <= len(text) < _MAX_PARSED or not (matches := list(_TIME.finditer(text))):
        return text, text, text
    now, end = time.time(), 0
    pieces = []
    for match in matches:
        pieces += [(text[end : match.start()],) * 3, _read_time(match, now, now - RECENT if since is None else since)]
        end = match.end()
    absolute, relative, timeless = ("".join(column) + text[end:] for column in zip(*pieces))
    return absolute, relative, timeless


def _read_time(match: re.Match[str], now: float, since: float) -> tuple[str, str, str]:
    unchanged = (match[0],) * 3
    if match[1]:
        try:
            moments = _parse_iso(match)
        except (ValueError, OverflowError, OSError):
            return unchanged
        absolute = f"\0{moments[0]:.6f}"
    else:
        digits = len(match[0].partition(".")[0])
        moments, absolute = [float(match[0]) / 10 ** (digits - 10)], match[0]
        if abs(moments[0] - now) > (_EPOCH_RANGE if digits <= 13 else RECENT):  # longer ones are usually ids
            return unchanged
    if any(since <= moment <= now + _SOON for moment in moments):
        return _NOW, _NOW, _NOW
    return absolute, f"\0{round((moments[0] - now) / 60):+}", _NOW


def _parse_iso(match: re.Match[str]) -> list[float]:
    """Return the epoch seconds that a time may mean. Without a zone it is either UTC or local."""
    year, month, day, hour, minute, second = (int(part or 0) for part in match.groups()[:6])
    moment = datetime(year, month, day, hour, minute, second, tzinfo=timezone.utc)
    fraction, zone = float(f"0.{match[7] or 0}"), (match[8] or "").replace(":", "")
    if not zone:
        return [moment.timestamp() + fraction, moment.replace(tzinfo=None).timestamp() + fraction]
    offset = 0 if zone == "Z" else int(zone[:3]) * 3_600 + int(zone[0] + (zone[3:] or "0")) * 60
    return [moment.timestamp() - offset + fraction]
