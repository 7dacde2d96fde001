"""A load too short to prove its target against the declared outage warns before it starts."""

import pytest

from experimento.stats.outage import parse_outage
from experimento.workload.load import ClosedModel, OpenModel
from experimento.workload.run import RunSpec, warn_if_too_short
from tests.support.monitored import monitor_at


@pytest.mark.parametrize(
    ("model", "outage", "needed"),
    [
        (OpenModel(100, 20), "5s", "184 444"),  # 31 minutes at any rate
        (OpenModel(100, 3_600), "5s", None),
        (OpenModel(86, 65, shape="10/s 60s, 1000/s 5s"), "5s", "1 844 440"),  # which may come when the rate is highest
        (ClosedModel(100, 10, 1.0), "5s", "221 333"),  # as `plan` says: users start together
        (ClosedModel(10, 2_000, 0.0), "100ms", None),  # without a pause the rate depends on response times
        (ClosedModel(100, 10, 1.0), "20", "7 378"),
        (ClosedModel(100, 10, 1.0), "2", None),
        (ClosedModel(100, 10, 1.0), None, None),
    ],
)
def test_it_says_how_many_requests_it_would_take(
    model: OpenModel | ClosedModel, outage: str | None, needed: str | None
) -> None:
    said = warn_if_too_short(
        RunSpec(monitor_at("http://localhost/status"), model, 10.0, outage=outage and parse_outage(outage))
    )
    assert needed in said.replace("\u202f", " ") if needed else said == ""
