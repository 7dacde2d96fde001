"""What a plain `GET /status` gets on the event loop is what Flask's route would answer, byte for byte."""

import asyncio
from typing import Any, NamedTuple, cast

import pytest
from flask import Flask
from hypothesis import given, settings
from hypothesis import strategies as st

from comun.errors import AcceptanceUncertain, Overloaded, WrongClock
from comun.ids import new_id
from monitor.door import NO_STORE, door, guard
from monitor.front import front
from monitor.web import create_app

ID = new_id(1_790_000_000_000_000, 1)
TOKEN = "0123456789abcdef"  # noqa: S105 the tests' own
OUTCOMES: list[Exception | None] = [
    None,
    Overloaded("hay 3 consultas en curso, el máximo es 3"),
    AcceptanceUncertain("el broker no confirmó la escritura a tiempo", ID),
    WrongClock("el reloj de esta máquina marca 1970-01-01: hay que corregirlo"),
    RuntimeError("a defect"),
]


class Answer(NamedTuple):
    status: int
    headers: list[tuple[bytes, bytes]]
    body: bytes


class Intake:
    """Accepts, or raises what a test says."""

    outcome: Exception | None = None
    asked = 0

    def accept(self) -> str:
        self.asked += 1
        if self.outcome is not None:
            raise self.outcome
        return ID

    async def accept_async(self) -> str:
        return self.accept()


INTAKE = Intake()
APP: Flask = create_app(intake=cast(Any, INTAKE), outbox=cast(Any, None), results=cast(Any, None))


def answer(token: str = "", **changed: Any) -> Answer:
    """What a server would send for a request."""
    refusal = guard(token=token, allow_public=False)
    wsgi = door(APP.wsgi_app, refusal=refusal, beat=lambda _: None)
    app = front(wsgi, refusal=refusal, accept=INTAKE.accept_async, beat=lambda _: None)
    scope = {"type": "http", "http_version": "1.1", "method": "GET", "path": "/status", "query_string": b""}
    scope |= {"headers": [], "client": ("127.0.0.1", 4), "server": ("127.0.0.1", 5000), **changed}
    told: list[dict[str, Any]] = []

    async def receive() -> dict[str, Any]:
        return {"type": "http.request", "body": b"", "more_body": False}

    async def send(event: dict[str, Any]) -> None:
        told.append(event)

    asyncio.run(cast(Any, app(scope, receive, send)))
    return Answer(told[0]["status"], told[0]["headers"], b"".join(event["body"] for event in told[1:]))


HEADERS = st.lists(
    st.sampled_from(
        [
            *((b"host", name) for name in (b"localhost:5000", b"127.0.0.1", b"otro.ejemplo.org", b"[::1]:80", b"")),
            *(
                (b"authorization", f"{word}".encode())
                for word in (f"Bearer {TOKEN}", "Bearer otra", "Basic eDp5", "Basic ñ")
            ),
            *((b"sec-fetch-site", word) for word in (b"cross-site", b"same-origin")),
            (b"sec-purpose", b"prefetch"),
            (b"purpose", b"prefetch"),
            (b"upgrade", b"websocket"),
            (b"accept", b"text/html"),
            (b"accept-language", b"en"),
            (b"if-none-match", b"*"),
            (b"range", b"bytes=0-3"),
            (b"cookie", b"a=b; c"),
            (b"content-length", b"5"),
        ]
    ),
    max_size=5,
)


@settings(deadline=None)  # no test asserts how long something took
@given(
    headers=HEADERS,
    client=st.sampled_from(["127.0.0.1", "203.0.113.9", "::ffff:127.0.0.1"]),
    token=st.sampled_from(["", TOKEN]),
    outcome=st.sampled_from(OUTCOMES),
)
def test_every_check_gets_the_same_with_the_short_way_and_without(
    headers: list[tuple[bytes, bytes]], client: str, token: str, outcome: Exception | None
) -> None:
    INTAKE.outcome = outcome
    short = answer(token, headers=headers, client=(client, 4))
    whole = answer(token, headers=headers, client=(client, 4), query_string=b"&")  # which says nothing, to Flask
    assert short == whole
    assert short.headers[-1] == (NO_STORE[-1][0].lower().encode(), NO_STORE[-1][1].encode())


def test_what_is_not_ascii_in_a_query_is_read_as_if_it_were_escaped() -> None:
    raw, escaped = (answer(query_string=query.encode()) for query in ("wait=ñ%20", "wait=%C3%B1%20"))
    assert raw == escaped
    assert raw.status == 400


@pytest.mark.parametrize(
    ("changed", "is_check"),
    [
        ({}, True),
        ({"method": "HEAD"}, False),
        ({"path": "/status/"}, False),
        ({"method": "POST"}, False),
        ({"client": ("203.0.113.9", 4)}, False),
    ],
)
def test_nothing_but_a_check_that_is_not_refused_asks_for_one(changed: dict[str, Any], is_check: bool) -> None:
    INTAKE.outcome, INTAKE.asked = None, 0
    assert (answer(**changed).status == 200) == is_check
    assert INTAKE.asked == is_check
