"""Decompress an HTTP response body and convert its charset."""

import codecs
import re
import zlib
from contextlib import suppress

BODY_LIMIT = 4 << 20  # bytes, as received and after decompression
_MOST_CODINGS = 4
_MOST_MEMBERS = 1_000  # concatenated gzip streams
_CHARSET = re.compile(r"""charset\s*=\s*["']?([\w.:-]{1,40})""", re.IGNORECASE | re.ASCII)
_BOMS = (
    (codecs.BOM_UTF8, "utf-8-sig"),
    (codecs.BOM_UTF32_LE, "utf-32"),  # before UTF-16, whose BOM is a prefix of this one
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)
_NO_CHARSETS = ("idna", "punycode", "raw-unicode-escape", "unicode-escape")  # Python-specific codecs


class UnsupportedCoding(ValueError):
    """Raised when a body has a content coding that browsers decode and this client does not."""


class CorruptBody(ValueError):
    """Raised when a body is not in the content coding that its header names."""


def decompress(body: bytes, content_encoding: str) -> bytes:
    """Undo the codings of a Content-Encoding header. The result is cut soon after BODY_LIMIT bytes.

    Like browsers, this ignores unknown names (`none`, `utf-8`). Raises UnsupportedCoding or CorruptBody.
    """
    codings = content_encoding.lower().replace(",", " ").split()
    if len(codings) > _MOST_CODINGS:
        raise UnsupportedCoding(f"{codings[0]}, …")
    for coding in reversed(codings):
        if not body:
            break
        if coding in ("gzip", "x-gzip", "deflate"):
            body = _inflate(body, coding)
        elif coding == "br":
            body = _unbrotli(body)
        elif coding in ("zstd", "dcb", "dcz"):
            raise UnsupportedCoding(coding)
        if len(body) > BODY_LIMIT:
            break
    return body


def _inflate(body: bytes, coding: str) -> bytes:
    # Many servers send `deflate` without its zlib header (RFC 9110, section 8.4.1.2).
    is_raw = coding == "deflate" and (body[0] & 0x0F != zlib.DEFLATED or int.from_bytes(body[:2]) % 31)
    output = bytearray()
    for _member in range(_MOST_MEMBERS):
        stream = zlib.decompressobj(-zlib.MAX_WBITS if is_raw else 32 + zlib.MAX_WBITS)
        try:
            output += stream.decompress(body, BODY_LIMIT + 1 - len(output))
        except zlib.error as exc:
            raise CorruptBody(coding) from exc
        body = stream.unused_data
        if len(output) > BODY_LIMIT or not body.startswith(b"\x1f\x8b"):
            return bytes(output)
    raise UnsupportedCoding(coding)


def _unbrotli(body: bytes) -> bytes:
    try:
        import brotli  # type: ignore[import-untyped]  # noqa: PLC0415 few services send Brotli unrequested
    except ImportError:
        raise UnsupportedCoding("br") from None
    try:
        return bytes(brotli.Decompressor().process(body, output_buffer_limit=BODY_LIMIT + 1))
    except brotli.error as exc:
        raise CorruptBody("br") from exc


def to_utf8(body: bytes, content_type: str) -> bytes:
    """Convert a body to UTF-8 using its byte order mark or declared charset. Without either it is unchanged.

    Valid UTF-8 takes precedence over the declared charset, which is often just a server default.
    """
    charset = next((name for mark, name in _BOMS if body.startswith(mark)), None)
    if charset is None:
        declared = _CHARSET.search(content_type)
        if declared is None or (b"\0" not in body and b"\x1b" not in body and _is_utf8(body)):
            return body
        charset = declared[1]
    with suppress(LookupError, UnicodeError):
        name = codecs.lookup(charset).name
        if name not in _NO_CHARSETS:
            return body.decode("cp1252" if name in ("ascii", "iso8859-1") else name, "replace").encode()  # as WHATWG
    return body


def _is_utf8(body: bytes) -> bool:
    try:
        body.decode()
    except UnicodeDecodeError:
        return False
    return True
