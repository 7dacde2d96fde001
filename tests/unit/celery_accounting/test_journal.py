"""The journal of Celery's events: what is written can be read, and what cannot be written is missing visibly."""

import errno
import logging
import os
import random
import shutil
import subprocess
import sys
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path
from threading import Thread

import pytest

from celery_accounting.event import Event, Kind, parse
from celery_accounting.journal import LOOKED_AFTER, Journal
from comun.brokers.health import PROBE_ID_PREFIX

SAID = ("task", "request", "parent", "root", "shop.pack", "")
MANY = 3 * LOOKED_AFTER


def write(journal: Journal, events: int = 1) -> None:
    for _ in range(events):
        journal.write(Kind.STARTED, *SAID)


def read(folder: Path) -> list[Event]:
    lines = [line for path in folder.glob("*.tsv") for line in path.read_bytes().decode().split("\n")]
    return [parse(line) for line in lines if line]


def numbers(found: list[Event]) -> dict[str, list[int]]:
    by_process = defaultdict(list)
    for event in found:
        by_process[event.process].append(int(event.number))
    return {process: sorted(each) for process, each in by_process.items()}


def only(found: list[Event]) -> list[int]:
    (of_process,) = numbers(found).values()
    return of_process


def test_an_event_is_read_as_it_was_written(tmp_path: Path) -> None:
    write(Journal(tmp_path))
    (event,) = read(tmp_path)
    assert event[4:] == ("started", *SAID)
    assert event.number == "1"
    assert event.process.startswith(f"{os.getpid()}.")


@pytest.mark.parametrize(
    ("text", "stands"),
    [
        ("a\tb\nc\r\0d", "a b c  d"),
        ("\u2028\x85\x1b[31m", "   [31m"),  # what str.splitlines, or a terminal, would heed
        ("\ud800", " "),  # no UTF-8 has it
        ("ñ€🙂", "ñ€🙂"),
        ("x" * 5_000, "x" * 1_000),
        (7, "7"),  # an id from who publishes without Celery
    ],
)
def test_no_text_breaks_a_line(text: str, stands: str, tmp_path: Path) -> None:
    journal = Journal(tmp_path)
    journal.write(Kind.FAILED, text, text, text, text, text, text)
    write(journal)
    assert [event[5:] for event in read(tmp_path)] == [(stands,) * 6, SAID]


def test_what_is_made_is_for_its_user_alone(tmp_path: Path) -> None:
    write(Journal(tmp_path / "a" / "journal"))
    (file,) = (tmp_path / "a" / "journal").iterdir()
    assert oct(file.parent.stat().st_mode)[-3:] == "700"
    assert oct(file.stat().st_mode)[-3:] == "600"


def test_threads_and_forked_children_share_it(tmp_path: Path) -> None:
    """In a process of its own: pytest's has threads that a child would miss."""
    code = f"""
import os, threading
from pathlib import Path
from celery_accounting.journal import Journal
journal = Journal(Path({str(tmp_path)!r}))
def write():
    for _ in range(500):
        journal.write("started", {", ".join(map(repr, SAID))})
write()
children = [os.fork() for _ in range(2)]  # four processes
threads = [threading.Thread(target=write) for _ in range(4)]
for each in threads: each.start()
for each in threads: each.join()
for child in children:
    if child: os.waitpid(child, 0)
"""
    subprocess.run([sys.executable, "-c", code], check=True, timeout=100)
    found = numbers(read(tmp_path))
    assert sorted(map(len, found.values())) == [2_000, 2_000, 2_000, 2_500]
    assert all(each == list(range(1, len(each) + 1)) for each in found.values())
    assert len(list(tmp_path.iterdir())) == 1


def test_several_processes_go_on_to_the_next_segment_together(tmp_path: Path) -> None:
    code = f"""
from pathlib import Path
from celery_accounting.journal import Journal
journal = Journal(Path({str(tmp_path)!r}), segments=1_000, segment_size=100_000)
for _ in range(5_000):
    journal.write("started", {", ".join(map(repr, SAID))})
"""
    writers = [subprocess.Popen([sys.executable, "-c", code]) for _ in range(3)]
    assert [writer.wait(100) for writer in writers] == [0, 0, 0]
    assert list(numbers(read(tmp_path)).values()) == [list(range(1, 5_001))] * 3
    assert max(path.stat().st_size for path in tmp_path.iterdir()) < 100_000 + 3 * LOOKED_AFTER * 100  # bytes of a line


