"""Split process output into sanitised lines of bounded length, and format them as text or JSON."""

import json
import re

from comun.text import clean_lines

LONGEST_LINE = 4_096  # bytes; longer lines are truncated
LONGEST_OBJECT = 131_072  # the limit for JSON logs, where a whole traceback is one line


class Lines:
    """Split a byte stream into lines, a whole chunk at a time for speed.

    The content is untrusted, so it is sanitised: it cannot set colours, move the cursor or forge a new line.
    """

    def __init__(self, longest: int = LONGEST_LINE) -> None:
        self._longest = longest
        self._too_long = re.compile(rb"^([^\n]{%d})([^\n]+)" % longest, re.MULTILINE)
        self._rest = b""  # the current incomplete line
        self._truncated = 0  # bytes truncated from that line

    def feed(self, chunk: bytes) -> bytes:
        first, newline, others = chunk.partition(b"\n")
        self._grow(first)
        if not newline:
            return b""
        lines, newline, rest = others.rpartition(b"\n")
        whole = self._too_long.sub(_cut, lines) + newline
        shown = _clean(self._line() + b"\n" + whole)
        self._grow(rest)
        return shown

    def end(self) -> bytes:
        """Return the text after the last newline as a final line."""
        return _clean(self._line() + b"\n") if self._rest else b""

    def _grow(self, part: bytes) -> None:
        room = self._longest - len(self._rest)
        self._rest += part[:room]
        self._truncated += len(part[room:])

    def _line(self) -> bytes:
        line = self._rest + (_truncation_mark(self._truncated) if self._truncated else b"")
        self._rest, self._truncated = b"", 0
        return line


def marked(lines: bytes, prefix: bytes) -> bytes:
    return prefix + lines[:-1].replace(b"\n", b"\n" + prefix) + b"\n" if lines else b""


def objects(lines: bytes, component: str, now: str) -> bytes:
    """Convert complete lines to JSON objects. JSON lines pass through; any other line becomes a `message` field."""
    return b"".join(_object(line, component, now) for line in lines.splitlines() if line)


def object_line(component: str, message: str, now: str) -> bytes:
    return json.dumps({"time": now, "component": component, "message": message}, ensure_ascii=False).encode() + b"\n"


def _object(line: bytes, component: str, now: str) -> bytes:
    if line.startswith(b"{"):
        try:
            json.loads(line)
        except (ValueError, RecursionError):
            pass
        else:
            return line + b"\n"
    return object_line(component, line.decode(), now)


# Fast path: nearly all lines have only these bytes (printable ASCII and UTF-8 Latin-1 letters) and need no cleaning.
_PLAIN = b"\n" + bytes(range(0x20, 0x7F)) + b"\xc3" + bytes(range(0x80, 0xC0))


def _clean(lines: bytes) -> bytes:
    text = lines.decode(errors="backslashreplace")
    return (clean_lines(text) if lines.translate(None, _PLAIN) else text).encode()


def _cut(found: re.Match[bytes]) -> bytes:
    return found[1] + _truncation_mark(len(found[2]))


def _truncation_mark(dropped: int) -> bytes:
    return f"… (+{dropped} bytes)".encode()
