"""Conditions on a response's body, latency and certificate."""

import re

import pytest

from comun.causes import Cause, Code
from comun.config.targets import Conditions
from comun.http.conditions import MISSING, check_body, check_certificate, check_latency, json_matches, value_at
from experimento.runs.records import RequestOutcome
from experimento.system.file.schema import Request
from experimento.system.request.answers import Answer, read_answer


@pytest.mark.parametrize(
    ("body", "path", "wanted", "detail"),
    [
        ('{"a": {"b": [0, "UP"]}}', "a.b.1", "UP", None),
        ('{"0": 1.0}', "0", 1, None),
        ('{"a": "DOWN"}', "a", "UP", 'a = "DOWN" ≠ "UP"'),
        ('{"a": true}', "a", 1, "a = true ≠ 1"),
        ('{"a": 1}', "a", True, "a = 1 ≠ true"),
        ('{"a": 1}', "a", "1", 'a = 1 ≠ "1"'),
        ('{"a": null}', "a", 0, "a = null ≠ 0"),
        ('{"a": []}', "a.0", 0, "a.0 = undefined ≠ 0"),
        ('"UP"', "0", "U", '0 = undefined ≠ "U"'),
        # Values that may be secrets are not quoted.
        ('{"a": "swordfish"}', "a", "UP", 'a = "…" ≠ "UP"'),
        ('{"a": {"key": "swordfish"}}', "a", "UP", 'a = {…} ≠ "UP"'),
        ('{"a": 4111111111111111}', "a", 0, "a = … ≠ 0"),
        ("<html>", "a", 0, "body ≠ JSON"),
        ("", "a", 0, "body ≠ JSON"),
        pytest.param("[" * 100_000, "a", 0, "body ≠ JSON", id="too deep"),
    ],
)
def test_a_json_value_must_equal_the_expected_one(body, path, wanted, detail):
    conditions = Conditions(json=((tuple(path.split(".")), wanted),))
    assert check_body(conditions, body.encode()) == (detail and Cause(Code.JSON, detail))


def test_every_text_and_the_pattern_must_occur_even_in_a_body_with_invalid_bytes():
    conditions = Conditions(body_contains=("año", "ok"), body_matches=re.compile(r"v\d"))
    assert check_body(conditions, b"\xff ok v2 " + "año".encode()) is None
    assert check_body(conditions, "año v2".encode()) == Cause(Code.BODY, 'body_contains "ok"')
    assert check_body(conditions, "año ok".encode()) == Cause(Code.BODY, r'body_matches "v\d"')


def test_a_measurement_just_beyond_its_limit_is_not_rounded_to_the_limit():
    conditions = Conditions(max_latency=0.5, certificate_valid_for=14 * 86_400)
    assert check_latency(conditions, 0.5) is check_certificate(conditions, 14 * 86_400) is None
    assert check_latency(conditions, 0.5001) == Cause(Code.LATENCY, "501 ms > 500 ms")
    assert check_certificate(conditions, 14 * 86_400 - 1) == Cause(Code.CERTIFICATE, "13.9 d < 14 d")


@pytest.mark.parametrize(
    ("body", "matches"),
    [
        ('{"a": [{"b/~": "ñ"}]}'.encode(), True),
        ('{"a": [{"b/~": "ñ"}]}'.encode("utf-8-sig"), True),
        ('{"a": [{"b/~": "ñ"}]}'.encode("utf-16-le"), True),
        (b'{"a": {"0": {"b/~": "\\u00f1"}}, "stray": "\xe9"}', True),
        (b'{"a": [{"b/~": "n"}]}', False),
        (b'{"a": []}', False),
        (b"null", False),
        (b"<html>", False),
    ],
)
def test_a_target_a_request_and_a_witness_agree(body, matches):
    where = {"/a/0/b~1~0": "ñ"}
    assert (check_body(Conditions(json=((("a", "0", "b/~"), "ñ"),)), body) is None) == matches
    assert (read_answer(Answer(200, body), Request(where=where), "id")[0] is RequestOutcome.ACCEPTED) == matches
    assert json_matches(where, body) == matches


@pytest.mark.parametrize(("actual", "expected"), [("1", True), ("0", False), ("true", 1), ("false", 0), ("1.0", True)])
def test_a_number_is_no_boolean_in_where_or_in_a_target(actual, expected):
    body = f'{{"a": {actual}}}'.encode()
    assert read_answer(Answer(200, body), Request(where={"/a": expected}), "id")[0] is RequestOutcome.REFUSED
    assert check_body(Conditions(json=((("a",), expected),)), body).code is Code.JSON


@pytest.mark.parametrize(
    ("members", "matches"),
    [("", True), ('"a": null', True), ('"a": []', True), ('"a": ""', True), ('"a": false', False), ('"a": [0]', False)],
)
def test_an_empty_list_in_where_means_absent_null_or_empty(members, matches):
    assert json_matches(Request(where={"/a": []}).where, f"{{{members}}}".encode()) is matches


def test_a_missing_value_differs_from_null():
    assert value_at({"a": None}, "/a", MISSING) is None
    assert value_at({"a": None}, "/b", MISSING) is MISSING
