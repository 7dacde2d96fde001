"""Probe checks after their task has returned, and forward the answers as they complete (decision 0034).

The checks' message is already acknowledged. If this process dies, their leases expire and the outbox re-sends them.
"""

import threading
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial

from comun.checks import Check, Reading, with_answer
from comun.config.receptor_model import TIMEOUTS
from comun.errors import StoreUnavailable
from comun.ids import get_key
from comun.store.probe_leases import ProbeLeases
from comun.store.retry import Loop, sleep_safely
from observatorio.probes.failures import Failure, Unanswered
from observatorio.probes.probe_queue import ProbeQueue

RENEWAL = 1.0  # seconds between renewals of the leases
PAUSE = 0.05  # seconds after each message, so that a busy receptor sends few, large ones
DRAIN = 5.0  # maximum seconds that a graceful shutdown waits for running probes
ROOM = 1_000  # checks of the call center that one process holds; more wait in the broker


class Background:
    """The checks that this process holds, from their task until the broker has their answer. Thread-safe."""

    def __init__(
        self,
        leases: ProbeLeases,
        forward: Callable[[list[Check]], object],
        grace: float,
        answered: Callable[[], object] = bool,
    ) -> None:
        """`forward` sends answered checks, and blocks while the broker is down. `grace` is the resend grace period.

        `answered` is called after each answer, to report progress.
        """
        self._leases = leases
        self._forward = forward
        self._lease = grace + 2 * RENEWAL  # seconds; the grace period covers the answer's remaining hops
        self._answered = answered
        self._held_ids: set[str] = set()
        self._changed = threading.Condition()
        self._renewing = threading.Lock()  # keeps a renewal from undoing the release at shutdown
        self._answers: deque[Check] = deque()
        self._sender = Loop("answers", self._send_answers, lambda: 0.0 if self._answers else None)
        self._renewer = Loop("leases", self._renew_leases, lambda: RENEWAL)

    def start(self, probes: Sequence[tuple[Check, ProbeQueue]]) -> None:
        """Start probing checks, except duplicates of those that any receptor holds or has just answered."""
        if not probes:
            return
        new_probes = {check.id: (check, queue) for check, queue in probes}
        # Lease first: in a backlog the checks are already due, and the fast ones are about to overtake the slow ones.
        with suppress(StoreUnavailable):  # the next renewal includes them
            unleased = self._leases.renew(list(new_probes), self._lease)
            new_probes = {check_id: probe for check_id, probe in new_probes.items() if check_id in unleased}
        with self._changed:
            new_probes = {check_id: probe for check_id, probe in new_probes.items() if check_id not in self._held_ids}
            self._held_ids.update(new_probes)
        self._renewer.start()
        for check, queue in new_probes.values():
            queue.submit_measured(check.id, partial(self._queue_answer, check))

    def wait_for_room(self) -> None:
        """Block while ROOM checks of the call center are held, at most for the time that one message can take."""
        _shortest_timeout, longest_timeout = TIMEOUTS
        with self._changed:
            self._changed.wait_for(self._has_room, longest_timeout + 1)

    def _has_room(self) -> bool:
        call_center_ids = [check_id for check_id in self._held_ids if not get_key(check_id)]
        return len(call_center_ids) < ROOM

    def shut_down(self, timeout: float = DRAIN) -> None:
        """Wait for the answers of the running probes. Release the other checks, so that they are re-sent at once."""
        with self._changed:
            self._changed.wait_for(lambda: not self._held_ids, timeout)
            unanswered = list(self._held_ids)
            self._held_ids = set()
        self._renewer.stop()
        with self._renewing, suppress(StoreUnavailable):
            self._leases.renew(unanswered, 0)

    def _queue_answer(self, check: Check, failure: Failure | None, reading: Reading) -> None:
        if isinstance(failure, Unanswered):  # its lease expires, and the outbox sends it again
            self._release([check])
            self._answered()
            return
        cause = failure.cause if failure else None
        answer = with_answer(check, cause)
        if get_key(check.id):  # only named targets keep a reading
            answer = answer._replace(reading=reading)
        self._answers.append(answer)
        self._answered()
        self._sender.wake()

    def _send_answers(self) -> None:
        answers = [self._answers.popleft() for _ in range(len(self._answers))]
        if not answers:
            return
        try:
            self._forward(answers)
        finally:
            self._release(answers)
        sleep_safely(PAUSE)

    def _release(self, checks: Sequence[Check]) -> None:
        with self._changed:
            self._held_ids.difference_update(check.id for check in checks)
            self._changed.notify_all()

    def _renew_leases(self) -> None:
        with self._renewing:
            with self._changed:
                held = list(self._held_ids)
            self._leases.renew(held, self._lease)
