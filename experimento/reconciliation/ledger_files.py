"""Read the log manager's files: the ledger as columns, and both text files up to their committed length."""

import itertools
import operator
import sqlite3
import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack, suppress
from dataclasses import replace
from datetime import datetime
from pathlib import Path

import numpy as np

from comun import files
from comun.i18n.figures import count
from comun.i18n.language import _, ngettext
from comun.ids import from_bytes, requested_at
from comun.ledger_format import ANSWERS, LEDGER, LOGS, MARK, VERSION, Committed, has_check_lines, has_rotated
from experimento.reconciliation.evidence import NO_LINE, LedgerRows, SuiteSnapshot, TrimmedTotals
from experimento.reconciliation.id_columns import IdColumns, Integers
from experimento.reconciliation.log_lines import (
    Bytes,
    LogLines,
    Statuses,
    parse_answers,
    parse_log_lines,
    to_wall_times,
)
from experimento.reconciliation.text_file import (
    FOREIGN_BYTES,
    FOREIGN_LINES,
    Generations,
    TextFile,
    make_foreign_text_error,
)
from experimento.runs.trails import LedgerUnreadable, open_ledger

_MARKS = f"SELECT name, {MARK} FROM files"  # noqa: S608 constants
_GENERATIONS = "SELECT name, generation FROM files ORDER BY name"


def _build_columns_query(version: int) -> str:
    generations = "logs, answers" if version else "0, 0"
    return (
        f"SELECT hops, archived, ifnull(status, 3), ifnull(line, -1), {generations}, ifnull(t2, 0), ifnull(t3, 0), "  # noqa: S608
        "ifnull(t4, 0), ifnull(t5, 0), ifnull(t6, 0) FROM checks ORDER BY id"
    )


def take_snapshot(directory: Path, pending: IdColumns) -> SuiteSnapshot:
    """Take a consistent snapshot. `pending` is the outbox, read beforehand. Raises LedgerUnreadable.

    Each text file is opened before the ledger is read, and then read up to its committed length. A file that disagrees
    with the ledger was rotated meanwhile, copied or edited, so the snapshot is retried until the disagreement
    disappears or stops changing.
    """
    result = _try_snapshot(directory, pending, None)
    while not isinstance(result, SuiteSnapshot):
        result = _try_snapshot(directory, pending, result)
    return result


def _try_snapshot(
    directory: Path, pending: IdColumns, previous_anomalies: list[object] | None
) -> SuiteSnapshot | list[object]:
    """Return a snapshot, or the list of anomalies if it differs from the previous attempt's (`previous_anomalies`)."""
    with ExitStack() as stack:
        logs = TextFile(directory / LOGS, stack)
        answers = TextFile(directory / ANSWERS, stack)
        with open_ledger(directory) as db:
            version = _read_version(db, directory)
            marks = {name: Committed(*mark) for name, *mark in db.execute(_MARKS)}
            anomalies: list[object] = [file.hold_against(marks.get(file.name, Committed())) for file in (logs, answers)]
            if any(anomalies) and anomalies != previous_anomalies:
                return anomalies
            generations = dict(db.execute(_GENERATIONS)) if version else {}
            all_logs, all_answers = (
                Generations(directory, file, db, generations.get(file.name, 0)) for file in (logs, answers)
            )
            rows, row_generations = _read_rows(db, version)
            earlier = db.execute("SELECT generation, id, hops FROM earlier").fetchall() if has_rotated(db) else []
            cut = _read_trimmed_totals(db) if version >= 2 else TrimmedTotals()
            walls, zone_note = _read_time_zone(db) if version >= 2 else (to_wall_times, "")
            plain = db.execute(f"SELECT task_id, line, archived, {'logs' if version else 0} FROM plain").fetchall()  # noqa: S608 constants
        events = _parse_events(all_logs.pieces(), [line for _id, line, *_rest in plain], directory / LOGS)
        statuses = _parse_answer_pieces(all_answers.pieces())
        expected = [
            (task, line)
            for task, line, archived, generation in plain
            if not archived and generation in all_logs.offsets
        ]
        notes = (
            *all_logs.notes,
            *all_answers.notes,
            _describe_set_aside(directory),
            _describe_trimming(cut),
            zone_note,
        )
        evidence = SuiteSnapshot(
            pending=pending,
            rows=_locate_lines(rows, row_generations, earlier, all_logs.offsets, all_answers.offsets),
            plain=expected,
            plain_archived=len(plain) - len(expected),
            answers_written=all_answers.written,
            logs=events if all_logs.offsets else None,
            answers=statuses if all_answers.offsets else None,
            first_answer=0,
            notes=tuple(filter(None, notes)),
            cut=cut,
            walls=walls,
            logs_place=all_logs.place,
            answers_place=all_answers.place,
        )
        # If a file was truncated in place (copytruncate) during the snapshot, its missing lines are not lost, so retry.
        # If the log manager has written to it since, the ledger shows a new generation.
        with open_ledger(directory) as db:
            anomalous = [file.name for file, anomaly in zip((logs, answers), anomalies, strict=True) if anomaly]
            has_moved = version and _has_moved(db, generations, anomalous)
        return ["emptied"] if has_moved or logs.has_shrunk() or answers.has_shrunk() else evidence


