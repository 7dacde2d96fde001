"""Witnesses whose effects are lines: of a command's output, or of a file."""

import glob
import io
from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import IO

from comun.errors import ConfigurationError
from comun.i18n.figures import count
from comun.i18n.language import _, joined
from comun.inputs.id_reader import AmbiguousIds, read_ids
from comun.inputs.text_reader import ENTRY_LIMIT, UnreadableText, list_lines, stream_lines
from comun.reasons import describe_error
from experimento.sources.command import ONLY_STDERR, TIMEOUT, EndingCommand, MissingInput
from experimento.sources.effects import Effects, EffectSource, WitnessReader
from experimento.sources.file import open_regular_file
from experimento.sources.lines import LinePattern

ANY_LIST = r"(\S+)"  # the default of `line`: the file is a list of ids in any form
_LONGEST_CHARACTER = 4  # bytes


class CommandWitness(EffectSource):
    """The ids that a shell command prints, in any form of list."""

    def __init__(self, command: str, folder: Path | None = None, timeout: float = TIMEOUT) -> None:
        self._command = EndingCommand(command, folder, "[[witness]] command", lists_errors=False, timeout=timeout)

    def __call__(self, ids: Collection[str]) -> Effects:
        effects = self._run()(ids)
        if self._command.prints_only_errors:
            effects.hint = joined(_("no conoce ninguna de las peticiones"), ": ", _(ONLY_STDERR))
        return effects

    def read_earlier(self) -> WitnessReader:
        try:
            return self._run()
        except MissingInput:  # the first effect will create it
            return lambda _ids: {}

    def close(self) -> None:
        self._command.close()

    def _run(self) -> partial[Effects]:
        name = _("la salida del testigo")
        output = io.BytesIO(self._command.run())
        return partial(count_listed_ids, list_lines(output, name), name, is_cut=_ends_in_line(output))


class FileWitness(EffectSource):
    """A list of ids, or a log in which each match of `line` is one effect, whose id is the first group.

    A missing file only yields a doubt, because the first effect may still create it.
    """

    def __init__(self, path: Path, line: str = ANY_LIST) -> None:
        self.path = path
        self.pattern = None if line == ANY_LIST else LinePattern("[[witness]] line", line)

    def __call__(self, ids: Collection[str]) -> Effects:
        try:
            with open_regular_file(self.path) as stream:
                effects = self._count_effects(stream, ids)
        except FileNotFoundError:
            return Effects(doubt=_("el archivo {path} no existe", path=self.path))
        except OSError as exc:
            raise ConfigurationError(describe_error(exc)) from exc
        effects.complete_since = _find_last_rotation(self.path), _("el archivo {path} se rotó", path=self.path)
        return effects

    def count_matches(self, lines: Iterable[str]) -> Effects:
        """Count the ids that the pattern finds, and name that of the last line as unfinished. Raises SlowPattern."""
        assert self.pattern is not None  # noqa: S101 narrows the type
        effects = Effects()
        group = min(self.pattern.groups, 1)
        for match in map(self.pattern.search, lines):
            name = effects.unfinished = (match and match[group]) or ""
            if name:
                effects[name] = effects.get(name, 0) + 1
                if len(effects) > ENTRY_LIMIT:
                    raise UnreadableText(self.path, _("supera el límite de {n} ids", n=count(ENTRY_LIMIT)))
        return effects

    def _count_effects(self, stream: IO[bytes], ids: Collection[str]) -> Effects:
        if self.pattern is None:
            lines = list_lines(stream, self.path)
            return count_listed_ids(lines, self.path, ids, is_cut=_ends_in_line(stream), first_word=True)
        effects = self.count_matches(stream_lines(stream, self.path, None, allow_nul=True))
        if not _ends_in_line(stream):
            effects.unfinished = ""
        return effects


def count_listed_ids(
    lines: Sequence[str], name: object, ids: Collection[str], *, is_cut: bool = False, first_word: bool = False
) -> Effects:
    """Count the ids of a list, whose layout the known `ids` help to find. `is_cut`: its last line has no ending."""
    try:
        listed = list(read_ids(lines, name, lambda: ids, witness=True, first_word=first_word))
    except AmbiguousIds as exc:
        if exc.has_known:
            raise
        return Effects(doubt=exc.cause)  # a later effect may still identify the column
    effects = Effects(Counter(listed))
    if is_cut and listed and lines[-1].endswith(listed[-1]):  # in `[1, 12]`, the bracket shows that 12 is whole
        effects.unfinished = listed[-1]
    return effects


def _ends_in_line(stream: IO[bytes]) -> bool:
    """Return whether the text that has been read from a stream ends without a line ending."""
    length = min(stream.tell(), _LONGEST_CHARACTER)
    stream.seek(-length, io.SEEK_CUR)
    return not stream.read(length).rstrip(b"\0").endswith((b"\n", b"\r"))


def _find_last_rotation(path: Path) -> float:
    """Return when the newest rotated copy (`log.1`, `log-20260101.gz`) was written, 0 without any."""
    times = [0.0]
    for copy in path.parent.glob(f"{glob.escape(path.name)}[.-][0-9]*"):
        with suppress(OSError):
            times.append(copy.stat().st_mtime)
    return max(times)
