"""Turn the judgement of a share into a requirement's result: its figures, its reason and what would decide it."""

from math import ceil
from typing import NamedTuple

from comun.config.durations import spoken
from comun.i18n.figures import count, decimal, percent
from comun.i18n.language import N_, _, ngettext
from comun.messages import Status
from experimento.judgement.models import RequirementResult as Item
from experimento.judgement.models import UnavailableAnswers
from experimento.judgement.requirements import make_result
from experimento.judgement.wording import describe_interval, explain_small_sample, format_latency
from experimento.runs.models import RunPlan
from experimento.stats.metrics import MetricKind
from experimento.stats.requirements import Requirement
from experimento.stats.verdict import (
    Judgement,
    Verdict,
    count_requests_needed,
    count_spent_budgets,
    is_plain_failure,
    is_wide_miss,
)


class OutageAssumption(NamedTuple):
    """The outage size that a run's verdicts must hold against, the pace that converts it to time, and its progress."""

    outage: int  # requests that the longest declared outage can hit; 1 if none is declared
    pace: float  # mean microseconds between requests
    progress: float = 1.0  # as `is_plain_failure` takes it


def explain_judgement(
    requirement: Requirement, judgement: Judgement, reason: str, assumption: OutageAssumption
) -> Item:
    estimate = judgement.estimate
    counts = reason
    spent = count_spent_budgets(estimate.failed, requirement.share)
    if judgement.is_plain and estimate.interval.high >= requirement.share:  # the interval does not show it
        reason += f"; {explain_plain_failure(spent)}"
    elif judgement.is_wide and estimate.interval.high >= requirement.share:
        reason += f"; {explain_wide_miss(requirement.share)}"
    else:
        reason += _describe_uncertainty(requirement, judgement)
    item = make_result(
        requirement,
        judgement.verdict,
        reason,
        observed=estimate.ratio,
        low=estimate.interval.low if estimate.bounded else None,
        high=estimate.interval.high if estimate.bounded else None,
        effect=estimate.effect,
        chance=judgement.chance,
        more=judgement.needed - estimate.total if judgement.needed else judgement.more,
        groups=judgement.groups,
        spent=spent,
        plain=judgement.is_plain,
    )
    item["counts"] = counts
    if judgement.is_wide:
        item["wide"] = True
    if judgement.verdict is not Verdict.INCONCLUSIVE:
        return item
    if judgement.lone_outage is not None:
        item["needed"] = count_requests_needed(estimate.total - estimate.good, requirement.share, judgement.lone_outage)
    is_flawless = 0 < estimate.good == estimate.total and judgement.needed is None and requirement.share < 1
    if is_flawless and (needed := count_requests_needed(0, requirement.share, judgement.outage)) > estimate.total:
        item["more"] = needed - estimate.total
        item["advice"] = _("demostrarlo pide {n} peticiones en total, si no falla ninguna", n=count(needed))
    else:
        item["advice"] = _advise_sample_size(judgement, requirement.share, assumption)
    return item


def _describe_uncertainty(requirement: Requirement, judgement: Judgement) -> str:
    """Return the interval and the clustering, as clauses that continue a reason."""
    estimate = judgement.estimate
    reason = ""
    if judgement.lone_outage is not None:  # the advice says why the sample is worth so little
        return f"; {describe_interval(*estimate.interval)}" if estimate.bounded else ""
    if judgement.needed is None:  # otherwise the advice on the outage replaces the interval
        low, high = estimate.interval
        reason += f"; {describe_interval(low, high) if estimate.bounded else explain_small_sample(estimate.worth)}"
    if estimate.effect > 1 and estimate.effect != judgement.outage:
        effective_size = count(estimate.total / estimate.effect)
        if not estimate.bounded and judgement.needed is None:  # the reason already has the effective size
            clustering = _("las que incumplen llegan en grupos")
        elif requirement.kind is MetricKind.SHARE:
            clustering = _(
                "las que incumplen llegan en grupos: la muestra equivale a unas {n} independientes", n=effective_size
            )
        else:
            clustering = _(
                "las que tardan más llegan en grupos: la muestra equivale a unas {n} independientes", n=effective_size
            )
        reason += f"; {clustering}"
    return reason


