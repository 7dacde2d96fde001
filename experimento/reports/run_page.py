"""The blocks of a run's report that only its page shows: the cards of availability, the charts and the method."""

from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise
from typing import Any

from comun.i18n.figures import count, decimal, percent
from comun.i18n.language import _, ngettext
from experimento.exits import Exit
from experimento.judgement import wording
from experimento.judgement.accounting import count_unallowed
from experimento.judgement.detection import read_detection
from experimento.judgement.models import EventEntry, Share, Summary, TimeAvailability, TrailSample
from experimento.judgement.unmeasured import get_measured_count
from experimento.output.document import (
    Block,
    Bullets,
    Columns,
    Details,
    Document,
    Drawing,
    Emphasis,
    Facts,
    Item,
    Marked,
    Moment,
    Paragraph,
    Section,
    Styled,
    Table,
    Text,
    Tone,
    Untrusted,
    join,
    mark,
)
from experimento.reconciliation.findings import FINDING_TITLES
from experimento.reports import detection
from experimento.reports.page import draw, format_timestamp
from experimento.reports.plots import build_detection_plot
from experimento.reports.provenance import MODELS
from experimento.reports.run_events import drop_covered_events
from experimento.runs.events import EventKind
from experimento.runs.latency import END_TO_END, GET
from experimento.runs.legacy_messages import MAX_MESSAGE_LENGTH
from experimento.runs.run_folder import FINDINGS
from experimento.stats.formatting import format_duration
from observatorio.watch.outages import BROKER

_CHARTS = "run_charts.html"
_LANES = 12  # targets whose incidents are drawn; the list has all of them
_COLOURS = 5  # of hops, in report.css
_BAD = (
    EventKind.ENDED,
    EventKind.STOPPED,
    EventKind.KILLED,
    EventKind.GIVEN_UP,
    EventKind.LOST,
    EventKind.NOTED,
    EventKind.SILENT,
    EventKind.DOWN,
)  # event markers on the time axis
_GOOD = (EventKind.READY, EventKind.BACK)


def build_availability(
    summary: Summary, target: float | None, budget: str | None, *, is_answers_only: bool
) -> Document:
    """Return a card for each kind of availability, and how they differ. `target` is that of `service`."""
    cards = [
        Section(
            _("Disponibilidad del servicio"),
            _describe_service(summary, target, budget, is_answers_only=is_answers_only),
        )
    ]
    kinds = [
        (
            _("Del servicio, por petición"),
            _("Cuántas de las peticiones previstas se sirvieron. Es la que juzga un requisito como `service>=99%`."),
        ),
        (
            _("Del servicio, por tiempo"),
            _(
                "Cuánto tiempo estuvo en servicio. Un corte empieza en la primera petición que no se sirve y acaba en "
                "la "
                "siguiente que sí. Solo puede demostrarla una carga abierta, que sigue preguntando mientras nadie "
                "contesta."
            ),
        ),
    ]
    if summary["service"]["by_time"] is not None:
        cards.append(Section(_("Disponibilidad del servicio por tiempo"), _describe_uptime(summary, target)))
    if _is_suite(summary):
        cards.append(Section(_("Disponibilidad que informa el receptor"), _describe_reported(summary)))
        kinds.append(
            (
                _("La que informa el receptor"),
                _("Cuántas de las respuestas dicen «Disponible :)». Habla del receptor, y no de la suite."),
            )
        )
    return [Columns(cards), Details(_("Qué significa cada disponibilidad"), [Facts(kinds)])]


def _describe_service(summary: Summary, target: float | None, budget: str | None, *, is_answers_only: bool) -> Document:
    service = summary["service"]
    numbers = {"good": count(service["good"]), "total": count(service["total"])}
    if wording.lacks_work_times(summary):
        basis = _("Por petición: {good} de {total} previstas aceptadas y terminadas, sin medir cuándo", **numbers)
    elif service["basis"] == "answered":
        time = format_duration(service["deadline"] * 1e6)
        basis = _("Por petición: {good} de {total} previstas aceptadas y respondidas en {time}", time=time, **numbers)
    elif is_answers_only:
        basis = _("Por petición: {good} de {total} previstas con la respuesta esperada", **numbers)
    else:
        basis = _("Por petición: {good} de {total} previstas aceptadas (la ejecución no se pudo conciliar)", **numbers)
    if service["good"] is None:
        return [_show_figure(None), _note(_to_sentence(wording.explain_missing_interval(service, summary)))]
    notes = [f"{budget}."] if budget else []
    if service["effect"] > 1:
        notes.append(
            _(
                "Las no servidas llegan, o pueden llegar, en grupos: la muestra equivale a unas {n} peticiones "
                "independientes.",
                n=count(service["total"] / service["effect"]),
            )
        )
    return [
        _show_figure(wording.round_service_ratio(summary)),
        _note(basis),
        _draw_share(summary, service, target, _("requisito: {share}", share=percent(target))),
        _note(*notes),
    ]