def _read_version(db: sqlite3.Connection, directory: Path) -> int:
    """Return the ledger's format version. Raises LedgerUnreadable for a newer one."""
    (version,) = db.execute("PRAGMA user_version").fetchone()
    if version > VERSION:
        raise LedgerUnreadable(
            _(
                "{path}: el libro de registro es de una versión posterior (formato {found}; esta versión admite hasta "
                "el {known}). Actualice la suite.",
                path=directory / LEDGER,
                found=version,
                known=VERSION,
            )
        )
    return int(version)


def _has_moved(db: sqlite3.Connection, generations: dict[str, int], anomalous: list[str]) -> bool:
    """Return whether a generation ended in a way that may have changed the open files.

    The log manager's rotation leaves them intact. But an `anomalous` file may be the next generation, opened while
    that rotation was stalled, which has since gained lines.
    """
    present = dict(db.execute(_GENERATIONS))
    if present.keys() != generations.keys() or not has_rotated(db):
        return present != generations
    if any(present.get(name) != generations.get(name) for name in anomalous):
        return True
    # If even the oldest registered file is newer, this generation's entry was pruned.
    query = "SELECT max(generation = :ended) OR min(generation) > :ended FROM rotated WHERE name = :name"
    return any(
        present[name] != ended and not db.execute(query, {"name": name, "ended": ended}).fetchone()[0]
        for name, ended in generations.items()
    )


def _read_trimmed_totals(db: sqlite3.Connection) -> TrimmedTotals:
    up_to, *counts = db.execute("SELECT up_to, unavailable, available, unanswered FROM cut").fetchone()
    return TrimmedTotals(from_bytes(up_to) if up_to else "", *counts)


def _describe_set_aside(directory: Path) -> str:
    """Return a note on set-aside files with check lines, which a ledger restored from a backup does not know."""
    names = []
    for name in (LOGS, ANSWERS):
        for path in sorted(directory.glob(f"{name}.ajeno-*")):
            with suppress(OSError), files.open_bytes(path, "rb") as file:
                names += [path.name] if has_check_lines(file, name) else []
    if not names:
        return ""
    return _(
        "En {names} hay líneas de consultas que el libro de registro no conoce, y no se comparan. Tras un corte de "
        "luz, se escribieron de nuevo. Si el libro se repuso de una copia, le faltan las consultas posteriores a ella.",
        names=", ".join(names),
    )


def _describe_trimming(cut: TrimmedTotals) -> str:
    if not cut.up_to:
        return ""
    last = f"{datetime.fromtimestamp(requested_at(cut.up_to) / 1e6).astimezone():%Y-%m-%d %H:%M:%S}"
    ends = {"available": cut.available, "unavailable": cut.unavailable, "unanswered": cut.unanswered}
    return ngettext(
        "El libro de registro fue recortado (LEDGER_KEPT): {n} consulta terminada, pedida el {last}, ya no está en él "
        "(disponibles: {available}; no disponibles: {unavailable}; sin respuesta: {unanswered}). Sus líneas están en "
        "archivos rotados y no se comparan; lo demás, todo.",
        "El libro de registro fue recortado (LEDGER_KEPT): {n} consultas terminadas, pedidas hasta el {last}, ya no "
        "están en él (disponibles: {available}; no disponibles: {unavailable}; sin respuesta: {unanswered}). Sus "
        "líneas están en archivos rotados y no se comparan; lo demás, todo.",
        cut.total,
        n=count(cut.total),
        last=last,
        **{name: count(number) for name, number in ends.items()},
    )


