"""Render the result of a capacity search as text, a table, JSON and HTML."""

from collections.abc import Mapping, Sequence
from dataclasses import asdict, replace
from typing import Any, NamedTuple

import numpy as np

from comun.i18n.figures import count, percent
from comun.i18n.language import N_, _, ngettext
from experimento.capacity.queue_growth import QueueTrend
from experimento.capacity.scalability import MIN_LOADS, Scalability, fit_scalability
from experimento.capacity.search import TOLERANCE, Capacity, LoadProbe, SearchEnd
from experimento.exits import Exit
from experimento.judgement.circumstances import list_client_caveats
from experimento.judgement.interventions import list_interventions_of
from experimento.judgement.wording import (
    HEADLINES,
    count_partly_read,
    explain_partly_read,
    format_latency,
    get_stage_title,
    qualify_if_partly_read,
)
from experimento.output.document import (
    Answer,
    Document,
    Emphasis,
    Marked,
    OnPage,
    Paragraph,
    Section,
    Styled,
    Table,
    Text,
    Tone,
    Untrusted,
    join,
)
from experimento.reports.page import draw
from experimento.reports.page import render_page as render_document
from experimento.reports.run_report import EXIT_TONES
from experimento.reports.run_report import get_headline as run_headline
from experimento.runs.latency import END_TO_END, GET
from experimento.stats.verdict import Verdict
from experimento.workload.run import FinishedRun

_POINTS = 120  # points of the plotted curve
_CHARTS = "capacity_charts.html"
_ENDS = {  # `summarize_search` reports the other endings
    SearchEnd.BRACKETED: N_(
        "La búsqueda terminó: lo más probable es que el límite esté como mucho un {share} por encima."
    ),
    SearchEnd.HIGHEST: N_("La búsqueda terminó en la mayor carga permitida (--highest)."),
    SearchEnd.LOWEST: N_("La búsqueda terminó: tampoco cumple la menor carga posible."),
    SearchEnd.PROBES: N_(
        "Se acabaron las pruebas (--probes): lo más probable es que el límite esté entre {low} y {high}, ya que "
        "una prueba suelta puede fallar por azar."
    ),
}


class WarmUp(NamedTuple):
    """The run before the first probe, which the search ignores."""

    load: int
    run: FinishedRun


def format_load(by: str, load: int) -> str:
    """Format a load in the unit of the search: threads or requests per second."""
    if by == "rate":
        return ngettext("{n} petición por segundo", "{n} peticiones por segundo", load, n=count(load))
    return ngettext("{n} hilo a la vez", "{n} hilos a la vez", load, n=count(load))


def get_probe_exit(done: FinishedRun, queue: QueueTrend) -> Exit:
    """Return a probe's verdict: that of its run, unless a queue grew or may have grown unseen."""
    if done.exit not in (Exit.MET, Exit.INCONCLUSIVE):
        return done.exit
    if queue.is_growing:
        return Exit.NOT_MET
    return Exit.INCONCLUSIVE if queue.is_work_hidden else done.exit


def describe_outcome(done: FinishedRun, queue: QueueTrend) -> str:
    """Return a probe's verdict as a short label."""
    code = get_probe_exit(done, queue)
    if code is Exit.BROKEN:
        return run_headline(done.summary)
    if code is Exit.NOT_MET and done.exit is not code:
        return _("La cola crece")
    return _(HEADLINES[code]) if code in HEADLINES else _("Interrumpida")


