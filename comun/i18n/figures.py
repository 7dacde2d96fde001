"""Format numbers in the current language with Babel. Spanish groups thousands with a narrow space."""

from functools import cache
from math import floor

from babel import Locale, numbers

from comun.i18n.language import current, message

THIN = "\u202f"  # narrow no-break space: between thousands, and before a unit


def decimal(value: float, places: int) -> str:
    """Format a number with `places` decimals and grouped thousands."""
    text = _format_number(value, "#,##0." + "0" * places if places else "#,##0")
    return message(text, decimal, value=_to_builtin(value), places=places)


def count(value: float | None) -> str:
    """Format a whole number with grouped thousands, or a dash for None."""
    return "—" if value is None else decimal(round(value), 0)


def figure(value: float) -> str:
    """Format a number with up to three decimals."""
    return message(_format_number(value, "#,##0.###"), figure, value=_to_builtin(value))


def percent(share: float | None, digits: int = 2) -> str:
    """Format a fraction as a percentage, rounded down so that a value below 1 never shows as 100 %."""
    if share is None:
        return "—"
    scale = 10**digits
    cut = floor(round(share * 100 * scale, 6)) / scale  # in floating point, 0.29 × 100 < 29
    cut = min(cut, 100 - 1 / scale) if share < 1 else cut
    return message(
        _format_number(cut, "#,##0." + "#" * digits) + _get_decimal_sign(current()),
        percent,
        share=float(share),
        digits=digits,
    )


def _to_builtin(value: float) -> float:
    """Convert NumPy's numbers, which JSON cannot hold."""
    return value if isinstance(value, int) else float(value)


def _format_number(value: float, pattern: str) -> str:
    return numbers.format_decimal(value, pattern, _get_locale(current()))


@cache
def _get_locale(language: str) -> Locale:
    locale = Locale.parse(language)
    if language == "es":  # follows the Ortografía and the SI; CLDR uses a point
        locale.number_symbols["latn"]["group"] = THIN
    return locale


@cache
def _get_decimal_sign(language: str) -> str:
    pattern = _get_locale(language).percent_formats[None].pattern
    return f"{THIN}%" if pattern[-2] == "\xa0" else "%"
