"""The work of `capacity`: turn each load of the search into a run, and write the reports."""

import sys
from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime
from math import ceil, log
from pathlib import Path

import click
from rich.console import Console

from comun import files
from comun.config.durations import spoken
from comun.config.settings import Settings
from comun.i18n import language
from comun.i18n.figures import count
from comun.i18n.language import _
from comun.stats.intervals import ALPHA
from experimento.capacity.probing import Prober, SearchStopped
from experimento.capacity.report import (
    build_report,
    fit_probes,
    format_load,
    get_probe_exit,
    render_page,
    serialise_search,
)
from experimento.capacity.search import Capacity, SearchEnd, search_capacity
from experimento.cli.options import load as load_options
from experimento.cli.options import system as system_options
from experimento.cli.options.requirements import parse_for_system
from experimento.exits import Exit
from experimento.limits import MAX_PROBES, MOST_PROBES
from experimento.output.progress import make_console
from experimento.output.terminal import echo, make_painter, print_document
from experimento.reports.judge_folder import get_default_requirements
from experimento.runs import records
from experimento.runs.records import ConnectionMode
from experimento.stats.outage import DeclaredOutage
from experimento.stats.requirements import Requirement
from experimento.system.reading import System
from experimento.workload.arrivals import Arrivals
from experimento.workload.load import ClosedModel, OpenModel
from experimento.workload.next_step import replace_options
from experimento.workload.run import PreparedRun, RunSpec, count_requests_to_prove

_RESERVE = 3  # multiplies the zero-failure sample size, so that a few failures do not hide the capacity
_MARGIN = 1.2  # multiplies the sample size needed with a declared outage
_LEAST = 100  # minimum requests per probe
_AFTERWARDS = 2.0  # estimated seconds to drain, reconcile and judge a probe
_ANSWER = 0.01  # assumed minimum response time in seconds; avoids dividing by a zero pause


def run_search(
    *,
    by: str | None,
    start: int,
    highest: int,
    duration: float,
    pause: float,
    described: System | None,
    url: str | None,
    timeout: float,
    settle: float | None,
    texts: tuple[str, ...],
    probes: int,
    out: Path,
    lockstep: bool,
    arrivals: str,
    seed: int,
    outage: DeclaredOutage | None,
    connections: str | None,
) -> Exit:
    """Run the search and report its result."""
    settings = Settings.load()
    required = parse_for_system(texts, described)
    system = system_options.choose_system(described, url, settings)
    by = by or _choose_unit(system, connections)
    connection_mode = load_options.choose_connection_mode(click.get_current_context(), is_open=by == "rate")

    def build_model(load: int, least: int) -> ClosedModel | OpenModel:
        if by == "rate":
            return OpenModel(load, max(duration, ceil(least / load)), Arrivals(arrivals), seed)
        return ClosedModel(load, max(ceil(duration / (pause + _ANSWER)), ceil(least / load)), pause, lockstep, seed)

    def build_spec(load: int) -> RunSpec:
        least = count_probe_requests(required or get_default_requirements())
        if outage is not None:
            least = max(
                least,
                ceil(
                    _MARGIN
                    * count_requests_to_prove(required or get_default_requirements(), build_model(load, least), outage)
                ),
            )
        model = build_model(load, least)
        return RunSpec(
            system=system,
            model=model,
            timeout=timeout,
            settle=settle,
            requirements=required,
            outage=outage,
            connection_mode=connection_mode,
            waits_for_backlog=False,  # a probe that leaves a backlog has already failed
        )

    console = make_console()
    probe_seconds = _estimate_seconds(build_spec(start).model)
    PreparedRun(build_spec(start), settings, console)  # fails before the folder is created if the system is unreachable
    folder = records.make_folder(out, _("capacidad"), datetime.now().astimezone(), is_run=False)
    single = replace(build_spec(start), model=ClosedModel(1, 1, 0.0), connection_mode=None)
    prober = Prober(
        lambda load: PreparedRun(build_spec(load), settings, console),
        folder,
        by,
        probes,
        make_painter(),
        make_single=lambda: PreparedRun(single, settings, Console(quiet=True)),
        is_paced=any(witness.kind == "url" for witness in system.tables.witness),
    )
    echo(_describe_forecast(probe_seconds, probes, format_load(by, start)))
    capacity = None
    try:
        prober.warm_up(start)
        capacity = search_capacity(prober, start=start, highest=highest, most=probes)
        if capacity.proven:
            return Exit.MET
        codes = {get_probe_exit(run, probe.queue) for probe, run in zip(prober.probes, prober.done, strict=True)}
        is_refuted = Exit.NOT_MET in codes and not capacity.generator_limited
        return Exit.NOT_MET if is_refuted else Exit.INCONCLUSIVE
    except SearchStopped as exc:
        return exc.code
    finally:
        _write_reports(prober, capacity or Capacity(tuple(prober.probes)), folder, by)


