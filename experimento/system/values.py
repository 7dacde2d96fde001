"""Values of an experiment file that are more than a text or a number: each says what is wrong with it. Pure."""

import re
from collections.abc import Callable
from contextlib import suppress
from typing import Annotated

from pydantic import AfterValidator, BeforeValidator, WithJsonSchema

from comun import addresses
from comun.durations import seconds_of
from comun.errors import ConfigurationError
from comun.language import _
from experimento.account.broker_address import BrokerAddress


def _seconds(value: object) -> float:
    seconds = seconds_of(str(value))
    if seconds is None:
        raise ValueError(_("se espera un tiempo, como 500ms, 30s o 2min"))
    return seconds


def _expression(value: str) -> str:
    try:
        re.compile(value)
    except re.error as exc:
        raise ValueError(_("no es una expresión regular: {why}", why=exc)) from None
    return value


def _as(check: Callable[[str], str]) -> AfterValidator:
    """Return what checks an address as a setting's is checked; none at all will do."""

    def checked(value: str) -> str:
        try:
            return value and check(value)
        except ValueError as exc:
            raise ValueError(_("se espera {what}", what=exc)) from None

    return AfterValidator(checked)


def _pointer(value: str) -> str:
    if value and not value.startswith("/"):
        raise ValueError(_("un puntero empieza por «/», como /{value}", value=value))
    return value


def _redis(text: str) -> str:
    """Return a Redis address in redis-py's or in kombu's spelling."""
    try:
        return addresses.store(text)
    except ValueError:
        with suppress(ConfigurationError):
            if (address := BrokerAddress(text)).is_redis and address.connections(timeout=1):
                return text
        raise


Address = Annotated[str, _as(addresses.http)]
Store = Annotated[str, _as(_redis)]
Expression = Annotated[str, AfterValidator(_expression)]
Pointer = Annotated[str, AfterValidator(_pointer)]
Time = Annotated[float, BeforeValidator(_seconds), WithJsonSchema({"type": ["string", "number"], "examples": ["30s"]})]
