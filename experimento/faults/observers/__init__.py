"""Views of the state that a monitor reports for one component: its log or table, a URL or this suite's own monitor."""

from enum import Enum
from typing import NamedTuple, Protocol

from experimento.sources import Entry

CERTAIN = "certain"  # the evidence of a reading that says "up" in so many words


class ReportedState(Enum):
    """The meaning of one reading."""

    UP = "up"
    DOWN = "down"
    OTHER = "other"  # it was read, and matches neither condition
    UNREADABLE = "unreadable"


class MonitorReport(NamedTuple):
    """One log line or response."""

    state: ReportedState
    text: str = ""  # an excerpt, or the reason why nothing could be read
    evidence: str = ""  # for UP: CERTAIN, or a value that proves "up" while it stays the same as before the fault
    entry: Entry | None = None  # the line, which has its own times


class MonitorView(Protocol):
    """A view of a monitor. Reading never raises: a failure is an UNREADABLE reading."""

    @property
    def name(self) -> str:
        """The path, program, URL or target, without secrets."""

    @property
    def shows_up(self) -> bool:
        """Whether a recovery is visible. If not, "down" ends after a period of silence."""

    def read(self) -> list[MonitorReport]:
        """Return the readings since the last call, oldest first."""

    def close(self) -> None:
        """Release files and processes."""
