"""Titles, sentences and times as a person reads them. Pure; used by every report."""

from comun.i18n.figures import THIN, count, decimal, percent
from comun.i18n.language import _, joined, ngettext
from comun.messages import Hop
from experimento.exits import Exit
from experimento.judgement.models import Downtime, MoreReasons, RequirementResult, Summary, TimeAvailability
from experimento.reconciliation.findings import END_TITLES
from experimento.runs.latency import END_TO_END, GET
from experimento.runs.records import Outcome
from experimento.runs.run_folder import ENDS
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

STAGE_NAMES = {  # what takes the time, in a word or two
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
_ENDS = {  # of requests to another system than the suite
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
    """Return what a stage of the latency is called; `request`: of another system than the suite, what it is asked."""
    if request and stage != END_TO_END:
        return request if stage == GET else _("Hasta «{hop}»", hop=stage)
    return STAGE_TITLES.get(stage) or _("Hasta «{hop}»", hop=stage)


def stage_titles(summary: Summary) -> dict[str, str]:
    """Return what each stage of a run is called."""
    request = summary["run"]["plan"].get("request") or ""
    return {stage: stage_title(stage, request) for stage in summary["latency"]}


def ends(summary: Summary) -> dict[str, str]:
    """Return what each end of an accepted request is called."""
    if "experiment" in summary["run"]["plan"]:
        return _ENDS
    return {name: _(END_TITLES[name]) for name in ENDS}


def more_reasons(more: MoreReasons) -> str:
    """Say how many requests have a reason that is not shown."""
    return ngettext(
        "y {n} más de otro motivo",
        "y {n} más de otros {reasons} motivos",
        more["reasons"],
        n=count(more["count"]),
        reasons=count(more["reasons"]),
    )


def verdict_of(item: RequirementResult) -> str:
    """Say the verdict on a requirement; of one that is met, also the outage that this holds against."""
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
    """Say an interval of confidence."""
    sure = percent(0.95)
    return _("con un {sure} de confianza, entre {low} y {high}", sure=sure, low=percent(low), high=percent(high))


def too_few(worth: float) -> str:
    """Say, in the place of an interval, that there is none."""
    return _(
        "demasiado pocas peticiones independientes para un intervalo: la muestra equivale a {n}, y hacen falta {least}",
        n=count(worth),
        least=LEAST_WORTH,
    )


def outages(found: Downtime) -> str:
    """Say how long the service was down, and in how many outages."""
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
    """Say whether the service is up for the share of time that was asked for, and against which outages that holds."""
    told = {"share": percent(proven["target"]), "verdict": Verdict(proven["verdict"] or "").text}
    if proven["holds"] is None:
        return _("el {share} del tiempo: {verdict}", **told)
    longest = duration(proven["holds"])
    return _("el {share} del tiempo: {verdict}, frente a cortes de hasta {longest}", longest=longest, **told)


def mean_times(proven: TimeAvailability) -> str:
    """Say the mean time between the outages that there were, and that to recovery if they were enough."""
    low, high = duration(proven["mtbf_low"]), duration(proven["mtbf_high"])
    told = _("tiempo medio entre cortes (MTBF): {time}, entre {low} y {high}", time=duration(proven["mtbf"]), low=low,
        high=high)  # fmt: skip
    if proven["mttr"] is None:
        return told
    return f"{told}; " + _("de recuperación (MTTR): {time}", time=duration(proven["mttr"]))


def duration(microseconds: float | None) -> str:
    """Write a time in the unit that suits it, with three digits that count."""
    if microseconds is None:
        return "—"
    if abs(microseconds) < 1_000:
        return f"{microseconds:.0f}{THIN}µs"
    if abs(microseconds) < 999_500:
        return joined(_digits(microseconds / 1_000), f"{THIN}ms")
    if abs(microseconds) < 120e6:
        return joined(_digits(microseconds / 1e6), f"{THIN}s")
    return joined(_digits(microseconds / 60e6), f"{THIN}min")


def latency(microseconds: float | None) -> str:
    """Write a percentile of the latency; None stands for requests that were never answered."""
    return "∞" if microseconds is None else duration(microseconds)


def sentence(text: str) -> str:
    """Begin a text with a capital."""
    return text[:1].upper() + text[1:]


def number(value: float) -> str:
    """Write a number with the decimals that it has, as a setting of a load: six at most."""
    return decimal(value, len(f"{value:.6f}".rstrip("0").partition(".")[2]))


def _digits(value: float) -> str:
    size = abs(value)
    places = 0 if size >= 99.95 or value == int(value) else 1 if size >= 9.995 else 2
    return decimal(value, places)
