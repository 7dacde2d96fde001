"""A view and its task may each create one row. A write is missing only if the row ends otherwise."""

import pytest

from celery_accounting.effects.digests import NULL
from celery_accounting.effects.record import Action, Effect, EffectKind, RowChange
from celery_proof.proof.compare.comparison import compare_effects
from celery_proof.proof.compare.reference import Reference
from celery_proof.proof.model.recording import WEB, OwnedEffect, Recording

TASK, OTHER = "task", "other"
VARIES = "varies"  # stands for a value that differs in each request


def write(owner, before=None, *, action=Action.SET, key="a", line=1, **after):
    """Return a statement for each request. It is an upsert by default, and adds its row unless it has `before`."""

    def make(request):
        def digest(values):
            return {name: (request if value == VARIES else value,) for name, value in values.items()}

        row = {"id": (request + key,)}
        old = None if before is None else row | digest(before)
        change = RowChange("orders", request + key, old, digest(after) if old else row | digest(after), keys=["id"])
        return OwnedEffect(owner, Effect(EffectKind.SQL, "orders", (f"{owner}.py:{line}",), action, changes=[change]))

    return make


def insert(owner, **fields):
    return write(owner, action=Action.ADD, **fields)


def compare(usual, trial, *, disrupted=TASK, has_rerun=True):
    def record(writes, request):
        return Recording([make(request) for make in writes])

    reference = Reference([record(usual, "1"), record(usual, "2")], web="web")
    rerun = [disrupted] if has_rerun else []
    differences = compare_effects(reference, record(trial, "3"), disrupted=[disrupted], rerun=rerun)
    return [f"{difference.deviation} {difference.task}" for difference in differences]


DONE, QUEUED = {"state": "done"}, {"state": "queued"}
TOTAL = {"total": VARIES}


@pytest.mark.parametrize(
    ("usual", "trial", "differences"),
    [
        # Two upserts at the same moment look like two inserts, in either order.
        ([write(WEB, **DONE), write(TASK, **DONE)], [write(WEB, **DONE), write(TASK, DONE)], []),
        ([write(TASK, **DONE), write(WEB, **DONE)], [write(WEB, **DONE), write(TASK, DONE)], []),
        ([write(WEB, **QUEUED), write(TASK, **DONE)], [write(WEB, **QUEUED), write(TASK, QUEUED, **DONE)], []),
        ([write(WEB, **QUEUED), write(TASK, QUEUED, **DONE)], [write(WEB, **QUEUED), write(TASK, **DONE)], []),
        ([write(WEB, **QUEUED), write(TASK, **DONE)], [write(WEB, **QUEUED)], ["missing task"]),
        ([write(OTHER, **DONE), write(TASK, **DONE)], [write(OTHER, **DONE), write(TASK, DONE)], []),
        # The task usually comes first.
        ([write(TASK, **TOTAL), write(WEB, TOTAL)], [write(WEB, **TOTAL), write(TASK, TOTAL)], []),
        # With `get_or_create` or `INSERT OR IGNORE`, the second of them writes nothing.
        ([insert(TASK, **TOTAL)], [insert(WEB, **TOTAL)], []),
        ([insert(WEB, **TOTAL)], [insert(TASK, **TOTAL)], []),
        ([insert(TASK, **DONE)], [insert(WEB, **QUEUED)], ["missing task"]),
        ([insert(TASK, **TOTAL)], [insert(WEB, total=NULL)], ["missing task"]),
        # The task finds the view's row, and updates it on another line.
        ([insert(TASK, **DONE)], [insert(WEB, **QUEUED), write(TASK, QUEUED, line=2, **DONE)], []),
        # Each has a row of its own, even if SQLite reuses the key.
        ([insert(WEB, **DONE), insert(TASK, key="b", **DONE)], [insert(WEB, **DONE)], ["missing task"]),
        ([insert(WEB, **DONE), insert(TASK, **DONE)], [insert(WEB, **DONE)], ["missing task"]),
        (
            [insert(OTHER, **DONE), insert(TASK, key="b", **DONE)],
            [insert(TASK, **DONE), insert(TASK, key="b", **DONE)],
            ["missing other"],
        ),
    ],
)
def test_a_row_may_come_from_either_creator_if_it_ends_the_same(usual, trial, differences):
    assert compare(usual, trial) == differences


@pytest.mark.parametrize(("values", "differences"), [(DONE, []), (TOTAL, ["missing task"])])
def test_a_task_that_never_finished_may_have_had_its_own_value(values, differences):
    assert compare([write(TASK, **values), write(WEB, values)], [write(WEB, **values)], has_rerun=False) == differences


def test_the_task_makes_up_for_the_upsert_of_a_view_that_died():
    usual = [write(WEB, **DONE), write(TASK, **DONE)]
    assert compare(usual, [write(TASK, **DONE)], disrupted=WEB, has_rerun=False) == []
