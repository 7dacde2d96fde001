"""To which request a first task belongs, if the application has an id of its own for it."""

from collections.abc import Iterator
from typing import Any

import pytest
from opentelemetry import context, trace

from celery_accounting.identity import TRACE, belongs_to, request

HEADERS = {"id": "task"}
BODY: Any = (("order-7", 3), {"customer": "ana"}, {"chord": None})
PROTOCOL_1 = {"id": "task", "args": ["order-7"], "kwargs": {"customer": "ana"}}


@pytest.fixture
def traced() -> Iterator[str]:
    """What runs in a trace of somebody else's."""
    span = trace.NonRecordingSpan(trace.SpanContext(0xABC, 1, is_remote=True, trace_flags=trace.TraceFlags(1)))
    token = context.attach(trace.set_span_in_context(span))
    yield f"{0xABC:032x}"
    context.detach(token)


@pytest.mark.parametrize(
    ("id_from", "identity"),
    [("", "task"), ("0", "order-7"), ("1", "3"), ("customer", "ana"), ("2", "task"), ("nobody", "task")],
)
def test_an_argument_of_the_first_task_can_be_the_id(id_from: str, identity: str) -> None:
    assert belongs_to(HEADERS, BODY, id_from) == identity


@pytest.mark.parametrize(("id_from", "identity"), [("0", "order-7"), ("customer", "ana"), ("1", "task")])
def test_a_message_of_protocol_1_has_its_arguments_in_the_body(id_from: str, identity: str) -> None:
    assert belongs_to({}, PROTOCOL_1, id_from) == identity


def test_the_trace_of_a_request_can_be_its_id(traced: str) -> None:
    assert belongs_to(HEADERS, BODY, TRACE) == traced


def test_outside_of_a_trace_the_task_is_the_request() -> None:
    assert belongs_to(HEADERS, BODY, TRACE) == "task"


def test_what_the_code_says_goes_before_what_the_arguments_say() -> None:
    with request("mine"):
        assert belongs_to(HEADERS, BODY, "0") == "mine"
    assert belongs_to({**HEADERS, "parent_id": "first"}, BODY, "0") == ""
