"""Let one experiment at a time break a system."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from experimento.output.terminal import echo
from experimento.supervision import fault_events, rollback


@contextmanager
def hold_lock(history: Path) -> Iterator[None]:
    """Hold a system's lock, unless this process has it already. Raises FaultInProgress."""
    if fault_events.get_held_lock(history) is not None:
        yield
        return
    with fault_events.lock_faults(history):
        undo_leftovers(history)  # otherwise the next fault would save the broken state as the one to restore
        yield


def undo_leftovers(history: Path) -> None:
    """Undo the faults of a system's dead experiments, and say so."""
    messages = rollback.replay(history, experiments=False)
    fault_events.record_missing_ends(history)  # before printing, which fails on a closed terminal
    for message in messages:
        echo(message)
