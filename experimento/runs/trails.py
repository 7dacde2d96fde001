"""Trails, the hop timestamps of each check: read from the ledger and stored in a run's `trails.jsonl`."""

import json
import sqlite3
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import closing, contextmanager
from functools import partial
from itertools import starmap
from pathlib import Path
from typing import NamedTuple, cast
from urllib.parse import urlencode

import orjson

from comun import files, formats
from comun.errors import SuiteError
from comun.i18n.language import N_, _
from comun.ids import from_bytes, get_key, new_id, requested_at, to_bytes
from comun.ledger_format import LEDGER, VERSION
from comun.messages import Status
from comun.reasons import describe_error
from experimento.runs import records
from experimento.runs.models import TrailLine
from experimento.runs.validation import WrongShape, validate

TRAILS = "trails.jsonl"
_NO_TRAIL = N_("{path}, línea {number}: no es un recorrido ({why})")


class LedgerUnreadable(SuiteError):
    """Raised when the log manager's ledger is missing or cannot be read."""


class Trail(NamedTuple):
    """The status and hop timestamps of one request."""

    status: int | None  # comun.messages.Status; None while in flight
    times: tuple[int | None, ...]  # of each hop, microseconds

    @property
    def complete(self) -> tuple[int, ...] | None:
        """The timestamps if every hop has one, else None."""
        return None if None in self.times else cast("tuple[int, ...]", self.times)


class EndBounds(NamedTuple):
    """The times between which a request's work ended, according to the witnesses. They are microseconds."""

    earliest: int
    latest: int


@contextmanager
def open_ledger(logs_dir: Path) -> Iterator[sqlite3.Connection]:
    """Open the ledger in one read-only transaction, which blocks no writer. Raises LedgerUnreadable."""
    path = logs_dir.resolve() / LEDGER
    try:
        files.stat_regular(path)
        options = urlencode({"mode": "ro", **files.spare_sqlite_index(path)})
        with closing(sqlite3.connect(f"{path.as_uri()}?{options}", uri=True, timeout=10, isolation_level=None)) as db:
            db.execute("BEGIN")
            yield db
    except FileNotFoundError:
        raise LedgerUnreadable(
            _(
                "No hay {name} en {folder}: indique con --logs-dir la carpeta del log manager, o LOGS_DIR.",
                name=LEDGER,
                folder=path.parent,
            )
        ) from None
    except OSError as exc:
        raise LedgerUnreadable(_("No se puede leer {what}.", what=describe_error(exc))) from exc
    except (sqlite3.Error, TypeError, ValueError) as exc:  # the last two: unexpected column types
        why = files.explain_sqlite_error(exc, path.parent) if isinstance(exc, sqlite3.Error) else exc
        raise LedgerUnreadable(_("{path}: no se puede leer el libro de registro ({why})", path=path, why=why)) from exc


@contextmanager
def open_known_ledger(logs_dir: Path) -> Iterator[sqlite3.Connection]:
    """Open the ledger as `open_ledger` does, unless it has a newer format. Raises LedgerUnreadable."""
    with open_ledger(logs_dir) as ledger:
        try:
            formats.check_version(logs_dir / LEDGER, ledger.execute("PRAGMA user_version").fetchone()[0], VERSION)
        except formats.NewerFormat as exc:
            raise LedgerUnreadable(str(exc)) from exc
        yield ledger


def read_ledger_trails(logs_dir: Path, ids: Collection[str]) -> dict[str, Trail]:
    """Return the trails of these ids, omitting those that the ledger lacks. Raises LedgerUnreadable."""
    if not ids:
        return {}
    with open_known_ledger(logs_dir) as ledger:
        rows = ledger.execute(
            "SELECT id, status, t2, t3, t4, t5 FROM checks WHERE id BETWEEN ? AND ?",
            (to_bytes(min(ids)), to_bytes(max(ids))),  # ids sort by time, so a run is one range of the table
        )
        wanted_ids = set(ids)
        checks = ((from_bytes(raw), status, times) for raw, status, *times in rows)
        return {
            check_id: Trail(status, (requested_at(check_id), *times))
            for check_id, status, times in checks
            if check_id in wanted_ids
        }


