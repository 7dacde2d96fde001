"""Track the arrival of an HTTP response body, decompress it and convert its charset."""

import codecs
import re
import struct
import zlib
from collections.abc import Mapping
from contextlib import suppress

from comun.inputs.text_reader import detect_encoding

BODY_LIMIT = 4 << 20  # bytes, as received and after decompression
SHORT_BODY = 65_536  # bytes that any working service delivers at once
_USUAL_PAUSE = 1.0  # seconds without data that a lost packet can explain
_LIVE_TYPES = ("text/event-stream", "multipart/x-mixed-replace", "audio/", "video/", "application/ogg")
_MAX_CODINGS = 4
_MAX_MEMBERS = 1_000  # concatenated gzip streams
_CHARSET = re.compile(r"""charset\s*=\s*["']?([\w.:-]{1,40})""", re.IGNORECASE | re.ASCII)
_NO_CHARSETS = ("idna", "punycode", "raw-unicode-escape", "unicode-escape")  # Python-specific codecs
_MARKUP_CHARSET = re.compile(
    rb"""<!--.*?(?:-->|\Z)|<(?:meta\s[^<>]{0,200}?charset|\?xml\s[^<>]{0,200}?encoding)\s*=\s*["']?\s*([\w.:-]{1,40})""",
    re.IGNORECASE | re.DOTALL,
)
_HEAD_SIZE = 65_536  # bytes searched for a <meta>; browsers also honour one beyond the standard's first 1,024
# Browsers read these labels as a superset, or know them where Python does not (WHATWG Encoding, section 4.2).
_BROWSER_CODECS = {
    **dict.fromkeys(("ascii", "iso8859-1", "x-cp1252"), "cp1252"),
    **dict.fromkeys(("gb2312", "gbk", "x-gbk"), "gb18030"),
    **dict.fromkeys(("shift_jis", "x-sjis", "windows-31j"), "cp932"),
    **dict.fromkeys(("euc_kr", "windows-949"), "cp949"),
    **dict.fromkeys(("tis-620", "iso8859-11", "windows-874"), "cp874"),
    "iso8859-9": "cp1254",
    "iso-8859-8-i": "iso8859-8",
    "big5": "big5hkscs",
}


class UnsupportedCoding(ValueError):
    """Raised when a body has a content coding that browsers decode and this client does not."""


class CorruptBody(ValueError):
    """Raised when a body is not in the content coding that its header names."""


class BodyProgress:
    """How much of a body has arrived, and when. Times are monotonic seconds."""

    def __init__(self) -> None:
        self.size = 0
        self._first_at = 0.0
        self._latest_at = 0.0
        self._longest_pause = 0.0

    def record(self, size: int, now: float) -> None:
        if self.size:
            self._longest_pause = max(self._longest_pause, now - self._latest_at)
        else:
            self._first_at = now
        self._latest_at = now
        self.size += size

    def is_arriving(self, now: float) -> bool:
        """Return whether the current pause is a usual one for this body, and shorter than its transfer so far."""
        pause = now - self._latest_at
        usual_pause = max(_USUAL_PAUSE, 2 * self._longest_pause)
        return pause < min(usual_pause, self._latest_at - self._first_at)


def is_live_stream(headers: Mapping[str, str]) -> bool:
    """Return whether a response declares a body without an end. A video with a length or to save is a download."""
    if "icy-name" in headers:  # a radio declares a huge length
        return True
    if "Content-Length" in headers or headers.get("Content-Disposition", "").lower().startswith("attachment"):
        return False
    return headers.get("Content-Type", "").lower().startswith(_LIVE_TYPES)


def decompress(body: bytes, content_encoding: str, *, is_partial: bool = False) -> bytes:
    """Undo the codings of a Content-Encoding header. The result is cut soon after BODY_LIMIT bytes.

    Like browsers, this ignores unknown names (`none`, `utf-8`). Raises UnsupportedCoding or CorruptBody; the
    latter also for compressed data that ends early, unless the body `is_partial`.
    """
    codings = content_encoding.lower().replace(",", " ").split()
    if len(codings) > _MAX_CODINGS:
        raise UnsupportedCoding(f"{codings[0]}, …")
    for coding in reversed(codings):
        if not body:
            break
        if coding in ("gzip", "x-gzip", "deflate"):
            body = _inflate(body, coding, is_partial)
        elif coding == "br":
            body = _decompress_brotli(body, is_partial)
        elif coding in ("zstd", "dcb", "dcz"):
            raise UnsupportedCoding(coding)
        if len(body) > BODY_LIMIT:
            break
    return body