def _read_time_zone(db: sqlite3.Connection) -> tuple[Callable[[Integers], Integers], str]:
    """Return the conversion from timestamps to the times in `logs.txt`, and a note if its time zone is not ours.

    Recorded UTC offsets always take precedence: the local zone may match at the recorded instants and differ between
    them.
    """
    zones = db.execute("SELECT since, utc_offset FROM zones ORDER BY since").fetchall()
    if not zones:
        return to_wall_times, ""
    starts, offsets = np.array(zones, np.int64).T * 1_000_000

    is_local_zone = all(time.localtime(since).tm_gmtoff == offset for since, offset in zones)

    def convert_times(times: Integers) -> Integers:
        zone_indexes = np.searchsorted(starts, times, side="right") - 1
        recorded_walls = to_wall_times(times + offsets[np.maximum(zone_indexes, 0)], time.gmtime)
        # Lines before the first recorded offset use the local zone, if all recorded offsets match it.
        return np.where(zone_indexes < 0, to_wall_times(times), recorded_walls) if is_local_zone else recorded_walls

    if is_local_zone:
        return convert_times, ""
    hours = ", ".join(dict.fromkeys(f"UTC{offset / 3600:+g}" for _, offset in zones))
    note = _("logs.txt se escribió con otra hora local que la de aquí ({hours}) y se compara con aquella.", hours=hours)
    return convert_times, note


def _read_rows(db: sqlite3.Connection, version: int) -> tuple[LedgerRows, tuple[Integers, Integers]]:
    """Read the checks table into columns. Also return each row's generation in both text files."""
    ids = IdColumns.from_raw(b"".join(map(operator.itemgetter(0), db.execute("SELECT id FROM checks ORDER BY id"))))
    values = itertools.chain.from_iterable(db.execute(_build_columns_query(version)))
    table = np.fromiter(values, dtype=np.int64, count=11 * len(ids)).reshape(-1, 11)
    hops, archived, status, line, logs, answers, *times = (np.ascontiguousarray(column) for column in table.T)
    return LedgerRows(ids, hops, archived, status, (ids.requested, *times), line), (logs, answers)


def _locate_lines(
    rows: LedgerRows,
    generations: tuple[Integers, Integers],
    earlier: list[tuple[int, bytes, int]],
    logs: dict[int, int],
    answers: dict[int, int],
) -> LedgerRows:
    """Archive the lines of the generations that were not read, and number the answers across those that were.

    `logs` and `answers` are `Generations.offsets`; `earlier` is the ledger's table of that name.
    """
    in_logs, in_answers = generations
    archived = np.where(np.isin(in_logs, list(logs)), rows.archived, rows.hops)
    for generation, group in itertools.groupby(sorted(earlier), operator.itemgetter(0)):
        if generation in logs:
            _generations, ids, hops = zip(*group, strict=True)
            positions = rows.ids.positions(IdColumns.from_raw(b"".join(ids)))
            archived[positions[positions >= 0]] &= ~np.array(hops)[positions >= 0]
    read, offsets = np.array([(-1, 0), *answers.items()], dtype=np.int64).T
    index = np.searchsorted(read, in_answers, side="right") - 1
    line = np.where((read[index] == in_answers) & (rows.line != NO_LINE), rows.line + offsets[index], NO_LINE)
    return replace(rows, archived=archived, line=line)


def _parse_events(pieces: Iterable[Bytes], plain: list[str], path: Path) -> LogLines:
    """Parse `logs.txt`, numbering lines from 0; refuse it if too much is neither a check's line nor in `plain`."""
    parts: list[LogLines] = []
    first = 0
    lines = FOREIGN_LINES + len(plain)
    size = FOREIGN_BYTES + sum(len(line.encode()) for line in plain)
    for data in pieces:
        part = parse_log_lines(data, first)
        parts.append(part)
        first += part.count
        lines -= len(part.others)
        size -= sum(len(text) for _number, text in part.others)
        if lines < 0 or size < 0:
            raise make_foreign_text_error(path)
    return LogLines.join(parts)


def _parse_answer_pieces(pieces: Iterable[Bytes]) -> Statuses:
    return np.concatenate([np.empty(0, dtype=np.int8), *map(parse_answers, pieces)])
