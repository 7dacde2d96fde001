"""The random numbers of the simulated call center.

A check's first number depends only on its id and the seed, so a message that arrives twice gets the same answer. A task
that asks about the check again, as a retry does, gets a new number.
"""

import hashlib
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

DrawCounts = dict[tuple[str, bytes], int]  # a check's id and a purpose → the draws that one task has made

# By id and not by thread, because a slow model draws in the thread of the probes.
_draw_counts_by_check: dict[str, DrawCounts] = {}


def draw_number(check_id: str, seed: int, purpose: bytes = b"") -> float:
    """Return a check's next random number, from 0 up to but not including 1. Each task starts again from the first.

    Each `purpose`, such as `b"latency"`, has numbers of its own.
    """
    counts = _draw_counts_by_check.get(check_id, {})
    earlier_draws = counts.get((check_id, purpose), 0)
    counts[check_id, purpose] = earlier_draws + 1
    if earlier_draws:
        seed = _hash(str(earlier_draws), seed)
    return draw_first_number(check_id, seed, purpose)


def draw_first_number(check_id: str, seed: int, purpose: bytes = b"") -> float:
    """Return a check's first random number, however often it has been drawn."""
    return (_hash(check_id, seed, purpose) >> 11) / 2**53  # a float holds 53 of the 64 bits


@contextmanager
def count_draws(check_ids: Iterable[str]) -> Iterator[None]:
    """Give these checks a new number at each draw within the block. Outside it, they always get their first."""
    new_ids = set(check_ids).difference(_draw_counts_by_check)
    counts: DrawCounts = {}
    _draw_counts_by_check.update(dict.fromkeys(new_ids, counts))
    try:
        yield
    finally:
        for check_id in new_ids:
            _draw_counts_by_check.pop(check_id, None)


def _hash(text: str, seed: int, purpose: bytes = b"") -> int:
    """Return a deterministic 64-bit hash, using BLAKE2b keyed with the seed."""
    digest = hashlib.blake2b(text.encode(), digest_size=8, key=seed.to_bytes(8, "big"), person=purpose).digest()
    return int.from_bytes(digest, "big")
