"""Split process output into sanitised lines of bounded length, and format them as text or JSON."""

import json
import re
from collections.abc import Callable

from celery_accounting.secret_patterns import find_named_values
from comun.secrets import MASK, mask, mask_registered
from comun.text import escape_lines

LONGEST_LINE = 4_096  # bytes; longer lines are truncated
LONGEST_OBJECT = 131_072  # the limit for JSON logs, where a whole traceback is one line
LONGEST_VALUE = 50  # lines that are masked after a credential's opening bracket
_STRING = re.compile(r"""'(?:[^'\\]|\\.)*+'?|"(?:[^"\\]|\\.)*+"?""")


class LineSplitter:
    """Split a byte stream into lines, a whole chunk at a time for speed.

    The content is untrusted, so it is sanitised: it cannot set colours, move the cursor or forge a new line. The
    suite's processes mask their own logs; `is_foreign` output is searched for credentials here.
    """

    def __init__(self, longest: int = LONGEST_LINE, *, is_foreign: bool = False) -> None:
        self._mask = _OutputMasker().mask_lines if is_foreign else mask_registered
        self._max_length = longest
        self._too_long = re.compile(rb"^([^\n]{%d})([^\n]+)" % longest, re.MULTILINE)
        self._partial = b""  # the current incomplete line
        self._truncated = 0  # bytes truncated from that line

    def feed(self, chunk: bytes) -> bytes:
        first, newline, others = chunk.partition(b"\n")
        self._extend_partial(first)
        if not newline:
            return b""
        lines, newline, rest = others.rpartition(b"\n")
        whole = self._too_long.sub(_truncate, lines) + newline
        complete_lines = _clean(self._take_line() + b"\n" + whole, self._mask)
        self._extend_partial(rest)
        return complete_lines

    def end(self) -> bytes:
        """Return the text after the last newline as a final line."""
        return _clean(self._take_line() + b"\n", self._mask) if self._partial else b""

    def _extend_partial(self, part: bytes) -> None:
        room = self._max_length - len(self._partial)
        self._partial += part[:room]
        self._truncated += len(part[room:])

    def _take_line(self) -> bytes:
        line = self._partial + (_format_truncation(self._truncated) if self._truncated else b"")
        self._partial = b""
        self._truncated = 0
        return line


def prefix_lines(lines: bytes, prefix: bytes) -> bytes:
    return prefix + lines[:-1].replace(b"\n", b"\n" + prefix) + b"\n" if lines else b""


def to_json_lines(lines: bytes, component: str, now: str) -> bytes:
    """Convert complete lines to JSON objects. JSON lines pass through; any other line becomes a `message` field."""
    return b"".join(_to_json(line, component, now) for line in lines.splitlines() if line)


def format_json_line(component: str, message: str, now: str) -> bytes:
    return json.dumps({"time": now, "component": component, "message": message}, ensure_ascii=False).encode() + b"\n"


def _to_json(line: bytes, component: str, now: str) -> bytes:
    if line.startswith(b"{"):
        try:
            json.loads(line)
        except ValueError, RecursionError:
            pass
        else:
            return line + b"\n"
    return format_json_line(component, line.decode(), now)


# Fast path: nearly all lines have only these bytes (printable ASCII and UTF-8 Latin-1 letters) and need no cleaning.
_PLAIN = b"\n" + bytes(range(0x20, 0x7F)) + b"\xc3" + bytes(range(0x80, 0xC0))


class _OutputMasker:
    """Masks a service's output, in which a credential's list or object may continue on indented lines."""

    def __init__(self) -> None:
        self._depth = 0  # brackets that the value has left open
        self._indent = 0  # of the line that opened it
        self._lines_left = 0

    def mask_lines(self, text: str) -> str:
        """Mask line by line, so that an unclosed quote hides no other line. A registered secret may span several."""
        return "\n".join(line and self._mask_line(line) for line in mask_registered(text).split("\n"))

    def _mask_line(self, line: str) -> str:
        indent = len(line) - len(line.lstrip())
        if self._depth > 0 and self._lines_left and indent > self._indent:
            self._lines_left -= 1
            self._depth += _count_open_brackets(line)
            if self._depth <= 0:  # another value may start where this one ends
                self._note_open_value(line, indent)
            return line[:indent] + MASK
        self._depth = 0
        masked = mask(line)
        if masked.endswith(MASK):
            self._note_open_value(line, indent)
        return masked

    def _note_open_value(self, line: str, indent: int) -> None:
        start = next((start for start, end in find_named_values(line) if end == len(line)), len(line))
        if line.startswith(("[", "{", "("), start):
            self._depth = _count_open_brackets(line[start:])
            self._indent = indent
            self._lines_left = LONGEST_VALUE


def _count_open_brackets(text: str) -> int:
    code = _STRING.sub("", text)
    return sum(map(code.count, "[{(")) - sum(map(code.count, "]})"))


def _clean(lines: bytes, mask_text: Callable[[str], str]) -> bytes:
    text = mask_text(lines.decode(errors="backslashreplace"))
    return (escape_lines(text) if lines.translate(None, _PLAIN) else text).encode()


def _truncate(match: re.Match[bytes]) -> bytes:
    return match[1] + _format_truncation(len(match[2]))


def _format_truncation(dropped: int) -> bytes:
    return f"… (+{dropped} bytes)".encode()
