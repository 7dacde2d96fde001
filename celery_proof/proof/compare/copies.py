"""Count the work of only one copy of a task, if its copies do the same work even without a fault.

Two `post_save` receivers publish `welcome(user)`, and both copies send the mail. The baselines then have that bug, so
a trial that sends one mail has lost nothing. It has a repeat only if one copy sends two.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace

from celery_accounting.effects.record import EffectKind, Operation
from celery_proof.proof.compare.publications import Publications
from celery_proof.proof.model.evidence import Observation
from celery_proof.proof.model.recording import OwnedEffect


def find_equal_calls(observation: Observation) -> dict[str, list[OwnedEffect]]:
    """Return, by a task's name, the mails and calls that a copy or its descendants made after another copy had."""
    publications = Publications(observation)
    calls_by_name = defaultdict(list)
    for name in dict.fromkeys(observation.own_tasks.values()):
        for copies in publications.group_copies(name):
            for call in _list_equal_calls(observation.operations, publications.map_to_ancestors(copies)):
                calls_by_name[name].append(call)
    return dict(calls_by_name)


def _list_equal_calls(operations: Iterable[Operation], copy_by_task: Mapping[str, str]) -> Iterator[OwnedEffect]:
    first_callers: dict[tuple[str, ...], str] = {}
    for operation in operations:
        copy = copy_by_task.get(operation.task)
        if not (copy and operation.has_ended):
            continue
        calls = [effect for effect in operation.effects if effect.kind in (EffectKind.MAIL, EffectKind.HTTP)]
        for call in calls:
            first_caller = first_callers.setdefault((call.site, call.item, *call.content), copy)
            if first_caller != copy:
                yield OwnedEffect(operation.name, call)


def keep_busiest_copies(observation: Observation, names: Collection[str]) -> Sequence[Operation]:
    """Return the operations, where each site of these tasks has the effects of only the copy that had most."""
    publications = Publications(observation)
    operations = observation.operations
    for name in sorted(names):
        for copies in publications.group_copies(name):
            operations = list(_keep_busiest_copy(operations, publications.map_to_ancestors(copies)))
    return operations


def _keep_busiest_copy(operations: Sequence[Operation], copy_by_task: Mapping[str, str]) -> Iterator[Operation]:
    def is_by_copy(operation: Operation) -> bool:
        return operation.has_ended and operation.task in copy_by_task

    counts_by_site: dict[str, Counter[str]] = defaultdict(Counter)
    for operation in filter(is_by_copy, operations):
        for effect in operation.effects:
            counts_by_site[effect.site][copy_by_task[operation.task]] += 1
    busiest_copies = {site: max(counts, key=counts.__getitem__) for site, counts in counts_by_site.items()}
    for operation in operations:
        if is_by_copy(operation):
            copy = copy_by_task[operation.task]
            kept = [effect for effect in operation.effects if busiest_copies[effect.site] == copy]
            yield operation._replace(effects=kept)
        else:
            yield operation


def keep_one_publication(baseline: Observation, names: Collection[str]) -> Observation:
    """Return a baseline as it would be if it published each of these tasks once."""
    publications = Publications(baseline)
    operations = list(keep_busiest_copies(baseline, names))
    spare_copies = [copy for name in names for copies in publications.group_copies(name) for copy in copies[1:]]
    for position in map(publications.locate, spare_copies):
        operations[position] = operations[position]._replace(effects=())
    spare_tasks = publications.map_to_ancestors(spare_copies)
    events = [event for event in baseline.events if event.task not in spare_tasks]
    return replace(baseline, operations=operations, events=events)
