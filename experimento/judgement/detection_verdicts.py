"""Judge the requirements on a monitor: time to detect, misses and false alarms.

"Met" must hold if every uncertain repetition went badly, and "not met" if every one went well.
"""

from collections.abc import Sequence
from math import ceil, exp, inf

from comun.config.durations import spoken
from comun.i18n.figures import count, decimal, percent
from comun.i18n.language import N_, _, ngettext
from comun.stats.intervals import ALPHA, Interval, exact
from experimento.judgement import detection
from experimento.judgement.downtime import bound_poisson_mean
from experimento.judgement.models import RequirementResult as Item
from experimento.judgement.requirements import COMPLIES, decide_count, make_result
from experimento.runs.detection import Observations, OwnFaults, Sighting
from experimento.stats import intervals
from experimento.stats.formatting import format_duration
from experimento.stats.metrics import Metric, MetricKind
from experimento.stats.requirements import Requirement
from experimento.stats.verdict import Verdict, compare_with_target

_WATCH_MARGIN = 1.3  # the number of faults in a given time varies
_TIME_CONCLUSIONS = {
    Verdict.MET: N_("eso demuestra que avisa a tiempo al menos el {share} de las veces"),
    Verdict.NOT_MET: N_("eso demuestra que avisa a tiempo menos del {share} de las veces"),
    Verdict.INCONCLUSIVE: N_("eso no basta para saber si avisa a tiempo el {share} de las veces"),
}
_MISS_CONCLUSIONS = {
    Verdict.MET: N_("eso demuestra que detecta al menos el {share} de los fallos"),
    Verdict.NOT_MET: N_("eso demuestra que detecta menos del {share} de los fallos"),
    Verdict.INCONCLUSIVE: N_("eso no basta para saber si detecta el {share} de los fallos"),
}


def judge_detection(requirement: Requirement, observations: Observations | None, tested: int = 1) -> Item:
    """Judge one requirement whose `of_monitor` is set; `tested` counts the run's statistical requirements."""
    if observations is None:
        why = _("esta ejecución no repitió ningún fallo: se mide con python -m experimento faults run")
        return make_result(requirement, Verdict.INCONCLUSIVE, why)
    sightings = detection.select_sightings(observations, requirement.subject)
    stopped = detection.explain_early_end(observations)
    if why := _explain_unjudgeable(requirement, observations):
        return make_result(requirement, Verdict.INCONCLUSIVE, why)
    if requirement.metric is Metric.FALSE_ALARMS:
        item = _judge_false_alarms(requirement, observations, sightings, is_complete=not stopped)
    elif _shows_nothing(requirement, sightings):
        causes = detection.list_obstacles(sightings) or [stopped or _("el monitor no informó del fallo")]
        opening = [] if "own" in observations else [_("ninguna repetición observada")]
        return make_result(requirement, Verdict.INCONCLUSIVE, "; ".join([*opening, *causes]))
    elif requirement.kind is MetricKind.COUNT:
        item = _judge_miss_count(requirement, observations)
    else:
        item = _judge_share(requirement, observations, tested, is_complete=not stopped)
    if item["verdict"] == Verdict.NOT_MET:
        return {**item, "reason": "; ".join([item["reason"], *_advise_on_lines(requirement, observations)])}
    if requirement.kind is MetricKind.TIME and detection.is_untimed(observations):
        causes = [_explain_luck(observations), *detection.list_obstacles(sightings)]
        item = make_result(requirement, Verdict.INCONCLUSIVE, "; ".join(causes))
    if stopped:
        return {**item, "verdict": Verdict.INCONCLUSIVE.value, "reason": f"{item['reason']}; {stopped}"}
    return item


def _explain_unjudgeable(requirement: Requirement, observations: Observations) -> str:
    """Return why a system's own faults say nothing about a requirement; "" if they may."""
    if "own" not in observations:
        return ""
    if requirement.metric is Metric.RECOVERY_DETECTION:
        return _("el registro de los fallos no dice cuándo terminan")
    if not observations["repetitions"]:
        return detection.explain_early_end(observations)
    needs_times = requirement.kind is MetricKind.TIME or not observations["own"]["is_by_id"]
    if needs_times and observations["own"]["is_buffered"]:
        return _(detection.BUFFERED)
    return ""


def _advise_on_lines(requirement: Requirement, observations: Observations) -> list[str]:
    """Name the rule behind misses that the file may not intend: three lines and one alarm give two misses."""
    own = observations.get("own")
    if not own or own["is_by_id"] or own["lasts"] or requirement.metric is Metric.FALSE_ALARMS:
        return []
    if not detection.count_sightings(detection.select_sightings(observations, requirement.subject), "missed"):
        return []
    return [_("cada línea contó como un fallo, porque el archivo no fija «lasts»")]


