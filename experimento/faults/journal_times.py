"""Read from another system's journals when failed requests ended and when a replacement worker became ready."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress

from celery_accounting.event import Event, Kind, parse
from experimento.account.accounting import request_of
from experimento.account.directory import resolve
from experimento.account.journals import Journals
from experimento.system.application import Evidence

_WAITED = 250_000  # queue time in microseconds that shows a message was waiting for a worker


def ended_at(evidence: Evidence, journals: Journals, ids: Sequence[str]) -> dict[str, int]:
    """Return the time of the last event of each of these requests whose tasks have all ended (microseconds).

    Raises ConfigurationError or StoreUnavailable.
    """
    names = evidence.known_as(ids)
    known, tasks = resolve(journals, names.values())
    last: dict[str, int] = {}
    unfinished = set[str]()
    for task_id, task in tasks.items():
        request = request_of(task_id, tasks)
        last[request] = max(last.get(request, 0), task.at)
        if not (task.finished or task.failed or task.rejected or task.revoked):
            unfinished.add(request)
    requests = {record_id: known[name] for record_id, name in names.items()}
    return {
        record_id: last[request]
        for record_id, request in requests.items()
        if request in last and request not in unfinished
    }


def events_since(journals: Journals, start: int) -> Iterator[Event]:
    """Yield the publications and receipts from `start` on (microseconds). Raises OSError."""
    for path in journals.files():
        with suppress(FileNotFoundError), journals.open(path) as lines:  # it may have been rotated
            for line in lines:
                with suppress(ValueError):  # the account reports unreadable lines
                    event = parse(line.decode(errors="replace").rstrip("\n"))
                    if event.kind in (Kind.PUBLISHED, Kind.RECEIVED) and int(event.time) >= start:
                        yield event


def replacement_ready(events: Iterable[Event], sent: Mapping[str, int], injected: int, undone: int) -> int:
    """Return when a worker that replaced a stopped one received its first message; 0 if the journals do not show it.

    A stopped worker received messages before the fault and none after it. The time counts only if the message had to
    wait: otherwise the new worker was idle, and ready earlier. `sent` has the times of the load's own requests, by id:
    a task that the load publishes has no publication in any journal.
    """
    ordered = sorted(events, key=lambda event: int(event.time))
    published = dict(sent) | {
        event.task: int(event.time) for event in reversed(ordered) if event.kind == Kind.PUBLISHED
    }
    receipts = [event for event in ordered if event.kind == Kind.RECEIVED]
    old = {event.process for event in receipts if int(event.time) < injected}
    stopped = old - {event.process for event in receipts if int(event.time) > undone + _WAITED}
    queues = {event.detail for event in receipts if event.process in stopped}
    first = next((event for event in receipts if event.process not in old and event.detail in queues), None)
    if first is None or int(first.time) - published.get(first.task, int(first.time)) < _WAITED:
        return 0
    return int(first.time)
