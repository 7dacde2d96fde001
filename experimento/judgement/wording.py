"""Translated titles and phrases shared by all report formats."""

import re
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime, timedelta
from typing import Any

from comun.http.body import BODY_LIMIT
from comun.i18n.figures import count, decimal, percent, round_share
from comun.i18n.language import N_, _, ngettext
from comun.messages import Hop
from experimento.exits import Exit
from experimento.judgement.models import Downtime, MoreReasons, RequirementResult, Share, Summary, TimeAvailability
from experimento.reconciliation.findings import END_TITLES
from experimento.runs.latency import END_TO_END, GET
from experimento.runs.records import RequestOutcome
from experimento.runs.run_folder import ENDS
from experimento.stats.formatting import format_duration as duration
from experimento.stats.intervals import MIN_EFFECTIVE_SIZE
from experimento.stats.metrics import Metric, MetricKind, find_metric
from experimento.stats.verdict import PLAIN_FAILURE, Verdict

_MOST_FILES = 3  # edited files that a line names
STAGE_TITLES = {
    GET: "GET /status",
    Hop.REQUESTED.name.lower(): N_("Hasta encolada en el monitor"),
    Hop.RELAYED.name.lower(): N_("Hasta reenviada por la plataforma"),
    Hop.ANSWERED.name.lower(): N_("Hasta respondida por el receptor"),
    Hop.RETURNED.name.lower(): N_("Hasta devuelta por la plataforma"),
    Hop.RECEIVED.name.lower(): N_("Hasta recibida en el monitor"),
    END_TO_END: N_("De extremo a extremo"),
}

STAGE_NAMES = {  # short labels
    GET: "GET",
    Hop.REQUESTED.name.lower(): N_("encolar"),
    Hop.RELAYED.name.lower(): N_("reenviar"),
    Hop.ANSWERED.name.lower(): N_("responder"),
    Hop.RETURNED.name.lower(): N_("devolver"),
    Hop.RECEIVED.name.lower(): N_("recibir"),
    END_TO_END: N_("total"),
}
OUTCOME_TITLES = {
    RequestOutcome.ACCEPTED.value: N_("Aceptadas"),
    RequestOutcome.REFUSED.value: N_("Rechazadas por el servicio"),
    RequestOutcome.FAILED.value: N_("Sin conexión"),
    RequestOutcome.UNKNOWN.value: N_("Sin respuesta a tiempo"),
}
UNJUDGED_TITLE = N_("Sin juzgar por un límite del cliente")
_DAY = 86_400_000_000  # microseconds
_LONG_SENTENCE = 20  # words
_ENDS = {  # titles for systems other than the suite
    "available": N_("terminadas"),
    "unanswered": N_("fallidas"),
    "in_flight": N_("en curso"),
    "lost_checks": N_("perdidas"),
    "cut": N_("sin saberse"),
}
HEADLINES = {
    Exit.MET: N_("Cumple"),
    Exit.NOT_MET: N_("No cumple"),
    Exit.INCONCLUSIVE: N_("No concluyente"),
    Exit.BROKEN: N_("La contabilidad no cuadra"),
}

READ_WHOLE = "read_whole = true"  # in `[put]`

CLOSED = N_(
    "modelo cerrado: cada usuario espera su respuesta antes de volver a pedir. Durante un corte se envían "
    "menos peticiones, y el corte parece menor. Una carga abierta sí juzga «el {share} del tiempo»"
)
UNTIMED_WORK = N_("no se midió cuándo terminó el trabajo")
WORK_DONE_AFTER_LOAD = N_("el trabajo atrasado se terminó {time} después de la inyección, ya acabada la carga")
BY_TIME = N_("un corte dura hasta la siguiente petición servida; sin intervalo de confianza")
NEW_LOOK = N_(
    "no repita la ejecución sin cambios para ver si cumple. En diez intentos de {n} peticiones, un servicio justo en "
    "el límite "
    "consigue algún «cumple» el {often} de las veces; en uno solo, el {once}"
)


def explain_closed_model(target: float = 0.99) -> str:
    """Explain that a closed load counts by request, which understates outages."""
    return _(CLOSED, share=percent(target))


