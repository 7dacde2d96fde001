"""Describe a repeated fault, masking and incidents in the words that every report format uses."""

from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime
from itertools import zip_longest
from statistics import median_low
from typing import Any

from comun.i18n.figures import count, decimal, percent
from comun.i18n.language import N_, _, ngettext
from experimento.judgement.added_answers import discount_added_answers
from experimento.judgement.detection import BUFFERED, Detection, Percentile, ReportTimes, read_detection
from experimento.judgement.detection_verdicts import describe_false_alarms, describe_hourly_interval
from experimento.judgement.explanation import explain_added_answers
from experimento.judgement.incidents import CALL_CENTER
from experimento.judgement.models import IncidentEntry, Incidents, Summary, TimeWithoutService
from experimento.judgement.own_masking import describe_met_counts, describe_own_faults
from experimento.judgement.wording import (
    UNTIMED_WORK,
    WORK_DONE_AFTER_LOAD,
    describe_interval,
    describe_served_counts,
    lacks_work_times,
)
from experimento.output.document import Document, Facts, Moment, OnPage, Text, Untrusted, join
from experimento.reports.run_events import format_time_of_day
from experimento.runs.fault_record import FaultLog, ReportOutcome
from experimento.stats.formatting import format_duration, format_roughly
from experimento.stats.intervals import count_flawless_needed
from experimento.stats.metrics import Metric
from experimento.stats.requirements import Requirement

LISTED = 10  # incidents that a text report lists
_MOST_ON_PAGE = 50  # misses that a page lists, and false alarms
_MOST_IN_TEXT = 5
_SOURCES = {
    "log": N_("el registro {name}"),
    "command": N_("la salida de «{name}»"),
    "sql": N_("la consulta a {name}"),
    "unserved": N_("la carga"),
    "url": N_("la dirección {name}"),
    "target": N_("el destino «{name}» del monitor de la suite"),
    "panel": N_("el estado de «{name}» en el panel de la suite (/api/state)"),
}


def list_detection_rows(summary: Summary) -> list[tuple[str, str]]:
    """Return the title and text of each figure on masking and detection; empty for a run without a fault."""
    return [*list_measured_rows(summary), *list_method_rows(summary)]


def list_measured_rows(summary: Summary) -> list[tuple[str, str]]:
    """Return what was observed."""
    rows = []
    detection = read_detection(summary)
    if own_faults := summary.get("own_faults"):
        rows.append((_("Fallos del propio sistema"), describe_own_faults(own_faults)))
    if masked := summary.get("masked"):
        served = describe_served_counts(masked["good"], masked["total"], masked.get("stray", 0))
        if own_faults:
            served = describe_met_counts(masked["good"], masked["total"])
        is_refuted = any(item["subject"] == Metric.MASKED and item.get("refutes") for item in summary["requirements"])
        share = masked["ratio"]
        answers = ""
        if (unavailable := masked.get("unavailable")) and unavailable["has_risen"]:
            share = discount_added_answers(share or 0.0, unavailable)
            answers = explain_added_answers(unavailable)
        if any(item["subject"] == Metric.MASKED and "unmeasured" in item for item in summary["requirements"]):
            share = None  # all were served, but their answers are in doubt
        notes = "; ".join(filter(None, (served, answers, "" if is_refuted else masked.get("doubt"))))
        rows.append((_("Enmascaramiento"), f"{percent(share)} ({notes})"))
        if detection and "noticed" in masked:
            of_total = format_of_total(masked["noticed"], len(detection.repetitions))
            rows.append((_("Repeticiones que llegaron a un cliente"), of_total))
    if detection:
        rows += [*_iter_circumstance_rows(detection), *_iter_figure_rows(detection)]
    return [*rows, *list_outage_rows(summary)]


def list_outage_rows(summary: Summary) -> list[tuple[str, str]]:
    """Return the row of the time without service; none for a run without a fault."""
    figure = summary.get("time_without_service")
    if not figure:
        return []
    is_untimed = lacks_work_times(summary)
    if "unmeasured" in figure:
        why = _(UNTIMED_WORK) if is_untimed else _("los testigos no lo midieron con suficiente precisión")
        text = f"— ({why})"
    else:
        text = _describe_time_without_service(figure, is_untimed=is_untimed)
    return [(_("Tiempo sin servicio"), text)]


