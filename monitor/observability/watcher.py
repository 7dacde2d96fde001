"""The watcher: one leader among the monitor workers notes each second what happens; panel and alerts build on it."""

import logging
import time
from collections.abc import Iterable
from dataclasses import replace
from typing import cast

import redis

from comun import store
from comun.config.settings import Settings
from comun.errors import StoreUnavailable
from comun.messages import requested
from comun.messaging.queues import Queues
from comun.store import Writer, heartbeat
from comun.store.outbox import Outbox
from comun.store.retry import Loop, every
from monitor.lease import Lease
from monitor.observability import alerts
from monitor.observability.count_buffer import CountBuffer
from monitor.observability.counter_store import RECENT, CounterStore
from monitor.observability.events import noted
from monitor.observability.journal import Journal
from monitor.observability.time_buckets import Count
from monitor.observability.worker_restarts import is_told, restarts, sent_at

log = logging.getLogger(__name__)
TICK = 1.0  # seconds between two looks
LOOKED_AT = 200  # checks in flight, of the latest and of those that have passed their deadline
LONGEST_STALL = 3  # seconds between two looks over which the monitor still counts as having watched


class Watcher:
    """Marks the time it was at work, follows the receptor's state and the workers' heartbeats."""

    def __init__(
        self,
        settings: Settings,
        client: redis.Redis,
        queues: Queues,
        figures: CounterStore,
        channels: Iterable[str],
    ) -> None:
        self.lease = Lease(client, store.WATCHER)
        self._settings = settings
        self._client = client
        self._queues = queues
        self._figures = figures
        self._counts = CountBuffer(figures)
        self._writer = Writer()
        self._journal = Journal(client)
        self._outbox = Outbox(client)
        self._channels = tuple(channels)
        self._watched_from = self._watched_to = 0  # epoch seconds
        self._away_since: float | None = None
        self._back_at = 0.0  # epoch seconds; the end of an absence so long that checks ended too late for it
        self._looked_at = 0.0  # epoch seconds

    def start(self, tick: float = TICK) -> Loop:
        """Look every `tick` seconds for as long as the process lives."""
        return every(tick, self._look_if_leader, name="watcher")

    def _look_if_leader(self) -> None:
        now = time.time()
        try:
            self._counts.flush()  # also of who leads no longer
            if self.lease.renew():
                self.look(now)
            else:
                self._away_since = None  # who leads tells of it
        except StoreUnavailable:
            self._away_since = self._away_since or now
            raise

    def look(self, now: float) -> None:
        """Look once, at `now` (epoch seconds). Raises StoreUnavailable."""
        self._mark(int(now))
        self._note_fault(now)
        self._follow_receptor(now)
        self._note_restarts(now)
        self._note_broker_restart(now)
        self._looked_at = now
        self._note_ages()

    def _mark(self, second: int) -> None:
        if not self._watched_from <= second <= self._watched_to:  # a clock that was set back comes by once more
            if not 0 < second - self._watched_to <= LONGEST_STALL:
                self._watched_from, self._watched_to = second, second - 1
            seconds = range(self._watched_to + 1, second + 1)
            self._counts.add({each: {Count.WATCHED: 1} for each in seconds}, {"watched": len(seconds)})
            self._watched_to = second
        with store.translated():
            self._client.set(store.WATCHED_SINCE, second, nx=True)
        self._counts.flush()

    def _note_fault(self, now: float) -> None:
        if self._away_since is not None:
            lasted = now - self._away_since
            self._journal.write(events=[noted(self._away_since, "fault", lasted=lasted)])
            if lasted > self._settings.check_deadline / 2:
                self._back_at = now
            self._away_since = None

    def _follow_receptor(self, now: float) -> None:
        settings = self._settings
        before = self._journal.receptor()
        arrived = self._figures.arrived()
        thresholds = alerts.Thresholds(settings.alert_failures, settings.alert_successes)
        after, flips = alerts.follow(before, arrived, thresholds)
        until = now - settings.check_deadline
        had_time = not until <= self._back_at <= now  # also by a clock that was set back since
        if had_time and alerts.is_silent(arrived, until):
            # Many a second, the latest would all have time left; some that have none may have been sent again.
            overdue = int((settings.check_deadline - settings.resend_grace) * 1e6)
            pending = {*self._outbox.latest(LOOKED_AT), *self._outbox.latest(LOOKED_AT, overdue)}
            after, more = alerts.follow_overdue(after, pending, until, thresholds)
            flips += more
            arrived += [check for check in requested(pending) if check.trail[0] < until * 1e6]
        told = [alerts.flip_alert(flip) for flip in flips]
        is_due = alerts.reminder_due(after, now, settings.alert_reminder)
        if not told and is_due and alerts.is_sure(after, arrived, min(thresholds.failures, RECENT)):
            told = [alerts.reminder(after)]
        if told:
            after = replace(after, said=now)
        if after != before:
            events = [alerts.flip_event(flip) for flip in flips]
            self._journal.write(receptor=after, events=events, alerts=told, channels=self._channels)

    def _note_restarts(self, now: float) -> None:
        found = restarts(heartbeat.known(self._client), now)
        for restart in found:
            if not is_told(restart, self._journal.events(limit=20)):
                self._journal.write(events=[restart.event])
            # In one step: if this fails, the silent worker is found again, and if only its answer is lost, it is not.
            gone = ("HDEL", store.WORKERS, restart.gone)
            self._figures.count({}, {f"restarts:{restart.role}": 1}, self._writer.next(), [gone])

    def _note_broker_restart(self, now: float) -> None:
        """Notice a restart too quick for any command to fail, or that another server answers: a replica is older."""
        with store.translated():
            server = cast("dict[str, str | int]", self._client.info("server"))
            run = str(server["run_id"])
            before = self._client.set(store.BROKER_RUN, run, get=True)
        if before not in (None, run):
            at = max(now - int(server["uptime_in_seconds"]), self._looked_at)
            self._journal.write(events=[noted(at, "restart", role="")])

    def _note_ages(self) -> None:
        oldest = self._queues.oldest()
        with store.translated():
            pipe = self._client.pipeline(transaction=False)
            pipe.delete(store.QUEUE_AGES)
            for queue, raw in oldest.items():
                pipe.hset(store.QUEUE_AGES, queue, sent_at(raw) or 0)
            pipe.execute()
