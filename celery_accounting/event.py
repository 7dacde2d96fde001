"""What one line of a journal says (pure): the one home of its format, for who writes it and for who accounts for it.

A line is eleven columns with a tab between them, so that `grep ID` and `cut` are enough to follow a request by hand.
"""

from __future__ import annotations

from enum import Enum
from typing import NamedTuple
from zlib import crc32

VERSION = "1"
"""First column of each line: a reader refuses what it does not know."""

LONGEST = 1_000
"""Characters of a column at the most."""


CHORD_UNLOCK = "celery.chord_unlock"
"""Celery's task that polls a chord's header, on result backends that do not count it themselves."""

# Details that a reader interprets.
REQUEUED = "requeue"
REPLACED = "replaced"
IGNORED = "ignored"
REDELIVERED = "redelivered"
BROADCAST = "broadcast"


class _Text(str, Enum):
    """`enum.StrEnum`, which Python 3.9 lacks."""

    def __str__(self) -> str:
        return str(self.value)


class Kind(_Text):
    """What happened to a message, or to the run of a task that it asks for."""

    PUBLISHED = "published"  # the broker has taken the message; the detail is its queue
    EXPIRES = "expires"  # it was published with a limit; the detail is that moment, as ISO 8601 has it
    RECEIVED = "received"  # a worker has the message; the detail is its queue
    STARTED = "started"  # the detail is `attempt N`, then `broadcast` or `redelivered` if so; empty in older journals
    EXPECTS = "expects"  # the task has a successor in its canvas; the detail is a `Successor`
    FINISHED = "finished"  # the run returned; else the detail is `replaced` or `ignored`
    RETRIED = "retried"  # the run ended, and has published the same task again; the detail says why
    FAILED = "failed"  # the detail is the exception
    REJECTED = "rejected"  # by the task, or by a worker that does not know it; the detail is `requeue` if it comes back
    REVOKED = "revoked"  # expired or called back; the detail says which
    UNSENT = "unsent"  # publishing the message raised an exception; the detail is its queue
    WORKER = "worker"  # no task: the name is this worker's node name, the detail that of another one that it hears


class Role(_Text):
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
        return f"{text} {crc32(text.encode()):08x}"  # no other line can show that this one is corrupt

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
    """One line; every column is text, and empty where there is nothing to say."""

    version: str
    process: str  # who wrote it, `PID.BORN-NAMESPACE-TOKEN`: no two of a host have the same
    number: str  # counts the lines of that process from 1: a gap is a line that is missing
    time: str  # microseconds since the epoch, by the clock of that host
    kind: str
    task: str  # the id of the message, and of each run that it causes
    request: str  # the id of the request that all of it belongs to
    parent: str  # the task that published this one: itself, in the `published` line of its retry
    root: str  # the first task, as Celery counts it
    name: str  # of the task
    detail: str


def parse(line: str) -> Event:
    """Read a line without its end. Raises ValueError if it is none of this version, or only a part of one."""
    columns = line.split("\t")
    if len(columns) != len(Event._fields) or columns[0] != VERSION:
        raise ValueError(line[:100])
    return Event._make(columns)


def compose(process: str, number: int, time: int, *said: str) -> bytes:
    """Write a line with its end; `said` are the columns from the kind on, which may hold anything."""
    try:
        together = "".join(said)
        plain = together.isprintable() and len(together) <= LONGEST
    except TypeError:  # who publishes without Celery may send a number as an id
        plain = False
    columns = "\t".join(said if plain else map(column, said))
    return f"{VERSION}\t{process}\t{number}\t{time}\t{columns}\n".encode()


def column(value: object) -> str:
    """Return a value as it stands in a column: what could break the line is a space."""
    return "".join(letter if letter.isprintable() else " " for letter in str(value)[:LONGEST])