def explain_status_only(example: str = "", *, checks_work: bool = False) -> str:
    """Explain that a wrong answer with the right status counts as served. `example` is a value for `where`.

    `checks_work` says that journals or witnesses follow each request.
    """
    example = example or '{ "/ok" = true }'
    if checks_work:
        return _(
            "se comprueban el código de estado y las tareas o los testigos, pero no el cuerpo de la respuesta. Para "
            "comprobarlo, añada a [request] «text» o, por ejemplo, where = {example}",
            example=example,
        )
    return _(
        "solo se comprueba el código de estado, así que una respuesta errónea con ese código cuenta como servida. Para "
        "comprobar su contenido, añada a [request] «text» o, por ejemplo, where = {example}",
        example=example,
    )


def count_partly_read(*summaries: Summary) -> int:
    """Return the number of accepted responses that these runs left before their end. A fault's summary may be empty."""
    return sum(summary["requests"].get("partly_read", 0) for summary in summaries if "requests" in summary)


def qualify_if_partly_read(verdict: str, *summaries: Summary) -> str:
    """Return a verdict, with a note if it rests on responses that were not read to their end."""
    if not count_partly_read(*summaries):
        return verdict
    return _("{verdict} (respuestas leídas en parte)", verdict=verdict)


def explain_partly_read(number: int) -> str:
    """Explain that a stream which breaks later counts as served, and how to have it read whole."""
    return ngettext(
        "{n} respuesta se leyó en parte: parece un flujo en directo, así que se dejó a los {size} MiB y un corte "
        "posterior no se ve. Si debe terminar dentro del tiempo de espera, añada a [put]: {remedy}",
        "{n} respuestas se leyeron en parte: parecen flujos en directo, así que se dejaron a los {size} MiB y un "
        "corte posterior no se ve. Si deben terminar dentro del tiempo de espera, añada a [put]: {remedy}",
        number,
        n=count(number),
        size=BODY_LIMIT >> 20,
        remedy=READ_WHOLE,
    )


def is_rerun_tempting(summary: Summary) -> bool:
    """Return whether an unmet requirement rests on a sample, so that another run could meet it by chance."""
    if summary.get("problems"):  # the advice is to repeat the run once they are cured
        return False
    return summary["verdict"] != Verdict.MET and any(
        item["verdict"] != Verdict.MET
        and item["kind"] != MetricKind.COUNT.value
        and item["subject"] != Metric.TIME_WITHOUT_SERVICE
        and any(figure is not None for figure in (item["observed"], item["effect"], item["low"]))
        for item in summary["requirements"]
    )


def warn_against_reruns() -> str:
    """Explain that repeating a run until it passes raises the chance of a false "met"."""
    return _(NEW_LOOK, n=count(1_000), often=percent(0.1), once=percent(0.01))


def get_stage_title(stage: str, request: str = "") -> str:
    """Return the title of a latency stage. `request` describes the request to a system other than the suite."""
    if request and stage != END_TO_END:
        return request if stage == GET else _("Hasta «{hop}»", hop=stage)
    return _(STAGE_TITLES[stage]) if stage in STAGE_TITLES else _("Hasta «{hop}»", hop=stage)


def get_stage_titles(summary: Summary) -> dict[str, str]:
    """Return the title of each latency stage of a run."""
    request = summary["run"]["plan"].get("request") or ""
    return {stage: get_stage_title(stage, request) for stage in summary["latency"]}


def get_end_titles(summary: Summary) -> dict[str, str]:
    """Return the title of each final state of an accepted request."""
    if "experiment" in summary["run"]["plan"]:
        return {name: _(title) for name, title in _ENDS.items()}
    titles: dict[str, str] = {name: _(END_TITLES[name]) for name in ENDS}
    if summary["accounting"] and summary["accounting"].get("from_monitor"):
        titles["cut"] = _("Desconocidas para el monitor")
    return titles


def count_outcomes_by_title(requests: Mapping[str, Any]) -> dict[str, int]:
    """Return a summary's requests by outcome. A response that the client could not judge is not a missing one."""
    counts = {_(title): requests[name] for name, title in OUTCOME_TITLES.items()}
    if unjudged := requests.get("unjudged"):
        counts[_(OUTCOME_TITLES[RequestOutcome.UNKNOWN])] -= unjudged
        counts[_(UNJUDGED_TITLE)] = unjudged
    return counts


