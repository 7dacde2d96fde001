"""Split the text output of spreadsheets, database shells and scripts into rows and cells."""

import csv
import json
import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import pairwise

from comun.inputs.id_spelling import find_uuid

Split = Callable[[str], list[str]]
Line = tuple[int, str]  # line number (from 1) and text

DELIMITERS = "\t,;|"
_BARS = "|│║"
_RULE = re.compile(r"[-=─═+|:┌┬┐├┼┤└┴┘╭╮╰╯╞╪╡╔╦╗╠╬╣╚╩╝ \t]+").fullmatch
_DASHES = re.compile(r"[-=─═]{2,}")
_BAR = re.compile(r"(?:^|\s)[|│║](?=\s|$)")
# Row counts and timings of database shells; the preambles of Excel and Export-Csv; comments; code fences.
_NOISE = re.compile(
    r"\(\d+ [^\W\d]+(?: [^\W\d]+)?\)|\d+ rows? (?:in set|selected).*|Empty set.*|no rows selected"
    r"|(?:Time|Duración): [\d.,]+ ms.*|sep=.|#TYPE .*|# .*|```\w*"
).fullmatch
_RECORD = re.compile(r"-\[ RECORD \d+ \].*|\*+ \d+\. row \*+").fullmatch
INVISIBLE = re.compile("\x1b\\[[0-9;]*[mK]|[\u200b\u200e\u200f\u2060]")  # terminal colours, zero-width marks
_OPENING = re.compile(r'[\t,;|] ?"')
_CLOSING = re.compile(r'(?>[^"]|"")*+"(?:[\t,;|]|\s*$)').match
_CELL_LINES = 100  # maximum lines of one quoted cell
_QUOTES = {'"': '"', "'": "'", "“": "”"}
_PREAMBLE = 20  # lines in which a table's first rule is expected


@dataclass(frozen=True, slots=True)
class Table:
    """A table's data lines. `split` and `header` are set if the format determines them."""

    lines: Callable[[], Iterator[Line]]
    split: Split | None = None
    header: Sequence[str] | None = None


def find_table(lines: Sequence[str]) -> Table:
    """Recognise JSON, ruled tables and one-field-per-line records; anything else is a table of unknown delimiter."""

    def content() -> Iterator[Line]:
        return (
            (number, line) for number, line in _join_quoted_lines(lines) if (text := line.strip()) and not _NOISE(text)
        )

    head = [line for line, _count in zip(content(), range(_PREAMBLE), strict=False)]
    if head and head[0][1].lstrip()[0] in "[{" and (table := _read_json(lines)):
        return table
    if any(_RECORD(line.strip()) for _number, line in head):
        return _tabulate_records(_read_expanded_records(content()))
    rule = next((index for index, (_number, line) in enumerate(head) if _is_rule(line)), None)
    return Table(content) if rule is None else _read_ruled_table(content, head, rule)


def unquote_cell(cell: str) -> str:
    """Return a cell without the blanks and the one pair of quotes around it."""
    cell = cell.strip()
    if len(cell) > 1 and _QUOTES.get(cell[0]) == cell[-1]:
        inner = cell[1:-1]
        quote = cell[-1]
        if quote not in inner.replace(quote * 2, ""):
            return inner.replace(quote * 2, quote).strip()
    return cell


def split_nothing(line: str) -> list[str]:
    """Return a line as a single cell."""
    return [unquote_cell(line)]


def split_words(line: str) -> list[str]:
    """Split a line into words."""
    return [unquote_cell(word) for word in line.split()]


def make_csv_splitter(delimiter: str) -> Split:
    """Return a function that splits a CSV row."""

    def split(line: str) -> list[str]:
        if '"' not in line:
            return [unquote_cell(cell) for cell in line.split(delimiter)]
        try:
            return [cell.strip() for cell in next(csv.reader([line], delimiter=delimiter, skipinitialspace=True))]
        except csv.Error:  # a cell beyond the module's size limit
            return [unquote_cell(cell) for cell in line.split(delimiter)]

    return split


def _join_quoted_lines(lines: Sequence[str]) -> Iterator[Line]:
    """Yield the lines without invisible characters, joining those that one quoted CSV cell spans."""
    consumed_lines = 0
    for number, line in enumerate(lines, 1):
        if number <= consumed_lines:
            continue
        text = line
        if line.count('"') % 2 and _OPENING.search(line):
            following = range(number, min(number + _CELL_LINES, len(lines)))
            last = next((index for index in following if lines[index].count('"') % 2), None)
            if last is not None and _CLOSING(lines[last]):
                text = " ".join(lines[number - 1 : last + 1])
                consumed_lines = last + 1
        yield number, text if text.isprintable() else INVISIBLE.sub("", text)


