"""What is read of journals, and which of their lines are missing."""

import errno
import os
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from celery_accounting.event import Kind, compose
from celery_accounting.journal import Journal
from experimento.account.collect import AccountQuery, take_account
from experimento.journal.gaps import Gap
from experimento.journal.reader import Journals
from experimento.journal.tasks import Stage, Task


def line(number: int, process: str = "7.a", task: str = "t", kind: str = "published") -> bytes:
    return compose(process, number, 1_000 + number, kind, task, "r", "", "r", "do", "queue")


def journals(folder: Path, *lines: bytes, name: str = "host.1.tsv") -> Journals:
    (folder / name).write_bytes(b"".join(lines))
    found = Journals((folder,))
    found.read()
    return found


def missing(found: Journals) -> list[tuple[int, int]]:
    return [(gap.first, gap.last) for gap in found.gaps()]


@pytest.mark.parametrize(
    ("numbers", "gaps"),
    [
        ((1, 2, 3), []),
        ((1, 3), [(2, 2)]),
        ((4, 5), [(1, 3)]),  # the oldest segment made way
        ((1, 3, 2, 4), []),  # two threads: counted in one order, written in the other
        ((1, 6, 3, 7), [(2, 2), (4, 5)]),
        ((1, 6, 2, 5, 3, 4), []),
    ],
)
def test_each_number_that_does_not_come_is_missing(
    numbers: tuple[int, ...], gaps: list[tuple[int, int]], tmp_path: Path
) -> None:
    assert missing(journals(tmp_path, *map(line, numbers))) == gaps


def test_a_journal_that_ends_within_a_line_is_not_whole_until_the_rest_comes(tmp_path: Path) -> None:
    path = tmp_path / "host.1.tsv"
    path.write_bytes(line(1) + line(2)[:-9])
    found = Journals((tmp_path,))
    found.read()
    (gap,) = found.gaps()
    assert (gap.host, gap.first) == ("host", 0)
    path.write_bytes(line(1) + line(2))
    found.read()
    assert found.gaps() == []


def test_a_copy_of_a_journal_says_nothing_twice(tmp_path: Path) -> None:
    (tmp_path / "monday").mkdir()
    (tmp_path / "monday" / "host.1.tsv").write_bytes(line(1) + line(3))
    found = journals(tmp_path, *map(line, (1, 3, 2, 4)))
    assert (found.events, found.tasks["t"].published, missing(found)) == (4, 4, [])


def test_a_folder_that_cannot_be_read_is_no_empty_one(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    closed, scandir = tmp_path / "closed", os.scandir
    closed.mkdir()

    def refuse(path: str) -> Iterator[os.DirEntry[str]]:  # as the system does to everybody but root
        if path == str(closed):
            raise PermissionError(errno.EACCES, "", path)
        return scandir(path)

    monkeypatch.setattr(os, "scandir", refuse)
    with pytest.raises(PermissionError, match="closed"):
        Journals((tmp_path,)).read()


def test_processes_count_each_for_itself(tmp_path: Path) -> None:
    assert missing(journals(tmp_path, line(1), line(1, "8.b"), line(2), line(3, "8.b"))) == [(2, 2)]


@pytest.mark.parametrize(
    "broken",
    [b"1\t7.a\t2\tnow\n", b"\xff\xfe\x00\n", line(2)[:-20] + b"\n", line(2, kind="melted"), b"2" + line(2)[1:]],
    ids=["cut", "binary", "torn", "unknown kind", "another version"],
)
def test_a_line_that_cannot_be_read_is_counted_and_missing(broken: bytes, tmp_path: Path) -> None:
    found = journals(tmp_path, line(1), broken, line(3))
    assert (found.events, found.unreadable, missing(found)) == (2, 1, [(2, 2)])


def test_reading_goes_on_where_it_stopped_and_waits_for_the_end_of_a_line(tmp_path: Path) -> None:
    found = journals(tmp_path, line(1), line(2)[:30])
    assert found.events == 1
    with (tmp_path / "host.1.tsv").open("ab") as file:
        file.write(line(2)[30:] + line(3))
    (tmp_path / "host.2.tsv").write_bytes(line(4))
    found.read()
    assert (found.events, found.unreadable, missing(found)) == (4, 0, [])
    assert found.size() == 0
    assert found.tasks["t"].published == 4


def test_what_made_way_hides_what_another_host_sent_before_even_if_its_writers_are_gone(tmp_path: Path) -> None:
    assert journals(tmp_path, line(1), name="host.1.tsv").gaps() == []
    found = journals(tmp_path, line(1, "9.b"), line(2, "9.b"), name="worker.10.tsv")
    assert found.gaps() == [Gap("worker", 0, 0, until=1_001, made_way=True)]


def test_the_first_segment_of_one_folder_does_not_stand_for_what_made_way_in_another(tmp_path: Path) -> None:
    (tmp_path / "worker").mkdir()
    (tmp_path / "worker" / "host.10.tsv").write_bytes(line(1, "9.b"))
    assert journals(tmp_path, line(1)).gaps() == [Gap("host", 0, 0, until=1_001, made_way=True)]


def test_reading_goes_on_behind_what_a_disk_has_lost(tmp_path: Path) -> None:
    found = journals(tmp_path, line(1), bytes(10_000_000), b"\n", line(3))
    assert (found.events, missing(found), found.size()) == (2, [(2, 2)], 0)


def test_a_process_that_lives_has_its_task_whatever_its_clock_is_set_to(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    Journal(tmp_path).write(Kind.STARTED, "t", "r", "", "r", "do", "")
    (path,) = tmp_path.iterdir()
    now = time.time()
    monkeypatch.setattr(time, "time", lambda: now + 3_600)
    assert take_account(Journals((tmp_path,)), AccountQuery()).tasks["t"].stage is Stage.RUNNING
    path.write_text(path.read_text().replace(f"{os.getpid()}.", f"{os.getpid()}.1"))  # an earlier one had its number
    assert take_account(Journals((tmp_path,)), AccountQuery()).tasks["t"].stage is Stage.BROKEN_OFF


def test_a_process_of_a_container_with_this_hosts_name_may_live_whatever_number_it_has(tmp_path: Path) -> None:
    Journal(tmp_path).write(Kind.STARTED, "t", "r", "", "r", "do", "")
    (path,) = tmp_path.iterdir()
    ended = path.read_text().replace(f"{os.getpid()}.", "999999999.")
    ours = f"-{Path('/proc/self/ns/pid').stat().st_ino}-"
    for namespace, stage in ((ours, Stage.BROKEN_OFF), ("-1-", Stage.RUNNING), ("-", Stage.BROKEN_OFF)):
        path.write_text(ended.replace(ours, namespace))  # the last as the version before wrote it
        assert take_account(Journals((tmp_path,)), AccountQuery()).tasks["t"].stage is stage


def test_a_host_that_could_not_write_hides_what_was_lost_until_then(tmp_path: Path) -> None:
    found = journals(tmp_path, line(1))
    (tmp_path / "host.incomplete").touch()
    os.utime(tmp_path / "host.incomplete", (100, 100))
    (gap,) = found.gaps()
    assert gap.may_hide(Task(host="host", at=99_000_000))
    assert not gap.may_hide(Task(host="host", at=200_000_000))


def test_another_hosts_clock_may_be_an_hour_off() -> None:
    hour = 3_600_000_000
    gap = Gap("host", 1, 1, until=10 * hour)
    assert not gap.may_hide(Task(host="host", at=11 * hour))
    assert gap.may_hide(Task(host="another", at=11 * hour))
    assert not gap.may_hide(Task(host="another", at=13 * hour))
