"""A probe's queue grows if its latencies do. The truth is a simulated queue."""

import random
from math import ceil

import pytest

from comun.messages import Status
from experimento.capacity.queue_growth import measure_queue_trend
from experimento.judgement.measures import measure_run
from experimento.runs.records import Record, RequestOutcome
from experimento.runs.run_folder import Run
from experimento.runs.trails import EndBounds, Trail
from tests.support.made_run import START, reconcile

RATE = 50
TIMES = [number / RATE for number in range(10 * RATE)]


def queue_at(utilisation, delay=0.0):
    """Return when each request ends, with one clerk who varies by ±50 %."""
    rng = random.Random(1)
    free_at = 0.0
    return [delay + (free_at := max(free_at, time) + rng.uniform(0.5, 1.5) * utilisation / RATE) for time in TIMES]


def stamp(seconds):
    return START + round(seconds * 1e6)


def measure(responses=None, *, tasks=None, witnessed=None, period=0.05, model="open"):
    """Each list has the seconds at which the requests end. A witness shows them every `period`."""
    responses = responses or [time + 0.001 for time in TIMES]
    ids = [str(number) for number in range(len(TIMES))]
    records = [
        Record(name, stamp(time), stamp(time), stamp(end), RequestOutcome.ACCEPTED, 200)
        for name, time, end in zip(ids, TIMES, responses, strict=True)
    ]
    trails = {name: Trail(Status.AVAILABLE, (stamp(tasks[int(name)]),) if tasks else ()) for name in ids}
    seen = [ceil(end / period) * period for end in witnessed or ()]
    ends = {str(number): EndBounds(stamp(end - period), stamp(end)) for number, end in enumerate(seen)}
    plan = {"experiment": "a", "model": model, "hops": ["work"] if tasks else []}
    run = Run("a", records, trails, reconcile(trails), plan, ends=ends)
    return measure_queue_trend(run, measure_run(run))


@pytest.mark.parametrize("where", ["responses", "tasks", "witnessed"])
@pytest.mark.parametrize("delay", [0, 2])
@pytest.mark.parametrize(("utilisation", "is_growing"), [(0.8, False), (0.95, False), (1.15, True), (2, True)])
def test_a_queue_grows_only_above_the_capacity_however_slow_the_service(where, delay, utilisation, is_growing):
    trend = measure(**{where: queue_at(utilisation, delay)})
    assert (trend.is_growing, trend.is_work_hidden) == (is_growing, False)


def test_a_slow_start_is_no_growing_queue():
    assert not measure([max(time + 0.01, 3.0) for time in TIMES]).is_growing


@pytest.mark.parametrize("period", [0.3, 1, 2.2, 3, 4])
@pytest.mark.parametrize(("utilisation", "is_growing"), [(0.8, False), (1.25, True)])
def test_a_buffer_or_a_rare_reading_neither_fakes_nor_hides_growth(period, utilisation, is_growing):
    trend = measure(witnessed=queue_at(utilisation, 0.5), period=period)
    assert (trend.is_growing, trend.is_work_hidden) == (is_growing, False)


def test_a_witness_that_shows_all_the_work_at_once_cannot_tell():
    trend = measure(witnessed=queue_at(0.8), period=20)
    assert (trend.is_growing, trend.is_work_hidden) == (False, True)


def test_in_a_closed_load_only_the_work_behind_the_responses_can_pile_up():
    assert not measure(queue_at(2), tasks=queue_at(2), model="closed").is_growing
    assert measure(tasks=queue_at(2), model="closed").is_growing
