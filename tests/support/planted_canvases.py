"""A simulated Celery application: random canvases with one planted outcome each, and the evidence that they leave.

The lines are those of the real writer; tests/integration/experimento/account/test_account_canvases.py
checks the same outcomes on a worker.
"""

import uuid
from collections import Counter, defaultdict
from dataclasses import dataclass, field

from celery_accounting.event import Role, Successor, compose
from experimento.account.evidence import TaskState
from experimento.account.outcomes import Outcome
from experimento.journal.tasks import Stage

WORKERS = ("north", "south")
PLANTS = {  # what happens to one task of a request → the outcome of the request
    "nothing": Outcome.DONE,
    "retry": Outcome.DONE,
    "retry without throw": Outcome.DONE,
    "requeue": Outcome.DONE,
    "replace": Outcome.DONE,
    "killed and redelivered": Outcome.STARTED_TWICE,
    "redelivered": Outcome.EFFECT_TWICE,
    "fail": Outcome.FAILED,
    "retries exhausted": Outcome.FAILED,
    "revoked": Outcome.FAILED,
    "unregistered": Outcome.FAILED,
    "queued": Outcome.UNDER_WAY,
    "lost in the hand-over": Outcome.LOST,
    "dropped": Outcome.LOST,
    "killed": Outcome.LOST,
    "killed after a subtask": Outcome.LOST,
    "retry unsent": Outcome.LOST,
    "retry lost": Outcome.LOST,
    "successor unsent": Outcome.LOST,
    "ignore": Outcome.LOST,
}
_NEED_A_SUCCESSOR = ("successor unsent", "ignore")


@dataclass
class Node:
    """A task of a canvas."""

    id: str
    name: str
    role: Role | None = None
    after: list["Node"] = field(default_factory=list)  # published when all of `waits_for` have succeeded
    waits_for: int = 1
    plant: str = "nothing"
    arrivals: int = 0


