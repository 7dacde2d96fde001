"""Every long wait of a probe is announced with its limit, and ends whatever the application does."""

import random
from itertools import count, pairwise
from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest

from celery_accounting.event import REQUEUED, Event, Kind, compose
from celery_proof.proof.model.evidence import Crash
from celery_proof.proof.model.points import CrashPoint
from celery_proof.proof.model.steps import CrashStep
from celery_proof.proof.observe import effects, probe, request_log
from celery_proof.proof.observe import follower as following
from celery_proof.proof.observe.follower import Follower
from celery_proof.tests.support.trials import TASK, call, make_trial
from comun.config.settings import Settings
from experimento.causes.trials import Trial
from experimento.system.reading import read_system

DEADLINE, LONGEST = 30, 600


class Clock:
    """A clock on which each poll takes a second."""

    now = 1_000.0

    def monotonic(self):
        return self.now

    time = monotonic

    def sleep(self, _seconds):
        self.now += 1


@pytest.fixture
def clock(monkeypatch):
    clock = Clock()
    for module in (effects, following, probe, request_log):
        monkeypatch.setattr(module, "time", clock)
    return clock


@pytest.fixture
def limits():
    """The seconds of each announcement."""
    return []


@pytest.fixture
def reminders():
    """The time of each line that says that a wait goes on."""
    return []


@pytest.fixture
def follower(tmp_path, clock, limits, reminders):
    """A follower that sends nothing, so that its broker's address is never used."""
    (tmp_path / "journal").mkdir()
    file = tmp_path / "shop.toml"
    file.write_text(
        f'name = "shop"\n[app]\nbroker = "redis://broker.test"\njournals = "journal"\nlongest = "{LONGEST}s"\n'
        f'[put]\ntask = "{TASK}"\n[require]\ndeadline = "{DEADLINE}s"\n'
    )

    def note_wait(_tasks, limit, *, is_reminder=False):
        if is_reminder:
            reminders.append(clock.now)
        else:
            limits.append(limit)

    return Follower(read_system(file, {}.get), Settings.load(), on_wait=note_wait)


def test_each_long_wait_of_one_request_is_announced_once(follower, limits):
    with follower.make_observer() as observer:
        for seconds in (30, 5, 20):
            observer.follow(seconds)
    assert limits == [30, 20]


def test_a_fixed_wait_is_announced_although_tasks_keep_running(follower, limits, monkeypatch):
    monkeypatch.setattr(probe.Probe, "silence", 0.0)
    with follower.make_observer() as observer:
        observer.follow(60)
    assert limits == [60]


@pytest.mark.parametrize(
    ("kinds", "killed_worker", "has_ended", "seconds", "announced"),
    [
        ([Kind.RECEIVED, Kind.STARTED], "worker", True, 1, []),  # it died beside the crashed task
        ([Kind.RECEIVED, Kind.STARTED], "another", False, LONGEST, [LONGEST]),  # it still runs
        ([Kind.RECEIVED], "another", False, DEADLINE, [LONGEST]),  # it never starts
    ],
)
def test_a_sweepers_copy_is_awaited_only_while_it_can_end(
    *, follower, clock, limits, monkeypatch, kinds, killed_worker, has_ended, seconds, announced
):
    times = map(str, count(1))
    events = [Event("1", "worker", "1", next(times), kind, "copy", "", "", "", TASK, "") for kind in kinds]
    monkeypatch.setattr(probe.Probe, "new_events", events)
    _evidence, usual = make_trial([call("mail", "smtp")], [])
    point = CrashPoint(TASK, CrashStep.EFFECT, Trial.WORKER_KILL)
    crash = Crash(point, "own", SimpleNamespace(process=killed_worker), time=10)
    watcher = effects.EffectWatcher(follower.system, usual, MagicMock())
    began = clock.now

    with follower.make_observer() as observer:
        assert watcher.wait_for_tasks(observer, crash) is has_ended

    assert clock.now - began == pytest.approx(seconds, abs=1)
    assert limits == announced


NORMAL = 20  # seconds of a request without a fault
LIMIT = 3 * NORMAL + LONGEST
RUN = [(Kind.RECEIVED, ""), (Kind.STARTED, "1")]


def hand_back(_turn):
    return [(kind, "own", TASK, detail) for kind, detail in [*RUN, (Kind.REJECTED, REQUEUED)]]


def retry_and_hand_back(turn):
    first_run = [(kind, "own", TASK, detail) for kind, detail in [*RUN, (Kind.RETRIED, "OperationalError")]]
    return hand_back(turn) if turn else first_run


