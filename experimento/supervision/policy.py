"""The supervisor's policy as pure functions: restart backoff, crash loops, hang detection and shutdown order."""

from collections.abc import Iterable, Mapping
from itertools import groupby
from typing import NamedTuple

FIRST_PAUSE = 0.2  # backoff in seconds; the first restart is immediate
LONGEST_PAUSE = 5.0
STABLE_SECONDS = 10.0  # seconds of readiness that reset the backoff
CRASH_LOOP = 5  # consecutive crashes with the same cause
LONGEST_REST = 30.0  # maximum backoff in a crash loop, in seconds
GRACEFUL_EXIT_CODES = (0, -15)  # exit codes of a graceful shutdown; SIGTERM is 15 on every platform
# SIGILL, SIGABRT, SIGFPE, SIGSEGV: signals that mean a crash rather than an external kill.
OWN_FAULTS = {-4, -6, -8, -11}
HANG_TIMEOUT = 10.0  # seconds without progress while messages wait
MAX_POLL_GAP = 5.0  # a longer gap between polls, in seconds, means the supervisor was suspended (Ctrl-Z, sleep)


class Restarts(NamedTuple):
    """The recent exit history of a process."""

    recent: int = 0  # exits since it was last ready for STABLE_SECONDS seconds
    row: int = 0  # consecutive crashes with the same cause
    reason: int | None = None  # that cause: the exit code, or None if it never became ready

    def after(self, *, ready: float | None, code: int) -> Restarts:
        """Return the history after one more exit with `code` (negative for a signal).

        `ready` is the number of seconds the process was ready, or None if it never was. An external kill of a ready
        process never counts towards a crash loop, and its graceful exit resets the history.
        """
        if ready is None:
            return Restarts(self.recent + 1, self.row + 1 if self.row and self.reason is None else 1)
        if code in GRACEFUL_EXIT_CODES:
            return Restarts()
        recent = 1 if ready >= STABLE_SECONDS else self.recent + 1
        if ready >= STABLE_SECONDS or (code < 0 and code not in OWN_FAULTS):
            return Restarts(recent)
        return Restarts(recent, self.row + 1 if self.row and self.reason == code else 1, code)

    @property
    def given_up(self) -> bool:
        """Whether the process is in a crash loop. It is still restarted, with a longer maximum backoff."""
        return self.row >= CRASH_LOOP

    @property
    def pause(self) -> float:
        if self.recent < 2:
            return 0.0
        max_pause = LONGEST_REST if self.given_up else LONGEST_PAUSE
        return min(FIRST_PAUSE * 2.0 ** min(self.recent - 2, 16), max_pause)


class StartState(NamedTuple):
    """The facts about a process that `is_hopeless` needs."""

    given_up: bool
    ever_ready: bool


def is_hopeless(group: Iterable[StartState]) -> bool:
    """Return whether every process of a start group is in a crash loop and has never been ready."""
    return all(process.given_up and not process.ever_ready for process in group)


class Progress(NamedTuple):
    """A worker's message count when it last made progress or had an empty queue."""

    pid: int
    done: int  # messages consumed, according to its heartbeat
    since: float  # seconds, any monotonic clock
    seen: float  # time of the last poll

    def hangs(self) -> bool:
        """Return whether the worker has consumed nothing for HANG_TIMEOUT seconds while messages were waiting."""
        return self.seen - self.since >= HANG_TIMEOUT


def observe(last: Progress | None, *, pid: int, done: int | None, waiting: int, now: float) -> Progress:
    """Return a worker's progress after a poll. `done` is None if the worker has no heartbeat."""
    same = last is not None and last.pid == pid
    if done is None:
        done = last.done if last is not None and same else -1
    if last is not None and same and waiting and done == last.done and now - last.seen < MAX_POLL_GAP:
        return last._replace(seen=now)
    return Progress(pid, done, since=now, seen=now)


def order_shutdown(stages: Mapping[str, int]) -> list[list[str]]:
    """Group process names by stage in shutdown order, highest stage first."""
    names = sorted(stages, key=lambda name: -stages[name])
    return [list(group) for _, group in groupby(names, key=lambda name: stages[name])]
