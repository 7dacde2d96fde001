"""The log manager's task: write what is new, let the ended checks leave the outbox, and the old ones the ledger."""

import logging
import math
import threading
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Any

from comun.bus import Bus
from comun.errors import FilesUnavailable, MalformedMessage, SuiteError
from comun.language import _
from comun.loop import Loop, insist
from comun.messages import Check, Hop, Route, decode
from comun.outbox import Outbox
from log_manager.ledger import LOOKED_AT, Ledger
from log_manager.lines import plain_line

log = logging.getLogger(__name__)
TRAIL_LENGTH = {**{hop: int(hop) for hop in Hop}, Hop.ABANDONED: 2}  # requested and abandoned
PAUSE = 1.0  # seconds between two looks, unless there is more to do
HELD = 0.1  # seconds that a hop waits for the check's end; twice as long at the most


class Retention:
    """Cuts the ledger as it grows: a little after each batch, so that no batch waits for it."""

    def __init__(self, ledger: Ledger, kept: float, clock: Callable[[], int], pause: float = PAUSE) -> None:
        """`kept`: seconds from a check's request on, 0 for ever; `clock` tells microseconds since the epoch."""
        self.next = 0.0 if kept else math.inf  # monotonic seconds: when a step is due
        self._ledger = ledger
        self._kept = kept
        self._clock = clock
        self._pause = pause

    def step(self) -> None:
        """Let some of the checks leave that are old enough; what goes wrong is tried again with another batch."""
        self.next = time.monotonic() + self._pause
        with suppress(SuiteError):
            if self._ledger.cut(self._clock() - int(self._kept * 1e6)) == LOOKED_AT:
                self.next = 0.0


class OnTheWay:
    """Hops of checks under way: written a moment later, unless the check's end comes first, which tells of them too.

    What is held here as a process dies comes with the check's next hop: each tells of those before it.
    """

    def __init__(self, write: Callable[[Hop, Sequence[Check]], object], held: float = HELD) -> None:
        self._write = write
        self._held = held
        self._latest: dict[str, tuple[Hop, Check]] = {}
        self._lock = threading.Lock()
        self._writing = threading.Lock()
        self._loop = Loop("hops", self._wait_and_write, lambda: 0.0 if self._latest else None)

    def told(self, hop: Hop, checks: Sequence[Check]) -> None:
        """Hold what a batch tells of, if it is news."""
        with self._lock:
            for check in checks:
                if hop > self._latest.get(check.id, (0,))[0]:
                    self._latest[check.id] = hop, check
        self._loop.wake()

    def ended(self, checks: Sequence[Check]) -> None:
        with self._lock:
            for check in checks:
                self._latest.pop(check.id, None)

    def write(self, only: Iterable[str] | None = None) -> None:
        """Write what is held of some checks, or of all; what another thread is writing is written too by then."""
        insist(self._take_turn)
        try:
            with self._lock:
                ids = list(self._latest) if only is None else only
                latest = [self._latest.pop(check_id) for check_id in ids if check_id in self._latest]
            by_hop: dict[Hop, list[Check]] = {}
            for hop, check in latest:
                by_hop.setdefault(hop, []).append(check)
            for hop in sorted(by_hop):
                self._write(hop, by_hop[hop])
        finally:
            self._writing.release()

    def _take_turn(self) -> None:
        if not self._writing.acquire(timeout=PAUSE):  # on a full disk the other insists for as long as it is
            raise FilesUnavailable("las líneas de antes no se han podido escribir aún")

    def _wait_and_write(self) -> None:
        waiting = list(self._latest)  # who comes meanwhile has the next turn, and most have ended by then
        time.sleep(self._held)
        self.write(waiting)


def register(bus: Bus, ledger: Ledger, outbox: Outbox, retention: Retention) -> None:
    def write(hop: Hop, checks: Sequence[Check]) -> None:
        written = insist(lambda: ledger.record(hop, checks))
        log.info("Líneas escritas: %d (salto %d, %d consultas)", written, hop, len(checks))

    on_the_way = OnTheWay(write)

    @bus.celery.task(name=Route.WRITE_LOG.task, bind=True)  # type: ignore[untyped-decorator]
    def write_log(task: Any, *args: object, **named: object) -> None:
        """Accept `(hop, batch)` from the suite, and `(component, message, date)` from anyone's own component."""
        if len(args) != 2 or named:
            line = plain_line(*args, **named)
            insist(lambda: ledger.record_plain(task.request.id, line))
            return
        number, batch = args
        if type(number) is not int or number not in TRAIL_LENGTH:
            raise MalformedMessage(_("salto desconocido: {found}", found=repr(str(number)[:64])))
        hop = Hop(number)
        checks = decode(batch, TRAIL_LENGTH[hop])
        if hop < Hop.RECEIVED:
            on_the_way.told(hop, checks)
            return
        if hop is Hop.ABANDONED:  # it does not tell of the hops before, and none is written after it
            on_the_way.write()
        else:
            on_the_way.ended(checks)
        write(hop, checks)
        insist(lambda: outbox.finish([check.id for check in checks]))
        if time.monotonic() >= retention.next:
            retention.step()
