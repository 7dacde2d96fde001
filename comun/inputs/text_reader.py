"""Read text in any common encoding and line ending, within size limits.

The first bytes show UTF-16 or UTF-32. In any other text, each line is decoded as UTF-8 if valid and otherwise as
Windows-1252, so a log that two programs append to stays readable. docs/inputs.md lists the formats and limits, and
decision 0001 says why no library guesses the encoding.
"""

import codecs
import io
import os
import re
import stat
import traceback
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import islice
from pathlib import Path
from typing import IO

from comun.errors import ConfigurationError
from comun.i18n.figures import count
from comun.i18n.language import _
from comun.text import clean

MIB = 1 << 20
GIB = 1 << 30
DOCUMENT_LIMIT = 4 * MIB  # bytes of a file that is read whole: an experiment file, a services file, a secret
LIST_LIMIT = 256 * MIB  # bytes of a list whose entries stay in memory: ids, replay times
ENTRY_LIMIT = 5_000_000  # lines of such a list
LINE_LIMIT = 16 * MIB  # bytes of one line; characters in UTF-16 and UTF-32

_BLOCK = 1 << 16
_SAMPLE = 256  # bytes examined to detect UTF-16 without a byte order mark
# The longer marks come first: that of UTF-16 is a prefix of that of UTF-32.
_MARKS = {codec: "\ufeff".encode(codec) for codec in ("utf-32-le", "utf-32-be", "utf-8", "utf-16-le", "utf-16-be")}
_APPENDED_UTF16 = re.compile(rb"[^\0]+\n(?:\xff\xfe)?[^\0]\0")  # PowerShell's `>>`, after a few lines of UTF-8
# Windows reads the five bytes that cp1252 leaves undefined as Latin-1; Python's codec refuses them.
_CP1252 = "".join(bytes([byte]).decode("cp1252", "ignore") or chr(byte) for byte in range(256))
END_OF_FILE = "\x1a"  # `copy` on Windows appends it
TYPOGRAPHIC_QUOTE = re.compile("[\u2018\u2019\u201a\u201c-\u201e\u00ab]")


class UnreadableText(ConfigurationError):
    """Raised when input is not text or exceeds a limit; the message names the input and the cause."""

    def __init__(self, name: object, cause: str) -> None:
        super().__init__(f"{clean(name)}: {cause}" if name else cause)
        self.cause = cause


class TooLarge(UnreadableText):
    """Raised when input exceeds its size limit or the available memory. Unlike damaged input, it may be valid."""


@contextmanager
def refuse_if_out_of_memory(name: object) -> Iterator[None]:
    """Turn a MemoryError into TooLarge, while the input `name` is read or parsed."""
    try:
        yield
    except MemoryError as exc:
        traceback.clear_frames(exc.__traceback__)  # frees what was parsed, since the message needs memory too
        raise TooLarge(name, _("no hay memoria suficiente para leerlo")) from None


def read_bounded(stream: IO[bytes], name: object, limit: int) -> bytes:
    """Return the rest of a stream. Raises TooLarge for more than `limit` bytes."""
    with refuse_if_out_of_memory(name), io.BytesIO() as content:
        content.writelines(_read_chunks(stream, name, limit))
        return content.getvalue()


def detect_encoding(head: bytes) -> tuple[str, int]:
    """Return the codec of a text that starts with `head`, and the length of its byte order mark.

    `utf-8` also stands for Windows-1252: see `decode_line`.
    """
    for codec, mark in _MARKS.items():
        if head.startswith(mark):
            return codec, len(mark)
    if 0 in (sample := head[:_SAMPLE]) and not _APPENDED_UTF16.match(sample):
        for high, low, codec in ((sample[1::2], sample[::2], "utf-16-le"), (sample[::2], sample[1::2], "utf-16-be")):
            if 2 * high.count(0) > len(high) and 8 * low.count(0) < len(low):
                return codec, 0
    return "utf-8", 0


def make_decoder(head: bytes, errors: str = "replace") -> codecs.IncrementalDecoder:
    """Return a decoder for the pieces of a text that starts with `head`. Its lines then go to `finish_lines`."""
    codec, _mark_length = detect_encoding(head)
    if codec == "utf-8":  # each line has its own encoding, so keep the bytes until it is complete
        return codecs.getincrementaldecoder("ascii")("surrogateescape")
    return codecs.getincrementaldecoder(codec)(errors)


def finish_lines(lines: str) -> str:
    """Return the text of lines from `make_decoder`, without the byte order marks of a file or of joined files."""
    if lines.isascii():
        return lines
    data = lines.encode(errors="surrogateescape").removeprefix(codecs.BOM_UTF8).replace(b"\n" + codecs.BOM_UTF8, b"\n")
    try:
        return data.decode()
    except UnicodeDecodeError:
        return "\n".join(map(decode_line, data.split(b"\n")))


