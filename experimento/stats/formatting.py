"""Format measured durations and shares for verdict reasons and reports."""

from comun.i18n.figures import THIN, decimal
from comun.i18n.language import joined


def format_duration(microseconds: float | None) -> str:
    """Format a duration in µs, ms, s or min, with up to three significant digits; a dash for None."""
    if microseconds is None:
        return "—"
    if microseconds == 0:
        return f"0{THIN}s"
    if abs(microseconds) < 1_000:
        return f"{microseconds:.0f}{THIN}µs"
    if abs(microseconds) < 999_500:
        return joined(_format_significant(microseconds / 1_000), f"{THIN}ms")
    if abs(microseconds) < 120e6:
        return joined(_format_significant(microseconds / 1e6), f"{THIN}s")
    return joined(_format_significant(microseconds / 60e6), f"{THIN}min")


def format_roughly(microseconds: float) -> str:
    """Format a duration with two digits, so that 5.003 and 5.011 s read alike."""
    return format_duration(float(f"{microseconds:.2g}"))


def _format_significant(value: float) -> str:
    size = abs(value)
    places = 0 if size >= 99.95 or value == int(value) else 1 if size >= 9.995 else 2
    return decimal(value, places)
