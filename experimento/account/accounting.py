"""The account (pure): each request of an application ends in exactly one way, and what did not end well has a place."""

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Container, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum

from experimento.account.evidence import Doubt, Source, State
from experimento.account.journals import Gap
from experimento.account.tasks import Stage, Task, settle

USUAL = 0.9  # share of a task's runs that send another one, from which on its absence is worth telling


class Fate(Enum):
    """How a request ended."""

    DONE = "done"
    FAILED = "failed"
    LOST = "lost"
    UNDER_WAY = "under_way"
    STARTED_TWICE = "started_twice"  # done, but a task of it ran again: "at least once" is not "exactly once"
    EFFECT_TWICE = "effect_twice"  # the witness has more than one effect
    INCOMPLETE = "incomplete"  # it would be lost, but a journal or a part of one is missing


class Cause(Enum):
    """What the stage of a task does not tell."""

    NEVER_SENT = "never sent"  # it was accepted, and no journal knows it
    NO_EFFECT = "no effect"  # all that was sent ended well, and the witness does not know it
    NO_JOURNAL = "no journal"  # somebody who keeps no journal takes what is in that queue
    REPEATED = "repeated"  # a task ran again although no run of it had asked for that
    EFFECTS = "effects"  # the witness has several
    MOVING = "moving"  # it seemed lost for a moment
    TOO_FEW = "too few"  # it ended well without a task that every request has
    TOO_MANY = "too many"  # it has more tasks of one name than every request has
    EXPIRED = "expired"  # nobody took it before its limit, and the broker drops such a message without a word
    SOME_WAIT = "some wait"  # the broker only counts: some of these messages wait in the queue, the others are lost
    BROKER_DOUBTED = "broker doubted"  # it would be lost, but the wrong broker may have been read
    WITNESS_DOUBTED = "witness doubted"  # it has no effect, but the witness could not be read properly
    CONTRADICTED = "contradicted"  # one source says that it failed, another that it succeeded
    REDELIVERED = "redelivered"  # the broker delivered one message twice, and both runs finished


@dataclass(frozen=True, slots=True)
class Ending:
    """How a request ended, and the task that tells (none if no journal knows the request)."""

    fate: Fate
    cause: Stage | Cause = Stage.FINISHED
    task: str = ""
    missing: str = ""  # the task that usually follows that one, and was not sent


@dataclass(frozen=True, slots=True)
class Held:
    """What the broker has: the ids, where they can be read without touching a message, else how many in each queue."""

    ids: Mapping[str, Stage] = field(default_factory=dict)
    counts: Mapping[str, int] = field(default_factory=dict)
    dropped: float = 0.0  # what expired before (seconds since the epoch), it may have dropped; 0: it drops nothing
    doubts: Sequence[Doubt] = ()  # reasons to think that the application's messages are elsewhere


@dataclass(frozen=True, slots=True)
class Account:
    """How all requests ended, by their ids."""

    endings: Mapping[str, Ending]
    tasks: Mapping[str, Task]
    strangers: int  # requests that only the witness knows
    doubts: Sequence[Doubt] = ()  # of the broker and the witnesses
    is_partial: bool = False  # the journals lack lines that could hide a request or a run: there is no all-clear

    @property
    def contradictions(self) -> dict[str, Ending]:
        """The requests on which the sources disagree."""
        return {request: ending for request, ending in self.endings.items() if ending.cause is Cause.CONTRADICTED}

    def of(self, *fates: Fate) -> dict[str, Ending]:
        """Return the requests that ended in one of these ways."""
        return {request: ending for request, ending in self.endings.items() if ending.fate in fates}


