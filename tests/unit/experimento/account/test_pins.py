"""Segments stay readable while they are pinned, and a run is not blamed for earlier rotation."""

import os
import tempfile
from math import inf

import psutil
import pytest

from celery_accounting.event import compose
from celery_accounting.segments import Segments
from experimento.account.collect import AccountQuery, take_account
from experimento.account.outcomes import Outcome
from experimento.journal import rotation
from experimento.journal.reader import Journals
from experimento.journal.rotation import get_pins, pin_segments
from experimento.reports import account as render
from tests.support.waiting import wait_until


class Host:
    """Writes one line at a time, and keeps two segments of a few lines."""

    def __init__(self, folder, name):
        self.segments, self.numbers, self.now = Segments(folder, name, kept=2, size=300), {}, 1_700_000_000_000_000

    def write(self, process, kind, task):
        self.numbers[process], self.now = self.numbers.get(process, 0) + 1, self.now + 1_000
        descriptor, _path = self.segments.open_newest()
        os.write(descriptor, compose(process, self.numbers[process], self.now, kind, task, task, "", task, "work", "q"))
        os.close(descriptor)
        self.segments.record_length()


@pytest.fixture
def folders(tmp_path):
    return tmp_path / "api", tmp_path / "worker"


@pytest.fixture
def send(folders):
    """Return a function that runs some requests. The pins see each segment, unless `unseen`."""
    api, worker = Host(folders[0], "api"), Host(folders[1], "worker")

    def run(names, *, child="2.child", unseen=False):
        for name in names:
            api.write("1.api", "published", name)
            for process, kind in (("1.main", "received"), (child, "started"), (child, "finished")):
                worker.write(process, kind, name)
            if not unseen and (active := get_pins(folders)):
                written = {path for folder in folders for path in folder.glob("*.tsv")}
                wait_until(lambda: written <= set(active.paths()), 30, step=0.005)  # noqa: B023
        return names

    return run


@pytest.fixture(params=[inf, 0], ids=["plain", "folded"])
def account(folders, request):
    return lambda accepted: take_account(Journals(folders, folded_from=request.param), AccountQuery(accepted=accepted))


def named(prefix, n=12):
    return [f"{prefix}-{number}" for number in range(n)]


@pytest.mark.parametrize("delay", [0, inf], ids=["archived", "held open"])
def test_segments_that_come_and_go_during_a_run_are_read(folders, send, account, monkeypatch, delay):
    monkeypatch.setattr(rotation, "_LATE_WRITES", delay)
    with pin_segments(folders, for_run=True):
        result = account(send(named("run")))
    assert not (folders[1] / "worker.3.tsv").exists()
    assert (result.count(Outcome.DONE), render.list_notes(result)) == (12, [])


def test_without_pins_rotated_requests_are_unknown_and_the_cause_is_given(send, account):
    result = account(send(named("run")))
    assert result.count(Outcome.INCOMPLETE) == 12
    assert any("lo más antiguo del diario" in note for note in render.list_notes(result))


def test_rotation_before_a_run_hides_nothing_of_it(folders, send, account):
    send(named("long ago", 1), child="3.idle")
    send(named("earlier"))
    with pin_segments(folders, for_run=True):
        result = account([*send(named("run", 4)), *send(named("woken", 1), child="3.idle")])
    assert (result.count(Outcome.DONE), render.list_notes(result)) == (5, [])


def test_rotation_before_a_plain_account_is_still_a_gap(folders, send, account):
    send(named("earlier"))
    with pin_segments(folders):
        assert account(None).is_partial


def test_segments_that_the_pins_missed_are_a_gap(folders, send, account, monkeypatch):
    monkeypatch.setattr(rotation, "_POLL_INTERVAL", 3_600)
    send(named("earlier"))
    with pin_segments(folders, for_run=True):
        result = account(send(named("run"), unseen=True))
    assert result.count(Outcome.INCOMPLETE) == 12
    assert any(gap.made_way for gap in result.gaps)


def test_segments_are_given_up_before_they_fill_the_disk(folders, send, account, monkeypatch):
    monkeypatch.setattr(rotation, "_LATE_WRITES", 0)
    monkeypatch.setattr(rotation, "_RESERVED_SPACE", inf)
    with pin_segments(folders, for_run=True):
        accepted = send(named("run"))
        wait_until(lambda: all(path.exists() for path in get_pins(folders).paths()), 30)
        assert account(accepted).count(Outcome.INCOMPLETE) == 12


def test_pins_leave_no_file_and_no_descriptor(folders, send, tmp_path, monkeypatch):
    (temporary := tmp_path / "temporary").mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(temporary))
    monkeypatch.setattr(rotation, "_LATE_WRITES", 0)
    descriptors = psutil.Process().num_fds()
    with pin_segments(folders):
        send(named("run"))
        assert list(temporary.iterdir()) == []
    assert psutil.Process().num_fds() <= descriptors
    assert {path.suffix for folder in folders for path in folder.iterdir()} == {".tsv", ".length"}


def test_folders_with_equal_file_names_are_all_read(tmp_path):
    api, worker = Host(tmp_path / "api", "same"), Host(tmp_path / "worker", "same")
    api.write("1.api", "published", "order")
    for kind in ("received", "started", "finished"):
        worker.write("2.worker", kind, "order")
    result = take_account(Journals((tmp_path / "api", tmp_path / "worker", tmp_path)), AccountQuery())
    assert (result.count(Outcome.DONE), result.tasks["order"].finished, render.list_notes(result)) == (1, 1, [])
