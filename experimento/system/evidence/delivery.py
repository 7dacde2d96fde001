"""Wait for the suite's accepted checks to end, as its outbox or its monitor shows."""

import time
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from pathlib import Path
from typing import Any

from rich.console import Console
from rich.text import Text

from comun import store
from comun.consumers import QueueConsumers, describe_problems
from comun.errors import MalformedMessage, StoreUnavailable
from comun.http.errors import HttpError
from comun.i18n.language import _
from comun.ids import requested_at
from comun.messages import Role, Status
from comun.store.outbox import Outbox
from comun.store.role_errors import describe_services
from experimento.interrupt import Interrupt
from experimento.output.progress import ProgressBar
from experimento.runs.run_folder import FINDINGS
from experimento.runs.settling import Gain, SettleBar, SettleTimer
from experimento.runs.trails import Trail
from experimento.supervision.running import Running
from experimento.system.evidence.monitor_api import MonitorApi, MonitorState

_PERIOD = 0.2  # seconds between polls of the checks
_WATCH_PERIOD = 2.0  # seconds between polls of the workers
_SMALL_BATCH = 20  # checks to ask about while they are not ending
_LARGE_BATCH = 2_000
_BALANCER_ATTEMPTS = 30
_MAX_CHECKS = 100_000  # each takes a request, and by default the monitor keeps no more results


class WorkerWatch:
    """Names missing and failing workers during a wait, and ends the wait when none can still answer in time."""

    def __init__(self, read_state: Callable[[], MonitorState | None], deadline: float) -> None:
        self.deadline = deadline  # seconds within which a check must end
        self._read_state = read_state
        self._has_broker = True
        self._started = time.monotonic()
        self._next_poll = self._started + _WATCH_PERIOD
        self._refuses_writes = False
        self._abandoned: list[QueueConsumers] = []
        self._failing_roles: set[str] = set()

    def poll(self, bar: ProgressBar) -> None:
        """Print the missing workers whenever they change: the user may still start them in time."""
        if time.monotonic() < self._next_poll:
            return
        state = self._read_state()
        if state is None:
            state = MonitorState(has_broker=True, consumers=[], deadline=None)
        self._has_broker = state.has_broker
        if state.refuses_writes and not self._refuses_writes:
            bar.print(Text("\n".join(describe_problems(state.consumers))))
        self._refuses_writes = state.refuses_writes
        abandoned = [consumers for consumers in state.consumers if consumers.is_abandoned]
        if abandoned and abandoned != self._abandoned:
            bar.print(Text("\n".join(describe_problems(abandoned, state.errors, services=state.services))))
            self._failing_roles = {error.role for error in state.errors}  # just printed
        self._abandoned = abandoned
        errors = [error for error in state.errors if error.blocks_checks]
        for error in errors:
            if error.role not in self._failing_roles:
                messages = [*describe_services(state.services, [error]), error.describe(state.services)]
                bar.print(Text("\n".join(messages)))
        self._failing_roles = {error.role for error in errors}
        self._next_poll = time.monotonic() + _WATCH_PERIOD

    @property
    def lacks_log_manager(self) -> bool:
        return any(consumers.queue == Role.LOGS.id for consumers in self._abandoned)

    @property
    def is_too_late(self) -> bool:
        """Whether the broker or a worker is still missing, or failing, after the deadline of the last check."""
        is_incomplete = bool(self._abandoned or self._failing_roles) or self._refuses_writes or not self._has_broker
        return is_incomplete and time.monotonic() > self._started + self.deadline


def wait_for_checks(
    count_in_flight: Callable[[], int],
    total: int,
    *,
    timer: SettleTimer,
    console: Console,
    watch: WorkerWatch | None,
    needs_log_manager: bool = False,
    folder: Path | None = None,
) -> bool:
    """Wait until no check is in flight or the timer is over; return whether Ctrl-C cut the wait short.

    `folder` is that of the run, if there is one. Raises StoreUnavailable if `count_in_flight` still does at the end.
    """
    with Interrupt() as interrupt, SettleBar(console, total, timer, folder) as bar:
        while True:
            is_futile = watch is not None and (watch.is_too_late or (needs_log_manager and watch.lacks_log_manager))
            is_stopped = interrupt.asked or is_futile
            had_time = not timer.is_over
            try:
                in_flight = count_in_flight()
                timer.note(Gain.ENDS, total - in_flight)
                bar.show_pending(in_flight)
            except StoreUnavailable as exc:
                if is_stopped or not had_time:
                    raise
                bar.update(0, str(exc))
                in_flight = None
            if is_stopped or in_flight == 0 or (not had_time and timer.is_over):
                return interrupt.asked and in_flight != 0
            if watch is not None:
                watch.poll(bar)
            time.sleep(_PERIOD)