def _describe_uptime(summary: Summary, target: float | None) -> Document:
    ratio = summary["service"]["by_time"]
    downtime = summary["downtime"]
    if (proven := downtime["proven"]) is None:
        return [_show_figure(ratio), _note(_to_sentence(_(wording.BY_TIME)))]
    notes: list[Text] = []
    if proven["verdict"]:
        notes.append(Marked(Tone(proven["verdict"]), _to_sentence(wording.describe_time_verdict(proven))))
    if downtime["outages"]:
        notes.append(_to_sentence(wording.describe_mean_times(proven)))
    share = {"ratio": ratio, "bounded": True, "low": proven["low"], "high": proven["high"]}
    interval = wording.describe_interval(proven["low"], proven["high"])
    return [
        _show_figure(ratio),
        _note(wording.capitalise_first(wording.describe_outages(downtime))),
        draw(_CHARTS, "interval", share, _choose_axis_floor(proven, target), interval, target, ""),
        _note(*notes),
    ]


def _describe_reported(summary: Summary) -> Document:
    if (reported := summary["reported"]) is None:
        return [
            _show_figure(None),
            _note(_("La ejecución no se pudo conciliar: no se sabe qué respondió el receptor.")),
        ]
    setting = reported["setting"]
    self_check: list[Text] = [Untrusted(line, len(line)) for line in wording.describe_edited_difference(summary)]
    if reported["fits"]:
        self_check = [Marked(Tone.GOOD, _("Encaja con lo configurado: el instrumento mide bien."))]
    elif reported["fits"] is not None:
        self_check = [Marked(Tone.BAD, _("No encaja con lo configurado: revise el instrumento."))]
    return [
        _show_figure(reported["ratio"]),
        _note(
            _(
                "{good} de {total} respuestas dicen «Disponible :)»",
                good=count(reported["good"]),
                total=count(reported["total"]),
            )
        ),
        _draw_share(summary, reported, setting, _("configurado: {share}", share=percent(setting))),
        _note(*self_check),
    ]


def _draw_share(summary: Summary, share: Share, limit: float | None, label: str) -> Drawing:
    """Draw a share and its confidence interval beside a `limit`, which `label` names."""
    if share["bounded"]:
        interval = wording.describe_interval(share["low"], share["high"])
    else:
        interval = wording.explain_missing_interval(share, summary)
    return draw(_CHARTS, "interval", share, _choose_axis_floor(share, limit), interval, limit, label)


def build_detection_chart(summary: Summary) -> Document:
    """Return the chart of each repetition's time to detect, if the run repeated a fault."""
    if not (plot := build_detection_plot(summary)):
        return []
    note = _("Cada punto es una repetición del fallo. Un fallo no detectado se dibuja en el borde superior.")
    return [draw("plots.html", "detection_times", plot), _note(note)]


def build_time_charts(summary: Summary, target: float | None) -> Document:
    """Return the charts that share the run's time axis. `report.js` fills them."""
    if summary["run"]["plan"].get("outage"):
        note = _(
            "Acumulada desde el inicio, con su intervalo del {sure}, que no cuenta con los cortes declarados; el "
            "veredicto, sí.",
            sure=percent(0.95),
        )
    else:
        note = _(
            "Acumulada desde el inicio, con su intervalo del {sure}: se estrecha a medida que hay más peticiones, y el "
            "veredicto llega cuando queda entera por encima o por debajo del requisito.",
            sure=percent(0.95),
        )
    service = {**summary["service"], "ratio": wording.round_service_ratio(summary)}
    charts: list[Block] = []
    if service["ratio"] is not None:
        charts += [_note(note), draw(_CHARTS, "availability", service, summary["timeline"], target)]
    if (lanes := build_incident_lanes(summary)) and (incidents := summary.get("incidents")):
        remarks = [
            (detection.get_target_title(entry["target"]), detection.explain_unobserved_time(entry))
            for entry in incidents["list"]
        ]
        entries = list(zip(incidents["list"], remarks, strict=True))
        chart = draw(_CHARTS, "incidents", entries, lanes, detection.describe_undetected(incidents))
        charts.append(Section(_("Incidentes"), [chart]))
    if any(summary["timeline"]["latency"].values()):
        chart = draw(_CHARTS, "latency", summary["timeline"], wording.get_stage_titles(summary))
        charts.append(Section(_("Latencia a lo largo del tiempo"), [chart]))
    return [*charts, draw(_CHARTS, "event_keys", collect_axis_marks(summary))]


