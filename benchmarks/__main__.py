"""`python -m benchmarks`: compare the suite with alternative implementations (docs/performance.md)."""

import signal
import sys
from pathlib import Path
from typing import Any

import click
from rich.console import Console

from benchmarks import contestants, instructions, report, scenarios
from benchmarks import queues as many_queues
from benchmarks import targets as many_targets
from benchmarks.contestants import ASKED_FOR, CONTESTANTS
from benchmarks.generators import in_turn
from benchmarks.measure import Measured
from benchmarks.scenarios import Plan
from benchmarks.stand import BenchmarkFailed, Stand
from comun.errors import SuiteError
from experimento.exits import Exit

RESULTS = Path(__file__).with_name("results")
IDLE_SAMPLES = 50
STARTS = 5
INTERVAL = 10.0  # seconds between the checks of each target
QUICK_INTERVAL = 2.0


@click.command(context_settings={"help_option_names": ["-h", "--help"], "show_default": True})
@click.option("--rounds", default=5, type=click.IntRange(1, 100), help="Rondas; en cada una corren todos, por turno.")
@click.option("--seconds", default=8, type=click.IntRange(1, 3600), help="Segundos de carga.")
@click.option(
    "--connections",
    default=(100,),
    multiple=True,
    type=click.IntRange(1, 50_000),
    help="Conexiones a la vez; se puede repetir, y cada valor da su tabla.",
)
@click.option(
    "--only",
    multiple=True,
    type=click.Choice([*CONTESTANTS, *ASKED_FOR]),
    help="Solo este contendiente; se puede repetir.",
)
@click.option("--quick", is_flag=True, help="Una ronda de un segundo: comprueba que todo anda, no mide.")
@click.option("--startup", is_flag=True, help="En su lugar, mide el arranque de la suite hasta que está lista.")
@click.option(
    "--growth",
    metavar="N",
    type=click.IntRange(1),
    help="En su lugar, lleva la suite hasta N consultas y compara las primeras con las últimas.",
)
@click.option(
    "--verify",
    metavar="N",
    type=click.IntRange(1),
    help="En su lugar, lleva la suite hasta N consultas y mide cuánto tarda «verify»; se une a --growth.",
)
@click.option("--generators", is_flag=True, help="En su lugar, mide la CPU de «load» junto a la de Locust.")
@click.option("--receptors", is_flag=True, help="En su lugar, mide uno, dos y cuatro receptores que tardan.")
@click.option(
    "--targets",
    metavar="N",
    type=click.IntRange(2, 10_000),
    help="En su lugar, vigila N destinos HTTP cada 10 s, uno de cada diez colgado; una ronda es un intervalo. "
    "Si están Prometheus, blackbox_exporter y Alertmanager, compara también el coste con el suyo.",
)
@click.option(
    "--queues",
    metavar="N",
    type=click.IntRange(2, 1_000),
    help="En su lugar, vigila N colas de Celery cada 10 s, y mide lo que una sonda cuesta al trabajador.",
)
@click.option(
    "--beside",
    type=click.Path(path_type=Path, exists=True, file_okay=False),
    help="En su lugar, mide la suite junto a la de otra copia del proyecto; con --targets, el coste de vigilarlos; "
    "con --generators, su generador.",
)
@click.option(
    "--instructions",
    "only_instructions",
    is_flag=True,
    help="Con --beside, solo cuenta las instrucciones por consulta. Necesita valgrind, pero no una máquina libre.",
)
@click.option("--output", default=RESULTS, type=click.Path(path_type=Path), help="Carpeta de los resultados.")
def main(
    *,
    rounds: int,
    seconds: int,
    connections: tuple[int, ...],
    only: tuple[str, ...],
    quick: bool,
    startup: bool,
    growth: int | None,
    verify: int | None,
    generators: bool,
    receptors: bool,
    targets: int | None,
    queues: int | None,
    beside: Path | None,
    only_instructions: bool,
    output: Path,
) -> int:
    """Mide la suite junto a otras maneras de hacer el mismo trabajo, en esta máquina.

    \b
    naive    como lo escribe un tutorial: Celery por defecto, flask run, un mensaje por evento
    huey     la mejor alternativa: cada evento una tarea, Flask tras el mismo servidor
    synced   huey con un broker que sincroniza cada escritura: un apagón no pierde lo que está en cola
    ceiling  Flask a secas tras el mismo servidor, sin cola: el límite de lo que pasa por Flask
    asgi     una aplicación ASGI mínima tras el mismo servidor: el límite del servidor
    suite    esta suite, con todas sus garantías
    hooked   la suite con un hook de Flask que no hace nada: cada consulta pasa por Flask
    rabbitmq la suite con los mensajes en un RabbitMQ; solo corre si se pide con --only
    cell     la suite detrás de un HAProxy, como en examples/cells; también solo si se pide
    """
    if only_instructions and not beside:
        raise click.UsageError("--instructions necesita --beside.")
    plan = Plan(1, 1, 10, 1) if quick else Plan(rounds, seconds, IDLE_SAMPLES, STARTS)
    tables: list[report.Rows] = []
    facts: dict[str, Any] = {"plan": plan}
    if startup:
        _startup(tables, facts, plan)
    if growth or verify:
        _long_run(tables, facts, plan, connections[0], only[0] if only else "suite", growth=growth, verify=verify)
    if generators:
        _generators(tables, facts, plan, connections, beside)
    if receptors:
        facts["receptors"] = shared = list(scenarios.receptors(connections[0], plan.seconds, _say))
        tables.append(report.receptors_rows(shared))
    interval = QUICK_INTERVAL if quick else INTERVAL
    if queues:
        facts["queues"] = watched_queues = many_queues.measure(queues, interval, plan.rounds, _say)
        tables.append(report.queues_rows(watched_queues))
    if targets and beside:
        facts["costs"] = costs = many_targets.compare_checkouts(beside, targets, interval, plan.rounds, _say)
        tables.append(report.cost_rows(costs))
    elif targets:
        watched = many_targets.measure(targets, interval, plan.rounds, _say)
        facts["targets"] = watched
        tables.append(report.targets_rows(watched))
        facts["costs"] = costs = [] if quick else many_targets.compare_cost(targets, interval, plan.rounds, _say)
        tables += [report.cost_rows(costs)] if costs else []
    has_mode = any((startup, growth, verify, generators, receptors, targets, queues, only_instructions))
    if not has_mode:
        _side_by_side(tables, facts, plan, connections, only or tuple(CONTESTANTS), beside=beside)
    is_full_comparison = not has_mode and not quick
    if beside and (only_instructions or is_full_comparison):
        _count_instructions(tables, facts, beside, is_required=only_instructions)
    for rows in tables:
        report.show(rows)
    report.save(output, tables, facts)
    click.echo(f"Resultados en {output / 'latest.json'} y {output / 'latest.md'}")
    return Exit.MET


