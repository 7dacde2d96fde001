"""Re-send lost checks from the outbox, and abandon them after too many attempts.

Only the monitor worker that holds the leader lease does this.
"""

import logging
import time
from collections.abc import Callable, Collection, Sequence
from itertools import compress
from typing import NamedTuple

from comun import store
from comun.checks import Check, make_requested
from comun.config.settings import Settings
from comun.errors import StoreUnavailable
from comun.ids import requested_at
from comun.messages import Hop, Route, Status
from comun.messaging.bus import Bus
from comun.store import heartbeat
from comun.store.lease import Lease
from comun.store.outbox import Outbox, Pending
from comun.store.probe_leases import ProbeLeases
from comun.store.retry import Loop, start_periodic
from monitor.results import Counting, Results

log = logging.getLogger(__name__)
TICK = 0.5  # seconds between polls of the outbox
CHECKS_PER_POLL = 2_000  # maximum pending checks examined per poll
LONGEST_BACKOFF = 60_000_000  # microseconds, unless the grace period itself is longer
LONGEST_STEP = 2.0  # maximum seconds that the outbox clock advances per poll


class Decision(NamedTuple):
    """The checks to re-send and to abandon after one poll of the outbox."""

    resend: list[Pending]
    abandon: list[Pending]


def compute_backoff(attempts: int, grace: int) -> int:
    """Return the delay after `attempts` attempts, in microseconds: grace × 2^attempts, capped."""
    return max(grace, int(min(grace * 2 ** min(attempts, 32), LONGEST_BACKOFF)))


def decide_resends(
    pending: Sequence[Pending],
    *,
    latest_ended: int,
    idle: bool,
    grace: int,
    limit: int,
    in_hand: Collection[str] = (),
) -> Decision:
    """Select the due checks that are lost, and decide whether to re-send or abandon each.

    Times are microseconds on the outbox clock. A check counts as lost in either of two cases, so a backlog alone never
    causes a re-send:

    - A check accepted at least `grace` after this one was last sent has already ended. `latest_ended` is the time at
      which the first retry of the newest ended check would have been due.
    - The system is `idle`: all queues have been empty for the grace period.

    Checks in `in_hand` are still being processed by a worker, and are never lost. A lost check is abandoned after
    `limit` attempts.
    """
    decision = Decision(resend=[], abandon=[])
    latest_ended_accepted_at = latest_ended - grace
    for check in pending:
        sent_at = check.due - compute_backoff(check.attempts, grace)
        is_overtaken = latest_ended_accepted_at >= sent_at + grace
        if check.id in in_hand or not (idle or is_overtaken):
            continue
        if check.attempts >= limit:
            decision.abandon.append(check)
        else:
            decision.resend.append(check)
    return decision


