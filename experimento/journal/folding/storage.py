"""Temporary files for text and arrays. They have no name, so they vanish with the process however it ends."""

import tempfile
import weakref
from collections.abc import Iterable, Iterator
from contextlib import suppress
from io import BufferedRandom
from typing import IO, Any, cast

import numpy as np
from numpy.typing import NDArray

from comun.errors import SuiteError
from comun.i18n.language import _
from comun.reasons import reason
from experimento.journal.folding.digests import Digests, Integers, merge_distinct

Table = NDArray[np.void]
BATCH = 100_000  # rows in memory at once, unless one bucket has more
_BUCKETS = 256  # a digest's first byte selects its bucket


class Spool:
    """An append-only temporary file."""

    def __init__(self) -> None:
        self.file = cast("BufferedRandom", tempfile.TemporaryFile(buffering=1 << 14))  # noqa: SIM115 see below
        self.size = 0
        weakref.finalize(self, _discard, self.file)

    def append(self, data: bytes | memoryview) -> int:
        """Return the offset of the new data. Raises SuiteError if there is no room."""
        offset = self.size
        try:
            self.file.seek(offset)
            self.size += self.file.write(data)
            self.file.flush()
        except OSError as exc:
            cause = _(
                "no se pudo escribir un archivo temporal en {folder} ({why}); elija otra carpeta con TMPDIR",
                folder=tempfile.gettempdir(),
                why=reason(exc),
            )
            raise SuiteError(cause) from exc
        return offset

    def read_into(self, offset: int, rows: Table) -> None:
        """Fill an array with the data at an offset."""
        self.file.seek(offset)
        self.file.readinto(rows.view(np.uint8).data)


def _discard(file: IO[bytes]) -> None:
    with suppress(OSError):  # closing retries a write that has already been reported
        file.close()


class Buckets:
    """A table on disk, partitioned by a digest column. Rows with equal digests keep the order in which they came."""

    def __init__(self, dtype: np.dtype[Any], key: str) -> None:
        self._dtype = dtype
        self._key = key
        self._spool = Spool()
        self._pending: list[Table] = []
        self._chunks: list[tuple[int, Integers]] = []  # offset, and the row at which each bucket begins

    def add(self, rows: Table) -> None:
        """Append rows."""
        self._pending.append(rows)
        if sum(map(len, self._pending)) >= 2 * BATCH:
            self._flush()

    def batches(self) -> Iterator[Table]:
        """Yield all rows, in batches of whole buckets."""
        self._flush()
        bounds = sum((bounds for _offset, bounds in self._chunks), np.zeros(_BUCKETS + 1, np.int64))
        first = 0
        while bounds[first] < bounds[-1]:
            end = max(first + 1, int(bounds.searchsorted(bounds[first] + BATCH, "right")) - 1)
            if bounds[end] > bounds[first]:
                yield self._read(first, end)
            first = end

    def buckets_of(self, keys: Digests) -> Iterator[Table]:
        """Yield the buckets that may have these digests."""
        self._flush()
        for bucket in merge_distinct(keys >> np.uint64(56)).tolist():
            yield self._read(bucket, bucket + 1)

    def _flush(self) -> None:
        if not self._pending:
            return
        rows = join_tables(self._pending, self._dtype)
        self._pending = []
        buckets = (rows[self._key] >> 56).astype(np.uint8)
        offset = self._spool.append(rows.take(buckets.argsort(kind="stable")).view(np.uint8).data)
        self._chunks.append((offset, np.append(0, np.bincount(buckets, minlength=_BUCKETS).cumsum())))

    def _read(self, first: int, end: int) -> Table:
        spans = [(offset, int(bounds[first]), int(bounds[end])) for offset, bounds in self._chunks]
        rows = np.empty(sum(stop - start for _offset, start, stop in spans), self._dtype)
        filled = 0
        for offset, start, stop in spans:
            self._spool.read_into(offset + start * self._dtype.itemsize, rows[filled : filled + stop - start])
            filled += stop - start
        return rows


def make_table(dtype: np.dtype[Any], **columns: Any) -> Table:
    """Build a table from columns. The first is an array; the others may be scalars."""
    rows = np.empty(len(next(iter(columns.values()))), dtype)
    for name, column in columns.items():
        rows[name] = column
    return rows


def join_tables(tables: Iterable[Table], dtype: np.dtype[Any]) -> Table:
    """Concatenate tables as bytes, which is several times faster than field by field."""
    return np.concatenate([np.empty(0, np.uint8), *(rows.view(np.uint8) for rows in tables)]).view(dtype)