def omit_misleading_zeros(counts: Mapping[str, int | None], summary: Summary) -> dict[str, int | None]:
    """Return counts by title. If answers came late, leave out a "no answer: 0", which would seem to deny it."""
    denials = (_(OUTCOME_TITLES[RequestOutcome.UNKNOWN]), _(END_TITLES["unanswered"]))
    omitted = denials if summary["service"].get("late") else ()
    return {title: number for title, number in counts.items() if number or title not in omitted}


def describe_late_answers(summary: Summary) -> list[str]:
    """Return a line that counts the answers after the deadline, if there are any."""
    service = summary["service"]
    if not (late := service.get("late")):
        return []
    return [_("Respuestas fuera del plazo de {time}: {n}", time=duration(service["deadline"] * 1e6), n=count(late))]


def lacks_work_times(summary: Summary) -> bool:
    """Return whether another system's work counts as served whenever it ended."""
    service = summary["service"]
    return "experiment" in summary["run"]["plan"] and service["basis"] == "answered" and service.get("late") is None


def join_latency_notes(summary: Summary) -> str:
    """Say what the latencies include and how precise they are; "" if there is nothing to say."""
    return "; ".join(filter(None, (summary.get("latency_note"), summary.get("resolution_note"))))


def describe_cause(summary: Summary) -> list[str]:
    """Return the line that says why the run failed, if it did."""
    return [_("Causa: {cause}.", cause=summary["cause"])] if "cause" in summary else []


def describe_silence(source: str, last_entry: int) -> str:
    """Say that a source's last entry, at that many microseconds since the epoch, came before all that it lacks."""
    time = datetime.fromtimestamp(0, UTC) + timedelta(microseconds=last_entry % _DAY)
    return _(
        "«{source}» enmudeció a las {time} UTC, antes de todo lo que le falta: compruebe si se detuvo o se rotó",
        source=source,
        time=f"{time:%H:%M:%S}",
    )


def describe_more_reasons(more: MoreReasons) -> str:
    """Describe how many requests have an unlisted reason."""
    return ngettext(
        "y {n} más de otro motivo",
        "y {n} más de otros {reasons} motivos",
        more["reasons"],
        n=count(more["count"]),
        reasons=count(more["reasons"]),
    )


def describe_requirement_verdict(item: RequirementResult) -> str:
    """Return a verdict with the outage size that it holds against, in a few words."""
    verdict = Verdict(item["verdict"]).text
    if not item["groups"]:
        return verdict
    if not item["groups_time"]:  # no duration is proven
        return ngettext(
            "{verdict}, frente a cortes de hasta una petición",
            "{verdict}, frente a cortes de hasta {n} peticiones",
            item["groups"],
            verdict=verdict,
            n=count(item["groups"]),
        )
    return ngettext(
        "{verdict}, frente a cortes de hasta una petición o {time}",
        "{verdict}, frente a cortes de hasta {n} peticiones o {time}",
        item["groups"],
        verdict=verdict,
        n=count(item["groups"]),
        time=duration(item["groups_time"]),
    )


def explain_assumption(item: RequirementResult) -> str:
    """Say in plain words which outages a met requirement does not rule out; "" if it assumes nothing."""
    if not (requests := item["groups"]):
        return ""
    if not item["groups_time"]:
        return ngettext(
            "Supone que nunca fallan dos peticiones seguidas: una caída rara pudo no coincidir con la prueba.",
            "Supone que nunca fallan más de {n} peticiones seguidas: una caída rara pudo no coincidir con la prueba.",
            requests,
            n=count(requests),
        )
    return ngettext(
        "Supone que nunca fallan dos peticiones seguidas: una caída rara, de más de {time}, pudo no coincidir con "
        "la prueba.",
        "Supone que nunca fallan más de {n} peticiones seguidas: una caída rara, de más de {time}, pudo no "
        "coincidir con la prueba.",
        requests,
        n=count(requests),
        time=duration(item["groups_time"]),
    )


def explain_unseen_outages() -> str:
    """Explain why a met requirement names an outage size."""
    return _(
        "Una ejecución corta puede no coincidir con un corte largo, así que «cumple» no dice nada de cortes mayores "
        "que los que indica cada requisito."
    )


def describe_interval(low: float | None, high: float | None) -> str:
    """Describe a 95 % confidence interval."""
    confidence = percent(0.95)
    return _("con un {sure} de confianza, entre {low} y {high}", sure=confidence, low=percent(low), high=percent(high))


