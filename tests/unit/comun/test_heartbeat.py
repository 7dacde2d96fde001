"""Who counts as there, by the beats that a store answers with, and what becomes of an answer that cannot be read."""

import json
from typing import Any, cast

import pytest
import redis

from comun import store
from comun.store import entries
from comun.store.heartbeat import MAX_SILENCE, RETENTION, read_live_beats

NOW = 1_795_000_000.0


class Canned:
    """Gives one answer to whatever it is asked, and notes what is deleted."""

    def __init__(self, answer: object) -> None:
        self.answer = answer
        self.command_stack: list[tuple[tuple[object, ...], dict[str, Any]]] = []
        self.deleted: list[str] = []

    def pipeline(self, **_options: object) -> Canned:
        return self

    def execute_command(self, *words: object) -> None:
        self.command_stack.append((words, {}))

    def execute(self, *, raise_on_error: bool = True) -> list[object]:
        if raise_on_error and isinstance(self.answer, Exception):
            raise self.answer
        return [self.answer]

    def hdel(self, _key: str, *names: str) -> None:
        self.deleted += names


def client(answer: object) -> redis.Redis:
    return cast(redis.Redis, Canned(answer))


def beat(age: float, **more: object) -> str:
    return json.dumps(
        {"role": "logs", "host": "h", "pid": 7, "started": NOW - 9_999, "beat": NOW - age, "done": 1, **more}
    )


def test_who_spoke_lately_is_there_and_who_is_forgotten_is_dropped() -> None:
    beats = {
        "new": beat(0),
        "late": beat(MAX_SILENCE),
        "silent": beat(MAX_SILENCE + 1),
        "ended": beat(0, ended=NOW, how="SIGKILL"),
        "kept": beat(RETENTION),
        "old": beat(RETENTION + 1),
        "nonsense": "{",
    }
    asked = client(beats)
    assert [NOW - each["beat"] for each in read_live_beats(asked, NOW)] == [0, MAX_SILENCE]
    assert cast(Canned, asked).deleted == ["old"]
    fresh = client({"new": beats["new"]})
    assert len(read_live_beats(fresh, NOW)) == 1
    assert cast(Canned, fresh).deleted == []


def test_a_key_of_another_type_is_as_if_it_were_empty_and_counted() -> None:
    with entries.count_skipped() as unreadable:
        assert read_live_beats(client(redis.ResponseError("WRONGTYPE Operation against a key")), NOW) == []
    assert unreadable == {store.WORKERS: 1}
    with pytest.raises(redis.ResponseError, match="unknown command"):
        read_live_beats(client(redis.ResponseError("unknown command")), NOW)
