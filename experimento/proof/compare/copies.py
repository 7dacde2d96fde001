"""Find the copies of a task that do the same work even without a fault.

Two `post_save` receivers publish `welcome(user)`, and both copies send the mail. The baselines then have that bug, so
a trial that sends one mail has lost nothing. Copies are tasks with one name and equal arguments.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace

from celery_accounting.effects.record import EffectKind, Operation
from experimento.proof.compare.actors import locate_publications
from experimento.proof.model.evidence import Observation
from experimento.proof.model.recording import OwnedEffect


class Copies:
    """The copies in one baseline that make equal mails or HTTP calls, themselves or through their descendants."""

    def __init__(self, baseline: Observation) -> None:
        self._baseline = baseline
        self._publications = locate_publications(baseline.events, baseline.operations)
        self._parents = {event.task: event.parent for event in baseline.events if event.parent not in ("", event.task)}
        self._groups: list[Sequence[str]] = []  # each has the ids of one task's copies, in the order of publication
        self.equal_calls: list[OwnedEffect] = []
        for copies in self._group_by_arguments():
            if calls := self._list_equal_calls(copies):
                self._groups.append(copies)
                self.equal_calls += calls

    @property
    def task_names(self) -> set[str]:
        """The names of the copies and their descendants."""
        own_tasks = self._baseline.own_tasks
        return {own_tasks[task] for copies in self._groups for task in self._map_tasks_to_copies(copies)}

    def keep_one_copy(self) -> Observation:
        """Return the baseline as it would be with one publication of each task. Each site keeps its busiest copy."""
        operations = list(self._baseline.operations)
        spare_tasks: set[str] = set()
        for copies in self._groups:
            copy_by_task = self._map_tasks_to_copies(copies)
            operations = list(_keep_busiest_copy(operations, copy_by_task))
            spare_tasks |= {task for task, copy in copy_by_task.items() if copy != copies[0]}
            for spare_copy in copies[1:]:
                position = self._publications[spare_copy]
                operations[position] = operations[position]._replace(effects=())
        events = [event for event in self._baseline.events if event.task not in spare_tasks]
        return replace(self._baseline, operations=operations, events=events)

    def _group_by_arguments(self) -> list[list[str]]:
        """Return each group of two or more copies. A task that publishes itself again is one task's retry."""
        own_tasks = self._baseline.own_tasks
        tasks_by_message = defaultdict(list)
        for task, position in self._publications.items():
            publication = self._baseline.operations[position].effects[0]
            is_retry = own_tasks.get(self._parents.get(task, "")) == publication.target
            if task in own_tasks and publication.item and not is_retry:
                tasks_by_message[publication.target, publication.item].append(task)
        return [tasks for tasks in tasks_by_message.values() if len(tasks) > 1]

    def _map_tasks_to_copies(self, copies: Collection[str]) -> dict[str, str]:
        """Return the copy that each of the request's tasks is, or descends from."""
        copy_by_task = {copy: copy for copy in copies}
        for task in self._baseline.own_tasks:  # a parent precedes its children
            if (parent := self._parents.get(task)) in copy_by_task:
                copy_by_task.setdefault(task, copy_by_task[parent])
        return copy_by_task

    def _list_equal_calls(self, copies: Collection[str]) -> list[OwnedEffect]:
        """Return each mail or call that another of these copies had already made."""
        copy_by_task = self._map_tasks_to_copies(copies)
        first_callers: dict[tuple[str, ...], str] = {}
        equal_calls = []
        for operation in self._baseline.operations:
            if not (operation.has_ended and operation.task in copy_by_task):
                continue
            copy = copy_by_task[operation.task]
            calls = [effect for effect in operation.effects if effect.kind in (EffectKind.MAIL, EffectKind.HTTP)]
            for call in calls:
                if first_callers.setdefault((call.site, call.item, *call.content), copy) != copy:
                    equal_calls.append(OwnedEffect(operation.name, call))
        return equal_calls


def _keep_busiest_copy(operations: Sequence[Operation], copy_by_task: Mapping[str, str]) -> Iterator[Operation]:
    """Yield the operations, with the effects at each site of only the copy that had most of them."""
    counts_by_site: dict[str, Counter[str]] = defaultdict(Counter)
    for operation in operations:
        if operation.has_ended and operation.task in copy_by_task:
            for effect in operation.effects:
                counts_by_site[effect.site][copy_by_task[operation.task]] += 1
    busiest_copies = {site: counts.most_common(1)[0][0] for site, counts in counts_by_site.items()}
    for operation in operations:
        if copy := copy_by_task.get(operation.task):
            kept = [effect for effect in operation.effects if busiest_copies.get(effect.site) == copy]
            yield operation._replace(effects=kept)
        else:
            yield operation