class World:
    """Runs canvases, and keeps the journal lines of each host, the broker's messages and both kinds of witness."""

    def __init__(self, chance):
        self.chance = chance
        self.lines = defaultdict(list)
        self.held, self.states, self.effects, self.planted = {}, {}, Counter(), {}
        self._numbers, self._now = Counter(), 1_700_000_000_000_000
        self._offsets = {host: chance.randint(-60, 60) * 1_000_000 for host in ("web", *WORKERS)}
        for host in WORKERS:
            for peer in ("", *(f"celery@{other}" for other in WORKERS if other != host)):
                self._write((host, "main"), "worker", "", "", "", "", f"celery@{host}", peer)

    def request(self):
        """Run one random canvas."""
        self._now += 5_000_000
        self._nodes = []
        first, last = self._canvas(depth=2)
        end = self._node()
        self._join(last, [end])
        self._request = end.id
        plant = self.chance.choice([*PLANTS, *["nothing"] * 5])
        victim = self.chance.choice(self._nodes[:-1] if plant in _NEED_A_SUCCESSOR else self._nodes)
        victim.plant, self.planted[end.id] = plant, plant
        for node in first:
            self._tell(("web", "app"), "published", node, "", "celery")
        for node in first:
            self._deliver(node, "")
        if plant == "redelivered" and victim is not end:
            self.effects[end.id] = 2  # the witness counts the work of every task

    def _node(self):
        self._nodes.append(Node(self._id(), self.chance.choice(["fetch", "resize", "store"])))
        return self._nodes[-1]

    def _id(self):
        return str(uuid.UUID(int=self.chance.getrandbits(128)))

    def _canvas(self, depth):
        """Return the first and the last tasks of a task, a chain or a group."""
        kind = self.chance.choice(["task", "chain", "group"]) if depth else "task"
        if kind == "task":
            node = self._node()
            return [node], [node]
        (first, last), (other_first, other_last) = self._canvas(depth - 1), self._canvas(depth - 1)
        if kind == "group":
            return first + other_first, last + other_last
        self._join(last, other_first)
        return first, other_last

    def _join(self, before, after):
        role = Role.CHORD if len(before) > 1 else self.chance.choice([Role.CHAIN, Role.LINK])
        for node in before:
            node.role, node.after = role, after
        for node in after:
            node.waits_for = len(before)

    def _write(self, process, kind, *columns):
        host, name = process
        self._now += 1_000
        self._numbers[process] += 1
        time = self._now + self._offsets[host]
        self.lines[host].append(compose(f"1.{name}", self._numbers[process], time, kind, *columns))

    def _tell(self, process, kind, node, parent, detail=""):
        self._write(process, kind, node.id, self._request, parent, self._request, node.name, detail)

    def _start(self, node, parent, attempt=1):
        """Deliver a message to a worker and start it; return the pool's child."""
        host = self.chance.choice(WORKERS)
        child = host, self._id()[:8] if node.plant.startswith("killed") else self.chance.choice(["one", "two"])
        self._tell((host, "main"), "received", node, parent, "celery")
        self._tell(child, "started", node, parent, f"attempt {attempt}")
        if node.after:
            last = node.after[-1]
            successor = Successor(node.role, "" if node.role is Role.LINK else last.id, last.name)
            self._tell(child, "expects", node, parent, str(successor))
        return child

    def _deliver(self, node, parent):
        plant, main = node.plant, (self.chance.choice(WORKERS), "main")
        if plant == "queued":
            self.held[node.id] = Stage.QUEUED
        elif plant == "dropped":
            self._tell((main[0], self._id()[:8]), "received", node, parent, "celery")
        elif plant in ("revoked", "unregistered"):
            self._tell(main, "revoked" if plant == "revoked" else "rejected", node, parent, plant)
            self.states[node.id] = TaskState.REVOKED if plant == "revoked" else TaskState.FAILED
        elif plant != "lost in the hand-over" and (child := self._attempts(node, parent)):
            self._end(node, parent, child)

    def _attempts(self, node, parent):
        """Run all but the end of the last attempt; return its process, or None if there is no such end."""
        plant, child = node.plant, self._start(node, parent)
        if plant == "killed after a subtask":
            subtask = Node(self._id(), "notify")
            self._tell(child, "published", subtask, node.id, "celery")
            self._deliver(subtask, node.id)
        if plant in ("retry", "retry without throw", "retries exhausted", "retry lost", "replace"):
            self._tell(child, "published", node, node.id, "celery")
        ends = {"retry without throw": ("retried", ""), "replace": ("finished", "replaced")}
        ends |= {"requeue": ("rejected", "requeue"), "redelivered": ("finished", "")}
        ends |= dict.fromkeys(("retry", "retries exhausted", "retry lost", "retry unsent"), ("retried", "Retry"))
        if plant in ends:
            self._tell(child, ends[plant][0], node, parent, ends[plant][1])
        if plant in ("killed", "killed after a subtask", "retry lost", "retry unsent"):
            return None
        if plant == "redelivered" and node.id == self._request:
            self.effects[node.id] += 1
        if plant in ends or plant == "killed and redelivered":
            return self._start(node, parent, attempt=1 + plant.startswith("retr"))
        return child

    def _end(self, node, parent, child):
        if node.plant in ("fail", "retries exhausted"):
            self._tell(child, "failed", node, parent, "ValueError")
            self.states[node.id] = TaskState.FAILED
            return
        ready = []
        for successor in node.after if node.plant not in _NEED_A_SUCCESSOR else ():
            successor.arrivals += 1
            if successor.arrivals == successor.waits_for:
                self._tell(child, "published", successor, node.id, "celery")
                ready.append(successor)
        self._tell(child, "finished", node, parent, "ignored" if node.plant == "ignore" else "")
        if node.plant != "ignore":
            self.states[node.id] = TaskState.SUCCEEDED
        if node.id == self._request:
            self.effects[node.id] += 1
        for successor in ready:
            self._deliver(successor, node.id)