def account(
    tasks: Mapping[str, Task],
    held: Held,
    gaps: Sequence[Gap],
    *,
    lives: Callable[[Task], bool],
    effects: Mapping[str, int] | None = None,
    accepted: Collection[str] | None = None,
    states: Mapping[str, State] | None = None,
    doubts: Sequence[Doubt] = (),
    counts_effects: bool = True,
) -> Account:
    """Join what the journals say with the broker and the witness.

    `lives`: whether the process that had a task last is still there. `effects`: how many each request had; None if
    there is no witness. `accepted`: the requests that this is about; None for all that the journals know. Both may name
    a request by the id of any of its tasks.
    """
    # 1. How far each task came.
    went_on = {task.parent for task in tasks.values() if task.parent}
    for task_id, task in tasks.items():
        task.stage = settle(task_id, task, held.ids, went_on, lives)
    unsure = _doubts(tasks, went_on, held.counts)
    # 2. Of each request the task that speaks for it: one that is pending, else one that is lost, else a failed one.
    speakers: dict[str, tuple[int, str]] = {}
    for task_id, task in tasks.items():
        request = request_of(task_id, tasks)
        if (weight := _weight(task)) > speakers.get(request, (-1, ""))[0]:
            speakers[request] = weight, task_id
    # 3. How each ended: that it did, a witness knows best.
    seen = Counter[str]()
    for name, times in (effects or {}).items():
        seen[request_of(name, tasks)] += times
    endings = {}
    for request in speakers if accepted is None else {request_of(name, tasks) for name in accepted}:
        if seen[request] > 1:
            endings[request] = Ending(Fate.EFFECT_TWICE, Cause.EFFECTS, speakers.get(request, (0, ""))[1])
        elif request in speakers:
            speaker = speakers[request][1]
            ending = _ending(speaker, tasks[speaker], unsure, gaps, held.dropped)
            if effects is not None:
                ending = _witnessed(ending, tasks[speaker], gaps, there=seen[request] > 0)
            endings[request] = ending
        else:
            fate = Fate.DONE if seen[request] else Fate.INCOMPLETE if gaps else Fate.LOST
            endings[request] = Ending(fate, Cause.NEVER_SENT)
    # 4. Nothing is lost as long as any message of it comes again, be it that of a task which has ended.
    for task_id, stage in held.ids.items():
        request = request_of(task_id, tasks)
        if request in endings and endings[request].fate in (Fate.LOST, Fate.INCOMPLETE):
            endings[request] = Ending(Fate.UNDER_WAY, stage, task_id)
    _place(endings, tasks)
    doubts = (*held.doubts, *doubts)
    for request in [request for request, ending in endings.items() if ending.fate is Fate.LOST and doubts]:
        cause = Cause.BROKER_DOUBTED if doubts[0].source is Source.BROKER else Cause.WITNESS_DOUBTED
        endings[request] = replace(endings[request], fate=Fate.INCOMPLETE, cause=cause)
    return Account(endings, tasks, sum(request not in speakers for request in seen), doubts)


def confirmed(account: Account, before: Collection[str]) -> Account:
    """Call lost, or incomplete, only what had been so `before`: the rest was on its way while somebody looked."""
    doubtful = account.of(Fate.LOST, Fate.INCOMPLETE)
    moving = {name: Ending(Fate.UNDER_WAY, Cause.MOVING, doubtful[name].task) for name in doubtful.keys() - before}
    return replace(account, endings={**account.endings, **moving})


def request_of(task_id: str, tasks: Mapping[str, Task]) -> str:
    """Return the request that a task belongs to; one without our header belongs to that of who published it."""
    if (task := tasks.get(task_id)) and task.request:
        return task.request
    passed = set[str]()
    while (task := tasks.get(task_id)) and task_id not in passed:
        if task.request:
            return task.request
        passed.add(task_id)
        task_id = task.parent or task.root or task_id
    return task_id


def _doubts(tasks: Mapping[str, Task], went_on: Container[str], waiting: Mapping[str, int]) -> dict[str, Cause]:
    """Tell of which queues it can't be said that a message is lost; where all of them may wait, they are pending."""
    read = {task.queue for task in tasks.values() if task.received}
    lost: dict[str, list[Task]] = defaultdict(list)
    doubts = {}
    for task_id, task in tasks.items():
        if task.stage is not Stage.FINISHED and task.stage.is_lost:
            lost[task.queue].append(task)
        if task.queue not in read or (not task.received and task_id in went_on):
            doubts[task.queue] = Cause.NO_JOURNAL
    for queue, gone in lost.items():
        if waiting.get(queue, 0) >= len(gone):
            for task in gone:
                task.stage = Stage.QUEUED
        elif waiting.get(queue):
            doubts[queue] = Cause.SOME_WAIT
    return doubts


