"""Conditions on a response's body, latency and certificate."""

import re

import pytest

from comun.causes import Cause, Code
from comun.config.targets import Conditions
from receptor_de_callcenter.conditions import check_body, check_certificate, check_latency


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
