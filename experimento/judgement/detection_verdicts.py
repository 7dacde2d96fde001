"""Judge the requirements on a monitor: time to detect, misses and false alarms.

"Met" must hold if every uncertain repetition went badly, and "not met" if every one went well.
"""

from collections.abc import Sequence
from math import ceil, inf

from comun.config.durations import spoken
from comun.i18n.figures import count, decimal, percent
from comun.i18n.language import _, ngettext
from experimento.judgement import detection
from experimento.judgement.downtime import expected
from experimento.judgement.items import COMPLIES, make_item
from experimento.judgement.models import RequirementResult as Item
from experimento.judgement.requirements import FALSE_ALARMS, Kind, Requirement
from experimento.judgement.wording import between, duration
from experimento.runs.detection import Observations, Sighting
from experimento.stats import repetitions
from experimento.stats.intervals import ALPHA, Interval, exact
from experimento.stats.verdict import Verdict, compare_with_target


def judge_detection(requirement: Requirement, observations: Observations | None) -> Item:
    """Judge one requirement whose `of_monitor` is set."""
    if observations is None:
        why = _("esta ejecución no repitió ningún fallo: se mide con python -m experimento faults run")
        return make_item(requirement, Verdict.INCONCLUSIVE, why)
    sightings, stopped = detection.sightings_of(observations, requirement.subject), detection.early_end(observations)
    if requirement.subject == FALSE_ALARMS:
        item = _judge_false_alarms(requirement, observations, sightings)
    elif all(each["outcome"] == "unobserved" for each in sightings):
        causes = detection.causes_of(sightings) or [stopped or _("el monitor no informó del fallo")]
        return make_item(requirement, Verdict.INCONCLUSIVE, "; ".join([_("ninguna repetición observada"), *causes]))
    elif requirement.kind is Kind.COUNT:
        item = _judge_miss_count(requirement, sightings)
    else:
        item = _judge_share(requirement, sightings)
    if stopped and item["verdict"] != Verdict.NOT_MET:
        return {**item, "verdict": Verdict.INCONCLUSIVE.value, "reason": f"{item['reason']}; {stopped}"}
    return item


def is_refuted(requirement: Requirement, observations: Observations, tested: int) -> bool:
    """Return whether the run fails even if every remaining repetition succeeds; `tested` counts its requirements.

    Stopping at that point gives the verdict of the planned sample, so it adds no error.
    """
    sightings, planned = detection.sightings_of(observations, requirement.subject), observations["planned"]
    if requirement.kind is Kind.RATE:
        # A rate has no planned sample, so each of the planned looks gets an equal part of the error.
        item = judge_detection(requirement, observations)
        return item["verdict"] == Verdict.NOT_MET and (item["chance"] or 0.0) < ALPHA / tested / planned
    if requirement.kind is Kind.COUNT:
        return judge_detection(requirement, observations)["verdict"] == Verdict.NOT_MET
    failed = len(sightings) - _successes(requirement, sightings)[1]
    return repetitions.chance_of(planned - failed, planned, requirement.share) < ALPHA / tested


def healthy_time_needed(requirement: Requirement, alarms: int = 0) -> float:
    """Return the seconds without a fault that prove a rate of false alarms despite this many."""
    return expected(alarms)[1] / requirement.value


def _successes(requirement: Requirement, sightings: Sequence[Sighting]) -> tuple[int, int]:
    """Return the number of repetitions that certainly complied, and the number that may have."""
    if requirement.kind is not Kind.TIME:
        return detection.number_of(sightings, "seen"), len(sightings) - detection.number_of(sightings, "missed")
    lows, highs = detection.time_bounds(sightings)
    complies = COMPLIES[requirement.operator]
    surely, possibly = (sum(complies(time, requirement.value) for time in times.tolist()) for times in (highs, lows))
    return surely, possibly


def _judge_share(requirement: Requirement, sightings: Sequence[Sighting]) -> Item:
    """Judge a percentile or a share of misses, as the share of independent repetitions that comply."""
    total, (surely, possibly) = len(sightings), _successes(requirement, sightings)
    interval = Interval(exact(surely, total).low, exact(possibly, total).high)
    verdict = compare_with_target(interval, requirement.share)
    observed: float | None
    if requirement.kind is Kind.TIME:
        figures = detection.percentile_of(sightings, requirement.share)
        observed, shown = figures["value"] if figures else None, interval
        time = duration(requirement.value)
        parts = [_("{good} de {total} dentro de {time}", good=count(surely), total=count(total), time=time)]
        parts += [_missed(sightings)] if detection.number_of(sightings, "missed") else []
    else:
        observed, shown = detection.miss_share(sightings)["ratio"], Interval(1 - interval.high, 1 - interval.low)
        parts = [_missed(sightings)]
    parts += [between(*shown), *_unobserved(sightings)]
    needed = None
    if verdict is Verdict.INCONCLUSIVE:
        uncertain = possibly - surely - detection.number_of(sightings, "unobserved")
        parts += [_imprecise(uncertain, sightings)] if uncertain > 0 else []
        needed = repetitions.to_decide(surely, total, requirement.share)
        if needed is not None and surely < possibly and surely < requirement.share * total:
            needed = None  # the uncertain repetitions would never refute it
        else:
            parts.append(_advice(needed))
    return make_item(
        requirement,
        verdict,
        "; ".join(parts),
        observed=observed,
        low=shown.low,
        high=shown.high,
        effect=1.0,
        chance=repetitions.chance_of(possibly, total, requirement.share),
        more=needed and needed - total,
    )