def find_ids_between(logs_dir: Path, start: int, end: int) -> set[str]:
    """Return the ids of the call center's checks requested from `start` to `end` (µs). Raises LedgerUnreadable."""
    with open_known_ledger(logs_dir) as ledger:
        rows = ledger.execute("SELECT id FROM checks WHERE id BETWEEN ? AND ?", _bound_ids(start, end))
        return {check_id for (raw,) in rows if not get_key(check_id := from_bytes(raw))}


def count_checks_between(logs_dir: Path, start: int, end: int) -> int:
    """Count the call center's checks requested from `start` to `end` (µs). Raises LedgerUnreadable."""
    # The seventh byte of an id begins with its UUID version, which is 8 for a named target.
    query = "SELECT count(*) FROM checks WHERE id BETWEEN ? AND ? AND substr(id, 7, 1) < x'80'"
    with open_known_ledger(logs_dir) as ledger:
        return int(ledger.execute(query, _bound_ids(start, end)).fetchone()[0])


def _bound_ids(start: int, end: int) -> tuple[bytes, bytes]:
    return to_bytes(new_id(start, 0)), to_bytes(new_id(end + 1, 0))


def align_clock(trails: Mapping[str, Trail], requests: Iterable[records.Record]) -> dict[str, Trail]:
    """Convert trails from another machine's clock to the client's.

    A check's first hop happens between the sending of its request and the response, so each request bounds the offset
    between the clocks. This takes the smallest offset within all bounds: zero if the clocks agree. If a clock drifts or
    jumps, each trail still stays within the bounds of its own request.
    """
    bounds = {}
    for request in requests:
        if request.id is None or request.id not in trails:
            continue
        first_hop = trails[request.id].times[0]
        if first_hop and request.sent and request.done:
            bounds[request.id] = (request.sent - first_hop, request.done - first_hop)
    lowest = max((low for low, _high in bounds.values()), default=0)
    highest = min((high for _low, high in bounds.values()), default=0)
    common_offset = min(max(0, lowest), highest)
    aligned = dict(trails)
    for check_id, (low, high) in bounds.items():
        offset = min(max(common_offset, low), high)
        status, times = trails[check_id]
        aligned[check_id] = Trail(status, tuple(None if time is None else time + offset for time in times))
    return aligned


def write_trails(run: Path, trails: Mapping[str, Trail], ends: Mapping[str, EndBounds] | None = None) -> None:
    """Write the trails to the run folder, with the `ends` that witnesses have timed."""

    def format_line(check_id: str, trail: Trail) -> str:
        bounds = {"ended": ends[check_id]._asdict()} if ends and check_id in ends else {}
        return json.dumps({"id": check_id, "status": trail.status, "trail": trail.times, **bounds}) + "\n"

    files.replace(run / TRAILS, "".join(starmap(format_line, trails.items())))


def read_trails(run: Path, hops: int) -> dict[str, Trail]:
    """Read a run's trails, each with `hops` timestamps. An unreconciled run has none. Raises UnreadableRun."""
    return _read_by_id(run, partial(_parse_line, hops))


def read_end_bounds(run: Path) -> dict[str, EndBounds]:
    """Read the ends that witnesses have timed. Raises UnreadableRun."""
    return {check_id: bounds for check_id, bounds in _read_by_id(run, _parse_end).items() if bounds}


def _read_by_id[T](run: Path, parse: Callable[[str], tuple[str, T]]) -> dict[str, T]:
    path = run / TRAILS
    try:
        with records.refuse_if_too_large(path):
            lines = records.read_text(path).splitlines()
            return dict(records.read_lines(path, lines, parse, _NO_TRAIL))
    except FileNotFoundError:
        return {}


def _parse_end(line: str) -> tuple[str, EndBounds | None]:
    fields = validate(orjson.loads(line), TrailLine)
    bounds = fields.get("ended")
    return fields["id"], EndBounds(bounds["earliest"], bounds["latest"]) if bounds else None


def _parse_line(hops: int, line: str) -> tuple[str, Trail]:
    fields = validate(orjson.loads(line), TrailLine)
    status = fields["status"]
    times = tuple(fields["trail"])
    if len(times) != hops:
        raise WrongShape(_("tiene {n} de los {all} saltos", n=len(times), all=hops))
    return fields["id"], Trail(None if status is None else Status(status), times)
