"""Request outcomes, their causes, and the `Account` that collects them."""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import NamedTuple, get_args

from experimento.account.evidence import BrokerDetails, Doubt, QueueWait
from experimento.journal.gaps import Gap
from experimento.journal.lazy import LazyMapping, apply_change, get_loaded
from experimento.journal.tasks import Stage, Task, find_request
from experimento.journal.workers import Publication, Worker
from experimento.runs.models import End


class Outcome(Enum):
    """How a request ended."""

    DONE = "done"
    FAILED = "failed"
    LOST = "lost"
    UNDER_WAY = "under_way"
    STARTED_TWICE = "started_twice"  # done, but one of its tasks ran again (at-least-once delivery)
    EFFECT_TWICE = "effect_twice"  # the witness has more than one effect, or a task finished twice
    INCOMPLETE = "incomplete"  # unknown: the evidence proves no other outcome

    @property
    def is_done(self) -> bool:
        """Whether the request did its work, once or more."""
        return self in (Outcome.DONE, Outcome.STARTED_TWICE, Outcome.EFFECT_TWICE)


_COUNTERS: Mapping[Outcome, End] = {
    Outcome.DONE: "available",
    Outcome.FAILED: "unanswered",
    Outcome.UNDER_WAY: "in_flight",
    Outcome.LOST: "lost_checks",
    Outcome.INCOMPLETE: "cut",
}


class Reason(Enum):
    """Causes of an outcome that a task's `Stage` cannot express."""

    NEVER_SENT = "never sent"  # it was accepted, and no journal knows it
    NO_EFFECT = "no effect"  # all published tasks succeeded, but the witness has no effect
    NO_JOURNAL = "no journal"  # a consumer without a journal reads that queue
    REPEATED = "repeated"  # a task ran again without a retry or requeue
    EFFECTS = "effects"  # the witness has several effects
    MOVING = "moving"  # it appeared lost in only one snapshot
    TOO_FEW = "too few"  # it finished without a required task
    HOP_UNSEEN = "hop unseen"  # it lacks a hop that no request of its kind has, and has other tasks instead
    ONLY_WITNESSED = "only witnessed"  # a witness confirms it, but no journal has its id, so its hops are unchecked
    TOO_MANY = "too many"  # it has more tasks of one name than declared
    EXPIRED = "expired"  # its expiry time has passed, and the broker drops expired messages silently
    SOME_WAIT = "some wait"  # the broker only counts: some of these messages wait in the queue, the others are lost
    BROKER_DOUBTED = "broker doubted"  # it would be lost, but the wrong broker may have been read
    WITNESS_DOUBTED = "witness doubted"  # it has no effect, but the witness is unreadable or may use other ids
    CONTRADICTED = "contradicted"  # one source says that it failed, another that it succeeded
    REDELIVERED = "redelivered"  # the broker delivered one message twice, and both runs finished
    REPUBLISHED = "republished"  # one task id was published more than once, and ran more than once
    RETRIED_TWICE = "retried twice"  # one run published several retries
    BODY_UNSENT = "body never sent"  # a chord's header finished, and its body was never published
    SUCCESSOR_UNSENT = "successor never sent"  # likewise the next step of a chain, or a callback
    RETRY_UNSENT = "retry never sent"  # a run raised Retry without publishing it
    REPLACEMENT_UNSENT = "replacement never sent"  # the canvas that replaced a task did not reach its last step
    PUBLICATION_FAILED = "publication failed"
    IGNORED = "ignored"  # a task raised Ignore: it has no result, and its successors are not published
    HEADER_UNKNOWN = "header unknown"  # a chord's body waits for members that belong to other requests
    END_UNSEEN = "end unseen"  # an older journal has no task with the request's id, and records no successors
    MISSING_LINES = "missing lines"  # its known tasks finished, but a gap in the journals may hide others
    UNSEEN_RUN = "unseen run"  # the witness has its effect, but no journal has a run of one of its tasks
    OTHER_MESSAGES = "other messages"  # no journal knows it, nor some messages in the broker, which may be its own
    BACKEND_FAILED = "backend failed"  # the result backend has FAILURE or REVOKED
    BACKEND_UNFINISHED = "backend unfinished"  # the result backend has a non-final state


@dataclass(frozen=True, slots=True)
class Ending:
    """A request's outcome and the task that determined it. `task` is empty if no journal has the request."""

    fate: Outcome
    cause: Reason | Stage = Stage.FINISHED  # in this order, a stored `ignored` is read as the reason
    task: str = ""
    missing: str = ""  # name of the expected task that is missing

    def is_failure_of(self, task: Task) -> bool:
        """Return whether the request failed with an error that a worker recorded for its task."""
        return self.fate is Outcome.FAILED and self.cause is not Reason.PUBLICATION_FAILED and task.failures > 0


