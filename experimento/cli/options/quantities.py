"""Click parameter types for quantities; `comun.inputs.quantities` reads the text."""

from collections.abc import Callable
from functools import partial
from typing import Any

import click

from comun.i18n.figures import THIN, count, decimal
from comun.i18n.language import N_, _
from comun.inputs import quantities
from experimento.cli import localized
from experimento.limits import FASTEST, SLOWEST


class Seconds(click.ParamType[float]):
    """A duration such as `30s`, `500ms`, `2min` or `30`, converted to seconds."""

    name: Any = localized.Translated(N_("tiempo"))

    def __init__(self, low: float, high: float) -> None:
        self._low = low
        self._high = high

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        if isinstance(value, float):  # already parsed, for example from an experiment file
            return value
        seconds = _read(partial(quantities.duration, high=self._high), value)
        if seconds is None or not self._low <= seconds <= self._high:
            low, high = (f"{_format_limit(limit)}{THIN}s" for limit in (self._low, self._high))
            self.fail(
                _(
                    "«{value}» debe ser un tiempo entre {low} y {high}, como 500ms, 30s o 2min.",
                    value=value,
                    low=low,
                    high=high,
                )
            )
        return seconds


class Rate(click.ParamType[float]):
    """A rate such as `200/s`, `600/min` or `200`, converted to requests per second."""

    name: Any = localized.Translated(N_("ritmo"))

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        if isinstance(value, float):
            return value
        rate = _read(partial(quantities.rate, high=FASTEST), value)
        if rate is None or not SLOWEST <= rate <= FASTEST:
            low = _format_limit(SLOWEST)
            high = _format_limit(FASTEST)
            self.fail(
                _(
                    "«{value}» debe ser un ritmo entre {low}/s y {high}/s, como 200/s o 600/min.",
                    value=value,
                    low=low,
                    high=high,
                )
            )
        return rate


class Count(click.IntRange):
    """A whole number within limits, such as `10 000` or `1e6`."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        number = _read(quantities.count, value)
        try:
            return super().convert(value if number is None else number, param, ctx)
        except click.BadParameter:
            low = count(self.min or 0)
            high = count(self.max or 0)
            self.fail(_("«{value}» debe ser un número entero entre {low} y {high}.", value=value, low=low, high=high))


class Choice(click.Choice[str]):
    """A case-insensitive choice."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        return super().convert(quantities.or_none(quantities.choice, value, self.choices) or value, param, ctx)


def _read[T](reader: Callable[[Any], T], value: object) -> T | None:
    """Return the quantity, or None if it is invalid. Raises BadParameter if it is ambiguous."""
    try:
        return quantities.or_none(reader, value)
    except quantities.AmbiguousQuantity as exc:
        raise click.BadParameter(f"{exc}.") from None


def _format_limit(limit: float) -> str:
    return count(limit) if limit == int(limit) else decimal(limit, 3 if limit < 0.1 else 1)
