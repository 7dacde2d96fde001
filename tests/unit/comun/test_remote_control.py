"""Remote control: a valid command is rebuilt, a malformed one is refused, and replies hold no passwords."""

import base64
import json
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest

from comun.errors import MalformedMessage
from comun.messaging.remote_control import MAX_BROADCAST_SIZE, PING, restrict, validate_broadcast
from tests.support.hostile_broadcast import OBEYED, command, orders, packed

only_ping = partial(validate_broadcast, only=PING)
REPLY = {"reply_to": {"exchange": "reply.celery.pidbox", "routing_key": "a1b2"}, "ticket": "t1"}


def ping(**fields: Any) -> bytes:
    message = command("ping")
    message["body"] |= fields
    return packed(message)


@pytest.mark.parametrize("fields", [{}, REPLY, REPLY | {"destination": ["platform@here"]}])
def test_a_ping_passes_with_what_it_needs_and_nothing_else(fields: dict[str, Any]) -> None:
    made = json.loads(only_ping(ping(**fields, otro="x")))
    body = json.loads(base64.b64decode(made["body"]))
    assert body == {"method": "ping", "arguments": {}, "destination": None} | fields
    assert made["headers"] == {}


@pytest.mark.parametrize("number", range(len(OBEYED)))
def test_only_ping_refuses_every_other_command(number: int) -> None:
    with pytest.raises(MalformedMessage, match="no se obedece"):
        only_ping(list(orders("logs"))[number])


@pytest.mark.parametrize(
    "raw",
    [
        b"[]",
        b"null",
        b'{"properties": null}',
        b"\xff\xfe",
        b"[" * 60_000,
        ping(ticket="x" * MAX_BROADCAST_SIZE),
        ping(pattern="(a+)+$", matcher="pcre"),
        ping(pattern="(a+)+$"),
        ping(matcher="pcre"),
        json.dumps(json.loads(ping()) | {"content-type": "application/x-python-serialize"}).encode(),
        ping(destination="platform@here"),
        ping(destination=[5]),
        ping(arguments=[1]),
        ping(reply_to={"exchange": "celery.pidbox", "routing_key": "x"}, ticket="t"),
        ping(destination=["w"] * 1_001),
        ping(**REPLY | {"ticket": ""}),
        json.dumps(json.loads(ping()) | {"body": json.loads(ping())["body"] + "?"}).encode(),  # not base64
        ping(**REPLY | {"ticket": "x" * 256}),
        ping(**REPLY | {"ticket": "\x1b[2J"}),
        ping(reply_to={"exchange": "", "routing_key": "logs"}, ticket="t"),
        ping(reply_to=["logs"], ticket="t"),
    ],
)
def test_a_malformed_command_is_refused(raw: bytes) -> None:
    with pytest.raises(MalformedMessage):
        validate_broadcast(raw)


def test_names_may_be_as_long_and_as_many_as_the_limits_say() -> None:
    fields = REPLY | {"ticket": "x" * 255, "destination": ["w"] * 1_000}
    assert json.loads(base64.b64decode(json.loads(only_ping(ping(**fields)))["body"])).items() >= fields.items()


def test_a_refusal_quotes_no_more_than_the_beginning() -> None:
    with pytest.raises(MalformedMessage) as caught:
        only_ping(packed(command("y" * 100)))
    assert str(caught.value).count("y") == 64


def test_a_command_keeps_its_arguments() -> None:
    body = json.loads(
        base64.b64decode(json.loads(validate_broadcast(packed(command("query_task", ids=["a"]))))["body"])
    )
    assert (body["method"], body["arguments"]) == ("query_task", {"ids": ["a"]})


@pytest.mark.parametrize(
    "url",
    [
        "redis://:s3cret@host/0",
        "socket://:s3cret@/run/a.sock",
        "amqp://u:s3cret@h//",
        "rediss://h?ssl_password=s3cret&a=1",
    ],
)
def test_replies_hold_no_password(url: str) -> None:
    names = ("conf", "dump_conf", "report", "stats")
    panel = SimpleNamespace(data=dict.fromkeys(names, lambda _: {"a": [{"b": f"'{url}'"}], "n": 1}), meta={})
    restrict(panel, control=True)
    for name in names:
        reply = panel.data[name](None)
        assert "s3cret" not in str(reply)
        assert ("***" in reply["a"][0]["b"], reply["n"]) == (True, 1)
