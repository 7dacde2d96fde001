"""Recognise the tasks that are scheduled for so much later that a proof does not wait for them, such as a reminder."""

from collections.abc import Collection, Mapping, Sequence
from math import inf

from celery_accounting.event import Event, Kind
from experimento.journal.worker_records import read_delays
from experimento.system.reading import System


class PostponedTasks:
    """The tasks of a whole proof that are due after `[require] deadline`. The agent never lists a retry."""

    def __init__(self, system: System) -> None:
        self._journals = system.journals
        self._deadline = system.tables.require.deadline
        self._longest = max(self._deadline, system.tables.app.longest if system.tables.app else 0.0)
        self.delays: dict[str, float] = {}  # seconds, by task id
        self.names: set[str] = set()  # of those that the proof's own requests scheduled
        self.scheduled: dict[str, str] = {}  # the names of those same tasks, by id
        self.usual_delays: dict[str, float] = {}  # the shortest without a fault, by task name

    def learn(self, events: Sequence[Event], *, follows_fault: bool) -> None:
        """Add the postponed tasks among some new events.

        A handler may schedule `charge_again` in two minutes, which is a retry by another name. So a task that only a
        fault brings about is waited for up to `[app] longest`.
        """
        messages = [event for event in events if event.kind in (Kind.PUBLISHED, Kind.RECEIVED)]
        recorded = read_delays(self._journals) if messages else {}
        for event in messages:
            limit = self._longest if follows_fault and event.name not in self.names else self._deadline
            if recorded.get(event.task, 0.0) > limit:
                self.delays[event.task] = recorded[event.task]
            if event.kind == Kind.PUBLISHED and event.parent and event.task in self.delays and not follows_fault:
                self.usual_delays[event.name] = min(self.delays[event.task], self.usual_delays.get(event.name, inf))

    def can_wait_for(self, tasks: Collection[str]) -> bool:
        """Return whether one of these postponed tasks is due within `[app] longest`."""
        return any(self._deadline < self.delays[task] <= self._longest for task in tasks)

    def wait_longer(self, tasks: Collection[str]) -> bool:
        """From now on wait up to `[app] longest`, if that is enough for one of these tasks. Return whether it is."""
        if not self.can_wait_for(tasks):
            return False
        self._deadline = self._longest
        self.names.clear()
        self.scheduled = {task: name for task, name in self.scheduled.items() if self.delays[task] > self._longest}
        return True

    def find_awaited_delays(self, tasks: Mapping[str, str]) -> dict[str, float]:
        """Return the longest countdown, by name, of a request's awaited tasks. `tasks` has their names by id."""
        shortest_first = sorted(read_delays(self._journals).items(), key=lambda delay: delay[1])
        return {tasks[task]: seconds for task, seconds in shortest_first if task in tasks}
