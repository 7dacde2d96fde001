"""Read the publications that `celery_accounting` saw inside a transaction with uncommitted writes."""

from collections.abc import Iterable
from pathlib import Path

from celery_accounting.effects.record import EffectKind
from experimento.journal.effects import EffectTail
from experimento.journal.tasks import SECOND
from experimento.journal.workers import Publication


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
