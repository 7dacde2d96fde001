"""The options that choose the format and the file of a result, which are the same in every command."""

from collections.abc import Callable, Collection
from pathlib import Path
from typing import Any

import click

from comun.i18n.language import N_, _
from comun.installation import shell_join
from experimento.cli import localized
from experimento.cli.options.quantities import Choice
from experimento.output.terminal import echo

EXTENSIONS = {".html": "html", ".json": "json", ".md": "markdown", ".mmd": "mermaid", ".xml": "junit", ".csv": "csv"}
PRINTABLE = (".pdf", ".docx", ".doc", ".odt", ".rtf", ".pptx", ".png", ".jpg", ".jpeg", ".svg")
_SPREADSHEETS = (".xlsx", ".xls", ".ods", ".numbers", ".tsv")
_TEXT_EXTENSIONS = (".txt", ".text", ".log", ".out")
_OTHER_SPELLINGS = {".htm": "html"}  # it fits that format, but does not choose it


def format_option[F: Callable[..., Any]](
    formats: Collection[str], name: str = "form", **options: Any
) -> Callable[[F], F]:
    """Add `--format`."""
    return localized.option(
        "--format",
        name,
        type=Choice(list(formats)),
        default="text",
        show_default=True,
        help=N_("Formato de salida."),
        **options,
    )


json_or_text = format_option(("text", "json"), "as_json", callback=lambda _ctx, _param, form: form == "json")


def file_option[F: Callable[..., Any]](formats: Collection[str]) -> Callable[[F], F]:
    """Add `--out`, whose extension is the default of `--format`."""

    def suggest_format(ctx: click.Context, _param: click.Parameter, path: Path | None) -> Path | None:
        if path and (form := EXTENSIONS.get(path.suffix.lower())) in formats:
            ctx.default_map = {"form": form}
        return path

    return localized.option(
        "--out",
        type=click.Path(dir_okay=False, path_type=Path),
        is_eager=True,
        callback=suggest_format,
        help=N_("Archivo de salida, en lugar de la salida estándar. Sin --format, su extensión elige el formato."),
    )


def warn_of_wrong_extension(path: Path, form: str, formats: Collection[str]) -> None:
    """Warn if a file's extension promises another format than `form`, as that of `informe.pdf` does."""
    suffix = path.suffix.lower()
    is_extension = suffix[1:2].isalpha()  # unlike the end of `release-1.6`
    if not is_extension or suffix in _TEXT_EXTENSIONS or _get_named_format(suffix) == form:
        return
    warning = _(
        "Aviso: {path} se escribe en formato {form}, aunque termina en {suffix}.", path=path, form=form, suffix=suffix
    )
    echo(f"{warning} {advise_on_extension(path, formats)}", err=True)


def advise_on_extension(path: Path, formats: Collection[str]) -> str:
    """Return how to get the kind of file that an extension promises, from a command that writes `formats`."""
    suffix = path.suffix.lower()
    if (form := _get_named_format(suffix)) in formats:
        return _("Para ese formato, use --format {form}.", form=form)
    if suffix in _SPREADSHEETS and "csv" in formats:
        return _("Para una hoja de cálculo, use --out {path}.", path=shell_join(str(path.with_suffix(".csv"))))
    if suffix in PRINTABLE and "html" in formats:
        return _(
            "Use --out {path}, abra ese archivo en un navegador e imprímalo (Ctrl+P, «Guardar como PDF»).",
            path=shell_join(str(path.with_suffix(".html"))),
        )
    return _("Formatos disponibles: {formats}.", formats=", ".join(formats))


def _get_named_format(suffix: str) -> str:
    return (EXTENSIONS | _OTHER_SPELLINGS).get(suffix, suffix[1:])
