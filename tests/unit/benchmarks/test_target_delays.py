"""The targets benchmark measures each check against its schedule."""

import pytest

from benchmarks.targets import delays


@pytest.mark.parametrize("origin", [103.0, 109.9])  # with the second, late requests wrap around the interval
def test_late_and_missing_checks_are_found_even_if_a_target_is_always_late(origin):
    arrivals = {"prompt": [origin, origin + 10.2], "late": [origin + 6.5, origin + 16.5], "missed": [origin + 12]}
    found = delays({"prompt": 0, "late": 5, "missed": 2}, arrivals, 10, origin - 1, origin + 19)
    assert found == pytest.approx([0, 0.2, 1.5, 1.5, None, 0], abs=1e-6)