def summarize_search(
    found: Capacity, by: str, done: Sequence[FinishedRun] = (), warm_up: WarmUp | None = None
) -> list[str]:
    """Return the sentences that summarize a search, finished or not."""
    lines = [_state_capacity(found, by, done)]
    if partly_read := _count_partly_read(done):
        lines.append(_("Aviso: {warning}", warning=explain_partly_read(partly_read)))
    if any("latency_note" in run.summary for run in done):
        lines.append(_("Aviso: algunas latencias incluyen renovar la sesión de [[setup]]; cada prueba dice cuántas."))
    lines += [_("Aviso: {warning}", warning=warning) + "." for warning in _list_hidden_failures(found, done, warm_up)]
    if found.moved_from:
        lines.append(
            _(
                "El límite se mueve: {load} cumplía y al final ya no. Algo se agota o se acumula con la carga (una "
                "fuga, un disco, una cola): la cifra vale para el final y puede seguir bajando.",
                load=count(found.moved_from),
            )
        )
    elif found.proven is not None and not found.confirmed:
        lines.append(_("Esa cifra está sin confirmar: no se repitió al final."))
    if hop := found.saturated_hop:
        title = get_stage_title(hop, done[0].summary["run"]["plan"].get("request") or "" if done else "")
        lines.append(_("Se satura primero el salto «{hop}»: es donde más creció la espera.", hop=title))
    if found.generator_limited:
        lines.append(_("El propio generador fue el límite: la capacidad del sistema puede ser mayor."))
    if found.end is SearchEnd.PROBES and found.proven is None and not found.is_unknown:
        lines.append(_("Se acabaron las pruebas. Repita la búsqueda con un --start menor o con más --probes."))
    elif found.end is SearchEnd.PROBES and all(probe.met for probe in found.probes):
        lines.append(_("Se acabaron las pruebas (--probes) sin que fallara ninguna: el límite puede ser mucho mayor."))
    elif found.end in _ENDS and not found.is_unknown:
        low, high = found.likely
        lines.append(_(_ENDS[found.end], share=percent(TOLERANCE), low=count(low), high=count(high)))
    elif found.end is None:
        lines.append(_("La búsqueda se detuvo antes de acotar la capacidad."))
    if any(probe.queue.is_work_hidden and run.exit is Exit.MET for probe, run in zip(found.probes, done, strict=False)):
        lines.append(
            _(
                "En alguna prueba, los testigos mostraron el trabajo tan pocas veces que no se sabe si la cola crecía. "
                "Escriba cada resultado al momento, por ejemplo con flush=True, o alargue --duration."
            )
        )
    return lines


def _list_connection_warnings(found: Capacity, done: Sequence[FinishedRun]) -> list[str]:
    """Return what the probes on both sides of the limit say of `--connections`, which may be what set that limit."""
    run_by_load = {probe.load: run for probe, run in zip(found.probes, done, strict=False)}
    warnings = []
    for load in (found.proven, found.refuted):
        if load in run_by_load and (warning := run_by_load[load].summary["run"].get("connection_warning")):
            warnings.append(_("en la prueba con {load}, {warning}", load=count(load), warning=warning))
    return warnings


def _list_hidden_failures(found: Capacity, done: Sequence[FinishedRun], warm_up: WarmUp | None) -> list[str]:
    """Return what went wrong without lowering the capacity: a restart, a cold start, or a probe that was outvoted."""
    runs = [warm_up.run, *done] if warm_up else done
    warnings = list_interventions_of(*(run.summary for run in runs))
    if met_runs := [run for probe, run in zip(found.probes, done, strict=False) if probe.met]:
        caveats = list_client_caveats(met_runs[-1].summary["run"]["plan"])
        warnings += [_("en la última prueba que cumplió, {warning}", warning=caveat) for caveat in caveats]
    warnings += _list_connection_warnings(found, done)
    proven = found.proven or 0
    if warm_up and warm_up.load <= proven and (warm_up.run.exit is Exit.NOT_MET or falls_short(warm_up.run)):
        service = warm_up.run.summary["service"]
        warnings.append(
            _(
                "el calentamiento no cuenta, y no cumplió: {good} de {total} servidas, p99 {p99}",
                good=count(service["good"]),
                total=count(service["total"]),
                p99=format_p99(warm_up.run.summary["latency"][GET]),
            )
        )
    if failed_loads := [probe.load for probe in found.probes if probe.refutes(proven)]:
        warnings.append(
            _(
                "la búsqueda atribuyó al azar que no se cumpliera con {loads}",
                loads="; ".join(map(count, sorted(set(failed_loads)))),
            )
        )
    return warnings


