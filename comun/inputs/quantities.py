"""Parse numbers, durations, rates and sizes with one syntax for options, settings and experiment files.

Each parser takes text, or a number already parsed from a format such as TOML, and raises QuantityError.

Point and comma are both decimal marks, so `1.500` may be 1.5 or 1500 and raises AmbiguousQuantity. Two arguments
resolve this. `high` is the caller's upper limit: a reading of ten times that or more is ruled out, but the caller must
check the limit itself. `strict=False` takes the decimal reading, for text written by a program.
"""

import re
from collections.abc import Callable, Iterable, Mapping
from decimal import Decimal
from functools import partial
from math import inf

from comun.i18n.language import _

MAX_LENGTH = 100  # characters of one quantity
_MAX_VALUE = 10**30
_IMPLAUSIBLE = 10  # times the caller's limit; a reading just above the limit may well be the intended one


def _build_units(factors: Mapping[str, int]) -> dict[str, int]:
    return {name: factor for names, factor in factors.items() for name in names.split()}


MICROSECONDS = _build_units(
    {
        "us µs μs": 1,  # the micro sign and the Greek letter
        "ms msec millisecond milliseconds milisegundo milisegundos": 1_000,
        "s sec secs seg second seconds segundo segundos": 1_000_000,
        "m min mins minute minutes minuto minutos": 60_000_000,
        "h hr hrs hour hours hora horas": 3_600_000_000,
        "d day days día días dia dias": 86_400_000_000,
        "w week weeks semana semanas": 604_800_000_000,
        "y year years año años": 31_536_000_000_000,
    }
)
_BYTES = _build_units(
    {
        **{"b byte bytes": 1, "k kb": 10**3, "m mb": 10**6, "g gb": 10**9, "t tb": 10**12},
        **{"ki kib": 2**10, "mi mib": 2**20, "gi gib": 2**30, "ti tib": 2**40},
    }
)
_BOOLEANS = _build_units({"1 true yes y on sí si s verdadero": 1, "0 false no n off falso": 0})

_NUMBER = r"[-+]?(?:[0-9]|[.,](?=[0-9]))(?>[0-9.,_]| (?=[0-9]{3}(?![0-9])))*+(?:e[-+]?[0-9]{1,3})?"
_TERM = re.compile(rf"({_NUMBER}) ?(.*)").fullmatch
_TIME_TERM = re.compile(rf"({_NUMBER}) ?([^\W\d_]+) ?")
_PLAIN = re.compile(r"[0-9]*(?:_[0-9]+)*(?:[.,][0-9]+|\.)?").fullmatch
_GROUPED = re.compile(r"([1-9][0-9]{0,2}([., ])[0-9]{3}(?:\2[0-9]{3})*)(?:(?!\2)[.,]([0-9]+))?").fullmatch
_CLOCK = re.compile(r"([0-9]+):([0-5][0-9])(?::([0-5][0-9]))?").fullmatch
_PER = re.compile(r"(?:(?:r|req|reqs|requests|peticiones) ?)?(?:/|per |por ) ?(.+)").fullmatch
_RATE_UNITS = {"": "/s", "rps": "/s", "rpm": "/min"}
_RANGE_MARK = re.compile(r"(?<![0-9]e)-|[\u2013\u2014]|\.\.")
_LIST_MARK = re.compile(r";|(?<![0-9]),|,(?![0-9])")


class QuantityError(ValueError):
    """Raised when a value is not a quantity of the expected kind. The message is a noun phrase for that kind."""


class AmbiguousQuantity(QuantityError):
    """Raised when a value has two readings. The message gives an unambiguous spelling of each."""

    def __init__(self, text: str, first: str, second: str) -> None:
        super().__init__(
            _(
                "«{value}» es ambiguo: puede ser {first} o {second}; escriba una de esas dos formas",
                value=text,
                first=first,
                second=second,
            )
        )
        self.readings = first, second


def number(value: object, *, high: float = inf, strict: bool = True) -> float:
    """Read a number without a unit: `0.9`, `0,9`, `-3`, `1e3`, `10 000`, `1.234,5`."""
    return float(_read_with_unit(value, {"": 1}.get, high, strict, lambda: _("un número, como 10 o 0.5"), signed=True))


def count(value: object, *, strict: bool = True) -> int:
    """Read a whole number: `10`, `10 000`, `1_000`, `1,000,000`, `1e6`."""
    text = _normalize(value)
    term = _TERM(text)
    readings = _list_readings(term[1]) if term and not term[2] else []
    whole = [reading for reading in readings if reading == reading.to_integral_value()]
    if strict and len(whole) > 1:
        raise AmbiguousQuantity(text, *map(spelled, whole))
    if not whole:
        raise QuantityError(_("un número entero, como 10"))
    return int(whole[0])


