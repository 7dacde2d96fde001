"""Find who published each task of a request, and with which arguments."""

from collections import defaultdict
from collections.abc import Collection

from celery_accounting.event import ETA, Event, Kind
from celery_proof.proof.compare.actors import locate_publications
from celery_proof.proof.model.evidence import Observation


class Publications:
    """The publications of the tasks of one observed request."""

    def __init__(self, observation: Observation) -> None:
        self._observation = observation
        self._names = observation.own_tasks
        self._positions = locate_publications(observation.events, observation.operations)
        self._parents = {event.task: event.parent for event in observation.events if self._has_parent(event)}

    def list_tasks(self, name: str) -> list[str]:
        """Return the ids of the tasks with a name, in the order of their publications."""
        tasks = [task for task in self._positions if self._names.get(task) == name]
        return sorted(tasks, key=lambda task: self._positions[task])

    def group_copies(self, name: str) -> list[list[str]]:
        """Return the ids of each group of tasks that have this name and equal arguments.

        A task that polls by publishing itself has no copy, since each of its runs follows from the one before.
        """
        tasks_by_arguments = defaultdict(list)
        for task in self.list_tasks(name):
            ancestors = self._list_lineage(task)[1:]
            if all(self._names[ancestor] != name for ancestor in ancestors):
                publication = self._observation.operations[self._positions[task]].effects[0]
                tasks_by_arguments[publication.item].append(task)
        return [tasks for tasks in tasks_by_arguments.values() if len(tasks) > 1]

    def locate(self, task: str) -> int:
        """Return the position of the operation that published a task."""
        return self._positions[task]

    def map_to_ancestors(self, ancestors: Collection[str]) -> dict[str, str]:
        """Return each of the request's tasks that is one of some tasks or descends from one, with that one."""
        return {task: elder for task in self._names for elder in self._list_lineage(task) if elder in ancestors}

    def name_root(self, task: str) -> str:
        """Return the name of a task's first ancestor, or its own if no task published it."""
        return self._names[self._list_lineage(task)[-1]]

    def is_delayed(self, name: str) -> bool:
        """Return whether every task with a name has a countdown or an ETA, or follows from a task that has one."""
        starts = [event for event in self._observation.events if event.kind == Kind.STARTED]
        prompt_tasks = {start.task for start in starts if ETA not in start.detail}
        tasks = [task for task, task_name in self._names.items() if task_name == name]
        return not any(prompt_tasks.issuperset(self._list_lineage(task)) for task in tasks)

    def _has_parent(self, event: Event) -> bool:
        """A retry is its own parent."""
        return event.parent in self._names and event.parent != event.task

    def _list_lineage(self, task: str) -> list[str]:
        """Return the id of a task, and then those of its ancestors."""
        lineage = [task]
        while (parent := self._parents.get(lineage[-1])) and parent not in lineage:
            lineage.append(parent)
        return lineage
