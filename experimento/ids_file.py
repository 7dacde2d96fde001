"""A list of ids as a person hands it over: `--ids FILE`, one a line, or `-` for stdin."""

from typing import Any

import click

from comun.language import _


class IdsFile(click.ParamType[list[str]]):
    """A text file, also one that begins with the mark of Windows' editors; becomes its lines, each once."""

    name = _("ARCHIVO")

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> list[str]:
        if isinstance(value, list):
            return value
        try:
            lines = click.File(encoding="utf-8-sig").convert(value, param, ctx).read().splitlines()
        except UnicodeDecodeError:
            self.fail(_("{path}: no es texto en UTF-8", path=value), param, ctx)
        ids = list(dict.fromkeys(line.strip() for line in lines if line.strip()))
        if not ids:  # often the output of a command that failed; checking no request would pass
            self.fail(_("{path}: no contiene ningún id", path=value), param, ctx)
        return ids