def wait_for_delivery(
    suite: Running,
    ids: Collection[str],
    *,
    timer: SettleTimer,
    console: Console,
    watch: WorkerWatch | None = None,
    folder: Path | None = None,
) -> bool:
    """Wait as `wait_for_checks` does, until none of the ids is in the outbox, which the log manager empties."""
    outbox = Outbox(store.connect(suite.store))
    wanted_ids = frozenset(ids)

    def count_in_flight() -> int:
        return len(wanted_ids.intersection(outbox.all_ids())) if outbox.size() else 0

    return wait_for_checks(
        count_in_flight,
        len(wanted_ids),
        timer=timer,
        console=console,
        watch=watch,
        needs_log_manager=True,
        folder=folder,
    )


class MonitorResults:
    """The results of checks, read from `GET /status/<id>`.

    Its readers raise StoreUnavailable if the monitor stops giving them.
    """

    def __init__(self, api: MonitorApi, ids: Collection[str]) -> None:
        oldest_first = sorted(set(ids))
        self.trails: dict[str, Trail] = {}
        self.forgotten = set(oldest_first[:-_MAX_CHECKS])  # too old, or accepted by another suite
        self._api = api
        self._pending = oldest_first[-_MAX_CHECKS:]
        self._total = len(oldest_first)
        self._batch_size = _LARGE_BATCH
        self._has_failed = False

    def poll(self) -> int:
        """Ask about some pending checks, and return how many remain. A stalled suite gets few requests."""
        unfinished = self._read(self._pending[: self._batch_size])
        has_progress = len(unfinished) < min(self._batch_size, len(self._pending))
        self._pending = self._pending[self._batch_size :] + unfinished
        self._batch_size = _LARGE_BATCH if has_progress else _SMALL_BATCH
        return len(self._pending)

    def read_remaining(self) -> None:
        """Ask once more about every pending check, so that none counts as unanswered from an early reading."""
        for start in range(0, len(self._pending), _LARGE_BATCH):
            self._read(self._pending[start : start + _LARGE_BATCH])

    def has_lost_data(self) -> bool:
        """Return whether the monitor forgot checks for another reason than their age or a load balancer."""
        if not self.forgotten or self._total > _MAX_CHECKS:
            return False
        ids = [*self.forgotten, *self.trails]
        newest_forgotten = max(self.forgotten)
        try:
            counted = self._api.count_checks(requested_at(min(ids)), requested_at(max(ids)))
            if counted is None or counted >= self._total:  # a trimmed result stays in the counters
                return False
            # A balancer sends some of these requests to the suite that has the check.
            readings = (self._api.read_checks([newest_forgotten]) for _attempt in range(_BALANCER_ATTEMPTS))
            return not any(reading[newest_forgotten] for reading in readings)
        except HttpError, MalformedMessage:
            return False

    def has_seen_trouble(self) -> bool:
        """Return whether a check is unanswered, a reading failed, or a part of the suite is not running."""
        if self._has_failed or any(trail.status in (None, Status.UNANSWERED) for trail in self.trails.values()):
            return True
        state = self._api.read_state()
        return bool(state and state.list_problems())

    def build_reconciliation(self, note: str) -> dict[str, Any]:
        """Return the content of the run's `reconciliation.json`."""
        statuses = Counter(trail.status for trail in self.trails.values())
        return {
            "accepted": self._total,
            "available": statuses[Status.AVAILABLE],
            "unavailable": statuses[Status.UNAVAILABLE],
            "unanswered": statuses[Status.UNANSWERED],
            "in_flight": statuses[None],
            "lost_checks": 0,
            "cut": len(self.forgotten),
            **{kind: {"count": 0, "samples": []} for kind in FINDINGS},
            "from_monitor": True,
            "notes": [note],
        }

    def _read(self, ids: Sequence[str]) -> list[str]:
        """Store the state of these checks, and return the ids of those in flight."""
        try:
            trails = self._api.read_checks(ids)
        except HttpError as exc:
            self._has_failed = True
            raise StoreUnavailable(_("el monitor dejó de dar las respuestas ({why})", why=exc)) from exc
        for check_id, trail in trails.items():
            if trail is None:
                self.forgotten.add(check_id)
                self.trails.pop(check_id, None)
            else:
                self.trails[check_id] = trail
        return [check_id for check_id, trail in trails.items() if trail is not None and trail.status is None]
