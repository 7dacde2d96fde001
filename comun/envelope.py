"""Envelope (pure): what Celery puts around a message, written as Celery does, and read field by field.

kombu and Celery trust what stands in a queue. So nothing of it reaches them that is not known here: a message is
made anew from what was understood, and everything else is refused.
"""

import base64
import json
from typing import Any

import orjson

from comun.errors import MalformedMessage
from comun.language import N_, _
from comun.messages import Route

REFUSED = "refused"  # the task of a message that only carries what was refused, and the header with its letter
TASKS = {queue: {route.task for route in Route if route.queue == queue} for queue in (r.queue for r in Route)}
Payload = dict[str, Any]  # a message as kombu's channels pass it on
# kombu and Celery decode no body of this type: what was read once goes as it is to the pool, and to the task.
AS_IT_IS = {"content-type": "application/data", "content-encoding": "binary"}
LONGEST_ID = 255  # characters
NO_MESSAGE, NO_BODY = N_("no es un mensaje: {kind}"), N_("el cuerpo no es JSON: {kind}")
NO_BASE64 = N_("el cuerpo no es base64")
WHOLE, OPTIONS = N_("mensaje"), N_("opciones")  # what a field is one of


Kinds = dict[Any, Any]  # what a field may be, by type: these values, `...` for any or, of an object, its fields
Fields = dict[str, Kinds]
NONE = type(None)
TEXT: Kinds = {str: ...}
TEXT_OR_NONE: Kinds = {str: ..., NONE: ...}
FLAG: Kinds = {bool: ..., NONE: ...}
NUMBER: Kinds = {int: range(256), NONE: ...}
ZERO: Kinds = {int: (0,), NONE: ...}
NOTHING: Kinds = {NONE: ..., list: ([],), dict: ({},)}

# A field that is missing is None. Whatever else a message has is left behind.
PROPERTIES: Fields = {
    "body_encoding": {str: ("base64",)},
    "correlation_id": TEXT_OR_NONE,
    "delivery_info": {dict: {"exchange": TEXT, "routing_key": TEXT}},
    "delivery_mode": NUMBER,
    "delivery_tag": TEXT,
    "priority": NUMBER,
    "reply_to": TEXT_OR_NONE,
}
# Celery's protocol 2, https://docs.celeryq.dev/en/stable/internals/protocol.html. What it has for a task that is to run
# later, until then, or with others, the suite does not do: such a message is kept instead of half understood.
HEADERS: Fields = {
    "task": TEXT,
    "id": TEXT,
    "argsrepr": TEXT_OR_NONE,
    "compression": NOTHING,
    "eta": NOTHING,
    "expires": NOTHING,
    "group": NOTHING,
    "group_index": NOTHING,
    "ignore_result": FLAG,
    "kwargsrepr": TEXT_OR_NONE,
    "lang": TEXT_OR_NONE,
    "origin": TEXT_OR_NONE,
    "parent_id": TEXT_OR_NONE,
    "replaced_task_nesting": ZERO,
    "retries": ZERO,
    "root_id": TEXT_OR_NONE,
    "shadow": NOTHING,
    "stamped_headers": NOTHING,
    "stamps": NOTHING,
    "timelimit": {list: ([None, None],), NONE: ...},
}
ENVELOPE: Fields = {
    "body": TEXT,
    "content-type": {str: ("application/json",)},
    "content-encoding": {str: ("utf-8",)},
    "properties": {dict: PROPERTIES},
    "headers": {dict: HEADERS},
}
DEEPEST = 16  # levels of a body; those of a batch are 4. At some 600 Celery cannot hand it to its pool, and ends
_NESTING = frozenset((dict, list))
EMBEDDED: Fields = dict.fromkeys(("callbacks", "chain", "chord", "errbacks"), NOTHING)


def wrap(route: Route, message_id: str, *args: object) -> bytes:
    """Write the message that calls a task, as Celery's publisher leaves it in the task's queue."""
    return enclose(route, message_id, orjson.dumps([args, {}, {}]))


def enclose(route: Route, message_id: str, body: bytes) -> bytes:
    """Write the same of a body that is JSON already: arguments, named arguments and options."""
    return orjson.dumps(
        {
            "body": base64.b64encode(body).decode(),
            "content-type": "application/json",
            "content-encoding": "utf-8",
            "headers": {"lang": "py", "task": route.task, "id": message_id, "root_id": message_id},
            "properties": {
                "body_encoding": "base64",
                "correlation_id": message_id,
                "delivery_info": {"exchange": "", "routing_key": route.queue},
                "delivery_mode": 2,
                "delivery_tag": message_id,
                "priority": 0,
            },
        }
    )


