import numpy as np
import pytest

from comun.errors import ConfigurationError
from experimento.stats.outage import DeclaredOutage, count_affected_requests, parse_outage


@pytest.mark.parametrize(
    ("text", "outage"),
    [
        ("20", DeclaredOutage("20", requests=20)),
        (" 1 ", DeclaredOutage("1", requests=1)),
        ("1000000", DeclaredOutage("1000000", requests=1_000_000)),
        ("5s", DeclaredOutage("5s", seconds=5)),
        ("1,5 min", DeclaredOutage("1,5 min", seconds=90)),
        ("1ms", DeclaredOutage("1ms", seconds=0.001)),
        ("24h", DeclaredOutage("24h", seconds=86_400)),
    ],
)
def test_an_outage_is_a_number_of_requests_or_a_time(text: str, outage: DeclaredOutage) -> None:
    assert parse_outage(text) == outage


@pytest.mark.parametrize(
    "text", ["", "0", "abc", "-3", "5.5", "1000001", "9" * 500, "٣", "0s", "100us", "25h", "730d", "2 years", "inf"]
)
def test_any_other_outage_is_refused_with_what_is_allowed(text: str) -> None:
    with pytest.raises(
        ConfigurationError, match="de 1 a 1\u202f000\u202f000, como 20, o un tiempo de 1ms a 24h, como 5s"
    ):
        parse_outage(text)


@pytest.mark.parametrize(
    ("text", "requests"),
    [
        ("7", 7),  # as declared, whatever the run
        ("10ms", 3),  # those that start together
        ("1s", 4),  # 0, 0, 0 and 0.6 s; the one after a whole second is another window's
        ("1001ms", 5),
        ("1h", 2_800),  # nine seconds of it were seen
    ],
)
def test_an_outage_hits_what_was_intended_in_the_fullest_window(text: str, requests: int) -> None:
    intended = np.array([0, 0, 0, 600_000, 1_000_000, 5_000_000, 5_500_000, 9_000_000])
    assert count_affected_requests(parse_outage(text), intended) == requests


def test_without_a_declaration_or_a_request_an_outage_is_one_failure() -> None:
    assert count_affected_requests(None, np.arange(5)) == 1
    assert count_affected_requests(parse_outage("5s"), np.array([], np.int64)) == 1


def test_an_outage_longer_than_the_run_hits_more_requests_than_the_run_has() -> None:
    intended = np.arange(1_000, dtype=np.int64) * 10_000  # ten seconds, a hundred a second
    assert count_affected_requests(parse_outage("1m"), intended) == 6_000
    assert count_affected_requests(parse_outage("1m"), intended[:1]) == 1
