"""Which values of two runs are equal, different or unknown."""

import os
import time
from datetime import UTC, datetime, timedelta
from uuid import UUID

import pytest
from psycopg.types.json import Jsonb

from celery_accounting.effects.digests import Digests, Likeness, compare_values

DIGESTS = Digests(b"salt")
NOW = 1_798_400_000
EQUAL, DIFFERENT, UNKNOWN = Likeness


@pytest.fixture
def compare_runs(monkeypatch):
    """Return a function that compares a value of process 4312 at NOW with one of process 4400 three seconds later."""

    def describe(value, name, now, pid):
        with monkeypatch.context() as patch:
            patch.setattr(time, "time", lambda: now)
            patch.setattr(os, "getpid", lambda: pid)
            return Digests(b"salt\n%d" % NOW).describe(value, name)

    return lambda name, first, second: compare_values(
        describe(first, name, NOW, 4312), describe(second, name, NOW + 3, 4400)
    )


@pytest.mark.parametrize(
    ("one", "other"),
    [
        (Jsonb({"b": 1, "a": [True]}), '{"a": [true], "b": 1.0}'),
        (memoryview(b"\xff"), b"\xff"),
        (UUID(int=7), UUID(int=7).hex),
        (datetime(2001, 2, 3, 4, 5, tzinfo=UTC), "2001-02-03 06:05:00.000+02"),
    ],
)
def test_a_value_that_is_read_back_has_the_same_digest(one, other):
    assert DIGESTS.describe(one)[0] == DIGESTS.describe(other)[0] != Digests(b"other").describe(other)[0]


@pytest.mark.parametrize("spell", [lambda time: time, datetime.timestamp, lambda time: int(time.timestamp() * 1000)])
def test_a_time_is_left_out_if_it_is_now_and_is_otherwise_compared_in_minutes(spell):
    def describe_time(**offset):
        return set(DIGESTS.describe(spell(datetime.now(UTC) + timedelta(**offset)), "expires"))

    assert describe_time() == describe_time(minutes=-5) == set()
    assert describe_time(days=30) & describe_time(days=30, seconds=2)
    assert not describe_time(days=30) & describe_time(days=30, minutes=2)


@pytest.mark.parametrize(
    "name",
    ["updated_at", "ts", "expires", "lastSeen", "LAST_RUN", "balance_updated_at", "fecha_saldo", "último_acceso"],
)
def test_a_name_shows_that_a_number_is_a_time(compare_runs, name):
    assert compare_runs(name, NOW, NOW + 3) is EQUAL
    assert compare_runs("data", {name: [NOW, NOW + 600]}, {name: [NOW + 3, NOW + 603]}) is EQUAL
    assert compare_runs("note", f"ok, {name}={NOW}000", f"ok, {name}={NOW + 3}000") is EQUAL


@pytest.mark.parametrize("name", ["", "balance", "format", "lifetime", "stats", "updated_balance", "created_by"])
@pytest.mark.parametrize("spell", [int, lambda number: number + 0.25, lambda number: {"n": number}, "has {}".format])
def test_its_size_does_not_make_a_number_a_time(compare_runs, name, spell):
    assert compare_runs(name, spell(NOW), spell(NOW)) is EQUAL
    assert compare_runs(name, spell(NOW), spell(NOW + 1)) is not EQUAL
    assert compare_runs(name, spell(NOW), spell(NOW + 10)) is DIFFERENT
    assert compare_runs(name, spell(1_798_000_010), spell(1_798_000_020)) is DIFFERENT


@pytest.mark.parametrize(
    ("name", "first", "second", "likeness"),
    [
        ("", NOW, NOW + 3, UNKNOWN),  # both in the present
        ("", NOW + 600, NOW + 604, UNKNOWN),  # moved with the clock
        ("", NOW + 0.123456, NOW + 3.654321, EQUAL),  # a clock's fraction
        ("", NOW + 0.123456, NOW + 3.5, UNKNOWN),
        ("", [NOW + 0.123456], [NOW + 3.5], UNKNOWN),
        ("", [NOW, "paid"], [NOW + 3, "sent"], DIFFERENT),
        ("balance", NOW, NOW + 1, DIFFERENT),
        ("balance", NOW + 0.123456, NOW + 1.123456, UNKNOWN),
        ("last_seen", {"balance": NOW}, {"balance": NOW + 1}, DIFFERENT),
        ("worker_pid", 4312, 4400, EQUAL),
        ("", "web1:4312", "web1:4400", EQUAL),
        ("stock", 4312, 4400, UNKNOWN),  # each equals its process's id
        ("stock", 4312, 4312, EQUAL),
        ("stock", 4312, 4313, DIFFERENT),
        ("", {"a": object()}, {"a": 1}, UNKNOWN),  # unreadable
        ("paid_at", None, NOW, DIFFERENT),
    ],
)
def test_the_values_of_two_runs_are_compared(compare_runs, name, first, second, likeness):
    assert compare_runs(name, first, second) is likeness


def test_no_distance_from_now_lies_on_a_rounding_edge(compare_runs):
    for expiry in range(NOW + 60, NOW + 180):
        assert compare_runs("expires", expiry, expiry + 3 + 2) is EQUAL
        assert compare_runs("expires", expiry, expiry + 3 + 61) is DIFFERENT


def test_a_naive_time_may_be_in_the_zone_of_the_database_session():
    present = datetime.now(UTC).replace(tzinfo=None) + timedelta(hours=15)
    assert DIGESTS.describe(present)
    assert DIGESTS.describe(present, utc_offset=15 * 3_600) == ()


def test_an_unnamed_stamp_does_not_make_two_messages_differ():
    now = int(time.time())
    assert DIGESTS.identify_content([7, now]) == DIGESTS.identify_content([7, now + 1])
    assert DIGESTS.describe_words(f"sig {now}") == DIGESTS.describe_words(f"sig {now + 1}")


@pytest.mark.parametrize("spelling", ["Paid %d/%m/%Y %H:%M:%S", "%c", "%m/%d/%Y %I:%M:%S %p", "%Y%m%d-%H%M%S.pdf"])
@pytest.mark.parametrize("offset", [0, -5 * 3_600, 5 * 3_600 + 1_800])
def test_the_present_is_recognised_in_any_format_and_zone(compare_runs, spelling, offset):
    def spell(seconds):
        return time.strftime(spelling, time.gmtime(NOW + offset + seconds))

    assert compare_runs("note", spell(0), spell(3)) is EQUAL
    assert compare_runs("note", spell(0), spell(120)) is DIFFERENT
    assert compare_runs("note", spell(0), spell(3_600)) is DIFFERENT
    assert compare_runs("note", spell(0), spell(86_400)) is DIFFERENT
