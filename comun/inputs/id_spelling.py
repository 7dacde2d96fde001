"""Compare ids: all spellings of a UUID are equal, and any other id must match exactly."""

import re
import uuid
from collections.abc import Callable, Collection, Iterable, Iterator
from itertools import chain, filterfalse

_DIGITS = r"([0-9a-f]{8})-?([0-9a-f]{4})-?([0-9a-f]{4})-?([0-9a-f]{4})-?([0-9a-f]{12})"
_FLAGS = re.IGNORECASE | re.ASCII
# `0x…`, `\x…` and `X'…'` are how mysql, psql and sqlite3 print 16 bytes.
_UUID = re.compile(rf"(urn:uuid:|0x|\\x|x'|[{{(])?{_DIGITS}(['}})])?", _FLAGS).fullmatch
_CLOSING = {"{": "}", "(": ")", "x'": "'", "X'": "'"}
_UUID_BYTES = 16
_TAIL = 12  # digits after a UUID's last hyphen

find_uuid = re.compile(_DIGITS, _FLAGS).search
"""Find a UUID anywhere in a text."""

is_canonical = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}").fullmatch
"""Match a UUID in its canonical spelling."""

Form = Callable[[str], str]
TEXT_FORMS: tuple[Form, ...] = (
    str,
    str.upper,
    lambda text: text.replace("-", ""),
    lambda text: text.replace("-", "").upper(),
    lambda text: f"{{{text}}}",
    lambda text: f"{{{text.upper()}}}",
    lambda text: f"urn:uuid:{text}",
)
"""The ways in which applications store a UUID as text; each takes the canonical spelling."""


def as_uuid(name: str) -> str | None:
    """Return a UUID in its canonical spelling, lower case with hyphens; None for any other id."""
    if is_canonical(name):
        return name
    match = _UUID(name)
    if match is None or _CLOSING.get(match[1]) != match[7]:
        return None
    return "-".join(match.group(2, 3, 4, 5, 6)).lower()


def canonical(name: str) -> str:
    """Return the canonical spelling of a UUID, or any other id unchanged."""
    return as_uuid(name) or name


def id_text(value: object) -> str:
    """Return a value from a database or Redis as an id. Sixteen bytes that are not printable text are a UUID."""
    if not isinstance(value, bytes | bytearray | memoryview):
        return str(value)
    raw = bytes(value)
    if len(raw) == _UUID_BYTES and not raw.decode(errors="surrogateescape").isprintable():
        return str(uuid.UUID(bytes=raw))
    return raw.decode(errors="backslashreplace")


def other_spellings(name: str) -> Iterator[str]:
    """Yield the other text forms of a UUID; nothing for any other id."""
    if plain := as_uuid(name):
        yield from (spelling for form in TEXT_FORMS if (spelling := form(plain)) != name)


def similar_ids(names: Iterable[str], known: Iterable[str]) -> Iterator[str]:
    """Yield the known ids that end like one of the UUIDs among `names`, which includes all its spellings."""
    tails = {plain[-_TAIL:] for name in names if (plain := as_uuid(name))}
    return (name for name in (known if tails else ()) if name.rstrip("'})")[-_TAIL:].lower() in tails)


class Spellings:
    """Map every spelling of an id to one: the known spelling, or else the first that was looked up."""

    def __init__(self, known: Iterable[str] = (), *more: Collection[str]) -> None:
        """`more` are further known ids in sets or mappings, which are not copied."""
        self._known = (dict.fromkeys(known), *more)
        self._by_uuid: dict[str, str] | None = None  # built on the first miss: most sources agree on the spelling

    def __call__(self, name: str) -> str:
        """Return the spelling to use for this id."""
        for known in self._known:
            if name in known:
                return name
        if (plain := as_uuid(name)) is None:
            return name
        if self._by_uuid is None:
            self._by_uuid = self._index()
        if plain not in self._by_uuid and any(plain in known for known in self._known):
            return plain
        return self._by_uuid.setdefault(plain, name)

    def _index(self) -> dict[str, str]:
        """Return the first spelling of each UUID that is known in some other spelling than the canonical one."""
        others = {key for name in filterfalse(is_canonical, chain(*self._known)) if (key := as_uuid(name))}
        index: dict[str, str] = {}
        for name in chain(*self._known) if others else ():
            if (key := as_uuid(name)) and key in others:
                index.setdefault(key, name)
        return index
