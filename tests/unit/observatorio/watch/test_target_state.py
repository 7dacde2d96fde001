"""A named target's state, its incidents, and MTTR and MTBF."""

import random

import pytest

from comun.causes import Cause, Code
from comun.checks import Check, make_failed
from comun.ids import add_target_key, new_id, target_key
from comun.messages import Status
from comun.store import entries
from observatorio.counters import named_layout
from observatorio.counters.time_buckets import Count, cover_range, list_chunks, sum_counters
from observatorio.watch.incidents import Incident, compute_reliability
from observatorio.watch.targets.alerts import build_flip_alert, build_flip_event
from observatorio.watch.targets.codec import decode_state, encode_state
from observatorio.watch.targets.events import rebuild_incidents
from observatorio.watch.targets.state import Flip, TargetState, Thresholds, apply_flip, apply_named_answers
from tests.support.hostile_store import BAD

START = 1_795_000_000
GAP = 5.0  # seconds
CAUSES = {"u": Cause(Code.STATUS, "HTTP 500"), "t": Cause(Code.TIMEOUT, "2 s"), "c": Cause(Code.CLIENT, "EMFILE")}


def answer(letter, second, took=0):
    """`A` is available, `x` is unanswered, and the keys of CAUSES are unavailable."""
    requested = int((START + second) * 1e6)
    check_id = add_target_key(new_id(requested, 0), target_key("api"))
    trail = (*[requested] * 4, requested + int(took * 1e6))
    if letter in CAUSES:
        return make_failed(check_id, trail, CAUSES[letter])
    return Check(check_id, Status.AVAILABLE if letter == "A" else Status.UNANSWERED, trail)


def watch(answers, maintenance=()):
    """Follow answers, given as checks or as one letter a second with `.` for none. Return the state and incidents."""
    if isinstance(answers, str):
        answers = [answer(letter, second) for second, letter in enumerate(answers) if letter != "."]
    state, incidents = TargetState(), {}
    for check in answers:
        state, flips = apply_named_answers(
            state,
            [check],
            Thresholds(3, 2),
            GAP,
            is_in_maintenance=lambda one: one.trail[0] / 1e6 - START in maintenance,
        )
        for flip in flips:
            state = apply_flip(state, "api", flip, check.trail[-1] / 1e6 + 0.5)
            incidents[state.incident.first_failure] = state.incident
        state = decode_state(encode_state(state))  # as after a restart
    return state, list(incidents.values())


def times(incident):
    moments = (incident.first_failure, incident.detected, incident.recovered, incident.closed)
    return tuple(moment and moment - START for moment in moments)


@pytest.mark.parametrize(
    ("text", "label", "expected"),
    [
        ("", "unknown", []),
        ("A", "up", []),
        ("uu", "unknown", []),  # below the threshold
        ("uuu", "down", [(0, 2.5, None, None)]),  # down from the start
        ("uAuuu", "down", [(2, 4.5, None, None)]),  # the streak starts after the success
        ("uuAA", "up", []),
        ("uAuAu", "up", []),  # flapping from the start: the first success ends the unknown state
        ("AuuAuuA", "up", []),
        ("AuuuuAA", "up", [(1, 3.5, 5, 6.5)]),
        ("AuuuAuAA", "up", [(1, 3.5, 6, 7.5)]),  # one success is no recovery
        ("AuuuAAuuu", "down", [(1, 3.5, 4, 5.5), (6, 8.5, None, None)]),
        ("Axxxx", "up", []),  # lost by the suite
        ("Acccc", "up", []),  # the suite could not probe
        ("Auxucu", "down", [(1, 5.5, None, None)]),  # neither interrupts a streak
    ],
)
def test_streaks_open_and_close_incidents(text, label, expected):
    state, incidents = watch(text)
    assert (state.label, [times(incident) for incident in incidents]) == (label, expected)
    assert state.incidents == len(expected)


def test_the_incident_keeps_the_cause_that_opened_it_and_the_state_the_last_one():
    state, (incident,) = watch("AuuutAA")
    assert (incident.cause, state.cause, state.outcomes) == (CAUSES["u"], CAUSES["t"], "1000011")


def test_timeouts_that_arrive_after_later_successes_open_no_incident():
    hanging = [answer("t", second, took=4) for second in (1, 2, 3)]
    state, incidents = watch([answer("A", 0), answer("A", 4), *hanging])
    assert (state.failing, incidents) == (0, [])


def test_failures_that_arrive_out_of_order_all_count():
    _, (incident,) = watch([answer("A", 0), answer("u", 3), answer("t", 1, took=3), answer("t", 2, took=3)])
    assert incident.is_open


def test_an_answer_from_the_future_hides_no_later_failures():
    state, _ = watch([answer("A", 86_400), *(answer("u", second) for second in range(3))])
    assert state.label == "down"


