"""The journal's line format, shared by writers and readers.

A line has eleven tab-separated columns, so `grep ID` and `cut` are enough to follow a request by hand.
"""

from __future__ import annotations

from enum import Enum
from typing import NamedTuple
from zlib import crc32

VERSION = "1"
"""The format version, in the first column of each line. Readers reject other versions."""

LONGEST = 1_000
"""Maximum characters per column."""


CHORD_UNLOCK = "celery.chord_unlock"
"""Celery's task that polls a chord's header, on result backends that do not count it themselves."""

PROBE_ID_PREFIX = "a7a11ab1-e000-4000-8000-"
"""The start of the ids of the suite's queue probes. They are not recorded: they would rotate the journal away."""

# Details that a reader interprets.
REQUEUED = "requeue"
REPLACED = "replaced"
IGNORED = "ignored"
REDELIVERED = "redelivered"
BROADCAST = "broadcast"
ETA = "eta="  # followed by the time in ISO 8601


class _StrEnum(str, Enum):
    """`enum.StrEnum`, which Python 3.9 lacks."""

    def __str__(self) -> str:
        return str(self.value)


class Kind(_StrEnum):
    """The type of an event in the life of a message or a task run."""

    PUBLISHED = "published"  # the broker accepted the message; the detail is its queue
    EXPIRES = "expires"  # it was published with an expiry; the detail is that time in ISO 8601
    RECEIVED = "received"  # a worker has the message; the detail is its queue
    STARTED = "started"  # the detail is `attempt N [eta=TIME] [broadcast|redelivered]`; empty in old journals
    EXPECTS = "expects"  # the task has a successor in its canvas; the detail is a `Successor`
    FINISHED = "finished"  # the run ended without error; the detail is empty, `replaced` or `ignored`
    RETRIED = "retried"  # the run republished its task; the detail is the reason
    FAILED = "failed"  # the detail is the exception
    REJECTED = "rejected"  # by the task, or as unregistered or malformed; the detail is `requeue` if requeued
    REVOKED = "revoked"  # the detail is `expired`, `terminated` or `revoked`
    UNSENT = "unsent"  # publishing the message raised an exception; the detail is its queue
    WORKER = "worker"  # not a task: the name is this worker's node name, the detail a peer seen by gossip


class Role(_StrEnum):
    """The link between a task and its successor."""

    CHAIN = "chain"  # the next step of its chain
    LINK = "link"  # a callback
    CHORD = "chord"  # the body, which is published when the whole header has succeeded


class Successor(NamedTuple):
    """A task that has to be published after another one succeeds."""

    role: Role
    task: str  # its id; empty if it gets one only when it is published
    name: str

    def __str__(self) -> str:
        text = column(f"{self.role} {self.name[:400]}|{self.task[:400]}")
        return f"{text} {crc32(text.encode()):08x}"  # a checksum, since no other line would reveal corruption

    @classmethod
    def parse(cls, detail: str) -> Successor:
        """Read the detail of an `expects` line. Raises ValueError."""
        text, _space, checksum = detail.rpartition(" ")
        if int(checksum, 16) != crc32(text.encode()):
            raise ValueError(detail[:100])
        role, rest = text.split(" ", 1)
        name, task = rest.split("|", 1)
        return cls(Role(role), task, name)


class Event(NamedTuple):
    """One journal line. Every column is text, and empty if it does not apply."""

    version: str
    process: str  # the writer, unique per host: `PID.START_TIME-PID_NAMESPACE-TOKEN`
    number: str  # the process's sequence number, from 1; a gap is a missing line
    time: str  # microseconds since the epoch, by the clock of that host
    kind: str
    task: str  # the task id, shared by the message and each of its runs
    request: str  # the request id
    parent: str  # the publishing task's id; its own id in the `published` line of a retry
    root: str  # Celery's `root_id`
    name: str  # the task name
    detail: str


def parse(line: str) -> Event:
    """Parse a line without its newline. Raises ValueError if it is truncated or has another version."""
    columns = line.split("\t")
    if len(columns) != len(Event._fields) or columns[0] != VERSION:
        raise ValueError(line[:100])
    return Event._make(columns)


def compose(process: str, number: int, time: int, *fields: str) -> bytes:
    """Encode a line with its newline. `said` holds the columns from `kind` on; they are sanitised here."""
    try:
        text = "".join(fields)
        is_plain = text.isprintable() and len(text) <= LONGEST
    except TypeError:  # a producer other than Celery may send a numeric id
        is_plain = False
    columns = "\t".join(fields if is_plain else map(column, fields))
    return f"{VERSION}\t{process}\t{number}\t{time}\t{columns}\n".encode()


def column(value: object) -> str:
    """Convert a value to column text: truncated to LONGEST, with unprintable characters replaced by spaces."""
    return "".join(letter if letter.isprintable() else " " for letter in str(value)[:LONGEST])