def kill_own_process(_turn):
    return [(kind, "own", TASK, detail) for kind, detail in RUN]


def publish_itself(turn):
    events = [(Kind.PUBLISHED, ""), *RUN, (Kind.FINISHED, "")]
    return [(kind, f"copy{turn}", TASK, detail) for kind, detail in events]


def run_new_tasks(turn):
    """No name and no id ever comes twice, so this is no loop."""
    return [(kind, f"step{turn}", f"step{turn}", detail) for kind, detail in [*RUN, (Kind.FINISHED, "")]]


def hang(turn):
    return [] if turn else kill_own_process(turn)


@pytest.fixture
def follow_application(follower, clock, tmp_path, monkeypatch):
    """Return a function that follows an application until a condition holds. It has one turn every `pause` seconds."""
    monkeypatch.setattr(probe.Probe, "list_dead_processes", lambda _probe: set())
    numbers = count(1)
    began = clock.now

    def follow(make_turn, pause, condition=lambda: False, hurried_retries=0):
        def has_ended():
            turn, phase = divmod(round(clock.now - began), pause)
            with (tmp_path / "journal" / "host.1.tsv").open("ab") as journal:
                for kind, task, name, detail in () if phase else make_turn(turn):
                    number = next(numbers)
                    journal.write(compose("worker", number, number, kind, task, "own", "", "own", name, detail))
            return condition()

        (tmp_path / "journal" / "host.1.tsv").touch()
        with follower.make_observer() as request:
            request.mark_response("own")
            request.hurried_retries = hurried_retries
            request.operations_before_fault = 0 if hurried_retries else None
            return request, request.wait(has_ended)

    return follow


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize(
    ("make_turn", "is_looping", "is_overdue"),
    [
        (hand_back, True, False),
        (kill_own_process, True, False),
        (publish_itself, True, False),
        (run_new_tasks, False, True),
        (hang, False, False),  # its silence ends the wait
    ],
)
def test_every_application_is_left_within_the_limit_with_a_line_each_minute(
    *, follower, follow_application, clock, reminders, make_turn, is_looping, is_overdue, seed
):
    follower.time_limits.note_request(NORMAL)
    _evidence, follower.time_limits.usual = make_trial([call("mail", "smtp")], [])
    began = clock.now

    request, has_ended = follow_application(make_turn, pause=random.Random(seed).randint(5, DEADLINE - 5))
    if is_looping or is_overdue:
        request.wait(lambda: False)  # no later wait gets the time again

    assert (has_ended, request.is_looping, request.is_overdue) == (False, is_looping, is_overdue)
    assert clock.now - began <= (DEADLINE + 3 * NORMAL if is_looping else LIMIT) + 1
    assert all(later - earlier <= 61 for earlier, later in pairwise([began, *reminders, clock.now]))


@pytest.mark.parametrize(("is_new_trial", "seconds"), [(False, 3 * NORMAL + DEADLINE), (True, LONGEST)])
def test_the_requests_of_one_trial_share_its_limit(
    *, follower, follow_application, clock, limits, is_new_trial, seconds
):
    follower.time_limits.note_request(NORMAL)
    follow_application(hang, pause=1)
    if is_new_trial:
        follower.time_limits.begin_trial()
    began = clock.now

    follow_application(lambda _turn: [] if clock.now > began else hang(0), pause=1)

    assert clock.now - began == pytest.approx(seconds, abs=2)
    assert limits == pytest.approx([LONGEST, seconds], abs=2)


def test_a_loop_that_follows_a_hurried_retry_is_noticed_too(follower, follow_application, clock):
    follower.time_limits.note_request(NORMAL)
    _evidence, follower.time_limits.usual = make_trial([call("mail", "smtp")], [])
    began = clock.now

    request, _has_ended = follow_application(retry_and_hand_back, pause=1, hurried_retries=1)

    assert request.is_looping
    assert clock.now - began <= DEADLINE + 4 * NORMAL + 1


@pytest.mark.parametrize("normal", [0, 2 * LONGEST], ids=["first request", "trial"])
def test_a_slow_chain_of_tasks_is_followed_to_its_end(follower, follow_application, clock, normal):
    follower.time_limits.note_request(normal)
    end = clock.now + 2 * LONGEST

    _request, has_ended = follow_application(run_new_tasks, DEADLINE - 5, lambda: clock.now > end)

    assert has_ended


def test_the_wait_for_a_claim_prints_a_line_each_minute(follower, limits, reminders):
    follower.wait_for_claim(150)
    assert (limits, len(reminders)) == ([150], 2)
