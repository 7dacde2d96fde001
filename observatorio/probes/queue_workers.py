"""Follow the workers of a watched queue from survey to survey, and find a stalled one among healthy ones."""

import os
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from math import inf
from weakref import WeakValueDictionary

from comun.brokers.address import BrokerAddress
from comun.brokers.health import Survey, WorkerStatus, list_resting
from comun.brokers.survey import take_survey
from comun.errors import SuiteError

STRIKES = 3  # consecutive offers of work that a worker with room must ignore
_ASKING_PAUSE = 600.0  # seconds between questions to workers that ignore them; one that refuses JSON logs each
_MOST_SWEPT = 50  # workers; a sweep of more would not fit into a check


class Surveyor:
    """Surveys one broker in the background, for all its targets. Thread-safe; times are monotonic seconds."""

    def __init__(self, address: BrokerAddress) -> None:
        self.latest: tuple[Survey, ...] = ()  # at most two, the older first
        self._address = address
        self._tried_at = -inf
        self._asked_at = -inf
        self._lock = threading.Lock()

    def request(self, after: float, count: int = 1) -> None:
        """Take `count` surveys, unless one is under way or has started since `after`."""
        if self._tried_at < after and self._lock.acquire(blocking=False):
            self._tried_at = time.monotonic()
            try:
                threading.Thread(target=self._survey, args=(count,), name="survey", daemon=True).start()
            except RuntimeError:
                self._lock.release()
                raise

    def await_first(self, timeout: float) -> None:
        """Take the first survey if nobody has tried yet, and wait up to `timeout` seconds for it."""
        if self._tried_at == -inf:
            self.request(time.monotonic())
        if not self.latest and self._lock.acquire(timeout=max(0.0, self._tried_at + timeout - time.monotonic())):
            self._lock.release()

    def _survey(self, count: int) -> None:
        try:
            with suppress(SuiteError):  # the checks report a broker that is away
                for _number in range(count):
                    previous = self.latest[-1] if self.latest else None
                    if should_ask := not self._is_ignored() or time.monotonic() - self._asked_at > _ASKING_PAUSE:
                        self._asked_at = time.monotonic()
                    survey = take_survey(self._address, previous=previous, use_remote_control=should_ask)
                    self.latest = (*self.latest[-1:], survey)
        finally:
            self._lock.release()

    def _is_ignored(self) -> bool:
        """Return whether the same workers sent heartbeats in both surveys, and none answered."""
        names = [{worker.name for worker in survey.workers if not worker.has_answered} for survey in self.latest]
        return len(names) == 2 and bool(names[0]) and names[0] == names[1]


_surveyors: WeakValueDictionary[str, Surveyor] = WeakValueDictionary()


def get_surveyor(address: BrokerAddress) -> Surveyor:
    """Return this process's surveyor of a broker."""
    return _surveyors.setdefault(repr((os.getpid(), address.url, address.options, address.tls)), Surveyor(address))


class WorkerRoster:
    """The consumers of one queue.

    A worker can stall in two ways. It falls silent and stays connected: then it is `missing`. Or it answers and takes
    no message: then it gets a strike each time that it had room while work was on offer.
    """

    def __init__(self, queue: str) -> None:
        self.is_missing_connected = False
        self.was_named = False  # whether a consumer has ever answered remote control
        self._queue = queue
        self._survey: Survey | None = None
        self._present: list[WorkerStatus] = []
        self._missing: dict[str, tuple[WorkerStatus, float]] = {}  # name → its last status, and when it was missed
        self._unnamed = 0  # connections that belonged to no surveyed worker while none was missing
        self._last_unnamed = 0  # the same, by the latest survey alone
        self._suspects: list[WorkerStatus] = []
        self._offer: tuple[Survey, float] | None = None  # the survey before work was offered, and the offer's end
        self._strikes: dict[str, int] = {}

    @property
    def missing(self) -> list[WorkerStatus]:
        return [worker for worker, _since in self._missing.values()]

    @property
    def is_in_doubt(self) -> bool:
        """Whether the next survey should not wait for its turn."""
        return self.is_missing_connected or bool(self._strikes)

    def update(self, survey: Survey, consumers: int | None) -> None:
        """Take the latest survey. `consumers` is RabbitMQ's count for the queue."""
        if survey is self._survey:
            return
        before = self._survey
        self._survey = survey
        own = survey.list_consumers(self._queue)
        self._update_missing(survey, own, consumers)
        answering = [worker for worker in own if worker.has_answered]
        self.was_named |= bool(answering)
        if self._offer and survey.started > self._offer[1]:
            resting = list_resting(self._offer[0], answering)
            self._strikes = {worker.name: self._strikes.get(worker.name, 0) + 1 for worker in resting}
            self._offer = None
        self._suspects = list_resting(before, answering) if before and 1 < len(answering) <= _MOST_SWEPT else []
        self._strikes = {
            worker.name: self._strikes[worker.name] for worker in self._suspects if worker.name in self._strikes
        }

    def offer_work(self, offer: Callable[[int], bool]) -> None:
        """If a worker is suspect, call `offer` with the number of tasks that must reach every worker with room.

        It returns whether they were offered. Both brokers serve waiting consumers in turn.
        """
        if self._survey and self._suspects and not self._offer and offer(2 * len(self._present)):
            self._offer = self._survey, time.monotonic()

    def list_stalled(self, limit: float) -> list[WorkerStatus]:
        """Return the stalled workers. Silence counts after `limit` seconds: a graceful shutdown is silent too."""
        latest = self._survey.started if self._survey else 0.0
        silent = [
            worker
            for worker, since in self._missing.values()
            if self.is_missing_connected and worker.has_answered and not worker.is_solo and latest - since >= limit
        ]
        if not self._present:  # then the queue itself shows whether they work
            return []
        return silent + [worker for worker in self._present if self._strikes.get(worker.name, 0) >= STRIKES]

    def _update_missing(self, survey: Survey, own: list[WorkerStatus], consumers: int | None) -> None:
        names = {worker.name for worker in survey.workers}
        self._missing = {name: entry for name, entry in self._missing.items() if name not in names}
        gone = {worker.name: (worker, survey.started) for worker in self._present if worker.name not in names}
        arrived = {worker.name for worker in own} - {worker.name for worker in self._present}
        self._present = own
        unnamed = (survey.connections or 0) - len(survey.workers) if consumers is None else consumers - len(own)
        # Once their connections have closed, a new one belongs to a worker that is starting.
        may_be_connected = bool(gone or (self._missing and self.is_missing_connected))
        self.is_missing_connected = may_be_connected and unnamed > self._unnamed
        if self.is_missing_connected or not own:
            self._missing = gone if gone and not self.is_missing_connected else self._missing | gone
        else:
            self._missing = {}
        if not self._missing:
            # Connections are counted after the answers. A worker that dies in between makes the count one too low, and
            # would later seem to be still connected. So the count drops at once only for workers that got a name.
            self._unnamed = max(0, unnamed, self._last_unnamed - len(arrived)) if own else 0
            self._last_unnamed = unnamed if own else 0
