"""Decide which of a channel's alerts to try, and when.

Alerts leave in order. One that fails is retried at the head of the queue only while nobody can have it and the failure
may pass. Otherwise it is deferred, so that a failing recipient does not hold up the next alert of the others.
"""

import logging
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from http import HTTPStatus
from operator import attrgetter
from typing import Any, NamedTuple, Protocol

import redis

from comun.errors import SuiteError
from observatorio.watch.alerts import health
from observatorio.watch.alerts.channels import ATTEMPTS, FIRST_PAUSE, LONGEST_PAUSE, compute_pause
from observatorio.watch.alerts.delivery import Delivery, RecipientHistory
from observatorio.watch.alerts.failures import FAILURES, FailureKind, Miss, RecipientsFailed, describe, read_retry_after

log = logging.getLogger(__name__)
LONGEST_REFUSED_PAUSE = 1_800.0  # seconds between attempts at recipients who refuse for good
SLOW_ATTEMPT = 3.0  # seconds; Apprise's shortest timeout is 4 s
MAX_DEFERRED = 20_000  # a pager keeps one alert per incident; this is two for each target of the largest file


class Backlog(Protocol):
    """A channel's undelivered alerts."""

    def next_alert(self) -> Mapping[str, Any] | None:
        """Return the oldest queued alert without removing it."""

    def list_deferred(self) -> list[Delivery]: ...

    def settle(self, delivery: Delivery, *, is_finished: bool) -> None:
        """Remove an alert from the queue, and the deferred one with its subject. Defer it unless it is finished."""


@dataclass(slots=True)
class _Backoff:
    failures: int = 0
    start: float = 0.0  # of the pause, in epoch seconds
    pause: float = 0.0

    def measure_wait(self, now: float) -> float:
        """Return the seconds that are left of the pause. Setting the clock back ends it."""
        return max(0.0, self.start + self.pause - now) if now >= self.start else 0.0


class _Obstacle(NamedTuple):
    """Why an alert is deferred."""

    missing: tuple[str, ...]
    is_refused: bool


