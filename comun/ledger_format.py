"""What the log manager leaves on disk (pure): two text files, the ledger beside them, and the block being appended.

The log manager writes it, `experimento` reads it and the panel shows lines like it; the format stands nowhere else.
"""

import re
import struct
from collections.abc import Iterable
from datetime import datetime
from io import SEEK_END
from typing import Any, BinaryIO, NamedTuple, Protocol

from comun.messages import Hop, Status

LOGS, ANSWERS, LEDGER = "logs.txt", "call_center_status.txt", "ledger.sqlite3"

# ---- the lines -------------------------------------------------------------------------------------------------------

TEXTS = {  # of the lines of `logs.txt`, after the time
    (hop, status): f"{hop.component} - {hop.message(status)}"
    for hop in Hop
    for status in ((Status.UNAVAILABLE, Status.AVAILABLE) if hop is Hop.RECEIVED else (None,))
}
ANSWER_LINES = {status: f"{status.text}\n" for status in (Status.UNAVAILABLE, Status.AVAILABLE)}
Event = tuple[int, Hop, Status | None]  # its time in microseconds; the status counts for RECEIVED alone


def event_lines(events: Iterable[Event]) -> str:
    """Format events as lines of `logs.txt`, in local time."""
    seconds: dict[str, str] = {}  # a batch spans few seconds: format each once
    lines = []
    for time, hop, status in events:
        digits = str(time).zfill(7)
        second = digits[:-6]
        clock = seconds.get(second)
        if clock is None:
            clock = seconds[second] = f"{datetime.fromtimestamp(int(second)):%Y-%m-%d %H:%M:%S}"  # noqa: DTZ006 local time is the format
        lines.append(f"[{clock}.{digits[-6:]}] - {TEXTS.get((hop, None)) or TEXTS[hop, status]}\n")
    return "".join(lines)


def _any_of(texts: Iterable[str], before: str = "") -> re.Pattern[bytes]:
    return re.compile(f"^{before}(?:{'|'.join(map(re.escape, texts))})[ \t\r]*$".encode(), re.MULTILINE)


A_LINE = {  # finds a line of a check in the bytes of a file
    LOGS: _any_of(set(TEXTS.values()), r"\[\d{4}-\d\d-\d\d \d\d:\d\d:\d\d\.\d{6}\] - "),
    ANSWERS: _any_of(status.text for status in ANSWER_LINES),
}
_LOOKED_THROUGH = 1 << 20  # bytes at either end of a file in whose place another one may have come


def has_ours(file: BinaryIO, name: str) -> bool:
    """Tell whether a line of a check stands at the beginning or at the end: a rotation leaves none (decision 0018)."""
    size = file.seek(0, SEEK_END)
    for start in (0, max(size - _LOOKED_THROUGH, 0)):
        file.seek(start)
        if A_LINE[name].search(file.read(_LOOKED_THROUGH)):
            return True
    return False


def ends_a_line(file: BinaryIO, length: int) -> bool:
    """Tell whether a line ends after so many bytes, as what is committed does; not so in a shorter file."""
    file.seek(max(length - 1, 0))
    return length == 0 or file.read(1) == b"\n"


# ---- the ledger ------------------------------------------------------------------------------------------------------


VERSION = 2  # PRAGMA user_version of what SCHEMA makes

# A file that was rotated or deleted is followed by another generation of it. Which lines stand in the present one is
# computed from the generations (decision 0012): rotating changes one row, however many checks there are.
_NEW_IN_2 = (
    """CREATE TABLE cut ( -- one row: the greatest id that left the ledger, and how those that left had ended
        up_to BLOB NOT NULL, unavailable INTEGER NOT NULL, available INTEGER NOT NULL, unanswered INTEGER NOT NULL
    )""",
    """CREATE TABLE zones ( -- in which zone the present logs.txt was written
        since INTEGER PRIMARY KEY,          -- seconds since the epoch
        utc_offset INTEGER NOT NULL         -- seconds east of UTC
    )""",
    "INSERT INTO cut VALUES (x'', 0, 0, 0)",
)
SCHEMA = (
    """CREATE TABLE checks (
        id BLOB PRIMARY KEY,                -- 16 bytes, its time is that of hop 1
        hops INTEGER NOT NULL,              -- bit n - 1 set: the line of hop n was written
        status INTEGER,                     -- comun.messages.Status, NULL while in flight
        t2 INTEGER, t3 INTEGER, t4 INTEGER, t5 INTEGER, t6 INTEGER, -- microseconds since the epoch, UTC
        line INTEGER,                       -- number of its line in its generation of call_center_status.txt, from 0
        archived INTEGER NOT NULL DEFAULT 0, -- hop bits whose line is in an older generation than `logs`
        logs INTEGER NOT NULL DEFAULT 0,    -- generation of logs.txt that has the other lines
        answers INTEGER NOT NULL DEFAULT 0  -- generation of call_center_status.txt that has `line`
    ) WITHOUT ROWID""",
    """CREATE TABLE files (
        name TEXT PRIMARY KEY, device INTEGER, inode INTEGER, base INTEGER, length INTEGER, lines INTEGER,
        generation INTEGER NOT NULL DEFAULT 0
    ) WITHOUT ROWID""",
    """CREATE TABLE plain (
        task_id TEXT PRIMARY KEY, line TEXT NOT NULL, archived INTEGER NOT NULL DEFAULT 0,
        logs INTEGER NOT NULL DEFAULT 0     -- generation of logs.txt that has the line, unless archived
    ) WITHOUT ROWID""",
    *_NEW_IN_2,
)

