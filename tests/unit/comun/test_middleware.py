"""The door: in which language an answer is, and when the heartbeat begins."""

from typing import Any, NamedTuple, cast

import pytest
from flask import Flask

from comun.access import make_guard
from comun.i18n.language import current
from comun.middleware import protect
from monitor.web import create_app


class Answer(NamedTuple):
    status: str
    headers: list[tuple[str, str]]
    body: bytes


APP: Flask = create_app(intake=cast(Any, None), outbox=cast(Any, None), results=cast(Any, None))
protect(APP, refusal=make_guard(token="", allow_public=False))


def answer(environ: dict[str, Any]) -> Answer:
    """What a server would send."""
    told: list[Any] = []
    body = b"".join(APP.wsgi_app(environ, lambda status, headers, exc_info=None: told.extend((status, headers))))
    return Answer(told[0], told[1], body)


@pytest.mark.parametrize(
    ("path", "query", "accepted", "language"),
    [
        ("/no-existe", "", "en-GB,en;q=0.9,es;q=0.8", "en"),
        ("/no-existe", "lang=es", "en", "en"),  # of a page alone the address may say it
        ("/", "lang=es&lang=en", "en", "es"),
        ("/docs", "lang=en", "es-CO", "en"),
        ("/docs", "lang=fr", "en", "en"),
        ("/", "", "fr, en;q=0.1", "en"),
        ("/", "", "fr", "es"),
        ("/", "", "", "es"),
        ("/", "", "\xff;;q=,en;q=9", "es"),
        ("/status", "", "en", None),
        ("/status/x", "lang=en", "en", None),
    ],
)
def test_all_but_checks_is_said_in_the_language_that_the_page_or_the_browser_asks_for(
    path: str, query: str, accepted: str, language: str | None
) -> None:
    request = {"PATH_INFO": path, "QUERY_STRING": query, "HTTP_ACCEPT_LANGUAGE": accepted, "REQUEST_METHOD": "POST"}
    common = {"SERVER_NAME": "localhost", "SERVER_PORT": "5000", "wsgi.url_scheme": "http", "SCRIPT_NAME": ""}
    found = answer({**common, **request})
    assert dict(found.headers).get("Content-Language") == language
    assert [value for name, value in found.headers if name == "Vary"] == ["Accept-Language"] * (language is not None)
    assert ("There is no such address." in found.body.decode()) == (language == "en")
    assert current() == "es"  # the thread's next request starts anew
