"""Task states from result backends, and reasons to distrust a source of evidence."""

from collections.abc import Collection
from dataclasses import dataclass
from enum import Enum


class State(Enum):
    """The state of one task, as a result backend stores it."""

    SUCCEEDED = "succeeded"
    FAILED = "failed"
    REVOKED = "revoked"
    UNFINISHED = "unfinished"  # RECEIVED, STARTED, RETRY or a custom state: no evidence of an end


class Source(Enum):
    """A source of evidence."""

    JOURNAL = "journal"
    BROKER = "broker"
    WITNESS = "witness"


@dataclass(frozen=True, slots=True)
class Doubt:
    """A reason why absence from a source proves nothing. Records that the source does have remain valid."""

    source: Source
    reason: str  # a translated sentence that names the cause, without credentials
    only: Collection[str] | None = None  # the affected queues (broker) or ids (witness); None: all

    def covers(self, name: str) -> bool:
        """Return whether the doubt applies to a queue or an id."""
        return self.only is None or name in self.only
