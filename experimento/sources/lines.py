"""Split a growing byte stream into timed lines, and match them within a time limit."""

import codecs
import re
import time
from typing import cast

from comun.errors import ConfigurationError
from comun.http.conditions import compile_with_timeout
from comun.i18n.figures import count
from comun.i18n.language import _
from comun.inputs.tables import INVISIBLE
from comun.inputs.text_reader import END_OF_FILE, LINE_LIMIT, finish_lines, make_decoder
from experimento.sources import Entry

PATTERN_TIMEOUT = 1.0  # seconds of CPU for one line
_SLOW_SEARCH = 0.05  # seconds; a pattern is also refused once such searches have taken `_SLOW_TOTAL` and half the time
_SLOW_TOTAL = 5.0
_LONG_LINE = 1_000  # characters from which a search lets other threads run; switching costs more than a short one
_MARK_LENGTH = 4  # bytes of the longest byte order mark


class SlowPattern(ConfigurationError):
    """Raised when a regular expression takes too long for one line."""


class LinePattern:
    """A regular expression of the experiment file."""

    def __init__(self, key: str, pattern: str) -> None:
        """`key` names it in the error, as in `[monitor] down`."""
        self._key = key
        self._pattern = compile_with_timeout(re.compile(pattern))
        self.groups: int = self._pattern.groups
        self.has_id = "id" in self._pattern.groupindex
        self._created = time.perf_counter()
        self._slow_time = 0.0

    def search(self, line: str) -> re.Match[str] | None:
        """Search a line without its colours, unless the pattern needs them. Raises SlowPattern."""
        return ("\x1b" in line and self._search(strip_colours(line))) or self._search(line)

    def _search(self, line: str) -> re.Match[str] | None:
        started = time.perf_counter()
        try:
            match = self._pattern.search(line, concurrent=len(line) > _LONG_LINE, timeout=PATTERN_TIMEOUT)
        except TimeoutError:
            raise self._make_error(line) from None
        if (seconds := time.perf_counter() - started) > _SLOW_SEARCH:
            self._slow_time += seconds
            if self._slow_time > max(_SLOW_TOTAL, (started - self._created) / 2):
                raise self._make_error(line)
        return cast("re.Match[str] | None", match)

    def _make_error(self, line: str) -> SlowPattern:
        message = _(
            "{key}: la expresión «{pattern}» es demasiado lenta para una línea de {n} caracteres. Empiécela con ^, "
            "con un texto fijo o con \\b, y no anide repeticiones",
            key=self._key,
            pattern=self._pattern.pattern,
            n=count(len(line)),
        )
        return SlowPattern(message)


def strip_colours(line: str) -> str:
    """Return a line without terminal colours and zero-width marks."""
    return INVISIBLE.sub("", line)


class LineSplitter:
    """Splits a stream in any encoding of `text_reader`. Blank lines are dropped, and long ones cut at LINE_LIMIT."""

    def __init__(self, head: bytes = b"") -> None:
        """`head` is the start of the stream, if the first bytes that are fed come from its middle."""
        self.unfinished: Entry | None = None  # the last line, if it has no ending yet
        self._head = head
        self._unfed = b""
        self._rest = ""  # that line, before `finish_lines`
        self._decoder: codecs.IncrementalDecoder | None = None

    def feed(self, data: bytes, earliest: int, latest: int) -> list[Entry]:
        """Return the lines that `data` completes. It was written between the two times."""
        waiting = self.unfinished
        texts, unfinished = self.split(data)
        entries = [Entry(text, earliest, latest) for text in texts]
        # A program that writes "\n" + text ends each line with the next one. The line is as old as its text.
        if waiting and entries and entries[0].text == waiting.text:
            entries[0] = waiting
        if not unfinished:
            self.unfinished = None
        elif entries or not waiting or waiting.text != unfinished:
            self.unfinished = Entry(unfinished, earliest, latest)
        return entries

    def split(self, data: bytes, *, is_last: bool = False) -> tuple[list[str], str]:
        """Return the lines that `data` completes, and the unfinished one or ""."""
        if not data and self.unfinished:
            return [], self.unfinished.text
        if self._decoder is None:
            self._unfed += data
            may_be_mark = len(self._head + self._unfed) < _MARK_LENGTH and not self._unfed.endswith(b"\n")
            if not self._unfed or (may_be_mark and data and not is_last):
                return [], ""
            self._decoder = make_decoder(self._head or self._unfed)
            data, self._unfed = self._unfed, b""
        text = (self._rest + self._decoder.decode(data)).replace("\r", "\n")
        whole, _ending, rest = text.rpartition("\n")
        self._rest = rest.lstrip("\0")[:LINE_LIMIT]
        lines = [line for line in _finish(whole).split("\n") if line and not line.isspace()]
        unfinished = _finish(self._rest).removesuffix(END_OF_FILE)
        return lines, "" if unfinished.isspace() else unfinished


def _finish(lines: str) -> str:
    """Emptying a file under its writer leaves null bytes, and so does PowerShell's `>>`."""
    return finish_lines(lines).replace("\0", "").replace("\ufeff", "")