class Courier:
    """Delivers one channel's backlog. It never sleeps: its owner calls `deliver_next` from a loop."""

    def __init__(
        self,
        name: str,
        deliver: Callable[[Any], None],
        backlog: Backlog,
        client: redis.Redis,
        *,
        report: Callable[[str], object] = log.warning,
        attempts: int = ATTEMPTS,
        first_pause: float = FIRST_PAUSE,
        longest_pause: float = LONGEST_PAUSE,
        clock: Callable[[], float] = time.time,
    ) -> None:
        """`client` is the store that records the channel's health. Each failure is passed to `report`."""
        self._name = name
        self._deliver = deliver
        self._backlog = backlog
        self._client = client
        self._report = report
        self._attempts = attempts
        self._first_pause = first_pause
        self._longest_pause = longest_pause
        self._clock = clock
        self._history = RecipientHistory()
        self._spared: dict[str, _Backoff] = {}  # the recipients whom the first attempt at a new alert leaves out
        self._limits: dict[str, _Backoff] = {}  # the recipients who asked for a pause; every attempt leaves them out
        self._queue_backoff = _Backoff()
        # Deferred alerts that fail alike share a backoff, so a dead address is not tried once for each target.
        self._backoffs: defaultdict[_Obstacle, _Backoff] = defaultdict(_Backoff)
        self._reading = _Backoff()  # of the deferred alerts, which may be thousands
        self._has_resumed = False

    def deliver_next(self) -> bool:
        """Make the attempt that is due, if any. Return whether to call again at once. Raises the backlog's errors."""
        if not self._has_resumed:
            self._resume()
            self._has_resumed = True
        now = self._clock()
        if alert := self._backlog.next_alert():
            is_due = not self._queue_backoff.measure_wait(now)
            if is_due:
                self._try_queued(Delivery(alert))
            return is_due
        delivery = None if self._reading.measure_wait(now) else self._choose_deferred(now)
        return delivery is not None and self._try_deferred(delivery)

    def _resume(self) -> None:
        """Go on from where the last run stopped, before a later alert about the same target replaces what it left."""
        deferred = self._backlog.list_deferred()
        for delivery in deferred:
            for recipient, silence in delivery.unanswered.items():
                self._history.extend_silence(recipient, silence.since)
        for interrupted in filter(attrgetter("was_interrupted"), deferred):
            self._try_deferred(interrupted)

    def _try_queued(self, delivery: Delivery) -> None:
        attempt = self._queue_backoff.failures + 1
        spared = _list_paused(self._spared, self._clock()) if attempt == 1 else []
        failure = self._attempt(delivery, str(attempt), spared)
        health.record_attempt(self._client, self._name, failure)
        makes_way = delivery.may_have_arrived or delivery.is_refused or attempt >= self._attempts
        if failure and not makes_way:
            self._extend(self._queue_backoff, failure, is_refused=False)
            return
        self._queue_backoff = _Backoff()
        self._settle(delivery, failure)

    def _try_deferred(self, delivery: Delivery) -> bool:
        """Return whether the alert got any further."""
        backoff = self._get_backoff(delivery)
        was_refused = delivery.is_refused
        receipts = len(delivery.receipts)
        failure = self._attempt(delivery, "deferred")
        health.record_attempt(self._client, self._name, failure, is_deferred=True)
        has_advanced = failure is None or len(delivery.receipts) > receipts
        if failure and not has_advanced:
            self._extend(backoff, failure, is_refused=was_refused)
        elif not was_refused:
            backoff.failures = 0
        self._settle(delivery, failure)
        return has_advanced

    def _attempt(self, delivery: Delivery, number: str, spared: Collection[str] = ()) -> Exception | None:
        spared = {*spared, *_list_paused(self._limits, self._clock())}
        try:
            delivery.attempt(self._deliver, self._clock(), self._history, spared, partial(self._save, delivery))
        except FAILURES as exc:
            self._report(f"alert channel={self._name} attempt={number} failed={describe(exc)}")
            if isinstance(exc, RecipientsFailed):
                new_misses = [miss for miss in exc.misses if miss.recipient not in spared]
                self._record_limits(new_misses)
                if exc.is_partial:
                    self._spare_recipients(new_misses, delivery.tried)
            return exc
        self._spared = {name: pause for name, pause in self._spared.items() if name not in delivery.missing}
        return None

    def _save(self, delivery: Delivery) -> None:
        """Store the receipts so far, so that a restart during a slow recipient's turn sends the others no copy."""
        with suppress(SuiteError):  # the end of the attempt stores them again
            self._backlog.settle(delivery, is_finished=False)

    def _spare_recipients(self, misses: Iterable[Miss], tried: float) -> None:
        """Defer the next alerts of those who hang. Ten alerts would cost the others ten timeouts."""
        now = self._clock()
        for miss in misses:
            may_hang = now - tried >= SLOW_ATTEMPT and miss.kind is not FailureKind.REFUSED
            self._spared[miss.recipient] = _Backoff(start=now, pause=self._longest_pause if may_hang else 0.0)

    def _record_limits(self, misses: Iterable[Miss]) -> None:
        """Note how long each recipient asks to be left alone. A 429 gets at least the first pause."""
        now = self._clock()
        for miss in misses:
            shortest = self._first_pause if miss.status == HTTPStatus.TOO_MANY_REQUESTS else 0.0
            self._limits[miss.recipient] = _Backoff(start=now, pause=max(shortest, read_retry_after(miss.error, now)))

    def _measure_limit(self, recipients: Iterable[str], now: float) -> float:
        """Return the seconds until any of these recipients may be tried. One who asks for an hour delays no other."""
        waits = (self._limits.get(recipient, _Backoff()).measure_wait(now) for recipient in recipients)
        return min(waits, default=0.0)

    def _settle(self, delivery: Delivery, failure: Exception | None) -> None:
        self._reading = _Backoff()
        if failure is None:
            for obstacle, backoff in self._backoffs.items():
                backoff.pause = 0.0
                if not obstacle.is_refused:  # or the sixth 429 of a long backlog would cost 30 s, despite the progress
                    backoff.failures = 0
        elif not (backoff := self._get_backoff(delivery)).measure_wait(self._clock()):
            self._extend(backoff, failure, is_refused=delivery.is_refused)
        self._backlog.settle(delivery, is_finished=failure is None)

    def _choose_deferred(self, now: float) -> Delivery | None:
        """Return the due alert that has waited longest. They take turns, so none blocks the others."""
        deferred = sorted(self._backlog.list_deferred(), key=lambda delivery: delivery.alert["since"])
        while len(deferred) > MAX_DEFERRED:
            self._backlog.settle(deferred.pop(0), is_finished=True)
        for obstacle in self._backoffs.keys() - set(map(_name_obstacle, deferred)):
            del self._backoffs[obstacle]

        shortest_wait = self._longest_pause
        for delivery in sorted(deferred, key=lambda delivery: delivery.tried if delivery.tried <= now else 0.0):
            if delivery.is_refused and not delivery.measure_unanswered_rest(now, self._history):
                delivery.is_refused = False  # the long pause of those who refuse must not hold up one who is silent
            wait = self._measure_wait(delivery, now)
            if not wait:
                return delivery
            shortest_wait = min(shortest_wait, wait)
        self._reading = _Backoff(start=now, pause=shortest_wait)
        return None

    def _measure_wait(self, delivery: Delivery, now: float) -> float:
        """Return the seconds until a deferred alert is due."""
        if rest := delivery.measure_rest(self._deliver, now, self._history):
            return rest
        if limit := self._measure_limit(delivery.missing, now):
            return limit
        backoff = self._get_backoff(delivery)
        accepted_at = self._history.accepted_at
        is_mended = any(accepted_at.get(recipient, 0.0) > backoff.start for recipient in delivery.missing)
        return 0.0 if is_mended else backoff.measure_wait(now)

    def _get_backoff(self, delivery: Delivery) -> _Backoff:
        return self._backoffs[_name_obstacle(delivery)]

    def _extend(self, backoff: _Backoff, failure: Exception, *, is_refused: bool) -> None:
        backoff.failures += 1
        backoff.start = self._clock()
        longest = LONGEST_REFUSED_PAUSE if is_refused else self._longest_pause
        pause = compute_pause(backoff.failures, self._first_pause, longest)
        if isinstance(failure, RecipientsFailed):
            requested = self._measure_limit((miss.recipient for miss in failure.misses), backoff.start)
        else:
            requested = read_retry_after(failure, backoff.start)
        backoff.pause = max(pause, requested)


def _list_paused(pauses: Mapping[str, _Backoff], now: float) -> list[str]:
    return [recipient for recipient, pause in pauses.items() if pause.measure_wait(now)]


def _name_obstacle(delivery: Delivery) -> _Obstacle:
    return _Obstacle(delivery.missing, delivery.is_refused)
