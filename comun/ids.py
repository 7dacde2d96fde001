"""Check ids: UUIDs that encode the request time to the microsecond, and the check's target.

The call center's checks have version 7. A named target's have version 8, with the same time layout and the target's key
in the last eight hexadecimal digits.
"""

import hashlib
import re
import uuid

from comun.errors import MalformedMessage
from comun.i18n.language import _

DEFAULT_KEY = ""  # the key of the call center
_RANDOM_MASK = (1 << 62) - 1
_SHAPE = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[78][0-3][0-9a-f]{2}-[89ab][0-9a-f]{3}-[0-9a-f]{12}").fullmatch


def new_id(now: int, random_bits: int) -> str:
    """Make an id from `now` (microseconds since the epoch) and 62 random bits.

    RFC 9562, section 5.7 with method 3 of section 6.2: the 12 bits after the milliseconds hold the
    microseconds (0 to 999), so ids sort by time and `requested_at` gives `now` back exactly.
    """
    milliseconds, microseconds = divmod(now, 1000)
    time_and_version = milliseconds << 16 | 0x7000 | microseconds
    variant_and_random = 0b10 << 62 | random_bits & _RANDOM_MASK
    text = f"{time_and_version:016x}{variant_and_random:016x}"
    return f"{text[:8]}-{text[8:12]}-{text[12:16]}-{text[16:20]}-{text[20:]}"


def target_key(name: str) -> str:
    """Return the key of a named target: 32 bits of BLAKE2b, as eight hexadecimal digits."""
    return hashlib.blake2b(name.encode(), digest_size=4).hexdigest()


def add_target_key(check_id: str, key: str) -> str:
    """Turn the result of `new_id` into the id of a named target's check. 30 random bits remain."""
    return f"{check_id[:14]}8{check_id[15:28]}{key}"


def get_key(check_id: str) -> str:
    """Return the key of a valid id's target; DEFAULT_KEY (empty) for the call center."""
    return DEFAULT_KEY if check_id[14] == "7" else check_id[28:]


def requested_at(check_id: object) -> int:
    """Return an id's timestamp, in microseconds since the epoch. Raises MalformedMessage for an invalid id."""
    if isinstance(check_id, str) and _SHAPE(check_id):
        time_and_version = int(check_id[:18].replace("-", ""), 16)
        milliseconds = time_and_version >> 16
        microseconds = time_and_version & 0xFFF
        if microseconds < 1000:
            return milliseconds * 1000 + microseconds
    raise MalformedMessage(_("no es un id de consulta (UUIDv7 o v8): {shown!r}", shown=str(check_id)[:64]))


def parse_id(text: object) -> str:
    """Return `text` if it is a valid check id. Raises MalformedMessage otherwise."""
    requested_at(text)
    return str(text)


def to_bytes(check_id: str) -> bytes:
    """Return the 16 bytes of an id; they sort by time as the text does."""
    return bytes.fromhex(check_id.replace("-", ""))


def from_bytes(raw: bytes) -> str:
    """Return the canonical text of 16 bytes."""
    return str(uuid.UUID(bytes=raw))
