"""Validated pydantic types for the values of an experiment file: durations, rates, URLs and patterns."""

import re
from collections.abc import Callable
from contextlib import suppress
from typing import Annotated, Any

from pydantic import AfterValidator, BeforeValidator, Field, WithJsonSchema

from comun.config import addresses
from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.inputs import quantities
from comun.inputs.typed_file import Scalar
from experimento.limits import FASTEST, SLOWEST

_TEXT_OPTIONS = (
    *("sep", "global_keyprefix", "master_name", "queue_order_strategy", "client_name"),
    *("unacked_key", "unacked_index_key", "unacked_mutex_key"),
)
_LONGEST = 31_536_000  # seconds: a year
_USUAL_TIME = 3_600  # seconds; so `1.500h` is a decimal, while `1.500s` is ambiguous


def _make_quantity_validator(read: Callable[[object], object]) -> BeforeValidator:
    """Return a validator that parses a quantity and reports the expected format on error."""

    def validate(value: object) -> object:
        try:
            return read(value)
        except quantities.AmbiguousQuantity:
            raise
        except quantities.QuantityError as exc:
            raise ValueError(_("se espera {what}", what=exc)) from None

    return BeforeValidator(validate)


def _parse_seconds(value: object) -> float:
    seconds = quantities.duration(value, high=_USUAL_TIME)
    if seconds > _LONGEST:
        raise ValueError(_("puede ser un año como máximo"))
    return seconds


def _check_rate(value: object) -> object:
    if not SLOWEST <= quantities.rate(value) <= FASTEST:
        raise ValueError(_("se espera un ritmo entre {low}/s y {high}/s", low=SLOWEST, high=FASTEST))
    return _as_text(value)


def _as_text(value: object) -> object:
    """Convert a number to the text that the corresponding option accepts."""
    return quantities.spelled(value) if isinstance(value, int | float) and not isinstance(value, bool) else value


def _check_window(value: object) -> object:
    quantities.time_range(value, high=_USUAL_TIME)
    return value


def any_case(*words: str) -> BeforeValidator:
    """Return a validator that accepts these words in any case, and leaves other values for the type to refuse."""
    return BeforeValidator(lambda value: quantities.or_none(quantities.choice, value, words) or value)


def _check_regex(value: str) -> str:
    try:
        re.compile(value)
    except (re.error, OverflowError, RecursionError) as exc:
        raise ValueError(_("no es una expresión regular: {why}", why=exc)) from None
    return value


def _make_address_validator(check: Callable[[str], str]) -> AfterValidator:
    """Return a validator that applies a settings address check. An empty address is allowed."""

    def validate(value: str) -> str:
        try:
            return value and check(value)
        except ValueError as exc:
            raise ValueError(_("se espera {what}", what=exc)) from None

    return AfterValidator(validate)


def _check_http_or_tcp(text: str) -> str:
    if not text.startswith("tcp://"):
        return addresses.http(text)
    port = re.fullmatch(r"tcp://[^/@]+:(\d+)/?", text)
    if not port or not 0 < int(port[1]) < 2**16:
        raise ValueError("tcp://HOST:PORT")
    addresses.http(text.replace("tcp", "http", 1))  # checks the host
    return text


def _check_pointer(value: str) -> str:
    if value and not value.startswith("/"):
        raise ValueError(_("un puntero empieza por «/», como /{value}", value=_convert_dotted_path(value)))
    return value


def _convert_dotted_path(path: str) -> str:
    """Return the steps of a path with slashes: `data/0/replica` for `data[0].replica` or `$.data.0.replica`."""
    return "/".join(re.findall(r"""[^./\[\]'"]+""", path.lstrip("$#")))


def _check_redis_url(text: str) -> str:
    """Return a Redis address in redis-py's or in kombu's spelling."""
    try:
        return addresses.store(text)
    except ValueError:
        from comun.brokers.address import BrokerAddress  # noqa: PLC0415 kombu is slow to import

        with suppress(ConfigurationError):
            if (address := BrokerAddress(text)).is_redis and address.connections(timeout=1):
                return text
        raise


def _check_transport_options(options: dict[str, Any]) -> dict[str, Any]:
    """Check the types of the options that name keys and servers; kombu would fail on them much later."""
    for name, value in options.items():
        if name in _TEXT_OPTIONS and not isinstance(value, str):
            why = _("debe ser un texto, entre comillas")
        elif name == "sentinel_kwargs" and not isinstance(value, dict):
            why = _("debe ser una tabla")
        elif name == "priority_steps" and not (isinstance(value, list) and {*map(type, value)} == {int}):
            why = _("debe ser una lista de números enteros")
        else:
            continue
        raise ValueError(f"{name}: {why}")
    return options


def _check_folders(value: object) -> object:
    items = value if isinstance(value, list | tuple) else [value]
    if not items or not all(isinstance(item, str) for item in items):
        raise ValueError(_("debe ser una carpeta entre comillas, o una lista de carpetas"))
    return value


def _make_schema(kind: str, example: object) -> WithJsonSchema:
    return WithJsonSchema({"type": ["string", kind], "examples": [example]})


Address = Annotated[str, _make_address_validator(addresses.http)]
ComponentAddress = Annotated[str, _make_address_validator(_check_http_or_tcp)]
Store = Annotated[str, _make_address_validator(_check_redis_url)]
Expression = Annotated[str, AfterValidator(_check_regex)]
Pointer = Annotated[str, AfterValidator(_check_pointer)]
Time = Annotated[float, _make_quantity_validator(_parse_seconds), _make_schema("number", "30s")]
PositiveTime = Annotated[Time, Field(gt=0)]
Count = Annotated[int, _make_quantity_validator(quantities.count), _make_schema("integer", 10)]
Times = Annotated[Count, Field(ge=1, le=1_000_000)]
Boolean = Annotated[bool, _make_quantity_validator(quantities.boolean), _make_schema("boolean", "yes")]
Rate = Annotated[str, _make_quantity_validator(_check_rate), _make_schema("number", "200/s")]
Outage = Annotated[str, BeforeValidator(_as_text), _make_schema("integer", "5s")]
Window = Annotated[str, _make_quantity_validator(_check_window)]
TransportOptions = Annotated[dict[str, Any], AfterValidator(_check_transport_options)]
Folders = Annotated[str | tuple[str, ...], BeforeValidator(_check_folders)]
Command = Annotated[str, AfterValidator(lambda text: text if text.strip() else "")]


def _refuse_collection(value: object) -> object:
    if value != [] and isinstance(value, list | dict):
        raise ValueError(_("debe ser un texto, un número, true, false o [], que significa ausente, nulo o vacío"))
    return value


Where = dict[Pointer, Annotated[Scalar | tuple[()], BeforeValidator(_refuse_collection)]]
