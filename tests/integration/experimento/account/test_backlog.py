"""A backlog that outlasts the usual wait is waited for while the evidence gains this run's work.

The timer's clock is simulated: each poll takes five of its seconds, in which the system does one job.
"""

import sqlite3
from contextlib import closing

import pytest
from rich.console import Console

from comun.clock import Clock
from comun.config.settings import Settings
from experimento.account import collect
from experimento.account.outcomes import Account, Ending, Outcome
from experimento.journal.reader import Journals
from experimento.journal.tasks import Stage, Task
from experimento.runs.records import Record, RequestOutcome
from experimento.runs.settling import SettleLimits, SettleTimer
from experimento.system.evidence import application, delivery
from experimento.system.evidence.interface import make_witness_watch
from experimento.system.reading import read_system
from tests.support.evidence import write_experiment
from tests.support.waiting import wait_until

IDS = [f"job-{letter}" for letter in "abcdef"]
USUAL = 15  # seconds: three jobs


class Backlog:
    """A clock that advances only when the test says so, and the timer that reads it."""

    def __init__(self):
        self.jobs_done = 0
        self.timer = SettleTimer(SettleLimits(USUAL, 600), lambda: self.seconds)

    @property
    def seconds(self):
        return 5 * self.jobs_done

    def work(self):
        self.jobs_done += 1
        return self.jobs_done


@pytest.fixture
def backlog(monkeypatch):
    monkeypatch.setattr(collect, "_POLL_INTERVAL", 0)
    monkeypatch.setattr(application, "_POLL_INTERVAL", 0)
    monkeypatch.setattr(delivery, "_PERIOD", 0)
    return Backlog()


def wait_for_lines(backlog, folder, witness, lines):
    """Wait for the witness, which gains one of the `lines` at each poll. Return the pending requests at the last."""
    log = folder / "done.txt"
    log.touch()
    system = read_system(write_experiment(folder, f"[[witness]]\n{witness}"), {}.get)
    pending_counts = []
    with closing(make_witness_watch(system, (), Clock().now)) as watch:
        watch.start()
        for name in IDS:
            watch.add_record(Record(name, Clock().now(), None, None, RequestOutcome.ACCEPTED, 200))
        (poller,) = watch._pollers

        def write_line(pending):
            pending_counts.append(pending)
            written = lines[: backlog.work()]
            with log.open("a") as file:
                file.writelines(f"{line}\n" for line in written[backlog.jobs_done - 1 :])
            wait_until(lambda: poller.effects_seen == sum(line in IDS for line in written), timeout=30)

        watch.wait_for_work(backlog.timer, write_line, bool)
        return poller.sightings.pending.keys()


@pytest.mark.parametrize(
    ("witness", "lines"),
    [
        ("file = 'done.txt'", IDS),
        ("command = 'cat done.txt'", IDS),
        ("file = 'done.txt'\ntimes = 2", IDS * 2),  # no request ends until all have their first effect
    ],
)
def test_a_witness_is_read_for_as_long_as_it_gains_effects(witness, lines, backlog, tmp_path):
    assert not wait_for_lines(backlog, tmp_path, witness, lines)
    assert backlog.seconds > USUAL


def test_the_entries_of_other_clients_are_no_gain(backlog, tmp_path):
    lines = [f"other-{number}" for number in range(100)]
    assert wait_for_lines(backlog, tmp_path, "file = 'done.txt'", lines) == set(IDS)
    assert backlog.seconds == USUAL


def account_for(backlog, monkeypatch, take_account):
    monkeypatch.setattr(collect, "take_account", lambda *_arguments: take_account(backlog.work()))
    return collect.wait_for_account(Journals(()), collect.AccountQuery(), timer=backlog.timer)


@pytest.mark.parametrize(
    "unfinished",
    [
        Ending(Outcome.UNDER_WAY, Stage.QUEUED, "task"),
        Ending(Outcome.LOST, Stage.FINISHED, "task"),  # its witness lags behind the journals
        Ending(Outcome.LOST),  # no source has it yet
    ],
)
def test_the_account_is_taken_again_for_as_long_as_requests_end(unfinished, backlog, monkeypatch):
    def take_account(done):
        return Account(dict.fromkeys(IDS, unfinished) | dict.fromkeys(IDS[:done], Ending(Outcome.DONE)), {}, 0)

    assert account_for(backlog, monkeypatch, take_account).count(Outcome.DONE) == len(IDS)


@pytest.mark.parametrize(("owner", "expected"), [(IDS[0], Outcome.DONE), ("other", Outcome.UNDER_WAY)])
def test_finished_tasks_are_a_gain_if_their_request_is_of_this_run(owner, expected, backlog, monkeypatch):
    def take_account(done):
        tasks = {f"step-{number}": Task(request=owner, finished=1) for number in range(done)}
        return Account({IDS[0]: Ending(Outcome.DONE if done > 10 else Outcome.UNDER_WAY)}, tasks, 0)

    assert account_for(backlog, monkeypatch, take_account).endings[IDS[0]].fate is expected


def test_ids_are_translated_for_as_long_as_their_rows_appear(backlog, tmp_path):
    query = "known_as = { sql = 'SELECT * FROM names', database = 'sqlite:///names' }"
    system = read_system(write_experiment(tmp_path, f"[request]\n{query}"), {}.get)
    evidence = application.ApplicationEvidence(system, Settings())
    with closing(sqlite3.connect(tmp_path / "names", isolation_level=None)) as database:
        database.execute("CREATE TABLE names (own, theirs)")

        def write_row(_pending):
            database.execute("INSERT INTO names VALUES (?, 'task')", [IDS[backlog.work() - 1]])

        assert evidence._wait_for_names(IDS, backlog.timer, bool, write_row) == dict.fromkeys(IDS, "task")


@pytest.mark.parametrize(("ending", "seconds"), [(10, 50), (0, USUAL + 5)])
def test_the_checks_of_the_suite_are_waited_for_as_long_as_they_end(ending, seconds, backlog):
    def count_in_flight():
        return 10 - min(ending, backlog.work())

    delivery.wait_for_checks(count_in_flight, 10, timer=backlog.timer, console=Console(quiet=True), watch=None)
    assert backlog.seconds == seconds