def _advise_sample_size(judgement: Judgement, target: float, assumption: OutageAssumption) -> str:
    estimate = judgement.estimate
    would_fail = is_plain_failure(estimate.failed, target) or is_wide_miss(estimate.failed, estimate.total, target)
    if assumption.progress < 1 and would_fail:
        return _("la ejecución no llegó a su final; completa y con esta proporción de fallos, no cumpliría")
    if judgement.needed is not None:
        return _advise_against_outages(judgement.needed, judgement.outage, assumption)
    if judgement.lone_outage is not None:
        needed = count_requests_needed(estimate.total - estimate.good, target, judgement.lone_outage)
        return _(
            "un solo corte, de {outage} peticiones, no dice cada cuánto ocurren: busque su causa. Si no se repite, "
            "demostrar el requisito pide {n} peticiones, {time} a este ritmo",
            outage=count(judgement.lone_outage),
            n=count(needed),
            time=spoken(ceil(needed * assumption.pace / 1e6)),
        )
    if judgement.more is None:
        return _("está tan cerca del límite que más peticiones no lo decidirían")
    if judgement.is_ongoing:
        return _(
            "la ejecución terminó en pleno corte: si sigue, {n} peticiones más lo decidirían", n=count(judgement.more)
        )
    return ngettext(
        "una petición más probablemente lo decidiría",
        "unas {n} peticiones más probablemente lo decidirían",
        judgement.more,
        n=count(judgement.more),
    )


def _advise_against_outages(needed: int, outage: int, assumption: OutageAssumption) -> str:
    values = {"outage": count(outage), "n": count(needed), "time": spoken(ceil(needed * assumption.pace / 1e6))}
    if outage > assumption.outage:
        return _(
            "incumplieron {outage} peticiones seguidas: si eso puede repetirse, decidir pide al menos {n} "
            "peticiones, {time} a este ritmo",
            **values,
        )
    return _(
        "si pueden fallar {outage} peticiones seguidas, decidir pide al menos {n} peticiones, {time} a este ritmo",
        **values,
    )


def explain_renewals(plan: RunPlan) -> str:
    """Say that some latencies include a new login; "" if the session never expired."""
    generator = plan.get("generator") or {}
    renewed = generator.get("renewed")
    if not renewed:
        return ""
    return ngettext(
        "la latencia de {n} petición incluye renovar la sesión de [[setup]], que tardó {time}",
        "la latencia de {n} peticiones incluye renovar la sesión de [[setup]], que tardó hasta {time}",
        renewed,
        n=count(renewed),
        time=format_latency(generator.get("longest_renewal", 0)),
    )


def explain_added_answers(unavailable: UnavailableAnswers) -> str:
    """Give the share of `No disponible` during the faults beside the usual one."""
    during = {"status": _(Status.UNAVAILABLE.text), "during": percent(unavailable["during"])}
    if "aftermath" in unavailable:
        sentence = N_("durante el fallo y las {n} respuestas siguientes, el {during} fue «{status}»")
        observed = _(sentence, n=count(unavailable["aftermath"]), **during)
    else:
        observed = _("durante el fallo, el {during} de las respuestas fue «{status}»", **during)
    usual = percent(unavailable["usual"])
    if unavailable.get("is_usual_known"):
        return _("{observed}, frente al {usual} que da el receptor simulado", observed=observed, usual=usual)
    return _("{observed}, frente al {usual} antes del fallo", observed=observed, usual=usual)


def explain_possible_rise(unavailable: UnavailableAnswers) -> str:
    """Give both shares of `No disponible`, and the largest rise that they leave possible."""
    shares = explain_added_answers(unavailable)
    if not unavailable["most_added"]:
        return shares
    points = decimal(ceil(1_000 * unavailable["most_added"]) / 10, 1)
    return _(
        "{shares}; con estas peticiones, aún cabe una subida de hasta {points} puntos", shares=shares, points=points
    )


def explain_plain_failure(spent: float) -> str:
    """Explain a "not met" that rests on the `spent` error budgets and not on an interval."""
    return _(
        "se gastó {n} veces el margen que permite el requisito, demasiado para ser mala suerte",
        n=count(int(spent)),
    )


def explain_wide_miss(target: float) -> str:
    """Explain a "not met" that describes this run and proves nothing about others."""
    return _(
        "queda muy lejos del {share} exigido; es un hecho de esta ejecución, no una prueba sobre el sistema con un "
        "{sure} de confianza",
        share=percent(target),
        sure=percent(0.95),
    )
