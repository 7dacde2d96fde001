"""The envelope of a Celery message (protocol 2): written as Celery does, and validated before kombu sees it.

kombu and Celery trust every entry of a queue, and a malformed one can stop a worker. Each field that they interpret is
therefore checked here; any other header or property is passed on unchanged.
"""

import base64
import bz2
import json
import lzma
import zlib
from datetime import MAXYEAR, MINYEAR, datetime
from itertools import chain
from typing import Any

import orjson
from kombu.compression import decompress
from kombu.utils.json import loads

from comun.errors import MalformedMessage
from comun.i18n.language import N_, _
from comun.messages import QUEUES, Route
from comun.messaging.interface import ENTRY, ENTRY_KEPT

REFUSED = "suite_refused"  # task name and header of the placeholder message that carries a refused entry
TASKS = {queue: {route.task for route in Route if route.queue == queue} for queue in QUEUES}
Payload = dict[str, Any]  # a message as kombu's channels pass it on
# kombu and Celery do not decode this content type, so an already decoded body reaches the task unchanged.
AS_IT_IS = {"content-type": "application/data", "content-encoding": "binary"}
LONGEST_ID = 255  # characters
MAX_ENTRY_SIZE = 8_000_000  # bytes of an entry, and of a decompressed body
MAX_DEPTH = 200  # levels of nesting. At about 600 Celery cannot pickle a message for its pool, and the worker exits
NO_MESSAGE = N_("no es un mensaje: {kind}")
NO_BODY = N_("el cuerpo no es JSON: {kind}")
NO_BASE64 = N_("el cuerpo no es base64")
NOT_COMPRESSED = N_("el cuerpo no se puede descomprimir: {kind}")
# Names of the enclosing object in error messages.
WHOLE = N_("mensaje")
OPTIONS = N_("opciones")
_NESTING = frozenset((dict, list))
_DECOMPRESSORS: dict[str, Any] = {
    "application/x-gzip": zlib.decompressobj,
    "application/x-bz2": bz2.BZ2Decompressor,
    "application/x-lzma": lzma.LZMADecompressor,
}


def is_name(text: str) -> bool:
    return 0 < len(text) <= LONGEST_ID and text.isprintable()


def _is_time(text: str) -> bool:
    try:
        return MINYEAR < datetime.fromisoformat(text).year < MAXYEAR  # else a change of time zone can overflow
    except ValueError:
        return False


def _are_limits(limits: list[Any]) -> bool:
    """Return whether a header holds a task's two time limits, each in seconds or None."""
    if len(limits) != 2:
        return False
    durations = [limit for limit in limits if limit is not None]
    return all(type(seconds) in (int, float) and 0 <= seconds < 2**31 for seconds in durations)


def _are_signatures(signatures: list[Any]) -> bool:
    return all(check_fields(OPTIONS, signature, SIGNATURE) for signature in signatures)


# Maps each allowed type to its allowed values: `...` for any, a container, a predicate, or the `Fields` of an object.
Kinds = dict[Any, Any]
Fields = dict[str, Kinds]  # a missing field counts as None
NONE = type(None)
TEXT: Kinds = {str: ...}
TEXT_OR_NONE: Kinds = {str: ..., NONE: ...}
FLAG: Kinds = {bool: ..., NONE: ...}
NUMBER: Kinds = {int: range(256), NONE: ...}
COUNT: Kinds = {int: range(2**31), NONE: ...}
TIME: Kinds = {str: _is_time, NONE: ...}
NOTHING: Kinds = {NONE: ...}