def _judge_miss_count(requirement: Requirement, sightings: Sequence[Sighting]) -> Item:
    missed, share = detection.number_of(sightings, "missed"), detection.miss_share(sightings)
    verdict = _count_verdict(requirement, missed, missed + detection.number_of(sightings, "unobserved"))
    reason = "; ".join([_missed(sightings), between(share["low"], share["high"]), *_unobserved(sightings)])
    return make_item(requirement, verdict, reason, observed=missed)


def _judge_false_alarms(requirement: Requirement, observations: Observations, failures: Sequence[Sighting]) -> Item:
    alarms = detection.false_alarms(observations)
    number, seconds = alarms["count"], alarms["healthy"] / 1e6
    if alarms["low"] is None or alarms["high"] is None:
        return make_item(requirement, Verdict.INCONCLUSIVE, _("no se pudo observar el monitor sin fallo"))
    parts = [_("{n} en {time} sin fallo", n=count(number), time=duration(alarms["healthy"]))]
    parts.append(hourly(alarms["low"], alarms["high"]))
    doubts = []
    if not number and all(each["outcome"] == "unobserved" for each in failures):
        doubts = detection.causes_of(failures) or [_("ninguna repetición observada")]
    if requirement.kind is Kind.COUNT:
        if alarms["blind"]:
            doubts.append(_("el monitor no se pudo leer durante {time} sin fallo", time=duration(alarms["blind"])))
        verdict = _count_verdict(requirement, number, inf if doubts else number)
        return make_item(requirement, verdict, "; ".join(parts + doubts), observed=number)
    low, high = alarms["low"] / 3_600, alarms["high"] / 3_600
    is_met = high <= requirement.value and not doubts
    verdict = Verdict.NOT_MET if low > requirement.value else Verdict.MET if is_met else Verdict.INCONCLUSIVE
    if verdict is Verdict.INCONCLUSIVE and not doubts:
        time = spoken(ceil(healthy_time_needed(requirement, number)))
        parts.append(_("hacen falta {time} sin fallo y sin más falsas alarmas", time=time))
    chance = repetitions.chance_of_events(number, requirement.value * seconds)
    reason = "; ".join(parts + doubts)
    return make_item(requirement, verdict, reason, observed=number / seconds, low=low, high=high, chance=chance)


def hourly(low: float, high: float) -> str:
    """Describe the confidence interval of an hourly rate."""
    bounds = {name: decimal(rate, 1 if 0 < rate < 10 else 0) for name, rate in (("low", low), ("high", high))}
    return _("con un {sure} de confianza, entre {low} y {high} por hora", sure=percent(0.95), **bounds)


def _count_verdict(requirement: Requirement, least: int, most: float) -> Verdict:
    complies = COMPLIES[requirement.operator]
    if complies(least, requirement.value) and complies(most, requirement.value):
        return Verdict.MET
    may_comply = complies(least, requirement.value) or (
        requirement.operator == "==" and least < requirement.value <= most
    )
    return Verdict.INCONCLUSIVE if may_comply else Verdict.NOT_MET


def _missed(sightings: Sequence[Sighting]) -> str:
    missed = detection.number_of(sightings, "missed")
    return _("{n} de {total} sin detectar", n=count(missed), total=count(len(sightings)))


def _unobserved(sightings: Sequence[Sighting]) -> list[str]:
    if not (number := detection.number_of(sightings, "unobserved")):
        return []
    return [_("{n} sin observar: {why}", n=count(number), why="; ".join(detection.causes_of(sightings)))]


def _imprecise(number: int, sightings: Sequence[Sighting]) -> str:
    return _(
        "en {n} la medida no dice de qué lado del límite cae el tiempo: la acción tardó hasta {action} y el monitor se "
        "observó hasta {watched} después",
        n=count(number),
        action=duration(max(each["end"] - each["start"] for each in sightings)),
        watched=duration(max(0, *((each["at"] or each["after"]) - each["end"] for each in sightings))),
    )


def _advice(needed: int | None) -> str:
    if needed is None:
        return _("está tan cerca del límite que más repeticiones no lo decidirían")
    return ngettext(
        "hace falta {n} repetición (--repeat {value})",
        "hacen falta {n} repeticiones (--repeat {value})",
        needed,
        n=count(needed),
        value=str(needed),
    )
