"""Map the ids that clients and witnesses use to the requests in the journals."""

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from itertools import chain, compress
from math import inf

from comun.inputs.id_spelling import Spellings, similar_ids
from experimento.journal.reader import Journals
from experimento.journal.tasks import Task, find_request


def may_stand_for_request(task: Task) -> bool:
    """Return whether the effect of a request's only known task is that of the whole request."""
    return not (task.parent or task.successors)


class RequestDirectory:
    """Every task and request in the journals as they are now. It holds the ids of hidden tasks, but not the tasks."""

    def __init__(self, journals: Journals) -> None:
        self._sample = journals.sample
        self._hidden: dict[str, str] = {}  # task → request, unless they have one id
        self._request_named_tasks: dict[str, None] = {}  # those other tasks
        self.began: dict[str, float] = {}  # request → the time of its first line, in epoch seconds
        for task_id, task in self._sample.items():
            request = find_request(task_id, self._sample)
            self.began[request] = min((task.first or task.at) / 1e6, self.began.get(request, inf))
        for task_id, request, time in journals.index.hidden_ids() if journals.index else ():
            self.began[request] = time / 1e6
            if task_id == request:
                self._request_named_tasks[task_id] = None
            else:
                self._hidden[task_id] = request

    def request_of(self, name: str) -> str:
        """Return the request of a task; any other id is its own request."""
        return find_request(name, self._sample) if name in self._sample else self._hidden.get(name, name)

    def is_task(self, name: str) -> bool:
        """Return whether an id is that of a task in the journals."""
        return name in self._sample or name in self._request_named_tasks or name in self._hidden

    def find_sole_tasks(self, requests: Collection[str]) -> dict[str, str]:
        """Return the task of each of these requests that consists of one task, if their ids differ."""
        tasks = defaultdict(list)
        for task_id in self.task_ids():
            if (request := self.request_of(task_id)) in requests:
                tasks[request].append(task_id)
        return {
            request: task_id
            for request, (task_id, *others) in tasks.items()
            if not others and task_id != request
            if task_id not in self._sample or may_stand_for_request(self._sample[task_id])
        }

    def task_ids(self) -> Iterator[str]:
        """Yield the id of every task."""
        return chain(self._sample, self._request_named_tasks, self._hidden)

    def spellings(self, others: Collection[str]) -> Spellings:
        """Return the spellings of the journals' ids, and else those of `others`."""
        links = (name for task in self._sample.values() for name in (task.request, task.root, task.parent) if name)
        return Spellings((), self._sample, self._hidden, dict.fromkeys(links), self.began, others)


def find_spellings(names: Collection[str], journals: Journals, others: Collection[str]) -> Spellings:
    """Return the spellings that the journals, or else `others`, have for these names, without holding all their ids."""
    if journals.index is None:
        return Spellings(chain(journals.ids(), others))
    unknown = compress(names, (journals.index.locate(names)["group"] == 0).tobytes())
    return Spellings(similar_ids(unknown, chain(journals.ids(), others)))


def resolve_requests(
    journals: Journals, names: Collection[str], since: float = inf
) -> tuple[dict[str, str], Mapping[str, Task]]:
    """Return the request of each name, and some tasks.

    They include all tasks of those requests, and of any request with a line at `since` (microseconds) or later.
    """
    spellings = find_spellings(names, journals, ())
    journal_ids = {name: spellings(name) for name in names}
    if index := journals.index:
        mentions = index.locate(journal_ids.values())
        index.replay(mentions["group"][index.is_hidden(mentions)])
        index.replay_since(since)
    tasks = journals.sample
    return {name: find_request(journal_id, tasks) for name, journal_id in journal_ids.items()}, tasks
