"""Read a list of ids: plain, quoted, with a header, as CSV or JSON, or as a database shell prints it.

Ids that the caller already knows are the best evidence of the layout. Without them the column is chosen by its name and
its values, and a table with several plausible columns is rejected. docs/inputs.md lists the forms.
"""

import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cached_property
from itertools import islice

from comun.i18n.language import _
from comun.inputs import tables
from comun.inputs.id_spelling import as_uuid, canonical, find_uuid, is_canonical
from comun.inputs.tables import Line, Split
from comun.inputs.text_reader import UnreadableText
from comun.text import clean

_SAMPLE = 1_000  # rows sampled to detect the delimiter and header
_TITLES = 10  # maximum title lines above a header
_QUOTED = 60  # characters of a value in a message
_NOUNS = "request|task|job|order|check|correlation|petici[oó]n|solicitud|tarea|pedido|orden|consulta"
_ID_NAME = re.compile(
    rf"(?i:(?:[^\d-]*[_ .]|(?:x-)?(?:{_NOUNS})-?)?(?:uu|gu)?ids?"
    rf"|id[_ ][^\d]+|identifi(?:er|cador)|ref(?:erence|erencia)?|(?:{_NOUNS})(?:e?s)?)"
    r"|[A-Za-z]*[a-z](?:Id|ID|Uuid|UUID|Guid)"
).fullmatch
_LABEL = re.compile(r"(?:[^\W\d]|[ .:?*#()º°])+").fullmatch  # could be a column's name: no digit, no hyphen
_MEASURE = re.compile(r"\d{1,4}[-/.]\d\d?[-/.]\d{1,4}(?:[ T].*)?|\d\d?:\d\d.*|-?\d+[.,]\d+").fullmatch
_NUMBERED_COLUMN = re.compile(r"(?:col(?:umna?)?|field|campo)[ _]?\d", re.IGNORECASE).fullmatch
_NUMBER = re.compile(r"\d+")
_SEPARATOR = re.compile(r"[\s,;|\"']")
_NO_VALUE = frozenset(("", "NULL", "null", "\\N"))
_TOTALS = frozenset(("total", "totals", "totales", "total general", "grand total", "sum", "suma"))
_LONGEST_NAME = 64


class AmbiguousIds(UnreadableText):
    """Raised when several columns of a table could hold the ids."""

    def __init__(self, name: object, cause: str, *, has_known: bool) -> None:
        super().__init__(name, cause)
        self.has_known = has_known  # whether any column contains a known id


def read_ids(
    lines: Sequence[str], name: object = "", known: Callable[[], Iterable[str]] = tuple, *, witness: bool = False,
    first_word: bool = False,
) -> Iterator[str]:  # fmt: skip
    """Yield each row's id verbatim, including duplicates. Raises UnreadableText if the layout is ambiguous.

    `known` returns ids that the list may contain; it is called only if the layout is unclear. `witness` tolerates stray
    lines such as totals: they match no request, so they are harmless in a witness's output. With `first_word`, the id
    of a line outside a table is its first word.
    """
    if all(map(is_canonical, filter(None, lines))):  # the usual list, which may have millions of lines
        return filter(None, lines)
    return _Reader(lines, name, known, first_word).ids(witness)


