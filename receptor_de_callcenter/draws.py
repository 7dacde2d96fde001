"""The random numbers of the simulated call center.

A check's first number depends only on its id and the seed, so a message that arrives twice gets the same answer. A task
that asks about the check again, as a retry does, gets a new number.
"""

import hashlib
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import lru_cache
from typing import Any

Decide = Callable[[str, float, int], object]  # a check's id, the availability and the seed → a bool or a Status
DrawCounts = dict[tuple[str, bytes], int]  # a check's id and a purpose → the draws that one task has made

# By id and not by thread, because a slow model draws in the thread of the probes.
_draw_counts_by_check: dict[str, DrawCounts] = {}
_obeyed: ContextVar[Any] = ContextVar("obeyed", default=None)  # set by `compat.obey_bernoulli`


def draw_number(check_id: str, seed: int) -> float:
    """Return a check's next random number, from 0 to 1. Each task starts again from the first."""
    draw_seed = take_next_seed(seed, check_id)
    number = scale_to_unit(hash_id(draw_seed, check_id))
    obeyed = _obeyed.get()
    if obeyed is not None:  # the number stays the same, unless a user has edited `bernoulli`
        number = obeyed.adjust(number, draw_seed, check_id)
    return number


def decide_by_number(check_id: str, availability: float, seed: int) -> bool:
    """Decide an answer where `is_available` of `tasks.py` does not, as for a named target."""
    return draw_number(check_id, seed) < availability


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


def draw_bits(seed: int, check_id: str, purpose: bytes = b"") -> int:
    """Return a check's next 64 random bits for a purpose, such as its latency."""
    return hash_id(take_next_seed(seed, check_id, purpose), check_id, purpose)


def take_next_seed(seed: int, check_id: str, purpose: bytes = b"") -> int:
    """Count a draw, and return its seed: `seed` for the first, and another one for each retry."""
    counts = _draw_counts_by_check.get(check_id, {})
    key = (check_id, purpose)
    earlier_draws = counts.get(key, 0)
    counts[key] = earlier_draws + 1
    return hash_id(seed, str(earlier_draws)) if earlier_draws else seed


@lru_cache(maxsize=1)  # `bernoulli` asks for the hash that `draw_number` has just computed
def hash_id(seed: int, check_id: str, purpose: bytes = b"") -> int:
    """Return a deterministic 64-bit hash of an id and a purpose, using BLAKE2b keyed with the seed."""
    key = seed.to_bytes(8, "big")
    digest = hashlib.blake2b(check_id.encode(), digest_size=8, key=key, person=purpose).digest()
    return int.from_bytes(digest, "big")


def scale_to_unit(bits: int) -> float:
    """Turn 64 bits into a number from 0 up to but not including 1. A float holds only the first 53."""
    return (bits >> 11) / 2**53
