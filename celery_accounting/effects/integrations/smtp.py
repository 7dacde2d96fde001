"""Record each mail that `smtplib` sends. The operation is the `DATA` command, whoever sends it."""

from __future__ import annotations

import email
import re
from collections.abc import Callable
from contextlib import nullcontext
from functools import partial
from typing import Any

from celery_accounting.effects.parts import describe_parts
from celery_accounting.effects.patching import ignore_call, watch_before, watch_call, wrap
from celery_accounting.effects.record import Action, Effect, EffectKind
from celery_accounting.effects.recorder import RECORDER, Intent, current_injection, mark_unsure
from celery_accounting.effects.runtime.limits import describe_wait, ends_in_timeout, wait_for_limit
from celery_accounting.effects.runtime.sockets import DeadSocket, refuse_connections
from celery_accounting.effects.targets import mask
from celery_accounting.faults import Fault

_SUBJECT = re.compile(rb"^subject:(.*(?:\n[ \t].*)*)", re.IGNORECASE | re.MULTILINE)  # with its folded lines
_END_OF_HEADERS = re.compile(rb"\r?\n\r?\n")
_ENCODED = re.compile(rb"multipart/|base64|quoted-printable", re.IGNORECASE)
_MARKUP = re.compile(
    r"""
    <style\b.*?</style>      # a style sheet
    | <(?!a\b)/?\w[^<>]*>    # any tag but <a>, whose link is content
    """,
    re.IGNORECASE | re.DOTALL | re.VERBOSE,
)
_ACCEPTED = 250  # SMTP reply codes
_FIRST_REFUSAL = 400


def watch(module: Any) -> None:
    watch_before(module.SMTP, "mail", _clear_recipients)
    watch_before(module.SMTP, "rcpt", _add_recipient)
    watch_before(module.SMTP, "docmd", _describe_command)
    ignore_call(module.SMTP, "send")  # so that the watcher of sockets need not read the stack
    wrap(module.SMTP, "data", _send_data)
    watch_call(module.SMTP, "data", _describe_mail)
    wrap(module.SMTP, "connect", _connect)
    watch_call(module.SMTP, "connect", _describe_connection)


def _describe_connection(*_args: Any, **_kwargs: Any) -> Intent | None:
    """Describe the opening of a connection, which is where a server that is down makes a mail fail."""
    caller = RECORDER.find_caller() if RECORDER.is_in_proof() else None
    return Intent(caller.make_effect(EffectKind.MAIL, "", Action.CACHE)._replace(is_read=True)) if caller else None


def _connect(connect: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    injection = current_injection.get()
    is_refused = injection and injection.site.startswith(EffectKind.MAIL) and injection.take()
    with refuse_connections() if is_refused else nullcontext():
        return connect(*args, **kwargs)


def _send_data(send_data: Callable[..., Any], client: Any, /, *args: Any, **kwargs: Any) -> Any:
    """Send a mail. A fault cuts the connection before the `DATA` command, or before the server's last reply."""
    injection = current_injection.get()
    if not injection or not injection.site.startswith(EffectKind.MAIL):
        return send_data(client, *args, **kwargs)
    if injection.fault in (Fault.REFUSED, Fault.CUT) and injection.take():
        injection.true_outcome = ((_FIRST_REFUSAL, b""), None)
        _cut_connection(client, times_out=False)
    reply = send_data(client, *args, **kwargs)
    if injection.fault.loses_answer and injection.take():
        injection.true_outcome = (reply, None)
        timeout = client.sock.gettimeout()
        _cut_connection(client, times_out=ends_in_timeout(injection, timeout))
        wait_for_limit(injection, timeout)
        return client.getreply()
    return reply


def _cut_connection(client: Any, *, times_out: bool) -> None:
    client.close()
    client.sock = DeadSocket(times_out=times_out)


def _clear_recipients(client: Any, *_args: Any, **_kwargs: Any) -> None:
    _get_recipients(client).clear()


def _add_recipient(client: Any, recip: Any, *_args: Any, **_kwargs: Any) -> None:
    _get_recipients(client).append(recip)


def _get_recipients(client: Any) -> list[Any]:
    recipients: list[Any] = vars(client).setdefault("_accounting_recipients", [])
    return recipients


def _describe_mail(client: Any, msg: Any) -> Intent | None:
    """Describe a call of `SMTP.data`. A mail is identified by its recipients and its subject."""
    if not client.sock:
        return None
    caller = RECORDER.find_caller()
    if not caller:
        return None
    message = msg.encode(errors="replace") if isinstance(msg, str) else bytes(msg)
    recipients = sorted(map(str, _get_recipients(client)))
    subject = _read_subject(message)
    item = caller.digests.identify_content(recipients, subject)
    effect = caller.make_effect(EffectKind.MAIL, _name_server(client), Action.ADD, item)
    effect = describe_wait(effect, client.sock.gettimeout())
    if caller.digests:
        content = caller.digests.describe_words(recipients, subject, *_read_texts(message))
        effect = effect._replace(content=content, parts=describe_parts(caller.digests, {"": subject}))
    return Intent(effect, partial(_conclude_mail, effect))


def _conclude_mail(effect: Effect, reply: Any, error: BaseException | None) -> list[Effect]:
    """Return the mail if the server accepted it, nothing if it was refused, and otherwise an unsure mail."""
    if error is None:
        code = reply[0]
        if code == _ACCEPTED:
            return [effect]
        is_refused = code >= _FIRST_REFUSAL
    else:
        is_refused = hasattr(error, "smtp_code") or isinstance(error, UnicodeError)
    return [] if is_refused else mark_unsure([effect])


def _read_subject(message: bytes) -> bytes | None:
    headers = _END_OF_HEADERS.split(message, maxsplit=1)[0]
    match = _SUBJECT.search(headers)
    return match[1].strip() if match else None


def _read_texts(message: bytes) -> list[str]:
    """Return a mail's texts without their markup, and the type of each attachment."""
    headers, *bodies = _END_OF_HEADERS.split(message, maxsplit=1)
    if _ENCODED.search(headers):
        bodies = [_read_text_or_type(part) for part in email.message_from_bytes(message).walk()]
    return [_MARKUP.sub(" ", body.decode("utf-8", "surrogateescape")) for body in bodies]


def _read_text_or_type(part: Any) -> Any:
    if part.get_content_maintype() == "text":
        return part.get_payload(decode=True)
    return part.get_content_type().encode()


def _describe_command(client: Any, cmd: str, *_args: Any, **_kwargs: Any) -> Intent | None:
    """Describe a mail that the application sends command by command."""
    if not cmd.lower().startswith(("data", "bdat")):
        return None
    caller = RECORDER.find_caller()
    if not caller:
        return None
    return Intent(caller.make_effect(EffectKind.MAIL, _name_server(client), Action.UNSURE))


def _name_server(client: Any) -> str:
    """Return the mail server as `host:port`, preferring its configured name to its IP address."""
    try:
        peer = client.sock.getpeername()
    except (OSError, AttributeError):
        peer = None
    configured_host = str(getattr(client, "_host", ""))
    if not isinstance(peer, tuple):
        return mask(configured_host)
    address, port = peer[:2]
    host = configured_host.partition(":")[0] or address
    return mask(f"{host}:{port}")
