"""Read the publications that `celery_accounting` saw inside a transaction with uncommitted writes."""

from collections.abc import Collection, Iterable, Sequence
from pathlib import Path

from celery_accounting.effects.record import EffectKind
from celery_accounting.event import Kind
from experimento.journal.containers import Container, drop_replaced_workers
from experimento.journal.effects import EffectTail
from experimento.journal.reader import Journals, stream_events
from experimento.journal.tasks import SECOND
from experimento.journal.worker_records import Liveness, read_publishers, read_workers
from experimento.journal.workers import Publication, select_current_publishers


def read_publications(folders: Iterable[Path]) -> list[Publication]:
    """Return the publications in the effects files, oldest first."""
    publications = {}
    for _folder, host, operation in EffectTail(folders, from_start=True).read():
        write = operation.uncommitted
        for effect in (effect for effect in operation.effects if effect.kind is EffectKind.PUBLISH):
            key = host, operation.process, operation.number  # of both lines of the operation
            if write or key not in publications:
                publications[key] = Publication(
                    host, operation.process, operation.time / SECOND, effect.target, effect.where, operation.task, write
                )
    return sorted(publications.values(), key=lambda publication: publication.time)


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
