"""`python -m experimento load`: run one load test and judge it."""

import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from comun.config.settings import Settings
from comun.errors import ConfigurationError
from comun.i18n import language
from comun.i18n.language import N_, _
from experimento.cli import localized
from experimento.cli.options import common as common_options
from experimento.cli.options import system as system_options
from experimento.cli.options.load import (
    build_load_model,
    choose_arrival_option,
    choose_connection_mode,
    load_options,
    refuse_request_options,
)
from experimento.cli.options.quantities import Seconds
from experimento.cli.options.requirements import METRICS, get_sequential_target, parse_for_system
from experimento.exits import Exit
from experimento.output.terminal import echo
from experimento.stats.outage import DeclaredOutage

if TYPE_CHECKING:
    from experimento.system.reading import System


@localized.command(
    help=N_("""Pone carga sobre el monitor, concilia cada consulta y emite un veredicto.

    \b
    Ejemplos:
      python -m experimento load --threads 100 --requests 10
      python -m experimento load --rate 200/s --duration 30s --arrivals poisson
      python -m experimento load --require "service>=99.9%" --require "p99<500ms" --require "lost==0"
      python -m experimento load --threads 50 --requests 1000 --pause 0 --until-decided
      python -m experimento load --rate 100/s --duration 80s --outage 20
      python -m experimento load --shape "10/s..200/s 30s, 200/s 1min, 1000/s 5s"
      python -m experimento load --experiment examples/store/experiment.toml

    Termina con 0 si cumple, 1 si no cumple, 2 si no es concluyente, 3 si hay peticiones perdidas o duplicadas o la
    evidencia se contradice, 64 si la orden está mal escrita, 69 si no hay servicio, 77 si no deja entrar y 130 si se
    interrumpe.
    """),
    epilog=METRICS,
)
@load_options(duration_help=N_("Duración de la carga con --rate o, sin [put], de la lectura de los [[measure]]."))
@common_options.url
@localized.option(
    "--until-decided", is_flag=True, help=N_("Termina en cuanto el requisito sobre el servicio está decidido.")
)
@localized.option(
    "--name",
    type=common_options.Name(),
    cls=localized.OptionWithTextDefault,
    default=N_("carga"),
    show_default=True,
    help=N_("Nombre de la ejecución; forma parte del nombre de su carpeta."),
)
@common_options.out
@localized.option("--folder-in", "told", type=click.Path(path_type=Path), hidden=True)  # lets the panel find the run
@localized.option("--from-panel", is_flag=True, hidden=True)
@localized.option("--clock-step", type=Seconds(60, 86_400), hidden=True)  # passed by `faults` for a clock jump
@localized.option("--with-fault", is_flag=True, hidden=True)  # passed by `faults`
@localized.option("--until-stopped", is_flag=True, hidden=True)  # passed by `faults` for a repeated fault
@click.pass_context
def command(
    ctx: click.Context,
    /,
    *,
    described: System | None,
    url: str | None,
    timeout: float,
    settle: float | None,
    texts: tuple[str, ...],
    outage: DeclaredOutage | None,
    maintenance: tuple[str, ...],
    until_decided: bool,
    name: str,
    out: Path,
    told: Path | None,
    from_panel: bool,
    clock_step: float | None,
    with_fault: bool,
    until_stopped: bool,
    **model: Any,
) -> Exit:
    if described and not described.has_load:
        return _judge_without_load(ctx, described)
    arrival_option = choose_arrival_option(ctx)
    settings = Settings.load()
    required = parse_for_system(texts, described, with_fault=with_fault)

    from experimento.comparison.suggestion import suggest_comparison
    from experimento.reports.judge_folder import get_default_requirements
    from experimento.workload.next_step import describe_next_step
    from experimento.workload.run import RunSpec, open_run, run_and_report

    spec = RunSpec(
        model=build_load_model(arrival_option, model),
        system=system_options.choose_system(described, url, settings),
        timeout=timeout,
        settle=settle,
        requirements=required,
        outage=outage,
        until_decided=get_sequential_target(required or get_default_requirements()) if until_decided else None,
        maintenance=tuple(map(common_options.parse_window, maintenance)),
        clock_step=clock_step,
        until_stopped=until_stopped,
        connection_mode=choose_connection_mode(ctx, is_open=bool(arrival_option)),
        is_from_panel=from_panel,
    )
    if with_fault:  # the experiment judges the run, once it has the fault's times
        with open_run(spec, settings, out=out, name=name, told=told) as (run, folder):
            return Exit.INTERRUPTED if run.record(folder).interrupted else Exit.MET
    done = run_and_report(spec, settings, out=out, name=name, told=told)
    records = done.attack.records
    if not told and (step := describe_next_step(done.summary, spec, language.command(), sys.argv[1:], records)):
        echo(step)
    if not told and (suggestion := suggest_comparison(done.folder)):
        echo(suggestion)
    return done.exit


def _judge_without_load(ctx: click.Context, system: System) -> Exit:
    """Read the measures of a file without `[put]` for `--duration`, and judge them."""
    from experimento.comparison.suggestion import suggest_comparison
    from experimento.reports.judge_folder import judge_folder
    from experimento.system.file.schema import NEEDS_REQUESTS
    from experimento.workload.run import print_report_with_path
    from experimento.workload.without_load import UnloadedRun, watch_measures

    values = ctx.params
    if not system.tables.measure:
        message = _("falta [put]; sin esa tabla, el archivo solo sirve para «faults» y «check»")
        raise ConfigurationError(f"{system.file}: {message}")
    refuse_request_options(ctx, "shape", "replay", "url", "until_decided", "timeout", "settle")
    required = parse_for_system(values["texts"], system)
    for requirement in required:
        if requirement.needs_requests:
            raise click.UsageError(_(NEEDS_REQUESTS, requirement=requirement.text))
    if not required:
        first = system.tables.measure[0]
        example = f"{first.name}_p95<100ms" if first.unit else f"{first.name}>=99%"
        raise click.UsageError(_('Sin [put] hace falta un requisito, como --require "{example}"', example=example))

    texts = [requirement.text for requirement in required]
    run = UnloadedRun(system, Settings.load(), texts, values["out"], values["name"])
    watch_measures(run, values["duration"], values["outage"] and values["outage"].text)
    summary = judge_folder(run.folder, required)
    print_report_with_path(summary, run.folder)
    if suggestion := suggest_comparison(run.folder):
        echo(suggestion)
    return Exit.INTERRUPTED if summary["run"]["interrupted"] else Exit(summary["exit"])