def falls_short(run: FinishedRun) -> bool:
    """Return whether a run with complete evidence observed a value that misses a requirement."""
    return not run.summary.get("gaps") and any(map(_misses_requirement, run.summary["requirements"]))


def _misses_requirement(item: Mapping[str, Any]) -> bool:
    """Return whether the observed value misses a requirement, even if the verdict is inconclusive."""
    if item["verdict"] != Verdict.INCONCLUSIVE:
        return bool(item["verdict"] == Verdict.NOT_MET)
    if item["effect"] is None:
        return False  # no data: the run could not be reconciled
    observed = item["observed"]
    if item["limit"] is not None:  # a latency percentile; None means unanswered
        return observed is None or bool(observed > item["limit"])
    return observed is not None and bool(observed < item["target"])


def _state_capacity(found: Capacity, by: str, done: Sequence[FinishedRun]) -> str:
    if not found.probes:
        return _("Capacidad: no se completó ninguna prueba.")
    codes = {get_probe_exit(run, probe.queue) for probe, run in zip(found.probes, done, strict=False)}
    if found.is_unknown or codes == {Exit.INCONCLUSIVE}:
        return _("Capacidad: no se sabe; con ninguna carga se pudo juzgar lo que se exige.")
    return _state_limit(found, by)


def _state_limit(found: Capacity, by: str) -> str:
    is_growing = any(probe.queue.is_growing for probe in found.probes if probe.load == found.refuted)
    if found.proven is None:
        if is_growing:
            return _("Capacidad: la cola crece incluso con {load}.", load=format_load(by, found.refuted or 0))
        return _("Capacidad: ninguna de las cargas probadas cumple los requisitos.")
    proven = format_load(by, found.proven)
    if found.refuted is None:
        return _("Capacidad: al menos {load}; no se llegó a una carga que no cumpla.", load=proven)
    if is_growing:
        return _("Capacidad: {load}; con {more} la cola crece.", load=proven, more=count(found.refuted))
    return _("Capacidad: {load}; con {more} ya no queda demostrado.", load=proven, more=count(found.refuted))


def _count_partly_read(done: Sequence[FinishedRun]) -> int:
    return count_partly_read(*(run.summary for run in done))


def build_report(
    done: Sequence[FinishedRun], found: Capacity, law: Scalability | None, by: str, warm_up: WarmUp | None = None
) -> Document:
    """Return the answer of a search, its charts, and a row for each probe."""
    if found.proven:
        tone = Tone.GOOD
        headline = format_load(by, found.proven)
    elif found.is_unknown or not found.probes:
        tone = Tone.UNSURE
        headline = _("Nada se pudo juzgar")
    else:
        tone = Tone.BAD
        headline = _("Ninguna carga probada cumple")
    headline = qualify_if_partly_read(headline, *(run.summary for run in done))
    axis = _("según los hilos a la vez") if by == "threads" else _("según las peticiones por segundo")
    bars = _(
        "Cada barra es una prueba: el intervalo del {sure} de la parte de las peticiones que lo cumple. Demuestra el "
        "requisito la que queda entera por encima de la línea.",
        sure=percent(0.95),
    )
    missing = _(
        "Una prueba que queda por debajo del eje se dibuja en su borde. Una cuyos fallos llegan todos juntos no tiene "
        "intervalo, ni barra: vea la tabla."
    )
    intervals = [
        Section(
            [_("Requisito"), " ", Styled(requirement["text"], code=True)],
            [Paragraph([bars, missing], Emphasis.NOTE), draw(_CHARTS, "intervals", index, requirement["target"], axis)],
        )
        for index, requirement in enumerate(_collect_intervals(done))
    ]
    knee = _find_knee(found, law)
    throughput: Document = [
        Paragraph(_explain_curve(law, knee, by), Emphasis.NOTE),
        draw(_CHARTS, "throughput", law is not None, knee is not None, axis),
    ]
    probes = list(zip(found.probes, done, strict=True))
    table = _tabulate_probes(probes)
    figure_columns = range(2, len(table.titles) - 1)  # a phone keeps the load, the verdict and what decided it
    in_order = Section(_("Pruebas, en el orden en que se hicieron"), [replace(table, minor=figure_columns)])
    sentences = Paragraph([Untrusted(line, 1_000) for line in summarize_search(found, by, done, warm_up)])
    return [
        OnPage(
            [
                Answer(tone, headline, [sentences]),
                *intervals,
                Section(_("Peticiones servidas por segundo"), throughput),
                in_order,
            ],
            [*([tabulate_by_load(done, found)] if done else []), sentences],  # the first sentence is the answer
        )
    ]