def _side_by_side(
    tables: list[report.Rows],
    facts: dict[str, Any],
    plan: Plan,
    connections: tuple[int, ...],
    names: tuple[str, ...],
    *,
    beside: Path | None = None,
) -> None:
    facts["figures"] = []
    for count in connections:
        if beside:
            figures = list(scenarios.paired(beside, count, plan, _say))
        else:
            figures = list(scenarios.side_by_side(names, count, plan, _say))
        facts["figures"] += figures
        tables.append(report.figures_rows(figures))
        if len(ratios := report.ratios_rows(figures)) > 1:
            tables.append(ratios)


def _count_instructions(tables: list[report.Rows], facts: dict[str, Any], beside: Path, *, is_required: bool) -> None:
    """Add the instructions per check. Unless they are required, a failure only leaves them out of the results."""
    try:
        counts = list(instructions.compare_checkouts(beside, _say))
    except BenchmarkFailed as exc:
        if is_required:
            raise
        _say(str(exc))
        return
    facts["instructions"] = counts
    tables.append(report.instructions_rows(*counts))


def _generators(
    tables: list[report.Rows], facts: dict[str, Any], plan: Plan, users: tuple[int, ...], beside: Path | None
) -> None:
    facts["generators"] = driven = list(in_turn(users, beside, plan, _say))
    tables.append(report.generators_rows(driven))


def _startup(tables: list[report.Rows], facts: dict[str, Any], plan: Plan) -> None:
    facts["startup_seconds"] = taken = sorted(scenarios.start_times(plan.starts, _say))
    header = ["Arranque de «up» hasta estar lista, s", "Mínimo", "Mediana", "Máximo"]
    shown = (taken[0], taken[len(taken) // 2], taken[-1])
    tables.append([header, ["suite", *(f"{seconds:.2f}" for seconds in shown)]])


def _long_run(
    tables: list[report.Rows],
    facts: dict[str, Any],
    plan: Plan,
    connections: int,
    name: str,
    *,
    growth: int | None,
    verify: int | None,
) -> None:
    with Stand(name) as stand:
        measured = Measured(contestants.start(name, stand))
        measured.warm_up(stand)
        slices = list(scenarios.grow(measured, max(growth or 0, verify or 0), connections, plan.seconds, _say))
        facts["slices"] = slices
        if growth:
            tables.append(report.growth_rows(slices))
        if verify:
            facts["verify_seconds"] = taken = scenarios.verify_time(stand)
            tables.append([["«verify»", "Consultas", "Segundos"], ["suite", str(slices[-1].checks), f"{taken:.2f}"]])


def _say(text: str) -> None:
    Console(stderr=True, highlight=False).print(text, style="dim")


def run() -> int:
    """Run the command, mapping errors to a message and an exit code."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # stop the contestants, as on Ctrl-C
    try:
        return int(main(standalone_mode=False) or 0)
    except click.ClickException as exc:
        exc.show()
        return Exit.USAGE
    except click.Abort, KeyboardInterrupt:
        return Exit.INTERRUPTED
    except SuiteError as exc:
        click.echo(str(exc), err=True)
        return Exit.UNAVAILABLE


if __name__ == "__main__":
    sys.exit(run())