def decode_line(line: bytes) -> str:
    """Decode bytes as UTF-8 or, failing that, as Windows-1252. Never raises."""
    try:
        return line.decode()
    except UnicodeDecodeError:
        return codecs.charmap_decode(line, "strict", _CP1252)[0]


def read_text(path: Path | str, limit: int = DOCUMENT_LIMIT) -> str:
    r"""Return a file's text, with `\n` for every line ending. Follows links and reads pipes.

    Raises OSError, and UnreadableText for a binary file or one of more than `limit` bytes.
    """
    with refuse_if_out_of_memory(path), Path(path).open("rb") as stream:
        return "".join(_read_line_blocks(stream, path, limit))


def stream_lines(
    stream: IO[bytes], name: object, limit: int | None = LIST_LIMIT, *, allow_nul: bool = False
) -> Iterator[str]:
    """Yield the lines of a binary stream without their endings, blank ones included, in constant memory.

    Raises UnreadableText for binary data, a line over LINE_LIMIT, or more than `limit` bytes (None: any size).
    `allow_nul` is for logs, in which a crash or a rotation in place leaves null bytes.
    """
    for block in _read_line_blocks(stream, name, limit, allow_nul=allow_nul):
        yield from block.removesuffix("\n").split("\n")


def list_lines(stream: IO[bytes], name: object) -> list[str]:
    """Return all lines of a list. Raises UnreadableText as `stream_lines` does, and for more than ENTRY_LIMIT lines."""
    with refuse_if_out_of_memory(name):
        lines = list(islice(stream_lines(stream, name), ENTRY_LIMIT + 1))
    if len(lines) > ENTRY_LIMIT:
        raise TooLarge(name, _("supera el límite de {n} líneas", n=count(ENTRY_LIMIT)))
    return lines


def _read_line_blocks(stream: IO[bytes], name: object, limit: int | None, *, allow_nul: bool = False) -> Iterator[str]:
    """Yield the text in runs of whole lines; only the last run may lack its line ending."""
    pending: list[str] = []  # pieces of the line that has not ended yet
    length = 0  # that line's length so far
    number = 1  # its line number
    for text in _decode_chunks(stream, name, limit):
        if not allow_nul and (nul := text.find("\0")) >= 0:
            cause = _("no es texto: la línea {line} contiene un byte nulo", line=number + text.count("\n", 0, nul))
            raise UnreadableText(name, cause + _("; si es UTF-16, entero o en parte, guárdelo como UTF-8"))
        if length + len(text.partition("\n")[0]) > LINE_LIMIT:
            cause = _("la línea {line} supera el límite de {size}", line=number, size=_format_size(LINE_LIMIT))
            raise TooLarge(name, cause)
        whole, ending, rest = text.rpartition("\n")
        if ending:
            yield finish_lines("".join([*pending, whole, ending]))
            pending = []
            length = 0
            number += text.count("\n")
        pending.append(rest)
        length += len(rest)
    if last := finish_lines("".join(pending).removesuffix(END_OF_FILE)):
        yield last


def _decode_chunks(stream: IO[bytes], name: object, limit: int | None) -> Iterator[str]:
    """Yield the text in pieces of any length, as `make_decoder` gives it."""
    chunks = _read_chunks(stream, name, limit)
    head = b""
    while len(head) < _SAMPLE and (chunk := next(chunks, b"")):
        head += chunk
    codec, mark = detect_encoding(head)
    decoder = io.IncrementalNewlineDecoder(make_decoder(head, "strict"), translate=True)
    try:
        yield decoder.decode(head[mark:])
        for chunk in chunks:
            yield decoder.decode(chunk)
        yield decoder.decode(b"", final=True)
    except UnicodeDecodeError as exc:
        cause = _("empieza como {encoding}, pero está cortado o mezcla codificaciones", encoding=codec[:6].upper())
        raise UnreadableText(name, cause) from exc


def _read_chunks(stream: IO[bytes], name: object, limit: int | None) -> Iterator[bytes]:
    """Yield the bytes. A regular file over the limit is refused before it is read, a pipe when it passes the limit."""
    known_size = total = 0
    with suppress(OSError, AttributeError):  # not backed by a file
        status = os.fstat(stream.fileno())
        known_size = status.st_size - stream.tell() if stat.S_ISREG(status.st_mode) else 0
    while chunk := stream.read(_BLOCK):
        total += len(chunk)
        if limit is not None and max(known_size, total) > limit:
            raise TooLarge(name, _("supera el límite de {size}", size=_format_size(limit)))
        yield chunk


def _format_size(limit: int) -> str:
    if limit % GIB == 0:
        return f"{limit // GIB} GiB"
    return f"{limit // MIB} MiB" if limit % MIB == 0 else f"{limit} B"


def describe_quote(quote: str) -> str:
    """Return the message for a quotation mark that a word processor put in the place of a straight one."""
    return _("lleva comillas tipográficas ({quote}), que no agrupan nada; cámbielas por comillas rectas", quote=quote)
