"""A limit of the load generator neither proves nor refutes a requirement."""

from dataclasses import replace

import pytest

from experimento.judgement.summary import summarize
from experimento.runs.records import RequestOutcome
from experimento.stats.requirements import parse_requirement
from tests.support.made_run import make_run


def judged(run, requirement, change):
    run = replace(run, records=[change(number, record) for number, record in enumerate(run.records)])
    summary = summarize(run, [parse_requirement(requirement)])
    return summary, summary["requirements"][0]


@pytest.mark.parametrize("requirement", ["service>=99%", "p99<500ms"])
@pytest.mark.parametrize(
    ("failing", "limited", "verdict"),
    [(1, 1, "inconclusive"), (10, 10, "inconclusive"), (5, 10, "not_met"), (1_000, 1_000, "met")],
)
def test_requests_that_the_client_ended_refute_nothing(requirement, failing, limited, verdict):
    def change(number, record):
        return record if number % limited else record._replace(outcome=RequestOutcome.UNKNOWN, client_limit=True)

    summary, item = judged(make_run(fails=lambda number: number % failing == 0), requirement, change)
    assert item["verdict"] == verdict
    assert ("límite del cliente" in item["reason"]) == (verdict == "inconclusive")
    proven = summary["downtime"]["proven"]
    assert (proven if summary["service"]["ratio"] is None else proven["verdict"]) is None


@pytest.mark.parametrize(("lag", "verdict"), [(0, "not_met"), (100_000, "not_met"), (900_000, "inconclusive")])
def test_the_generators_lag_refutes_no_latency(lag, verdict):
    def change(number, record):
        return record if number % 10 else record._replace(done=record.done + 900_000, lag=lag)

    assert judged(make_run(), "get_p99<500ms", change)[1]["verdict"] == verdict
