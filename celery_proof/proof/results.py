"""The options of a proof, and the results that it collects."""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import batched
from typing import NamedTuple

from celery_proof.proof.compare.usual import UsualRequest
from celery_proof.proof.model.evidence import Evidence
from celery_proof.proof.model.points import BASELINE, CrashPoint, EffectDifference
from celery_proof.proof.model.row import CrashOutcome, CrashRow
from celery_proof.proof.observe.damage import DamagedRequest
from celery_proof.proof.under_load import Proof
from experimento.causes.catalogue import Diagnosis
from experimento.causes.model import Fact

_NAMES_PER_NOTE = 4  # a report cuts a longer text


class ProofRequest(NamedTuple):
    """The options of the proof. The first four concern the kills under load."""

    rate: float
    seconds: float | None
    is_explicit: bool  # the user asked for kills under load, with `--rate` or `--duration`
    causes: Collection[Diagnosis]  # the diagnoses that are or were a risk
    tolerated_hold: float  # seconds: a visibility timeout that the diagnosis lists only as a limit
    format_proof: Callable[[Proof], str]  # formats the result of a kill under load
    tasks: Collection[str] = ()  # the tasks to crash, by full name or dotted suffix; empty means all
    on_request: Callable[[], object] = lambda: None  # called when the request has been followed without a crash
    on_row: Callable[[], object] = lambda: None  # called when a row has been added to the results
    with_crashes: bool = True
    with_errors: bool = False
    is_high_only: bool = False  # only the faults that can give a finding of high severity
    with_overlaps: bool = False
    add_predictions: Callable[[UsualRequest], UsualRequest] = lambda usual: usual  # adds what the settings imply


@dataclass
class ProofResults:
    """What the proof has found so far. It outlives an interrupt."""

    points: list[CrashPoint] = field(default_factory=list)
    rows: list[CrashRow] = field(default_factory=list)
    proofs: list[Proof] = field(default_factory=list)
    notes: list[Fact] = field(default_factory=list)
    unexamined: list[Fact] = field(default_factory=list)
    trials: dict[CrashPoint, Evidence] = field(default_factory=dict)  # that of each row but the first
    usual: UsualRequest | None = None  # None if no effects were recorded
    shortfalls: Sequence[Sequence[EffectDifference]] = ()  # what each request without a fault lacked, if anything
    has_errors: bool = False  # errors were asked for, and the agent can inject them
    task_names: Collection[str] = ()  # all the request's tasks
    planned: frozenset[str] = frozenset()  # the names of the tasks that can be crashed
    idle_tasks: Collection[str] = ()  # those for which the options select no fault
    omitted_trials: int = 0  # those that `is_high_only` left out
    start_failures: Mapping[str, str] = field(default_factory=dict)  # as in `Restarter`
    owed_points: list[CrashPoint] = field(default_factory=list)  # the whole plan, with what `--task` leaves out
    impossible_points: set[CrashPoint] = field(default_factory=set)  # such as a lost answer of SQLite
    brief_tasks: tuple[str, ...] = ()  # those that would get omitted trials if they were in `long_tasks`
    damaged_requests: tuple[DamagedRequest, ...] = ()
    scheduled_tasks: Mapping[str, str] = field(default_factory=dict)  # as `PostponedTasks.scheduled`

    @property
    def has_begun(self) -> bool:
        """Whether it has planned a trial, or seen a normal request come to harm."""
        return bool(self.points) or any(row.diagnoses for row in self.rows)

    @property
    def lacks_accepted_request(self) -> bool:
        """Whether it ended because the application did not take its first request, as when the web server is down."""
        was_turned_away = any(row.outcome is CrashOutcome.UNKNOWN and not row.request for row in self.rows)
        return was_turned_away and not self.has_begun

    def add_note_once(self, note: Fact) -> None:
        if note not in self.notes:
            self.notes.append(note)

    def note_postponed_tasks(self, names: Collection[str]) -> None:
        """List the tasks that were not waited for as unexamined. Unlike a note, that still allows exit code 0."""
        self.task_names = set(self.task_names).difference(names)
        self.unexamined += _make_task_notes("postponed_tasks", names)

    def list_notes(self) -> list[Fact]:
        """Return the notes, followed by notes on the request's tasks that were not crashed."""
        if not (self.rows and self.points):  # without a table, another note says why
            return self.notes
        crashed = {row.point.task for row in self.rows if row.was_made}
        unplanned = set(self.task_names).difference(self.planned, self.idle_tasks)
        return [
            *self.notes,
            *_make_task_notes("not_crashed", self.planned - crashed),
            *_make_task_notes("not_planned", unplanned - crashed),
        ]

    def list_unreached_points(self) -> tuple[CrashPoint, ...]:
        """Return the planned trials that have no row."""
        settled = self.impossible_points.union(row.point for row in self.rows)
        planned = dict.fromkeys([*self.owed_points, *self.points])  # a trial may have added a follow-up
        return tuple(point for point in planned if point not in settled)

    def sort_rows(self) -> tuple[CrashRow, ...]:
        """Return the rows in the order of the request's tasks and steps, rather than as they were made."""
        order = [BASELINE, *self.points]
        return tuple(sorted(self.rows, key=lambda row: order.index(row.point)))


def _make_task_notes(code: str, tasks: Collection[str]) -> Iterator[Fact]:
    """Yield as many notes with this code as it takes to name all the tasks."""
    names = [f"`{name}`" for name in sorted(tasks)]
    for batch in batched(names, _NAMES_PER_NOTE, strict=False):
        yield Fact.of(code, tasks=", ".join(batch))
