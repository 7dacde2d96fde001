"""Helpers for log manager tests: checks with known timestamps, and readers for the ledger and files."""

import signal
import sqlite3
import sys
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

from comun.checks import Check
from comun.ids import new_id, to_bytes
from comun.ledger_format import ANSWERS, LEDGER, LOGS, MARK, PRESENT, Committed, format_events
from comun.messages import Hop, Status
from log_manager.ledger import Ledger
from tests.support import forks

ROOT = Path(__file__).parents[2]
START = 1_790_000_000_000_000  # 2026-09-21 14:13:20 UTC
FILES = (LOGS, ANSWERS)


def status_of(number: int) -> Status:
    """Every third check found the receptor unavailable."""
    return Status.AVAILABLE if number % 3 else Status.UNAVAILABLE


def told_by(hop: Hop, number: int) -> Check:
    """Return check `number` as the message for `hop` carries it. Timestamps are unique across checks."""
    start = START + number * 1_000
    check_id = new_id(start, number)
    if hop is Hop.ABANDONED:
        return Check(check_id, None, (start, start + 500))
    return Check(check_id, status_of(number) if hop >= Hop.ANSWERED else None, tuple(start + n for n in range(hop)))


def line_of(number: int, hop: Hop) -> str:
    """Return the event's line in `logs.txt`, without the newline."""
    time = told_by(hop, number).trail[-1]
    return format_events([(time, hop, status_of(number) if hop is Hop.RECEIVED else None)]).removesuffix("\n")


def lines_of(*numbers: int) -> list[str]:
    """The five lines of each check, sorted."""
    return sorted(line_of(number, hop) for number in numbers for hop in Hop if hop <= Hop.RECEIVED)


def statuses_of(*numbers: int) -> list[str]:
    """The line in `call_center_status.txt` of each check, in their order."""
    return [status_of(number).text for number in numbers]


def read_lines(path: Path) -> list[str]:
    """Return a file's lines, asserting that the last one is complete."""
    text = path.read_text()
    assert text.endswith("\n") or not text, f"torn: {text[-80:]!r}"
    return text.split("\n")[:-1]


def row(directory: Path, number: int) -> dict[str, int | None]:
    """Return a check's ledger row, which must exist."""
    found = known_row(directory, number)
    assert found is not None
    return found


def known_row(directory: Path, number: int) -> dict[str, int | None] | None:
    """Return a check's ledger row, or None."""
    names = ("hops", "status", "t2", "t3", "t4", "t5", "t6", "line", "archived")
    key = to_bytes(told_by(Hop.REQUESTED, number).id)
    line = f"CASE answers WHEN {PRESENT.format(ANSWERS)} THEN line END"
    archived = f"CASE logs WHEN {PRESENT.format(LOGS)} THEN archived ELSE hops END"
    columns = ", ".join((*names[:7], line, archived))
    found = _one(directory / LEDGER, f"SELECT {columns} FROM checks WHERE id = ?", key)  # noqa: S608
    return None if found is None else dict(zip(names, found, strict=True))


def known_hops(directory: Path, check_id: str) -> int:
    """Return the bitmask of hops that the ledger records as written; 0 for an unknown check."""
    with suppress(sqlite3.OperationalError):  # the ledger is not there yet, or only half
        if found := _one(directory / LEDGER, "SELECT hops FROM checks WHERE id = ?", to_bytes(check_id)):
            return int(found[0])
    return 0


def committed(directory: Path, name: str) -> dict[str, int]:
    """Return the ledger's commit record for a file; all zero before its first line."""
    path = directory / LEDGER
    found = _one(path, f"SELECT {MARK} FROM files WHERE name = ?", name) if path.exists() else None  # noqa: S608
    return Committed(*found or ())._asdict()


def receive(ledger: Ledger, *numbers: int) -> None:
    """Record the final hop of these checks, which carries all their events."""
    ledger.record(Hop.RECEIVED, [told_by(Hop.RECEIVED, number) for number in numbers])


def aside(directory: Path, name: str) -> list[bytes]:
    """Return the contents of a file's quarantined `.ajeno-*` parts, in order."""
    return [path.read_bytes() for path in sorted(directory.glob(f"{name}.ajeno-*"))]


_KILLED_WRITER = """
import os, signal, sys
from pathlib import Path
from comun.messages import Hop
from log_manager.files import AppendedFile
from log_manager.ledger import Ledger
from tests.support.ledger import told_by

directory, name, kept = Path(sys.argv[1]), sys.argv[2], int(sys.argv[3])
append = AppendedFile.append

def append_and_die(file, committed, block):
    result = append(file, committed, block)
    if file.path.name == name:
        if kept >= 0:  # the kernel got only so much of the block
            os.truncate(file.path, committed.length + kept)
        os.kill(os.getpid(), signal.SIGKILL)
    return result

AppendedFile.append = append_and_die
Ledger(directory).record(Hop.RECEIVED, [told_by(Hop.RECEIVED, n) for n in (1, 2)])
"""


def kill_a_writer(directory: Path, name: str, kept: int) -> None:
    """Record checks 1 and 2 in a subprocess that is killed between append and commit.

    `kept` bytes of its lines remain in the file `name`; -1 keeps all of them.
    """
    argv = [sys.executable, "-c", _KILLED_WRITER, str(directory), name, str(kept)]
    assert forks.run(argv, cwd=ROOT).returncode == -signal.SIGKILL


def _one(path: Path, query: str, key: object) -> tuple[Any, ...] | None:
    with closing(sqlite3.connect(f"file:{path}?mode=ro", uri=True)) as db:
        found: tuple[Any, ...] | None = db.execute(query, (key,)).fetchone()
        return found
