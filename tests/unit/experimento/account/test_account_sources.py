"""Sources that contradict each other or cannot be trusted, and several runs of one task id."""

from types import SimpleNamespace
from uuid import uuid4

import pytest

from celery_accounting.canvas import successors
from celery_accounting.event import Role, Successor
from experimento.account.accounting import build_account
from experimento.account.evidence import Doubt, Source, TaskState
from experimento.account.outcomes import BrokerSnapshot, Outcome, Reason
from experimento.exits import Exit
from experimento.journal.tasks import Stage
from experimento.reports import account
from experimento.system.evidence.sources import EFFECT_READERS
from experimento.system.file.schema import WITNESS_KINDS
from tests.unit.experimento.account.test_account import ALIVE, WHOLE, made, on

RUN, FAILS, KILLED = "received started finished", "published received started failed", "published received started"
WRONG_BROKER = BrokerSnapshot(doubts=[Doubt(Source.BROKER, "no bindings")])
NO_WITNESS = {"effects": {}, "doubts": [Doubt(Source.WITNESS, "401")]}


def account_of(*events, held=None, **sources):
    return build_account(
        made(*events), held or BrokerSnapshot(), (), lives=lambda task: ALIVE in task.process, **sources
    )


@pytest.mark.parametrize(
    ("text", "sources", "fate", "cause", "code"),
    [
        # Contradictions.
        (f"a: {FAILS}", {"effects": {"a": 1}}, Outcome.FAILED, Reason.CONTRADICTED, 3),
        (f"a: {FAILS}", {"states": {"a": TaskState.SUCCEEDED}}, Outcome.FAILED, Reason.CONTRADICTED, 3),
        ("a: published received revoked", {"effects": {"a": 1}}, Outcome.FAILED, Reason.CONTRADICTED, 3),
        (f"a: {WHOLE}", {"states": {"a": TaskState.FAILED}}, Outcome.FAILED, Reason.CONTRADICTED, 3),
        (f"a: {WHOLE}, b: published", {"effects": {"a": 1}}, Outcome.INCOMPLETE, Reason.UNSEEN_RUN, 2),
        # An effect does not end a workflow that goes on.
        (
            f"a: {WHOLE}, b: published",
            {"effects": {"a": 1}, "held": BrokerSnapshot({"b": Stage.QUEUED})},
            Outcome.UNDER_WAY,
            Stage.QUEUED,
            2,
        ),
        # The result backend agrees, or supplies an end; a missing result may have expired.
        (f"a: {FAILS}", {"states": {"a": TaskState.FAILED}}, Outcome.FAILED, Stage.FAILED, 0),
        (f"a: {KILLED}", {"states": {"a": TaskState.FAILED}}, Outcome.FAILED, Reason.BACKEND_FAILED, 0),
        (f"a: {KILLED}", {"states": {"a": TaskState.SUCCEEDED}}, Outcome.DONE, Stage.FINISHED, 0),
        (f"a: {KILLED}", {"states": {"a": TaskState.UNFINISHED}}, Outcome.LOST, Stage.BROKEN_OFF, 3),
        (f"a: {WHOLE}", {"states": {}}, Outcome.DONE, Stage.FINISHED, 0),
        # A source in doubt proves no loss, and takes nothing from what the others prove.
        (f"a: {WHOLE}, b: published", {"held": WRONG_BROKER}, Outcome.INCOMPLETE, Reason.BROKER_DOUBTED, 2),
        (f"a: {WHOLE}", {"held": WRONG_BROKER, "effects": {}}, Outcome.LOST, Reason.NO_EFFECT, 3),
        (f"a: {WHOLE}", NO_WITNESS, Outcome.INCOMPLETE, Reason.WITNESS_DOUBTED, 2),
        (f"a: {FAILS}", NO_WITNESS, Outcome.FAILED, Stage.FAILED, 0),
        # One message that runs twice: only a witness that counts can show that the task is idempotent.
        (f"a: {WHOLE} {RUN}", {}, Outcome.EFFECT_TWICE, Reason.REDELIVERED, 3),
        (f"a: {WHOLE} {RUN}", {"effects": {"a": 2}}, Outcome.EFFECT_TWICE, Reason.REDELIVERED, 3),
        (
            f"a: {WHOLE} {RUN}",
            {"effects": {"a": 1}, "counts_effects": False},
            Outcome.EFFECT_TWICE,
            Reason.REDELIVERED,
            3,
        ),
        (f"a: {WHOLE} {RUN}", {"effects": {"a": 1}}, Outcome.STARTED_TWICE, Reason.REDELIVERED, 0),
        (f"a: {WHOLE} {RUN}, b: {WHOLE} {WHOLE}", {}, Outcome.EFFECT_TWICE, Reason.REDELIVERED, 3),
        (f"a: {WHOLE} received", {"held": BrokerSnapshot({"a": Stage.TAKEN})}, Outcome.UNDER_WAY, Stage.TAKEN, 2),
        # Two publications of one id need two ends.
        (f"a: {WHOLE} {WHOLE}", {}, Outcome.EFFECT_TWICE, Reason.REPUBLISHED, 3),
        (f"a: {WHOLE} {FAILS}", {}, Outcome.FAILED, Stage.FAILED, 0),
        (f"a: {WHOLE} published", {}, Outcome.LOST, Stage.HANDED_OVER, 3),
        (f"a: {WHOLE} {KILLED}", {}, Outcome.LOST, Stage.BROKEN_OFF, 3),
        (f"a: {WHOLE} published", {"held": BrokerSnapshot({"a": Stage.QUEUED})}, Outcome.UNDER_WAY, Stage.QUEUED, 2),
        # A retry is no duplicate, even if its worker was killed right after publishing it.
        (f"a: {KILLED} published retried {RUN}", {}, Outcome.DONE, Stage.FINISHED, 0),
        (f"a: {KILLED} published {RUN}", {"effects": {"a": 1}}, Outcome.DONE, Stage.FINISHED, 0),
    ],
)
def test_the_sources_decide_together(text, sources, fate, cause, code):
    result = account_of(*on(text), **sources)
    assert (result.endings["a"].fate, result.endings["a"].cause, account.choose_exit_code(result)) == (
        fate,
        cause,
        code,
    )