def _weight(task: Task) -> int:
    if task.stage is Stage.FINISHED:
        return int(task.repeated)
    if task.stage.is_pending:
        return 4
    return 3 if task.stage.is_lost else 2


def _ending(task_id: str, task: Task, doubts: Mapping[str, Cause], gaps: Sequence[Gap], dropped: float) -> Ending:
    """Tell how a request ended by the task that speaks for it."""
    if task.stage.is_pending:
        return Ending(Fate.UNDER_WAY, task.stage, task_id)
    if task.stage is Stage.HANDED_OVER and 0 < task.expires < dropped:
        return Ending(Fate.INCOMPLETE, Cause.EXPIRED, task_id)
    if task.stage.is_lost:
        hidden = task.queue in doubts or any(gap.may_hide(task) for gap in gaps)
        return Ending(Fate.INCOMPLETE if hidden else Fate.LOST, doubts.get(task.queue, task.stage), task_id)
    if task.stage is Stage.FAILED:
        return Ending(Fate.FAILED, task.stage, task_id)
    return Ending(Fate.STARTED_TWICE, Cause.REPEATED, task_id) if task.repeated else Ending(Fate.DONE, task=task_id)


def _witnessed(ending: Ending, task: Task, gaps: Sequence[Gap], *, there: bool) -> Ending:
    """Hold an ending against the witness: an effect proves the end, and its absence that something is missing.

    What `task`, the last that is known, has sent may be in lines that are not there.
    """
    if there:
        return ending if ending.fate is Fate.STARTED_TWICE else Ending(Fate.DONE, task=ending.task)
    if ending.fate in (Fate.DONE, Fate.STARTED_TWICE):
        hidden = any(gap.may_hide(task) for gap in gaps)
        return Ending(Fate.INCOMPLETE if hidden else Fate.LOST, Cause.NO_EFFECT, ending.task)
    return ending


def _place(endings: dict[str, Ending], tasks: Mapping[str, Task]) -> None:
    """Say after which task those ended that have no effect, and what the others of its name send then."""
    silent = {request for request, ending in endings.items() if ending.cause is Cause.NO_EFFECT}
    if not silent:
        return
    sent: dict[str, set[str]] = defaultdict(set)  # task → the names of what it sent
    for task in tasks.values():
        sent[task.parent].add(task.name)
    runs = Counter(task.name for task in tasks.values())
    followed = Counter((task.name, name) for task_id, task in tasks.items() for name in sent.get(task_id, ()))
    usual = {pair for pair, times in followed.items() if times >= USUAL * runs[pair[0]]}
    theirs = [task_id for task_id in tasks if request_of(task_id, tasks) in silent]
    names: dict[str, set[str]] = defaultdict(set)  # request → its tasks': of a chord any one sends what follows
    for task_id in theirs:
        names[request_of(task_id, tasks)].add(tasks[task_id].name)
    for task_id in sorted(theirs, key=lambda each: _depth(each, tasks)):  # of several ends the last one tells
        if not endings[request := request_of(task_id, tasks)].missing:
            name = tasks[task_id].name
            missing = next((after for before, after in usual if before == name and after not in names[request]), "")
            if missing or task_id not in sent:
                endings[request] = replace(endings[request], task=task_id, missing=missing)


def _depth(task_id: str, tasks: Mapping[str, Task]) -> int:
    """Count the tasks that led to this one."""
    passed = set[str]()
    while (task := tasks.get(task_id)) and task_id not in passed:
        passed.add(task_id)
        task_id = task.parent
    return len(passed)