def describe_served_counts(good: int | None, total: int, stray: int) -> str:
    """Describe the requests that count for masking, of which `stray` were not served outside the faults."""
    served = _("{good} de {total} servidas durante el fallo", good=count(good), total=count(total - stray))
    if not stray:
        return served
    return _("{served}, y {n} sin servir fuera de él", served=served, n=count(stray))


def explain_small_sample(worth: float) -> str:
    """Explain that the effective sample size `worth` is too small for a confidence interval."""
    return _(
        "demasiado pocas peticiones independientes para un intervalo: la muestra equivale a {n}, y hacen falta {least}",
        n=count(worth),
        least=MIN_EFFECTIVE_SIZE,
    )


def explain_missing_interval(share: Share, summary: Summary) -> str:
    """Explain why a share has no interval. A run that failed in one block does not lack requests."""
    if share["good"] is None:
        return _("no se sabe cómo terminó ninguna petición")
    has_failed = "cause" in summary and share["good"] < share["total"]
    if has_failed and share["total"] >= MIN_EFFECTIVE_SIZE and not summary["run"]["plan"].get("outage"):
        return _("sin intervalo, porque las no servidas llegaron juntas")
    return explain_small_sample(share["total"] / share["effect"])


def format_share(ratio: float | None, share: Share, summary: Summary) -> str:
    """Format the `ratio` to show for a share, with its interval or the reason why it has none."""
    if not share["bounded"]:
        return f"{percent(ratio)}; {explain_missing_interval(share, summary)}"
    return f"{percent(ratio)} [{percent(share['low'])}; {percent(share['high'])}]"


def round_service_ratio(summary: Summary) -> float | None:
    """Return the served share as a report shows it; None if it was not measured."""
    service = summary["service"]
    targets = [item["target"] for item in summary["requirements"] if item["subject"] == "service"]
    if service["good"] is None or not service["total"]:
        return None
    return round_share(service["good"], service["total"], targets)


def describe_edited_difference(summary: Summary) -> list[str]:
    """Return a line that compares the answers of edited code with the receptor's setting; none if they agree."""
    reported = summary["reported"]
    if not reported or "edited_files" not in reported or reported["ratio"] is None or reported["setting"] is None:
        return []
    if reported["total"] < summary["requests"]["accepted"]:  # dropping the bad answers would look like a gain
        return []
    names = reported["edited_files"]
    points = 100 * (reported["ratio"] - reported["setting"])
    line = _(
        "Con el código editado ({files}), el {share} de las respuestas dice «Disponible :)», frente al {setting} "
        "configurado: {points} puntos.",
        files=", ".join([*names[:_MOST_FILES], "…"] if len(names) > _MOST_FILES else names),
        share=percent(reported["ratio"]),
        setting=percent(reported["setting"]),
        points=("+" if points > 0 else "") + decimal(points, 1),
    )
    return [line]


def describe_observed(item: RequirementResult) -> str:
    """Return the measured value of a requirement, such as "observado: 58 ms". It is a dash if none was measured."""
    return _("observado: {time}", time=format_observed(item))


def format_observed(item: RequirementResult) -> str:
    observed = item["observed"]
    kind = MetricKind(item["kind"])
    if observed is None and not item.get("unbounded"):
        falls_on_unanswered = kind is MetricKind.TIME and item["effect"] is not None and "unmeasured" not in item
        why = N_("∞, porque ese percentil cae en una petición sin respuesta válida")
        if falls_on_unanswered and find_metric(item["subject"]).of_monitor:
            why = N_("∞, porque ese percentil cae en un aviso que no llegó")
        return _(why) if falls_on_unanswered else "—"
    if observed is None or kind is MetricKind.TIME:
        return format_latency(observed)
    if kind is MetricKind.COUNT and item["verdict"] == Verdict.INCONCLUSIVE:  # the evidence shows only a part
        return f"≥ {count(observed)}" if observed else "—"
    if kind is MetricKind.COUNT:
        return count(observed)
    if kind is MetricKind.RATE:
        return decimal(observed * 3_600, 1) + "/h"
    return percent(round_share(observed, 1, [item["target"]]) if item["subject"] == "service" else observed)


