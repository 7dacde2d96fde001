"""Validate decoded JSON against a typed model, and name the invalid field in the user's language.

pydantic is imported on first use, so commands that read no run do not pay for it.
"""

from collections.abc import Callable
from functools import lru_cache
from typing import TYPE_CHECKING, Annotated, Any, cast

from comun.checks import LATEST
from comun.i18n.language import _

if TYPE_CHECKING:
    from pydantic import TypeAdapter

_MODEL_FACTOR = 6  # bytes of memory for each byte of JSON; the models of a proof take about half of that


class WrongShape(TypeError):
    """Raised when a JSON value does not match its model. The message is meant for the user."""


class _Schema:
    """`Annotated` metadata that overrides keys of a pydantic-core schema. Unlike `Field`, it needs no import."""

    def __init__(self, **overrides: object) -> None:
        self._overrides = overrides

    def __get_pydantic_core_schema__(self, source: object, handler: Callable[[object], Any]) -> Any:
        return {**handler(source), **self._overrides}


# No timestamp is later than LATEST, and no count is larger.
Integer = Annotated[int, _Schema(gt=-LATEST, lt=LATEST)]
Number = Annotated[float, _Schema(gt=-LATEST, lt=LATEST, allow_inf_nan=False)]
# Any constraint makes pydantic reject lone surrogates, which JSON can express but UTF-8 cannot encode.
Text = Annotated[str, _Schema(min_length=0)]
# For a field whose readers accept any value.
type Unchecked[T] = Annotated[T, _Schema(type="any")]


def check_memory_for_models(json_size: int) -> None:
    """Raise MemoryError unless that many bytes of JSON can be validated. Out of memory, pydantic aborts or hangs."""
    bytes(_MODEL_FACTOR * json_size)  # a large block is only reserved, and never touched


def validate[T](value: object, model: type[T], name: str = "") -> T:
    """Check `value` strictly against `model` and return the same object.

    pydantic's copy is discarded, because it would lose unknown keys and the codes of `Message` strings.
    Raises WrongShape with the first invalid field (`name` for the value itself), or KeyError for a missing field.
    """
    try:
        make_adapter(cast("Any", model)).validator.validate_python(value, strict=True)
    except ValueError as exc:  # pydantic's ValidationError
        raise _translate_error(cast("Any", exc).errors(), name) from exc
    return cast("T", value)


@lru_cache
def make_adapter(model: Any) -> TypeAdapter[Any]:
    """Return the validator and serialiser of a model."""
    from pydantic import TypeAdapter  # noqa: PLC0415

    return TypeAdapter(model)


def _translate_error(errors: list[dict[str, Any]], name: str) -> Exception:
    invalid = next((error for error in errors if error["type"] != "missing"), None)
    if invalid is None:
        return KeyError(errors[0]["loc"][-1])
    field = next((key for key in reversed(invalid["loc"]) if isinstance(key, str)), name)
    return WrongShape(_("el valor de «{name}» no es válido", name=field) if field else _("no es un objeto de JSON"))