def unwrap(raw: bytes, queue: str, tag: str) -> Payload:
    """Read an entry of a queue and make the message that goes on from it. Raises MalformedMessage.

    `tag` is the name under which the entry is recorded as taken.
    """
    if queue not in TASKS:
        raise MalformedMessage(_("no es un mensaje que un trabajador tomara de una cola"))
    wrong = NO_MESSAGE
    try:
        entry = _check(WHOLE, json.loads(raw.decode()), ENVELOPE)  # decoded here: of bytes, json takes UTF-16 too
        wrong = NO_BASE64
        text = base64.b64decode(entry["body"], validate=True)
        wrong = NO_BODY
        body = json.loads(text.decode())
    except (ValueError, RecursionError) as exc:
        raise MalformedMessage(_(wrong, kind=type(exc).__name__)) from exc
    _check_body(body)
    headers = entry["headers"]
    for name, field in (("properties", "delivery_tag"), ("headers", "id")):
        if not (0 < len(entry[name][field]) <= LONGEST_ID and entry[name][field].isprintable()):
            raise _invalid(name, field, entry[name][field])
    if headers["task"] not in TASKS[queue]:
        raise MalformedMessage(_("tarea desconocida: {task}", task=_shown(headers["task"])))
    about = {"task": headers["task"], "id": headers["id"], "root_id": headers["id"]}
    properties = {"delivery_tag": tag, "delivery_info": {"exchange": "", "routing_key": queue}}
    return {"headers": about, "properties": properties, "body": body, **AS_IT_IS}


def refused(raw: bytes, queue: str, tag: str, exc: Exception, length: int) -> Payload:
    """Make the message that brings a refused entry to where it is kept: for a task that nobody has, with its letter.

    The letter (see `DeadLetters.bury`) has what is legible of the entry's task and id.
    """
    try:
        headers = json.loads(raw)["headers"]
        task, message_id = (text if isinstance(text := headers.get(name), str) else "" for name in ("task", "id"))
    except (ValueError, LookupError, TypeError, AttributeError, RecursionError):
        task = message_id = ""
    letter = {"exc": exc, "queue": queue, "task": task, "message_id": message_id, "entry": raw, "length": length}
    properties = {"delivery_tag": tag, "delivery_info": {"exchange": "", "routing_key": queue}}
    return {"headers": {"task": REFUSED, REFUSED: letter}, "properties": properties, "body": None, **AS_IT_IS}


def _check_body(body: object) -> None:
    """Refuse what is not arguments, named arguments and embedded tasks, of which there may be none."""
    if not isinstance(body, list) or len(body) != 3 or [type(part) for part in body[:2]] != [list, dict]:
        raise MalformedMessage(_("el cuerpo no es [argumentos, argumentos con nombre, opciones] como lo envía Celery"))
    level: list[Any] = [body]
    for _down in range(DEEPEST + 1):
        contents = [each.values() if type(each) is dict else each for each in level]
        if not (level := [each for content in contents for each in content if type(each) in _NESTING]):
            break
    else:
        raise MalformedMessage(_("el cuerpo anida más de {n} niveles", n=DEEPEST))
    _check(OPTIONS, body[2] or {}, EMBEDDED)
    if body[2] and not body[2].keys() <= EMBEDDED.keys():
        raise MalformedMessage(_("el cuerpo trae opciones desconocidas"))


def _check(name: str, found: object, fields: Fields) -> dict[str, Any]:
    if not isinstance(found, dict):
        raise MalformedMessage(
            _("no es un mensaje de Celery: {name} no es un objeto sino {shown}", name=_(name), shown=_shown(found))
        )
    for field, allowed in fields.items():
        value = found.get(field)
        values = allowed.get(type(value), ())
        if values is ...:
            continue
        if isinstance(values, dict):
            _check(field, value, values)
        elif value not in values:
            raise _invalid(name, field, value)
    return found


def _invalid(name: str, field: str, value: object) -> MalformedMessage:
    text = _("no es un mensaje de Celery: {name} con {field} inválido: {shown}")
    return MalformedMessage(text.format(name=_(name), field=field, shown=_shown(value)))


def _shown(value: object) -> str:
    """Show the beginning of a value; one of any depth or length may stand here."""
    return repr(value[:64]) if isinstance(value, str) else type(value).__name__
