"""Read the arrival times that `--replay` repeats, from a run folder or from a file with one time per line."""

import re
from collections.abc import Iterator, Sequence
from functools import cache
from pathlib import Path

from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.inputs import quantities
from comun.inputs.tables import find_table, unquote_cell
from comun.inputs.text_reader import UnreadableText, list_lines
from comun.reasons import describe_error
from comun.text import clean
from experimento.runs import records

_PLAIN = re.compile(r"[0-9]{1,19}(?:\.[0-9]{1,20})?").fullmatch  # most lines: they need no further checks
_THOUSANDS = re.compile(r"[1-9][0-9]{0,2},[0-9]{3}").fullmatch
_COLUMNS = re.compile(r"\s*[\t;|]\s*|,?\s+|,")
_LATEST = 1e12  # seconds; above any Unix time
# Unix times from 1992 to 2286, in seconds. An earlier start would take .NET's ticks of 100 ns for nanoseconds.
_FIRST_UNIX_TIME = 7e8
_LAST_UNIX_TIME = 1e10
_UNITS_PER_SECOND = {"s": 1, "ms": 10**3, "µs": 10**6, "ns": 10**9}
_SPLIT = 200  # characters in which a second column is looked for
_MAX_QUOTED = 40  # characters of a value in a message


@cache
def read_arrival_times(path: Path) -> tuple[int, ...]:
    """Return the arrival times of a run folder, or of a file with one time per line.

    Times are sorted, in microseconds from the first. Raises UnreadableRun or ConfigurationError.
    """
    times = [record.intended for record in records.read_records(path)] if path.is_dir() else read_times(path)
    if not times:
        raise ConfigurationError(_("{path}: no hay ninguna petición que repetir", path=path))
    first = min(times)
    return tuple(sorted(time - first for time in times))


def read_times(path: Path) -> list[int]:
    """Return the times in microseconds, in the file's order. Raises ConfigurationError.

    A number is in seconds, unless it is a Unix time in a smaller unit, as JMeter's 1790000000000 is in milliseconds.
    """
    try:
        with path.open("rb") as stream:
            lines = list_lines(stream, path)
    except OSError as exc:
        raise ConfigurationError(describe_error(exc)) from exc
    has_decimal_comma = any("," in line and not _THOUSANDS(unquote_cell(line)) for line in lines)
    times = []
    first_unit = ""
    for number, text in _iter_entries(lines):
        try:
            value = float(text) if _PLAIN(text) else _parse_seconds(text, has_decimal_comma)
            unit = _recognize_unit(value)
            first_unit = first_unit or unit
            if unit != first_unit:  # such as a last line that was cut short, which would begin the load decades early
                raise ValueError(_describe_mixed_units(text, unit, first_unit))
        except ValueError as exc:
            raise UnreadableText(path, _("línea {line}: {why}", line=number, why=exc)) from None
        times.append(round(value * (1e6 / _UNITS_PER_SECOND[unit])))
    return times


def _recognize_unit(value: float) -> str:
    """Return the unit in which a number is a Unix time, or "s" if there is none."""
    for unit, per_second in _UNITS_PER_SECOND.items():
        if _FIRST_UNIX_TIME <= value / per_second < _LAST_UNIX_TIME:
            return unit
    return "s"


def _describe_mixed_units(text: str, unit: str, first_unit: str) -> str:
    return _(
        "«{value}» parece estar en {unit}, y los instantes anteriores, en {other}; use una sola unidad",
        value=clean(text, _MAX_QUOTED),
        unit=unit,
        other=first_unit,
    )


def _iter_entries(lines: Sequence[str]) -> Iterator[tuple[int, str]]:
    """Yield each time with its line number, without a header. A single line may list all times, with blanks between."""
    table = find_table(lines)
    cells = table.split or (lambda line: [line])
    entries = ((number, unquote_cell("\t".join(cells(line)).strip(" \t;,"))) for number, line in table.lines())
    entries = (entry for entry in entries if entry[1])
    first = next(entries, None)
    second = next(entries, None)
    if first and second:
        is_header = not re.search(r"[0-9]|^[+-]?(?:inf|nan)", first[1]) and "," not in first[1]
        yield from [second] if is_header else [first, second]
        yield from entries
    elif first:
        words = first[1].split()
        yield from [(first[0], word) for word in words] if all(map(_PLAIN, words)) else [first]


def _parse_seconds(text: str, has_decimal_comma: bool) -> float:
    """Read a number of seconds, or a time with its unit. Raises ValueError with the cause."""
    is_strict = bool(_THOUSANDS(text)) and not has_decimal_comma
    seconds = quantities.or_none(quantities.number, text, high=_LATEST, strict=is_strict)
    if seconds is None and ":" not in text:  # a time of day is no duration
        seconds = quantities.or_none(quantities.duration, text, high=_LATEST, strict=False)
    if seconds is not None and "\t" not in text and not re.search(r"\d\s+\d", text):
        return seconds
    cells = _COLUMNS.split(head := text[:_SPLIT])
    if len(cells) > 1:
        second = re.split(r"\s*[\t;|]\s*|\s+", head)[1:] or cells[1:]
        why = _("hay una segunda columna («{value}»); se espera un número de segundos por línea")
        raise ValueError(why.format(value=clean(second[0], _MAX_QUOTED)))
    raise ValueError(_("«{value}»: se espera un número de segundos por línea", value=clean(text, _MAX_QUOTED)))
