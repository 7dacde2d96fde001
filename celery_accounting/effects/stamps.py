"""Recognise stamps, the values that differ between two runs of the same code: times, and a process's id.

A number may look like a stamp by chance, as a balance of 1,798,000,010 does. It is certainly one only if its name says
so, or if it has a clock's fraction of a second. Otherwise it is doubtful.
"""

from __future__ import annotations

import os
import re
import time
from collections.abc import Sequence
from datetime import datetime, timezone
from typing import NamedTuple

from celery_accounting.effects.names import Meaning, read_meaning

NOW = "\0now"  # replaces a time that is ignored
MAX_PARSED = 262_144  # characters; a longer text is compared as it is
_RECENT = 3_600  # seconds before now that count as now, if the start of the request is not known
_CLOCK_MARGIN = 5  # seconds by which the present extends at both ends
_EPOCH_RANGE = 400 * 86_400  # seconds around now in which a number may be a time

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

_LABEL = re.compile(r"((?:\w+ )?[\w.-]+)[ \t:=\"'(\[\x1d]+\Z")  # `expires on `, `ts=`, or a key of canonical JSON
_MAX_LABEL = 60  # characters
_LIST_SEPARATORS = ", \x1e"
_PRESENT_DECIMALS = 3  # the decimals that show a clock, in a number that equals the present
_CLOCK_DECIMALS = 5  # and in any other number, since money may have four
_FLOAT_ERROR = re.compile(r"\d\d(?:0000|9999)\d*")  # the decimals of a sum of cents, such as .2999997

_MAX_STAMP = 100  # characters of a time of day, or of a process's name
_TIME_OF_DAY = re.compile(r"\d\d:\d\d(?::\d\d(?:\.\d+)?)?")
_CLOCK_READING = re.compile(  # `9:30:05` outside ISO 8601, or the end of `20270131-093005`
    r"""
    (?<![\d:]) (?<!\d{4}-\d\d-\d\d[T ]) (?P<hour>\d\d?) : (?P<minute>\d\d) : (?P<second>\d\d) (?:\.\d+)? (?!\d)
    | (?<!\d) (?P<date>20\d{6}[-_T]?) (?P<compact>\d{6}) (?!\d)
    """,
    re.VERBOSE,
)
_ZONE_STEP = 900  # seconds; every zone's offset is a multiple of it
_HALF_DAY = 43_200  # seconds, after which a 12-hour clock starts again
_TIME_CONVERTERS = (time.gmtime, time.localtime)
_PROCESS = re.compile(r"[\w.@-]*[a-z][\w.-]*:(?P<pid>\d{1,9})")
_PID_LENGTHS = range(4, 10)  # digits; PIDs in a container are lower, and often equal a count or an id


class Rounding(NamedTuple):
    """The seconds by which distances from now are shifted before they are rounded."""

    certain: int
    doubtful: int


# Two close distances may fall on either side of one rounding's edge, but not of both.
ROUNDINGS = (Rounding(certain=0, doubtful=0), Rounding(certain=_CLOCK_MARGIN, doubtful=2))
_CERTAIN_UNIT = 60  # seconds
_DOUBTFUL_UNIT = 4  # a doubtful number has to move with the clock


class Time(NamedTuple):
    """A time inside a text."""

    start: int
    end: int
    absolute: str  # equal for all spellings of a moment
    distance: float  # seconds from now
    is_present: bool
    is_certain: bool
    lead: float = 0.0  # the seconds until it, in the zone that makes it soonest; 0 if it is past in all

    def spell_exactly(self) -> str:
        return NOW if self.is_present and self.is_certain else self.absolute

    def spell_distance(self, rounding: Rounding) -> str:
        if self.is_present:
            return NOW
        if self.is_certain:
            return f"\0{round((self.distance + rounding.certain) / _CERTAIN_UNIT):+}m{rounding.certain}"
        return f"\0{round((self.distance + rounding.doubtful) / _DOUBTFUL_UNIT):+}s{rounding.doubtful}"


def find_times(text: str, began: int | None, name: str = "", utc_offset: int = 0) -> list[Time]:
    """Return the times in the canonical text of a value called `name`. The present `began` at these epoch seconds."""
    if not _SECONDS_DIGITS <= len(text) < MAX_PARSED:
        return []
    now = time.time()
    since = now - _RECENT if began is None else began - _CLOCK_MARGIN
    times = []
    label = ""
    end = 0
    for match in _TIME.finditer(text):
        is_iso = match["year"] is not None
        preceding = text[end : match.start()]
        end = match.end()
        if not is_iso and preceding.strip(_LIST_SEPARATORS):  # the items of a list share its label
            label = _read_label(preceding)
        try:
            moments = _parse_iso(match, utc_offset) if is_iso else [_parse_epoch(match[0], now)]
        except (ValueError, OverflowError, OSError):
            continue
        is_present = any(since <= moment <= now + _CLOCK_MARGIN for moment in moments)
        meaning = Meaning.TIME if is_iso else _judge_number(match[0], label, name, is_present=is_present)
        if meaning is not Meaning.AMOUNT:
            absolute = f"\0{moments[0]:.6f}" if is_iso else match[0]
            lead = min((moment - now for moment in moments if moment > now), default=0.0)
            is_certain = meaning is Meaning.TIME
            times.append(Time(match.start(), end, absolute, moments[0] - now, is_present, is_certain, lead))
    return times


