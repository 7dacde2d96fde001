"""The log manager's on-disk formats: two text files, the SQLite ledger and the pending-block file.

The log manager writes them, `experimento` reads them, and the panel uses the same line format.
"""

import re
import struct
from collections.abc import Iterable
from datetime import datetime
from io import SEEK_END
from typing import Any, BinaryIO, NamedTuple, Protocol

from comun.checks import Check
from comun.messages import Hop, Status

LOGS = "logs.txt"
ANSWERS = "call_center_status.txt"
LEDGER = "ledger.sqlite3"

# ---- the lines -------------------------------------------------------------------------------------------------------

TEXTS = {  # the text after the timestamp in each line of `logs.txt`
    (hop, status): f"{hop.component} - {hop.message(status)}"
    for hop in Hop
    for status in ((Status.UNAVAILABLE, Status.AVAILABLE) if hop is Hop.RECEIVED else (None,))
}
ANSWER_LINES = {status: f"{status.text}\n" for status in (Status.UNAVAILABLE, Status.AVAILABLE)}
Event = tuple[int, Hop, Status | None]  # time in microseconds, hop, and status (used only for RECEIVED)


def format_events(events: Iterable[Event]) -> str:
    """Format events as lines of `logs.txt`, in local time."""
    clock_by_second: dict[int, str] = {}  # a batch spans few seconds: format each once
    lines = []
    for time, hop, status in events:
        second = time // 1_000_000
        if second not in clock_by_second:
            clock_by_second[second] = f"{datetime.fromtimestamp(second):%Y-%m-%d %H:%M:%S}"  # noqa: DTZ006 local time is the format
        microseconds = str(time % 1_000_000).zfill(6)
        text = TEXTS.get((hop, None)) or TEXTS[hop, status]
        lines.append(f"[{clock_by_second[second]}.{microseconds}] - {text}\n")
    return "".join(lines)


def format_answers(answers: Iterable[tuple[str, Status]]) -> str:
    """Format pairs of a check's id and its answer as lines of `call_center_status.txt`."""
    return "".join([ANSWER_LINES[status] for _check_id, status in answers])


def format_lines(check: Check) -> list[str]:
    """Return a check's lines of `logs.txt`, in local time and without line endings."""
    return format_events((time, hop, check.status) for hop, time in check.events).splitlines()


def _compile_any(texts: Iterable[str], before: str = "") -> re.Pattern[bytes]:
    return re.compile(f"^{before}(?:{'|'.join(map(re.escape, texts))})[ \t\r]*$".encode(), re.MULTILINE)


A_LINE = {  # file name → pattern that matches a check's line
    LOGS: _compile_any(set(TEXTS.values()), r"\[\d{4}-\d\d-\d\d \d\d:\d\d:\d\d\.\d{6}\] - "),
    ANSWERS: _compile_any(status.text for status in ANSWER_LINES),
}
_SEARCH_BYTES = 1 << 20  # bytes searched at each end of a file that may have been replaced


def has_check_lines(file: BinaryIO, name: str) -> bool:
    """Return whether a check's line is near either end of the file. A rotation leaves none (decision 0018)."""
    size = file.seek(0, SEEK_END)
    for start in (0, max(size - _SEARCH_BYTES, 0)):
        file.seek(start)
        if A_LINE[name].search(file.read(_SEARCH_BYTES)):
            return True
    return False


def ends_a_line(file: BinaryIO, length: int) -> bool:
    """Return whether offset `length` is a line boundary, as committed offsets are. False beyond the file's end."""
    file.seek(max(length - 1, 0))
    return length == 0 or file.read(1) == b"\n"


# ---- the ledger ------------------------------------------------------------------------------------------------------


VERSION = 2  # PRAGMA user_version of SCHEMA

# Rotating or deleting a file starts a new generation of it. Queries compare generations to find the lines in the
# current file (decision 0012), so a rotation updates one row regardless of the number of checks.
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

# Version 0 updated every row at a rotation. Adding a column with a default takes constant time.
_NEW_IN_1 = (
    "ALTER TABLE checks ADD COLUMN logs INTEGER NOT NULL DEFAULT 0",
    "ALTER TABLE checks ADD COLUMN answers INTEGER NOT NULL DEFAULT 0",
    "ALTER TABLE files ADD COLUMN generation INTEGER NOT NULL DEFAULT 0",
    "ALTER TABLE plain ADD COLUMN logs INTEGER NOT NULL DEFAULT 0",
)
UPGRADE = {0: (*_NEW_IN_1, *_NEW_IN_2), 1: _NEW_IN_2}  # stored version → statements that upgrade it to VERSION

# SQL for a file's present generation. Lines of older ones are archived; version 0 marked those rows explicitly.
PRESENT = "ifnull((SELECT generation FROM files WHERE name = '{}'), 0)"


class Committed(NamedTuple):
    """The ledger's record of a file: its identity and committed byte range. All zero before the first line."""

    device: int = 0
    inode: int = 0
    base: int = 0  # bytes of foreign text at the start
    length: int = 0  # end offset of the committed lines
    lines: int = 0  # committed lines after `base`


MARK = ", ".join(Committed._fields)  # the matching columns of the `files` table

# Created when a log manager opens the ledger. They only add to version 2.
TARGETS_SCHEMA = (
    """CREATE TABLE IF NOT EXISTS causes ( -- of the unavailable checks
        id BLOB PRIMARY KEY, cause TEXT NOT NULL -- comun.causes.Cause.packed
    ) WITHOUT ROWID""",
    """CREATE TABLE IF NOT EXISTS targets ( -- the names of the keys in ids, also of targets that were removed
        key TEXT PRIMARY KEY, name TEXT NOT NULL
    ) WITHOUT ROWID""",
)

# ---- rotation --------------------------------------------------------------------------------------------------------

# Created by the first size-based rotation. They only add to version 2.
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
    return has_table(db, "rotated")


def has_table(db: Database, name: str) -> bool:
    """Tell whether the ledger has a table. `name` must be a constant."""
    return any(db.execute(f"SELECT 1 FROM sqlite_master WHERE name = '{name}'"))  # noqa: S608


def name_rotated_file(name: str, number: int) -> str:
    """Return the name of a rotated file; the padding keeps names in order and apart from logrotate's."""
    return f"{name}.{number:06d}"


# ---- the block -------------------------------------------------------------------------------------------------------

_TIMESTAMP = re.compile(rb"\[[^\]]*\] - ")  # of any component's line
BLOCK_HEADER = struct.Struct(">Q")  # header of the pending-block file: the offset at which its block is appended


def is_cut_block(tail: bytes, name: str) -> bool:
    """Return whether bytes have the form of an append to this file that a power cut has interrupted.

    The last line may be partial, and a file system may fill the rest with null bytes.
    """
    *lines, partial_line = tail.rstrip(b"\0").split(b"\n")
    if name == LOGS:
        return all(map(_TIMESTAMP.match, lines)) and partial_line[:1] in (b"", b"[")
    answers = [status.text.encode() for status in ANSWER_LINES]
    return set(lines) <= set(answers) and any(answer.startswith(partial_line) for answer in answers)


def is_pending_block(tail: bytes, place: int, kept: bytes) -> bool:
    """Return whether `tail`, read at offset `place`, is the pending block in `kept` or a prefix of it.

    Trailing line endings are ignored, because an editor may have added them.
    """
    return kept[: BLOCK_HEADER.size] == BLOCK_HEADER.pack(place) and kept[BLOCK_HEADER.size :].startswith(
        tail.rstrip(b"\r\n")
    )