class _Reader:
    def __init__(
        self, lines: Sequence[str], name: object, known: Callable[[], Iterable[str]], first_word: bool
    ) -> None:
        self._lines = lines
        self._name = name
        self._filter_known = known
        self._first_word = first_word
        self._table = tables.find_table(lines)
        self._sample = list(islice(self._table.lines(), _SAMPLE))

    @cached_property
    def _known(self) -> set[str]:
        return set(map(canonical, self._filter_known()))

    def _is_known(self, value: str) -> bool:
        return canonical(value) in self._known

    def _is_id(self, value: str) -> bool:
        return as_uuid(value) is not None or value in self._known

    def ids(self, witness: bool) -> Iterator[str]:
        if self._is_verbatim():
            texts = [text for line in self._lines if (text := line.strip())]
            yield from texts[bool(_is_id_name(texts[0]) and not self._is_known(texts[0])) :]
            return
        split = self._table.split or self._choose_splitter()
        header, start = (self._table.header, 0) if self._table.header is not None else self._find_header(split)

        def rows() -> Iterator[tuple[Line, list[str]]]:
            for line in islice(self._table.lines(), start, None):
                if (cells := split(line[1])) != header and any(cells):  # joined files repeat their header
                    yield line, cells

        sample = [cells for _line, cells in islice(rows(), _SAMPLE)]
        if not sample:
            return
        is_prose = self._first_word and split is tables.split_words
        column = 0 if is_prose else self._find_column(header or (), sample, lambda: (cells for _line, cells in rows()))
        are_uuids = _are_uuids(_list_values(sample, column))
        for (number, line), cells in rows():
            value = cells[column] if column < len(cells) else ""
            is_total = not witness and len(cells) > 1 and value.lower() in _TOTALS and not self._is_known(value)
            if is_total or (are_uuids and not as_uuid(value) and self._is_stray(value, line, len(cells), witness)):
                cause = _("la línea {line} no tiene un id donde las demás: «{text}»")
                raise UnreadableText(self._name, cause.format(line=number, text=clean(line.strip(), _QUOTED)))
            if value not in _NO_VALUE:
                yield value

    def _is_stray(self, value: str, line: str, width: int, witness: bool) -> bool:
        """Tell whether a row among UUIDs would be misread: its UUID is out of place, or it is a remark or a total."""
        if value in _NO_VALUE:
            return width < 2 and bool(find_uuid(line))
        if find_uuid(value):
            return bool(_SEPARATOR.search(value)) and not self._is_known(value)
        is_remark = " " in value or (width > 1 and bool(_LABEL(value)))
        return not witness and is_remark and not self._is_known(value)

    def _is_verbatim(self) -> bool:
        """Return whether lines must be read whole, because a known id contains separators or brackets."""
        marked = (text for line in self._lines if _SEPARATOR.search(text := line.strip()) or text.startswith("["))
        return self._table.header is None and any(text in self._known for text in marked)

    def _choose_splitter(self) -> Split:
        """Return the splitter that reveals the most ids, or else the one that gives the most regular table."""
        lines = [line for _number, line in self._sample]
        fallback: Split = tables.split_words if self._first_word else tables.split_nothing
        if not any(_SEPARATOR.search(line.strip()) or line.startswith("\t") for line in lines):
            return fallback
        best = fallback
        best_score = (self._count_exposed_ids(fallback(line)[:1] for line in lines), 0)
        splits = [tables.make_csv_splitter(mark) for mark in tables.DELIMITERS if any(mark in line for line in lines)]
        for split in splits if self._first_word else [*splits, tables.split_words]:
            rows = list(map(split, lines))
            width, regular = Counter(map(len, rows)).most_common(1)[0]
            is_table = width > 1 and 2 * regular > len(rows)
            if split is tables.split_words:  # ids may contain blanks: only a column of evident ids shows a table
                score = self._count_exposed_ids(rows if is_table else (row[:1] for row in rows)), -1
            else:
                score = self._count_exposed_ids(rows), regular if is_table else -1
            is_word = self._first_word and best is fallback and score[0] == best_score[0] > 0 and "\t" not in lines[0]
            if score > best_score and not is_word:
                best = split
                best_score = score
        return best

    def _count_exposed_ids(self, rows: Iterable[Sequence[str]]) -> int:
        return sum(any(map(self._is_id, row)) for row in rows)

    def _find_header(self, split: Split) -> tuple[list[str] | None, int]:
        """Return the header, if there is one, and the number of lines before the data."""
        rows = [split(line) for _number, line in self._sample]
        for index, row in enumerate(rows[:_TITLES]):
            if any(map(find_uuid, row)):
                break
            below = rows[index + 1 :]
            is_named = any(map(_is_id_name, row)) and not any(map(str.isdecimal, row))
            if _is_title(row, below) and not any(map(self._is_known, row)):
                continue
            are_labels = not any(_NUMBER.match(cell) for cell in row)
            if is_named or (
                are_labels
                and any(_is_column_name(cell, _list_values(below, column)) for column, cell in enumerate(row))
            ):
                return (None, 0) if any(map(self._is_known, row)) else (row, index + 1)
            if len(row) == 1 and self._is_word_above_known_codes(row[0], _list_values(below, 0)):
                return row, index + 1
            break
        return None, 0

    def _is_word_above_known_codes(self, cell: str, values: Sequence[str]) -> bool:
        """Tell whether an unknown cell names a column of known ids: it alone has no digit."""
        if _NUMBER.search(cell):  # only a generated name such as `col1`: `A-17` above numbers may be an id
            is_unlike = bool(_NUMBERED_COLUMN(cell)) and not any(map(_NUMBERED_COLUMN, values))
        else:
            is_random_code = any(value.isalnum() and len(value) == len(cell) for value in values)
            is_unlike = all(map(_NUMBER.search, values)) and not is_random_code
        is_prefix = any(value.startswith(cell) for value in values)  # `base` and `base#2` are both ids
        return is_unlike and not is_prefix and not self._is_known(cell) and any(map(self._is_known, values))

    def _find_column(
        self, header: Sequence[str], sample: Sequence[Sequence[str]], rows: Callable[[], Iterable[Sequence[str]]]
    ) -> int:
        """Return the index of the column of ids. Raises AmbiguousIds unless exactly one is plausible.

        A single column that is evident from its name or its UUIDs normally wins. Otherwise the candidates are the
        columns with known ids, then the evident ones, then those whose values could be ids.
        """
        columns = {
            index: values
            for index in range(min(max(map(len, sample)), _SAMPLE))
            if (values := _list_values(sample, index))
        }
        named = [index for index, cell in enumerate(header) if _is_id_name(cell)]
        if len({*columns, *named}) < 2:
            return min({*columns, *named}, default=0)
        evident = sorted({*named, *(index for index, values in columns.items() if _are_uuids(values))})
        if len(evident) == 1 and _are_uuids(columns.get(evident[0], ())) and (named or not self._known):
            return evident[0]
        matches = Counter(
            index for row in rows() for index, cell in enumerate(row) if self._known and self._is_known(cell)
        )
        if len(named) == 1 and evident == named and (named[0] in matches or not matches):
            return named[0]
        candidates = sorted(matches) or evident or [index for index, values in columns.items() if _could_be_ids(values)]
        candidates = candidates or list(columns)
        numeric = [index for index, values in columns.items() if all(map(str.isdecimal, values))]
        if matches and matches.keys() <= set(numeric):  # a counter or a quantity matches numeric ids by chance
            candidates = [index for index in numeric if index in named] or numeric
        if len(sample) > 1 and not evident:  # a constant column is probably a status
            varied = [index for index in candidates if len(set(columns.get(index, ()))) > 1]
            candidates = varied if varied and (not matches or matches.keys() & set(varied)) else candidates
        if len(candidates) == 1:
            return candidates[0]
        labels = [
            f"{index + 1} («{clean(header[index] if index < len(header) else columns.get(index, ('',))[0], _QUOTED)}»)"
            for index in candidates[:_TITLES]
        ]
        cause = _(
            "no se sabe cuál de las columnas {columns} tiene los ids; deje solo esa, o ponga cada id entre comillas si "
            "contiene el separador"
        )
        raise AmbiguousIds(self._name, cause.format(columns=", ".join(labels)), has_known=bool(matches))


