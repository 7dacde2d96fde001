"""Where `init` sends its messages."""

from collections.abc import Callable
from typing import NamedTuple


class Reporter(NamedTuple):
    """Callbacks for the three kinds of message."""

    doing: Callable[[str], object]
    found: Callable[[str], object]
    missing: Callable[[str], object]