def share(value: object) -> float:
    """Read a fraction or a percentage, `0.9` or `99,9 %`, as a fraction. The caller checks that it is at most 1."""
    units = {"": Decimal(1), "%": Decimal("0.01")}
    return float(_read_with_unit(value, units.get, 1, True, lambda: _("una parte de 0 a 1, como 0.9 o 90%")))


def duration(value: object, *, high: float = inf, strict: bool = True) -> float:
    """Read a time as seconds: `30`, `500ms`, `5 s`, `2min`, `1h30m`, `01:30:00`."""
    text = _normalize(value)
    if clock := _CLOCK(text):
        first = int(clock[1])
        second = int(clock[2])
        if clock[3] is None:
            raise AmbiguousQuantity(text, f"{first}min{second}s", f"{first}h{second}min")
        return float(first * 3_600 + second * 60 + int(clock[3]))
    terms = list(_TIME_TERM.finditer(text))
    units = [MICROSECONDS.get(term[2], 0) for term in terms]
    is_sum = len(terms) > 1 and "".join(term[0] for term in terms) == text and units == sorted(set(units))[::-1]
    parts = [term[0] for term in terms] if is_sum else [value]
    return float(
        sum(
            _read_with_unit(part, _get_unit_seconds, high, strict, lambda: _("un tiempo, como 500ms, 30s o 2min"))
            for part in parts
        )
    )


def rate(value: object, *, high: float = inf, strict: bool = True) -> float:
    """Read a rate as events per second: `200`, `200/s`, `600/min`, `200 req/s`, `200 rps`."""
    return float(_read_with_unit(value, _get_rate_factor, high, strict, lambda: _("un ritmo, como 200/s o 600/min")))


def size(value: object) -> int:
    """Read a size as bytes: `4096`, `100MB` (powers of 1000), `1,5 GiB` (powers of 1024)."""
    units = {"": 1, **_BYTES}
    if (term := _TERM(_normalize(value))) and units.get(term[2]) == 1:
        value = or_none(count, term[1])  # bytes have no decimals
    return int(_read_with_unit(value, units.get, inf, True, lambda: _("un tamaño, como 500kB, 100MB o 1GiB")))


def time_range(value: object, *, high: float = inf, strict: bool = True) -> tuple[float, float]:
    """Read a start and a later end as seconds: `30s-40s`, `30-40s`, `1min..2min`.

    An end without a unit is in seconds or in the unit of the other end: `1-2min` is ambiguous.
    """
    read = partial(duration, high=high, strict=strict)
    readings = {span: text for span, text in _read_ranges(value, read, "s", strict).items() if span[0] < span[1]}
    return _require_single_reading(value, readings, _("desde cuándo hasta cuándo, como 30s-40s"))


def rate_range(value: object) -> tuple[float, float]:
    """Read two rates, in any order, as events per second: `10/s..200/s`, `10..200/s`. `10..600/min` is ambiguous."""
    return _require_single_reading(value, _read_ranges(value, rate, "/s", True), _("un ritmo, como 200/s o 600/min"))


def listed[T](text: str, read: Callable[[str], T]) -> list[T]:
    """Read a list separated by commas or semicolons; `read` reads one item and raises QuantityError.

    A comma between digits separates items only if that leaves valid items; otherwise it is part of a number.
    """
    items: list[T] = []
    for chunk in _LIST_MARK.split(text):
        pieces = chunk.split(",")
        items += map(read, pieces if all(_is_valid(read, piece) for piece in pieces) else [chunk])
    return items


def pair[T, U](text: str, marks: str, read_first: Callable[[str], T], read_second: Callable[[str], U]) -> tuple[T, U]:
    """Read two quantities around one of the `marks`, which may also occur within them: `1,5ms,20ms`, `50 /s 30 s`."""
    readings: dict[tuple[T, U], str] = {}
    for index, char in enumerate(text if len(text) <= 3 * MAX_LENGTH else ""):
        if char in marks:
            before = text[:index]
            after = text[index + 1 :]
            if _is_valid(read_first, before) and _is_valid(read_second, after):
                readings.setdefault((read_first(before), read_second(after)), f"({before}; {after})")
    return _require_single_reading(text, readings, _("dos valores"))


def choice(value: object, allowed: Iterable[str]) -> str:
    """Return the allowed word that matches `value`, ignoring case."""
    words = {word.lower(): word for word in allowed}
    if (word := words.get(_normalize(value))) is None:
        raise QuantityError(_(" o ").join(words.values()))
    return word


def boolean(value: object) -> bool:
    """Read yes or no, in English or Spanish and in any case: also `true`, `on` and `1`."""
    if isinstance(value, bool):
        return value
    if (answer := _BOOLEANS.get(_normalize(value))) is None:
        raise QuantityError(_("sí o no"))
    return bool(answer)