def _estimate_stray_chance(requirement: Requirement, observations: Observations) -> float:
    """Return the chance that an alarm comes in time although the monitor did not notice the fault.

    For an injected fault, this takes the lowest plausible rate of false alarms, so that one or two doubt nothing.
    """
    if "own" in observations:
        return observations["own"]["chance"]
    hourly_rate = detection.summarize_false_alarms(observations)["low"]
    if not hourly_rate or requirement.metric is Metric.RECOVERY_DETECTION:
        return 0.0
    window = requirement.value if requirement.kind is MetricKind.TIME else observations["timeout"]
    return 1 - exp(-hourly_rate * window / detection.HOUR)


def _count_lucky_pairs(requirement: Requirement, observations: Observations, successes: int) -> int:
    """Return how many of the successes a stray alarm may explain.

    If such an alarm hides a failure with probability q, each failure that shows stands for q / (1 - q) hidden ones.
    One more is assumed, so that a flawless run is doubted too.
    """
    chance = _estimate_stray_chance(requirement, observations)
    if chance >= 1:
        return successes
    failures = len(observations["repetitions"]) - successes
    return min(successes, round((failures + 1) * chance / (1 - chance)))


def _explain_luck(observations: Observations) -> str:
    if "own" not in observations or observations["own"]["is_by_id"]:
        return _("tantas alarmas son falsas que el monitor pudo acertar por azar")
    return _(
        "el azar podría explicar los aciertos, porque sobran alarmas, o los fallos son pocos o se solapan: "
        "emparéjelos con un grupo (?P<id>…) en «line» y «down», espácielos o alargue la ejecución"
    )


def _shows_nothing(requirement: Requirement, sightings: Sequence[Sighting]) -> bool:
    """Return whether no repetition says anything. A fault that ended unreported after 12 s does break a 10 s limit."""
    if any(sighting["outcome"] != "unobserved" for sighting in sightings):
        return False
    _certain, possible = _count_successes(requirement, sightings)
    return possible == len(sightings)


def is_refuted(requirement: Requirement, observations: Observations, tested: int) -> bool:
    """Return whether the run fails even if every remaining repetition succeeds; `tested` counts its requirements.

    Stopping at that point gives the verdict of the planned sample, so it adds no error.
    """
    sightings = detection.select_sightings(observations, requirement.subject)
    planned = observations["planned"]
    if requirement.kind is MetricKind.RATE:
        # A rate has no planned sample, so each of the planned looks gets an equal part of the error.
        item = judge_detection(requirement, observations)
        return item["verdict"] == Verdict.NOT_MET and (item["chance"] or 0.0) < ALPHA / tested / planned
    if requirement.kind is MetricKind.COUNT:
        return judge_detection(requirement, observations)["verdict"] == Verdict.NOT_MET
    failed = len(sightings) - _count_successes(requirement, sightings)[1]
    return intervals.binomial_p_value(planned - failed, planned, requirement.share) < ALPHA / tested


def compute_healthy_time_needed(requirement: Requirement, alarms: int = 0) -> float:
    """Return the seconds without a fault that prove a rate of false alarms despite this many."""
    return bound_poisson_mean(alarms)[1] / requirement.value


def _count_successes(requirement: Requirement, sightings: Sequence[Sighting]) -> tuple[int, int]:
    """Return the number of repetitions that certainly complied, and the number that may have."""
    if requirement.kind is not MetricKind.TIME:
        return detection.count_sightings(sightings, "seen"), len(sightings) - detection.count_sightings(
            sightings, "missed"
        )
    lows, highs = detection.bound_report_times(sightings)
    complies = COMPLIES[requirement.operator]
    certain, possible = (sum(complies(time, requirement.value) for time in times.tolist()) for times in (highs, lows))
    return certain, possible