@pytest.mark.parametrize(
    ("sources", "fate"),
    [
        ({"states": {"x": TaskState.SUCCEEDED}}, Outcome.DONE),
        ({"states": {"x": TaskState.REVOKED}}, Outcome.FAILED),
        ({"states": {"x": TaskState.UNFINISHED}}, Outcome.UNDER_WAY),
        ({"held": BrokerSnapshot(counts={"queue": 1})}, Outcome.UNDER_WAY),
        ({"held": BrokerSnapshot({"first task of x": Stage.QUEUED})}, Outcome.INCOMPLETE),
        ({"held": WRONG_BROKER}, Outcome.INCOMPLETE),
        ({}, Outcome.LOST),
    ],
)
def test_an_accepted_request_without_a_journal_is_lost_only_if_no_source_can_have_it(sources, fate):
    assert account_of(*on(f"a: {WHOLE}"), accepted=["a", "x"], **sources).endings["x"].fate is fate


@pytest.mark.parametrize("attempt", ["attempt 1", ""])
def test_a_publication_that_a_thread_pool_records_after_the_start_is_no_retry(attempt):
    events = [*on(f"a: {KILLED}, b: received"), *on("b: started", detail=attempt), *on("b: published finished")]
    assert account_of(*events, *on("a: finished")).endings["a"].fate is Outcome.DONE


@pytest.mark.parametrize(("effects", "fate"), [({"a": 1}, Outcome.STARTED_TWICE), (None, Outcome.INCOMPLETE)])
def test_half_a_chord_from_an_interrupted_run_is_no_loss_once_that_task_has_run_again(effects, fate):
    body = str(Successor(Role.CHORD, "abandoned", "do_body"))
    events = [*on(f"a: {KILLED} {RUN}, b: {WHOLE}"), *on("b: expects", detail=body)]
    assert account_of(*events, effects=effects).endings["a"].fate is fate


def test_journals_that_know_none_of_the_ids_prove_no_loss():
    result = account_of(*on(f"a: {WHOLE}"), accepted=["x", "y"])
    assert account.choose_exit_code(result) is Exit.INCONCLUSIVE
    assert "ninguno de estos ids" in account.list_notes(result)[0]


@pytest.mark.parametrize(("pattern", "fate"), [("+-+-+-+-", Outcome.INCOMPLETE), ("++----++", Outcome.LOST)])
def test_missing_messages_that_alternate_with_received_ones_point_to_another_consumer(pattern, fate):
    events = [
        event
        for number, sign in enumerate(pattern)
        for event in on(f"t{number}: {WHOLE if sign == '+' else 'published'}", request=f"t{number}")
    ]
    assert len(account_of(*events).of(fate)) == 4


def test_an_older_journal_without_the_last_task_of_a_request_is_not_done():
    whole, short = str(uuid4()), str(uuid4())
    result = account_of(
        *on(f"first: {WHOLE}", request=whole),
        *on(f"{whole}: {WHOLE}", request=whole, parent="first"),
        *on(f"header: {WHOLE}", request=short),
    )
    assert (result.endings[whole].fate, result.endings[short].cause) == (Outcome.DONE, Reason.END_UNSEEN)


def test_a_successor_is_recorded_by_id_and_name_without_its_arguments():
    def task(name):
        return {"task": name, "args": ["secret"], "options": {"task_id": f"id of {name}"}}

    group = {"subtask_type": "group", "kwargs": {"tasks": [task("first"), task("last")]}}
    request = SimpleNamespace(callbacks=[{"task": "notify"}], chain=[task("later"), group], chord=task("body"))
    recorded = [Successor.parse(str(successor)) for successor in successors("do", request)]
    assert recorded == [
        (Role.LINK, "", "notify"),
        (Role.CHAIN, "id of last", "last"),
        (Role.CHORD, "id of body", "body"),
    ]


def test_every_kind_of_witness_has_a_reader():
    assert {*EFFECT_READERS, "result_backend"} == set(WITNESS_KINDS)
