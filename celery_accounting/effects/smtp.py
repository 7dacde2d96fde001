"""Record each mail that `smtplib` sends. The operation is the `DATA` command, whoever sends it."""

from __future__ import annotations

import re
from typing import Any

from celery_accounting.effects.record import Action, Effect, EffectKind
from celery_accounting.effects.recorder import RECORDER, Intent, doubt, watch_before, watch_call
from celery_accounting.effects.targets import mask

_SUBJECT = re.compile(rb"^subject:(.*(?:\n[ \t].*)*)", re.IGNORECASE | re.MULTILINE)
_END_OF_HEADERS = re.compile(rb"\r?\n\r?\n")


def watch(module: Any) -> None:
    watch_before(module.SMTP, "mail", lambda client, *_args, **_kwargs: _get_recipients(client).clear())
    watch_before(module.SMTP, "rcpt", lambda client, recip, *_args, **_kwargs: _get_recipients(client).append(recip))
    watch_before(module.SMTP, "docmd", _describe_command)
    watch_call(module.SMTP, "send", lambda *_args, **_kwargs: None)  # spares its socket a look at the stack
    watch_call(module.SMTP, "data", _describe_mail)


def _get_recipients(client: Any) -> list[Any]:
    recipients: list[Any] = vars(client).setdefault("_accounting_recipients", [])
    return recipients


def _describe_mail(client: Any, msg: Any) -> Intent | None:
    if not client.sock or not (caller := RECORDER.find_caller()):
        return None
    message = msg.encode(errors="replace") if isinstance(msg, str) else bytes(msg)
    subject = _SUBJECT.search(_END_OF_HEADERS.split(message, 1)[0])
    item = caller.digests.identify_content(sorted(map(str, _get_recipients(client))), subject and subject[1].strip())
    effect = caller.make_effect(EffectKind.MAIL, _name_server(client), Action.ADD, item)

    def conclude(reply: Any, error: BaseException | None) -> list[Effect]:
        if error is None:
            return [effect] if reply[0] == 250 else [] if reply[0] >= 400 else doubt([effect])
        return [] if hasattr(error, "smtp_code") or isinstance(error, UnicodeError) else doubt([effect])

    return Intent(effect, conclude)


def _describe_command(client: Any, cmd: str, *_args: Any, **_kwargs: Any) -> Intent | None:
    """Describe a mail that the application sends command by command."""
    caller = RECORDER.find_caller() if cmd.lower().startswith(("data", "bdat")) else None
    return caller and Intent(caller.make_effect(EffectKind.MAIL, _name_server(client), Action.UNSURE))


def _name_server(client: Any) -> str:
    try:
        peer = client.sock.getpeername()
    except (OSError, AttributeError):
        peer = None
    host = str(getattr(client, "_host", ""))
    return mask(f"{host.partition(':')[0] or peer[0]}:{peer[1]}" if isinstance(peer, tuple) else host)
