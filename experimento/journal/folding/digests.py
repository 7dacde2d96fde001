"""64-bit digests of texts and of rows of numbers, computed for whole arrays. The empty text has digest 0."""

from collections.abc import Collection
from itertools import islice
from typing import Any

import numpy as np
from numpy.typing import NDArray

Digests = NDArray[np.uint64]
Integers = NDArray[np.int64]
Mask = NDArray[np.bool_]

_SLICE = 64  # bytes of each text that one step digests
PADDING = bytes(_SLICE)
"""Must follow the data of `digest_ranges` and `slice_windows`, which read past the end of a text."""
_TEXTS = 50_000  # texts encoded at once
_GOLDEN = np.uint64(0x9E3779B97F4A7C15)


def scramble(values: Digests) -> Digests:
    """Scramble each value with the finaliser of SplitMix64, a bijection that keeps 0."""
    values = (values ^ values >> np.uint64(30)) * np.uint64(0xBF58476D1CE4E5B9)
    values = (values ^ values >> np.uint64(27)) * np.uint64(0x94D049BB133111EB)
    return values ^ values >> np.uint64(31)


_FACTORS = scramble(np.arange(1, _SLICE // 8 + 1, dtype=np.uint64) * _GOLDEN) | np.uint64(1)
_PREFIXES = (np.tri(_SLICE + 1, _SLICE, -1, np.uint8) * 255).view(np.uint64)  # row n keeps the first n bytes


def digest_rows(*columns: NDArray[Any]) -> Digests:
    """Return a digest of each row of these integer columns."""
    digests = np.full(len(columns[0]), _GOLDEN)
    for column in columns:
        digests = scramble(digests * _GOLDEN + column.astype(np.uint64, copy=False))
    return digests


def slice_windows(data: bytes, starts: Integers, width: int) -> NDArray[np.uint8]:
    """Return a matrix with the `width` bytes at each start."""
    overlapping = np.ndarray((len(data) - width + 1,), f"V{width}", data, strides=(1,))
    return np.asarray(overlapping[starts].view(np.uint8).reshape(-1, width))


def digest_ranges(data: bytes, starts: Integers, ends: Integers) -> Digests:
    """Return the digest of each `data[start:end]`."""
    lengths = ends - starts
    digests = scramble(_digest_slices(data, starts, lengths) + lengths.astype(np.uint64))
    rows = np.flatnonzero(lengths > _SLICE)
    offset = _SLICE
    while len(rows):
        digests[rows] = scramble(digests[rows] + _digest_slices(data, starts[rows] + offset, lengths[rows] - offset))
        offset += _SLICE
        rows = rows[lengths[rows] > offset]
    return digests


def _digest_slices(data: bytes, starts: Integers, lengths: Integers) -> Digests:
    lengths = np.minimum(lengths, _SLICE)
    count = -(-int(lengths.max(initial=0)) // 8)
    if not count:
        return np.zeros(len(starts), np.uint64)
    words = slice_windows(data, starts, 8 * count).view(np.uint64)
    words &= _PREFIXES[:, :count].take(lengths, axis=0)
    words *= _GOLDEN
    words ^= words >> 32
    return np.asarray(words @ _FACTORS[:count])


def digest_texts(texts: Collection[str]) -> Digests:
    """Return the digests of some texts, equal to those of their UTF-8 bytes in a journal."""
    parts = [np.zeros(0, np.uint64)]
    rest = iter(texts)
    while encoded := [text.encode(errors="surrogatepass") for text in islice(rest, _TEXTS)]:
        lengths = np.fromiter(map(len, encoded), np.int64, len(encoded))
        ends = lengths.cumsum()
        parts.append(digest_ranges(b"".join(encoded) + PADDING, ends - lengths, ends))
    return np.concatenate(parts)


def search_sorted(ordered: Digests, wanted: Digests) -> tuple[Integers, Mask]:
    """Return the index of each wanted digest in a sorted array, and whether it is there."""
    if not len(ordered):
        return np.zeros(len(wanted), np.int64), np.zeros(len(wanted), np.bool_)
    indexes = np.minimum(ordered.searchsorted(wanted), len(ordered) - 1)
    return indexes, ordered[indexes] == wanted


def find_run_starts(values: NDArray[Any]) -> Integers:
    """Return the index at which each run of equal values begins."""
    is_start = np.ones(len(values), np.bool_)
    is_start[1:] = values[1:] != values[:-1]
    return np.flatnonzero(is_start)


def merge_distinct(*parts: Digests) -> Digests:
    """Return the sorted union of some arrays."""
    ordered = np.sort(np.concatenate([np.zeros(0, np.uint64), *parts]))
    return ordered[find_run_starts(ordered)]