def tabulate_by_load(done: Sequence[FinishedRun], found: Capacity) -> Table:
    """Return one row per probe, sorted by load."""
    return _tabulate_probes(sorted(zip(found.probes, done, strict=True), key=lambda pair: pair[0].load))


def _tabulate_probes(probes: Sequence[tuple[LoadProbe, FinishedRun]]) -> Table:
    rows: list[list[Text]] = []
    for probe, run in probes:
        load, verdict, *figures = _format_cells(probe, run)
        tone = EXIT_TONES.get(get_probe_exit(run, probe.queue), Tone.UNSURE)
        link = Styled(load, link=f"{run.folder.name}/report.html")
        rows.append([link, Marked(tone, verdict), *figures, _name_unmet(run, probe.queue)])
    # A narrow screen can do without the p99s, because the last column has the figure that decided.
    return Table((*_list_column_titles(), _("Sin demostrar")), rows, "<<>>>>><", minor=[3, 4])


def _name_unmet(run: FinishedRun, queue: QueueTrend) -> Text:
    """List the requirements that a probe did not prove. A latency requirement also shows the observed latency."""
    names: list[Text] = [
        [
            Styled(item["text"], code=True),
            f" ({format_latency(item['observed'])})" if item["limit"] and item["effect"] else "",
        ]
        for item in run.summary["requirements"]
        if item["verdict"] != Verdict.MET
    ]
    if queue.is_growing:
        names.append(_("que la cola no crezca (+{time}/s)", time=format_latency(round((queue.growth or 0) * 1e6))))
    elif queue.is_work_hidden:
        names.append(_("que la cola no crezca"))
    return join(", ", names)


def _find_knee(found: Capacity, law: Scalability | None) -> float | None:
    """Return the load at the curve's knee, if the search went that far."""
    return law.knee if law and law.knee <= max(probe.load for probe in found.probes) else None


def _explain_curve(law: Scalability | None, knee: float | None, by: str) -> list[str]:
    if by == "rate":
        return [_("Cuando el servicio llega a su límite, los puntos dejan de subir.")]
    if law is None:
        return [
            _("Sin curva: hacen falta al menos {n} cargas distintas, y que el rendimiento siga esa ley.", n=MIN_LOADS)
        ]
    curve = _(
        "La curva es la ley universal de escalabilidad (Gunther), ajustada a las pruebas, con su banda del {sure}. "
        "Describe el rendimiento, no la latencia: la capacidad es la carga que se juzgó, no la que diga la curva.",
        sure=percent(0.95),
    )
    if not knee:
        return [curve, _("El codo queda más allá de las cargas probadas.")]
    return [
        curve,
        _(
            "Codo: {load}. Con esta carga, un escalado lineal sin contención alcanzaría el rendimiento máximo de la "
            "curva.",
            load=format_load(by, round(knee)),
        ),
    ]


def _list_column_titles() -> tuple[str, ...]:
    return _("Carga"), _("Veredicto"), _("Servicio"), "p99 GET", _("p99 total"), _("Servidas/s"), _("Generador")


def _format_cells(probe: LoadProbe, run: FinishedRun) -> tuple[str, ...]:
    service = run.summary["service"]
    stages = run.summary["latency"]
    return (
        count(probe.load),
        describe_outcome(run, probe.queue),
        percent(service["ratio"]),
        format_p99(stages[GET]),
        format_p99(stages[END_TO_END]),
        count(_compute_throughput(probe, run)),
        _("al límite") if probe.generator_limited else _("holgado"),
    )


