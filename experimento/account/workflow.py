"""Follow Celery canvases: find the published successors, and infer from them which tasks returned."""

import re
from collections import defaultdict
from collections.abc import Mapping

from celery_accounting.event import CHORD_UNLOCK, Role, Successor
from experimento.journal.tasks import Task

_UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")


class Workflow:
    """An index of the parent and successor links between tasks."""

    def __init__(self, tasks: Mapping[str, Task]) -> None:
        self._tasks = tasks
        self._children: dict[str, list[str]] = defaultdict(list)
        self._members: dict[Successor, list[str]] = defaultdict(list)  # successor with an id → the tasks before it
        for task_id, task in tasks.items():
            if task.parent:
                self._children[task.parent].append(task_id)
            for successor in task.successors:
                if successor.task:
                    self._members[successor].append(task_id)
        self._expected = {successor.task for successor in self._members}
        self._sent: dict[Successor, bool] = {}
        # Unless the application names its requests, each has the id of its last task.
        self._is_named_by_celery = any(task.parent and task.request == task_id for task_id, task in tasks.items())

    def members(self, successor: Successor) -> list[str]:
        """Return the tasks that are known to precede a successor: for a chord's body, its header."""
        return self._members.get(successor, [])

    def unsent(self, task_id: str) -> list[Successor]:
        """Return the successors of a task that no journal has."""
        return [successor for successor in self._tasks[task_id].successors if not self._is_sent(task_id, successor)]

    def returned(self) -> set[str]:
        """Return the tasks that must have returned because Celery published their successors."""
        return {
            task_id
            for task_id, task in self._tasks.items()
            if task.runners or task.replaced
            if self._has_returned(task_id)
        }

    def has_children(self, task_id: str) -> bool:
        """Return whether a task published another one."""
        return task_id in self._children

    def follows_a_repeat(self, task_id: str) -> bool:
        """Return whether an ancestor was interrupted and run again, so that it may have sent a partial canvas."""
        visited = {task_id}
        while (task_id := self._tasks[task_id].parent) in self._tasks and task_id not in visited:
            if self._tasks[task_id].started > self._tasks[task_id].finished and self._tasks[task_id].repeated:
                return True
            visited.add(task_id)
        return False

    def has_namesake(self, task_id: str, siblings: list[str]) -> bool:
        """Return whether the task's publisher sent another task of the same name, possibly a second attempt."""
        task = self._tasks[task_id]
        others = (self._tasks[other] for other in siblings if other != task_id)
        return any(other.published and (other.name, other.parent) == (task.name, task.parent) for other in others)

    def may_lack_its_end(self, request: str, task_ids: list[str]) -> bool:
        """Return whether a request lacks the task that it is named after, in a journal that records no successors."""
        if request in self._tasks or not self._is_named_by_celery or not _UUID.fullmatch(request):
            return False
        return not any(self._tasks[task_id].has_canvas for task_id in task_ids)

    def _has_returned(self, task_id: str) -> bool:
        task = self._tasks[task_id]
        if task.replaced:  # no task reuses the id if the replacement ends in a group
            is_waiting = task.resent or task.started > task.replaced or self._is_awaited(task_id)
            return task.has_canvas and self.has_children(task_id) and not is_waiting
        if not task.has_canvas:  # older journals cannot distinguish a successor from a task published mid-run
            return self.has_children(task_id)
        return bool(task.successors) and not self.unsent(task_id)

    def _is_awaited(self, task_id: str) -> bool:
        """Return whether a task in the replacement canvas is expected to publish this id again."""
        pending = list(self._children.get(task_id, ()))
        visited = {task_id}
        while pending:
            if (descendant := pending.pop()) not in visited:
                visited.add(descendant)
                if any(successor.task == task_id for successor in self._tasks[descendant].successors):
                    return True
                pending += self._children.get(descendant, ())
        return False

    def _is_sent(self, task_id: str, successor: Successor) -> bool:
        if successor.task in self._tasks:
            return True
        if successor.role is not Role.CHORD or not successor.task:
            return self._has_child(self._list_senders(task_id, successor), successor)
        if successor not in self._sent:
            self._sent[successor] = self._has_child(self._members[successor], successor)
        return self._sent[successor]

    def _list_senders(self, task_id: str, successor: Successor) -> list[str]:
        if successor.role is not Role.CHORD:
            return [task_id]
        request = self._tasks[task_id].request
        return [
            other for other, task in self._tasks.items() if task.request == request and successor in task.successors
        ]

    def _has_child(self, senders: list[str], successor: Successor) -> bool:
        """Match by name: a callback has no id until it is published, and Celery renumbers some nested canvases."""
        return any(
            self._tasks[child].name == successor.name and child not in self._expected
            for sender in senders
            for child in self._children.get(sender, ())
        )


def is_poller(task: Task) -> bool:
    """Return whether a task only polls a chord's header. It polls forever if a member is lost."""
    return task.name == CHORD_UNLOCK
