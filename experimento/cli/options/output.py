"""The options that choose the format and the file of a result, which are the same in every command."""

from collections.abc import Callable, Collection
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

import click

from comun.i18n.language import N_
from experimento.cli import localized
from experimento.cli.options.quantities import Choice

F = TypeVar("F", bound=Callable[..., Any])
EXTENSIONS = {".html": "html", ".json": "json", ".md": "markdown", ".mmd": "mermaid", ".xml": "junit", ".csv": "csv"}
_format = partial(localized.option, "--format", default="text", show_default=True, help=N_("Formato de salida."))


def format_option(formats: Collection[str], name: str = "form", **options: Any) -> Callable[[F], F]:
    """Add `--format`, and `--json` as a hidden spelling of `--format json`."""

    def choose_json(ctx: click.Context, _param: click.Parameter, is_given: bool) -> None:
        if is_given:
            ctx.default_map = {**(ctx.default_map or {}), name: "json"}

    shown = _format(name, type=Choice(list(formats)), **options)
    hidden = localized.option(
        "--json", is_flag=True, hidden=True, is_eager=True, expose_value=False, callback=choose_json
    )
    return lambda function: shown(hidden(function))


json_or_text = format_option(("text", "json"), "as_json", callback=lambda _ctx, _param, form: form == "json")


def file_option(formats: Collection[str]) -> Callable[[F], F]:
    """Add `--out`, whose extension is the default of `--format`."""

    def suggest_format(ctx: click.Context, _param: click.Parameter, path: Path | None) -> Path | None:
        if path and (form := EXTENSIONS.get(path.suffix.lower())) in formats:
            ctx.default_map = {"form": form, **(ctx.default_map or {})}
        return path

    return localized.option(
        "--out",
        type=click.Path(dir_okay=False, path_type=Path),
        is_eager=True,
        callback=suggest_format,
        help=N_("Archivo de salida, en lugar de la salida estándar. Sin --format, su extensión elige el formato."),
    )


# The released forms of the two options.
form = partial(_format, "form")
written = file_option(())
