"""Format numbers in the current language. Babel gives the same texts, but its data cost each process 5 MB."""

from collections.abc import Iterable
from decimal import Decimal
from itertools import islice
from math import floor

from comun.i18n.language import current, message

NAMES_SHOWN = 5  # in one line
THIN = "\u202f"  # narrow no-break space: between thousands, and before a unit
_SPANISH_SIGNS = str.maketrans({",": THIN, ".": ","})  # follows the Ortografía and the SI; CLDR groups with a point


def decimal(value: float, places: int) -> str:
    """Format a number with `places` decimals and grouped thousands."""
    return message(_format_number(value, places), decimal, value=_to_builtin(value), places=places)


def count(value: float | None) -> str:
    """Format a whole number with grouped thousands, or a dash for None."""
    return "—" if value is None else decimal(round(value), 0)


def figure(value: float) -> str:
    """Format a number with up to three decimals."""
    return message(_format_number(value, 3, trim=True), figure, value=_to_builtin(value))


def percent(share: float | None, digits: int = 2) -> str:
    """Format a fraction as a percentage, rounded down so that a value below 1 never shows as 100 %."""
    if share is None:
        return "—"
    scale = 10**digits
    cut = floor(round(share * 100 * scale, 6)) / scale  # in floating point, 0.29 × 100 < 29
    cut = min(cut, 100 - 1 / scale) if share < 1 else cut
    return message(
        _format_number(cut, digits, trim=True) + (f"{THIN}%" if current() == "es" else "%"),
        percent,
        share=float(share),
        digits=digits,
    )


def round_share(good: float, total: int, targets: Iterable[float] = (0.99,)) -> float:
    """Round a share for `percent` as `test_monitor.py` does: to the nearest 0.01 %, but not up to a target or 100 %."""
    exact = good / total
    rounded = round(round(100 * good / total, 2) / 100, 4)
    would_reach_limit = any(exact < round(limit, 12) <= rounded for limit in (*targets, 1))
    return exact if would_reach_limit else rounded


def _to_builtin(value: float) -> float:
    """Convert NumPy's numbers, which JSON cannot hold."""
    return value if isinstance(value, int) else float(value)


def _format_number(value: float, places: int, *, trim: bool = False) -> str:
    """Round the number as it is written, half to even. `trim` drops the zeros that end its decimals."""
    text = format(Decimal(str(value)), f",.{places}f").replace("Infinity", "∞")
    if trim and "." in text:
        text = text.rstrip("0").removesuffix(".")
    return text.translate(_SPANISH_SIGNS) if current() == "es" else text


def list_names(names: Iterable[str], total: int, limit: int = NAMES_SHOWN) -> str:
    """Return the first few of `total` names."""
    shown = list(islice(names, limit))
    return ", ".join(shown) + (f" (+{count(total - len(shown))})" if total > len(shown) else "")
