"""Translated titles and phrases shared by all report formats."""

from comun.i18n.figures import count, decimal, percent
from comun.i18n.language import _, ngettext
from comun.messages import Hop
from experimento.exits import Exit
from experimento.judgement.models import Downtime, MoreReasons, RequirementResult, Summary, TimeAvailability
from experimento.reconciliation.findings import END_TITLES
from experimento.runs.latency import END_TO_END, GET
from experimento.runs.records import Outcome
from experimento.runs.run_folder import ENDS
from experimento.stats.formatting import duration as duration  # noqa: PLC0414 - re-exported
from experimento.stats.intervals import LEAST_WORTH
from experimento.stats.verdict import Verdict

STAGE_TITLES = {
    GET: "GET /status",
    Hop.REQUESTED.name.lower(): _("Hasta encolada en el monitor"),
    Hop.RELAYED.name.lower(): _("Hasta reenviada por la plataforma"),
    Hop.ANSWERED.name.lower(): _("Hasta respondida por el receptor"),
    Hop.RETURNED.name.lower(): _("Hasta devuelta por la plataforma"),
    Hop.RECEIVED.name.lower(): _("Hasta recibida en el monitor"),
    END_TO_END: _("De extremo a extremo"),
}

STAGE_NAMES = {  # short labels
    GET: "GET",
    Hop.REQUESTED.name.lower(): _("encolar"),
    Hop.RELAYED.name.lower(): _("reenviar"),
    Hop.ANSWERED.name.lower(): _("responder"),
    Hop.RETURNED.name.lower(): _("devolver"),
    Hop.RECEIVED.name.lower(): _("recibir"),
    END_TO_END: _("total"),
}
OUTCOME_TITLES = {
    Outcome.ACCEPTED.value: _("Aceptadas"),
    Outcome.REFUSED.value: _("Rechazadas por el servicio"),
    Outcome.FAILED.value: _("Sin conexión"),
    Outcome.UNKNOWN.value: _("Sin respuesta a tiempo"),
}
_ENDS = {  # titles for systems other than the suite
    "available": _("terminadas"),
    "unanswered": _("fallidas"),
    "in_flight": _("en curso"),
    "lost_checks": _("perdidas"),
    "cut": _("sin saberse"),
}
HEADLINES = {
    Exit.MET: _("Cumple"),
    Exit.NOT_MET: _("No cumple"),
    Exit.INCONCLUSIVE: _("No concluyente"),
    Exit.BROKEN: _("La contabilidad no cuadra"),
}

CLOSED = _(
    "modelo cerrado: todo se cuenta por petición de estos usuarios, que no preguntan mientras esperan, y un corte pesa "
    "menos así que en el tiempo. «El {share} del tiempo» se juzga con llegadas abiertas (--rate)",
    share=percent(0.99),
)
BY_TIME = _("un corte dura hasta la siguiente petición servida; sin intervalo de confianza")
NEW_LOOK = _(
    "no repita la ejecución hasta que cumpla: en diez intentos de {n} peticiones, un servicio justo en el límite "
    "consigue algún «cumple» el {often} de las veces; en uno solo, el {once}",
    n=count(1_000),
    often=percent(0.1),
    once=percent(0.01),
)


def stage_title(stage: str, request: str = "") -> str:
    """Return the title of a latency stage. `request` describes the request to a system other than the suite."""
    if request and stage != END_TO_END:
        return request if stage == GET else _("Hasta «{hop}»", hop=stage)
    return STAGE_TITLES.get(stage) or _("Hasta «{hop}»", hop=stage)


def stage_titles(summary: Summary) -> dict[str, str]:
    """Return the title of each latency stage of a run."""
    request = summary["run"]["plan"].get("request") or ""
    return {stage: stage_title(stage, request) for stage in summary["latency"]}


def ends(summary: Summary) -> dict[str, str]:
    """Return the title of each final state of an accepted request."""
    if "experiment" in summary["run"]["plan"]:
        return _ENDS
    return {name: _(END_TITLES[name]) for name in ENDS}


def more_reasons(more: MoreReasons) -> str:
    """Describe how many requests have an unlisted reason."""
    return ngettext(
        "y {n} más de otro motivo",
        "y {n} más de otros {reasons} motivos",
        more["reasons"],
        n=count(more["count"]),
        reasons=count(more["reasons"]),
    )


def verdict_of(item: RequirementResult) -> str:
    """Describe a requirement's verdict and, if it is met, the outage size that it holds against."""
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


def between(low: float, high: float) -> str:
    """Describe a 95 % confidence interval."""
    sure = percent(0.95)
    return _("con un {sure} de confianza, entre {low} y {high}", sure=sure, low=percent(low), high=percent(high))


def served_counts(good: int, total: int, stray: int) -> str:
    """Describe the requests that count for masking, of which `stray` failed outside the faults."""
    served = _("{good} de {total} servidas durante el fallo", good=count(good), total=count(total - stray))
    if not stray:
        return served
    return ngettext(
        "{served}, y {n} fallida fuera de él",
        "{served}, y {n} fallidas fuera de él",
        stray,
        served=served,
        n=count(stray),
    )


def too_few(worth: float) -> str:
    """Explain that the effective sample size `worth` is too small for a confidence interval."""
    return _(
        "demasiado pocas peticiones independientes para un intervalo: la muestra equivale a {n}, y hacen falta {least}",
        n=count(worth),
        least=LEAST_WORTH,
    )


def outages(found: Downtime) -> str:
    """Describe the number and duration of the outages."""
    if not found["outages"]:
        return _("ningún corte")
    return ngettext(
        "un corte de {longest}",
        "{n} cortes, {down} en total, el más largo de {longest}",
        found["outages"],
        n=count(found["outages"]),
        down=duration(found["down"]),
        longest=duration(found["longest"]),
    )


def verdict_by_time(proven: TimeAvailability) -> str:
    """Describe the verdict on time-based availability, and the outage length that it holds against."""
    values = {"share": percent(proven["target"]), "verdict": Verdict(proven["verdict"] or "").text}
    if proven["holds"] is None:
        return _("el {share} del tiempo: {verdict}", **values)
    longest = duration(proven["holds"])
    return _("el {share} del tiempo: {verdict}, frente a cortes de hasta {longest}", longest=longest, **values)


def mean_times(proven: TimeAvailability) -> str:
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


def latency(microseconds: float | None) -> str:
    """Format a latency percentile. None, for unanswered requests, is shown as infinity."""
    return "∞" if microseconds is None else duration(microseconds)


def sentence(text: str) -> str:
    """Capitalise the first letter."""
    return text[:1].upper() + text[1:]


def number(value: float) -> str:
    """Format a load setting with up to six decimals and no trailing zeros."""
    return decimal(value, len(f"{value:.6f}".rstrip("0").partition(".")[2]))
