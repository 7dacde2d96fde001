"""Find the fields by which a JSON response says that its request succeeded or failed, or that work is unfinished.

These are guesses from names. They fill in a draft of `where`, or raise a doubt, and decide no verdict.
"""

import re
import unicodedata
from collections.abc import Iterator, Mapping
from functools import lru_cache
from http import HTTPStatus
from typing import Any

from comun.http.conditions import EMPTY, join_pointer
from experimento.runs.records import ERROR_STATUSES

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
_ERROR = re.compile(
    r"err(?:ors?)?(?:(?:code|no|message|msg|description|detail|type)s?)?|(?:codigo|mensaje)error|exception"
)
_NO_ERROR = ("", "0", "false", "null", "none", "ok")  # as texts under such a name
_STATE = re.compile(r"(?:task|job|order)?(?:status|state|estado)|result|resultado|outcome|statuscode|code|codigo")
_FAILED_STATE = re.compile(r"\w*error|err|fail|failed|failure|fallo|fallid[oa]")
_UNFINISHED_STATE = re.compile(
    r"pending|queued|enqueued|inqueue|waiting|scheduled|deferred|received|started|running|processing|inprogress|retry"
    r"|retrying|revoked|accepted|submitted|unknown|notfound|pendiente|encola|encolad[oa]|enespera|recibid[oa]|procesando"
    r"|enproceso|encurso|new|nuev[oa]|todo"
)
_END = re.compile(r"(?:done|finished|completed|ended|processed)(?:at|on)|result|resultado")  # null until then
_LONGEST_STATE = 40  # characters; a longer text is none of these words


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


@lru_cache(maxsize=4_096)
def may_mark_error(key: str) -> bool:
    """Return whether `find_error_key` reads the value of a key with this name."""
    return any(pattern.fullmatch(_fold(key)) for pattern in (_SUCCESS, _HEALTH, _FAILURE, _ERROR, _STATE))


def find_error_key(fields: Mapping[str, Any]) -> tuple[str, Any] | None:
    """Return the key that marks an error, and the value that a success probably has there; None if there is none.

    `{"error": "no replica", "ok": false}` gives `("ok", True)`, since a boolean makes the plainest condition.
    """
    marks = [(key, success) for key, value in fields.items() if (success := _guess_success(key, value)) is not None]
    return min(marks, key=lambda mark: not isinstance(mark[1], bool), default=None)


def _guess_success(key: str, value: Any) -> Any:
    """Return the value of a success if this one marks an error, and otherwise None."""
    name = _fold(key)
    if value in (False, "false") and (_SUCCESS.fullmatch(name) or _HEALTH.fullmatch(name)):
        is_usual_zero = value is not False and name in ("status", "estado")  # as in an exit code
        return None if is_usual_zero else {bool: True, str: "true"}.get(type(value), 1)
    if _FAILURE.fullmatch(name) or _ERROR.fullmatch(name):
        if not value or (isinstance(value, str) and value.lower() in _NO_ERROR):
            return None
        return {bool: False, int: 0}.get(type(value), EMPTY)
    if not _STATE.fullmatch(name):
        return None
    if isinstance(value, str) and len(value) <= _LONGEST_STATE and _FAILED_STATE.fullmatch(_fold(value)):
        return "ok"
    is_code = name.endswith(("status", "code", "estado", "codigo")) and isinstance(value, int)
    return HTTPStatus.OK.value if is_code and value in ERROR_STATUSES else None


def find_unfinished_state(document: Any, parent: str = "", depth: int = _DEPTH) -> tuple[str, Any, Any] | None:
    """Return the pointer and the value of a state that usually means "not done", and what "done" may look like.

    `{"order": {"state": "queued"}}` gives `("/order/state", "queued", "done")`. A failure is not done either.
    For a null `finished_at`, no one value means done, so the last is None.
    """
    if not (isinstance(document, dict) and depth):
        return None
    for key, value in document.items():
        if is_unfinished_word(value):
            return join_pointer(parent, key), value, "SUCCESS" if value.isupper() else "done"
        if _PROGRESS.fullmatch(_fold(key)) and value is False:
            return join_pointer(parent, key), value, True
        if _END.fullmatch(_fold(key)) and value is None:
            return join_pointer(parent, key), value, None
    if not parent and (mark := find_error_key(document)):
        return join_pointer(parent, mark[0]), document[mark[0]], mark[1]
    inner = (find_unfinished_state(value, join_pointer(parent, key), depth - 1) for key, value in document.items())
    return next(filter(None, inner), None)


def is_unfinished_word(value: Any) -> bool:
    """Return whether a value is a state such as `PENDING`, `in_progress` or `FAILURE`."""
    if not isinstance(value, str) or len(value) > _LONGEST_STATE:
        return False
    return bool(_UNFINISHED_STATE.fullmatch(_fold(value)) or _FAILED_STATE.fullmatch(_fold(value)))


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
            yield join_pointer(parent, key), means_success


def _iter_parts(parent: str, fields: Mapping[str, Any]) -> Iterator[tuple[str, Mapping[str, Any]]]:
    """Yield the inner objects that may speak of the request. Lists and stored records are data."""
    for key, inner in fields.items():
        if not isinstance(inner, dict):
            continue
        name = _fold(key)
        if _ENVELOPE.fullmatch(name) or not ("id" in inner or _OTHER_SUBJECT.search(name)):
            yield join_pointer(parent, key), inner


@lru_cache(maxsize=4_096)
def _fold(key: str) -> str:
    return re.sub(r"[^a-z0-9]", "", unicodedata.normalize("NFKD", key).lower())
