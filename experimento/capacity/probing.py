"""Run the probes of a capacity search. Each probe is a full run with its own folder."""

import time
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any

import click

from comun import files
from comun.config.durations import spoken
from comun.i18n.figures import count, percent
from comun.i18n.language import _
from experimento.capacity.report import outcome, p99, spoken_load
from experimento.capacity.search import MAX_PROBES, Capacity, Probe
from experimento.exits import Exit
from experimento.judgement.measures import measure, medians_of_answered
from experimento.output.terminal import Paint, plain
from experimento.reports.text import EXIT_COLOURS
from experimento.runs import run_folder
from experimento.runs.latency import GET
from experimento.stats.verdict import Verdict
from experimento.workload.run import Done, Run


class Stopped(Exception):
    """Raised when a probe ends the search: it was interrupted, or its accounting is broken."""

    def __init__(self, code: Exit) -> None:
        super().__init__(code.name)
        self.code = code


class Prober:
    """Create and execute a run for each load, and collect the results."""

    def __init__(
        self, make: Callable[[int], Run], folder: Path, by: str, most: int = MAX_PROBES, paint: Paint = plain
    ) -> None:
        self._make = make
        self._folder = folder
        self._by = by
        self._most = most
        self._paint = paint
        self._began = time.monotonic()
        self.done: list[Done] = []
        self.probes: list[Probe] = []

    def __call__(self, load: int) -> Probe:
        """Probe one load. Raises Stopped, and propagates errors from starting the run."""
        number = len(self.probes) + 1
        click.echo(
            _(
                "Prueba {number} de {most} como mucho: {load} ({known})",
                number=number,
                most=self._most,
                load=spoken_load(self._by, load),
                known=", ".join(self._so_far()),
            )
        )
        done = self._carry_out(load, f"{number:02}-{load}")
        hops = medians_of_answered(measure(run_folder.read(done.folder)))
        falls_short = not done.summary.get("gaps") and any(map(_falls_short, done.summary["requirements"]))
        decided = done.exit in (Exit.MET, Exit.NOT_MET) or falls_short
        self.done.append(done)
        self.probes.append(Probe(load, done.exit is Exit.MET, done.attack.fared.limited, decided, hops))
        return self.probes[-1]

    def warm_up(self, load: int) -> None:
        """Run a load and discard the result, because a cold system answers slowly at first. Raises Stopped."""
        click.echo(_("Calentamiento, que no cuenta: {load}", load=spoken_load(self._by, load)))
        name = _("calentamiento")
        self._carry_out(load, f"00-{load}-{name}")

    def _so_far(self) -> Iterator[str]:
        capacity = Capacity(tuple(self.probes))
        yield _("van {time}", time=spoken(time.monotonic() - self._began))
        if capacity.proven is not None:
            yield _("cumple con {load}", load=count(capacity.proven))
        if capacity.refuted is not None:
            yield _("no cumple con {load}", load=count(capacity.refuted))

    def _carry_out(self, load: int, name: str) -> Done:
        run = self._make(load)
        folder = self._folder / name
        folder.mkdir(files.OWN_DIRECTORY)
        done = run.carry_out(folder)
        verdict = self._paint(outcome(done), EXIT_COLOURS.get(done.exit, "yellow"))
        click.echo(f"  {verdict}: {_figures(done)}")
        if done.exit in (Exit.INTERRUPTED, Exit.BROKEN):
            raise Stopped(done.exit)
        return done


def _falls_short(item: Mapping[str, Any]) -> bool:
    """Return whether the observed value misses a requirement, even if the verdict is inconclusive."""
    if item["verdict"] != Verdict.INCONCLUSIVE:
        return bool(item["verdict"] == Verdict.NOT_MET)
    if item["effect"] is None:
        return False  # no data: the run could not be reconciled
    observed = item["observed"]
    if item["limit"] is not None:  # a latency percentile; None means unanswered
        return observed is None or bool(observed > item["limit"])
    return observed is not None and bool(observed < item["target"])


def _figures(done: Done) -> str:
    service = percent(done.summary["service"]["ratio"])
    figures = [_("servicio {share}", share=service), f"p99 {p99(done.summary['latency'][GET])}"]
    return ", ".join([*figures, _("el generador fue el límite")] if done.attack.fared.limited else figures)
