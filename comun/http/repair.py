"""Rewrite a response that browsers accept into one that aiohttp's stricter parser accepts."""

import asyncio
import re
from collections.abc import Callable

HEAD_LIMIT = 256 << 10  # bytes of all headers together, as in Chromium
_HEAD_END = re.compile(rb"\r?\n\r?\n")
_STATUS_LINE = re.compile(rb"(?:HTTP/[\d.]+|ICY|ICE/1\.0) +(\d{3})\b", re.IGNORECASE)  # ICY: SHOUTcast radio
_FIELD = re.compile(rb"^([\w!#$%&'*+.^`|~-]+)[ \t]*:([^\r\n\0]*)", re.MULTILINE)
_FOLD = re.compile(rb"\r?\n[ \t]+")
_CHUNK_SIZE = re.compile(rb"([0-9A-Fa-f]{1,16})[ \t]*(?:;.*)?")
_LINE_LIMIT = 16_384  # bytes of a chunk's size line or of a trailer


class ResponseRepair:
    """Repairs the only response on a connection as it arrives. What browsers reject passes unchanged.

    It drops malformed header lines, a redundant Content-Length and whatever follows the body.
    """

    def __init__(self) -> None:
        self._buffer = bytearray()
        self._step: Callable[[], bytes | None] = self._read_head  # returns None if it needs more input
        self._remaining = 0  # bytes of the body or of the current chunk
        self._is_chunked = False

    def feed(self, data: bytes) -> bytes:
        """Take received bytes, and return those for the parser."""
        self._buffer += data
        output = []
        while self._buffer and (part := self._step()) is not None:
            output.append(part)
        return b"".join(output)

    def _read_head(self) -> bytes | None:
        self._buffer = self._buffer.lstrip()
        received = bytes(self._buffer)  # a match must outlive changes to the buffer
        status = _STATUS_LINE.match(received)
        end = _HEAD_END.search(received)
        if status is None or end is None:
            may_be_http = status or (self._buffer[:1] in b"HhIi" and b"\n" not in self._buffer)
            return None if may_be_http and len(self._buffer) <= HEAD_LIMIT else self._pass_through()
        fields = _FIELD.findall(_FOLD.sub(b" ", self._take(end.end())))
        lengths = set(_list_values(fields, b"content-length"))
        self._is_chunked = b"chunked" in _list_values(fields, b"transfer-encoding")
        fields = [field for field in fields if field[0].lower() not in (b"content-length", b"transfer-encoding")]
        if status[1].startswith(b"1") and status[1] != b"101":
            return b""  # an interim response
        if status[1] in (b"204", b"304"):
            self._step = self._discard
        elif self._is_chunked:
            fields.append((b"Transfer-Encoding", b"chunked"))
            self._step = self._read_chunk_size
        elif len(lengths) == 1 and (length := min(lengths)).isdigit() and len(length) < 19:
            fields.append((b"Content-Length", length))
            self._remaining = int(length)
            self._step = self._read_data
        else:
            fields += [(b"Content-Length", length) for length in lengths if len(lengths) > 1]  # a conflict
            self._step = self._pass_through
        return b"HTTP/1.1 %s \r\n%s\r\n" % (status[1], b"".join(b"%s:%s\r\n" % field for field in fields))

    def _read_data(self) -> bytes:
        data = self._take(self._remaining)
        self._remaining -= len(data)
        if not self._remaining:
            self._step = self._read_chunk_end if self._is_chunked else self._discard
        return data

    def _read_chunk_size(self) -> bytes | None:
        if (line := self._take_line()) is None:
            return None
        if size := _CHUNK_SIZE.fullmatch(line):
            self._remaining = int(size[1], 16)
            self._step = self._read_data if self._remaining else self._read_trailer
            return b"%x\r\n" % self._remaining
        self._step = self._pass_through
        return line + b"\r\n"

    def _read_chunk_end(self) -> bytes | None:
        if (line := self._take_line()) is None:
            return None
        self._step = self._read_chunk_size
        return line + b"\r\n"

    def _read_trailer(self) -> bytes | None:
        if (line := self._take_line()) is None:
            return None
        if line:
            return b""
        self._step = self._discard
        return b"\r\n"

    def _pass_through(self) -> bytes | None:
        self._step = self._pass_through
        return self._take(len(self._buffer))

    def _discard(self) -> bytes | None:
        self._buffer.clear()
        return None

    def _take(self, size: int) -> bytes:
        data = bytes(self._buffer[:size])
        del self._buffer[:size]  # copies nothing, which matters for a body of many small chunks
        return data

    def _take_line(self) -> bytes | None:
        size = self._buffer.find(b"\n") + 1 or (_LINE_LIMIT if len(self._buffer) > _LINE_LIMIT else 0)
        return self._take(size).rstrip(b"\r\n") if size else None


class ResetWatcher(asyncio.Protocol):
    """Stands between a transport and aiohttp's protocol, which takes a reset for the end of a body without framing."""

    def __init__(self, protocol: asyncio.Protocol) -> None:
        self._protocol = protocol
        self._has_eof = False
        self.reset: ConnectionResetError | None = None

    def data_received(self, data: bytes) -> None:
        self._protocol.data_received(data)

    def eof_received(self) -> bool | None:
        self._has_eof = True
        return self._protocol.eof_received()

    def connection_lost(self, exc: Exception | None) -> None:
        if isinstance(exc, ConnectionResetError) and not self._has_eof:
            self.reset = exc
        self._protocol.connection_lost(exc)

    def pause_writing(self) -> None:
        self._protocol.pause_writing()

    def resume_writing(self) -> None:
        self._protocol.resume_writing()


class RepairingProtocol(ResetWatcher):
    """Also repairs the response."""

    def __init__(self, protocol: asyncio.Protocol) -> None:
        super().__init__(protocol)
        self._repair = ResponseRepair()

    def data_received(self, data: bytes) -> None:
        if repaired := self._repair.feed(data):
            self._protocol.data_received(repaired)


def _list_values(fields: list[tuple[bytes, bytes]], name: bytes) -> list[bytes]:
    return [item.strip().lower() for key, value in fields if key.lower() == name for item in value.split(b",")]
