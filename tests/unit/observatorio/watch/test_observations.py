import base64
import json

import pytest

from comun.checks import Check, encode, make_requested
from comun.i18n.language import use_language
from comun.ids import new_id
from comun.messages import Status
from comun.store.heartbeat import filter_running
from observatorio.watch.targets.events import describe_event, make_event
from observatorio.watch.worker_restarts import Restart, detect_restarts, detect_silences, read_send_time
from tests.support.words import spanish

NOW = 1_795_000_000.0


def beat(role: str, started: float, last: float, host: str = "here") -> dict[str, object]:
    return {"role": role, "host": host, "started": NOW + started, "beat": NOW + last}


@pytest.mark.parametrize(
    ("beats", "expected"),
    [
        ([beat("logs", -99, -10), beat("logs", -8, 0)], [("logs", -8)]),
        ([beat("logs", -99, -10), beat("logs", -10.9, 0)], [("logs", -10.9)]),  # started while the last beat was fresh
        ([beat("logs", -99, -10), beat("logs", -99, 0)], []),  # it was there before
        ([beat("logs", -99, -3), beat("logs", -2, 0)], []),  # not silent for long enough to tell
        ([beat("logs", -99, -10), beat("platform", -8, 0)], []),
        ([beat("logs", -99, -10), beat("logs", -8, 0, host="there")], []),
        ([beat("logs", -99, -10)], []),
        ([beat("anything", -99, -10), beat("anything", -8, 0)], []),  # no role of ours
        (  # a crash, and a crash of its follower
            [beat("logs", -99, -30), beat("logs", -28, -10), beat("logs", -8, 0)],
            [("logs", -28), ("logs", -8)],
        ),
        (  # two of two restarted
            [beat("api", -99, -10), beat("api", -99, -9.9), beat("api", -8, 0), beat("api", -7, 0)],
            [("api", -8), ("api", -7)],
        ),
    ],
)
def test_a_restart_is_a_silent_worker_and_one_that_started_in_its_place(beats, expected):
    named = {f"{place}": each for place, each in enumerate(beats)}
    assert [(each.role, each.outage.end - NOW) for each in detect_restarts(named, NOW)] == [
        (role, pytest.approx(at)) for role, at in expected
    ]


def test_an_end_that_the_supervisor_saw_is_a_restart_at_once_whoever_follows():
    ended = {**beat("logs", -3, -3), "ended": NOW - 3, "how": "señal SIGKILL"}
    assert detect_restarts({"old": ended, "new": beat("logs", -2, 0)}, NOW) == [Restart("logs", "old")]


def steady(role: str, since: float, last: float) -> dict[str, object]:
    return {**beat(role, -99, last), "steady_since": NOW + since}


@pytest.mark.parametrize(
    ("beats", "expected"),
    [
        ([steady("logs", -99, -8), steady("api", -99, 0)], [("logs", -7.5, 0)]),
        ([steady("logs", -99, -2), steady("api", -99, 0)], []),
        ([steady("logs", -99, -8), steady("api", -99, -8)], []),  # the store takes no beats
        ([steady("logs", -99, -8), steady("api", -1, 0)], []),  # it has only just begun to take them again
        ([steady("logs", -99, -20), steady("api", -6, 0)], [("logs", -19.5, 0)]),  # since then, it had time
        ([steady("logs", -99, -8), steady("logs", -99, 0)], []),  # the role has another worker
        ([steady("logs", -99, 0), steady("api", -99, 600)], []),  # another host's clock is ahead
        ([{**steady("logs", -8, -8), "ended": NOW - 8}, steady("api", -99, 0)], []),  # the supervisor reports it
    ],
)
def test_a_role_is_silent_if_it_has_stopped_beating_while_another_beats(beats, expected):
    silences = detect_silences(beats, NOW)
    assert [(silence.process, silence.start - NOW, silence.end - NOW) for silence in silences] == expected
    assert all(silence.is_open for silence in silences)


