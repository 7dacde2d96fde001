"""Read the source lines around an effect, from the very file that the application loaded."""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from importlib.util import decode_source
from pathlib import Path

from celery_accounting.effects.loaded_files import LoadedLine, hash_source
from comun import files
from comun.text import escape_lines
from experimento.journal.loaded_files import read_loaded_lines
from experimento.output.source_masking import mask_source
from experimento.system.reading import System

CONTEXT_LINES = 2  # on either side
MAX_LINE_LENGTH = 160  # characters
_MAX_FILE_SIZE = 2 * 1024 * 1024  # bytes


@dataclass(frozen=True, slots=True)
class SourceExcerpt:
    """The lines around one line of the application, without secrets or control characters."""

    where: str  # `file:line`
    first_line: int  # the number of `lines[0]`, from 1
    lines: tuple[str, ...]


def read_excerpts(system: System, places: Iterable[str]) -> list[SourceExcerpt]:
    """Return an excerpt for each distinct `file:line`. Skip those whose file is unknown, ambiguous or edited."""
    records_by_place = read_loaded_lines(system.journals)
    read_lines = cache(lambda path, digest: _read_masked_lines(system, Path(path), digest))
    excerpts = []
    for place in dict.fromkeys(places):
        record = _choose_record(records_by_place.get(place, ()))
        digits = place.rpartition(":")[2]
        if not record or not digits.isdecimal():
            continue
        lines = read_lines(record.path, record.digest)
        number = int(digits)
        if 1 <= number <= len(lines):
            first_line = max(1, number - CONTEXT_LINES)
            shown_lines = lines[first_line - 1 : number + CONTEXT_LINES]
            excerpts.append(SourceExcerpt(place, first_line, tuple(map(_format_line, shown_lines))))
    return excerpts


def _choose_record(records: Sequence[LoadedLine]) -> LoadedLine | None:
    """Return the newest record, unless its proof saw different files of that name, as two services may have."""
    if not records:
        return None
    newest = records[-1]
    digests = {record.digest for record in records if record.proof == newest.proof}
    return None if newest.proof and len(digests) > 1 else newest


def _read_masked_lines(system: System, loaded_path: Path, digest: str) -> list[str]:
    """Return the lines of the Python file that has this digest; none if it is not on this machine."""
    if loaded_path.suffix != ".py":
        return []
    for path in _list_candidates(loaded_path, system.folder):
        with suppress(OSError, ValueError, SyntaxError, LookupError, RuntimeError):
            if path.stat().st_size > _MAX_FILE_SIZE:
                continue
            source = files.read_bytes(path.resolve())
            if hash_source(source) == digest:
                return mask_source(decode_source(source), system.secrets)
    return []


def _list_candidates(loaded_path: Path, folder: Path) -> Iterator[Path]:
    """Yield a path, and then where a container's file may be near the experiment file."""
    yield loaded_path
    roots = [folder, *folder.parents[:2], *folder.glob("*/")]
    for start in range(1, len(loaded_path.parts)):
        for root in roots:
            yield root.joinpath(*loaded_path.parts[start:])


def _format_line(line: str) -> str:
    text = escape_lines(line.expandtabs(4).rstrip())
    return text if len(text) <= MAX_LINE_LENGTH else text[: MAX_LINE_LENGTH - 1] + "…"
