"""Detect a log manager text file that an editor saved in another encoding or line ending, and convert it back.

The ledger counts bytes of UTF-8 with LF endings. Converting a re-saved file to that form restores those bytes, so the
log manager and `verify` apply their usual rules to the result (decision 0018).
"""

import codecs
import re
from collections.abc import Iterator
from io import SEEK_END, BytesIO
from itertools import islice
from typing import BinaryIO, cast

from comun.inputs.text_reader import MIB, detect_encoding, finish_lines, make_decoder, stream_lines
from comun.ledger_format import Committed, ends_a_line, has_check_lines

CONVERSION_LIMIT = 256 * MIB  # largest file converted; a longer conversion could trigger a restart
_SAMPLE = MIB  # bytes examined at either end: an editor converts the whole file
_HEAD = 256
_LINES_AT_ONCE = 16  # few, since a line may have 16 MiB
# Windows-1252 as `surrogateescape` decodes it. A lone C2, C3 or continuation byte may also be UTF-8 that was cut.
_CP1252_LETTER = re.compile("[\udcc0\udcc1\udcc4-\udcff]")
_NOT_UTF8 = re.compile("[\udc80-\udcff]")


def is_resaved(file: BinaryIO, mark: Committed | None) -> bool:
    """Tell whether the file has a byte order mark, another encoding or other line endings.

    While `mark` fits the file, foreign text before and after the committed lines is not examined.
    """
    start = 0
    end = file.seek(0, SEEK_END)
    if mark is not None and ends_a_line(file, mark.base):
        start = mark.base
        end = mark.length if ends_a_line(file, mark.length) else end
    codec, bom = detect_encoding(_read(file, 0, _HEAD))
    samples = _read_samples(file, start, end)
    is_binary = any(b"\0" in sample for sample in samples)
    if codec != "utf-8":
        return start == 0 or is_binary
    if bom and start == 0:
        return True
    if is_binary:
        return False
    if any(b"\r" in sample or _is_cp1252(sample) for sample in samples):
        return True
    # The lines of checks are ASCII: Windows-1252 only shows in other components' lines, which may be anywhere.
    has_moved = mark is not None and end != mark.length and end <= CONVERSION_LIMIT
    return has_moved and any(_is_cp1252(_read(file, offset, _SAMPLE)) for offset in range(start, end, _SAMPLE - _HEAD))


def convert_to_utf8(file: BinaryIO, name: object, size: int) -> Iterator[bytes]:
    """Yield the first `size` bytes as UTF-8 with LF endings, without final blank lines.

    Raises UnreadableText and OSError.
    """
    file.seek(0)
    lines = stream_lines(cast("BinaryIO", _Head(file, size)), name, None, allow_nul=True)
    blank = 0  # lines held back until text follows them
    while batch := list(islice(lines, _LINES_AT_ONCE)):
        block = "\n".join(batch)
        if text := block.rstrip("\n"):
            yield b"\n" * blank + f"{text}\n".encode()
        blank = len(block) - len(text) if text else blank + len(batch)


def has_checks(file: BinaryIO, name: str) -> bool:
    """Tell whether a check's line is near either end of the file, in any encoding and with any line ending."""
    if has_check_lines(file, name):
        return True
    head = _read(file, 0, _HEAD)
    for sample in _read_samples(file, 0, file.seek(0, SEEK_END)):
        lines = finish_lines(make_decoder(head).decode(sample)).encode().splitlines()
        if has_check_lines(BytesIO(b"\n".join(lines)), name):
            return True
    return False


def relocate_mark(file: BinaryIO, mark: Committed) -> Committed:
    """Return `mark` with the offsets of the committed lines after the foreign text before them changed its length."""
    if ends_a_line(file, mark.base):
        return mark
    size = file.seek(0, SEEK_END)
    tail = _read(file, max(size - _HEAD, 0), _HEAD)
    end = size - len(tail) + len(tail.rstrip(b"\n")) + 1
    base = end - (mark.length - mark.base)
    return mark._replace(base=base, length=end) if base >= 0 and ends_a_line(file, base) else mark


def is_blank(tail: bytes) -> bool:
    """Tell whether `tail` has only line endings, such as the final newline that an editor adds."""
    return not tail.strip(b"\r\n")


def _is_cp1252(sample: bytes) -> bool:
    if sample.isascii():
        return False
    text = codecs.getincrementaldecoder("utf-8")("surrogateescape").decode(sample)
    if _CP1252_LETTER.search(text):
        return True
    # Only signs such as ¿ or €; the sample itself may start within a character.
    return b"\xc2" not in sample and b"\xc3" not in sample and _NOT_UTF8.search(text, 3) is not None


def _read_samples(file: BinaryIO, start: int, end: int) -> list[bytes]:
    last = start + max(end - start - _SAMPLE, 0) // 4 * 4  # aligned for UTF-16 and UTF-32
    return [_read(file, offset, min(end - offset, _SAMPLE + 4)) for offset in {start, last}]


def _read(file: BinaryIO, offset: int, size: int) -> bytes:
    file.seek(offset)
    return file.read(max(size, 0))


class _Head:
    """A stream of a file's first bytes; the log manager may be appending to the file."""

    def __init__(self, file: BinaryIO, size: int) -> None:
        self._file = file
        self._left = size

    def read(self, size: int) -> bytes:
        data = self._file.read(min(size, self._left))
        self._left -= len(data)
        return data
