"""`python -m experimento accept`: write the `[[accept]]` tables for findings of the last diagnosis.

It stores no diagnosis of its own. One with fewer findings would give the others new numbers.
"""

import re
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import click

from comun.i18n.language import N_, _
from comun.text import clean
from experimento.cli import localized
from experimento.cli.options import common as common_options
from experimento.cli.options import system as system_options
from experimento.exits import Exit

if TYPE_CHECKING:
    from experimento.system.reading import System


@localized.command(
    help=N_("""Acepta hallazgos del último diagnóstico: añade sus tablas [[accept]] al archivo y lo juzga de nuevo.

    No ejecuta nada. Los números son los que mostró el último «diagnose» de ese archivo, y no cambian hasta el
    siguiente. Un daño nuevo, o más grave, sigue fallando. Una prueba que no terminó no se puede aceptar.

    Códigos de salida: 0 si escribió las tablas o ya estaban, 2 si nada de lo pedido se puede aceptar.

    \b
    Ejemplos:
      python -m experimento accept 2 5 --reason "Un segundo correo no hace daño"
      python -m experimento accept --all --reason "Anterior a la prueba"
    """)
)
@localized.argument("words", nargs=-1, metavar=N_("[NÚMERO]..."))
@localized.option("--all", "takes_all", is_flag=True, help=N_("Acepta todos los hallazgos."))
@localized.option("--reason", required=True, metavar=N_("TEXTO"), help=N_("Por qué se aceptan; queda en cada tabla."))
@system_options.application
@localized.option(
    "--from",
    "source",
    type=click.Path(path_type=Path, exists=True),
    metavar=N_("CARPETA"),
    help=N_("Diagnóstico del que son los números; por omisión, el último de ese archivo."),
)
@common_options.out
def command(
    *, words: tuple[str, ...], takes_all: bool, reason: str, described: System | None, source: Path | None, out: Path
) -> Exit:
    numbers = _parse_numbers(words)
    if bool(numbers) == takes_all:
        raise click.UsageError(_("Indique una de dos: los números de los hallazgos o --all."))
    reason = " ".join(reason.encode(errors="replace").decode().split())
    if not reason:
        raise click.BadParameter(_("no puede quedar en blanco"), param_hint="--reason")
    if described is None or described.is_suite:
        raise click.UsageError(_("Hace falta --experiment con el archivo de su aplicación; «init» lo escribe."))

    from celery_proof.cli.accept_findings import accept_findings

    return accept_findings(described.file, numbers, reason, source, out)


def _parse_numbers(words: Sequence[str]) -> set[int]:
    """Read `2 5`, and also `2,5` or `2.` as a report prints it."""
    numbers = set()
    for word in " ".join(words).replace(",", " ").split():
        match = re.fullmatch(r"#?([0-9]{1,6})\.?", word)
        if not match:
            message = _("«{word}» no es el número de un hallazgo.", word=clean(word))
            is_file = word.endswith(".toml")
            hint = _("El archivo va tras --experiment.") if is_file else _("Un motivo va entre comillas.")
            raise click.UsageError(f"{message} {hint}")
        numbers.add(int(match[1]))
    return numbers