def _describe_time_without_service(figure: TimeWithoutService, *, is_untimed: bool) -> str:
    durations = [gap["duration"] for gap in figure["gaps"]]
    if figure["longest"] is None:
        time = "∞"
        notes = [_("no se vio volver el servicio")]
    elif any(gap.get("is_cut") for gap in figure["gaps"]):
        time = "≥ " + format_duration(figure["longest"])
        notes = [_(WORK_DONE_AFTER_LOAD, time=format_duration(figure["gaps"][-1]["duration"]))]
    else:
        time = format_duration(figure["longest"])
        notes = [_("resolución: {time}", time=format_duration(figure["resolution"]))]
    if is_untimed:
        notes.append(_("sin contar el trabajo que terminó tarde"))
    if len(durations) > 1:
        noticed = count(sum(duration != 0 for duration in durations))
        notes.insert(0, _("el mayor; hubo corte en {n} de {total} inyecciones", n=noticed, total=count(len(durations))))
    return f"{time} ({'; '.join(notes)})"


def list_method_rows(summary: Summary) -> list[tuple[str, str]]:
    """Return the confidence interval of each figure, and how the monitor was observed."""
    rows = []
    masked = summary.get("masked")
    has_added_answers = masked and "unavailable" in masked and masked["unavailable"]["has_risen"]
    if masked and masked["bounded"] and not has_added_answers:  # the interval is that of the served share alone
        rows.append((_("Margen del enmascaramiento"), describe_interval(masked["low"], masked["high"])))
    if not (detection := read_detection(summary)):
        return rows
    misses = detection.misses
    alarms = detection.false_alarms
    for title, times in (
        (N_("Detección, {rank}"), detection.failures),
        (N_("Detección de la recuperación, {rank}"), detection.recoveries),
    ):
        rows += [(_(title, rank=rank), _describe_percentile(rank, times)) for rank in times.percentiles]
    if misses.ratio is not None:
        rows.append((_("Margen de los fallos no detectados"), describe_interval(misses.low, misses.high)))
    if alarms.low is not None and alarms.high is not None:
        rows.append((_("Ritmo de falsas alarmas"), describe_hourly_interval(alarms.low, alarms.high)))
    rows.append((_("Observador"), _describe_observer(detection)))
    if log := detection.own:
        return [*rows, (_("Emparejamiento"), _describe_pairing(log, detection.timeout))]
    return [*rows, (_("Fases"), _describe_phases(detection))]


def _iter_circumstance_rows(detection: Detection) -> Iterator[tuple[str, str]]:
    log = detection.own
    if detection.stopped:
        yield _("Experimento incompleto"), detection.stopped
    if log:
        yield _("Leído"), _describe_lines_read(log, len(detection.repetitions))
    if detection.close_lines:
        yield _("Cada línea cuenta como un fallo"), detection.close_lines
    if detection.has_ends and (early_ends := _describe_early_ends(detection)):
        yield _("Duración real del fallo"), early_ends
    if not detection.is_timed:
        why = _(BUFFERED) if log and log.is_buffered else _("no se sabe a qué fallo responde cada alarma")
        yield _("Tiempo de detección"), _("no se midió, porque {why}", why=why)


def _iter_figure_rows(detection: Detection) -> Iterator[tuple[str, str]]:
    log = detection.own
    alarms = detection.false_alarms
    if detection.failures.percentiles:
        yield _("Tiempo de detección"), _format_report_times(detection.failures)
    if detection.recoveries.percentiles:
        yield _("Detección de la recuperación"), _format_report_times(detection.recoveries)
    if detection.misses.count is not None:
        yield _("Fallos no detectados"), format_of_total(detection.misses.count, len(detection.repetitions))
    if detection.late:
        yield _("Alarmas que llegaron tarde"), count(detection.late)
    if alarms.healthy:
        yield _("Falsas alarmas"), describe_false_alarms(alarms.count, alarms.healthy, log)
    if log and log.unsure_alarms:
        yield _("Alarmas dudosas"), count(log.unsure_alarms)
    if detection.causes:
        number = count(detection.failures.unobserved)
        if detection.has_ends:
            recoveries = count(detection.recoveries.unobserved)
            number = _("fallos {failures}, recuperaciones {recoveries}", failures=number, recoveries=recoveries)
        yield _("Sin observar"), f"{number}: {'; '.join(detection.causes)}"


def list_detection_cells(detection: Detection, ranks: Sequence[str]) -> list[str]:
    """Return the time to detect at each percentile, the misses and the false alarms. A dash is not measured."""
    percentiles = detection.failures.percentiles
    missed = detection.misses.count
    return [
        *(_format_percentile(percentiles[rank]) if rank in percentiles else "—" for rank in ranks),
        "—" if missed is None else format_of_total(missed, len(detection.repetitions)),
        count(detection.false_alarms.count) if detection.false_alarms.healthy else "—",
    ]


