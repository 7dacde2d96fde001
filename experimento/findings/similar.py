"""Recognise error messages that differ only in addresses, ids or numbers."""

import re
from functools import lru_cache

_VARIABLE = re.compile(
    r"""
    \w+://[^\s'"]+              # a URL
    | [\w.+-]+@[\w.-]+          # an email address or a node name
    | (?<=host=['"])[^'"]+      # a host, as urllib3 quotes it
    | (?<![\w/])/[\w./~%+-]+    # a path
    | [\w.:-]*\d[\w.:-]*        # a number, an id, an IP address, or a host with its port
    | \b[0-9a-f]{8,}\b          # a hexadecimal id that happens to have no digit
    """,
    re.VERBOSE,
)
_TRUNCATED = 200  # the length at which journals cut a message
_COMPARED = 80  # characters of a truncated message's pattern: longer ids move the cut to the left


@lru_cache(maxsize=1024)
def pattern(error: str) -> str:
    """Return `Type: message` with each variable part of the message replaced by `#`."""
    kind, separator, text = error.partition(": ")
    masked = _VARIABLE.sub("#", text)
    return kind + separator + (masked[:_COMPARED] if len(error) >= _TRUNCATED else masked)