def _inflate(body: bytes, coding: str, is_partial: bool) -> bytes:
    # Many servers send `deflate` without its zlib header (RFC 9110, section 8.4.1.2).
    is_raw = coding == "deflate" and (body[0] & 0x0F != zlib.DEFLATED or int.from_bytes(body[:2]) % 31)
    output = bytearray()
    for _member in range(_MAX_MEMBERS):
        stream = zlib.decompressobj(-zlib.MAX_WBITS if is_raw else 32 + zlib.MAX_WBITS)
        try:
            output += (member := stream.decompress(body, BODY_LIMIT + 1 - len(output)))
        except zlib.error as exc:
            raise CorruptBody(coding) from exc
        if not (stream.eof or is_partial or len(output) > BODY_LIMIT or _lacks_only_trailer(stream, body, member)):
            raise CorruptBody(coding)
        body = stream.unused_data
        if len(output) > BODY_LIMIT or not body.startswith(b"\x1f\x8b"):
            return bytes(output)
    raise UnsupportedCoding(coding)


def _lacks_only_trailer(stream: zlib._Decompress, body: bytes, output: bytes) -> bool:
    """Return whether an unfinished stream has all its data. Some servers flush it, or omit the checksum."""
    for trailer in (struct.pack("<II", zlib.crc32(output), len(output)), struct.pack(">I", zlib.adler32(output))):
        for start in range(len(trailer)):
            with suppress(zlib.error):
                if not (copy := stream.copy()).decompress(trailer[start:]) and copy.eof:
                    return True
    return body.endswith(b"\0\0\xff\xff")  # Z_SYNC_FLUSH


def _decompress_brotli(body: bytes, is_partial: bool) -> bytes:
    try:
        import brotli  # type: ignore[import-untyped]  # noqa: PLC0415 few services send Brotli unrequested
    except ImportError:
        raise UnsupportedCoding("br") from None
    stream = brotli.Decompressor()
    try:
        output = bytes(stream.process(body, output_buffer_limit=BODY_LIMIT + 1))
    except brotli.error as exc:
        raise CorruptBody("br") from exc
    if not (stream.is_finished() or is_partial or len(output) > BODY_LIMIT):
        raise CorruptBody("br")
    return output


def to_utf8(body: bytes, content_type: str, *, is_partial: bool = False) -> bytes:
    """Convert a body to UTF-8 using its byte order mark, the header's charset or the one that its markup declares.

    Valid UTF-8 takes precedence over a declared charset, which is often just a server default. A body that
    `is_partial` may end within a character.
    """
    if b"\0" not in body and b"\x1b" not in body and _is_utf8(body, is_partial):
        return body.removeprefix(codecs.BOM_UTF8)
    marked_codec, mark_length = detect_encoding(body)
    if mark_length:
        return body[mark_length:].decode(marked_codec, "replace").encode()
    declared = _CHARSET.search(content_type)
    codec = (_find_codec(declared[1]) if declared else None) or _sniff_codec(body, content_type.lower())
    with suppress(LookupError, UnicodeError):
        return body.decode(codec, "replace").encode() if codec else body
    return body


def _sniff_codec(body: bytes, content_type: str) -> str | None:
    """Return the codec that HTML or XML declares, or the browsers' default for text that has no UTF-8 in it."""
    if not content_type or "html" in content_type or "xml" in content_type:
        for label in _MARKUP_CHARSET.findall(body, 0, _HEAD_SIZE):
            if codec := _find_codec(label.decode()):
                return None if codec.startswith(("utf-16", "utf-32")) else codec  # the label was read as ASCII
    is_text = content_type.startswith("text/") or (not content_type and body.lstrip().startswith(b"<"))
    return "cp1252" if is_text and body.decode(errors="ignore").isascii() else None


def _find_codec(label: str) -> str | None:
    try:
        name = codecs.lookup(label).name
    except LookupError:
        return _BROWSER_CODECS.get(label.lower())
    return None if name in _NO_CHARSETS else _BROWSER_CODECS.get(name, name)


def _is_utf8(body: bytes, is_partial: bool) -> bool:
    try:
        codecs.utf_8_decode(body, "strict", not is_partial)
    except UnicodeDecodeError:
        return False
    return True
