import json
import random
from itertools import islice
from typing import Any

import pytest

from comun.checks import decode
from comun.errors import MalformedMessage
from comun.messages import Route
from comun.messaging.envelope import ENTRY, MAX_DEPTH, REFUSED, enclose, unwrap, wrap, wrap_refused
from tests.support.hostile_publisher import IN_THE_TASK, LAYERS, Broken, broken, message, packed

TASKS = [route.task for route in Route]


def entry(**changes: Any) -> bytes:
    """A good message for the log manager, except for what is changed."""
    return packed(message("write_log", random.Random(1)) | changes)


@pytest.mark.parametrize("task", TASKS)
def test_what_celery_sends_is_let_in_with_its_body_decoded(task: str) -> None:
    sent = message(task, random.Random(1))
    queue = next(route.queue for route in Route if route.task == task)
    payload = unwrap(packed(sent), queue, "tag")
    assert payload["body"] == sent["body"]
    assert (payload["headers"]["task"], payload["headers"]["id"]) == (task, sent["headers"]["id"])
    assert payload["properties"]["delivery_tag"] == "tag"
    assert payload["properties"]["delivery_info"] == {"exchange": "", "routing_key": queue, "redelivered": False}
    assert payload["properties"][ENTRY] == (packed(sent), len(packed(sent)))


def test_what_the_suite_sends_is_read_as_it_was_meant() -> None:
    payload = unwrap(wrap(Route.WRITE_LOG, "m-1", 5, [["ñ", None]]), "logs", "tag")
    assert payload["body"] == [[5, [["ñ", None]]], {}, dict.fromkeys(("callbacks", "errbacks", "chain", "chord"))]
    assert (payload["headers"]["task"], payload["headers"]["id"]) == ("write_log", "m-1")


@pytest.mark.parametrize("embedded", [None, [], {}, {"chord": {}, "chain": [], "callbacks": {}}])
def test_empty_embedded_tasks_count_as_none(embedded: object) -> None:
    assert set(unwrap(entry(body=[[], {}, embedded]), "logs", "tag")["body"][2].values()) == {None}


def test_custom_headers_and_properties_are_passed_on() -> None:
    sent = message("write_log", random.Random(1))
    sent["headers"]["tenant"] = sent["properties"]["app_id"] = {"id": 1}
    payload = unwrap(packed(sent), "logs", "tag")
    assert payload["headers"]["tenant"] == payload["properties"]["app_id"] == {"id": 1}
    assert payload["properties"]["reply_to"] == sent["properties"]["reply_to"]


@pytest.mark.parametrize("layer", [layer for layer in LAYERS if layer not in IN_THE_TASK])
def test_a_broken_entry_of_each_layer_is_refused(layer: str) -> None:
    for each in islice((each for each in broken(1, 300) if each.layer == layer), 25):
        with pytest.raises(MalformedMessage):
            unwrap(each.raw, each.queue, "tag")


@pytest.mark.parametrize(
    ("raw", "reason"),
    [
        (b"", "no es un mensaje: JSONDecodeError"),
        (b"\xff", "no es un mensaje: UnicodeDecodeError"),
        (b"[" * 100_000, "no es un mensaje: RecursionError"),
        (b"5", "mensaje no es un objeto sino int"),
        (b"{}", "mensaje con body inv.lido: NoneType"),
        (entry(**{"content-type": "application/x-python-serialize"}), "content-type inv.lido: 'application/x-python"),
        (entry(headers={"task": "write_log", "id": ["a"]}), "headers con id inv.lido: list"),
        (entry(headers={"task": "write_log", "id": "a", "eta": "x"}), "headers con eta inv.lido: 'x'"),
        (entry(headers={"task": "write_log", "id": "a", "timelimit": [1, "x"]}), "timelimit inv.lido: list"),
        (entry(headers={"task": "write_log", "id": "a", "compression": "x"}), "no se puede descomprimir: KeyError"),
        (entry(body=[[], {}]), "el cuerpo no es .argumentos"),
        (entry(body=[[], {}, {"chord": {"task": "x"}}]), "chord con args inv.lido"),
    ],
)
def test_the_reason_names_the_field(raw: bytes, reason: str) -> None:
    with pytest.raises(MalformedMessage, match=reason):
        unwrap(raw, "logs", "tag")


def test_nesting_is_limited() -> None:
    deepest: list[Any] = []
    for _ in range(MAX_DEPTH - 2):
        deepest = [deepest]
    assert unwrap(entry(body=[deepest, {}, {}]), "logs", "tag")["body"][0] == deepest
    for args, named in (([deepest], {}), ([], {"a": deepest})):
        with pytest.raises(MalformedMessage, match="el cuerpo anida más de 200 niveles"):
            unwrap(entry(body=[args, named, {}]), "logs", "tag")


def letter(raw: bytes) -> dict[str, Any]:
    payload = wrap_refused(raw, "logs", "tag", ValueError("r"), len(raw))
    assert payload["headers"]["task"] not in TASKS
    found: dict[str, Any] = payload["headers"][REFUSED]
    return found


def test_a_refused_entry_travels_with_its_reason_and_what_is_legible_of_it() -> None:
    raw = entry(body=b"x")
    found = letter(raw)
    assert (str(found["exc"]), found["queue"], found["task"]) == ("r", "logs", "write_log")
    assert (found["entry"], found["length"]) == (raw, len(raw))


@pytest.mark.parametrize("raw", [b"", b"\xff", b"5", b"[" * 100_000, b'{"headers": [1]}', b'{"headers": {"id": 5}}'])
def test_of_an_entry_that_tells_nothing_the_reason_travels_alone(raw: bytes) -> None:
    found = letter(raw)
    assert (found["task"], found["message_id"], found["entry"]) == ("", "", raw)


def test_what_only_the_task_can_judge_is_refused_there() -> None:
    judged = [each for each in broken(2, 600) if each.layer in {"batch", "check"} and _hop(each)]
    assert len(judged) > 50
    for each in judged:
        (batch,) = unwrap(each.raw, each.queue, "tag")["body"][0]
        with pytest.raises(MalformedMessage):
            decode(batch, _hop(each) - 1)


def _hop(each: Broken) -> int:
    """The hop whose task the entry is for, 0 if it is the log manager's."""
    task = json.loads(each.raw)["headers"]["task"]
    return next(route.hop for route in Route if route.task == task) or 0


def test_a_refusal_quotes_no_more_than_the_beginning() -> None:
    sent = message("write_log", random.Random(1))
    sent["headers"]["eta"] = "z" * 100
    with pytest.raises(MalformedMessage) as caught:
        unwrap(packed(sent), "logs", "tag")
    assert str(caught.value).count("z") == 64


def test_an_id_that_is_empty_is_refused() -> None:
    sent = message("write_log", random.Random(1))
    sent["headers"]["id"] = ""
    with pytest.raises(MalformedMessage, match="headers con id"):
        unwrap(packed(sent), "logs", "tag")


def test_a_message_may_have_arguments_of_any_name() -> None:
    """What somebody else named so was lost where Celery fails with it: no dead letter could be written."""
    assert unwrap(enclose(Route.WRITE_LOG, "x", b'[[],{"message_id":"y"},{}]'), "logs", "tag")["body"][1] == {
        "message_id": "y"
    }
