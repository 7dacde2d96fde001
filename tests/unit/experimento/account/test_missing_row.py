"""A task that does not find its row, on made-up journals."""

from dataclasses import replace

import pytest

from celery_accounting.effects.record import Effect, EffectKind
from experimento.account.graph import build_task_graph
from experimento.causes.catalogue import Diagnosis
from experimento.causes.findings import describe_finding, diagnose, diagnose_retries
from experimento.journal.workers import Publication
from experimento.output import terminal
from experimento.reports.account import build_report
from tests.unit.experimento.account.test_diagnosis import (
    CHILD,
    T0,
    accounted,
    failed,
    finished,
    received,
    started,
    task,
    worker,
)

MISSING = "DoesNotExist: Order matching query does not exist."
NONE = "AttributeError: 'NoneType' object has no attribute 'total'"
EARLY = Publication("vm", "9.9", T0, "work", "views.py:9", "", Effect(EffectKind.SQL, "shop_order", ("views.py:8",)))


def account_of(*steps, publications=()):
    account = accounted({"a": task("a", received(), started(), *steps)}, [worker()])
    return replace(account, read_publications=lambda: publications)


def retry(why):
    return ("retried", 2.1, CHILD, why), ("published", 2.1, CHILD, "q"), received(2.2), started(2.3, detail="attempt 2")


@pytest.mark.parametrize(
    "error",
    [
        MISSING,
        "DoesNotExist",  # with CELERY_ACCOUNTING_EXCEPTIONS=type
        "RelatedObjectDoesNotExist: Order has no invoice.",
        "NoResultFound: No row was found when one was required",
        "ObjectDeletedError: Instance '<Order at 0x7f>' has been deleted, or its row is otherwise not present.",
        "Http404: No Order matches the given query.",
        "NotFound: 404 Not Found: The requested URL was not found on the server.",
        "HTTPException: 404: Not Found",
        "IntegrityError: FOREIGN KEY constraint failed",
        'IntegrityError: insert or update on table "line" violates foreign key constraint "line_order"',
        "IntegrityError: (1452, 'Cannot add or update a child row: a foreign key constraint fails (`line`)')",
        NONE,
        "TypeError: 'NoneType' object is not subscriptable",  # fetchone()[0]
    ],
)
def test_a_missing_row_error_alone_makes_publishing_before_commit_a_candidate(error):
    (finding,) = diagnose(account_of(failed(error)))
    assert finding.candidates == (Diagnosis.PUBLISHED_BEFORE_COMMIT, Diagnosis.TASK_ERROR)
    assert "on_commit" in describe_finding(finding)["text"]["remedy"]


@pytest.mark.parametrize(
    "error",
    [
        "FileNotFoundError: [Errno 2] No such file or directory: 'a.pdf'",
        "HTTPError: 404 Client Error: Not Found for url: https://example.com/",
        "IntegrityError: UNIQUE constraint failed: shop_order.id",
        'IntegrityError: update or delete on table "order" violates foreign key constraint "line_order"',
    ],
)
def test_other_errors_are_diagnosed_as_task_errors(error):
    (finding,) = diagnose(account_of(failed(error), publications=[EARLY]))
    assert finding.diagnosis is Diagnosis.TASK_ERROR


@pytest.mark.parametrize(
    ("error", "publications", "is_decided"),
    [
        (MISSING, [EARLY], True),
        (NONE, [EARLY], False),  # anything may be None
        (MISSING, [replace(EARLY, time=T0 - 60)], False),  # of an earlier request
        (MISSING, [replace(EARLY, task="mail")], False),
        (MISSING, [replace(EARLY, time=T0 - 1), replace(EARLY, uncommitted=None)], False),  # this one was committed
    ],
)
def test_only_a_record_of_the_same_publication_confirms_publishing_before_commit(error, publications, is_decided):
    (finding,) = diagnose(account_of(failed(error), publications=publications))
    assert finding.diagnosis is (Diagnosis.PUBLISHED_BEFORE_COMMIT if is_decided else Diagnosis.UNDECIDED)


def test_a_request_that_a_retry_saved_is_reported_and_is_no_harm():
    account = account_of(*retry(MISSING), finished())
    (finding,) = diagnose_retries(account)
    assert (diagnose(account), finding.task, finding.requests) == ([], "work", ("a",))
    text = terminal.render(build_report(account, build_task_graph(account)))
    assert "1 hecha tras reintentar" in text
    assert "delay_on_commit" in text
    assert diagnose_retries(account_of(*retry("TimeoutError"), finished())) == []


@pytest.mark.parametrize(
    "steps",
    [
        (received(2.5), started(2.6, "4.4", "attempt 1 redelivered")),  # the killed run may have deleted the row
        retry("WorkerLostError: Worker exited prematurely"),
    ],
)
def test_a_missing_row_after_a_crash_does_not_suggest_publishing_before_commit(steps):
    (finding,) = diagnose(account_of(*steps, failed(MISSING), publications=[EARLY]))
    assert Diagnosis.PUBLISHED_BEFORE_COMMIT not in (finding.diagnosis, *finding.candidates)


def test_a_missing_row_in_the_child_of_a_task_that_ran_twice_is_a_task_error():
    parent = task("a", received(), started(), received(2.1), started(2.2, "4.4"), finished(2.5, "4.4"))
    child = replace(task("b", received(), started(), failed(MISSING), request="a"), parent="a")
    findings = diagnose(accounted({"a": parent, "b": child}, [worker()]))
    assert [finding.diagnosis for finding in findings] == [Diagnosis.TASK_ERROR]