def describe_detections(detections: Sequence[Detection]) -> str:
    """Say what a monitor did in these runs, as in "detected 9 of 10 faults, usually in 1 s and at most in 2 s"."""
    seen = sum(detection.failures.seen for detection in detections)
    total = sum(len(detection.repetitions) for detection in detections)
    text = _("detectó {n} de {total} fallos", n=count(seen), total=count(total))
    if any(detection.close_lines for detection in detections):
        text = _("{what} (contando cada línea como un fallo)", what=text)
    if unobserved := sum(detection.failures.unobserved for detection in detections):
        text = _("{what} (sin observar: {n})", what=text, n=count(unobserved))
    if times := [time for detection in detections for time in detection.times]:
        sentence = N_("{what}, normalmente en {typical} y como mucho en {slowest}")
        text = _(sentence, what=text, typical=format_duration(median_low(times)), slowest=format_duration(max(times)))
    if not any(detection.false_alarms.healthy for detection in detections):
        return text
    alarms = sum(len(detection.false_alarms.at) for detection in detections)
    return ngettext(
        "{what}, con {n} falsa alarma", "{what}, con {n} falsas alarmas", alarms, what=text, n=count(alarms)
    )


def list_slow_reports(detection: Detection, required: Sequence[Requirement]) -> list[str]:
    """Say how many reports missed a required time, since "detected 10 of 10" alone reads as a success."""
    sentences = []
    for limit in sorted({item.value for item in required if item.metric is Metric.DETECTION}):
        if slow := sum(time > limit for time in detection.times):
            sentences.append(_("Avisos que tardaron más de {time}: {n}.", n=count(slow), time=format_duration(limit)))
    return sentences


def build_error_lists(summary: Summary) -> Document:
    """Return the first misses and false alarms, each with its time and, if it is stored, its id."""
    if not (detection := read_detection(summary)):
        return []
    misses = [(entry.injected, entry.id) for entry in detection.repetitions if entry.outcome is ReportOutcome.MISSED]
    false_alarms = list(zip_longest(detection.false_alarms.at, detection.false_alarms.ids))
    lists = {_("Cuándo ocurrió cada fallo no detectado"): misses, _("Cuándo llegó cada falsa alarma"): false_alarms}

    def list_first(most: int) -> Document:
        return [Facts([(title, _format_moments(events, most)) for title, events in lists.items() if events])]

    return [OnPage(list_first(_MOST_ON_PAGE), list_first(_MOST_IN_TEXT))]


def _format_moments(events: Sequence[tuple[int, str | None]], most: int) -> Text:
    """Return times and their ids as in "13:05:07 (id 17), 13:05:09 (id 23) and 4 more"."""
    moments: list[Text] = [
        [Moment(at, format_time_of_day(at)), [" (id ", Untrusted(name), ")"] if name else ""]
        for at, name in events[:most]
    ]
    more = " " + _("y {n} más", n=count(len(events) - most)) if len(events) > most else ""
    return [join(", ", moments), more]


def format_of_total(part: int, total: int) -> str:
    """Return a text such as "2 of 20"."""
    return _("{n} de {total}", n=count(part), total=count(total))


def _describe_lines_read(log: FaultLog, faults: int) -> str:
    """Count the faults and alarms, and the lines that `lasts` joined. Too long a value hides misses."""
    text = _("fallos: {faults} · alarmas: {alarms}", faults=count(faults), alarms=count(log.alarms))
    if not log.lasts or log.lines == faults:
        return text
    sentence = N_("{read}; esos fallos son {n} líneas, porque «lasts» une las que distan menos de {time}")
    return _(sentence, read=text, n=count(log.lines), time=format_duration(log.lasts))


def _describe_early_ends(detection: Detection) -> str:
    """Describe the faults that ended before their undo was due; "" if there were none."""
    durations = []
    for entry in detection.repetitions:
        waited = detection.timeout if entry.detection is None else entry.detection
        if (duration := entry.undone - entry.injected) < max(waited, detection.hold):
            durations.append(duration)
    if not durations:
        return ""
    return _(
        "de {shortest} a {longest} en {n} de {total} repeticiones, hasta que algo reinició o reanudó el "
        "componente, sin contar su arranque",
        shortest=format_duration(min(durations)),
        longest=format_duration(max(durations)),
        n=count(len(durations)),
        total=count(len(detection.repetitions)),
    )