PROPERTIES: Fields = {
    "body_encoding": {str: ("base64",)},
    "correlation_id": TEXT_OR_NONE,
    "delivery_info": {dict: {"exchange": TEXT, "routing_key": TEXT}},
    "delivery_mode": NUMBER,
    "delivery_tag": {str: is_name},
    "priority": NUMBER,
    "reply_to": TEXT_OR_NONE,
}
# https://docs.celeryq.dev/en/stable/internals/protocol.html
HEADERS: Fields = {
    "task": TEXT,
    "id": {str: is_name},
    **dict.fromkeys(("argsrepr", "kwargsrepr", "lang", "origin", "shadow", "compression"), TEXT_OR_NONE),
    **dict.fromkeys(("group", "parent_id", "root_id"), TEXT_OR_NONE),
    **dict.fromkeys(("group_index", "replaced_task_nesting", "retries"), COUNT),
    "eta": TIME,
    "expires": TIME,
    "ignore_result": FLAG,
    "stamped_headers": {list: lambda names: all(type(name) is str for name in names), NONE: ...},
    "stamps": {dict: ..., NONE: ...},
    "timelimit": {list: _are_limits, NONE: ...},
    # Celery copies headers onto the task's request, where these would replace a method.
    **dict.fromkeys(("get", "update", "as_execution_options", REFUSED), NOTHING),
}
ENVELOPE: Fields = {
    "body": TEXT,
    "content-type": {str: ("application/json",)},
    "content-encoding": {str: ("utf-8", "UTF-8", "utf8")},
    "properties": {dict: PROPERTIES},
    "headers": {dict: HEADERS},
}
SIGNATURE: Fields = {"task": TEXT, "args": {list: ...}, "kwargs": {dict: ...}, "options": {dict: ...}}
SIGNATURES: Kinds = {list: _are_signatures, NONE: ...}
EMBEDDED: Fields = {
    **dict.fromkeys(("callbacks", "chain", "errbacks"), SIGNATURES),
    "chord": {dict: SIGNATURE, NONE: ...},
}


def wrap(route: Route, message_id: str, *args: object, headers: dict[str, Any] | None = None) -> bytes:
    """Serialise a task call as the queue entry that Celery's publisher would write."""
    return enclose(route, message_id, orjson.dumps([args, {}, {}]), headers)


def enclose(route: Route, message_id: str, body: bytes, headers: dict[str, Any] | None = None) -> bytes:
    """Like `wrap`, for a body that is already JSON: `[args, kwargs, options]`."""
    return orjson.dumps(
        {
            "body": base64.b64encode(body).decode(),
            "content-type": "application/json",
            "content-encoding": "utf-8",
            "headers": headers or build_task_headers(route, message_id),
            "properties": {
                "body_encoding": "base64",
                "correlation_id": message_id,
                "delivery_info": {"exchange": "", "routing_key": route.queue},
                "delivery_mode": 2,
                "delivery_tag": message_id,
                "priority": 0,
            },
        },
        default=str,  # for headers that a signal handler added
    )


def build_task_headers(route: Route, message_id: str) -> dict[str, Any]:
    """Return the headers of one of the suite's messages. Without `argsrepr` Celery would format the whole batch."""
    ids = {"id": message_id, "root_id": message_id, "parent_id": None}
    return {"lang": "py", "task": route.task, **ids, "retries": 0, "eta": None, "argsrepr": "(…)", "kwargsrepr": "{}"}


def unwrap(raw: bytes, queue: str, tag: str) -> Payload:
    """Validate a queue entry and return its message, with the body decoded. Raises MalformedMessage.

    `tag` is the delivery tag under which the entry is recorded as unacknowledged.
    """
    if not queue:
        raise MalformedMessage(_("no es un mensaje que un trabajador tomara de una cola"))
    entry, body = _decode_entry(raw)
    call = _validate_call(body)
    redelivered = entry["properties"]["delivery_info"].get("redelivered") is True
    properties = entry["properties"] | _build_delivery_properties(queue, tag, redelivered)
    properties[ENTRY] = (raw[:ENTRY_KEPT], len(raw))
    del properties["body_encoding"]
    return {"headers": entry["headers"], "properties": properties, "body": call, **AS_IT_IS}


def _decode_entry(raw: bytes) -> tuple[dict[str, Any], object]:
    """Return an entry's valid envelope and its decoded body. Raises MalformedMessage, naming the step that failed."""
    error_text = NO_MESSAGE
    try:
        entry = check_fields(WHOLE, _decode(raw), ENVELOPE)
        error_text = NO_BASE64
        text = base64.b64decode(entry["body"], validate=True)
        error_text = NOT_COMPRESSED
        if compression := entry["headers"].pop("compression", None):
            text = _decompress(text, compression)
        error_text = NO_BODY
        body = _decode(text)
    except MalformedMessage:
        raise
    except Exception as exc:  # each decompressor and each of kombu's JSON types has its own errors
        raise MalformedMessage(_(error_text, kind=type(exc).__name__)) from exc
    return entry, body


