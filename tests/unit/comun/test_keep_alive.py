import pytest

from comun.http.keep_alive import ASSUMED, LONGEST, SHORTEST, KeepAlive


@pytest.mark.parametrize("timeout", [1, 2, 5, 75])
@pytest.mark.parametrize("round_trip", [0.001, 0.08, 0.4])
def test_a_reused_connection_is_reached_before_the_servers_timeout(timeout, round_trip):
    estimate = KeepAlive()
    estimate.record_response(round_trip)
    estimate.record_open(timeout - 0.001)
    assert ASSUMED <= estimate.limit <= min(LONGEST, timeout - round_trip)


def test_the_limit_grows_with_evidence():
    estimate = KeepAlive()
    estimate.record_response(0.01)
    assert estimate.limit == ASSUMED
    estimate.record_open(1.5)
    assert estimate.limit == pytest.approx(1.38)


def test_a_server_that_keeps_dropping_requests_is_excused_only_a_few_times():
    estimate = KeepAlive()
    estimate.record_response(0.01)
    estimate.record_open(60)
    assert [estimate.record_close(estimate.limit, 0.01) for _ in range(7)] == [True] * 5 + [False] * 2
    assert estimate.limit == SHORTEST


def test_a_close_long_after_the_request_is_no_race():
    estimate = KeepAlive()
    estimate.record_response(0.01)
    assert not estimate.record_close(0.4, 1.0)
