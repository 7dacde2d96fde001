"""Read values as programs log them: times such as `12.5`, `12,5` and `1e-3`, or a yes or a no."""

import re
import unicodedata
from collections.abc import Collection
from contextlib import suppress
from typing import NamedTuple

from comun.checks import LATEST
from comun.inputs import quantities

UNITS = {"ns": 0.001, **quantities.MICROSECONDS}  # in microseconds
_ANSWERS = {"ok": 1, "t": 1, "1.0": 1, "fail": 0, "f": 0, "0.0": 0}  # besides those that a user may type
_WRAPPING = " \t\"'`()[]{}"  # and the punctuation after a value, which `\S+` takes too
_PLAIN = re.compile(r"[0-9]{1,15}(?:\.[0-9]{1,30})?").fullmatch
_AMOUNT = re.compile(r"(?P<number>.*?[0-9]) ?(?P<unit>[^\W\d]*)").fullmatch
_CLOCK = re.compile(r"([0-9]{1,3}):([0-5][0-9]):([0-5][0-9](?:\.[0-9]{1,9})?)").fullmatch  # a printed `timedelta`
_SUM = re.compile(r"(?:[0-9]+[hm])+[0-9.]+s|pt(?:[0-9.]+[hms])+").fullmatch  # as Go and Java print a duration
_MAY_BE_GROUPED = re.compile(r"[1-9][0-9]{0,2}([.,])[0-9]{3}").fullmatch


class LoggedTimes(NamedTuple):
    """What each distinct text of a source means."""

    microseconds: dict[str, float | None]  # None if it is unreadable
    ambiguous: set[str]  # these may also be a thousand times greater


def read_yes_or_no(text: str) -> int | None:
    """Return 1 for a text such as `true` or `sí`, 0 for `False` or `no`, and None for any other."""
    word = unicodedata.normalize("NFC", _unwrap(text))
    answer = quantities.or_none(quantities.boolean, word)
    return _ANSWERS.get(word) if answer is None else int(answer)


def read_times(texts: Collection[str], unit: str, decimal_mark: str = "") -> LoggedTimes:
    """Read the distinct texts of one source. They are in `unit`, unless they have their own, as `1.2s` does.

    `1,250` is 1.25 or 1250, and so is `1.250`. `decimal_mark` decides, and so do the other texts if they have only one
    decimal mark, as in `12,5` or `0.250`.
    """
    times = LoggedTimes({}, set())
    undecided: dict[str, str] = {}  # the mark of each text like `1,250`
    marks = set[str]()  # that are certainly decimal ones
    for text in texts:
        number, own_unit = _split_unit(text)
        times.microseconds[text] = microseconds = _read_time(number, own_unit or unit)
        if microseconds is None:
            continue
        if grouped := _MAY_BE_GROUPED(number):
            undecided[text] = grouped[1]
        elif mark := _find_decimal_mark(number):
            marks.add(mark)

    if decimal_mark:
        marks = {decimal_mark}
    for text, mark in undecided.items():
        if len(marks) != 1:
            times.ambiguous.add(text)
        elif mark not in marks:
            number, own_unit = _split_unit(text)
            times.microseconds[text] = _read_time(number.replace(mark, ""), own_unit or unit)
    return times


def _unwrap(text: str) -> str:
    return text.rstrip(_WRAPPING + ".,;:").lstrip(_WRAPPING).lower()


def _split_unit(text: str) -> tuple[str, str]:
    if _PLAIN(text):
        return text, ""
    text = _unwrap(text)
    if clock := _CLOCK(text):
        hours, minutes, seconds = map(float, clock.groups())
        return f"{3_600 * hours + 60 * minutes + seconds:.9f}", "s"
    if _SUM(text) and (total := quantities.or_none(quantities.duration, text.removeprefix("pt"), strict=False)):
        return f"{total:.9f}", "s"
    amount = _AMOUNT(text) if len(text) <= quantities.MAX_LENGTH else None
    return (amount["number"], amount["unit"]) if amount else (text, "")


def _read_time(number: str, unit: str) -> float | None:
    """Return the decimal reading in microseconds. No duration is negative, but a sign of an error may be, as -1."""
    with suppress(quantities.QuantityError, KeyError):
        amount = float(number) if _PLAIN(number) else quantities.number(number, strict=False)
        microseconds = round(amount * UNITS[unit], 3)
        return microseconds if 0 <= microseconds < LATEST else None
    return None


def _find_decimal_mark(number: str) -> str:
    """Return the last mark of a number, unless that is repeated as in `1,250,000`; "" if it has none."""
    mark = max(".,", key=number.rfind)
    return mark if number.count(mark) == 1 else ""