def _choose_unit(system: System, connections: str | None) -> str:
    """Return the load model to search by: the experiment file's, unless the command line implies the other.

    Only a rate shows that a service queues its requests, because users who wait send no more than it serves.
    """
    ctx = click.get_current_context()
    if load_options.select_typed_options(ctx, ("pause", "lockstep")):
        return "threads"
    if connections == ConnectionMode.REPLACE and load_options.select_typed_options(ctx, ("connections",)):
        return "rate"
    is_open = load_options.select_typed_options(ctx, ("arrivals",)) or any(
        getattr(system.tables.load, option) for option in load_options.WAYS
    )
    is_closed = system.is_suite or bool(
        system.tables.load.model_fields_set & {"threads", "requests", "pause", "lockstep"}
    )
    return "rate" if is_open or not is_closed else "threads"


def _estimate_seconds(model: ClosedModel | OpenModel) -> float:
    """Estimate a probe's duration in seconds, assuming immediate responses."""
    load = model.duration if isinstance(model, OpenModel) else model.requests * (model.pause + _ANSWER)
    return load + _AFTERWARDS


def _describe_forecast(probe_seconds: float, probes: int, start: str) -> str:
    """Return a message that estimates the search's duration, given `probe_seconds` seconds per probe."""
    return _(
        "Cada prueba dura unos {each}: con {n} como mucho y el calentamiento, {most}. Duran más si el sistema tarda en "
        "contestar, o por debajo de {start}.",
        each=spoken(probe_seconds),
        n=count(probes),
        most=spoken(probe_seconds * (probes + 1)),
        start=start,
    )


def count_probe_requests(wanted: Sequence[Requirement]) -> int:
    """Return the number of requests that proves the strictest required share, with a margin for a few failures.

    n consecutive successes prove a share s at level alpha when s^n <= alpha.
    """
    shares = [requirement.share for requirement in wanted if requirement.share < 1]
    return max([_LEAST, *(ceil(_RESERVE * log(ALPHA) / log(share)) for share in shares)])


def _write_reports(prober: Prober, capacity: Capacity, folder: Path, by: str) -> None:
    law = fit_probes(prober.done, capacity, by)
    records.write_document(folder / "capacity.json", serialise_search(prober.done, capacity, law, by))
    files.replace(
        folder / "capacity.html", render_page(folder.name, prober.done, capacity, law, by, warm_up=prober.warm_up_run)
    )
    print_document(build_report(prober.done, capacity, law, by, prober.warm_up_run))
    click.echo(_("Informe: {path}", path=folder / "capacity.html"))
    if capacity.end is SearchEnd.PROBES and not capacity.is_unknown:
        click.echo(_("Para seguir buscando: {command}", command=_build_longer_search(capacity)))


def _build_longer_search(capacity: Capacity) -> str:
    """Return this command with more probes. It starts at the proven load, or else below all that were tried."""
    lowest = min(probe.load for probe in capacity.probes)
    start = capacity.proven or max(1, lowest // 2)
    probes = min(MOST_PROBES, max(MAX_PROBES, 2 * len(capacity.probes)))
    return replace_options(language.command(), sys.argv[1:], {"--start": str(start), "--probes": str(probes)})
