"""A load too short to prove its target against the declared outage warns before it starts."""

import pytest

from experimento.stats.outage import parse
from experimento.workload.load import Closed, Open
from experimento.workload.run import Order, too_short
from tests.support.monitored import monitor_at


@pytest.mark.parametrize(
    ("model", "outage", "needed"),
    [
        (Open(100, 20), "5s", "184 444"),  # 31 minutes at any rate
        (Open(100, 3_600), "5s", None),
        (Open(86, 65, shape="10/s 60s, 1000/s 5s"), "5s", "1 844 440"),  # which may come when the rate is highest
        (Closed(100, 10, 1.0), "5s", "221 333"),  # as `plan` says: users start together
        (Closed(10, 2_000, 0.0), "100ms", None),  # without a pause the rate depends on response times
        (Closed(100, 10, 1.0), "20", "7 378"),
        (Closed(100, 10, 1.0), "2", None),
        (Closed(100, 10, 1.0), None, None),
    ],
)
def test_it_says_how_many_requests_it_would_take(model: Open | Closed, outage: str | None, needed: str | None) -> None:
    said = too_short(Order(monitor_at("http://localhost/status"), model, 10.0, outage=outage and parse(outage)))
    assert needed in said.replace("\u202f", " ") if needed else said == ""
