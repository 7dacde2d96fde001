"""Check ids as two NumPy columns, for sorting and searching without Python objects. A million take 16 MB."""

from collections.abc import Iterable
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from comun.ids import from_bytes, parse_id

Words = NDArray[np.uint64]
Integers = NDArray[np.int64]
_DASHES = (8, 13, 18, 23)
_DIGITS = [column for column in range(36) if column not in _DASHES]


@dataclass(frozen=True, slots=True, eq=False)
class IdColumns:
    """Ids sorted by time. `high` holds the first 8 bytes (timestamp) and `low` the last 8 (random)."""

    high: Words
    low: Words

    @classmethod
    def from_raw(cls, raw: bytes) -> IdColumns:
        """Build from concatenated 16-byte ids that are already sorted."""
        words = np.frombuffer(raw, dtype=">u8").astype(np.uint64).reshape(-1, 2)
        return cls(np.ascontiguousarray(words[:, 0]), np.ascontiguousarray(words[:, 1]))

    @classmethod
    def from_texts(cls, texts: Iterable[str]) -> IdColumns:
        """Parse, sort and deduplicate ids in canonical form. Raises MalformedMessage for the first invalid id."""
        id_texts = list(texts)
        try:
            ids = cls.from_raw(_pack_ids(id_texts))
        except ValueError:
            for text in id_texts:
                parse_id(text.lower())  # capitals are allowed
            raise
        return cls._sorted(ids.high, ids.low)

    @classmethod
    def _sorted(cls, high: Words, low: Words) -> IdColumns:
        order = np.lexsort((low, high))
        high = high[order]
        low = low[order]
        is_first = np.ones(len(high), dtype=bool)
        is_first[1:] = (high[1:] != high[:-1]) | (low[1:] != low[:-1])
        return cls(high[is_first], low[is_first])

    def joined(self, others: IdColumns) -> IdColumns:
        return self._sorted(np.concatenate((self.high, others.high)), np.concatenate((self.low, others.low)))

    def __len__(self) -> int:
        return len(self.high)

    @property
    def requested(self) -> Integers:
        """The timestamp of hop 1 in each id, in microseconds since the epoch (see `comun.ids.new_id`)."""
        return ((self.high >> np.uint64(16)) * np.uint64(1000) + (self.high & np.uint64(0xFFF))).astype(np.int64)

    @property
    def named(self) -> NDArray[np.bool_]:
        """A mask of the ids that belong to named targets (version 8)."""
        return np.asarray(self.high >> np.uint64(12) & np.uint64(0xF) == 8)

    def text(self, index: int) -> str:
        return from_bytes(int(self.high[index]).to_bytes(8, "big") + int(self.low[index]).to_bytes(8, "big"))

    def subset(self, chosen: NDArray[np.bool_]) -> IdColumns:
        return IdColumns(self.high[chosen], self.low[chosen])

    def positions(self, others: IdColumns) -> Integers:
        """Return for each of `others` its index in these ids, or -1."""
        index = np.searchsorted(self.high, others.high)
        result = np.full(len(others), -1, dtype=np.int64)
        while len(self):  # repeats only for ids that share a microsecond with another process's id
            clamped_index = np.minimum(index, len(self) - 1)
            same_time = (index < len(self)) & (self.high[clamped_index] == others.high)
            is_match = same_time & (self.low[clamped_index] == others.low)
            result[is_match] = clamped_index[is_match]
            if not (same_time & ~is_match).any():
                break
            index = index + 1
        return result

    def holds(self, others: IdColumns) -> NDArray[np.bool_]:
        return self.positions(others) >= 0


def _pack_ids(texts: list[str]) -> bytes:
    """Convert canonical ids to bytes, a million in 0.2 s. Raises ValueError if any is not a check id."""
    if any(len(text) != 36 for text in texts):
        raise ValueError("another length")
    table = np.frombuffer("".join(texts).encode("ascii"), dtype=np.uint8).reshape(-1, 36)
    raw = bytes.fromhex(table[:, _DIGITS].tobytes().decode())  # skips spaces, which the length check below catches
    words = np.frombuffer(raw, dtype=">u8").reshape(-1, 2)
    is_check_id = np.isin(words[:, 0] >> 12 & 0xF, (7, 8)) & (words[:, 0] & 0xFFF < 1000) & (words[:, 1] >> 62 == 2)
    if len(words) != len(texts) or not is_check_id.all() or (table[:, _DASHES] != ord("-")).any():
        raise ValueError("another form")
    return raw
