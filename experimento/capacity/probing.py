"""Run the probes of a capacity search. Each probe is a full run with its own folder."""

import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import numpy as np

from comun import files
from comun.config.durations import spoken
from comun.i18n.figures import count, percent
from comun.i18n.language import _
from experimento.capacity.queue_growth import QueueTrend, measure_queue_trend
from experimento.capacity.report import WarmUp, describe_outcome, falls_short, format_load, format_p99, get_probe_exit
from experimento.capacity.search import Capacity, LoadProbe
from experimento.exits import Exit
from experimento.judgement.measures import Measures, compute_hop_medians, measure_run
from experimento.judgement.wording import qualify_if_partly_read
from experimento.limits import MAX_PROBES
from experimento.output.terminal import Paint, echo, plain
from experimento.reports.run_report import EXIT_COLOURS
from experimento.runs import run_folder
from experimento.runs.latency import GET
from experimento.runs.records import RequestOutcome
from experimento.stats.intervals import Flags
from experimento.workload.run import FinishedRun, PreparedRun

_LONGEST_REST = 600.0  # seconds that the next probe waits for a backlog, at most
_REST_PAUSE = 1.0  # seconds between the single requests that look for it


class SearchStopped(Exception):
    """Raised when a probe ends the search: it was interrupted, or its accounting is broken."""

    def __init__(self, code: Exit) -> None:
        super().__init__(code.name)
        self.code = code


class Prober:
    """Create and execute a run for each load, and collect the results."""

    def __init__(
        self,
        make: Callable[[int], PreparedRun],
        folder: Path,
        by: str,
        most: int = MAX_PROBES,
        paint: Paint = plain,
        *,
        make_single: Callable[[], PreparedRun] | None = None,
        is_paced: bool = False,
    ) -> None:
        """`make_single` makes a run of one request, to wait for a backlog with. `is_paced`: a witness is a URL."""
        self._make_single = make_single
        self._is_paced = is_paced
        self._backlog_ends_by = 0.0  # monotonic seconds
        self._make_run = make
        self._folder = folder
        self._unit = by
        self._max_probes = most
        self._paint = paint
        self._started_at = time.monotonic()
        self.done: list[FinishedRun] = []
        self.probes: list[LoadProbe] = []
        self.warm_up_run: WarmUp | None = None

    def __call__(self, load: int) -> LoadProbe:
        """Probe one load. Raises Stopped, and propagates errors from starting the run."""
        self._wait_for_backlog()
        number = len(self.probes) + 1
        echo(
            _(
                "Prueba {number} de {most} como mucho: {load} ({known})",
                number=number,
                most=self._max_probes,
                load=format_load(self._unit, load),
                known=", ".join(self._describe_progress()),
            )
        )
        probe, result = self._run_load(load, f"{number:02}-{load}")
        self.done.append(result)
        self.probes.append(probe)
        return probe

    def warm_up(self, load: int) -> None:
        """Run a load that the search ignores, because a cold system answers slowly at first. Raises Stopped."""
        echo(_("Calentamiento, que no cuenta: {load}", load=format_load(self._unit, load)))
        name = _("calentamiento")
        self.warm_up_run = WarmUp(load, self._run_load(load, f"00-{load}-{name}")[1])

    def _describe_progress(self) -> Iterator[str]:
        capacity = Capacity(tuple(self.probes))
        yield _("van {time}", time=spoken(time.monotonic() - self._started_at))
        if capacity.proven is not None:
            yield _("cumple con {load}", load=count(capacity.proven))
        if capacity.refuted is not None:
            yield _("sin demostrar con {load}", load=count(capacity.refuted))

    def _run_load(self, load: int, name: str) -> tuple[LoadProbe, FinishedRun]:
        prepared = self._make_run(load)
        folder = self._folder / name
        folder.mkdir(files.OWN_DIRECTORY)
        started = time.monotonic()
        result = prepared.carry_out(folder)
        run = run_folder.read_run(result.folder)
        measures = measure_run(run)
        self._backlog_ends_by = time.monotonic() + _bound_backlog(run, measures, time.monotonic() - started)

        queue = measure_queue_trend(run, measures, is_paced=self._is_paced)
        code = get_probe_exit(result, queue)
        decided = code in (Exit.MET, Exit.NOT_MET) or falls_short(result)
        limited = _was_generator_the_limit(result, queue)
        probe = LoadProbe(load, code is Exit.MET, limited, decided, compute_hop_medians(measures), queue)
        outcome = qualify_if_partly_read(describe_outcome(result, queue), result.summary)
        echo(f"  {self._paint(outcome, EXIT_COLOURS.get(code, 'yellow'))}: {_format_figures(result, probe)}")
        if code in (Exit.INTERRUPTED, Exit.BROKEN):
            raise SearchStopped(code)
        return probe, result

    def _wait_for_backlog(self) -> None:
        """Send single requests until one is done, which shows that the queue before it is gone. Raises Stopped."""
        if self._make_single is None or time.monotonic() >= self._backlog_ends_by:
            return
        echo(_("Esperando a que el sistema termine el trabajo pendiente…"))
        while time.monotonic() < self._backlog_ends_by:
            with tempfile.TemporaryDirectory(dir=self._folder) as folder:
                result = self._make_single().carry_out(Path(folder))
                run = run_folder.read_run(result.folder)
            if result.exit is Exit.INTERRUPTED:
                raise SearchStopped(result.exit)
            if _flag_done(run, measure_run(run)).all():
                return
            time.sleep(_REST_PAUSE)


def _was_generator_the_limit(result: FinishedRun, queue: QueueTrend) -> bool:
    """Return whether the generator may have decided a probe.

    Late requests alone do not: an open load that passes has paid for the delay, and a queue's growth leaves it out.
    """
    stats = result.attack.fared
    has_passed_on_schedule = result.exit is Exit.MET and result.summary["run"]["plan"].get("model") == "open"
    if has_passed_on_schedule or queue.is_growing:
        return stats.busy
    return stats.limited


def _flag_done(run: run_folder.Run, measures: Measures) -> Flags:
    """Flag the requests whose work is known to have ended, however late."""
    return measures.answered if run.reconciled else measures.accepted


def _bound_backlog(run: run_folder.Run, measures: Measures, seconds: float) -> float:
    """Return twice the seconds that a run's unfinished requests take, at the pace of those that ended in `seconds`."""
    is_done = _flag_done(run, measures)
    has_timed_out = np.array([record.outcome is RequestOutcome.UNKNOWN for record in run.counted], bool)
    unfinished = int((has_timed_out | (measures.accepted & ~is_done)).sum())
    if not (unfinished and is_done.any()):  # a system that does nothing is not worth waiting for
        return 0.0
    return min(_LONGEST_REST, _REST_PAUSE + 2 * seconds * unfinished / int(is_done.sum()))


def _format_figures(result: FinishedRun, probe: LoadProbe) -> str:
    service = percent(result.summary["service"]["ratio"])
    figures = [_("servicio {share}", share=service), f"p99 {format_p99(result.summary['latency'][GET])}"]
    return ", ".join([*figures, _("el generador fue el límite")] if probe.generator_limited else figures)
