"""Draw values of a shape that no earlier request has used.

Random values of four digits would collide within about a hundred requests. So each shape has a counter in VAR_DIR,
from which processes reserve numbers. It starts at a random number, to keep apart from the counters of other machines.
"""

import hashlib
import logging
import os
import secrets
import threading
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from pathlib import Path

from comun import files
from comun.config.settings import Settings
from comun.i18n.figures import count
from comun.i18n.language import _
from experimento.system.request.shapes import Shape

log = logging.getLogger(__name__)

_VAST = 10**18  # values, among which random ones do not collide
_BLOCK_DIVISOR = 8  # a process reserves an eighth of what it has drawn, so it leaves few numbers unused
_LOCK = threading.Lock()


def draw_value(shape: Shape) -> str:
    """Return a new value that differs from the shape's sample. The shape must have at least two values."""
    if shape.size >= _VAST:
        return shape.spell(secrets.randbelow(shape.size))
    with _LOCK:
        numbers = _get_numbers(_name_counter(shape), shape.size, os.getpid())
        return next(value for value in map(shape.spell, numbers) if value != shape.sample)


@cache
def _name_counter(shape: Shape) -> str:
    """Shapes that differ only in case share a counter, because many databases ignore case."""
    return hashlib.sha256(ascii([alphabet.lower() for alphabet in shape.alphabets]).encode()).hexdigest()[:16]


@cache
def _get_numbers(name: str, size: int, _pid: int) -> _Counter:
    """A forked process gets its own counter object, and so does not repeat its parent's reserved numbers."""
    return _Counter(Settings.load().var_dir.resolve() / "vary" / name, size)


class _Counter(Iterator[int]):
    """Consecutive numbers that are shared through a file. If it cannot be written, only this process counts."""

    def __init__(self, path: Path, size: int) -> None:
        self._path = path
        self._size = size
        self._origin = secrets.randbelow(size)
        self._position = 0  # of the next number, from the origin
        self._end = 0  # of the reserved positions
        self._drawn = 0
        self._has_warned = False

    def __next__(self) -> int:
        if self._position == self._end:
            self._reserve(1 + self._drawn // _BLOCK_DIVISOR)
        if self._position >= self._size and not self._has_warned:
            self._has_warned = True
            message = _(
                "Un campo de «vary» agotó sus {n} valores, y ahora se repiten. Alargue su valor en [put].",
                n=count(self._size),
            )
            log.warning("%s", message)
        self._drawn += 1
        self._position += 1
        return self._origin + self._position

    def _reserve(self, length: int) -> None:
        folder = self._path.parent
        with suppress(OSError):
            folder.parent.mkdir(files.OWN_DIRECTORY, parents=True, exist_ok=True)
            folder.mkdir(files.OWN_DIRECTORY, exist_ok=True)
            with files.lock_directory(folder):
                with suppress(FileNotFoundError, ValueError):
                    self._origin, reserved = map(int, files.read_text(self._path).split())
                    self._position = max(self._position, reserved)
                files.replace(self._path, f"{self._origin} {self._position + length}\n")
        self._end = self._position + length
