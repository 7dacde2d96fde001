"""Describe a probe's exception without secrets.

An exception's text can quote a URL, a header or a response, so causes use error codes and class names instead.
"""

import errno
import socket
import ssl
import traceback
from typing import NamedTuple

from celery_accounting.error_text import describe_exception
from comun.causes import Cause, Code
from comun.reasons import LookupTimeout, is_exhausted, is_lookup_timeout, is_refusal, walk_exceptions

_MAX_FRAMES = 30  # innermost frames shown for each exception


class Failure(NamedTuple):
    """The result of a probe that found its target unavailable."""

    cause: Cause
    error: BaseException | None = None  # never logged as it is; see `format_traceback`


class Unanswered(Failure):
    """A function of the receptor raised `error`. That is a mistake in the role's code, so the check gets no answer."""

    __slots__ = ()


def classify_network_error(exc: BaseException, host: str) -> Cause | None:
    """Return the cause for the innermost operating system error behind `exc`, or None if there is none."""
    errors = [error for error in walk_exceptions(exc) if isinstance(error, OSError)]
    if not errors:
        return None
    error = errors[-1]
    if isinstance(error, ssl.SSLError):  # its errno, like a DNS error's, is not an operating system code
        return Cause(Code.TLS, getattr(error, "verify_message", "") or getattr(error, "reason", "") or "")
    if isinstance(error, socket.gaierror):
        return _name_silent_dns(host, error.seconds) if isinstance(error, LookupTimeout) else Cause(Code.DNS, host)
    name = errno.errorcode.get(error.errno or 0, "")
    if is_exhausted(error):
        return Cause(Code.CLIENT, name)
    if is_refusal(error):
        return Cause(Code.REFUSED)
    return Cause(Code.TIMEOUT if isinstance(error, TimeoutError) else Code.CONNECTION, name or type(error).__name__)


def classify_timeout(exc: BaseException, host: str, seconds: float) -> Cause:
    """Return the cause for a probe that timed out: DNS if it was still waiting for the host's address."""
    if is_lookup_timeout(exc):
        return _name_silent_dns(host, seconds)
    return Cause(Code.TIMEOUT, f"{seconds:g} s")


def _name_silent_dns(host: str, seconds: float) -> Cause:
    return Cause(Code.DNS, f"{host}, > {round(seconds, 2):g} s")


def summarize_exception(exc: BaseException) -> str:
    """Return an exception's class name, with its error code or the words that the code wrote."""
    name = type(exc).__name__
    if isinstance(exc, OSError) and not isinstance(exc, ssl.SSLError | socket.gaierror) and type(exc.errno) is int:
        return f"{name}: {errno.errorcode.get(exc.errno, '')}".removesuffix(": ")
    return describe_exception(exc)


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
