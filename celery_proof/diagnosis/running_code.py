"""Tell the records of the processes that still run from those of the processes that they replaced."""

from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from pathlib import Path

from celery_accounting.event import Kind
from experimento.journal import segments
from experimento.journal.containers import Container, find_record_files
from experimento.journal.reader import Journals, stream_events
from experimento.journal.tasks import SECOND
from experimento.journal.worker_records import Liveness, read_publishers, read_workers
from experimento.journal.workers import Publication, Publisher, Worker

PUBLISHER_SILENCE = 86_400.0  # seconds after which a publisher that cannot be checked is taken to have ended


def select_running(
    publications: Sequence[Publication], folders: Sequence[Path], containers: Sequence[Container], now: float
) -> list[Publication]:
    """Return the publications whose code still runs. Raises OSError.

    A replaced pool process leaves its code in the worker that forked it. A replaced web worker may have loaded new
    code, as after a reload. A process that cannot be checked runs until its record has a successor.
    """
    if not publications:
        return []
    liveness = Liveness(folders, containers)
    workers = drop_replaced_workers(read_workers(folders, containers), folders)
    current = {(worker.host, worker.process) for worker in workers if worker.is_alive is not False}
    current |= {
        (publisher.host, publisher.process) for publisher in select_current_publishers(read_publishers(folders), now)
    }
    receipts = _list_receipts(folders, {publication.parent for publication in publications} - {""})

    def find_main_process(publication: Publication) -> str:
        earlier = [receipt for receipt in receipts.get(publication.parent, ()) if receipt[0] <= publication.time]
        return max(earlier)[1] if earlier else publication.process

    def is_running(host: str, process: str) -> bool:
        is_alive = liveness.check(host, process)
        return (host, process) in current if is_alive is None else is_alive

    owners = [(publication.host, find_main_process(publication)) for publication in publications]
    running = {owner for owner in set(owners) if is_running(*owner)}
    return [publication for publication, owner in zip(publications, owners, strict=True) if owner in running]


def _list_receipts(folders: Sequence[Path], tasks: Collection[str]) -> dict[str, list[tuple[float, str]]]:
    """Return the time and the worker's main process of each receipt of these task ids."""
    receipts: dict[str, list[tuple[float, str]]] = {}
    for event in stream_events(Journals(tuple(folders))) if tasks else ():
        if event.kind == Kind.RECEIVED and event.task in tasks:
            receipts.setdefault(event.task, []).append((int(event.time) / SECOND, event.process))
    return receipts


def drop_replaced_workers(workers: Iterable[Worker], folders: Iterable[Path]) -> list[Worker]:
    """Leave out the workers whose container seems to have been recreated, which gives it a new hostname.

    Such a worker cannot be checked, and has been silent since a later one with its name and queues started,
    whether or not that one still runs. A replica that has only been idle counts again with its next task.
    """
    workers = list(workers)
    last_writes = dict[str, float]()
    for path in find_record_files(folders, segments.SUFFIX):
        with suppress(OSError):
            host = path.stem.rpartition(".")[0]
            last_writes[host] = max(last_writes.get(host, 0.0), path.stat().st_mtime)

    def replaces(new: Worker, old: Worker) -> bool:
        is_same_service = old.node.partition("@")[0] == new.node.partition("@")[0] and {*old.queues} <= {*new.queues}
        last_sign = max(old.started, 0.0 if old.host == new.host else last_writes.get(old.host, 0.0))
        return is_same_service and last_sign < new.started

    return [old for old in workers if old.is_alive is not None or not any(replaces(new, old) for new in workers)]


def select_current_publishers(publishers: Collection[Publisher], now: float) -> list[Publisher]:
    """Return the running publishers.

    One that cannot be checked has ended if it has not published for a day, or since a successor began to.
    """
    latest_starts = {
        publisher.role: publisher.started for publisher in sorted(publishers, key=lambda publisher: publisher.started)
    }

    def is_outdated(publisher: Publisher) -> bool:
        successor = latest_starts[publisher.role]
        return now - publisher.seen > PUBLISHER_SILENCE or successor > max(publisher.seen, publisher.started)

    return [
        publisher
        for publisher in publishers
        if publisher.is_alive or (publisher.is_alive is None and not is_outdated(publisher))
    ]
