"""Reads the file of `--replay`: the time of one request per line."""

import re
from collections.abc import Iterator, Sequence
from pathlib import Path

from comun import files
from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.inputs import quantities
from comun.inputs.tables import find_table, unquote_cell
from comun.inputs.text_reader import UnreadableText, list_lines
from comun.text import clean

_PLAIN = re.compile(r"[0-9]{1,12}(?:\.[0-9]{1,20})?").fullmatch  # most lines: they need no further checks
_THOUSANDS = re.compile(r"[1-9][0-9]{0,2},[0-9]{3}").fullmatch
_COLUMNS = re.compile(r"\s*[\t;|]\s*|,?\s+|,")
_LATEST = 1e12  # seconds; above any Unix time
_SPLIT = 200  # characters in which a second column is looked for
_MAX_QUOTED = 40  # characters of a value in a message


def read_times(path: Path) -> list[int]:
    """Return the times in microseconds, in the file's order. Raises ConfigurationError."""
    try:
        with path.open("rb") as stream:
            lines = list_lines(stream, path)
    except OSError as exc:
        raise ConfigurationError(files.in_words(exc)) from exc
    has_decimal_comma = any("," in line and not _THOUSANDS(unquote_cell(line)) for line in lines)
    times = []
    for number, text in _iter_entries(lines):
        try:
            seconds = float(text) if _PLAIN(text) else _parse_seconds(text, has_decimal_comma)
        except ValueError as exc:
            raise UnreadableText(path, _("línea {line}: {why}", line=number, why=exc)) from None
        times.append(round(seconds * 1e6))
    return times


def _iter_entries(lines: Sequence[str]) -> Iterator[tuple[int, str]]:
    """Yield each time with its line number, without a header. A single line may list all times, with blanks between."""
    table = find_table(lines)
    cells = table.split or (lambda line: [line])
    entries = ((number, unquote_cell("\t".join(cells(line)).strip(" \t;,"))) for number, line in table.lines())
    entries = (entry for entry in entries if entry[1])
    first, second = next(entries, None), next(entries, None)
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