def _format_report_times(times: ReportTimes) -> str:
    if not times.seen:
        return _("sin aviso")
    extremes = {"shortest": format_duration(times.shortest), "longest": format_duration(times.longest)}
    percentiles = (f"{rank} {_format_percentile(percentile)}" for rank, percentile in times.percentiles.items())
    return " · ".join([_("de {shortest} a {longest}", **extremes), *percentiles])


def _format_percentile(percentile: Percentile) -> str:
    """Format the observed value of a percentile. It has none if it falls among the reports that never came."""
    return _("sin aviso") if percentile.value is None else format_duration(percentile.value)


def _describe_percentile(rank: str, times: ReportTimes) -> str:
    """Describe a percentile with its 95 % confidence interval, or with the reason why it has no upper bound."""
    percentile = times.percentiles[rank]
    if percentile.value is None:
        return _("no tiene valor, porque demasiados avisos no llegaron")
    value, low, high = map(format_duration, (percentile.value, percentile.low, percentile.high))
    if percentile.high is not None and not percentile.low:
        text = _("con un {sure} de confianza, como mucho {high}", sure=percent(0.95), high=high)
    elif percentile.high is not None:
        text = _("con un {sure} de confianza, entre {low} y {high}", sure=percent(0.95), low=low, high=high)
    elif times.missed or times.unobserved:
        text = _("el valor real puede ser mayor, porque faltan algunos avisos")
    else:
        needed = count(count_flawless_needed(float(rank[1:]) / 100))
        text = _("el valor real puede ser mayor: saber su máximo pide al menos {n} repeticiones", n=needed)
    return f"{value}; {text}"


def describe_source(kind: str, name: str) -> str:
    """Name where faults or alarms are read, as in "the log monitor.log"."""
    return _(_SOURCES.get(kind, "{name}"), name=name)


def describe_logged_fault(summary: Summary) -> str:
    """Say where a system's own fault shows, and for how long that was watched; "" for an injected fault."""
    detection = read_detection(summary)
    if detection and (log := detection.own):
        name, source, watched = detection.fault, describe_source(log.source, log.name), log.watched
        if log.is_of_requests:
            sentence = N_("«{name}», que es cada petición sin servir; observado durante {time}")
            return _(sentence, name=name, time=format_roughly(watched))
    elif counts := summary.get("own_faults"):
        name, source, watched = counts["fault"], describe_source(counts["source"], counts["name"]), counts["watched"]
    else:
        return ""
    sentence = N_("«{name}», que el propio sistema produce y anota en {source}; observado durante {time}")
    return _(sentence, name=name, source=source, time=format_roughly(watched))


def _describe_observer(detection: Detection) -> str:
    source = describe_source(detection.source, detection.monitor)
    parts = [_("lee {source} cada {poll}", source=source, poll=format_duration(detection.poll))]
    if (reading := detection.failures.reading) is not None:
        parts.append(_("resolución medida: {time}", time=format_duration(reading)))
    if (action := detection.failures.action) is not None:
        parts.append(_("los tiempos incluyen la inyección, que tardó hasta {time}", time=format_duration(action)))
    if detection.has_ends:
        parts.append(_("plazo para avisar de cada fallo: {time}", time=format_duration(detection.timeout)))
    return "; ".join(parts)


def _describe_pairing(log: FaultLog, timeout: int) -> str:
    source = describe_source(log.source, log.name)
    if log.is_by_id:
        return _("cada fallo que muestra {source}, con la alarma que lleva su id", source=source)
    sentence = N_("cada fallo que muestra {source}, con la siguiente alarma libre, si llega en {time}")
    return _(sentence, source=source, time=format_duration(timeout))


def _describe_phases(detection: Detection) -> str:
    sentence = N_("espera aleatoria de 0 a {spread} antes de cada fallo, semilla {seed}")
    text = _(sentence, spread=format_duration(detection.spread), seed=detection.seed)
    if detection.hold:
        text += "; " + _("cada fallo se mantiene al menos {time}", time=format_duration(detection.hold))
    if detection.period is not None:
        return text
    return _("{phases}; con «period» en [monitor], todas las fases son igual de probables", phases=text)


def get_target_title(target: str) -> str:
    return _("Receptor de call center") if target == CALL_CENTER else target


def describe_incidents(summary: Summary) -> list[str]:
    """Return a sentence for each of the first incidents, and the mean times of each target."""
    if not (incidents := summary.get("incidents")):
        return []
    lines = [_describe_incident(entry, incidents) for entry in incidents["list"][:LISTED]]
    if (more := len(incidents["list"]) - LISTED) > 0:
        lines.append(_("y {n} más", n=count(more)))
    return [*lines, *describe_reliability(incidents)]