def has_hops(summary: Summary) -> bool:
    return not summary["latency"].keys() <= {GET, END_TO_END}


def explain_latencies(summary: Summary) -> Paragraph:
    """Explain what the time of a hop includes."""
    if _is_suite(summary):
        hops = _(
            "Cada salto cuenta el servicio del anterior y la espera en la cola entre los dos; en cada consulta, los "
            "cinco suman el tiempo de extremo a extremo."
        )
    elif summary["run"]["plan"].get("timed_by_witness"):
        hops = _("El trabajo cuenta hasta la primera lectura de los testigos que lo muestra.")
    elif has_hops(summary):
        hops = _("Cada salto cuenta lo que alarga el camino: desde que terminó todo lo anterior hasta que terminó él.")
    else:
        hops = ""
    return _note([_("Desde el momento previsto de cada petición."), " ", hops])


def build_trails(summary: Summary) -> Section:
    """Return sample requests, each with its time divided among the hops."""
    title = _("Recorridos de muestra")
    stages = wording.get_stage_titles(summary)
    hops = [stage for stage in stages if stage not in (GET, END_TO_END)]
    if summary["run"]["plan"].get("timed_by_witness"):
        return Section(title, [_note(_("Los testigos solo muestran el final de cada petición."))])
    if summary["accounting"] and not hops:
        return Section(title, [_note(_to_sentence(_("se sabe que las peticiones terminaron, pero no cuándo")))])
    if not summary["trails"] or not hops:  # there are no hops after a clock step
        return Section(
            title, [_note(_("No hay recorridos: la ejecución no se pudo conciliar o ninguna petición se aceptó."))]
        )
    if _is_suite(summary):
        note = _("Consultas reales; cada barra reparte el tiempo total entre los cinco saltos.")
    else:
        note = _("Peticiones reales; cada barra reparte el tiempo total entre los saltos.")
    trails = [_add_hop_durations(trail, hops) for trail in summary["trails"]]
    colours = {hop: number % _COLOURS + 1 for number, hop in enumerate(hops)}
    chart = draw(_CHARTS, "trails", trails, colours, stages, _get_stage_names(summary), wording.get_end_titles(summary))
    return Section(title, [_note(note), chart])


def tabulate_accounting(summary: Summary, headline: str) -> Columns:
    """Return what became of the requests, by the client and by the other sources, and where those disagree."""
    requests = summary["requests"]
    outcomes = wording.omit_misleading_zeros(wording.count_outcomes_by_title(requests), summary)
    tables = [
        _tabulate_total(_("Peticiones previstas, según el cliente"), outcomes, _("Previstas"), requests["intended"])
    ]
    accounting = summary["accounting"]
    if accounting is None:
        return Columns(tables)
    if accounting.get("from_monitor"):
        title = _("Consultas aceptadas, según el monitor")
    elif _is_suite(summary):
        title = _("Consultas aceptadas, según el libro de registro")
    else:
        title = _("Peticiones aceptadas, según los diarios y los testigos")
    ends = {name: get_measured_count(accounting, end) for end, name in wording.get_end_titles(summary).items()}
    ends = wording.omit_misleading_zeros(ends, summary)
    tables.append(_tabulate_total(title, ends, _("Aceptadas"), accounting["accepted"]))
    if accounting.get("from_monitor") and accounting["clean"]:
        return Columns(tables)  # a single source has nothing to disagree with
    findings: list[list[Text]] = [
        [
            mark(Tone.BAD if count_unallowed(accounting, name) else None, _(FINDING_TITLES[name])),
            count(get_measured_count(accounting, name)),
        ]
        for name in FINDINGS
    ]
    if summary["exit"] == Exit.BROKEN:
        result = Marked(Tone.BAD, headline)
    elif not accounting["clean"]:
        result = Marked(Tone.GOOD, _("Dentro de lo que permiten los requisitos"))
    elif not accounting.get("complete", True):
        result = Marked(Tone.UNSURE, _("La contabilidad está incompleta"))
    else:
        has_others = accounting["unexpected"]["count"]
        result = Marked(Tone.GOOD, _("Las peticiones aceptadas cuadran") if has_others else _("La contabilidad cuadra"))
    disagreements: Document = [Table(("", ""), findings, "<>"), Paragraph([Styled(result, bold=True)])]
    return Columns([*tables, Section(_("Diferencias entre las fuentes"), disagreements)])


