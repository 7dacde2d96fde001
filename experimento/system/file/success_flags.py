"""Find the booleans by which a JSON response says that its request succeeded, for `[request] where`."""

import re
import unicodedata
from collections.abc import Iterator, Mapping
from typing import Any

# Names are compared in lower case, without accents or separators.
_SUCCESS = re.compile(r"(?:is|was|es)?(?:ok|okay|success|successful|succeeded|exito|exitos[oa])|status|estado")
_HEALTH = re.compile(r"(?:is|es)?(?:healthy|alive|saludable)")  # data in a record, such as a recipe
_FAILURE = re.compile(r"(?:is|has|had|hay)?(?:errors?|errores|failed|failure|fallo)")
_PROGRESS = re.compile(r"(?:is)?(?:done|ready|finished|completed?|terminado|listo)")
_ENVELOPE = re.compile(r"data|datos|result|resultado|response|respuesta|meta|metadata|status|estado|body|health")
# The parts of a response that are about something else, or whose key differs from one response to the next.
_OTHER_SUBJECT = re.compile(
    r"last|latest|prev|ultim|anterior|history|cache|config|setting|option|pref|flag|feature|filter|param|args|query"
    r"|request|input|echo|^json$|^form$|item|job|task|tarea|\d|^[a-f]{8,}$"
)
_DEPTH = 4


def find_success_flags(document: Any, *, is_deferred: bool = False) -> dict[str, bool]:
    """Return the value that each such boolean has in a success, by JSON pointer.

    Only the outermost ones count: a service that says `ok` may do without a part that is not. If the work
    `is_deferred`, as after a 202, a `success` that is false only means "not yet".
    """
    level: dict[str, Mapping[str, Any]] = {"": document} if isinstance(document, dict) else {}
    for _depth in range(_DEPTH):
        flags = {
            pointer: value
            for parent, fields in level.items()
            for pointer, value in _iter_flags(parent, fields, is_deferred=is_deferred)
        }
        if flags:
            return flags
        level = {pointer: inner for parent, fields in level.items() for pointer, inner in _iter_parts(parent, fields)}
    return {}


def _iter_flags(parent: str, fields: Mapping[str, Any], *, is_deferred: bool) -> Iterator[tuple[str, bool]]:
    is_pending = is_deferred or any(_PROGRESS.fullmatch(_fold(key)) and fields[key] is False for key in fields)
    for key, value in fields.items():
        name = _fold(key)
        is_health = bool(_HEALTH.fullmatch(name)) and "id" not in fields
        means_success = is_health or bool(_SUCCESS.fullmatch(name))
        if not isinstance(value, bool) or not (means_success or _FAILURE.fullmatch(name)):
            continue
        # A record's `status` may say whether it is active. Otherwise this response is a failure, and must not pass.
        may_be_data = is_pending or bool(parent) or name in ("status", "estado")
        if value is means_success or not may_be_data:
            yield _join(parent, key), means_success


def _iter_parts(parent: str, fields: Mapping[str, Any]) -> Iterator[tuple[str, Mapping[str, Any]]]:
    """Yield the inner objects that may speak of the request. Lists and stored records are data."""
    for key, inner in fields.items():
        if not isinstance(inner, dict):
            continue
        name = _fold(key)
        if _ENVELOPE.fullmatch(name) or not ("id" in inner or _OTHER_SUBJECT.search(name)):
            yield _join(parent, key), inner


def _fold(key: str) -> str:
    return re.sub(r"[^a-z0-9]", "", unicodedata.normalize("NFKD", key).lower())


def _join(parent: str, key: str) -> str:
    return f"{parent}/{key.replace('~', '~0').replace('/', '~1')}"
