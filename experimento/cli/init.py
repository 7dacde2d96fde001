"""`python -m experimento init`: inspect a running application and write a starter experiment file."""

import os
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import click

from comun.http.conditions import parse_json
from comun.i18n.language import N_, _
from experimento.cli import localized
from experimento.cli.options import system as system_options
from experimento.cli.options.quantities import Seconds
from experimento.exits import Exit

_YEAR = 31_536_000  # seconds
_TASK_OPTIONS = ("task", "prepare", "args", "kwargs", "every")


@localized.command(
    help=N_("""Genera el archivo de experimento de una aplicación en marcha.

    Con --curl, envía esa petición una vez y la sigue por los diarios: halla su id, sus tareas, el broker, los
    trabajadores y cómo reiniciarlos. Los secretos van a un archivo .env aparte. Con una URL no envía ninguna petición:
    lee su /openapi.json, consulta a sus trabajadores y marca con un comentario los valores supuestos.

    Con --task, escribe el archivo de una tarea, periódica o no, a partir de sus trabajadores. No ejecuta nada.

    \b
    Ejemplos:
      python -m experimento init --curl "curl http://127.0.0.1:8000/orders -d item=lamp"
      python -m experimento init --curl -
      python -m experimento init --curl "@login.txt" --curl "@upload.txt"
      python -m experimento init --task shop.send_reminders --prepare "python add_reminder.py"
      python -m experimento init http://127.0.0.1:8000 --broker redis://localhost:6379/0 --out tienda/experiment.toml
    """)
)
@localized.argument("url", required=False)
@localized.option(
    "--curl",
    "curls",
    multiple=True,
    metavar=N_("COMANDO"),
    help=N_(
        "La petición, como la copia un navegador o Postman; «@ARCHIVO» la lee de un archivo y «-» de la entrada "
        "estándar. Si hay varias, las primeras son pasos previos, como el inicio de sesión."
    ),
)
@localized.option(
    "--vary",
    multiple=True,
    metavar=N_("CAMPO"),
    help=N_(
        "Da a este campo un valor nuevo en cada petición, y la envía dos veces. Puede repetirse; «auto» elige correos, "
        "nombres de usuario, slugs y códigos. Sin --curl, modifica el archivo de --out."
    ),
)
@localized.option("--task", metavar=N_("NOMBRE"), help=N_("En vez de --curl: una tarea, que publicará su trabajador."))
@localized.option(
    "--prepare",
    metavar=N_("COMANDO"),
    help=N_(
        "Con --task: crea el trabajo de cada ejecución. Corre en la carpeta del archivo, y su última línea "
        "sustituye a {prepared}."
    ),
)
@localized.option(
    "--args", metavar="JSON", help=N_("Con --task: la lista de argumentos; por omisión, la de beat_schedule.")
)
@localized.option("--kwargs", metavar="JSON", help=N_("Con --task: los argumentos con nombre, como un objeto."))
@localized.option("--every", type=Seconds(0, _YEAR), help=N_("Con --task: su intervalo, si no está en beat_schedule."))
@localized.option(
    "--journals",
    multiple=True,
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    metavar=N_("CARPETA"),
    help=N_("Con --curl o --task: una carpeta de diarios que no se encuentra sola, como el volumen de un contenedor."),
)
@localized.option(
    "--wait",
    type=Seconds(0, 3_600),
    default="60s",
    show_default=True,
    help=N_("Con --curl: espera máxima a que terminen las tareas de la petición."),
)
@localized.option(
    "--broker",
    metavar="URL",
    help=N_("URL del broker de la aplicación; por omisión, la de sus trabajadores con --curl, y si no BROKER_URL."),
)
@system_options.prefix
@system_options.transport_options
@localized.option(
    "--out",
    type=click.Path(dir_okay=False, path_type=Path),
    default="experiment.toml",
    show_default=True,
    help=N_("Archivo de salida; no debe existir."),
)
@localized.option(
    "--force",
    is_flag=True,
    help=N_("Reemplaza el archivo de salida y su archivo .env. Conserva sus tablas [[accept]]."),
)
def command(url: str | None, curls: Sequence[str], vary: Sequence[str], out: Path, **options: Any) -> Exit:
    task = _pop_task_options(options)
    if task and (url or curls or vary):
        raise click.UsageError(_("--task no se combina con --curl, --vary ni una URL"))
    if url and curls:
        raise click.UsageError(
            _("sobra una palabra tras --curl: ponga el comando entre comillas, o péguelo tras «--curl -»")
        )
    if vary and not curls and (url or not out.is_file()):
        raise click.UsageError(_("--vary necesita --curl, o un archivo de experimento que ya exista (--out)"))
    if not (url or curls or vary or task):
        raise click.UsageError(_("falta --curl o una URL, o --task"))

    from experimento.cli.init_file import write_starter_file

    return write_starter_file(url, curls, vary, task, out=out, **options)


def _pop_task_options(options: dict[str, Any]) -> dict[str, Any]:
    """Remove `--task` and its options, and return those that were given. Raises click.UsageError."""
    values = {name: options.pop(name) for name in list(options) if name in _TASK_OPTIONS}
    given = {name: value for name, value in values.items() if value is not None}
    if not given:
        return {}
    if "task" not in given:
        option = f"--{next(iter(given))}"
        raise click.UsageError(_("«{one}» necesita «{other}»", one=option, other="--task"))
    for name, kind, example in (("args", list, '["{prepared}"]'), ("kwargs", dict, '{"days": 30}')):
        if "{prepared}" in given.get(name, "") and "prepare" not in given:
            raise click.UsageError(_("«{one}» necesita «{other}»", one="{prepared}", other="--prepare"))
        if name in given:
            given[name] = parse_json(os.fsencode(given[name]))
            if not isinstance(given[name], kind):
                raise click.BadParameter(_("se espera JSON como {example}", example=example), param_hint=f"--{name}")
    return given