def format_p99(stage: Mapping[str, Any]) -> str:
    """Format a stage's 99th percentile; a dash if it was not measured."""
    return format_latency(stage["p99"]) if stage["unanswered"] is not None else "—"


def _compute_throughput(probe: LoadProbe, run: FinishedRun) -> float | None:
    """Return the throughput of successful requests, per second; None if it was not measured."""
    seconds = run.summary["run"]["seconds"]
    service = run.summary["service"]
    if service["good"] is None or not (seconds and service["total"]):
        return None
    if probe.queue.is_growing:  # the work went on after the last response
        load_seconds = run.summary["run"]["plan"].get("duration") or seconds
        seconds = max(seconds, load_seconds + (run.summary["latency"][END_TO_END].get("p99") or 0) / 1e6)
    return service["good"] / seconds


def fit_probes(done: Sequence[FinishedRun], found: Capacity, by: str) -> Scalability | None:
    """Fit the universal scalability law. Returns None for a search by rate, or if no fit is possible."""
    if by != "threads":
        return None
    points = zip(found.probes, map(_compute_throughput, found.probes, done, strict=False), strict=True)
    measured = [(probe.load, throughput) for probe, throughput in points if throughput is not None]
    return fit_scalability([load for load, _throughput in measured], [throughput for _load, throughput in measured])


def serialise_search(
    done: Sequence[FinishedRun], found: Capacity, law: Scalability | None, unit: str
) -> dict[str, Any]:
    """Return the machine-readable result. Each probe's folder holds the details."""
    names = ("alone", "contention", "coherency", "knee")
    return {
        "version": 1,
        "unit": unit,
        "proven": found.proven,
        "refuted": found.refuted,
        "confirmed": found.confirmed,
        "moved_from": found.moved_from,
        "saturated_hop": found.saturated_hop,
        "generator_limited": found.generator_limited,
        **({"partly_read": partly_read} if (partly_read := _count_partly_read(done)) else {}),
        "end": found.end,
        "likely": found.likely,
        "scalability": law and {name: getattr(law, name) for name in names},
        "requirements": [item["text"] for item in done[0].summary["requirements"]] if done else [],
        "probes": [_serialise_probe(probe, run) for probe, run in zip(found.probes, done, strict=True)],
    }


def _serialise_probe(probe: LoadProbe, run: FinishedRun) -> dict[str, Any]:
    throughput = _compute_throughput(probe, run)
    figures = {**asdict(probe), "queue": probe.queue._asdict(), "served": throughput, "folder": run.folder.name}
    if throughput is None:
        figures["unmeasured"] = ["served"]
    return figures


def render_page(
    name: str,
    done: Sequence[FinishedRun],
    found: Capacity,
    law: Scalability | None,
    by: str,
    *,
    warm_up: WarmUp | None = None,
) -> str:
    """Return the HTML report: confidence intervals and throughput by load, and the probes in execution order."""
    loads = np.linspace(1, max((probe.load for probe in found.probes), default=1), _POINTS)
    data = {
        "probes": [
            {"load": probe.load, "served": _compute_throughput(probe, run)}
            for probe, run in zip(found.probes, done, strict=True)
        ],
        "curve": law and [column.tolist() for column in (loads, *law.throughput(loads))],
        "knee": _find_knee(found, law),
        "requirements": _collect_intervals(done),
    }
    report = build_report(done, found, law, by, warm_up)
    return render_document(report, _("Búsqueda de la capacidad"), name, script="capacity.js", data=data)


def _collect_intervals(runs: Sequence[FinishedRun]) -> list[dict[str, Any]]:
    """Return every probe's verdict and bounds for each requirement that has a confidence interval."""
    by_requirement = list(zip(*(run.summary["requirements"] for run in runs), strict=False))
    return [
        {"text": items[0]["text"], "target": items[0]["target"], "probes": [_get_bounds(item) for item in items]}
        for items in by_requirement
        if any(item["low"] is not None for item in items)
    ]


def _get_bounds(item: Mapping[str, Any]) -> dict[str, Any]:
    return {name: item[name] for name in ("verdict", "low", "high")}
