"""`python -m experimento diagnose`: list the risks of a Celery application's settings, and demonstrate them."""

from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from celery_proof.proof.model.severity import Severity
from comun.i18n.language import N_, _
from experimento.cli import localized
from experimento.cli.options import common as common_options
from experimento.cli.options import system as system_options
from experimento.cli.options.load import select_typed_options
from experimento.cli.options.quantities import Rate, Seconds
from experimento.exits import Exit

if TYPE_CHECKING:
    from experimento.system.reading import System

DEFAULT_RATE = 2.0  # requests per second, unless the file has a rate


@localized.command(
    help=N_("""Lista los riesgos de los ajustes de una aplicación de Celery, con su remedio y su precio.

    Por omisión solo lee los diarios y el broker. Con --prove provoca una caída en cada paso de cada tarea de una
    petición, con kill -9 a los procesos que nombra el archivo, y hace fallar cada uno de sus efectos. --errors hace
    solo lo segundo. No use ninguna de las dos en producción. Tras cambiar un ajuste, muestra el antes y el después.

    Códigos de salida: 0 sin riesgos, 1 con algún riesgo, 2 si falta evidencia.

    \b
    Ejemplos:
      python -m experimento diagnose --experiment experiment.toml
      python -m experimento diagnose --experiment experiment.toml --prove --severity high
      python -m experimento diagnose --experiment experiment.toml --errors
      python -m experimento diagnose --replay runs/20261229-101500-diagnostico
    """)
)
@system_options.application
@localized.option("--prove", is_flag=True, help=N_("Provoca una caída en cada paso de una petición, y sus errores."))
@localized.option(
    "--errors/--no-errors",
    default=None,
    help=N_("Hace fallar cada efecto de una petición. --prove lo incluye, salvo con «errors = false» en [app]."),
)
@localized.option(
    "--overlaps/--no-overlaps",
    default=None,
    help=N_(
        "Ejecuta cada tarea dos veces a la vez; nunca en producción. Con --prove, por omisión decide «overlaps» en "
        "[app]."
    ),
)
@localized.option(
    "--severity",
    type=click.Choice([severity.value for severity in Severity], case_sensitive=False),
    help=N_("Con high, solo prueba lo que puede dar un hallazgo grave, y solo esos dan código 1."),
)
@localized.option(
    "--task",
    "tasks",
    multiple=True,
    metavar=N_("NOMBRE"),
    help=N_("Con --prove, --errors o --overlaps: prueba solo esta tarea. Puede repetirse."),
)
@localized.option(
    "--rate",
    type=Rate(),
    default=f"{DEFAULT_RATE:g}/s",
    show_default=True,
    help=N_("Con --prove: mata también bajo carga, con estas peticiones por segundo."),
)
@localized.option(
    "--duration",
    "seconds",
    type=Seconds(1, 3_600),
    help=N_("Con --prove: mata también bajo una carga de esta duración; por omisión, de 15 a 120\u202fs."),
)
@localized.option(
    "--before",
    type=click.Path(path_type=Path, exists=True, file_okay=False),
    metavar=N_("CARPETA"),
    help=N_("Diagnóstico con el que comparar; por omisión, el último anterior al cambio de ajustes."),
)
@localized.option(
    "--replay",
    type=click.Path(path_type=Path, exists=True),
    metavar=N_("CARPETA"),
    help=N_("Juzga de nuevo una prueba guardada, con los [[accept]] y el ignore_effects de hoy. No ejecuta nada."),
)
@common_options.out
@click.pass_context
def command(
    ctx: click.Context,
    /,
    *,
    described: System | None,
    prove: bool,
    errors: bool | None,
    overlaps: bool | None,
    replay: Path | None,
    **options: Any,
) -> Exit:
    if replay:
        if select_typed_options(ctx, ("prove", "errors", "overlaps", "tasks", "rate", "seconds")):
            raise click.UsageError(
                _("--replay no ejecuta nada: no admite --prove, --errors, --overlaps, --task, --rate ni --duration.")
            )
        from celery_proof.cli.diagnosis_output import run_replay

        return run_replay(described, replay, options["before"], options["out"], severity=options["severity"])
    for option, is_given in (("--prove", prove), ("--errors", errors), ("--overlaps", overlaps)):
        if is_given:
            from experimento.faults.inject.support import refuse_on_windows

            refuse_on_windows(f"diagnose {option}")
    if described is None or described.is_suite:
        raise click.UsageError(_("Hace falta --experiment con el archivo de su aplicación; «init» lo escribe."))
    if not prove:
        _refuse_proof_options(ctx, has_trials=bool(errors or overlaps))

    from celery_proof.cli.diagnose_application import diagnose_application

    return diagnose_application(ctx, described, prove=prove, errors=errors, overlaps=overlaps, **options)


def _refuse_proof_options(ctx: click.Context, *, has_trials: bool) -> None:
    """Raise UsageError for an option that would do nothing without `--prove`."""
    if select_typed_options(ctx, ("tasks",)) and not has_trials:
        raise click.UsageError(_("--task requiere --prove, --errors u --overlaps."))
    for name in select_typed_options(ctx, ("rate", "seconds")):
        raise click.UsageError(_("--{option} requiere --prove.", option="duration" if name == "seconds" else name))
