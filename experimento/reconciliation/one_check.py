"""Read one check from the log manager's files: its ledger row, and its lines in `logs.txt`."""

import mmap
import sqlite3
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from comun import causes, files
from comun.causes import Cause
from comun.config.targets import NO_TARGETS
from comun.ids import get_key, requested_at, to_bytes
from comun.ledger_format import LOGS, TEXTS, has_table
from comun.messages import Hop, Status
from experimento.runs.trails import open_known_ledger


class RecordedHop(NamedTuple):
    """One recorded hop of a check."""

    hop: Hop
    at: int  # microseconds since the epoch
    line: str  # as the log manager wrote it
    file: str = ""  # `logs.txt` or a rotated file; empty if none has the line
    number: int = 0  # of the line in that file, from 1


class RecordedCheck(NamedTuple):
    """A check as the ledger has it."""

    target: str
    status: Status
    cause: Cause | None
    steps: list[RecordedHop]


def read_check(logs_dir: Path, check_id: str) -> RecordedCheck | None:
    """Return the check, or None if the ledger does not have it. Raises LedgerUnreadable."""
    raw = to_bytes(check_id)
    with open_known_ledger(logs_dir) as db:
        row = db.execute("SELECT status, t2, t3, t4, t5, t6 FROM checks WHERE id = ?", (raw,)).fetchone()
        if row is None:
            return None
        status = Status.IN_FLIGHT if row[0] is None else Status(row[0])
        times = zip(Hop, (requested_at(check_id), *row[1:]), strict=True)
        steps = [RecordedHop(hop, at, _rebuild_line(db, hop, at, status)) for hop, at in times if at is not None]
        packed = _select_optional(db, "causes", "SELECT cause FROM causes WHERE id = ?", raw)
        name = _select_optional(db, "targets", "SELECT name FROM targets WHERE key = ?", get_key(check_id))
        cause = causes.unpack(str(packed)) if packed else causes.UNRECORDED
    target = str(name or NO_TARGETS.name_of(get_key(check_id)))
    return RecordedCheck(
        target, status, cause if status is Status.UNAVAILABLE else None, _locate_steps(logs_dir, steps)
    )


def _select_optional(db: sqlite3.Connection, table: str, query: str, argument: object) -> str | int | None:
    """Return the value that a query selects from a table that older ledgers lack."""
    row = db.execute(query, (argument,)).fetchone() if has_table(db, table) else None
    return row[0] if row else None


def _rebuild_line(db: sqlite3.Connection, hop: Hop, at: int, status: Status) -> str:
    """Rebuild a line in the time zone in which it was written."""
    second, micro = divmod(at, 1_000_000)
    offset = _select_optional(
        db, "zones", "SELECT utc_offset FROM zones WHERE since <= ? ORDER BY since DESC LIMIT 1", second
    )
    wall = time.localtime(second) if offset is None else time.gmtime(second + int(offset))
    text = TEXTS.get((hop, None)) or TEXTS.get((hop, status), "")
    return f"[{time.strftime('%Y-%m-%d %H:%M:%S', wall)}.{micro:06d}] - {text}"


def _locate_steps(logs_dir: Path, steps: Sequence[RecordedHop]) -> list[RecordedHop]:
    """Add to each step the place of its line. No two events of a process share a timestamp, so the text is unique."""
    located = list(steps)
    for path in _list_log_files(logs_dir):
        with suppress(OSError, ValueError), files.open_bytes(path, "rb") as file:  # ValueError: an empty file
            with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as data:
                offsets = {n: data.rfind(step.line.encode()) for n, step in enumerate(located) if not step.file}
            position = 0
            number = 1
            for index, offset in sorted(offsets.items(), key=lambda item: item[1]):
                while position < offset and (piece := file.read(min(offset - position, 1 << 20))):
                    position += len(piece)
                    number += piece.count(b"\n")
                if offset >= 0:
                    located[index] = located[index]._replace(file=path.name, number=number)
        if all(step.file for step in located):
            break
    return located


def _list_log_files(logs_dir: Path) -> Iterator[Path]:
    """Yield `logs.txt`, then the rotated files, the log manager's newest first."""
    yield logs_dir / LOGS
    yield from sorted(logs_dir.glob(f"{LOGS}.[0-9]*"), reverse=True)
