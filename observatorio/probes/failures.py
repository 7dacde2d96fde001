"""Describe a probe's exception without secrets.

An exception's text can quote a URL, a header or a response, so causes use error codes and class names instead.
"""

import dis
import errno
import re
import socket
import ssl
import traceback
from collections.abc import Iterator
from types import TracebackType
from typing import NamedTuple

from comun.causes import Cause, Code
from comun.reasons import DURING_LOOKUP, is_exhausted
from comun.secrets import is_secret

# Python's own messages for these errors name identifiers and types, never values.
_PROGRAMMING_ERRORS = (
    *(NameError, UnboundLocalError, AttributeError, TypeError, ImportError, ModuleNotFoundError),
    *(IndexError, ZeroDivisionError, RecursionError),
)
_PROSE = re.compile(r"(?:[^\W\d_]{1,16}[,.!]?(?: |$)){1,20}")
_MAX_CHAINED = 8  # exceptions examined in one chain
_MAX_FRAMES = 30  # innermost frames shown for each exception


class Failure(NamedTuple):
    """The result of a probe that found its target unavailable."""

    cause: Cause
    error: BaseException | None = None  # never logged as it is; see `format_traceback`


class Unanswered(Failure):
    """A function of the receptor raised `error`. That is a mistake in the role's code, so the check gets no answer."""

    __slots__ = ()


def walk_exceptions(exc: BaseException) -> Iterator[BaseException]:
    """Yield an exception and then those that led to it."""
    current: BaseException | None = exc
    for _depth in range(_MAX_CHAINED):
        if current is None:
            return
        yield current
        current = current.__cause__ or (None if current.__suppress_context__ else current.__context__)


def classify_network_error(exc: BaseException, host: str) -> Cause | None:
    """Return the cause for the innermost operating system error behind `exc`, or None if there is none."""
    errors = [error for error in walk_exceptions(exc) if isinstance(error, OSError)]
    if not errors:
        return None
    error = errors[-1]
    if isinstance(error, ssl.SSLError):  # its errno, like a DNS error's, is not an operating system code
        return Cause(Code.TLS, getattr(error, "verify_message", "") or getattr(error, "reason", "") or "")
    if isinstance(error, socket.gaierror):
        return Cause(Code.DNS, host)
    name = errno.errorcode.get(error.errno or 0, "")
    if is_exhausted(error):
        return Cause(Code.CLIENT, name)
    # When a name's addresses fail in different ways, aiohttp keeps the error numbers only in the text.
    if isinstance(error, ConnectionRefusedError) or f"[Errno {errno.ECONNREFUSED}]" in str(error):
        return Cause(Code.REFUSED)
    return Cause(Code.TIMEOUT if isinstance(error, TimeoutError) else Code.CONNECTION, name or type(error).__name__)


def classify_timeout(exc: BaseException, host: str, seconds: float) -> Cause:
    """Return the cause for a probe that timed out: DNS if it was still waiting for the host's address."""
    if any(DURING_LOOKUP in getattr(error, "__notes__", ()) for error in walk_exceptions(exc)):
        return Cause(Code.DNS, f"{host}, > {seconds:g} s")
    return Cause(Code.TIMEOUT, f"{seconds:g} s")


def summarize_exception(exc: BaseException) -> str:
    """Return an exception's class name, with its message if that cannot hold a secret."""
    name = type(exc).__name__
    message = _extract_safe_message(exc)
    return f"{name}: {message}" if message else name


def format_traceback(exc: BaseException) -> str:
    """Format a traceback with the file, line and function of each frame. Source lines can hold credentials."""
    parts = []
    for error in reversed(list(walk_exceptions(exc))):
        frames = [
            f'  File "{frame.f_code.co_filename}", line {line}, in {frame.f_code.co_name}'
            for frame, line in traceback.walk_tb(error.__traceback__)
        ]
        parts.append(
            "\n".join(["Traceback (most recent call last):", *frames[-_MAX_FRAMES:], summarize_exception(error)])
        )
    return "\nThe above exception led to this one:\n".join(parts)


def _extract_safe_message(exc: BaseException) -> str:
    if isinstance(exc, OSError) and not isinstance(exc, ssl.SSLError | socket.gaierror) and type(exc.errno) is int:
        return errno.errorcode.get(exc.errno, "")
    last = _find_innermost(exc.__traceback__)
    message = exc.args[0] if len(exc.args) == 1 else None
    if last is None or not isinstance(message, str):
        return ""
    code = last.tb_frame.f_code
    if dis.opname[code.co_code[last.tb_lasti]] != "RAISE_VARARGS":
        return message if type(exc) in _PROGRAMMING_ERRORS else ""
    # A `raise` statement: only plain words that are written in the source, and so quote no data.
    return message if message in code.co_consts and _PROSE.fullmatch(message) and not is_secret(message) else ""


def _find_innermost(entry: TracebackType | None) -> TracebackType | None:
    while entry is not None and entry.tb_next is not None:
        entry = entry.tb_next
    return entry