@dataclass(frozen=True, slots=True)
class BrokerSnapshot:
    """A broker snapshot: task ids if they can be read without consuming messages, otherwise queue lengths."""

    ids: Mapping[str, Stage] = field(default_factory=dict)
    counts: Mapping[str, int] = field(default_factory=dict)
    dropped: float = 0.0  # messages that expired before this epoch time may have been dropped; 0: none are
    doubts: Sequence[Doubt] = ()  # reasons to think that the application's messages are elsewhere
    details: BrokerDetails = field(default_factory=BrokerDetails)
    queued: Mapping[str, Sequence[str]] = field(default_factory=dict)  # the waiting ids by queue, if they can be read


class RequestModel(NamedTuple):
    """A request, and a request in memory with the same outcome at an equivalent task."""

    request: str
    model: str  # the request itself, unless it is hidden
    process: str | None = None  # of a hidden request's own task
    why: str = ""  # likewise


@dataclass(frozen=True, slots=True)
class Account:
    """The outcome of every request, by id.

    For large journals `endings` and `tasks` are lazy: they hide most of the requests that are DONE, and no others.
    """

    endings: Mapping[str, Ending]
    tasks: Mapping[str, Task]
    strangers: int  # requests that only the witness knows
    doubts: Sequence[Doubt] = ()  # reasons to distrust a source
    is_partial: bool = False  # journal gaps could hide a request or a run, so the account cannot pass
    gaps: Sequence[Gap] = ()
    respelled: Mapping[str, str] = field(default_factory=dict)  # accepted UUID → its spelling in the journals
    workers: Sequence[Worker] = ()  # those whose settings are recorded, oldest first
    broker: BrokerDetails = field(default_factory=BrokerDetails)
    alive: Mapping[str, bool | None] = field(default_factory=dict)  # processes of unfinished tasks; None: not visible
    listing: Callable[[], Iterator[RequestModel]] | None = field(default=None, compare=False)  # see `likenesses`
    warnings: Sequence[str] = ()  # translated sentences about problems that change no request's outcome
    queues: Mapping[str, QueueWait] = field(default_factory=dict)  # set by `waiting.examine_queues`
    read_publications: Callable[[], Sequence[Publication]] = field(default=tuple, compare=False)  # oldest first

    def likenesses(self) -> Iterator[RequestModel]:
        """Yield every request in order, without loading the hidden ones."""
        if self.listing and isinstance(self.endings, LazyMapping):
            return self.listing()
        return (RequestModel(request, request) for request in self.endings)

    def request(self, name: str) -> str:
        """Return the request of an accepted id, as `endings` names it."""
        return find_request(self.respelled.get(name, name), self.tasks)

    @property
    def sample(self) -> Mapping[str, Task]:
        """The tasks in memory. Each stands for `Task.copies` tasks, which is more than one only in DONE requests."""
        return get_loaded(self.tasks)

    @property
    def own_tasks(self) -> Mapping[str, Task]:
        """Every task of the requests in `endings`, and possibly others. Cheaper than `tasks` for a few requests."""
        if isinstance(self.tasks, LazyMapping) and isinstance(self.endings, LazyMapping):
            return get_loaded(self.tasks.load())  # one step, which may still hide other requests
        return self.sample

    @property
    def contradictions(self) -> dict[str, Ending]:
        """The requests on which the sources disagree."""
        return {
            name: ending for name, ending in get_loaded(self.endings).items() if ending.cause is Reason.CONTRADICTED
        }

    def of(self, *fates: Outcome) -> Mapping[str, Ending]:
        """Return the requests with one of these outcomes."""

        def select(endings: Mapping[str, Ending]) -> dict[str, Ending]:
            return {request: ending for request, ending in endings.items() if ending.fate in fates}

        return apply_change(self.endings, select) if Outcome.DONE in fates else select(get_loaded(self.endings))

    def count(self, *fates: Outcome) -> int:
        """Return the number of requests with one of these outcomes."""
        return len(self.of(*fates))


def store_counts(outcomes: Counter[Outcome]) -> dict[str, int]:
    """Translate counts of outcomes to the counters of a run folder, which are named after the call center's checks."""
    counts: dict[str, int] = dict.fromkeys(get_args(End), 0)
    for outcome, requests in outcomes.items():
        counts[_COUNTERS.get(outcome, "available")] += requests
    return counts
