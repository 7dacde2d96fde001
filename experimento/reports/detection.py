"""Describe a repeated fault, masking and incidents in the words that every report format uses."""

from collections.abc import Iterator, Mapping
from datetime import UTC, datetime
from typing import Any

from comun.i18n.figures import count, decimal, percent
from comun.i18n.language import N_, _, ngettext
from experimento.judgement.added_answers import discount_added_answers
from experimento.judgement.detection import BUFFERED, is_untimed
from experimento.judgement.detection_verdicts import describe_false_alarms, describe_hourly_interval
from experimento.judgement.incidents import CALL_CENTER
from experimento.judgement.models import (
    Detection,
    IncidentEntry,
    Incidents,
    Percentile,
    RepetitionEntry,
    ReportTimes,
    Summary,
    TimeWithoutService,
)
from experimento.judgement.wording import (
    UNTIMED_WORK,
    describe_interval,
    describe_served_counts,
    explain_added_answers,
    lacks_work_times,
)
from experimento.runs.detection import OwnFaults
from experimento.stats.formatting import format_duration
from experimento.stats.intervals import count_flawless_needed
from experimento.stats.metrics import Metric

LISTED = 10  # incidents that a text report lists
_SOURCES = {
    "log": N_("el registro {name}"),
    "command": N_("la salida de «{name}»"),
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
    if masked := summary.get("masked"):
        served = describe_served_counts(masked["good"], masked["total"], masked.get("stray", 0))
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
        if "noticed" in masked:
            repetitions = count(len(summary["detection"]["repetitions"]))
            of_total = _("{n} de {total}", n=count(masked["noticed"]), total=repetitions)
            rows.append((_("Repeticiones que llegaron a un cliente"), of_total))
    if detection := summary.get("detection"):
        rows += _iter_detection_rows(detection)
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
    if not (detection := summary.get("detection")):
        return rows
    misses = detection["misses"]
    alarms = detection["false_alarms"]
    for title, times in (
        (N_("Detección, {rank}"), detection["failures"]),
        (N_("Detección de la recuperación, {rank}"), detection["recoveries"]),
    ):
        rows += [(_(title, rank=rank), _describe_percentile(rank, times)) for rank in times["percentiles"]]
    if misses["ratio"] is not None:
        rows.append((_("Margen de los fallos no detectados"), describe_interval(misses["low"], misses["high"])))
    if alarms["low"] is not None and alarms["high"] is not None:
        rows.append((_("Ritmo de falsas alarmas"), describe_hourly_interval(alarms["low"], alarms["high"])))
    rows.append((_("Observador"), _describe_observer(detection)))
    if "own" in detection:
        return [*rows, (_("Emparejamiento"), _describe_pairing(detection["own"], detection["timeout"]))]
    return [*rows, (_("Fases"), _describe_phases(detection))]


def _iter_detection_rows(detection: Detection) -> Iterator[tuple[str, str]]:
    failures = detection["failures"]
    misses = detection["misses"]
    alarms = detection["false_alarms"]
    if detection["stopped"]:
        yield _("Experimento incompleto"), detection["stopped"]
    if own := detection.get("own"):
        yield _("Leído"), _describe_lines_read(own, len(detection["repetitions"]))
    elif early_ends := _describe_early_ends(detection):
        yield _("Duración real del fallo"), early_ends
    if own and is_untimed(detection):
        why = _(BUFFERED) if own["is_buffered"] else _("no se sabe a qué fallo responde cada alarma")
        yield _("Tiempo de detección"), _("no se midió, porque {why}", why=why)
    if failures["percentiles"]:
        yield _("Tiempo de detección"), _format_report_times(failures)
    if detection["recoveries"]["percentiles"]:
        yield _("Detección de la recuperación"), _format_report_times(detection["recoveries"])
    if misses["ratio"] is not None:
        of_total = _("{n} de {total}", n=count(misses["count"]), total=count(len(detection["repetitions"])))
        yield _("Fallos no detectados"), of_total
    if late := detection.get("late"):
        yield _("Alarmas que llegaron tarde"), count(late)
    if alarms["per_hour"] is not None:
        yield _("Falsas alarmas"), describe_false_alarms(alarms["count"], alarms["healthy"])
    if own and own["unsure_alarms"]:
        yield _("Alarmas dudosas"), count(own["unsure_alarms"])
    if own and detection["causes"]:
        yield _("Sin observar"), f"{count(failures['unobserved'])}: {'; '.join(detection['causes'])}"
    elif detection["causes"]:
        numbers = {side: count(detection[side]["unobserved"]) for side in ("failures", "recoveries")}
        text = _("fallos {failures}, recuperaciones {recoveries}", **numbers)
        yield _("Sin observar"), f"{text}: {'; '.join(detection['causes'])}"


def _describe_lines_read(own: OwnFaults, faults: int) -> str:
    """Count the faults and alarms, and the lines that `lasts` joined. Too long a value hides misses."""
    text = _("fallos: {faults} · alarmas: {alarms}", faults=count(faults), alarms=count(own["alarms"]))
    if not own["lasts"] or own["lines"] == faults:
        return text
    sentence = N_("{read}; esos fallos son {n} líneas, porque «lasts» une las que distan menos de {time}")
    return _(sentence, read=text, n=count(own["lines"]), time=format_duration(own["lasts"]))


def _describe_early_ends(detection: Detection) -> str:
    """Describe the faults that something else ended; "" if there were none."""
    repetitions = detection["repetitions"]
    durations = [entry["undone"] - entry["injected"] for entry in repetitions if _has_ended_early(entry, detection)]
    if not durations:
        return ""
    return _(
        "de {shortest} a {longest} en {n} de {total} repeticiones, hasta que algo reinició o reanudó el "
        "componente, sin contar su arranque",
        shortest=format_duration(min(durations)),
        longest=format_duration(max(durations)),
        n=count(len(durations)),
        total=count(len(repetitions)),
    )


def _has_ended_early(entry: RepetitionEntry, detection: Detection) -> bool:
    """Return whether a fault ended before its undo was due: at its report or timeout, and after its least time."""
    waited = detection["timeout"] if entry["detection"] is None else entry["detection"]
    return entry["undone"] - entry["injected"] < max(waited, detection.get("hold", 0))


def _format_report_times(times: ReportTimes) -> str:
    if not times["seen"]:
        return _("sin aviso")
    extremes = {"shortest": format_duration(times["shortest"]), "longest": format_duration(times["longest"])}
    percentiles = (f"{rank} {format_percentile(figures)}" for rank, figures in times["percentiles"].items())
    return " · ".join([_("de {shortest} a {longest}", **extremes), *percentiles])


def format_percentile(figures: Percentile) -> str:
    """Format the observed value of a percentile. It has none if it falls among the reports that never came."""
    return _("sin aviso") if figures["value"] is None else format_duration(figures["value"])


def _describe_percentile(rank: str, times: ReportTimes) -> str:
    """Describe a percentile with its 95 % confidence interval, or with the reason why it has no upper bound."""
    figures = times["percentiles"][rank]
    if figures["value"] is None:
        return _("no tiene valor, porque demasiados avisos no llegaron")
    value, low, high = map(format_duration, (figures["value"], figures["low"], figures["high"]))
    if figures["high"] is not None and not figures["low"]:
        text = _("con un {sure} de confianza, como mucho {high}", sure=percent(0.95), high=high)
    elif figures["high"] is not None:
        text = _("con un {sure} de confianza, entre {low} y {high}", sure=percent(0.95), low=low, high=high)
    elif times["missed"] or times["unobserved"]:
        text = _("el valor real puede ser mayor, porque faltan algunos avisos")
    else:
        needed = count(count_flawless_needed(float(rank[1:]) / 100))
        text = _("el valor real puede ser mayor: saber su máximo pide al menos {n} repeticiones", n=needed)
    return f"{value}; {text}"


def describe_source(detection: Detection) -> str:
    """Name the monitor by where it is read, as in "the log monitor.log"."""
    return _(_SOURCES.get(detection["source"], "{name}"), name=detection["monitor"])


def _describe_observer(detection: Detection) -> str:
    source = describe_source(detection)
    parts = [_("lee {source} cada {poll}", source=source, poll=format_duration(detection["poll"]))]
    if (reading := detection["failures"]["reading"]) is not None:
        parts.append(_("resolución medida: {time}", time=format_duration(reading)))
    if (action := detection["failures"]["action"]) is not None:
        parts.append(_("los tiempos incluyen la inyección, que tardó hasta {time}", time=format_duration(action)))
    if "own" not in detection:
        parts.append(_("plazo para avisar de cada fallo: {time}", time=format_duration(detection["timeout"])))
    return "; ".join(parts)


def describe_fault_source(own: OwnFaults) -> str:
    """Name where a system's own faults are read, as in "the log engine.csv"."""
    return _(_SOURCES.get(own["source"], "{name}"), name=own["name"])


def _describe_pairing(own: OwnFaults, timeout: int) -> str:
    source = describe_fault_source(own)
    if own["is_by_id"]:
        return _("cada fallo que muestra {source}, con la alarma que lleva su id", source=source)
    sentence = N_("cada fallo que muestra {source}, con la siguiente alarma libre, si llega en {time}")
    return _(sentence, source=source, time=format_duration(timeout))


def _describe_phases(detection: Detection) -> str:
    text = _("espera aleatoria de 0 a {spread} antes de cada fallo, semilla {seed}",
             spread=format_duration(detection["spread"]), seed=detection["seed"])  # fmt: skip
    if hold := detection.get("hold"):
        text += "; " + _("cada fallo se mantiene al menos {time}", time=format_duration(hold))
    if detection["period"] is not None:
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
    if detection := summary.get("detection"):
        settings: Mapping[str, Any] = detection
        yield (
            "detection",
            "",
            {key: settings[key] for key in ("seed", "spread", "period", "timeout", "poll", "planned")},
        )
        for side in ("failures", "recoveries"):
            yield "detection", side, {key: value for key, value in settings[side].items() if key != "percentiles"}
            for rank, figures in settings[side]["percentiles"].items():
                yield (
                    "detection",
                    f"{side}_{rank}",
                    {key: "inf" if time is None else time for key, time in figures.items()},
                )
        if own := detection.get("own"):
            yield "detection", "own", {**own, "name": None}
        yield "detection", "misses", detection["misses"]
        yield "detection", "false_alarms", {**detection["false_alarms"], "at": None}
        for number, repetition in enumerate(detection["repetitions"], 1):
            yield "repetition", str(number), {**repetition, "cause": None}
    if incidents := summary.get("incidents"):
        for entry in incidents["list"]:
            times = {"first_failure": entry["first_failure"], "detected": entry["detected"]}
            end = "removed" if entry.get("removed") else "recovered"
            yield "incident", entry["target"], {**times, end: entry["recovered"]}
        for means in incidents["reliability"]:
            yield "reliability", means["target"], {**means, "target": None}