@pytest.mark.parametrize(
    ("text", "mttr", "mtbf"),
    [
        ("AAA", None, None),
        ("Auuu", None, None),  # still open
        ("AuuuuAA", 4, None),  # one incident has no interval
        ("AuuuuAAAuuuuuuAAAAAuuu", 5, 4),  # repairs of 4 and 6 s, uptimes of 3 and 5 s
        ("Auuu.........AA", None, None),  # it recovered while nobody was checking
        ("AuuuAA.........AAuuuAA", 3, 3),  # 10 of the 13 s between the two were not observed
        ("AuuuAAu.........uuuAA", 3, 2),  # the second incident begins after the pause
    ],
)
def test_mttr_and_mtbf_use_only_observed_time(text, mttr, mtbf):
    figures = compute_reliability(watch(text)[1])
    assert (figures["mttr"], figures["mtbf"]) == (mttr, mtbf)


def test_a_clock_that_is_set_back_gives_no_negative_duration():
    _, (incident,) = watch([*(answer("u", 3_600 + n) for n in range(3)), answer("A", 0), answer("A", 1)])
    assert (incident.is_open, incident.duration, compute_reliability([incident])["mttr"]) == (False, None, None)


def test_alerts_name_the_target_and_the_cause():
    _, (incident,) = watch("AuuuAA")
    down = build_flip_alert(Flip(START * 10**6, Status.AVAILABLE, Status.UNAVAILABLE, CAUSES["u"]), "api", incident)
    up = build_flip_alert(Flip(START * 10**6, Status.UNAVAILABLE, Status.AVAILABLE), "api", incident)
    assert "«api»" in down["text"] and down["text"].endswith("(HTTP 500)")
    assert "«api»" in up["text"] and "HTTP 500" not in up["text"]
    assert down["cause"]["detail"] == up["cause"]["detail"] == "HTTP 500"
    assert (down["detected"], up["detected"]) == (incident.detected, incident.closed)


def test_old_flip_events_give_incidents_without_a_detection_time():
    up, down = Status.AVAILABLE, Status.UNAVAILABLE
    flips = [(1, down, up), (2, up, down), (2, up, down), (5, down, up), (7, up, down)]  # a lost start, a duplicate
    events = [build_flip_event(Flip(second * 10**6, before, after)) for second, before, after in reversed(flips)]
    incidents = rebuild_incidents(events, (down, 7.0))
    assert incidents == [Incident("default", down, 2.0, recovered=5.0), Incident("default", down, 7.0)]
    assert (compute_reliability(incidents)["mttr"], compute_reliability(incidents)["mtbf"]) == (None, None)


@pytest.mark.parametrize(
    "text",
    [
        *(text for text in BAD if isinstance(text, str)),
        '{"status": 1, "outcomes": "<b>"}',
        '{"status": 0, "cause": "other"}',
        '{"status": 0, "incident": {"target": "api", "status": 1, "first_failure": 1}}',
        '{"status": 0, "incident": {"target": "api", "status": 0}}',
    ],
    ids=lambda text: repr(text[:40]),
)
def test_a_malformed_state_is_rejected(text):
    with pytest.raises(entries.DECODE_ERRORS):
        decode_state(text)


def test_any_range_of_a_named_targets_buckets_counts_each_second_at_most_once():
    chance, now = random.Random(1), START + 4_321
    seconds = {now - int(400 ** chance.random() * 86_400 * chance.random() ** 6) for _ in range(300)}
    counters = named_layout.locate_named_counters(
        {second: dict.fromkeys(named_layout.COLUMNS, 1) for second in seconds}
    )

    def read(chunk):
        raw = b"".join(counters.get(chunk, {}).get(place, 0).to_bytes(4) for place in range(8 * chunk.level.slots))
        return named_layout.unpack_named_chunk(raw, chunk.level)

    for length, resolution in ((60, 60), (3_600, 60), (86_400, 3_600), (7 * 86_400, 3_600), (365 * 86_400, 86_400)):
        spans = cover_range(now + 1 - length, now + 1, now, named_layout.LEVELS)
        sums = sum_counters(spans, {chunk: read(chunk) for chunk in list_chunks(spans)})
        expected = sum(second >= (now + 1 - length) // resolution * resolution for second in seconds)
        assert sums == [0 if counter is Count.WATCHED else expected for counter in Count]


@pytest.mark.parametrize(
    ("after_the_pause", "uptime"),
    [
        ("uuuuu", None),  # it failed from the maintenance on, so nobody knows when it last worked
        ("uuAAuuu", 5),  # one second before the pause, and four after it
    ],
)
def test_a_maintenance_does_not_turn_unwatched_time_into_uptime(after_the_pause, uptime):
    _state, (_first, second) = watch("uuuAA" + "." * 60 + after_the_pause, maintenance=(65, 66))
    assert second.uptime_before == uptime


@pytest.mark.parametrize(
    ("answers", "starts"),
    [
        ("Au.........uuuAA", [11]),  # a lone failure is not part of the later outage
        ("u..........uuuAA", [11]),
        ("Auu........uAA", []),
        ("Au..uuAA", [1]),  # a short gap
        ("Auuu.......uuAA", [1]),  # the incident was open already
        ("Au......u......u", [8]),  # rare checks still raise an alert
    ],
)
def test_a_long_gap_ends_an_unconfirmed_streak(answers, starts):
    _state, incidents = watch(answers)
    assert [incident.first_failure - START for incident in incidents] == starts
