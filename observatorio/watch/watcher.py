"""A once-a-second loop in the leading monitor worker, which records state changes, restarts and outages."""

import time
from collections.abc import Iterable
from typing import cast

import redis

from comun import store
from comun.config.settings import Settings
from comun.config.targets import NO_TARGETS, Targets
from comun.errors import StoreUnavailable
from comun.messaging.interface import Queues
from comun.store import Writer, heartbeat
from comun.store.lease import Lease
from comun.store.retry import Loop, start_periodic
from observatorio.counters.buffer import CountBuffer
from observatorio.counters.call_center import CounterStore
from observatorio.counters.time_buckets import Count
from observatorio.watch.targets.events import make_event, make_outage_event
from observatorio.watch.targets.follower import LONGEST_STALL, TargetWatcher
from observatorio.watch.targets.journal import Journal, build_commands
from observatorio.watch.worker_restarts import detect_restarts, read_send_time

TICK = 1.0  # seconds between polls


class Watcher:
    """Records the monitor's own uptime, follows the targets and detects restarts."""

    def __init__(
        self,
        settings: Settings,
        client: redis.Redis,
        queues: Queues,
        figures: CounterStore,
        channels: Iterable[str],
        *,
        targets: Targets = NO_TARGETS,
    ) -> None:
        self.lease = Lease(client, store.WATCHER)
        self._settings = settings
        self._client = client
        self._queues = queues
        self._counters = figures
        self._counts = CountBuffer(figures)
        self._writer = Writer()
        self._journal = Journal(client)
        self._targets = TargetWatcher(settings, client, figures, channels, targets)
        self._watched_from = self._watched_to = 0  # epoch seconds
        self._outage_start: float | None = None
        self._outage_end = 0.0  # epoch seconds; end of the last broker outage long enough to make checks late
        self._polled_at = 0.0  # epoch seconds

    def start(self, tick: float = TICK) -> Loop:
        """Start a background thread that polls every `tick` seconds."""
        return start_periodic(tick, self._poll_if_leader, name="watcher")

    def has_checked_channels(self) -> bool:
        return self._targets.has_checked_channels

    def _poll_if_leader(self) -> None:
        now = time.time()
        try:
            self._counts.flush()  # even if this worker is no longer the leader
            if self.lease.renew():
                self.look(time.time())
            else:
                self._outage_start = None  # the leader reports the outage
        except StoreUnavailable:
            self._outage_start = self._outage_start or now
            raise

    def look(self, now: float) -> None:
        """Poll once; `now` is in epoch seconds. Raises StoreUnavailable."""
        start = time.monotonic()
        self._count_watched_second(int(now))
        self._record_outage(now)
        had_time = not now - self._settings.check_deadline <= self._outage_end <= now
        self._targets.look(lambda: now + time.monotonic() - start, had_time=had_time)
        self._record_restarts(now)
        self._record_broker_restart(now)
        self._polled_at = now
        self._record_queue_ages()

    def _count_watched_second(self, second: int) -> None:
        # do not count a second twice if the clock was set back
        if not self._watched_from <= second <= self._watched_to:
            if not 0 < second - self._watched_to <= LONGEST_STALL:
                self._watched_from = second
                self._watched_to = second - 1
            seconds = range(self._watched_to + 1, second + 1)
            self._counts.add({at: {Count.WATCHED: 1} for at in seconds}, {"watched": len(seconds)})
            self._watched_to = second
        with store.translate_errors():
            self._client.set(store.WATCHED_SINCE, second, nx=True)
        self._counts.flush()

    def _record_outage(self, now: float) -> None:
        if self._outage_start is not None:
            duration = now - self._outage_start
            self._journal.write(events=[make_event(self._outage_start, "fault", lasted=duration)])
            if duration > self._settings.check_deadline / 2:
                self._outage_end = now
            self._outage_start = None

    def _record_restarts(self, now: float) -> None:
        detected = detect_restarts(heartbeat.read_beats(self._client), now)
        for restart in detected:
            events = [make_outage_event(restart.outage)] if restart.outage else []
            # Count the restart, record it and delete the old heartbeat atomically, so that each is done exactly once.
            commands = [("HDEL", store.WORKERS, restart.gone), *build_commands(events, (), ())]
            self._counters.count({}, {f"restarts:{restart.role}": 1}, self._writer.next(), commands)

    def _record_broker_restart(self, now: float) -> None:
        """Detect a change of Redis run id: a failover, or a restart too quick for any command to fail.

        The event is dated no earlier than the last poll, because a promoted replica started long before the failover.
        """
        with store.translate_errors():
            server = cast("dict[str, str | int]", self._client.info("server"))
            run_id = str(server["run_id"])
            previous = self._client.set(store.BROKER_RUN, run_id, get=True)
        if previous not in (None, run_id):
            at = max(now - int(server["uptime_in_seconds"]), self._polled_at)
            self._journal.write(events=[make_event(at, "restart", role="")])

    def _record_queue_ages(self) -> None:
        oldest = self._queues.oldest()
        with store.translate_errors():
            pipe = self._client.pipeline(transaction=False)
            pipe.delete(store.QUEUE_AGES)
            for queue, raw in oldest.items():
                pipe.hset(store.QUEUE_AGES, queue, read_send_time(raw) or 0)
            pipe.execute()
