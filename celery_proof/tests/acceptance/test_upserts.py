"""A view and its task create one row. Whichever adds it, the proof reports a missing write only if the row shows it."""

import pytest

from celery_proof.proof.model.points import has_missing
from celery_proof.tests.support.races.deployment import deploy_races

pytestmark = pytest.mark.extended
MODULE = "celery_proof.tests.support.races.upserts"
slow = pytest.mark.slow
VIEWS = [  # each with its option, and whether some trial leaves the order unfinished
    ("do_update-view_holds", "--errors", False),  # both writes look like inserts
    ("do_update-view_holds-forgotten", "--errors", True),
    ("update_or_create-task_first", "--errors", False),
    pytest.param("do_update-task_holds", "--prove", False, marks=slow),
    pytest.param("do_nothing-task_holds", "--prove", False, marks=slow),
    pytest.param("or_replace-task_first", "--prove", False, marks=slow),
    pytest.param("or_ignore-task_first", "--prove", False, marks=slow),
    pytest.param("or_ignore-task_first-late", "--errors", True, marks=slow),  # the view's `queued` stays
    pytest.param("get_or_create-task_first", "--prove", False, marks=slow),
    pytest.param("get_or_create-task_first-late", "--prove", True, marks=slow),
]


@pytest.fixture(scope="module")
def races(tmp_path_factory):
    with deploy_races(tmp_path_factory.mktemp("upserts"), [f"\nimport {MODULE}\n"]) as races:
        races.views_module = MODULE
        races.allow_kills()
        yield races


@pytest.mark.parametrize(("view", "option", "is_harmful"), VIEWS)
def test_a_write_is_missing_only_if_its_row_ends_otherwise(races, view, option, is_harmful):
    races.diagnose_view(view, option, "--task", "create_or_forget" if "forgotten" in view else "create")

    rows = [row for row in races.report.crashes if row.was_made and row.is_compared]
    reported = {row.point: has_missing(row.effects) for row in rows}
    assert reported == {row.point: races.read_state(row.request) != "done" for row in rows}, races.output
    assert rows
    assert any(reported.values()) is is_harmful
    if not is_harmful:
        assert "late_web" not in {note.code for note in races.report.notes}, races.output
        assert all(row.was_made for row in races.report.crashes if row.point.task), races.output


@slow
@pytest.mark.parametrize("order", ["task_first", "view_first", "by_turns"])
def test_a_view_and_a_task_that_both_get_or_create_an_order_pass(races, order):
    code = races.diagnose_view(f"finish-{order}", "--prove")

    rows = [row for row in races.report.crashes if row.request]
    unfinished = {row.point for row in rows if races.read_state(row.request) != "done"}
    assert unfinished == {row.point for row in rows if has_missing(row.effects)}, races.output
    assert all(point.is_permanent for point in unfinished)  # the task gave up
    assert code == 0, races.output
    assert "ignore_effects" not in races.output
    assert "unknown state" not in races.output
    if order == "task_first":  # the task is held for its error, so it always finds the view's row
        assert "forestalled" in {fact.code for fact in races.report.unexamined}