def _tabulate_total(title: str, parts: Mapping[str, int | None], total_title: str, total: int) -> Section:
    rows: list[list[Text]] = [[name, count(number)] for name, number in parts.items()]
    return Section(
        title, [Table(("", ""), [*rows, [Styled(total_title, bold=True), Styled(count(total), bold=True)]], "<>")]
    )


def list_samples(summary: Summary) -> Section:
    """Return examples of each disagreement between the sources."""
    accounting: Mapping[str, Any] = summary["accounting"] or {}
    names = _get_stage_names(summary)
    items = []
    for finding in FINDINGS if accounting else ():
        for sample in accounting[finding]["samples"]:
            place: list[Text] = [Styled(Untrusted(sample["id"] or _("sin id")), code=True)]
            if sample["hop"]:
                hop = names.get(sample["hop"], _("abandonada"))
                place += [
                    " · ",
                    _("última noticia: {hop}", hop=hop) if finding == "lost" else _("en el salto: {hop}", hop=hop),
                ]
            witness = Styled(Untrusted(sample["witness"]), code=True)
            detail = Untrusted(sample["detail"], MAX_MESSAGE_LENGTH)
            items.append(Item([Styled(_(FINDING_TITLES[finding]), bold=True), " · ", witness, ": ", detail], [place]))
    return Section(_("Muestras de los desacuerdos"), [Bullets(items)])


def explain_method(summary: Summary) -> Details:
    """Explain how a verdict follows from the requests."""
    lines = [
        _(
            "Una ejecución es una muestra, así que cada requisito se juzga por un intervalo de confianza exacto "
            "(Clopper-Pearson). Cumple si todo el intervalo alcanza el requisito, y no cumple si todo él queda por "
            "debajo. En otro caso, no es concluyente. Cada extremo se equivoca como mucho {n} veces de cada 100.",
            n=decimal(2.5, 1),
        ),
        _("Una ejecución que queda muy lejos del requisito no cumple, diga lo que diga su intervalo."),
        _(
            "Si los fallos llegan en grupos, las peticiones no son independientes y la muestra cuenta menos: tanto "
            "como "
            "diga un bootstrap circular de bloques sobre el tiempo. Un percentil se juzga igual: «p99<500ms» dice que "
            "al menos el {share} de las peticiones previstas tarda menos; la que no tuvo respuesta tardó más que "
            "cualquier límite.",
            share=percent(0.99),
        ),
    ]
    if summary["run"]["sequential"]:
        lines.append(
            _(
                "Esta ejecución podía parar en cuanto se decidiera. Por eso la decide una prueba secuencial, que "
                "admite "
                "mirar tras cada petición; el intervalo exacto es aquí solo orientativo."
            )
        )
    return Details(_("Cómo se llega al veredicto"), [Paragraph(lines)])


def _is_suite(summary: Summary) -> bool:
    return not summary["run"]["plan"].get("experiment")


def _get_stage_names(summary: Summary) -> dict[str, str]:
    """Return the short label of each stage."""
    names = {} if summary["run"]["plan"].get("request") else wording.STAGE_NAMES
    return {stage: _(names[stage]) if stage in names else stage for stage in summary["latency"]}


def _show_figure(ratio: float | None) -> Paragraph:
    return Paragraph([percent(ratio)], Emphasis.FIGURE)


def _note(*lines: Text) -> Paragraph:
    return Paragraph(lines, Emphasis.NOTE)


def _to_sentence(text: str) -> str:
    return f"{wording.capitalise_first(text)}."