def _is_rule(line: str) -> bool:
    return bool(_RULE(line) and _DASHES.search(line))


def _read_ruled_table(content: Callable[[], Iterator[Line]], head: Sequence[Line], rule: int) -> Table:
    """Read the table whose first rule is `head[rule]`: the top of a frame, or the line under the header."""
    drawn = head[rule][1].strip()
    above = head[rule - 1][1] if rule else ""
    is_framed = drawn[0] not in "-=─═"
    has_bars = is_framed or "+" in drawn or "┼" in drawn or bool(_BAR.search(above))
    is_aligned = above.startswith(" ") or " " in drawn  # psql centres a name; other shells underline each one
    is_data = any(mark in above for mark in DELIMITERS) or (re.search(r"\d", above) and not is_aligned)
    if not has_bars and (not above or is_data or find_uuid(above)):
        return Table(lambda: (line for line in content() if not _is_rule(line[1])))  # a mere separator
    split = _split_at_bars if has_bars else _make_column_splitter(head[rule][1])
    if is_framed and not above.lstrip().startswith(tuple(_BARS)):
        following = [line for _number, line in head[rule + 1 : rule + 4]]
        has_header = len(following) == 3 and _is_rule(following[1]) and not _is_rule(following[2])
        above = following[0] if has_header else ""  # `mysql -N` prints none
    header = split(above) if above else None

    def rows() -> Iterator[Line]:
        for number, line in content():
            is_row = number > head[rule][0] and not _is_rule(line) and line.strip() != above.strip()
            if is_row and (not is_framed or line.lstrip()[0] in _BARS):
                yield number, line

    return Table(rows, split, header)


def _split_at_bars(line: str) -> list[str]:
    """Split at bars. One inside a value has no blank before it, except in compact Markdown."""
    text = line.strip()
    if text[0] in _BARS and text[-1] in _BARS and len(text) > 1:
        line = text[1:-1]
        if not line.startswith(" "):
            return [unquote_cell(cell) for cell in line.split(text[0])]
    return [unquote_cell(cell) for cell in _BAR.split(line)]


def _make_column_splitter(rule: str) -> Split:
    """Return a function that splits aligned columns, each of which has its own run of dashes in the rule."""
    starts = [run.start() for run in re.finditer(r"\S+", rule)]
    if len(starts) == 1:
        return split_nothing

    def split(line: str) -> list[str]:
        if len(words := split_words(line)) == len(starts):
            return words
        return [unquote_cell(line[start:end]) for start, end in pairwise([0, *starts[1:], len(line)])]

    return split


def _read_expanded_records(lines: Iterator[Line]) -> list[dict[str, object]]:
    r"""Read the records of psql's `\x` and mysql's `\G`."""
    records: list[dict[str, object]] = []
    for _number, line in lines:
        if _RECORD(line.strip()):
            records.append({})
        elif records and len(field := re.split(r" \||:", line, maxsplit=1)) == 2:
            records[-1][field[0].strip()] = field[1].strip()
    return records


def _read_json(lines: Sequence[str]) -> Table | None:
    """Read a JSON array or JSON Lines; None if the text is neither."""
    try:
        try:
            items = json.loads("\n".join(lines), parse_int=str, parse_float=str)
        except json.JSONDecodeError:
            items = [json.loads(line, parse_int=str, parse_float=str) for line in lines if line.strip()]
    except ValueError, RecursionError:
        return None
    if isinstance(items, dict):
        arrays = [value for value in items.values() if isinstance(value, list)]
        items = arrays[0] if len(arrays) == len(items) == 1 else [items]
    if all(isinstance(item, dict) for item in items):
        return _tabulate_records(items)
    return _tabulate_rows([item if isinstance(item, list) else [item] for item in items], None)


def _tabulate_records(records: Sequence[dict[str, object]]) -> Table:
    names = list(dict.fromkeys(name for record in records[:_PREAMBLE] for name in record))
    return _tabulate_rows([[record.get(name) for name in names] for record in records], names)


def _tabulate_rows(rows: Sequence[Sequence[object]], header: Sequence[str] | None) -> Table:
    """Join the text cells of parsed rows with NUL, which no text contains."""
    lines = ["\0".join(cell.replace("\0", "") if isinstance(cell, str) else "" for cell in row) for row in rows]
    return Table(lambda: enumerate(lines, 1), lambda line: line.split("\0"), header)