def _validate_call(body: object) -> list[Any]:
    """Return a body as `[args, kwargs, options]`, with every option set. Raises MalformedMessage."""
    if not isinstance(body, list) or len(body) != 3 or [type(part) for part in body[:2]] != [list, dict]:
        raise MalformedMessage(_("el cuerpo no es [argumentos, argumentos con nombre, opciones] como lo envía Celery"))
    args, kwargs, options = body
    options = check_fields(OPTIONS, options or {}, fields={})
    if options.keys() - EMBEDDED.keys():
        raise MalformedMessage(_("el cuerpo trae opciones desconocidas"))
    # Set all four options: for a missing one, Celery would use a header of the same name.
    all_options = {name: options.get(name) or None for name in EMBEDDED}
    return [args, kwargs, check_fields(OPTIONS, all_options, EMBEDDED)]


def wrap_refused(raw: bytes, queue: str, tag: str, exc: Exception, length: int) -> Payload:
    """Wrap a refused entry in a message for the unregistered task REFUSED, which the consumer dead-letters.

    Its header holds the arguments for `SuiteCelery.bury`, with the entry's task and id if they are readable.
    """
    try:
        headers = json.loads(raw)["headers"]
        text_headers = {name: value for name, value in headers.items() if isinstance(value, str)}
    except ValueError, LookupError, TypeError, AttributeError, RecursionError:
        text_headers = {}
    task = text_headers.get("task", "")
    message_id = text_headers.get("id", "")
    letter = {"exc": exc, "queue": queue, "task": task, "message_id": message_id, "entry": raw, "length": length}
    headers = {"task": REFUSED, REFUSED: letter}
    return {"headers": headers, "properties": _build_delivery_properties(queue, tag), "body": None, **AS_IT_IS}


def _build_delivery_properties(queue: str, tag: str, redelivered: bool = False) -> dict[str, Any]:
    """Return delivery properties that name the actual source queue, because Celery sends retries there."""
    return {"delivery_tag": tag, "delivery_info": {"exchange": "", "routing_key": queue, "redelivered": redelivered}}


def _decompress(body: bytes, compression: str) -> bytes:
    """Decompress at most MAX_ENTRY_SIZE bytes; kombu sets no limit."""
    if compression not in _DECOMPRESSORS:  # an optional library's, or one that the user registered
        return bytes(decompress(body, compression))  # type: ignore[no-untyped-call]
    text: bytes = _DECOMPRESSORS[compression]().decompress(body, MAX_ENTRY_SIZE + 1)
    if len(text) > MAX_ENTRY_SIZE:
        raise MalformedMessage(_("el cuerpo descomprimido pasa de {n} bytes", n=MAX_ENTRY_SIZE))
    return text


def _decode(text: bytes) -> Any:
    """Decode JSON with kombu's types (datetime, Decimal, UUID, bytes), and limit its depth."""
    value = loads(text)  # type: ignore[no-untyped-call]
    if text.count(b"[") + text.count(b"{") <= MAX_DEPTH:  # too few brackets to nest that deep
        return value
    level = [value]  # all values at one depth
    for _depth in range(MAX_DEPTH + 1):
        if _NESTING.isdisjoint(map(type, level)):
            return value
        nested = (item.values() if type(item) is dict else item for item in level if type(item) in _NESTING)
        level = list(chain.from_iterable(nested))
    raise MalformedMessage(_("el cuerpo anida más de {n} niveles", n=MAX_DEPTH))


def check_fields(name: str, found: object, fields: Fields) -> dict[str, Any]:
    """Return `found` if it is a dict that satisfies `fields`. Raises MalformedMessage, naming the field."""
    if not isinstance(found, dict):
        raise MalformedMessage(
            _(
                "no es un mensaje de Celery: {name} no es un objeto sino {shown}",
                name=_(name),
                shown=_summarize_value(found),
            )
        )
    for field, allowed in fields.items():
        value = found.get(field)
        values = allowed.get(type(value), ())
        if values is ...:
            continue
        if isinstance(values, dict):
            check_fields(field, value, values)
            continue
        is_valid = values(value) if callable(values) else value in values
        if not is_valid:
            text = _("no es un mensaje de Celery: {name} con {field} inválido: {shown}")
            raise MalformedMessage(text.format(name=_(name), field=field, shown=_summarize_value(value)))
    return found


def _summarize_value(value: object) -> str:
    """Describe a value of any size or depth briefly, for an error message."""
    return repr(value[:64]) if isinstance(value, str) else type(value).__name__
