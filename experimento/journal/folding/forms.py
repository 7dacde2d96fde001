"""Decide which tasks and requests may be folded, by running the ordinary code on one example of each."""

from collections.abc import Callable, Hashable, Mapping
from dataclasses import fields
from functools import partial

import numpy as np

from celery_accounting.event import Event, Role
from comun.inputs.id_spelling import is_canonical
from experimento.journal.folding.digests import Digests, Integers
from experimento.journal.folding.lines import LineStore
from experimento.journal.folding.shapes import IGNORED, UNFOLDABLE
from experimento.journal.folding.storage import Table
from experimento.journal.gaps import Damage, Writer, infer_gaps
from experimento.journal.tasks import Stage, Task, determine_stage, find_request

EventRecorder = Callable[[dict[str, Task], Event, Writer], None]
"""Records a line in some tasks. Raises ValueError."""

# Fields whose values vary among equivalent tasks. Any other field must be equal.
_VARIABLE = frozenset(
    ("request", "parent", "root", "process", "receiver", "host", "at", "first", "ended", "expires", "why")
)
_FIELDS = [field.name for field in fields(Task) if field.name not in (*_VARIABLE, "successors", "steps")]


class TaskForms:
    """Numbers the forms of finished tasks. Lines in another order often give the same form."""

    def __init__(self, lines: LineStore, note: EventRecorder) -> None:
        self._lines = lines
        self._record_event = note
        self._by_signature: dict[int, int] = {}
        self._numbers: dict[Hashable, int] = {}

    def __call__(self, signatures: Digests, lines_of: Callable[[int], Table]) -> Integers:
        """Return the form of each signature. `lines_of` gives the lines of a task with the signature at an index."""
        forms = np.empty(len(signatures), np.int64)
        for index, signature in enumerate(signatures.tolist()):
            if signature not in self._by_signature:
                self._by_signature[signature] = self._compute_form(lines_of(index))
            forms[index] = self._by_signature[signature]
        return forms

    def _compute_form(self, rows: Table) -> int:
        if rows["is_ignored"].any():
            return IGNORED if rows["is_ignored"].all() else UNFOLDABLE
        if rows["is_annotation"][0]:  # its earlier lines name another request
            return UNFOLDABLE
        tasks: dict[str, Task] = {}
        for _line in self._lines.replay(rows, partial(self._record_event, tasks)):
            pass
        task = next(iter(tasks.values()))
        if not _is_finished(task):
            return UNFOLDABLE
        form = (
            *(getattr(task, name) for name in _FIELDS),
            *(bool(getattr(task, name)) for name in sorted(_VARIABLE)),
            bool(is_canonical(task.request or task.root)),
            *((successor.role, bool(successor.task), successor.name) for successor in task.successors),
        )
        return self._numbers.setdefault(form, IGNORED + 1 + len(self._numbers))


def _is_finished(task: Task) -> bool:
    """Return whether a task has finished, whichever processes are alive and whatever other requests show."""
    # Without a request header, the members of a chord whose body has no id are searched for among all tasks.
    has_open_chord = not task.request and any(
        successor.role is Role.CHORD and not successor.task for successor in task.successors
    )
    is_recorded = task.started > 0 and not task.runners
    return (
        is_recorded and not has_open_chord and determine_stage("", task, {}, (), lambda _task: True) is Stage.FINISHED
    )


def find_sole_request(tasks: Mapping[str, Task], *, has_receipts: bool) -> str | None:
    """Return the request of a group's tasks; None if there are several, or they reveal a gap at their times.

    `has_receipts`: whether any task in the journals was received.
    """
    requests = {find_request(task_id, tasks) for task_id in tasks}
    gaps = infer_gaps({**tasks, "": Task(received=int(has_receipts))}, ())
    return requests.pop() if len(requests) == 1 and all(gap.damage is Damage.PUBLISHER for gap in gaps) else None