def describe_outages(found: Downtime) -> str:
    """Describe the number and duration of the outages, and the requests that may hide others."""
    if not (unjudged := found.get("unjudged")):
        return _describe_known_outages(found)
    doubt = ngettext(
        "{n} petición sin juzgar cuenta como no servida",
        "{n} peticiones sin juzgar cuentan como no servidas",
        unjudged,
        n=count(unjudged),
    )
    return f"{_describe_known_outages(found)}; {doubt}" if found["outages"] else doubt


def _describe_known_outages(found: Downtime) -> str:
    if not found["outages"]:
        return _("ningún corte")
    if not found["longest"]:  # an outage is measured up to the next request
        return _("un corte al final de la carga, de duración desconocida")
    return ngettext(
        "un corte de {longest}",
        "{n} cortes, {down} en total, el más largo de {longest}",
        found["outages"],
        n=count(found["outages"]),
        down=duration(found["down"]),
        longest=duration(found["longest"]),
    )


def describe_time_verdict(proven: TimeAvailability) -> str:
    """Describe the verdict on time-based availability, and the outage length that it holds against."""
    values = {"share": percent(proven["target"]), "verdict": Verdict(proven["verdict"] or "").text}
    if proven["verdict"] == Verdict.NOT_MET and proven["high"] >= (proven["target"] or 0):  # not by its interval
        if proven.get("wide"):
            return _("el {share} del tiempo: {verdict} en esta ejecución, por un margen amplio", **values)
        return _(
            "el {share} del tiempo: {verdict}, porque estuvo caído al menos {least} veces lo permitido",
            least=PLAIN_FAILURE,
            **values,
        )
    if proven["holds"] is None:
        return _("el {share} del tiempo: {verdict}", **values)
    longest = duration(proven["holds"])
    return _("el {share} del tiempo: {verdict}, si ningún corte dura más de {longest}", longest=longest, **values)


def describe_time_availability(share: str, downtime: Downtime) -> Iterable[str]:
    """Yield the lines on the availability by time, which is `share`."""
    if (proven := downtime["proven"]) is None:
        yield _("Disponibilidad del servicio por tiempo: {share} ({how})", share=share, how=_(BY_TIME))
        return
    share += f" [{percent(proven['low'])}; {percent(proven['high'])}]"
    explanation = describe_outages(downtime)
    if proven["verdict"] is not None:
        explanation += f"; {describe_time_verdict(proven)}"
    yield _("Disponibilidad del servicio por tiempo: {share} ({how})", share=share, how=explanation)
    if downtime["outages"]:
        yield capitalise_first(describe_mean_times(proven))


def describe_mean_times(proven: TimeAvailability) -> str:
    """Describe the uptime per outage and, if there were enough recoveries, the mean outage."""
    times = {
        "time": duration(proven["mtbf"]),
        "low": duration(proven["mtbf_low"]),
        "high": duration(proven["mtbf_high"]),
    }
    uptime = _("tiempo en servicio por corte: {time}, entre {low} y {high}", **times)
    if proven["mttr"] is None:
        return uptime
    return f"{uptime}; " + _("duración media de un corte: {time}", time=duration(proven["mttr"]))


def format_latency(microseconds: float | None) -> str:
    """Format a latency percentile. None, for unanswered requests, is shown as infinity."""
    return "∞" if microseconds is None else duration(microseconds)


def capitalise_first(text: str) -> str:
    """Capitalise the first letter."""
    return text[:1].upper() + text[1:]


def format_sentences(reason: str, quotations: Iterable[str] = ()) -> str:
    """Write a reason as a sentence or, if it is long, as one sentence per clause. The `quotations` stay whole."""
    clauses = [reason]
    if len(reason.split(" ")) > _LONG_SENTENCE:
        pieces = [*(re.escape(text) for text in quotations if text), "."]
        clauses = re.findall(f"((?:{'|'.join(pieces)})+?)(?:; |$)", reason, re.DOTALL)
    return " ".join(f"{capitalise_first(clause).removesuffix('.')}." for clause in clauses)


def format_inline_reason(reason: str) -> str:
    """Write a reason for the brackets of a line. A long one becomes sentences."""
    if len(reason.split(" ")) <= _LONG_SENTENCE:
        return reason
    sentences = format_sentences(reason)
    return reason[0] + sentences[1:].removesuffix(".")


def format_setting(value: float) -> str:
    """Format a load setting with up to six decimals and no trailing zeros."""
    return decimal(value, len(f"{value:.6f}".rstrip("0").partition(".")[2]))
