"""The text of a task's exception reaches the journal without the application's credentials."""

import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
import requests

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


def record(exc):
    receivers = Receivers()
    receivers.exception_texts = True
    return receivers._format_exception(exc)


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


def test_other_text_is_kept():
    text = "order 17 at https://shop.example/api/v2/orders/17 needs size=3"
    assert record(ValueError(text)) == f"ValueError: {text}"
