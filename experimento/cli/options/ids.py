"""The option `--ids FILE`: a list of ids in any form that docs/inputs.md names, or `-` for stdin."""

from collections.abc import Callable, Iterable, Sequence
from typing import Any

import click

from comun.files import in_words
from comun.i18n.language import _
from comun.inputs.id_reader import read_ids
from comun.inputs.id_spelling import canonical
from comun.inputs.text_reader import UnreadableText, list_lines
from comun.text import clean


class IdLines(list[str]):
    """The lines of a list of ids, for a command that learns only later which ids exist."""

    def __init__(self, lines: Sequence[str], source: str) -> None:
        super().__init__(lines)
        self.source = source

    def ids(self, known: Callable[[], Iterable[str]] = tuple) -> list[str]:
        """Return each id once, as it is first spelled. `known` is as for `read_ids`. Raises click.BadParameter."""
        ids: dict[str, str] = {}
        try:
            for name in read_ids(self, self.source, known):
                ids.setdefault(canonical(name), name)
        except UnreadableText as exc:
            raise click.BadParameter(str(exc), param_hint="'--ids'") from exc
        if not ids:  # often the output of a command that failed; checking no request would pass
            cause = _("{path}: no contiene ningún id", path=self.source)
            if first := next(filter(str.strip, self), ""):
                cause += _("; empieza con «{line}»", line=clean(first, 60))
            raise click.BadParameter(cause, param_hint="'--ids'")
        return list(ids.values())


class IdsFile(click.ParamType[list[str]]):
    """A file that becomes its ids, each once and UUIDs in their canonical spelling; if `deferred`, its `IdLines`."""

    name = _("ARCHIVO")

    def __init__(self, *, deferred: bool = False) -> None:
        self._deferred = deferred

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> list[str]:
        if isinstance(value, list):
            return value
        source = "stdin" if value == "-" else str(value)
        try:
            with click.open_file(value, "rb") as stream:
                lines = IdLines(list_lines(stream, source), source)
        except OSError as exc:
            self.fail(in_words(exc), param, ctx)
        except UnreadableText as exc:
            self.fail(str(exc), param, ctx)
        is_deferred = self._deferred and any(map(str.strip, lines))  # an empty list is refused at once
        return lines if is_deferred else list(map(canonical, lines.ids()))