@pytest.mark.parametrize(
    ("event", "text"),
    [
        (make_event(1.0, "restart", role="platform", how=""), "The message platform restarted"),
        (make_event(1.0, "restart", role="logs", how="señal SIGKILL"), "The log manager restarted (signal SIGKILL)"),
        (make_event(1.0, "restart", role="logs", how="código 3"), "The log manager restarted (code 3)"),
        (
            make_event(1.0, "restart", role="api", how="uno de sus procesos"),
            "The monitor's API restarted (one of its processes)",
        ),
        (make_event(1.0, "restart", role=""), "The broker restarted"),
        (
            make_event(1.0, "restart", process="logs-2", how="código 3", lasted=0.3),
            "The process “logs-2” ended (code 3) and was back 0.3\u202fs later",
        ),
        (
            make_event(1.0, "restart", process="db", how="señal SIGKILL", lasted=6.2, is_open=True),
            "The service “db” ended (signal SIGKILL) and was not back 6\u202fs later",
        ),
        (
            make_event(1.0, "fault", process="logs", lasted=4.0, is_open=True),
            "The log manager stopped responding and was not back 4\u202fs later",
        ),
        (make_event(1.0, "fault", service="db", lasted=4.0), "The service “db” did not respond for 4\u202fs"),
        (make_event(1.0, "fault", lasted=1234.4), "The broker did not respond for 1,234\u202fs"),
        (
            make_event(1.0, "flip", before="available", after="unanswered"),
            "The call-center receptor went from “Available :)” to “Unanswered”",
        ),
        ({"at": 1.0, "kind": "restart", "text": "de una versión anterior"}, "de una versión anterior"),
    ],
)
def test_what_happened_is_said_in_the_readers_language_though_it_was_noted_in_spanish(event, text):
    assert spanish([event["text"]])
    with use_language("en"):
        assert describe_event(event) == text
    assert describe_event(event) == event["text"]


@pytest.mark.parametrize(
    ("beats", "expected"),
    [
        ([beat("logs", -99, 0), beat("logs", -99, -2)], 2),
        ([beat("logs", -99, -4)], 1),  # nobody knows better yet
        ([beat("logs", -99, -4), beat("logs", -2, 0)], 1),  # replaced
        ([beat("logs", -99, -4), beat("logs", -2, 0, host="there")], 2),
        ([beat("logs", -99, -4), beat("platform", -2, 0)], 2),
        ([{**beat("logs", -1, -1), "ended": NOW - 1, "how": "señal SIGKILL"}], 0),
        ([beat("logs", -99, -6)], 0),
    ],
)
def test_a_process_that_ended_or_was_replaced_is_not_running(beats, expected):
    assert len(filter_running(beats, NOW)) == expected


def message(*args: object) -> str:
    body = base64.b64encode(json.dumps([args, {}, {}]).encode()).decode()
    return json.dumps({"body": body, "headers": {}, "properties": {}})


def test_the_age_of_a_message_is_that_of_its_last_hop():
    [new] = make_requested([new_id(1_795_000_000_000_001, 7)])
    answered = Check(new.id, Status.AVAILABLE, (*new.trail, new.trail[0] + 1, new.trail[0] + 2))
    assert read_send_time(message(encode([new]))) == new.trail[0]
    assert read_send_time(message(3, encode([answered, answered]))) == new.trail[0] + 2


@pytest.mark.parametrize(
    "raw",
    [
        None,
        "",
        "[]",
        "nada",
        '{"body": "%%%"}',
        message(),
        message([]),
        message("Componente", "Mensaje", "2026-01-01"),
        message([["no-es-un-id", None]]),
        message([[new_id(1_795_000_000_000_001, 7), None, "ayer"]]),
        message([[None]]),
    ],
)
def test_a_message_that_does_not_tell_has_no_age(raw):
    assert read_send_time(raw) is None
