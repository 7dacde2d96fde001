"""Size-based rotation: every line is written once, and `verify` compares the rotated files that are left."""

import itertools
import random
import signal
import sqlite3
import sys
import threading
from contextlib import closing
from pathlib import Path

import pytest

from comun.errors import FilesUnavailable
from comun.ledger_format import ANSWERS, LEDGER, LOGS, VERSION
from comun.messages import Hop
from experimento.reconciliation import text_file
from experimento.reconciliation.findings import ReconciliationReport
from experimento.reconciliation.verify import reconcile_directory
from experimento.runs.trails import LedgerUnreadable
from log_manager.ledger import Ledger
from tests.support import forks
from tests.support.ledger import FILES, ROOT, START, lines_of, read_lines, receive, statuses_of, told_by
from tests.support.witnesses import World


def rotated(directory: Path, name: str) -> list[Path]:
    return sorted(directory.glob(f"{name}.0*"))


def all_lines(directory: Path, name: str) -> list[str]:
    return [line for path in (*rotated(directory, name), directory / name) for line in read_lines(path)]


def clean(directory: Path, ids: list[str] | None = None) -> ReconciliationReport:
    report = reconcile_directory(directory, list, ids)
    assert report.clean, report.findings
    return report


def write_checks(directory: Path, count: int, **options: int) -> None:
    with closing(Ledger(directory, **options)) as ledger:
        for number in range(count):
            receive(ledger, number)


def test_files_rotate_at_their_size_and_all_lines_are_compared(tmp_path: Path) -> None:
    write_checks(tmp_path, 5, max_size=1_000)  # two checks fill logs.txt
    assert [path.name for path in rotated(tmp_path, LOGS)] == ["logs.txt.000001", "logs.txt.000002"]
    assert rotated(tmp_path, ANSWERS) == []
    assert sorted(all_lines(tmp_path, LOGS)) == lines_of(*range(5))
    report = clean(tmp_path)
    assert (report.archived, report.lines, report.notes) == (0, {LOGS: 25, ANSWERS: 5}, ())


@pytest.mark.parametrize("seed", range(6))
def test_hops_spread_over_kept_and_pruned_files_are_each_accounted_for(tmp_path: Path, seed: int) -> None:
    rng = random.Random(seed)
    messages = [(hop, number) for number in range(12) for hop in Hop if hop <= Hop.RECEIVED] * 2
    rng.shuffle(messages)
    kept = seed % 3 * 4
    writers = [Ledger(tmp_path, max_size=30 + seed * 100, kept=kept) for _ in range(2)]
    for hop, number in messages:
        rng.choice(writers).record(hop, [told_by(hop, number)])
    for writer in writers:
        writer.close()
    report = clean(tmp_path)
    assert report.lines == {name: len(all_lines(tmp_path, name)) for name in FILES}
    assert report.archived + sum(report.lines.values()) == 12 * 6
    assert len(rotated(tmp_path, LOGS)) == kept if kept else report.archived == 0
    for path in rotated(tmp_path, LOGS)[:3]:
        text = path.read_text()
        if text.count("\n") > 1:
            path.write_text(text.partition("\n")[2])
            assert sum(reconcile_directory(tmp_path, list).counts.values()) == 1
            path.write_text(text)


@pytest.mark.parametrize("name", FILES)
def test_a_finding_names_its_rotated_file_and_line(tmp_path: Path, name: str) -> None:
    write_checks(tmp_path, 4, max_size=1)
    path = tmp_path / f"{name}.000002"
    count = len(read_lines(path))
    path.write_bytes((path.read_text() + "una nota\n").replace("\n", "\r\n").encode("utf-16"))
    (finding,) = reconcile_directory(tmp_path, list).findings
    assert f"{count + 1} ({path.name})" in finding.detail


def test_a_rotated_file_that_somebody_deleted_is_archived(tmp_path: Path) -> None:
    write_checks(tmp_path, 4, max_size=1)
    for name in FILES:
        (tmp_path / f"{name}.000002").unlink()
    assert clean(tmp_path).archived == 6
    assert clean(tmp_path, [told_by(Hop.REQUESTED, 1).id]).accepted == 1


def test_files_of_others_are_neither_overwritten_nor_pruned(tmp_path: Path) -> None:
    theirs = [tmp_path / "logs.txt.1", tmp_path / "logs.txt.000007"]
    for path in theirs:
        path.write_text("ajeno\n")
    write_checks(tmp_path, 4, max_size=1, kept=1)
    assert [path.read_text() for path in theirs] == ["ajeno\n"] * 2
    assert [path.name for path in rotated(tmp_path, LOGS)] == ["logs.txt.000007", "logs.txt.000010"]


_KILLED_IN_ROTATION = """
import os, signal, sys
from pathlib import Path
from log_manager.ledger import Ledger
from log_manager.rotation import Rotation
from tests.support.ledger import receive

step, when = sys.argv[2:]
original = getattr(Rotation, step)

def die(rotation, db, name, generation, *rest):
    if when == "after":
        original(rotation, db, name, generation, *rest)
    if step != "prune" or generation == 3:
        os.kill(os.getpid(), signal.SIGKILL)

setattr(Rotation, step, die)
receive(Ledger(Path(sys.argv[1]), max_size=1, kept=2), 3)
"""