def describe_reliability(incidents: Incidents) -> list[str]:
    """Return the number of incidents, the MTTR and the MTBF of each target."""
    return [
        ngettext(
            "{target}: un incidente; MTTR {mttr}, MTBF {mtbf}",
            "{target}: {n} incidentes; MTTR {mttr}, MTBF {mtbf}",
            means["incidents"],
            n=count(means["incidents"]),
            target=get_target_title(means["target"]),
            mttr=format_duration(means["mttr"]),
            mtbf=format_duration(means["mtbf"]),
        )
        for means in incidents["reliability"]
    ]


def describe_undetected(incidents: Incidents) -> str:
    """Describe an incident that has no time of detection."""
    return _("el monitor no lo detectó") if incidents["monitored"] else _("no consta si el monitor lo detectó")


def _describe_incident(entry: IncidentEntry, incidents: Incidents) -> str:
    def format_with_delay(moment: int) -> str:
        return f"{format_time_with_tenths(moment)} (+{format_duration(moment - entry['first_failure'])})"

    detected = entry["detected"]
    recovered = entry["recovered"]
    line = _(
        "incidente de {target}, {cause}: primer fallo {first}, {detected}, {recovered}",
        target=get_target_title(entry["target"]),
        cause=entry["cause"],
        first=format_time_with_tenths(entry["first_failure"]),
        detected=describe_undetected(incidents)
        if detected is None
        else _("detectado {time}", time=format_with_delay(detected)),
        recovered=_("sin recuperar al final")
        if recovered is None
        else _("dejó de vigilarse {time}", time=format_with_delay(recovered))
        if entry.get("removed")
        else _("recuperado {time}", time=format_with_delay(recovered)),
    )
    return "; ".join(filter(None, (line, explain_unobserved_time(entry))))


def explain_unobserved_time(entry: IncidentEntry) -> str:
    """Explain why an incident is left out of the MTTR; "" if it was observed throughout."""
    if not (unobserved := entry.get("unobserved")):
        return ""
    return _("{time} sin observar, así que no cuenta en el MTTR", time=format_duration(unobserved))


def format_time_with_tenths(microseconds: int) -> str:
    """Format a timestamp as a local time of day with tenths of a second."""
    moment = datetime.fromtimestamp(microseconds / 1e6, UTC).astimezone()
    return f"{moment:%H:%M:%S}{decimal(moment.microsecond // 100_000 / 10, 1)[1:]}"


def iter_csv_sections(summary: Summary) -> Iterator[tuple[str, str, Mapping[str, Any]]]:
    """Yield the section, subject and figures of each CSV row group."""
    if figure := summary.get("time_without_service"):
        is_measured = "unmeasured" not in figure
        longest = "inf" if is_measured and figure["longest"] is None else figure["longest"]
        yield "time_without_service", "", {**figure, "longest": longest, "gaps": None}
        unmeasured = [] if is_measured else ["duration"]
        for number, gap in enumerate(figure["gaps"], 1):
            duration = "inf" if is_measured and gap["duration"] is None else gap["duration"]
            yield "time_without_service", str(number), {**gap, "duration": duration, "unmeasured": unmeasured}
    if own_faults := summary.get("own_faults"):
        yield "own_faults", "", {**own_faults, "fault": None, "name": None}
    if detection := summary.get("detection"):
        settings = ("seed", "spread", "period", "timeout", "poll", "planned")
        yield "detection", "", {key: detection[key] for key in settings}
        for side in ("failures", "recoveries"):
            yield "detection", side, {**detection[side], "percentiles": None}
            for rank, figures in detection[side]["percentiles"].items():
                bounds = {key: "inf" if time is None else time for key, time in figures.items()}
                yield "detection", f"{side}_{rank}", bounds
        if own := detection.get("own"):
            yield "detection", "own", {**own, "name": None}
        yield "detection", "misses", detection["misses"]
        yield "detection", "false_alarms", {**detection["false_alarms"], "at": None, "ids": None}
        for number, repetition in enumerate(detection["repetitions"], 1):
            yield "repetition", str(number), {**repetition, "cause": None, "id": None}
    if incidents := summary.get("incidents"):
        for entry in incidents["list"]:
            times = {"first_failure": entry["first_failure"], "detected": entry["detected"]}
            end = "removed" if entry.get("removed") else "recovered"
            yield "incident", entry["target"], {**times, end: entry["recovered"]}
        for means in incidents["reliability"]:
            yield "reliability", means["target"], {**means, "target": None}
