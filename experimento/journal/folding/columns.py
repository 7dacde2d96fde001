"""Split a block of journal lines into columns, and digest each line without creating an object for it."""

import re
from collections.abc import Collection, Iterator
from zlib import crc32

import numpy as np

from celery_accounting.event import VERSION, Event, Kind
from comun.brokers.health import PROBE_ID_PREFIX
from experimento.journal.folding.digests import (
    PADDING,
    Digests,
    Integers,
    Mask,
    digest_ranges,
    digest_rows,
    digest_texts,
    slice_windows,
)
from experimento.journal.folding.storage import Table, make_table
from experimento.journal.tasks import ANNOTATIONS

LINE = np.dtype(
    [
        ("group", "u8"),  # its request; without that header, its root task or else its own task
        ("task", "u8"),
        ("parent", "u8"),  # 0 if it has none, or names the task itself
        ("successor", "u8"),  # 0 unless it is an `expects` line with an id
        ("code", "u8"),  # everything else that can affect an outcome, apart from the time and the process
        ("offset", "i8"),  # in the `JournalText`, which is the order of reading
        ("time", "i8"),  # 0 if it is not a plain number
        ("writer", "i4"),
        ("is_annotation", "?"),
        ("is_publication", "?"),  # or a failed one
        ("is_receipt", "?"),
        ("is_ignored", "?"),
    ],
    align=True,
)
_COLUMNS = {name: index for index, name in enumerate(Event._fields)}
_SEPARATORS = np.frombuffer(b"\t" * (len(_COLUMNS) - 1) + b"\n", np.int8)
_DIGITS = 18  # the most that fit in 63 bits
_POWERS = 10 ** np.arange(_DIGITS, dtype=np.int64)
_KINDS = dict(zip(map(str, Kind), digest_texts(list(map(str, Kind))), strict=True))
_LONGEST_ATTEMPT = len("attempt 999 redelivered")
_UUID = np.frombuffer(b"00000000-0000-0000-0000-000000000000", np.uint8)
_MASKED_DIGITS = np.frombuffer(bytes.maketrans(b"123456789abcdef", b"0" * 15), np.uint8)
_PROBE = PROBE_ID_PREFIX.encode()
_ETA = re.compile(r" eta=\S+")