def replace_times(text: str, times: Sequence[Time], spellings: Sequence[str]) -> str:
    """Return a text with each of its times replaced by the matching spelling."""
    pieces = []
    end = 0
    for moment, spelling in zip(times, spellings):
        pieces += [text[end : moment.start], spelling]
        end = moment.end
    return "".join(pieces) + text[end:]


def hide_clock_readings(text: str, began: int | None) -> str:
    """Replace each present time of day in a text with its zone, so that any format of the present is recognised."""
    if began is None or len(text) >= MAX_PARSED:
        return text
    since = began - _CLOCK_MARGIN

    def replace(match: re.Match[str]) -> str:
        digits = match["compact"] or match["hour"] + match["minute"] + match["second"]
        seconds = int(digits[:-4]) * 3_600 + int(digits[-4:-2]) * 60 + int(digits[-2:])
        zone, elapsed = divmod((seconds - since) % _HALF_DAY, _ZONE_STEP)
        is_present = since + elapsed <= time.time() + _CLOCK_MARGIN
        return f"{match['date'] or ''}{NOW}{zone}" if is_present else match[0]

    return _CLOCK_READING.sub(replace, text)


def is_run_stamp(text: str, name: str) -> bool:
    """Return whether a text is certainly the present time of day, or this process's id, such as `web1:4312`."""
    if ":" not in text:
        return equals_pid(text) and read_meaning(name) is Meaning.PROCESS
    if len(text) >= _MAX_STAMP:
        return False
    if _TIME_OF_DAY.fullmatch(text):
        return text.startswith(_list_present_minutes())
    process = _PROCESS.fullmatch(text)
    return process is not None and int(process["pid"]) == os.getpid()


def equals_pid(text: str) -> bool:
    """Return whether a text is a number that may be this process's id."""
    return len(text) in _PID_LENGTHS and text.isdigit() and text == str(os.getpid())


def _list_present_minutes() -> tuple[str, ...]:
    """Return `HH:MM` for now and for a moment ago, in UTC and in local time."""
    now = time.time()
    moments = (now, now - _CLOCK_MARGIN)
    return tuple(time.strftime("%H:%M", convert(moment)) for convert in _TIME_CONVERTERS for moment in moments)


def _read_label(preceding: str) -> str:
    match = _LABEL.search(preceding[-_MAX_LABEL:])
    return match[1] if match else ""


def _judge_number(number: str, label: str, name: str, *, is_present: bool) -> Meaning:
    """Return what a number of the size of a time is. The `label` just before it outweighs the whole value's `name`."""
    meaning = read_meaning(label)
    if meaning is Meaning.NONE:
        meaning = read_meaning(name)
        if label and meaning is Meaning.AMOUNT:  # a document called `balance` also holds other numbers
            meaning = Meaning.NONE
    decimals = number.partition(".")[2].rstrip("0")
    fewest_decimals = _PRESENT_DECIMALS if is_present else _CLOCK_DECIMALS
    if len(decimals) < fewest_decimals:
        return meaning
    if meaning in (Meaning.AMOUNT, Meaning.MIXED):
        return Meaning.MIXED
    return meaning if _FLOAT_ERROR.fullmatch(decimals) else Meaning.TIME


def _parse_epoch(number: str, now: float) -> float:
    """Return a number as epoch seconds. Raises ValueError if it is too far from now to be a time."""
    digits = len(number.partition(".")[0])
    units_per_second: int = 10 ** (digits - _SECONDS_DIGITS)
    seconds = float(number) / units_per_second
    max_distance = _EPOCH_RANGE if digits <= _MILLISECONDS_DIGITS else _RECENT  # longer numbers are usually ids
    if abs(seconds - now) > max_distance:
        raise ValueError("not a time")
    return seconds


def _parse_iso(match: re.Match[str], utc_offset: int) -> list[float]:
    """Return the epoch seconds that a time may mean. Without a zone it is in UTC, local, or at `utc_offset`."""
    year, month, day, hour, minute = map(int, match.group("year", "month", "day", "hour", "minute"))
    second = int(match["second"] or 0)
    fraction = float(f"0.{match['fraction'] or 0}")
    as_utc = datetime(year, month, day, hour, minute, second, tzinfo=timezone.utc)
    if match["zone"]:
        return [as_utc.timestamp() - _parse_offset(match["zone"]) + fraction]
    as_local = as_utc.replace(tzinfo=None)
    return [as_utc.timestamp() + fraction, as_local.timestamp() + fraction, as_utc.timestamp() - utc_offset + fraction]


def _parse_offset(zone: str) -> int:
    """Return the seconds by which a zone such as `Z`, `-05` or `+05:30` is ahead of UTC."""
    if zone == "Z":
        return 0
    digits = zone[1:].replace(":", "")
    hours = int(digits[:2])
    minutes = int(digits[2:] or 0)
    seconds = hours * 3_600 + minutes * 60
    return -seconds if zone.startswith("-") else seconds
