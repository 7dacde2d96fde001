"""Log formatting: escape untrusted values to prevent log injection, and write JSON lines."""

import json
import logging
import re
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any

from comun.secrets import mask
from comun.text import SHOWN, clean, clean_lines

NEXT_LINE = "\n    "  # indent continuation lines, so that they cannot pass for new records
LONGEST_TRACE = 16_384  # characters kept from the end of a traceback, where the error is
_STYLED_LINE = re.compile(r"^(?:\x1b\[\d+m)+(.*)\x1b\[0m$", re.MULTILINE)


class CleanMessage(str):
    """A log message without arguments, whose outside text has been through `clean_lines` already."""

    __slots__ = ()


class CleanRecord(logging.LogRecord):
    """A log record that escapes and truncates its arguments. The format string is trusted."""

    @property
    def exc_text(self) -> str | None:
        """The escaped traceback; it may quote untrusted input."""
        return self._exc_text

    @exc_text.setter
    def exc_text(self, text: str | None) -> None:
        if text and len(text) > LONGEST_TRACE:
            text = f"(+{len(text) - LONGEST_TRACE})…{mask(text[-2 * LONGEST_TRACE :])[-LONGEST_TRACE:]}"
        self._exc_text = text and clean_lines(text).replace("\n", NEXT_LINE)

    def getMessage(self) -> str:
        """Return the escaped message, with continuation lines indented."""
        message = str(self.msg)
        args = self.args
        # Werkzeug colours whole lines. It escapes the control characters of a request line before it does so.
        if self.name == "werkzeug" and isinstance(args, tuple):
            message = _remove_style(message)
            args = tuple(_remove_style(arg) if isinstance(arg, str) else arg for arg in args)
        if args:
            message %= _escape_args(args)
        is_clean = isinstance(self.msg, CleanMessage) and not self.args
        return (message if is_clean else clean_lines(message)).replace("\n", NEXT_LINE)


class JsonLines(logging.Formatter):
    """Format each record as a one-line JSON object."""

    def __init__(self, component: str) -> None:
        """`component` is the id of the role that writes the log."""
        super().__init__()
        self._component = component

    def format(self, record: logging.LogRecord) -> str:
        """Return JSON with the time (UTC), component, level, logger, message and any exception."""
        fields = {
            "time": format_iso(record.created),
            "component": self._component,
            "level": record.levelname,
            "logger": record.name,
            "message": record.getMessage(),
        }
        if record.exc_info:
            fields["exception"] = clean_lines(self.formatException(record.exc_info))[-LONGEST_TRACE:]
        return json.dumps(fields, ensure_ascii=False)


def format_iso(seconds: float) -> str:
    """Format epoch seconds as ISO 8601 in UTC, with microseconds."""
    return datetime.fromtimestamp(seconds, UTC).isoformat(timespec="microseconds").replace("+00:00", "Z")


def configure_log_format(log_format: str, component: str) -> None:
    """Switch this process's logging to JSON lines on stderr if `log_format` is `json`."""
    if log_format != "json":
        return
    handler = logging.StreamHandler()
    handler.setFormatter(JsonLines(component))
    logging.getLogger().handlers = [handler]


class _Escaped:
    """Wrap a log argument so that both `%s` and `%r` escape it."""

    def __init__(self, value: object) -> None:
        self._value = value

    def __str__(self) -> str:
        return clean(self._value)

    def __repr__(self) -> str:
        # Truncate first, since the repr of 100 MB can take 400 MB, but not so soon that a secret is cut in two.
        return clean(repr(self._value[: 4 * SHOWN] if isinstance(self._value, str | bytes) else self._value))


def install_record_factory() -> None:
    """Install `CleanRecord` as this process's log record factory."""
    logging.setLogRecordFactory(CleanRecord)


def _remove_style(text: str) -> str:
    return _STYLED_LINE.sub(r"\1", text)


def _escape_args(args: tuple[Any, ...] | Mapping[str, Any]) -> Any:
    if isinstance(args, Mapping):  # Celery's task logs use named arguments
        return {name: _escape_arg(value) for name, value in args.items()}
    return tuple(_escape_arg(value) for value in args)


def _escape_arg(value: Any) -> Any:
    return value if isinstance(value, int | float) or value is None else _Escaped(value)
