"""Requirement and output options shared by the commands that give a verdict."""

from collections.abc import Collection, Sequence
from functools import partial
from pathlib import Path

import click

from comun.i18n.language import _
from experimento.judgement.requirements import Kind, Requirement, parse
from experimento.runs.latency import HOPS
from experimento.stats.outage import parse as parse_outage

require = click.option(
    "--require",
    "texts",
    multiple=True,
    metavar=_("REQUISITO"),
    help=_("Requisito, como 'service>=99%', 'p99<500ms' o 'lost==0'; se puede repetir."),
)

outage = click.option(
    "--outage",
    callback=lambda ctx, param, value: None if value is None else parse_outage(value),
    metavar=_("CORTE"),
    help=_("Corte más largo que el veredicto debe tener en cuenta, en peticiones (20) o en tiempo (5s)."),
)

form = partial(
    click.option, "--format", "form", default="text", show_default=True, help=_("Formato de salida.")
)  # each command supplies its own choices
written = click.option(
    "--out",
    type=click.Path(dir_okay=False, path_type=Path),
    help=_("Archivo de salida; por omisión, la salida estándar."),
)


def requirements(texts: tuple[str, ...], hops: Collection[str] = HOPS) -> tuple[Requirement, ...]:
    """Parse the requirements for a system with the given hops. Raises ConfigurationError."""
    return tuple(parse(text, hops) for text in texts)


def service_target(wanted: Sequence[Requirement]) -> float:
    """Return the target of the first `service` requirement, which `--until-decided` tests. Raises UsageError."""
    target = next((r.value for r in wanted if r.kind is Kind.SHARE and r.subject == "service"), None)
    if target is None:
        raise click.UsageError(
            _("--until-decided necesita un requisito sobre el servicio, como --require 'service>=99%'.")
        )
    return target
