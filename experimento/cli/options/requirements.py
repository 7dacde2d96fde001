"""Requirement and output options shared by the commands that give a verdict."""

from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING

import click
from click.core import ParameterSource

from comun.errors import ConfigurationError
from comun.i18n.language import N_, _
from experimento.cli import localized
from experimento.cli.localized import was_given
from experimento.output.terminal import echo
from experimento.runs.latency import HOPS
from experimento.stats.metrics import Metric
from experimento.stats.outage import parse_outage
from experimento.stats.requirements import DEFAULT, NO_MEASURES, MeasureUnits, Requirement, parse_requirement

if TYPE_CHECKING:
    from experimento.system.reading import System

METRICS = N_("""\b
    Medidas de --require:
      service>=99%        peticiones servidas a tiempo
      reported>=99%       respuestas del receptor que dicen «Disponible :)»
      p99<500ms           latencia de la petición, en cualquier percentil
      end_to_end_p99<1s   latencia total; SALTO_p99 es la de un salto
      lost==0             peticiones perdidas; también duplicated, unexpected,
                          altered, unanswered e in_flight
      NOMBRE_p95<100ms    un tiempo que anota el sistema, en un [[measure]]
      NOMBRE>=99%         la parte de «sí» en un [[measure]] sin «unit»

    \b
    Medidas de un fallo inyectado («faults run»):
      masked>=99%         peticiones servidas mientras dura el fallo
      detection_p95<5s    tiempo que tarda el monitor en detectar el fallo
      recovery_detection_p95<5s   y en detectar la recuperación
      misses==0           fallos no detectados; también misses<5%
      false_alarms==0     alarmas sin fallo; también false_alarms<6/h
    """)

require = localized.option(
    "--require",
    "texts",
    multiple=True,
    metavar=N_("REQUISITO"),
    help=N_('Requisito, como "service>=99%", "reported>=99%", "p99<500ms" o "lost==0"; se puede repetir.'),
)

outage = localized.option(
    "--outage",
    callback=lambda ctx, param, value: None if value is None else parse_outage(value),
    metavar=N_("CORTE"),
    help=N_("Corte más largo que el veredicto debe tener en cuenta, en peticiones (20) o en tiempo (5s)."),
)


def parse_requirements(
    texts: tuple[str, ...],
    hops: Collection[str] = HOPS,
    measures: MeasureUnits = NO_MEASURES,
    *,
    with_fault: bool = False,
) -> tuple[Requirement, ...]:
    """Parse the requirements for a system with the given hops and measures. Raises ConfigurationError or UsageError.

    Without a fault, those that need one are refused on the command line, and skipped in an experiment file.
    """
    parsed = tuple(parse_requirement(text, hops, measures) for text in texts)
    if with_fault or not (skipped := ", ".join(requirement.text for requirement in parsed if requirement.needs_fault)):
        return parsed
    message = _("{requirements}: solo se juzga con un fallo, en python -m experimento faults run", requirements=skipped)
    ctx = click.get_current_context(silent=True)
    if ctx is None or ctx.get_parameter_source("texts") is not ParameterSource.DEFAULT_MAP:
        raise click.UsageError(message)
    echo(_("Aviso: {warning}", warning=message), err=True)
    return tuple(requirement for requirement in parsed if not requirement.needs_fault)


def parse_for_system(
    texts: tuple[str, ...], system: System | None, *, with_fault: bool = False
) -> tuple[Requirement, ...]:
    """Parse the requirements of a system; None is the suite. Raises as `parse_requirements` does."""
    if system is None:
        return parse_requirements(texts, with_fault=with_fault)
    return parse_requirements(texts, system.hops, system.tables.measure_units, with_fault=with_fault)


def choose_test_requirements(
    texts: tuple[str, ...], expected: float, described: System | None
) -> tuple[tuple[Requirement, ...], float]:
    """Return the requirements of `test_monitor.py`, and the percentage that its seventh line asks for.

    `--require` or the experiment file replaces its constant `expected`. Raises ConfigurationError or UsageError.
    """
    if not isinstance(expected, int | float) or not 1 < expected < 100:
        raise ConfigurationError(
            _(
                "EXPECTED = {value} en test_monitor.py: debe ser un porcentaje mayor que 1 y menor que 100, como 99.9. "
                "Ninguna cantidad de peticiones demuestra que nunca falla",
                value=repr(expected),
            )
        )
    own_text = f"service>={expected:.12g}%"
    is_edited = own_text not in DEFAULT
    requirements = parse_for_system(texts, described)
    if not requirements:
        return ((parse_requirement(own_text),) if is_edited else ()), expected
    if is_edited:
        warning = _("el veredicto no usa EXPECTED, sino {requirements}", requirements=", ".join(texts))
        echo(_("Aviso: {warning}", warning=warning), err=True)
    target = _find_service_target(requirements)
    if target and was_given("texts"):
        return requirements, round(100 * target, 10)
    return requirements, expected


def _find_service_target(wanted: Sequence[Requirement]) -> float | None:
    return next((item.value for item in wanted if item.metric is Metric.SERVICE), None)


def get_sequential_target(wanted: Sequence[Requirement]) -> float:
    """Return the target of the first `service` requirement, which `--until-decided` tests. Raises UsageError."""
    target = _find_service_target(wanted)
    if target is None:
        raise click.UsageError(
            _('--until-decided necesita un requisito sobre el servicio, como --require "service>=99%".')
        )
    return target
