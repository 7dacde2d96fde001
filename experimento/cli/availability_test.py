"""The options, the load and the verdict of `test_monitor.py`."""

import itertools
import sys
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any

from rich.text import Text

from comun.config.settings import Settings, get_user_environment
from comun.i18n.figures import percent
from comun.i18n.language import N_, _
from experimento.cli import localized
from experimento.cli.options import common as common_options
from experimento.cli.options import system as system_options
from experimento.cli.options.requirements import choose_test_requirements, outage, require
from experimento.cli.unread_settings import describe_settings_of_other_terminal
from experimento.exits import Exit
from experimento.output.progress import ProgressBar
from experimento.output.terminal import echo, make_painter
from experimento.runs.exports import note_redirected_output
from experimento.runs.records import Record, RequestOutcome
from experimento.stats.outage import DeclaredOutage
from experimento.supervision import running

if TYPE_CHECKING:
    from experimento.system.reading import System
    from experimento.workload.run import FinishedRun, RunSpec

_WITHOUT_CODE = {
    RequestOutcome.ACCEPTED: "aceptada",
    RequestOutcome.REFUSED: "rechazada",
    RequestOutcome.FAILED: "sin conexión",
    RequestOutcome.UNKNOWN: "sin respuesta",
}
_MEANINGS = {
    Exit.MET: N_("el requisito se cumple"),
    Exit.NOT_MET: N_("el requisito no se cumple"),
    Exit.INCONCLUSIVE: N_("las pruebas no bastan; la línea con ≈ dice qué falta"),
    Exit.BROKEN: N_("alguna consulta se perdió, cuenta dos veces o no coincide con su registro"),
    Exit.INTERRUPTED: N_("la prueba se interrumpió"),
}
_HELP = N_("""Prueba de disponibilidad del monitor.

    Imprime una línea por petición, el resumen, el veredicto con su intervalo y la siguiente orden. Todos los detalles
    están en el informe. Los valores por omisión se cambian arriba en este archivo: threads_count, thread_requests
    y EXPECTED.

    \b
    Ejemplos:
      python test_monitor.py
      python test_monitor.py --threads 300
      python test_monitor.py --threads 1000 --requests 10 --pause 500ms
      python test_monitor.py --requests 100 --outage 20
      python test_monitor.py --require "service>=99.9%" --require "p99<500ms"
      python test_monitor.py --url http://127.0.0.1:5001/status --timeout 30s

    Termina con 0 si el requisito se cumple, 1 si no, 2 si no es concluyente, 3 si hay peticiones perdidas o
    duplicadas o la evidencia se contradice, 64 si la orden está mal escrita, 69 si el monitor no responde, 77 si no
    deja entrar y 130 si se interrumpe.
    """)
FormatLine = Callable[[int, int | str, float], str]  # a request's number, its HTTP status or what happened, and seconds


