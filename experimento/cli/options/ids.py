"""The `--ids FILE` option: a list of ids in any format described in docs/inputs.md, or `-` for stdin."""

from collections.abc import Callable, Iterable, Sequence
from typing import Any

import click

from comun.i18n.language import N_, _
from comun.inputs.id_reader import read_ids
from comun.inputs.id_spelling import canonical
from comun.inputs.text_reader import UnreadableText, list_lines
from comun.reasons import describe_error
from comun.text import clean
from experimento.cli import localized


class IdLines(list[str]):
    """The unparsed lines of an id list, for commands that learn the known ids only later."""

    def __init__(self, lines: Sequence[str], source: str) -> None:
        super().__init__(lines)
        self.source = source

    def ids(self, known: Callable[[], Iterable[str]] = tuple) -> list[str]:
        """Return the unique ids, each in its first spelling. See `read_ids` for `known`. Raises click.BadParameter."""
        ids: dict[str, str] = {}
        try:
            for name in read_ids(self, self.source, known):
                ids.setdefault(canonical(name), name)
        except UnreadableText as exc:
            raise click.BadParameter(str(exc), param_hint="'--ids'") from exc
        if not ids:  # often the output of a failed command; an empty check would pass
            cause = _("{path}: no contiene ningún id", path=self.source)
            if first := next(filter(str.strip, self), ""):
                cause += _("; empieza con «{line}»", line=clean(first, 60))
            raise click.BadParameter(cause, param_hint="'--ids'")
        return list(ids.values())


class IdsFile(click.ParamType[list[str]]):
    """A file of ids, converted to a list of unique ids with canonical UUIDs, or to `IdLines` if `deferred`."""

    name: Any = localized.Translated(N_("ARCHIVO"))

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
            self.fail(describe_error(exc), param, ctx)
        except UnreadableText as exc:
            self.fail(str(exc), param, ctx)
        is_deferred = self._deferred and any(map(str.strip, lines))  # an empty list is refused at once
        return lines if is_deferred else list(map(canonical, lines.ids()))
