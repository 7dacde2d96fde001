"""Read from another system's journals when failed requests ended and when a replacement worker became ready."""

from collections.abc import Iterable, Mapping, Sequence

from celery_accounting.event import Event, Kind
from experimento.account.directory import resolve_requests
from experimento.journal.reader import Journals
from experimento.journal.tasks import find_request
from experimento.system.evidence.application import ApplicationEvidence

_MIN_QUEUE_TIME = 250_000  # queue time in microseconds that shows a message was waiting for a worker


def find_end_times(evidence: ApplicationEvidence, journals: Journals, ids: Sequence[str]) -> dict[str, int]:
    """Return the time of the last event of each of these requests whose tasks have all ended (microseconds).

    Raises ConfigurationError or StoreUnavailable.
    """
    names = evidence.known_as(ids)
    request_by_name, tasks = resolve_requests(journals, names.values())
    last_times: dict[str, int] = {}
    unfinished = set[str]()
    for task_id, task in tasks.items():
        request = find_request(task_id, tasks)
        last_times[request] = max(last_times.get(request, 0), task.at)
        if not (task.finished or task.failures):
            unfinished.add(request)
    requests = {record_id: request_by_name[name] for record_id, name in names.items()}
    return {
        record_id: last_times[request]
        for record_id, request in requests.items()
        if request in last_times and request not in unfinished
    }


def find_replacement_time(events: Iterable[Event], sent: Mapping[str, int], injected: int, undone: int) -> int:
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
    old_workers = {event.process for event in receipts if int(event.time) < injected}
    stopped_workers = old_workers - {event.process for event in receipts if int(event.time) > undone + _MIN_QUEUE_TIME}
    queues = {event.detail for event in receipts if event.process in stopped_workers}
    first = next((event for event in receipts if event.process not in old_workers and event.detail in queues), None)
    if first is None or int(first.time) - published.get(first.task, int(first.time)) < _MIN_QUEUE_TIME:
        return 0
    return int(first.time)
