"""Remote control: broadcasts are validated like queue entries, and commands that change a worker need a setting."""

import base64
import json
import re
from collections.abc import Callable
from functools import partial
from typing import Any

from comun.errors import MalformedMessage
from comun.i18n.language import _, use_session_language
from comun.messaging.envelope import ENVELOPE, NONE, TEXT, WHOLE, Fields, check_fields, is_name
from comun.secrets import mask

PING = "ping"
MAX_BROADCAST_SIZE = 65_536  # maximum bytes of a broadcast; `celery inspect ping` sends 700
_MAX_DESTINATIONS = 1_000  # maximum destinations of a command
_HARMLESS = {"enable_events", "disable_events", "heartbeat"}  # `control` commands that only concern events
_BROADCAST: Fields = {"body": TEXT, "content-type": ENVELOPE["content-type"]}
_REPLY_TO: Fields = {
    "exchange": {str: re.compile(r"reply\.[\w.-]{1,200}\.pidbox").fullmatch},
    "routing_key": {str: is_name},
}
_COMMAND: Fields = {
    "method": {str: is_name},
    "arguments": {dict: ..., NONE: ...},
    "destination": {
        list: lambda names: len(names) <= _MAX_DESTINATIONS and all(type(item) is str for item in names),
        NONE: ...,
    },
    "matcher": {str: ("glob",), NONE: ...},  # a regular expression could take unbounded time
    "pattern": {str: is_name, NONE: ...},
    "reply_to": {dict: _REPLY_TO, NONE: ...},
    "ticket": {str: is_name, NONE: ...},
}


def restrict(panel: Any, *, control: bool) -> None:
    """Mask passwords in the replies of Celery's command registry and, without `control`, make it read-only."""
    for name in ("conf", "dump_conf", "report", "stats"):
        panel.data[name] = partial(_run_masked, panel.data[name])
    for name, command in panel.meta.items():
        # `hello` is listed under `inspect`, but it adds to the worker's revoked tasks.
        if not control and ((command.type != "inspect" and name not in _HARMLESS) or name == "hello"):
            panel.data.update(dict.fromkeys(filter(None, (name, command.alias)), _refuse))


def _refuse(_state: object, /, **_arguments: object) -> dict[str, str]:
    with use_session_language():
        return {"error": _("las órdenes que cambian un trabajador necesitan WORKER_CONTROL=sí")}


def _run_masked(command: Callable[..., Any], state: object, /, **arguments: object) -> Any:
    """Celery masks the password of a plain broker URL, but not that of a socket URL or of a query string."""

    def mask_reply(value: Any) -> Any:
        if isinstance(value, dict):
            return {key: mask_reply(item) for key, item in value.items()}
        if isinstance(value, list | tuple):
            return [mask_reply(item) for item in value]
        return mask(value) if isinstance(value, str) else value

    return mask_reply(command(state, **arguments))


def validate_broadcast(raw: bytes, only: str | None = None) -> bytes:
    """Rebuild a broadcast from its valid fields; `only` allows a single command. Raises MalformedMessage."""
    if len(raw) > MAX_BROADCAST_SIZE:
        raise MalformedMessage(f"orden remota de {len(raw)} bytes")
    try:
        envelope = check_fields(WHOLE, json.loads(raw), _BROADCAST)
        command = check_fields(WHOLE, json.loads(base64.b64decode(envelope["body"], validate=True)), _COMMAND)
        fields = {"destination": None} | {name: command[name] for name in _COMMAND if command.get(name) is not None}
        body = base64.b64encode(json.dumps(fields).encode()).decode()
    except (ValueError, RecursionError) as exc:
        raise MalformedMessage(f"orden remota ilegible: {type(exc).__name__}") from exc
    if only not in (None, command["method"]) or bool(command.get("pattern")) != bool(command.get("matcher")):
        raise MalformedMessage(f"orden remota que no se obedece: {command['method'][:64]!r}")
    properties = {"body_encoding": "base64", "delivery_tag": PING, "delivery_info": {"exchange": "", "routing_key": ""}}
    rebuilt = {"content-type": "application/json", "content-encoding": "utf-8", "headers": {}, "properties": properties}
    return json.dumps({"body": body, **rebuilt}).encode()
