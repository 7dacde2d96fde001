"""Scheduled checks, made without any client request: of the receptor (`MONITOR_INTERVAL`) and of named targets."""

import logging
import time
from collections.abc import Callable, Sequence

import redis

from comun import store
from comun.config.targets import Job, Target, Targets
from comun.errors import SuiteError
from comun.store.lease import Lease
from comun.store.outbox import Outbox
from comun.store.retry import Loop
from comun.store.target_calls import TargetCalls
from observatorio.watch.targets.timetable import Timetable, compute_in_flight_limit

log = logging.getLogger(__name__)
# Minimum seconds between two writes of the target scheduler. The checks due meanwhile share one write and its five
# messages, which cost as much as a dozen probes. It grows with the shortest interval, up to LONGEST_SLEEP.
TICK = 0.1
TICKS_PER_INTERVAL = 20
LONGEST_SLEEP = 0.5  # seconds; an edit of the targets waits this long at most


class Scheduler:
    """Sends a check at each multiple of the interval (seconds), as long as this process is the leader."""

    def __init__(self, interval: float, accept: Callable[[], str], lease: Lease) -> None:
        self._interval = interval
        self._accept = accept
        self._lease = lease

    def start(self) -> None:
        """Start the background thread, unless the interval is 0."""
        if self._interval:
            Loop("scheduler", self.ask, lambda: self._interval - time.time() % self._interval).start()

    def ask(self) -> None:
        if self._lease.held:
            try:
                self._accept()
            except SuiteError as exc:  # counted as refused by the intake
                log.warning("La consulta periódica no se pudo encolar: %s", exc)


class TargetScheduler:
    """Sends each named target's checks at its interval, as long as this process is the leader."""

    def __init__(
        self,
        targets: Targets,
        accept: Callable[[Sequence[str]], Sequence[str]],
        lease: Lease,
        client: redis.Redis,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """`accept` takes target keys and returns the ids of their new checks (`Intake.accept_for`)."""
        self._source = targets
        self._targets = targets.current()
        self._accept = accept
        self._lease = lease
        self._client = client
        self._clock = clock
        self._outbox = Outbox(client)
        self._calls = TargetCalls(client)
        self._timetable: Timetable | None = None  # made when this process first leads
        self._sent: dict[str, list[str]] = {target.key: [] for target in targets}  # ids not known to be answered
        self._polled_at = clock()
        self._tick = _compute_tick(self._targets)

    def start(self) -> Loop | None:
        """Start the background thread, unless there are no targets."""
        return Loop("target-scheduler", self.ask, self._compute_pause).start() if self._targets else None

    def ask(self) -> None:
        """Accept one check of each target that is due, in one write. Raises SuiteError if that fails."""
        self._adopt_edit()
        now = self._clock()
        if self._timetable and now < self._timetable.next:
            return
        self._polled_at = now
        if not self._lease.held or self._is_paused():
            return
        self._timetable = self._timetable or Timetable(self._targets, now)
        due = self._timetable.take(now)
        jobs = [target for target in due if isinstance(target.probe, Job)]
        probed = [target for target in due if not isinstance(target.probe, Job)]
        keys = [target.key for target in self._drop_saturated(probed + self._calls.visit(jobs))]
        for key, check_id in zip(keys, self._accept(keys), strict=True):
            self._sent[key].append(check_id)

    def _adopt_edit(self) -> None:
        if (current := self._source.current()) is not self._targets:
            self._targets = current
            self._tick = _compute_tick(current)
            self._sent = {target.key: self._sent.get(target.key, []) for target in current}
            if self._timetable:
                self._timetable.update(current, self._clock())

    def _compute_pause(self) -> float:
        next_due = self._timetable.next if self._timetable else 0.0
        return min(LONGEST_SLEEP, max(0.0, max(next_due, self._polled_at + self._tick) - self._clock()))

    def _is_paused(self) -> bool:
        """Tell whether the suite is shutting down. A check left unfinished would count as late at the next start."""
        with store.translate_errors():
            return bool(self._client.exists(store.SCHEDULE_PAUSED))

    def _drop_saturated(self, targets: Sequence[Target]) -> list[Target]:
        """Leave out the targets with too many unanswered checks, which would pile up while a worker is down."""
        sent = [check_id for target in targets for check_id in self._sent[target.key]]
        unanswered = set(self._outbox.without_result(self._outbox.in_flight(sent)))
        for target in targets:
            self._sent[target.key] = [check_id for check_id in self._sent[target.key] if check_id in unanswered]
        return [target for target in targets if len(self._sent[target.key]) < compute_in_flight_limit(target)]


def _compute_tick(targets: Targets) -> float:
    shortest = min((target.interval for target in targets), default=0.0)
    return min(LONGEST_SLEEP, max(TICK, shortest / TICKS_PER_INTERVAL))
