"""Record each mail that `smtplib` sends. The operation is the `DATA` command, whoever sends it."""

from __future__ import annotations

import email
import re
from typing import Any

from celery_accounting.effects.record import Action, Effect, EffectKind
from celery_accounting.effects.recorder import RECORDER, Intent, doubt, watch_before, watch_call
from celery_accounting.effects.targets import mask

_SUBJECT = re.compile(rb"^subject:(.*(?:\n[ \t].*)*)", re.IGNORECASE | re.MULTILINE)
_END_OF_HEADERS = re.compile(rb"\r?\n\r?\n")
_ENCODED = re.compile(rb"multipart/|base64|quoted-printable", re.IGNORECASE)
_MARKUP = re.compile(r"<style\b.*?</style>|<(?!a\b)/?\w[^<>]*>", re.IGNORECASE | re.DOTALL)  # links are kept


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
    heading = (sorted(map(str, _get_recipients(client))), subject and subject[1].strip())
    content = caller.digests.describe_words(*heading, *_read_texts(message)) if caller.digests else ()
    item = caller.digests.identify_content(*heading)
    effect = caller.make_effect(EffectKind.MAIL, _name_server(client), Action.ADD, item)._replace(content=content)

    def conclude(reply: Any, error: BaseException | None) -> list[Effect]:
        if error is None:
            return [effect] if reply[0] == 250 else [] if reply[0] >= 400 else doubt([effect])
        return [] if hasattr(error, "smtp_code") or isinstance(error, UnicodeError) else doubt([effect])

    return Intent(effect, conclude)


def _read_texts(message: bytes) -> list[str]:
    """Return a mail's texts without their markup, and the type of each attachment."""
    headers, *bodies = _END_OF_HEADERS.split(message, 1)
    if _ENCODED.search(headers):
        parts: Any = email.message_from_bytes(message).walk()
        bodies = [
            part.get_payload(decode=True) if part.get_content_maintype() == "text" else part.get_content_type().encode()
            for part in parts
        ]
    return [_MARKUP.sub(" ", body.decode("utf-8", "surrogateescape")) for body in bodies]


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
