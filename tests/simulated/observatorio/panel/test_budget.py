"""How often the burn rate says too much, over outages drawn at random."""

import numpy as np
import pytest

from observatorio.panel.availability import Share
from observatorio.panel.budget import BLOCKS, estimate_failure_rate

MINUTES, REQUESTS = 360, 300  # of a stretch; of a minute
STRETCHES = 400  # decision 0008: 2,000


@pytest.mark.parametrize(("share", "mean"), [(0.03, 1), (0.03, 5), (0.1, 5), (0.1, 15)])
def test_the_lower_bound_of_what_fails_holds_when_failures_come_in_outages(share: float, mean: float) -> None:
    """Where each request counts alone it is wrong in two of five stretches of six hours."""
    chance, moments = np.random.default_rng(11), np.arange(MINUTES * 6) / 6
    cycles = int(6 * MINUTES * share / mean) + 60
    wrong = 0
    for _ in range(STRETCHES):
        # Outages and the times between them, in minutes; they begin long before the stretch does.
        down, up = chance.exponential(mean, cycles), chance.exponential(mean * (1 - share) / share, cycles)
        ends = np.cumsum(up + down) - 3 * MINUTES
        place = np.searchsorted(ends, moments, "right").clip(max=cycles - 1)
        failed = (moments >= ends[place] - down[place]).reshape(BLOCKS, -1).sum(axis=1) * REQUESTS // 6
        size = MINUTES * REQUESTS // BLOCKS
        wrong += estimate_failure_rate([Share(size - int(bad), size) for bad in failed]).low > share
    assert wrong / STRETCHES < 0.08  # 4.1 % ± 0.4 of 2,000 at the worst of these; ± 1 of 400