def or_none[**P, T](read: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T | None:
    """Call a reader and return None for an invalid value, for a caller with its own message. Ambiguity still raises."""
    try:
        return read(*args, **kwargs)
    except AmbiguousQuantity:
        raise
    except QuantityError:
        return None


def has_unit(value: object) -> bool:
    """Tell whether anything follows the number."""
    term = _TERM(_normalize(value))
    return term is not None and bool(term[2])


def spelled(value: float | Decimal) -> str:
    """Format a number so that it parses back unchanged: 1.125 becomes `1.1250`, which cannot mean 1125."""
    text = f"{Decimal(str(value)):f}"
    text = text.rstrip("0").rstrip(".") if "." in text else text
    return f"{text}0" if "." in text and _GROUPED(text.lstrip("-")) else text


def _read_ranges(
    value: object, read: Callable[[str], float], default: str, strict: bool
) -> dict[tuple[float, float], str]:
    """Return the readings of a range with their spellings: an end without a unit gets the default or the other's."""
    ends = [end.strip() for end in _RANGE_MARK.split(_normalize(value))]
    terms = [term for end in ends if (term := _TERM(end))]
    readings: dict[tuple[float, float], str] = {}
    if len(ends) == len(terms) == 2:
        units = [term[2] for term in terms if term[2] and not any(map(str.isdigit, term[2]))]  # `1h30m` has no one unit
        for unit in (default, *units) if strict else (default,):
            start, end = (term[0] if term[2] else term[1] + unit for term in terms)
            first = or_none(read, start)
            last = or_none(read, end)
            if first is not None and last is not None:
                readings.setdefault((first, last), f"{start}..{end}" if read is rate else f"{start}-{end}")
    return readings


def _require_single_reading[T](value: object, readings: Mapping[T, str], expected: str) -> T:
    """Return the single reading of a value; `readings` maps each one to its spelling."""
    if len(readings) > 1:
        raise AmbiguousQuantity(str(value), *list(readings.values())[:2])
    if not readings:
        raise QuantityError(expected)
    return next(iter(readings))


def _is_valid(read: Callable[[str], object], text: str) -> bool:
    """Tell whether a text has at least one reading."""
    try:
        return or_none(read, text) is not None
    except AmbiguousQuantity:
        return True


def _normalize(value: object) -> str:
    """Return a value as lower-case text with single spaces; empty if it cannot be a quantity."""
    if isinstance(value, int | float) and not isinstance(value, bool):
        text = spelled(value) if abs(value) < _MAX_VALUE else ""  # NaN compares false
        return text if len(text) <= MAX_LENGTH else repr(value)
    if not isinstance(value, str) or len(value := value.strip()) > MAX_LENGTH:
        return ""
    return " ".join(value.lower().split())


def _list_readings(text: str) -> list[Decimal]:
    """Return the values that digits and marks may stand for, the decimal reading first."""
    digits, mark, exponent = text.lstrip("+-").partition("e")
    spellings = [digits.replace("_", "").replace(",", ".")] if _PLAIN(digits) else []
    if not mark and (grouped := _GROUPED(digits)):
        spellings.append(f"{grouped[1].replace(grouped[2], '')}.{grouped[3] or 0}")
    values = [Decimal(f"{'-' * text.startswith('-')}{spelling}{mark}{exponent}") for spelling in spellings]
    return [value for value in values if abs(value) < _MAX_VALUE]


def _read_with_unit(
    value: object,
    factor_of: Callable[[str], Decimal | int | None],
    high: float,
    strict: bool,
    expected: Callable[[], str],
    *,
    signed: bool = False,
) -> Decimal:
    """Read a number and its unit, and return the number times the unit's factor."""
    text = _normalize(value)
    term = _TERM(text)
    factor = factor_of(term[2]) if term else None
    readings = _list_readings(term[1]) if term else []
    if term is None or factor is None or not readings or (readings[0].is_signed() and not signed):
        raise QuantityError(expected())
    if strict and len(readings) > 1 and abs(readings[1]) * factor < high * _IMPLAUSIBLE:
        raise AmbiguousQuantity(str(value).strip(), *(spelled(reading) + text[term.end(1) :] for reading in readings))
    return readings[0] * factor


def _get_unit_seconds(unit: str) -> Decimal | None:
    microseconds = MICROSECONDS.get(unit or "s")
    return Decimal(microseconds) / 1_000_000 if microseconds else None


def _get_rate_factor(unit: str) -> Decimal | None:
    per = _PER(_RATE_UNITS.get(unit, unit))
    seconds = _get_unit_seconds(per[1]) if per else None
    return 1 / seconds if seconds else None