class Resender:
    """Polls the outbox in a thread of the monitor worker, and applies `decide_resends`."""

    def __init__(
        self,
        settings: Settings,
        bus: Bus,
        outbox: Outbox,
        results: Results,
        counting: Counting,
        *,
        trace: Callable[[Sequence[Check]], object] = lambda ended: None,
    ) -> None:
        """`trace` is called with the checks that end by being abandoned."""
        self._settings = settings
        self._bus = bus
        self._outbox = outbox
        self._results = results
        self._counting = counting
        self._trace = trace
        self._lease = Lease(bus.store, store.LEADER)
        self._in_progress = heartbeat.ChecksInProgress(bus.store, settings.resend_grace)
        self._probes = ProbeLeases(bus.store)
        self._idle_since: float | None = None
        self._polled_at: float | None = None  # monotonic seconds; the last poll made as leader

    def start(self, tick: float = TICK) -> Loop:
        """Start a background thread that polls every `tick` seconds."""
        return start_periodic(tick, self._poll_if_leader, name="resender")

    def _poll_if_leader(self) -> None:
        try:
            if self._lease.renew():
                self.look()
            else:
                self._polled_at = None  # the current leader advances the outbox clock meanwhile
        except StoreUnavailable:
            self._idle_since = None
            raise

    def look(self) -> Decision:
        """Poll the outbox once, and re-send or abandon the lost checks. Raises StoreUnavailable."""
        grace = int(self._settings.resend_grace * 1e6)
        now = self._advance_outbox_clock()
        in_hand = self._in_progress.ids()
        decision = decide_resends(
            self._outbox.due(now, CHECKS_PER_POLL),
            latest_ended=self._outbox.latest_ended(),
            idle=self._measure_idle_time(in_hand) >= self._settings.resend_grace,
            grace=grace,
            limit=self._settings.resend_limit,
            in_hand=in_hand,
        )
        # Read the leases last: a receptor takes them before it answers the checks that overtake these.
        decision = self._drop_leased_checks(decision, now)
        if decision.resend:
            self._resend(decision.resend, now, grace)
        if decision.abandon:
            self._abandon(decision.abandon, now)
        self._results.trim(self._settings.results_kept)
        return decision

    def _drop_leased_checks(self, decision: Decision, now: int) -> Decision:
        """Return the decision without the checks that a receptor is still probing."""
        lost_ids = [check.id for check in decision.resend + decision.abandon]
        leased_ids = self._probes.leased(lost_ids, now)
        return Decision(
            resend=[check for check in decision.resend if check.id not in leased_ids],
            abandon=[check for check in decision.abandon if check.id not in leased_ids],
        )

    def _resend(self, pending: Sequence[Pending], now: int, grace: int) -> None:
        """Schedule each check's next attempt, and send the checks to the platform again."""
        postponed = []
        for check in pending:
            attempts = check.attempts + 1
            postponed.append(Pending(check.id, now + compute_backoff(attempts, grace), attempts))
        self._outbox.postpone(postponed)
        ids = [check.id for check in pending]
        self._bus.send(make_requested(ids), Hop.REQUESTED, Route.PLATFORM_REQUEST)
        log.warning("Consultas reenviadas por falta de respuesta: %d", len(ids))
        self._counting.resent(len(ids))

    def _advance_outbox_clock(self) -> int:
        """Advance the outbox clock by the time since this leader's last poll, and return its new value."""
        now = time.monotonic()
        elapsed = 0.0 if self._polled_at is None else min(now - self._polled_at, LONGEST_STEP)
        self._polled_at = now
        return self._outbox.clock(start=self._bus.clock.now(), step=int(elapsed * 1e6))

    def _abandon(self, pending: Sequence[Pending], now: int) -> None:
        """End checks as unanswered. If a check already has an answer, re-send only its lost log message."""
        abandoned_at = self._bus.clock.now()
        abandoned = [Check(check.id, Status.UNANSWERED, (requested_at(check.id), abandoned_at)) for check in pending]
        outcomes, is_new = self._results.settle(abandoned)
        self._trace(list(compress(outcomes, is_new)))
        # The checks stay in the outbox until the log manager has written their end.
        self._outbox.postpone([Pending(check.id, now + LONGEST_BACKOFF, check.attempts + 1) for check in pending])
        if unanswered := [outcome._replace(status=None) for outcome in outcomes if outcome.status is Status.UNANSWERED]:
            self._bus.send(unanswered, Hop.ABANDONED)
            log.error("Consultas sin respuesta, abandonadas: %d", len(unanswered))
        if answered := [outcome for outcome in outcomes if outcome.status is not Status.UNANSWERED]:
            self._bus.send(answered, Hop.RECEIVED)

    def _measure_idle_time(self, in_hand: Collection[str]) -> float:
        """Return the seconds for which every poll has found the queues empty and no check being processed."""
        if in_hand or self._bus.queues.is_busy():
            self._idle_since = None
            return 0.0
        self._idle_since = self._idle_since or time.monotonic()
        return time.monotonic() - self._idle_since