@dataclass(kw_only=True)
class AvailabilityTest:
    """One run of the script. The arguments are its options."""

    threads: int
    requests: int
    pause: float
    lockstep: bool
    described: System | None
    url: str | None
    timeout: float
    texts: tuple[str, ...] = ()
    outage: DeclaredOutage | None
    out: Path
    limit: float = field(init=False)  # per cent, for the seventh line; `--require` can replace the script's own
    _order: RunSpec = field(init=False)
    _done: FinishedRun = field(init=False)

    def send_requests(self, expected: float, format_line: FormatLine) -> list[Record]:
        """Run the load, print a line for each request, and store the run. `expected` is the required percentage."""
        from experimento.workload.load import ClosedModel
        from experimento.workload.run import RunSpec, run_and_report

        settings = Settings.load()
        requirements, self.limit = choose_test_requirements(self.texts, expected, self.described)
        self._order = RunSpec(
            system=system_options.choose_system(self.described, self.url, settings),
            model=ClosedModel(self.threads, self.requests, self.pause, self.lockstep),
            timeout=self.timeout,
            settle=self.described.tables.load.settle if self.described else None,
            requirements=requirements,
            outage=self.outage,
        )
        show = _RequestPrinter(format_line)
        self._done = run_and_report(self._order, settings, out=self.out, name="monitor", show=show, is_quiet=True)
        print()  # noqa: T201
        return self._done.attack.records

    @property
    def is_refuted(self) -> bool:
        """Whether the verdict is "not met", or checks were lost. The seventh line must not say "cumple" then."""
        from experimento.judgement.accounting import count_unallowed
        from experimento.stats.verdict import Verdict

        summary = self._done.summary
        accounting = summary["accounting"]
        has_losses = accounting is not None and count_unallowed(accounting, "lost") > 0
        return summary["verdict"] == Verdict.NOT_MET or has_losses

    def print_verdict(self) -> Exit:
        """Print the verdict with its interval, the report's path and the next command. Return the exit code."""
        from experimento.comparison.suggestion import suggest_comparison
        from experimento.reports.run_report import list_brief_lines
        from experimento.workload.next_step import describe_next_step

        done = self._done
        if not self.described:
            for warning in describe_settings_of_other_terminal(running.find(Settings.load()), get_user_environment()):
                echo(warning)
        if done.attack.records:
            if reason := self._explain_disagreement():
                echo(reason)
            print()  # noqa: T201
        echo("\n".join(list_brief_lines(done.summary, make_painter())))
        print(_("Informe: {path}", path=done.folder / "report.html"))  # noqa: T201 `echo` would wrap the path
        code = int(done.exit)
        meaning = _(_MEANINGS[done.exit])
        echo(_("El porcentaje por sí solo no decide. Código de salida {code}: {meaning}.", code=code, meaning=meaning))
        records = done.attack.records
        if step := describe_next_step(done.summary, self._order, "python test_monitor.py", sys.argv[1:], records):
            echo(step)
        if suggestion := suggest_comparison(done.folder):
            echo(suggestion)
        return done.exit

    def _explain_disagreement(self) -> str:
        """Say why the seventh line and the verdict contradict each other; "" if they do not."""
        records = self._done.attack.records
        accepted = sum(record.outcome is RequestOutcome.ACCEPTED for record in records)
        is_line_met = 100 * accepted / len(records) >= self.limit and not self.is_refuted
        requirements = self._done.summary["requirements"]
        if is_line_met and self._done.exit is Exit.BROKEN:
            return _("Esa línea solo cuenta las peticiones aceptadas, pero {why}.", why=_(_MEANINGS[Exit.BROKEN]))
        if not is_line_met and self._done.exit is Exit.MET:
            return _(
                "Esa línea exige que se acepte el {limit} de las peticiones. El veredicto solo juzga: {requirements}",
                limit=percent(self.limit / 100),
                requirements=", ".join(item["text"] for item in requirements),
            )
        return ""


def make_command(run_test: Callable[[AvailabilityTest], Exit], threads: int, requests: int) -> localized.Command:
    """Return the command that reads the options and calls `run_test`. `threads` and `requests` are their defaults."""

    @localized.command(context_settings={"help_option_names": ["-h", "--help"]}, help=_HELP)
    @common_options.threads(default=threads)
    @common_options.each(default=requests)
    @common_options.pause
    @common_options.lockstep
    @system_options.experiment
    @common_options.url
    @common_options.timeout
    @require
    @outage
    @common_options.out
    @localized.lang
    def command(**options: Any) -> Exit:
        with note_redirected_output():
            return run_test(AvailabilityTest(**options))

    return command


class _RequestPrinter:
    """Prints one line per request; on a terminal, in colour above the progress bar."""

    def __init__(self, format_line: FormatLine) -> None:
        self._format_line = format_line
        self._numbers = itertools.count(1)

    def __call__(self, new: list[Record], bar: ProgressBar) -> None:
        """Print the lines of the requests that have just ended."""
        lines = [(self._format(record), record.outcome is RequestOutcome.ACCEPTED) for record in new]
        if not lines:
            return
        if sys.stdout.isatty():
            bar.print(Text("\n").join(Text(line, style="green" if is_good else "red") for line, is_good in lines))
        else:
            print("\n".join(line for line, _is_good in lines), flush=True)  # noqa: T201

    def _format(self, record: Record) -> str:
        status = record.code or _WITHOUT_CODE[record.outcome]
        seconds = (record.latency or 0) / 1e6
        return self._format_line(next(self._numbers), status, seconds)
