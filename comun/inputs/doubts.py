"""The finding that a valid value is probably not what its author meant."""

from typing import NamedTuple


class Doubt(NamedTuple):
    """The reason to warn about a value, or to refuse it."""

    reason: str
    refuses: bool = False  # whether the value is an error in a file that a user has just written