def _is_id_name(cell: str) -> bool:
    return len(cell) <= _LONGEST_NAME and bool(_ID_NAME(cell))


def _is_title(row: Sequence[str], below: Sequence[Sequence[str]]) -> bool:
    """Tell whether a row is a caption or an empty row above the header."""
    text = " ".join(filter(None, row))
    has_header_below = any(any(map(_is_id_name, other)) for other in below[:_TITLES])
    is_caption = len(row) > 1 or " " in text or (bool(below) and len(below[-1]) > 1)
    return has_header_below and is_caption and not any(map(_is_id_name, row))


def _list_values(rows: Iterable[Sequence[str]], column: int) -> list[str]:
    return [row[column] for row in rows if column < len(row) and row[column] not in _NO_VALUE]


def _are_uuids(values: Sequence[str]) -> bool:
    return 2 * sum(as_uuid(value) is not None for value in values) > len(values)


def _could_be_ids(values: Sequence[str]) -> bool:
    return all(_NUMBER.search(value) and not _MEASURE(value) for value in values)


def _is_column_name(cell: str, values: Sequence[str]) -> bool:
    """Tell whether a cell is the name of a column: it is a word, and the values are uniform and unlike it."""
    if not values or not _LABEL(cell) or values[0].startswith(cell):
        return False
    if all(map(as_uuid, values)) or all(map(str.isdecimal, values)):
        return True
    shapes = {_NUMBER.sub("0", value) for value in values}
    lengths = set(map(len, values))
    is_uniform = len(shapes) == 1 or (len(lengths) == 1 and min(lengths) >= 8)
    return len(values) > 1 and is_uniform and all(map(_NUMBER.search, values))