def _judge_share(requirement: Requirement, observations: Observations, tested: int, *, is_complete: bool) -> Item:
    """Judge a percentile or a share of misses, as the share of independent repetitions that comply."""
    sightings = detection.select_sightings(observations, requirement.subject)
    total = len(sightings)
    certain, possible = _count_successes(requirement, sightings)
    lucky = _count_lucky_pairs(requirement, observations, certain)
    interval = Interval(exact(certain - lucky, total).low, exact(possible, total).high)
    verdict = compare_with_target(interval, requirement.share)
    observed: float | None
    if requirement.kind is MetricKind.TIME:
        figures = detection.estimate_percentile(sightings, requirement.share)
        observed = figures["value"] if figures else None
        reported_interval = interval
        parts = _describe_reports(requirement, sightings, certain)
        conclusions = _TIME_CONCLUSIONS
    else:
        observed = detection.estimate_miss_share(sightings)["ratio"]
        reported_interval = Interval(1 - interval.high, 1 - interval.low)
        parts = [_describe_misses(sightings)]
        conclusions = _MISS_CONCLUSIONS
    parts += [*_describe_late_alarms(observations, sightings), *_describe_unobserved(sightings)]
    if is_complete or verdict is Verdict.NOT_MET:  # a run that ended early can only refute
        parts.append(_(conclusions[verdict], share=percent(requirement.share)))
    needed = None
    chance = intervals.binomial_p_value(possible, total, requirement.share)
    if verdict is Verdict.NOT_MET and is_complete and chance > ALPHA / tested:
        needed = intervals.count_repetitions_needed(possible, total, requirement.share, tested)
    elif verdict is Verdict.INCONCLUSIVE and lucky:
        parts.append(_explain_luck(observations))
    elif verdict is Verdict.INCONCLUSIVE:
        uncertain = possible - certain - detection.count_sightings(sightings, "unobserved")
        parts += [_describe_imprecision(uncertain, observations, sightings)] if uncertain > 0 else []
        needed = intervals.count_repetitions_needed(certain, total, requirement.share, tested)
        if not is_complete:
            needed = None  # the reason for the early end is what stands in the way
        elif needed is not None and certain < possible and certain < requirement.share * total:
            needed = None  # the uncertain repetitions would never refute it
        else:
            parts.append(advise_repetitions(needed, total, observations.get("own")))
    return make_result(
        requirement,
        verdict,
        "; ".join(parts),
        observed=observed,
        low=reported_interval.low,
        high=reported_interval.high,
        effect=1.0,
        chance=chance,
        more=needed and needed - total,
    )


def _judge_miss_count(requirement: Requirement, observations: Observations) -> Item:
    sightings = detection.select_sightings(observations, requirement.subject)
    missed = detection.count_sightings(sightings, "missed")
    seen = detection.count_sightings(sightings, "seen")
    lucky = _count_lucky_pairs(requirement, observations, seen)
    verdict = decide_count(requirement, missed, len(sightings) - seen + lucky)
    parts = [_describe_misses(sightings), *_describe_late_alarms(observations, sightings)]
    parts += _describe_unobserved(sightings)
    if verdict is Verdict.INCONCLUSIVE and lucky:
        parts.append(_explain_luck(observations))
    return make_result(requirement, verdict, "; ".join(parts), observed=missed)


def _judge_false_alarms(
    requirement: Requirement, observations: Observations, failures: Sequence[Sighting], *, is_complete: bool
) -> Item:
    alarms = detection.summarize_false_alarms(observations)
    number = alarms["count"]
    seconds = alarms["healthy"] / 1e6
    if number is None or alarms["low"] is None or alarms["high"] is None:
        return make_result(requirement, Verdict.INCONCLUSIVE, _("no se pudo observar el monitor sin fallo"))
    parts = [describe_false_alarms(number, alarms["healthy"])]
    doubts = []
    if not number and all(sighting["outcome"] == "unobserved" for sighting in failures):
        doubts = detection.list_obstacles(failures) or [_("ninguna repetición observada")]
    own = observations.get("own")
    unsure = own["unsure_alarms"] if own else 0
    if own and own["chance"] >= 1 and not number:
        doubts.append(_explain_luck(observations))
    if unsure:
        causes = [cause for cause in detection.list_obstacles(failures) if cause not in doubts]
        parts += [_("alarmas sin pareja que quizá no sean falsas: {n}", n=count(unsure)), *causes]
    if requirement.kind is MetricKind.COUNT:
        if alarms["blind"]:
            doubts.append(
                _("el monitor no se pudo leer durante {time} sin fallo", time=format_duration(alarms["blind"]))
            )
        verdict = decide_count(requirement, number, inf if doubts else number + unsure)
        return make_result(requirement, verdict, "; ".join(parts + doubts), observed=number)
    low = alarms["low"] / 3_600
    high = alarms["high"] / 3_600
    is_met = bound_poisson_mean(number + unsure)[1] / seconds <= requirement.value and not doubts
    verdict = Verdict.NOT_MET if low > requirement.value else Verdict.MET if is_met else Verdict.INCONCLUSIVE
    rate = _format_hourly_rate(requirement.value * 3_600)
    if verdict is Verdict.NOT_MET:
        parts.append(_("eso demuestra que hay más de {rate} por hora", rate=rate))
    elif verdict is Verdict.MET and is_complete:
        parts.append(_("eso demuestra que no hay más de {rate} por hora", rate=rate))
    elif verdict is Verdict.INCONCLUSIVE and not doubts:
        time = spoken(ceil(compute_healthy_time_needed(requirement, number + unsure)))
        parts.append(_("hacen falta {time} sin fallo y sin más falsas alarmas", time=time))
    chance = intervals.poisson_p_value(number, requirement.value * seconds)
    reason = "; ".join(parts + doubts)
    return make_result(requirement, verdict, reason, observed=number / seconds, low=low, high=high, chance=chance)