def describe_load(summary: Summary) -> Text:
    """Return one line with the size, model, rate and date of the load."""
    run = summary["run"]
    total = summary["requests"]["intended"]
    plan = run["plan"]
    if plan.get("no_load"):
        started = Moment(run["started"], f"{format_timestamp(run['started'])} UTC", has_date=True)
        return join(" · ", [_("Sin carga"), format_duration(run["seconds"] * 1e6), started])
    model = plan.get("model")
    users = plan.get("threads")
    per_user = plan.get("requests")
    rate = plan.get("rate")
    parts: list[Text] = [ngettext("{n} petición", "{n} peticiones", total, n=count(total))]
    parts += [_(MODELS[model])] if model in MODELS else []
    if users is not None and per_user is not None:
        threads = ngettext("{n} hilo", "{n} hilos", users, n=count(users))
        requests = ngettext("{n} petición", "{n} peticiones", per_user, n=count(per_user))
        parts.append(f"{threads} × {requests}")
    if rate is not None:
        parts.append(_("{n} peticiones/s previstas", n=wording.format_setting(round(rate, 2))))
    if run["rate"]:
        time = format_duration(run["seconds"] * 1e6)
        parts.append(
            _("{n} peticiones/s durante {time}", n=decimal(run["rate"], 0 if run["rate"] >= 10 else 2), time=time)
        )
    if total:
        parts.append(Moment(run["started"], f"{format_timestamp(run['started'])} UTC", has_date=True))
    return join(" · ", parts)


def collect_axis_marks(summary: Summary) -> dict[str, Any]:
    """Return the annotations of the time axis, in seconds from its start.

    `bad` and `good` are failure and recovery events, `spans` are service and broker outages, and `faults` are injected
    faults.
    """
    events = drop_covered_events(summary["events"]["list"])
    start = summary["timeline"]["start"]
    end = summary["run"]["ended"]
    outages = [(outage["from"], outage["to"]) for outage in summary["events"]["stretches"]]
    broker_outages = [(event["at"], event["until"]) for event in events if "until" in event and event["name"] == BROKER]
    returns = [event["until"] for event in events if "until" in event and not event["is_open"]]
    returns += [event["at"] for event in events if event["kind"] in _GOOD]
    spans = {
        "spans": [*_pair_events(events, EventKind.LOST, EventKind.BACK, end), *broker_outages, *outages],
        "faults": _pair_events(events, EventKind.INJECTED, EventKind.UNDONE, end),
    }
    return {
        "bad": [(event["at"] - start) / 1e6 for event in events if event["kind"] in _BAD],
        "good": [(at - start) / 1e6 for at in returns],
        **{
            name: [[(first - start) / 1e6, (last - start) / 1e6] for first, last in periods]
            for name, periods in spans.items()
        },
    }


def build_incident_lanes(summary: Summary) -> dict[str, Any] | None:
    """Return each target's incidents as [first failure, detected, recovered], and the false alarms.

    Times are seconds from the start of the time axis.
    """
    if not (incidents := summary.get("incidents")):
        return None

    def seconds(moment: int | None) -> float | None:
        return None if moment is None else (moment - summary["timeline"]["start"]) / 1e6

    targets: dict[str, list[list[float | None]]] = {}
    for entry in incidents["list"]:
        times = [seconds(entry[key]) for key in ("first_failure", "detected", "recovered")]
        targets.setdefault(detection.get_target_title(entry["target"]), []).append(times)
    figures = read_detection(summary)
    alarms = figures.false_alarms.at if figures else []
    return {"targets": list(targets.items())[:_LANES], "alarms": [seconds(at) for at in alarms]}


def _pair_events(
    events: Sequence[EventEntry], begins: EventKind, ends: EventKind, last: int
) -> Iterator[tuple[int, int]]:
    """Pair each `begins` event with the next `ends` event of the same name, or with `last` if there is none."""
    for index, event in enumerate(events):
        if event["kind"] == begins:
            later = (other["at"] for other in events[index:] if (other["kind"], other["name"]) == (ends, event["name"]))
            yield event["at"], next(later, last)


def _choose_axis_floor(share: Share | TimeAvailability | None, limit: float | None) -> float:
    """Return the lower end of a share axis, zoomed in so that the interval and the limit are distinguishable."""
    low = share["low"] if share else None
    distance = 1 - min(low or 0.0, 1.0 if limit is None else limit)
    return next((1 - step for step in (0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5) if distance * 1.1 <= step), 0.0)


def _add_hop_durations(trail: TrailSample, hops: Sequence[str]) -> dict[str, Any]:
    """Add the duration of each hop to a trail; None for hops that it did not reach."""
    times = [trail["intended"], *trail["trail"]]
    steps = [None if before is None or after is None else after - before for before, after in pairwise(times)]
    known_times = [time for time in times if time is not None]
    total = known_times[-1] - known_times[0]
    return {**trail, "steps": dict(zip(hops, steps, strict=True)), "total": total}
