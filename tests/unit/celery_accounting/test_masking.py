"""The text of a task's exception reaches the journal without the application's credentials."""

import subprocess
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
import requests
from celery import Celery

from celery_accounting.masking import list_argument_secrets
from celery_accounting.receivers import Receivers

CANARY = "canary/Zq8 7x+é"


class Refusing(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_error(500)


@pytest.fixture(scope="module")
def origin():
    with HTTPServer(("127.0.0.1", 0), Refusing) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def record(exc, task=None):
    receivers = Receivers()
    receivers.exception_texts = True
    return receivers._format_exception(exc, task=task)


@pytest.mark.parametrize("is_listening", [True, False])
@pytest.mark.parametrize(("path", "query"), [("/echo", {"appid": CANARY}), ("/bot12345:AAcanaryZq87xyz/send", None)])
def test_the_address_in_an_error_of_requests_loses_its_key(origin, is_listening, path, query):
    with pytest.raises(requests.RequestException) as caught:
        requests.get((origin if is_listening else "http://127.0.0.1:1") + path, query, timeout=9).raise_for_status()
    assert "canary" in str(caught.value)
    assert "canary" not in record(caught.value)
    assert "127.0.0.1" in record(caught.value)


@pytest.mark.parametrize(
    ("variable", "value", "exc"),
    [
        ("API_KEY", CANARY, KeyError(CANARY)),
        ("DB_PASSWORD", CANARY, ValueError(CANARY.encode())),
        ("DATABASE_URL", "postgres://ana:canary%2F1@db/shop", OSError("password canary/1 was refused")),
        ("SLACK_WEBHOOK", "https://hooks.example/t/canary", OSError("404 for /t/canary")),
        ("OTHER", "", OSError("Invalid header value b'Bearer canary-0123\\n'")),
    ],
)
def test_a_credential_of_the_environment_is_masked_anywhere(monkeypatch, variable, value, exc):
    monkeypatch.setenv(variable, value)
    assert "canary" not in record(exc)
    assert "***" in record(exc)


@pytest.mark.parametrize(
    ("args", "kwargs"),
    [
        (["ana", CANARY], {}),
        (["ana"], {"password": CANARY}),
        ([{"logins": [{"name": "ana", "api_key": CANARY}]}], {}),
        (["ana"], {"token": [CANARY.encode()]}),
        (["ana", "", "one too many"], {"token": CANARY}),
    ],
)
def test_a_credential_among_the_arguments_is_masked_without_its_name(args, kwargs):
    @Celery(set_as_current=False).task(bind=True, shared=False)
    def log_in(_self, user, password="", **options): ...

    log_in.push_request(args=args, kwargs=kwargs)
    assert record(ValueError(f"no ana with {CANARY}"), log_in) == "ValueError: no ana with ***"


def test_arguments_that_contain_themselves_are_searched_in_part():
    payload = {"password": CANARY}
    payload["again"] = [payload, payload]
    assert set(list_argument_secrets([("payload", payload)])) == {CANARY}


@pytest.mark.parametrize(
    ("argument", "secrets"),
    [
        ('{"password":"Zpwinjson1"}', ["Zpwinjson1"]),
        (b'{"user": "anabel", "api_keys": ["a\\u00f1o-1"]}', ["año-1"]),
        ("user=anabel&password=Zpwinform1", ["Zpwinform1"]),
        ("postgres://app:Zpw/k9Q@db/shop", ["Zpw/k9Q"]),
        ({"key": "photos/cat.jpg"}, []),
        ({"key": "4eC39HqLyj"}, ["4eC39HqLyj"]),
    ],
)
def test_the_content_of_an_argument_decides_what_is_secret(argument, secrets):
    assert list_argument_secrets([("payload", argument)]) == secrets


def test_other_text_is_kept():
    text = "order 17 at https://shop.example/api/v2/orders/17 needs size=3"
    assert record(ValueError(text)) == f"ValueError: {text}"


@pytest.mark.parametrize("is_listening", [True, False])
@pytest.mark.parametrize(
    "path",
    ["o'canary@example.org", "canary%40example.org/tags", "users/canary", "Ana Canary", "canary.pdf", "+34600111222"],
)
def test_the_values_in_a_path_are_masked(origin, is_listening, path):
    url = f"{origin if is_listening else 'http://127.0.0.1:1'}/v1/lists/{path}"
    with pytest.raises(requests.RequestException) as caught:
        requests.get(url, timeout=9).raise_for_status()
    for text in (record(caught.value), record(ValueError(repr(caught.value)))):
        assert "/v1/lists/" in text
        assert "canary" not in text.lower()
        assert "600111222" not in text


@pytest.mark.parametrize(
    "command",
    [
        ["/usr/bin/convert", "canary"],
        ("convert", "' timed out after canary"),
        "convert 'it' \ncanary",
        ["convert", *["canary"] * 1_000],  # its end is not scanned
    ],
)
def test_a_failed_command_keeps_only_its_program(command):
    for error in (subprocess.CalledProcessError(-9, command), subprocess.TimeoutExpired(command, 5)):
        for text in (record(error), record(ValueError(f"failed: {error!r}"))):
            assert "convert ***" in text
            assert "canary" not in text


def test_a_failed_command_keeps_its_exit_status():
    error = subprocess.CalledProcessError(3, "NAME=canary convert")
    assert record(error) == "CalledProcessError: Command '***' returned non-zero exit status 3."
