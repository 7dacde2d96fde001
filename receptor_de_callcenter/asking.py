"""Probe a component for a batch of checks concurrently, with bounded threads and a bounded wait."""

import logging
import math
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from enum import Enum
from queue import Empty, SimpleQueue

from comun.messages import Status

log = logging.getLogger(__name__)
SLACK = 0.5  # extra seconds to wait for a batch, beyond its calls' timeouts
MOST_LOST = 256  # maximum hung threads; at this limit, probing stops


class Trouble(Enum):
    """The reason why a probe gave no valid answer, as shown in the worker's log. It counts as unavailable."""

    LATE = "sin respuesta a tiempo"
    UNREADABLE = "con una respuesta que no se entiende"


Answer = tuple[Status, Trouble | None]
LATE: Answer = (Status.UNAVAILABLE, Trouble.LATE)


class Asker:
    """Runs a probe for each check, `at_once` at a time, with a `timeout` in seconds per call."""

    def __init__(
        self, ask: Callable[[str], bool], *, timeout: float, at_once: int, answered: Callable[[], object] = bool
    ) -> None:
        """`ask` is a probe, as defined in `components`. `answered` is called after each answer, to report progress."""
        self._ask = ask
        self._timeout = timeout
        self._at_once = at_once
        self._answered = answered
        self._lost: list[threading.Thread] = []

    def all(self, ids: Sequence[str]) -> list[Answer]:
        """Return the answer for each check, in order.

        Python cannot kill a thread, so a thread stuck in a user's function is abandoned. Its check and any checks not
        probed by the batch's deadline are answered as LATE.
        """
        self._lost = [thread for thread in self._lost if thread.is_alive()]
        if len(self._lost) >= MOST_LOST:
            log.error("Ya no se pregunta: %d llamadas no han vuelto", len(self._lost))
            return [LATE] * len(ids)
        pending, finished = deque(enumerate(ids)), SimpleQueue[tuple[int, Answer]]()

        def work() -> None:
            while True:
                try:
                    index, check_id = pending.popleft()
                except IndexError:
                    return
                finished.put((index, self._one(check_id)))

        threads = [threading.Thread(target=work, daemon=True) for _ in range(min(len(ids), self._at_once))]
        for thread in threads:
            thread.start()
        answers: list[Answer] = [LATE] * len(ids)
        until = time.monotonic() + math.ceil(len(ids) / self._at_once) * self._timeout + SLACK
        for _ in ids:
            try:
                index, answer = finished.get(timeout=max(0.0, until - time.monotonic()))
            except Empty:
                pending.clear()
                self._lost += threads
                break
            answers[index] = answer
            self._answered()
        return answers

    def _one(self, check_id: str) -> Answer:
        began = time.monotonic()
        try:
            available = self._ask(check_id)
        except TimeoutError:
            return LATE
        except Exception as exc:  # noqa: BLE001 every check gets an answer, whatever the probe raises
            log.debug("%s: %r", check_id, exc)
            return Status.UNAVAILABLE, Trouble.UNREADABLE
        if time.monotonic() - began > self._timeout:
            return LATE
        return (Status.AVAILABLE if available else Status.UNAVAILABLE), None