@pytest.mark.parametrize("moment", ["register after", "rename before", "rename after", "prune before", "prune after"])
def test_a_kill_during_a_rotation_neither_loses_nor_repeats(tmp_path: Path, moment: str) -> None:
    write_checks(tmp_path, 3, max_size=1, kept=2)
    argv = [sys.executable, "-c", _KILLED_IN_ROTATION, str(tmp_path), *moment.split()]
    assert forks.run(argv, cwd=ROOT).returncode == -signal.SIGKILL
    assert clean(tmp_path).archived == (5 if moment == "prune after" else 0)
    with closing(Ledger(tmp_path, max_size=1, kept=2)) as ledger:
        receive(ledger, 2, 3)
    assert sorted(all_lines(tmp_path, LOGS)) == lines_of(1, 2, 3)
    assert all_lines(tmp_path, ANSWERS) == statuses_of(1, 2, 3)
    assert clean(tmp_path).archived == 6


def resume_rotation(folder: str) -> None:
    with closing(Ledger(Path(folder), max_size=1, kept=2)) as ledger:
        receive(ledger, 3)


def test_verify_is_clean_if_a_stalled_rotation_resumes_while_it_reads(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_checks(tmp_path, 3, max_size=1, kept=2)
    forks.run([sys.executable, "-c", _KILLED_IN_ROTATION, str(tmp_path), "prune", "before"], cwd=ROOT)
    has_checks, attempts = text_file.has_checks, itertools.count(1)

    def resume_in_second_attempt(*arguments):
        if next(attempts) == 2:  # in its own process, since SQLite would share this one's read-only index
            program = f"import {__name__} as test; test.resume_rotation({str(tmp_path)!r})"
            assert forks.run([sys.executable, "-c", program], cwd=ROOT).returncode == 0
        return has_checks(*arguments)

    monkeypatch.setattr(text_file, "has_checks", resume_in_second_attempt)
    assert clean(tmp_path).checks == 4


def test_a_reader_that_blocks_the_rename_only_postpones_the_rotation(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def sharing_violation(path: Path, _target: Path) -> None:
        raise PermissionError(13, "being used by another process", str(path))

    with closing(Ledger(tmp_path, max_size=500)) as ledger:
        receive(ledger, 0)
        with monkeypatch.context() as patch:
            patch.setattr(Path, "rename", sharing_violation)
            receive(ledger, 1)
            receive(ledger, 2)
        assert caplog.text.count("postponed=rotation") == 1
        assert clean(tmp_path).lines[LOGS] == 15
        receive(ledger, 3)
    assert sorted(read_lines(tmp_path / "logs.txt.000001")) == lines_of(0, 1, 2)
    assert clean(tmp_path).lines[LOGS] == 20


def test_rotated_files_are_archived_once_their_checks_are_cut(tmp_path: Path) -> None:
    with closing(Ledger(tmp_path, lambda _ids: (), max_size=1)) as ledger:
        for number in range(0, 8, 2):
            receive(ledger, number, number + 1)
        ledger.cut(START + 2_500)  # the first file and half of the second
    report = clean(tmp_path)
    assert (report.cut, report.archived, report.lines) == (3, 6, {LOGS: 20, ANSWERS: 4})


def test_verify_is_clean_while_files_rotate_and_are_pruned(tmp_path: Path) -> None:
    stop = threading.Event()

    def write() -> None:
        with closing(Ledger(tmp_path, max_size=200, kept=3)) as ledger:
            for number in range(1, 100_000):
                receive(ledger, number)
                if stop.wait(0.002):
                    return

    write_checks(tmp_path, 1)
    thread = threading.Thread(target=write)
    thread.start()
    try:
        while clean(tmp_path).checks < 100:
            assert thread.is_alive()
    finally:
        stop.set()
        thread.join()


def test_a_ledger_of_format_0_is_rotated_and_stays_whole(tmp_path: Path) -> None:
    world = World(1, 60)
    world.write(tmp_path)
    before = reconcile_directory(tmp_path, lambda: world.outbox)
    write_checks(tmp_path, 2, max_size=1)
    after = reconcile_directory(tmp_path, lambda: world.outbox)
    assert after.clean, after.findings
    assert (after.checks, after.archived) == (before.checks + 2, before.archived)


def test_a_newer_format_is_refused_by_name(tmp_path: Path) -> None:
    with closing(sqlite3.connect(tmp_path / LEDGER)) as db:
        db.execute("PRAGMA user_version = 99")
    message = f"{LEDGER}: .*formato 99.*hasta el {VERSION}"
    with pytest.raises(LedgerUnreadable, match=message):
        reconcile_directory(tmp_path, list)
    with pytest.raises(FilesUnavailable, match=message):
        receive(Ledger(tmp_path), 1)
