"""The monitor's availability test: a number of threads each make a number of requests. See `--help`.

This script is the simplest entry point to `experimento/`. It ends with seven summary lines in a fixed format, followed
by the verdict and the next command, since the percentage alone proves nothing.
"""

import itertools
import sys
from pathlib import Path
from typing import TYPE_CHECKING

from experimento import environment

environment.enter()

import click
from rich.text import Text

from comun.config.settings import Settings
from comun.i18n.language import _
from experimento.__main__ import OPTIONS, lang
from experimento.__main__ import run as run_command
from experimento.cli.options import common as common_options
from experimento.cli.options import system as system_options
from experimento.cli.options.requirements import choose_test_requirements, outage, require
from experimento.exits import Exit
from experimento.output.progress import ProgressBar
from experimento.output.terminal import echo, make_painter
from experimento.runs.records import Record, RequestOutcome
from experimento.stats.outage import DeclaredOutage

if TYPE_CHECKING:
    from experimento.system.reading import System

threads_count = 100
thread_requests = 10

EXPECTED = 99  # per cent; the limit of the seventh line and of the verdict
WITHOUT_CODE = {
    RequestOutcome.ACCEPTED: "aceptada",
    RequestOutcome.REFUSED: "rechazada",
    RequestOutcome.FAILED: "sin conexión",
    RequestOutcome.UNKNOWN: "sin respuesta",
}
MEANINGS = {
    Exit.MET: _("el requisito se cumple"),
    Exit.NOT_MET: _("el requisito no se cumple"),
    Exit.INCONCLUSIVE: _("las pruebas no bastan, porque el intervalo aún incluye el límite o falta evidencia"),
    Exit.BROKEN: _("alguna consulta se perdió, cuenta dos veces o no coincide con su registro"),
    Exit.INTERRUPTED: _("la prueba se interrumpió"),
}


@click.command(
    context_settings={"help_option_names": ["-h", "--help"]},
    options_metavar=OPTIONS,
    help=_("""Prueba de disponibilidad del monitor.

    Imprime una línea por petición, el resumen, el veredicto con su intervalo y la siguiente orden. Todos los detalles
    están en el informe. Los valores por omisión se cambian arriba en este archivo: threads_count, thread_requests
    y EXPECTED.

    \b
    Ejemplos:
      python test_monitor.py
      python test_monitor.py --threads 300
      python test_monitor.py --threads 1000 --requests 10 --pause 500ms
      python test_monitor.py --requests 100 --outage 20
      python test_monitor.py --require 'service>=99.9%' --require 'p99<500ms'
      python test_monitor.py --url http://127.0.0.1:5001/status --timeout 30s

    Termina con 0 si el requisito se cumple, 1 si no, 2 si no es concluyente, 3 si hay peticiones perdidas o
    duplicadas o la evidencia se contradice, 64 si la orden está mal escrita, 69 si el monitor no responde, 77 si no
    deja entrar y 130 si se interrumpe.
    """),
)
@common_options.threads(default=threads_count)
@common_options.each(default=thread_requests)
@common_options.pause
@common_options.lockstep
@system_options.experiment
@common_options.url
@common_options.timeout
@require
@outage
@common_options.out
@lang
def command(
    *,
    threads: int,
    requests: int,
    pause: float,
    lockstep: bool,
    described: "System | None",
    url: str | None,
    timeout: float,
    texts: tuple[str, ...] = (),
    outage: DeclaredOutage | None,
    out: Path,
) -> Exit:
    """Send the requests, judge the run and print the summary."""
    # Imported here, so that --help and a mistyped option need not wait for the load generator.
    from experimento.reports.run_report import list_brief_lines
    from experimento.workload.load import ClosedModel
    from experimento.workload.next_step import describe_next_step
    from experimento.workload.run import RunSpec, run_and_report

    settings = Settings.load()
    requirements, limit = choose_test_requirements(texts, EXPECTED, described)
    order = RunSpec(
        system=system_options.choose_system(described, url, settings),
        model=ClosedModel(threads, requests, pause, lockstep),
        timeout=timeout,
        settle=described.defaults()["settle"] if described else None,
        requirements=requirements,
        outage=outage,
    )
    done = run_and_report(order, settings, out=out, name="monitor", show=Lines(), is_quiet=True)
    print()
    if made := done.attack.records:
        print("\n".join(closing_lines(threads, requests, made, limit)), end="\n\n")
    echo("\n".join(list_brief_lines(done.summary, make_painter())))
    print(_("Informe: {path}", path=done.folder / "report.html"))
    code = int(done.exit)
    meaning = MEANINGS[done.exit]
    echo(_("El porcentaje por sí solo no decide. Código de salida {code}: {meaning}.", code=code, meaning=meaning))
    if step := describe_next_step(done.summary, order, "python test_monitor.py", sys.argv[1:], done.attack.records):
        echo(step)
    return done.exit


class Lines:
    """Prints one line per request; on a terminal, in colour above the progress bar."""

    def __init__(self) -> None:
        self._numbers = itertools.count(1)

    def __call__(self, new: list[Record], bar: ProgressBar) -> None:
        """Print the lines of the requests that have just ended."""
        lines = [
            (request_line(next(self._numbers), record), record.outcome is RequestOutcome.ACCEPTED) for record in new
        ]
        if not lines:
            return
        if sys.stdout.isatty():
            bar.print(Text("\n").join(Text(line, style="green" if good else "red") for line, good in lines))
        else:
            print("\n".join(line for line, _ in lines), flush=True)


def request_line(number: int, record: Record) -> str:
    """Format a request's HTTP status, or the reason it has none, and its latency in seconds."""
    seconds = (record.latency or 0) / 1e6
    return f"Petición {number}: {record.code or WITHOUT_CODE[record.outcome]}, {seconds:.3f}"


def closing_lines(threads: int, requests: int, made: list[Record], limit: float | None = None) -> list[str]:
    """Return the seven summary lines. A percentage below the limit or 100 is never rounded up to it."""
    limit = limit or EXPECTED
    good = sum(record.outcome is RequestOutcome.ACCEPTED for record in made)
    exact = 100 * good / len(made)
    shown = round(exact, 2)
    if any(exact < bound <= shown for bound in (limit, 100)):
        shown = round(shown - 0.01, 2)
    return [
        f"El número de hilos fue: {threads}",
        f"El número de peticiones por hilo fue de: {requests}",
        f"Número de peticiones totales: {len(made)}",
        f"Número de peticiones con éxito: {good}",
        f"Número de peticiones fallidas: {len(made) - good}",
        f"Porcentaje de disponibilidad: {shown}%",
        f"El sistema {'cumple' if exact >= limit else 'no cumple'} con la disponibilidad esperada",
    ]


if __name__ == "__main__":
    sys.exit(run_command(command))
