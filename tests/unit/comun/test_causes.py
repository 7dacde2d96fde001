"""Causes and target keys, in a check, on the wire and in a stored result."""

import uuid

import orjson
import pytest

from comun.causes import MAX_DETAIL, UNRECORDED, Cause, Code, unpack
from comun.checks import EARLIEST, Check, Reading, decode, encode, make_failed, make_requested, stamp
from comun.errors import MalformedMessage
from comun.i18n.language import use_language
from comun.ids import DEFAULT_KEY, add_target_key, get_key, new_id, requested_at, target_key
from comun.messages import Status
from comun.store.result_codec import decode_result, encode_result

NOW = 1_790_000_000_000_999
ID = new_id(NOW, 2**62 - 1)
TRAIL = (NOW, NOW + 1, NOW + 2)
CAUSE = Cause(Code.EXCEPTION, 'NameError: name "x"; a, b: ñ')


def test_a_named_targets_id_is_a_version_8_uuid_with_the_time_and_the_key():
    named = add_target_key(ID, target_key("api"))
    assert (uuid.UUID(named).version, requested_at(named), get_key(named)) == (8, NOW, target_key("api"))
    assert get_key(ID) == DEFAULT_KEY


def test_the_key_of_a_name_never_changes():
    assert target_key("web") == "2bef5066"  # stored ids and counters depend on it


@pytest.mark.parametrize(("status", "cause"), [(Status.UNAVAILABLE, CAUSE), (Status.AVAILABLE, None), (None, None)])
def test_only_an_unavailable_check_has_a_cause(status, cause):
    assert Check(ID, status, TRAIL).cause == (cause and UNRECORDED)
    assert make_failed(ID, TRAIL, CAUSE)._replace(status=status).cause == cause


def test_the_cause_survives_the_remaining_hops_and_the_store():
    checks = [make_failed(ID, TRAIL, CAUSE), Check(ID, Status.AVAILABLE, TRAIL), Check(ID, Status.UNAVAILABLE, TRAIL)]
    for hop in (3, 4):
        checks = stamp(decode(orjson.loads(orjson.dumps(encode(checks))), hop), lambda count: [NOW + 9] * count)
    stored = [decode_result(ID, encode_result(check)) for check in checks]
    assert stored == checks
    assert [check.cause for check in stored] == [CAUSE, None, UNRECORDED]


def test_a_result_stored_without_a_cause_is_read_as_unrecorded():
    assert decode_result(ID, f"0,{NOW},{NOW},{NOW},{NOW}").cause == UNRECORDED


@pytest.mark.parametrize(
    ("entry", "hops"),
    [
        ([ID, 1, NOW, NOW, "timeout"], 3),  # available
        ([ID, None, NOW, "timeout"], 2),  # not answered yet
        ([ID, 0, NOW, "timeout"], 2),
        ([ID, False, NOW, NOW, "timeout"], 3),
        ([ID, 0, NOW, NOW, "gremlins"], 3),
        ([ID, 0, NOW, NOW, ""], 3),
        ([ID, 0, NOW, NOW, ["timeout"]], 3),
        ([ID, 0, NOW, NOW, "timeout:" + "x" * 1_000], 3),
        ([ID, 0, NOW, "timeout"], 3),  # in the place of a time
    ],
)
def test_a_misplaced_or_invalid_cause_is_malformed(entry, hops):
    with pytest.raises(MalformedMessage):
        decode([entry], hops)


@pytest.mark.parametrize("detail", ["a\nb\x1b[2J", "\n" * 500, "x" * 10_000, "\ud800"])
def test_a_detail_is_one_bounded_line_that_reads_back_unchanged(detail):
    cause = Cause(Code.EXCEPTION, detail)
    assert cause.detail.isprintable()
    assert len(cause.detail) <= MAX_DETAIL
    assert unpack(cause.packed) == cause


def test_a_cause_is_described_in_the_current_language():
    with use_language("en"):
        assert Cause(Code.STATUS, "HTTP 500").describe() == "unexpected status code (HTTP 500)"
        assert all(Cause(code).describe() != code.text for code in Code)


@pytest.mark.parametrize("reading", [Reading(0), Reading(1_500), Reading(900, 0, 0), Reading(900, 12, 5_000_000)])
@pytest.mark.parametrize("cause", [None, Cause(Code.BODY, 'body_contains "a|b;c"')])
def test_a_reading_survives_every_hop_and_the_store(reading, cause):
    (check,) = make_requested([new_id(EARLIEST, 1)])
    trail = (*check.trail, EARLIEST + 1)
    check = make_failed(check.id, trail, cause) if cause else Check(check.id, Status.AVAILABLE, trail)
    checks = [check._replace(reading=reading)]
    for hops in (3, 4, 5):
        checks = decode(orjson.loads(orjson.dumps(encode(stamp(checks, lambda _count: [EARLIEST + 9])))), hops)
    stored = decode_result(check.id, encode_result(checks[0]))
    assert (stored, stored.cause, stored.reading) == (checks[0], cause, reading)


@pytest.mark.parametrize("tail", [[[]], [[-1]], [[1.5]], [[1, 2]], [[True]], [[2**60]], [[1], [1]], ["refused", [1]]])
def test_a_malformed_reading_is_refused(tail):
    with pytest.raises(MalformedMessage):
        decode([[new_id(EARLIEST, 1), 1, EARLIEST, EARLIEST, *tail]], 3)


def test_the_network_error_of_a_broker_is_translated():
    cause = Cause(Code.BROKER, "refused maxclients")
    assert cause.describe() == "no se puede usar el broker de la aplicación (conexión rechazada: maxclients)"