class LineBlock:
    """Complete journal lines. Raises ValueError unless each is printable UTF-8 with all columns and this version."""

    def __init__(self, text: bytes) -> None:
        self.text = text
        self._data = text + PADDING
        octets = np.frombuffer(text, np.int8)
        marks = np.flatnonzero(octets < ord(" ")) if text.isascii() else _find_control_characters(text)
        ends = marks.reshape(-1, len(_COLUMNS))
        if not text.endswith(b"\n") or b"\x7f" in text or not (octets[ends] == _SEPARATORS).all():
            raise ValueError
        self._ends = ends.T.copy()
        self.starts: Integers = np.append(0, self._ends[-1, :-1] + 1)
        if ((self._ends[0] != self.starts + 1) | (octets[self.starts] != ord(VERSION))).any():
            raise ValueError
        self._kinds = self.digests("kind")

    def event(self, row: int) -> Event:
        """Return one line."""
        return Event._make(self.text[self.starts[row] : self._ends[-1, row]].decode().split("\t"))

    def is_of(self, *kinds: str) -> Mask:
        """Return which lines have one of these kinds."""
        return np.logical_or.reduce([self._kinds == _KINDS[str(kind)] for kind in kinds])

    def digests(self, column: str) -> Digests:
        """Return the digests of a column."""
        return digest_ranges(self._data, *self._get_range(column))

    def numbers(self, column: str) -> Integers:
        """Return the values of a column; 0 for any that is not written in plain digits."""
        starts, ends = self._get_range(column)
        lengths = ends - starts
        width = int(np.clip(lengths.max(), 1, _DIGITS))
        digits = slice_windows(self._data, starts, width) - np.uint8(ord("0"))
        if lengths.min() < width:
            digits *= np.tri(width + 1, width, -1, np.uint8).take(np.minimum(lengths, width), axis=0)
        values = digits @ _POWERS[width - 1 :: -1] // _POWERS[np.clip(width - lengths, 0, width - 1)]
        values[lengths > width] = 0
        if digits.max() > 9:
            values[(digits > 9).any(axis=1)] = 0
        return values  # type: ignore[no-any-return]

    def has_valid_checksums(self) -> bool:
        """Return whether every `expects` line has the checksum of its successor."""
        details = self._iter_details(self.is_of(Kind.EXPECTS))
        return all(detail.endswith(b" %08x" % crc32(detail[:-9])) and b"|" in detail for detail in details)

    def lines(self, ignore: Collection[str]) -> Table:
        """Return a `LINE` for each line. Offsets count from the block's start, and `writer` is not set."""
        task = self.digests("task")
        group = self.digests("request")
        parent = self.digests("parent")
        has_request = group != 0
        has_root = np.less(*self._get_range("root"))
        if not has_request.all():
            group = np.where(has_request, group, np.where(has_root, self.digests("root"), task))
        is_resent = parent == task
        names = self.digests("name")
        detail, successor = self._digest_details()
        flags = has_request + 2 * has_root + 4 * (parent != 0) + 8 * is_resent + 16 * (successor != 0)
        # In a journal without successors, the rules test whether the id of a request that is no task is a UUID.
        for column, is_source in (("request", has_request), ("root", ~has_request)):
            flags += 32 * self._are_uuids(column, is_source & (group != task) & self.is_of(Kind.STARTED))
        return make_table(
            LINE,
            group=group,
            task=task,
            parent=np.where(is_resent, 0, parent),
            successor=successor,
            code=digest_rows(self._kinds, names, detail, flags),
            offset=self.starts,
            time=self.numbers("time"),
            is_annotation=self.is_of(*ANNOTATIONS),
            is_publication=self.is_of(Kind.PUBLISHED, Kind.UNSENT),
            is_receipt=self.is_of(Kind.RECEIVED),
            is_ignored=np.isin(names, digest_texts(ignore)) | self._are_probes(),
        )

    def _are_probes(self) -> Mask:
        """Return which lines are about the probe of a queue target."""
        if _PROBE not in self.text:
            return np.zeros(len(self.starts), np.bool_)
        prefixes = slice_windows(self._data, self._get_range("task")[0], len(_PROBE))
        return (prefixes == np.frombuffer(_PROBE, np.uint8)).all(axis=1)

    def _digest_details(self) -> tuple[Digests, Digests]:
        """Return the digests of the details without their variable parts, and those of the successors' ids."""
        starts, ends = self._get_range("detail")
        # Exception messages and expiry times never decide whether a request is done.
        kept_ends = np.where(self.is_of(Kind.FAILED, Kind.RETRIED, Kind.EXPIRES), starts, ends)
        successors = np.zeros(len(starts), np.uint64)
        if len(rows := np.flatnonzero(self.is_of(Kind.EXPECTS))):  # `ROLE NAME|ID CHECKSUM`
            first = starts[rows]
            last = ends[rows]
            bars = np.array([self.text.find(b"|", *span) for span in zip(first.tolist(), last.tolist(), strict=True)])
            kept_ends[rows] = bars = np.where(bars < 0, last, bars)  # only an ignored task's line may lack it
            successors[rows] = digest_ranges(self._data, bars + 1, np.maximum(bars + 1, last - 9))
        details = digest_ranges(self._data, starts, kept_ends)
        if (is_long := self.is_of(Kind.STARTED) & (ends - starts > _LONGEST_ATTEMPT)).any():
            details[is_long] = digest_texts([_ETA.sub(" eta", text.decode()) for text in self._iter_details(is_long)])
        return details, successors

    def _are_uuids(self, column: str, rows: Mask) -> Mask:
        """Return which of these rows have a UUID in its canonical spelling."""
        starts, ends = self._get_range(column)
        rows = rows & (ends - starts == len(_UUID))
        rows[rows] = (_MASKED_DIGITS.take(slice_windows(self._data, starts[rows], len(_UUID))) == _UUID).all(axis=1)
        return rows

    def _iter_details(self, rows: Mask) -> Iterator[bytes]:
        starts, ends = self._get_range("detail")
        return map(self.text.__getitem__, map(slice, starts[rows].tolist(), ends[rows].tolist(), strict=True))

    def _get_range(self, column: str) -> tuple[Integers, Integers]:
        return self._ends[_COLUMNS[column] - 1] + 1, self._ends[_COLUMNS[column]]


def _find_control_characters(text: bytes) -> Integers:
    """Return the positions of the ASCII control characters. Raises ValueError if any other is unprintable."""
    octets = np.frombuffer(text, np.uint8)
    is_wide = octets > 127
    is_wide[1:] |= is_wide[:-1].copy()  # keep the byte after each sequence, so that two halves do not join
    if not octets[is_wide].tobytes().decode().replace("\t", "").replace("\n", "").isprintable():
        raise ValueError
    return np.flatnonzero(octets < ord(" "))