def test_the_oldest_segments_go(tmp_path: Path) -> None:
    write(Journal(tmp_path, segments=3, segment_size=1_000), 10 * LOOKED_AFTER)
    found = only(read(tmp_path))
    assert found == list(range(found[0], 10 * LOOKED_AFTER + 1))
    assert found[0] > 6 * LOOKED_AFTER
    assert len(list(tmp_path.iterdir())) == 3


def full(after: int, failing: int) -> Callable[[int, bytes], int]:
    """Make an `os.write` for a disk that fills up after some writes: one is cut, the next ones fail."""
    write_really, calls = os.write, iter(range(1_000_000))

    def write_or_fail(descriptor: int, data: bytes) -> int:
        call = next(calls) - after
        if call == 0:
            return write_really(descriptor, data[:20])
        if 0 < call <= failing:
            raise OSError(errno.ENOSPC, "No space left on device")
        return write_really(descriptor, data)

    return write_or_fail


def test_a_full_disk_leaves_a_gap_and_one_warning(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    journal = Journal(tmp_path)
    monkeypatch.setattr(os, "write", full(after=5, failing=10))
    write(journal, 20)
    (segment,) = tmp_path.glob("*.tsv")
    whole = [line for line in segment.read_text().splitlines() if line.count("\t") == 10]
    assert [int(parse(line).number) for line in whole] == [*range(1, 6), *range(17, 21)]
    assert [record.levelno for record in caplog.records] == [logging.WARNING]
    assert "No space left on device" in caplog.text
    assert len(list(tmp_path.glob("*.incomplete"))) == 1


def test_it_goes_on_in_a_new_folder_after_the_old_one_was_removed(tmp_path: Path) -> None:
    journal = Journal(tmp_path / "journal")
    write(journal)
    shutil.rmtree(tmp_path / "journal")
    write(journal, MANY)
    found = only(read(tmp_path / "journal"))
    assert found == list(range(found[0], MANY + 2))
    assert found[0] <= LOOKED_AFTER


def a_file(folder: Path) -> None:
    folder.write_text("of somebody else")


def a_link(folder: Path) -> None:
    write(Journal(folder))
    (segment,) = folder.iterdir()
    segment.unlink()
    segment.symlink_to(folder.parent / "target")


def a_fifo(folder: Path) -> None:
    write(Journal(folder))
    (segment,) = folder.iterdir()
    segment.unlink()
    os.mkfifo(segment)


@pytest.mark.parametrize("in_the_way", [a_file, a_link, a_fifo])
def test_what_stands_in_its_way_is_left_alone_and_harms_nobody(
    in_the_way: Callable[[Path], None], tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    in_the_way(tmp_path / "journal")
    write(Journal(tmp_path / "journal"), MANY)
    assert len(caplog.records) == 1
    assert not (tmp_path / "target").exists()


def test_threads_of_one_process_use_each_number_once(tmp_path: Path) -> None:
    journal = Journal(tmp_path, segments=1_000, segment_size=20_000)
    threads = [Thread(target=write, args=(journal, 2_000)) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert only(read(tmp_path)) == list(range(1, 8_001))


def test_a_probe_of_a_queue_target_leaves_neither_a_line_nor_a_gap(tmp_path):
    journal = Journal(tmp_path, segments=2, segment_size=10_000)
    write(journal)
    journal.write(Kind.STARTED, f"{PROBE_ID_PREFIX}000012345678", *SAID[1:])
    write(journal)
    assert only(read(tmp_path)) == [1, 2]


def test_an_unfinished_run_is_found_across_blocks_and_segments(tmp_path):
    journal = Journal(tmp_path, segment_size=1_500_000)
    rng = random.Random(1)
    is_unfinished = {"never-started": False}
    for number in range(8_000):
        task = f"task-{number // 200}-{rng.randrange(2)}"
        kind = rng.choice([Kind.STARTED, Kind.FINISHED])
        journal.write(kind, task, "never-started", "", "", "shop.pack", "x" * rng.randrange(900))
        is_unfinished[task] = kind is Kind.STARTED
    assert len(list(tmp_path.glob("*.tsv"))) > 1
    assert {task: journal.has_unfinished_run(task) for task in is_unfinished} == is_unfinished
