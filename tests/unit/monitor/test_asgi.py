"""What a plain `GET /status` gets on the event loop is what Flask's route would answer, byte for byte."""

import re
from typing import Any
from unittest.mock import Mock

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from comun.errors import AcceptanceUncertain, Overloaded, WrongClock
from comun.ids import new_id
from comun.middleware import NO_STORE
from monitor.serving.asgi import make_asgi_app
from tests.support.served import Answer, Served

ID = new_id(1_790_000_000_000_000, 1)
TOKEN = "0123456789abcdef"  # noqa: S105 the tests' own
OUTCOMES: list[Exception | None] = [
    None,
    Overloaded("hay 3 consultas en curso, el máximo es 3"),
    AcceptanceUncertain("el broker no confirmó la escritura a tiempo", ID),
    WrongClock("el reloj de esta máquina marca 1970-01-01: hay que corregirlo"),
    RuntimeError("a defect"),
]


SERVED = {token: Served(token) for token in ("", TOKEN)}


def answer(token: str = "", **changed: Any) -> Answer:
    """What a server would send for a request, with ID in place of the check's own id."""
    status, headers, body = SERVED[token].get(**changed)

    def same_id(text: bytes) -> bytes:
        return re.sub(rb"[0-9a-f-]{36}", ID.encode(), text)

    return Answer(status, [(name, same_id(value)) for name, value in headers], same_id(body))


HEADERS = st.lists(
    st.sampled_from(
        [
            *((b"host", name) for name in (b"localhost:5000", b"127.0.0.1", b"otro.ejemplo.org", b"[::1]:80", b"")),
            *((b"host", name) for name in (b"localhost:x", b"localhost:99999", b"localhost:\xf1", b"[::1")),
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


@settings(deadline=None, derandomize=True)  # no test asserts how long something took
@given(
    headers=HEADERS,
    client=st.sampled_from(["127.0.0.1", "203.0.113.9", "::ffff:127.0.0.1"]),
    token=st.sampled_from(["", TOKEN]),
    outcome=st.sampled_from(OUTCOMES),
)
def test_every_check_gets_the_same_with_the_short_way_and_without(
    headers: list[tuple[bytes, bytes]], client: str, token: str, outcome: Exception | None
) -> None:
    SERVED[token].outcome = outcome
    short = answer(token, headers=headers, client=(client, 4))
    whole = answer(token, headers=headers, client=(client, 4), query_string=b"&")  # which says nothing, to Flask
    assert short == whole
    assert short.status != 200 or SERVED[token].ways[-2:] == ["shortcut", "flask"]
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
    served = Served()
    assert (served.get(**changed).status == 200) == is_check
    assert served.ways == ["shortcut"] * is_check


def test_a_wsgi_application_that_is_given_directly_gets_every_request() -> None:
    served = Served()
    served.server = make_asgi_app(served.app.wsgi_app, accept=served.intake.accept_async, beat=Mock())
    assert served.get().status == 200
    assert served.ways == ["flask"]
