"""Tell whether a queue grew during a probe, from the trend of its latencies.

Served and offered requests are not compared: a sound service that takes 2 s also ends a probe with requests pending.
A low percentile follows the wait that every request has, and ignores a slow tail.
"""

from typing import NamedTuple

import numpy as np

from experimento.judgement.measures import Measures, is_closed_model
from experimento.runs.latency import END_TO_END, GET
from experimento.runs.run_folder import Run
from experimento.stats.intervals import Floats

MOST_GROWTH = 0.05  # seconds of latency per second; a load of 105 % of the capacity has that growth
_PERCENTILE = 10  # a queue delays even the fastest requests, and a few slow ones do not move this
_SHORTEST_PROBE = 500_000  # microseconds; a single burst of requests has no trend
_LEAST_COVERAGE = 0.2  # share of the probe that a witness's usable times must span
_LAST_MOMENTS = 0.05  # share of the probe whose work no newer work follows, and so may wait for a reading


class QueueTrend(NamedTuple):
    """What the latencies of a probe show of its queues."""

    growth: float | None = None  # seconds per second, of the response or of the work; None if neither shows it
    is_work_hidden: bool = False  # witnesses showed the work too rarely to tell

    @property
    def is_growing(self) -> bool:
        return self.growth is not None and self.growth > MOST_GROWTH


def measure_queue_trend(run: Run, measures: Measures, *, is_paced: bool = False) -> QueueTrend:
    """Return the faster growth, of the responses' latency or of the work's. `is_paced`: a witness is a URL."""
    times = (measures.intended - measures.intended[:1]).astype(float)
    if not len(times) or times[-1] < _SHORTEST_PROBE:
        return QueueTrend()
    lag = np.array([record.lag or 0 for record in run.counted], float)
    response = measures.stages[GET] - lag
    work = measures.stages[END_TO_END] - lag
    growths = []
    if is_closed_model(run.plan):  # users wait for their responses, so only the work behind those can pile up
        work = work - response
    else:
        growths.append(_measure_growth(times, response))

    is_work_hidden = False
    if measures.end_margin is not None:
        work = _keep_newest_of_each_reading(times, work, ends=times + measures.stages[END_TO_END])
        timed = times[np.isfinite(work)]
        is_work_hidden = not len(timed) or bool(np.ptp(timed) < _LEAST_COVERAGE * times[-1])
    # A URL is asked about one id after another, so its times also grow until they cover the slowest work.
    is_delayed = is_paced and measures.end_margin is not None
    if not is_work_hidden:
        growths.append(_measure_growth(times, work, first_percentile=100 if is_delayed else _PERCENTILE))
    return QueueTrend(max((growth for growth in growths if growth is not None), default=None), is_work_hidden)


def _keep_newest_of_each_reading(times: Floats, latencies: Floats, ends: Floats) -> Floats:
    """Return the latencies with NaN for the work that may have waited to be seen.

    A reading, or a flush of a log, shows all the work since the previous one. Only the newest has just ended.
    """
    ends = np.where(np.isnan(ends), np.inf, ends)
    next_ends = np.append(np.minimum.accumulate(ends[::-1])[::-1][1:], np.inf)
    is_newest = (ends < next_ends) & (times <= (1 - _LAST_MOMENTS) * times[-1])
    return np.where(is_newest, latencies, np.nan)


def _measure_growth(times: Floats, latencies: Floats, first_percentile: int = _PERCENTILE) -> float | None:
    """Return the rise of the latency from the first quarter to the last, as a share of the time between them."""
    is_timed = np.isfinite(latencies)
    times = times[is_timed]
    latencies = latencies[is_timed]
    if not len(times) or times[0] == times[-1]:
        return None
    quarter = (times[-1] - times[0]) / 4
    first = times <= times[0] + quarter
    last = times >= times[-1] - quarter
    rise = np.percentile(latencies[last], _PERCENTILE) - np.percentile(latencies[first], first_percentile)
    return float(rise / (times[last].mean() - times[first].mean()))
