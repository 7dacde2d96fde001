"""Format durations for display, and parse durations and rates leniently with `comun.inputs.quantities`."""

from contextlib import suppress

from comun.inputs import quantities

UNITS = {unit: quantities.MICROSECONDS[unit] for unit in ("us", "µs", "ms", "s", "min", "m", "h", "d")}
"""Microseconds per unit."""


def seconds_of(text: str) -> float | None:
    """Return the seconds of a time such as `500ms` or `30`, else None. `1.500` is read as a decimal."""
    with suppress(quantities.QuantityError):
        return quantities.duration(text, strict=False)
    return None


def spoken(seconds: float) -> str:
    """Round a duration to its two largest units: `43 s`, `6 min 43 s`, `2 h 5 min`, `3 d 4 h`."""
    step = 1  # seconds in the smaller unit
    if seconds >= 86_400:
        step = 3_600
    elif seconds >= 3_600:
        step = 60
    remainder = max(0, round(seconds / step)) * step
    parts: list[tuple[int, str]] = []
    for unit in ("d", "h", "min", "s"):
        count, remainder = divmod(remainder, UNITS[unit] // 1_000_000)
        if count or parts:
            parts.append((count, unit))
    return " ".join(f"{count} {unit}" for count, unit in parts[:2] if count) or "0 s"
