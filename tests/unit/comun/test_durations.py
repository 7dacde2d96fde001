import pytest

from comun.config.durations import spoken


@pytest.mark.parametrize(
    ("seconds", "text"),
    [
        (0, "0 s"),
        (-3, "0 s"),  # a clock was set back
        (43.9, "44 s"),
        (7.996, "8 s"),
        (7.4, "7 s"),
        (59.6, "1 min"),
        (7_199, "2 h"),
        (2 * 86_400 - 60, "2 d"),
        (60, "1 min"),
        (403, "6 min 43 s"),
        (3_600, "1 h"),
        (3_605, "1 h"),  # the two largest units, of which the second has nothing
        (7_529, "2 h 5 min"),
        (3 * 86_400 + 4 * 3_600 + 59, "3 d 4 h"),
    ],
)
def test_a_time_is_told_in_its_two_largest_units(seconds: float, text: str) -> None:
    assert spoken(seconds) == text
