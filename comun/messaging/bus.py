"""The bus: what a role speaks through. Checks arrive at a task by the map, and go on by it."""

import logging
import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

from celery import signals
from celery.worker import state as worker_state

from comun.clock import Clock
from comun.config.settings import Settings
from comun.messages import MAX_BATCH, Check, Hop, Role, Route, decode, encode, stamp
from comun.messaging.celery_app import KEPT as KEPT  # noqa: PLC0414 a released name
from comun.messaging.celery_app import SUITE_TASKS, SuiteCelery, keep_in_work
from comun.messaging.delayed_hops import UnderWay
from comun.messaging.envelope import task_headers, wrap
from comun.messaging.interface import Put
from comun.store import heartbeat
from comun.store.outbox import Outbox
from comun.store.retry import Loop, insist, retries

__all__ = ["Bus", "keep_in_work"]

log = logging.getLogger(__name__)
Work = Callable[[list[Check]], tuple[Sequence[Check], str]]
SMALL = 16  # checks; a batch up to this size tells the log of every hop
LATER = (Hop.REQUESTED, Hop.ANSWERED, Hop.RETURNED)  # hops a larger batch tells of with the next one


class Bus:
    """What a role speaks through: its Celery application, its store and its clock."""

    def __init__(self, settings: Settings, role: Role, *, clock: Clock | None = None) -> None:
        self.celery = SuiteCelery(settings, role.id)
        self.celery.set_default()  # for `shared_task` and signatures, in every thread
        self.store = self.celery.store
        self.queues = self.celery.queues
        self.clock = clock or Clock()
        self.takes_time: Callable[[], bool] = lambda: False  # whether the role's batches have to be waited for
        self._role = role
        self._under_way = UnderWay(self.send, Outbox(self.store).in_flight)
        self._answered = 0
        self._heart: Loop | None = None  # once it consumes
        self._rate_limits: dict[str, Any] = {}  # task → token bucket or None, once it consumes
        self._when_ready: list[Callable[[], object]] = [self._beat]
        signals.worker_ready.connect(self._on_ready, weak=False)

    def task(
        self, route: Route, *, stamp_last: bool = False, portion: Callable[[], int | None] = lambda: None
    ) -> Callable[[Work], Work]:
        """Make what a role does with the checks that arrive by a route a Celery task; the checks it returns go on.

        1. Read the batch and put the time on each trail; a clock that shows an absurd time is waited for, as the next
        hop would refuse its stamp. 2. Do the role's work; with `stamp_last` the hop is made when that is done. 3. Tell
        the log and send the checks to the task that follows, as many in a message as `portion` says (None: all).
        4. Say on the console what the role returned besides, now that it is true. A malformed batch ends the task with
        MalformedMessage, and becomes a dead letter.
        """
        hop, then = route.hop, route.then
        if hop is None:
            raise ValueError(f"no check arrives by {route}")

        def register(work: Work) -> Work:
            @self.celery.task(name=route.task, ignore_result=True)  # type: ignore[untyped-decorator]
            def arrive(batch: object) -> None:
                checks = decode(batch, hop - 1)
                if self._heart and self.takes_time():
                    self._heart.wake()  # what is in hand is not to be doubted, even if others overtake it at once
                if not stamp_last:
                    checks = insist(lambda: stamp(checks, self.clock.take))
                done, said = work(checks)
                if stamp_last:
                    done = insist(lambda: stamp(done, self.clock.take))
                self.send(done, hop, then, portion())
                if said:
                    log.info(said)  # the program's own text: as an argument it would be one line, and cut

            return work

        return register

    def send(self, checks: Sequence[Check], hop: Hop, to: Route | None = None, portion: int | None = None) -> None:
        """Send checks that have made a hop to the next task, or else to the log; waits while the broker is away.

        `portion` is how many a message holds at the most. Of a hop on the way the log hears if the check does not end
        at once, and of a large batch only of one such hop: the rest is in the trail (decisions 0007 and 0033).
        """
        if not checks:
            return
        wire, size = encode(checks), portion or MAX_BATCH
        route, first = (to, ()) if to else (Route.WRITE_LOG, (int(hop),))
        parts = [wire[at : at + size] for at in range(0, len(wire), size)]
        self._publish(route, [(*first, part) for part in parts])
        if to and (len(checks) <= SMALL or hop not in LATER):
            self._under_way.made(checks, hop)

    def _publish(self, route: Route, calls: Sequence[tuple[object, ...]]) -> None:
        """Send a message for each tuple of arguments in one round trip, between Celery's two publish signals."""
        put: list[Put] = []
        sent, address = [], {"exchange": "", "routing_key": route.queue}
        for args in calls:
            headers = task_headers(route, os.urandom(16).hex())
            call: dict[str, Any] = {"body": (args, {}, {}), "headers": headers, **address}
            signals.before_task_publish.send(route.task, **call, properties={}, declare=[], retry_policy={})
            put.append((route.queue, wrap(route, headers["id"], *args, headers=headers)))
            sent.append(call)
        insist(lambda: self.queues.put(put))
        for call in reversed(sent):  # handlers may nest: OpenTelemetry's open and close a span
            signals.after_task_publish.send(route.task, **call)

    def when_ready(self, action: Callable[[], object]) -> None:
        """Have `action` called once in the worker's main process when it starts consuming."""
        self._when_ready.append(action)

    def _on_ready(self, sender: Any = None, **_: Any) -> None:
        if sender is not None and sender.app is self.celery:
            self._rate_limits = sender.task_buckets
            for action in self._when_ready:
                action()

    def answered(self) -> None:
        """Note that one more check was answered within a batch that takes time, which the heartbeat counts too."""
        self._answered += 1

    def _beat(self) -> None:
        self._heart = heartbeat.start(self.store, self._role.id, self._done, self._in_hand)

    def _done(self) -> int:
        """Count progress for the supervisor, which restarts a worker whose count stands still while messages wait.

        A user's task may run, or wait for its rate limit, for any time; and a pool's child cannot report its progress.
        """
        active, limits = tuple(worker_state.active_requests), tuple(self._rate_limits.values())
        is_busy = any(request.type not in SUITE_TASKS or request.worker_pid != os.getpid() for request in active)
        self._answered += is_busy or any(bucket and bucket.contents for bucket in limits)
        return int(sum(worker_state.total_count.values()) + retries.total() + self._answered)

    def _in_hand(self) -> list[str]:
        if not self.takes_time():
            return []
        for _turn in range(3):
            # The set changed meanwhile (the worker takes and ends messages beside), or a batch is malformed.
            with suppress(RuntimeError, LookupError, TypeError, ValueError):
                batches = [request.args[0] for request in worker_state.reserved_requests if request.type in SUITE_TASKS]
                return [check_id for batch in batches for check_id, *_rest in batch]
        return []
