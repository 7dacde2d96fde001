"""Tell the agents which waits the proof skips, and read what became of the request's keys in Redis."""

import json
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

from celery_accounting import faults
from celery_accounting.faults import ClockEvent, ClockEventKind
from celery_proof.processes.agent_files import write_for_agent
from celery_proof.proof.model.row import ExpiredKey


class KeyClock:
    """The clock files of the current request."""

    def __init__(self, folders: Mapping[Path, Path]) -> None:
        self._folders = folders  # each with a file that an agent wrote there
        self._earlier_expired: list[ExpiredKey] = []  # these two are from before the last `restart`
        self._earlier_kept: list[ExpiredKey] = []

    def remove_files(self) -> None:
        for folder in self._folders:
            for path in folder.glob(f"{faults.CLOCK}*"):
                path.unlink(missing_ok=True)

    def reset(self) -> None:
        """Forget the previous request."""
        self._earlier_expired = []
        self._earlier_kept = []
        self.remove_files()
        self._write_file(faults.CLOCK_LOG, ())

    def write(self, events: Sequence[ClockEvent]) -> None:
        """Tell the agents which keys the request has set so far, and which wait the suite is skipping."""
        self._write_file(faults.CLOCK, events)

    def restart(self, events: Sequence[ClockEvent]) -> None:
        """Like `write`, for a wait that follows everything that the agents have logged."""
        self._earlier_expired = self.read_expired_keys()
        self._earlier_kept = self.read_kept_keys()
        self._write_file(faults.CLOCK_LOG, ())
        self.write(events)

    def read_expired_keys(self) -> list[ExpiredKey]:
        """Return the keys that the agents have removed during this request."""
        events = [event for folder in self._folders for event in faults.read_clock(folder)]
        return _add_keys(self._earlier_expired, (event for event in events if event.kind is ClockEventKind.EXPIRED))

    def read_kept_keys(self) -> list[ExpiredKey]:
        """Return the keys that a run may have found although they should have expired."""
        events: list[ClockEvent] = []
        for folder in self._folders:
            events += faults.read_json_lines(folder / faults.CLOCK_KEPT, ClockEvent.parse)
        return _add_keys(self._earlier_kept, events)

    def _write_file(self, name: str, events: Sequence[ClockEvent]) -> None:
        text = "\n".join(map(json.dumps, events))
        for folder, agent_file in self._folders.items():
            if text:
                write_for_agent(folder / name, text, agent_file)
            else:  # an agent that is another user can append only to a log that it has created
                (folder / name).unlink(missing_ok=True)


def _add_keys(earlier: Iterable[ExpiredKey], events: Iterable[ClockEvent]) -> list[ExpiredKey]:
    """Return the earlier keys and those of the events, each name once."""
    keys = {key.name: key for key in earlier}
    for event in events:
        keys.setdefault(event.name, ExpiredKey(event.name, event.expiry, event.wait))
    return list(keys.values())
