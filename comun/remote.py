"""Remote control: broadcasts are validated like queue entries, and commands that change a worker need a setting."""

import base64
import json
import re
from collections.abc import Callable
from functools import partial
from typing import Any

from comun.errors import MalformedMessage
from comun.language import _

PING = "ping"
LARGEST = 65_536  # bytes of a broadcast; that of `celery inspect ping` has 700
_LONGEST = 255  # characters of a name
_MOST = 1_000  # workers that are named
_HARMLESS = {"enable_events", "disable_events", "heartbeat"}  # `control` commands that only concern events
_SECRETS = re.compile(r"(?<=://)[^/\s]*(?=@)|(?<=password=)[^&\s'\"]*")  # in a URL


def restrict(panel: Any, *, control: bool) -> None:
    """Mask passwords in the replies of Celery's command registry and, without `control`, make it read-only."""
    for name in ("conf", "dump_conf", "report", "stats"):
        panel.data[name] = partial(_without_secrets, panel.data[name])
    for name, command in panel.meta.items():
        # `hello` is listed under `inspect`, but it adds to the worker's revoked tasks.
        if not control and ((command.type != "inspect" and name not in _HARMLESS) or name == "hello"):
            panel.data.update(dict.fromkeys(filter(None, (name, command.alias)), _refuse))


def _refuse(_state: object, /, **_arguments: object) -> dict[str, str]:
    return {"error": _("las órdenes que cambian un trabajador necesitan WORKER_CONTROL=sí")}


def _without_secrets(command: Callable[..., Any], state: object, /, **arguments: object) -> Any:
    """Celery masks the password of a plain broker URL, but not that of a socket URL or of a query string."""

    def masked(value: Any) -> Any:
        if isinstance(value, dict):
            return {key: masked(each) for key, each in value.items()}
        if isinstance(value, list | tuple):
            return [masked(each) for each in value]
        return _SECRETS.sub("***", value) if isinstance(value, str) else value

    return masked(command(state, **arguments))


def validated(raw: bytes, only: str | None = None) -> bytes:
    """Rebuild a broadcast from its valid fields; `only` allows a single command. Raises MalformedMessage."""
    if len(raw) > LARGEST:
        raise MalformedMessage(f"orden remota de {len(raw)} bytes")
    envelope = _object(_json(raw))
    if envelope.get("content-type") != "application/json" or not isinstance(envelope.get("body"), str):
        raise MalformedMessage("orden remota que no es JSON")
    try:
        body = base64.b64decode(envelope["body"], validate=True)
    except ValueError as exc:
        raise MalformedMessage(f"orden remota que no es base64: {exc}") from exc
    command = _object(_json(body))
    if (method := _name(command.get("method"))) != (only or method):
        raise MalformedMessage(f"orden remota que no se obedece: {method[:64]!r}")
    asked = {"method": method, "arguments": _object(command.get("arguments") or {})}
    asked |= {"destination": _workers(command.get("destination"))}
    if command.get("pattern") is not None or command.get("matcher") is not None:
        if command.get("matcher") != "glob":  # matching a regular expression can take for ever
            raise MalformedMessage("orden remota con un patrón que no es glob")
        asked |= {"pattern": _name(command.get("pattern")), "matcher": "glob"}
    if command.get("reply_to") is not None:
        reply_to = {name: _name(_object(command["reply_to"]).get(name)) for name in ("exchange", "routing_key")}
        if not re.fullmatch(r"reply\..+\.pidbox", reply_to["exchange"]):
            raise MalformedMessage("orden remota cuya respuesta no es para quien pregunta")
        asked |= {"reply_to": reply_to, "ticket": _name(command.get("ticket"))}
    properties = {"body_encoding": "base64", "delivery_tag": PING, "delivery_info": {"exchange": "", "routing_key": ""}}
    rebuilt = {"content-type": "application/json", "content-encoding": "utf-8", "headers": {}, "properties": properties}
    return json.dumps({"body": base64.b64encode(json.dumps(asked).encode()).decode(), **rebuilt}).encode()


only_ping = partial(validated, only=PING)


def _json(raw: bytes) -> object:
    try:
        return json.loads(raw.decode())
    except (ValueError, RecursionError) as exc:
        raise MalformedMessage(f"orden remota que no es JSON: {type(exc).__name__}") from exc


def _object(found: object) -> dict[str, Any]:
    if not isinstance(found, dict):
        raise MalformedMessage(f"orden remota que no es un objeto sino {type(found).__name__}")
    return found


def _name(found: object) -> str:
    if not isinstance(found, str) or not 0 < len(found) <= _LONGEST or not found.isprintable():
        raise MalformedMessage("orden remota con un nombre inválido")
    return found


def _workers(found: object) -> list[str] | None:
    if found is None:
        return None
    if not isinstance(found, list) or len(found) > _MOST:
        raise MalformedMessage("orden remota para quien no se sabe")
    return [_name(each) for each in found]