# From version 0, which marked every row when a file was rotated; a column with a default is added at a constant cost.
_NEW_IN_1 = (
    "ALTER TABLE checks ADD COLUMN logs INTEGER NOT NULL DEFAULT 0",
    "ALTER TABLE checks ADD COLUMN answers INTEGER NOT NULL DEFAULT 0",
    "ALTER TABLE files ADD COLUMN generation INTEGER NOT NULL DEFAULT 0",
    "ALTER TABLE plain ADD COLUMN logs INTEGER NOT NULL DEFAULT 0",
)
UPGRADE = {0: (*_NEW_IN_1, *_NEW_IN_2), 1: _NEW_IN_2}  # version found → what brings it to VERSION

# What stands in an older generation of a file is not expected in it; version 0 marked such rows themselves.
PRESENT = "ifnull((SELECT generation FROM files WHERE name = '{}'), 0)"
ARCHIVED = f"CASE logs WHEN {PRESENT.format(LOGS)} THEN archived ELSE hops END"  # of checks: bits of hops
LINE = f"CASE answers WHEN {PRESENT.format(ANSWERS)} THEN line END"
PLAIN_ARCHIVED = f"CASE logs WHEN {PRESENT.format(LOGS)} THEN archived ELSE 1 END"


class Committed(NamedTuple):
    """What the ledger knows of a file: which one it is and how much of it is ours; all zero before the first line."""

    device: int = 0
    inode: int = 0
    base: int = 0  # bytes at its start that are not ours
    length: int = 0  # bytes up to which lines are committed
    lines: int = 0  # lines of ours after `base`


MARK = ", ".join(Committed._fields)  # its columns

# ---- rotation --------------------------------------------------------------------------------------------------------

# Created by the first size-based rotation. They only add to version 2: to a release without them, a rotated file is an
# older generation whose lines are archived.
ROTATION_SCHEMA = (
    """CREATE TABLE rotated (
        name TEXT, generation INTEGER,
        number INTEGER NOT NULL,            -- suffix of the rotated file
        base INTEGER NOT NULL, length INTEGER NOT NULL, lines INTEGER NOT NULL, -- as in `files`
        compared INTEGER NOT NULL,          -- 0 once checks with lines in it were cut from the ledger
        PRIMARY KEY (name, generation)
    ) WITHOUT ROWID""",
    """CREATE TABLE earlier ( -- hops in a rotated logs.txt, of checks that continued in a later generation
        generation INTEGER, id BLOB, hops INTEGER NOT NULL, PRIMARY KEY (generation, id)
    ) WITHOUT ROWID""",
    f"""CREATE TRIGGER note_earlier AFTER UPDATE OF logs ON checks WHEN old.logs != new.logs BEGIN
        INSERT INTO earlier SELECT generation, old.id, old.hops & ~old.archived FROM rotated
        WHERE name = '{LOGS}' AND generation = old.logs AND compared;
    END""",  # noqa: S608 a constant
)


class Database(Protocol):
    """A connection to the ledger."""

    def execute(self, sql: str, /) -> Iterable[Any]: ...


def has_rotated(db: Database) -> bool:
    """Tell whether the ledger has the tables of ROTATION_SCHEMA."""
    return any(db.execute("SELECT 1 FROM sqlite_master WHERE name = 'rotated'"))


def rotated_name(name: str, number: int) -> str:
    """Return the name of a rotated file; the padding keeps names in order and apart from logrotate's."""
    return f"{name}.{number:06d}"


# ---- the block -------------------------------------------------------------------------------------------------------

PLACE = struct.Struct(">Q")  # what the side file begins with: the place in the file that the block after it is for


def is_on_its_way(tail: bytes, place: int, kept: bytes) -> bool:
    """Tell whether what is found at a place of the file is the block that is kept beside it, or a beginning of that.

    An editor may have added line endings after it.
    """
    return kept[: PLACE.size] == PLACE.pack(place) and kept[PLACE.size :].startswith(tail.rstrip(b"\r\n"))
