"""Read the Retry-After header (RFC 9110, section 10.2.3)."""

from datetime import UTC
from email.utils import parsedate_to_datetime


def parse_retry_after(text: str, now: float, *, unit: float = 1.0) -> float | None:
    """Return the seconds to wait, given as a number or as a date; None if the text is neither.

    `unit` is the seconds that a number counts in, for a server that departs from the standard.
    """
    try:
        seconds = float(text) * unit if text.strip()[:1].isdecimal() else parse_http_date(text) - now
    except ValueError, OverflowError:
        return None
    return max(0.0, seconds)


def parse_http_date(text: str) -> float:
    """Return a date in epoch seconds. Raises ValueError or OverflowError."""
    date = parsedate_to_datetime(text)
    return date.replace(tzinfo=date.tzinfo or UTC).timestamp()