def describe_false_alarms(number: int | None, healthy: int) -> str:
    """Describe the false alarms of `healthy` microseconds without a fault."""
    time = format_duration(healthy)
    if not number:
        return _("ninguna falsa alarma en {time} sin fallo", time=time)
    return ngettext(
        "{n} falsa alarma en {time} sin fallo",
        "{n} falsas alarmas en {time} sin fallo",
        number,
        n=count(number),
        time=time,
    )


def describe_hourly_interval(low: float, high: float) -> str:
    """Describe the confidence interval of an hourly rate. If it starts at 0, say only what it rules out."""
    if not low:
        return _(
            "en un tiempo tan corto, aún podría haber hasta una cada {time}",
            time=format_duration(detection.HOUR / high),
        )
    bounds = {"low": _format_hourly_rate(low), "high": _format_hourly_rate(high)}
    return _("con un {sure} de confianza, entre {low} y {high} por hora", sure=percent(0.95), **bounds)


def _format_hourly_rate(rate: float) -> str:
    return decimal(rate, 0 if rate >= 10 or round(rate, 6) == round(rate) else 1 if rate >= 1 else 2)


def _describe_reports(requirement: Requirement, sightings: Sequence[Sighting], on_time: int) -> list[str]:
    """Describe how many reports came in time, and the worst case."""
    values = {"good": count(on_time), "total": count(len(sightings)), "time": format_duration(requirement.value)}
    if requirement.metric is Metric.RECOVERY_DETECTION:
        text = _("el monitor avisó de {good} de {total} recuperaciones dentro de {time}", **values)
    else:
        text = _("el monitor avisó de {good} de {total} fallos dentro de {time}", **values)
    if missed := detection.count_sightings(sightings, "missed"):
        return [text, _("{n} sin detectar", n=count(missed))]
    if not detection.count_sightings(sightings, "seen"):
        return [text]
    longest = max(detection.get_report_time(sighting) or 0 for sighting in sightings)
    return [_("{reports}, y el aviso más lento tardó {time}", reports=text, time=format_duration(longest))]


def _describe_misses(sightings: Sequence[Sighting]) -> str:
    missed = detection.count_sightings(sightings, "missed")
    return _("{n} de {total} fallos quedaron sin detectar", n=count(missed), total=count(len(sightings)))


def _describe_late_alarms(observations: Observations, sightings: Sequence[Sighting]) -> list[str]:
    if not (number := detection.count_late_alarms(sightings)):
        return []
    values = {"n": count(number), "timeout": format_duration(observations["timeout"])}
    if "own" in observations:
        return [_("en {n} de ellos la alarma llegó tarde, pasado el plazo de {timeout}", **values)]
    return [_("en {n} de ellos la alarma llegó tarde, pasado el plazo de {timeout} y ya deshecho el fallo", **values)]


def _describe_unobserved(sightings: Sequence[Sighting]) -> list[str]:
    if not (number := detection.count_sightings(sightings, "unobserved")):
        return []
    return [_("{n} sin observar: {why}", n=count(number), why="; ".join(detection.list_obstacles(sightings)))]


def _describe_imprecision(number: int, observations: Observations, sightings: Sequence[Sighting]) -> str:
    if "own" in observations:
        return _("en {n} de los fallos, la medida no dice de qué lado del límite cae el tiempo", n=count(number))
    return _(
        "en {n} de las repeticiones, la medida no dice de qué lado del límite cae el tiempo; la acción "
        "tardó hasta {action} y el monitor se observó hasta {watched} después",
        n=count(number),
        action=format_duration(max(sighting["end"] - sighting["start"] for sighting in sightings)),
        watched=format_duration(
            max(0, *((sighting["at"] or sighting["after"]) - sighting["end"] for sighting in sightings))
        ),
    )


def estimate_watch_seconds(needed: int, done: int, own: OwnFaults) -> int:
    """Return the duration in which a system that made `done` faults probably makes the `needed` ones."""
    return ceil(_WATCH_MARGIN * own["watched"] / 1e6 * needed / done)


def advise_repetitions(needed: int | None, done: int, own: OwnFaults | None = None) -> str:
    """Say how many repetitions would decide a requirement or, for a system's `own` faults, how long a run."""
    if needed is None:
        return _("está tan cerca del límite que más repeticiones no lo decidirían")
    if own:
        seconds = estimate_watch_seconds(needed, done, own)
        advice = N_(
            "para decidirlo hacen falta unos {n} fallos, que a este ritmo piden {time}: use --duration {value}s"
        )
        return _(advice, n=count(needed), time=spoken(seconds), value=str(seconds))
    return _(
        "para decidirlo hacen falta {n} repeticiones, {more} más que ahora: use --repeat {value}",
        n=count(needed),
        more=count(needed - done),
        value=str(needed),
    )
