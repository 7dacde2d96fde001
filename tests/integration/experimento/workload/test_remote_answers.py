"""A load on a monitor whose ledger is not here is judged by the answers that the monitor gives."""

import random
import time
from datetime import UTC, datetime
from itertools import cycle

import pytest
from rich.console import Console

from comun.config.settings import Settings
from comun.ids import new_id, requested_at
from experimento.exits import Exit
from experimento.reports.run_report import get_headline
from experimento.runs.latency import HOPS
from experimento.runs.records import Record, RequestOutcome
from experimento.runs.trails import Trail, align_clock
from experimento.stats.requirements import parse_requirement
from experimento.workload.load import ClosedModel
from experimento.workload.run import PreparedRun, RunSpec
from tests.support.monitored import monitor_at
from tests.support.stub import Handler, serving

ACCEPTANCE_ONLY = "Cumple (solo la aceptación: no se pudieron leer las respuestas)"


@pytest.fixture
def judge(tmp_path, broker_url):
    def run(result_of, *, skew=0, counted=None, deadline=30, settle=0.0, require=("service>=90%",)):
        """`result_of(number)` is the status of a check, or an HTTP error code. The monitor is behind a path prefix."""

        class Monitor(Handler):
            def do_GET(self):
                check_id = self.path.removeprefix("/suite/status/")
                if self.path == "/suite/status":
                    check_id = new_id(time.time_ns() // 1000 + skew * 1_000_000, self.server.number())
                    self.server.ids.append(check_id)
                    self.answer(200, {"id": check_id})
                elif "/api/history" in self.path:
                    self.answer(200, {"service": {"total": counted}})
                elif check_id in self.server.ids:
                    self.describe(check_id, result_of(self.server.ids.index(check_id)))
                else:
                    self.error(404)

            def describe(self, check_id, result):
                if isinstance(result, int):
                    self.error(result)
                    return
                ended = datetime.fromtimestamp(requested_at(check_id) / 1e6 + 2, UTC).isoformat()
                hops = dict.fromkeys(HOPS, ended) if result.endswith("available") else {}
                self.answer(202 if result == "in_flight" else 200, {"id": check_id, "status": result, "hops": hops})

        settings = Settings(broker_url=broker_url, logs_dir=tmp_path, var_dir=tmp_path, check_deadline=deadline)
        with serving(handler=Monitor) as stub:
            system = monitor_at(stub.url.replace("/status", "/suite/status"))
            spec = RunSpec(system, ClosedModel(1, 60, 0), 30, settle, tuple(map(parse_requirement, require)))
            return PreparedRun(spec, settings, Console(quiet=True)).carry_out(tmp_path).summary

    return run


@pytest.mark.parametrize(
    ("result_of", "options", "headline"),
    [
        (lambda number: "unavailable", {}, "Cumple"),  # an answer too
        (lambda number: "available", {"deadline": 1}, "No cumple"),  # late
        (lambda number: "unanswered", {}, "No cumple"),
        (lambda number: "in_flight", {"deadline": 1, "settle": 1.1}, "No cumple"),
        (lambda number: "in_flight", {"deadline": 600}, "No concluyente"),  # they still have time
        (lambda number: 401, {}, ACCEPTANCE_ONLY),
        (lambda number: 404, {}, ACCEPTANCE_ONLY),
        (lambda number: "available" if number >= 30 else 404, {"counted": 60}, ACCEPTANCE_ONLY),  # trimmed
        (lambda number: "available" if number >= 30 else 404, {"counted": 30}, "No concluyente"),  # the broker's loss
        (lambda number: "unanswered" if number % 2 else 404, {}, "No cumple"),
    ],
)
def test_the_verdict_follows_what_the_monitor_knows(judge, result_of, options, headline):
    assert get_headline(judge(result_of, **options)) == headline


def test_two_suites_behind_a_balancer_are_judged_by_acceptance(judge):
    results = cycle(["available", 404])
    assert get_headline(judge(lambda number: next(results), counted=30)) == ACCEPTANCE_ONLY


def test_a_monitor_that_stops_giving_answers_leaves_the_run_inconclusive(judge):
    results = iter(["in_flight"])
    assert judge(lambda number: next(results, 503))["exit"] == Exit.INCONCLUSIVE


@pytest.mark.parametrize("skew", [-3_600, 3_600])
def test_the_clock_of_the_monitor_changes_no_verdict_and_unread_files_prove_nothing(judge, skew):
    require = ("service>=90%", "end_to_end_p50<20s", "end_to_end_p50<1s", "lost==0", "duplicated==0")
    summary = judge(lambda number: "available", skew=skew, require=require)
    assert [item["verdict"] for item in summary["requirements"]] == ["met", "met", "not_met", "met", "inconclusive"]


@pytest.mark.parametrize("seed", range(20))
def test_aligned_trails_are_off_by_less_than_the_quickest_request(seed):
    rng = random.Random(seed)
    skew = rng.choice([0, rng.randint(-(10**9), 10**9)])
    true_times = {str(number): 10**12 + number * 10_000 for number in range(50)}
    requests = [
        Record(name, 0, at - rng.randint(1, 90_000), at + rng.randint(1, 90_000), RequestOutcome.ACCEPTED, 200)
        for name, at in true_times.items()
    ]
    aligned = align_clock({name: Trail(1, (at + skew, None)) for name, at in true_times.items()}, requests)
    tolerance = min(request.done - request.sent for request in requests) if skew else 0
    assert max(abs(aligned[name].times[0] - at) for name, at in true_times.items()) <= tolerance
