"""The locks that the steps of an experiment take, so that `chaos run` excludes other faults as `faults run` does."""

import threading
from collections.abc import Container
from contextlib import ExitStack
from pathlib import Path

from experimento.output.terminal import echo
from experimento.supervision import fault_events, rollback


class StepLocks:
    """Locks that one step takes and a later one releases, each named by the history folder of its system."""

    def __init__(self) -> None:
        self._taken: dict[Path, ExitStack] = {}
        self._mutex = threading.Lock()  # the load is a step in another thread

    def take(self, history: Path) -> None:
        """Take a system's lock unless this process has it, and undo what a dead holder left. Raises FaultInProgress."""
        with self._mutex:
            if fault_events.get_held_lock(history) is not None:
                return
            lock = ExitStack()
            lock.enter_context(fault_events.lock_faults(history))
            self._taken[history] = lock
            # Otherwise the next fault would save the broken state as the one to restore.
            messages = rollback.replay(history, experiments=False)
            fault_events.record_missing_ends(history)
        for message in messages:
            echo(message)

    def release(self, *, keep: Container[Path]) -> None:
        """Release the locks that `take` took, except those in `keep`."""
        with self._mutex:
            for history in [history for history in self._taken if history not in keep]:
                self._taken.pop(history).close()
