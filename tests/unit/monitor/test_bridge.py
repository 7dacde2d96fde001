"""The WSGI bridge and its thread pool."""

import asyncio
import contextvars
import itertools
import threading
from wsgiref.validate import validator

import pytest

from monitor.serving.bridge import build_environ, wrap_in_asgi
from monitor.serving.threads import ThreadPool
from tests.support.served import call, scope_of
from tests.support.waiting import wait_until

TEXT = [("Content-Type", "text/plain")]


def ask(wsgi, incoming=(), **changed):
    return asyncio.run(asyncio.wait_for(call(wrap_in_asgi(wsgi), incoming, **changed), 30))


def body_in(*chunks):
    messages = [{"type": "http.request", "body": chunk, "more_body": True} for chunk in chunks]
    return [*messages, {"type": "http.request", "body": b""}]


@pytest.mark.parametrize("length", [[], [("Content-Length", "3")]])
@pytest.mark.parametrize("chunks", [[b"abc"], [b"", b"a", b"", b"bc"]])
def test_a_response_arrives_whole_and_the_protocol_is_kept(chunks, length):
    def wsgi(_environ, start_response):
        start_response("201 Created", TEXT + length)
        yield from chunks

    status, headers, body = ask(validator(wsgi))
    assert (status, headers[0], body) == (201, (b"content-type", b"text/plain"), b"abc")


def test_the_write_callable_works():
    def wsgi(_environ, start_response):
        start_response("200 OK", TEXT)(b"a")
        return [b"b"]

    assert ask(wsgi).body == b"ab"


def test_a_request_body_is_read_across_its_messages():
    def wsgi(environ, start_response):
        start_response("200 OK", TEXT)
        stream = environ["wsgi.input"]
        return [b"|".join([stream.readline(), stream.read(3), stream.read(), stream.read()])]

    answer = ask(wsgi, body_in(b"on", b"", b"e\ntw", b"o!"), headers=[(b"transfer-encoding", b"chunked")])
    assert answer.body == b"one\n|two|!|"


def test_a_body_that_is_cut_off_is_an_error_and_not_a_short_body():
    def wsgi(environ, start_response):
        start_response("200 OK", TEXT)
        with pytest.raises(ConnectionError):
            environ["wsgi.input"].read()
        return [b"raised"]

    incoming = [body_in(b"a")[0], {"type": "http.disconnect"}]
    assert ask(wsgi, incoming, headers=[(b"transfer-encoding", b"chunked")]).body == b"raised"


def test_an_endless_response_is_closed_when_the_client_leaves():
    closed = threading.Event()

    def wsgi(_environ, start_response):
        start_response("200 OK", TEXT)
        try:
            yield from itertools.repeat(b"x")
        finally:
            closed.set()

    assert ask(wsgi, [*body_in(), {"type": "http.disconnect"}]).body.startswith(b"x")
    assert closed.wait(30)


def test_the_client_does_not_wait_for_a_response_to_be_closed():
    answered, closed = threading.Event(), threading.Event()

    class Chunks(list):
        def close(self):
            answered.wait(60)
            closed.set()

    def wsgi(_environ, start_response):
        start_response("200 OK", [*TEXT, ("Content-Length", "1")])
        return Chunks([b"x"])

    assert ask(wsgi).body == b"x"
    answered.set()
    assert closed.wait(30)


@pytest.mark.parametrize(
    ("raised", "seen"), [(KeyError, KeyError), (SystemExit, RuntimeError), (StopIteration, RuntimeError)]
)
def test_an_exception_reaches_the_server(raised, seen):
    def wsgi(_environ, _start_response):
        raise raised

    with pytest.raises(seen):
        ask(wsgi)


def test_headers_and_path_are_converted_as_wsgi_defines():
    headers = [(b"cookie", b"a=1"), (b"cookie", b"b=2"), (b"x-user", b"ana"), (b"x_user", b"root"), (b"x-user", b"eva")]
    environ = build_environ(scope_of(path="/ñ", headers=[*headers, (b"content-type", b"text/plain")]))
    assert environ["PATH_INFO"].encode("latin-1").decode() == "/ñ"
    assert (environ["HTTP_COOKIE"], environ["HTTP_X_USER"]) == ("a=1; b=2", "ana,eva")
    assert environ["CONTENT_TYPE"] == "text/plain"


def test_a_context_variable_does_not_leak_into_the_next_request():
    user = contextvars.ContextVar("user", default=b"nobody")

    def wsgi(_environ, start_response):
        start_response("200 OK", TEXT)
        before = user.get()
        user.set(b"ana")
        return [before]

    async def twice():
        asgi = wrap_in_asgi(wsgi, ThreadPool(size=1))
        return [(await call(asgi)).body for _ in range(2)]

    assert asyncio.run(twice()) == [b"nobody", b"nobody"]


def test_the_pool_grows_past_blocked_jobs_up_to_its_limit_and_shrinks_again():
    release, threads = threading.Event(), []

    def block():
        threads.append(threading.current_thread())
        release.wait(60)

    async def scenario():
        pool = ThreadPool(size=2, limit=10, blocked_after=0.01)
        for _ in range(12):
            pool.submit(lambda: block())  # noqa: PLW0108 each job is an object of its own
        await asyncio.to_thread(wait_until, lambda: len(threads) == 10, 30)
        release.set()
        await asyncio.to_thread(wait_until, lambda: len(threads) == 12, 30)
        await asyncio.to_thread(wait_until, lambda: sum(thread.is_alive() for thread in set(threads)) <= 2, 30)

    asyncio.run(scenario())
    assert len(set(threads)) == 10
