"""Judge the requirements on a monitor: time to detect, misses and false alarms.

"Met" must hold if every uncertain repetition went badly, and "not met" if every one went well.
"""

from math import ceil, exp, inf

from comun.config.durations import spoken
from comun.i18n.figures import count, decimal, percent
from comun.i18n.language import N_, _, ngettext
from comun.stats.intervals import ALPHA, Interval, exact
from experimento.judgement import detection
from experimento.judgement.close_lines import advise_lasts, join_close_lines
from experimento.judgement.downtime import bound_poisson_mean
from experimento.judgement.models import RequirementResult as Item
from experimento.judgement.readings import judge_both
from experimento.judgement.requirements import COMPLIES, decide_count, make_result
from experimento.judgement.wording import describe_silence
from experimento.runs.detection import Observations
from experimento.runs.fault_record import (
    FaultLog,
    FaultRecord,
    PairingMethod,
    ReportOutcome,
    Transitions,
    build_fault_record,
)
from experimento.stats import intervals
from experimento.stats.formatting import format_duration
from experimento.stats.metrics import Metric, MetricKind
from experimento.stats.requirements import Requirement
from experimento.stats.verdict import Verdict, compare_with_target

_FINE_POLL = 50_000  # microseconds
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


def judge_detection(requirement: Requirement, record: FaultRecord | None, tested: int = 1) -> Item:
    """Judge one requirement whose `of_monitor` is set; `tested` counts the run's statistical requirements."""
    if record is None:
        why = _("esta ejecución no repitió ningún fallo: se mide con python -m experimento faults run")
        return make_result(requirement, Verdict.INCONCLUSIVE, why)
    if requirement.metric is Metric.RECOVERY_DETECTION and not record.has_ends:
        return make_result(requirement, Verdict.INCONCLUSIVE, _("el registro de los fallos no dice cuándo terminan"))
    item = _judge_record(requirement, record, tested)
    if not (joined := join_close_lines(record)):
        return item

    # Three lines and one alarm are either one detected fault, or three faults of which two were missed.
    return judge_both(item, _judge_record(requirement, joined.record, tested), advise_lasts(joined))


def _judge_record(requirement: Requirement, record: FaultRecord, tested: int) -> Item:
    side = _select_side(requirement, record)
    stopped = detection.explain_early_end(record)
    needs_times = requirement.kind is MetricKind.TIME or record.pairing is PairingMethod.BY_ARRIVAL
    if not (record.faults or record.planned):  # the system made none
        return make_result(requirement, Verdict.INCONCLUSIVE, stopped or _("ninguna repetición observada"))
    if needs_times and record.is_buffered:
        return make_result(requirement, Verdict.INCONCLUSIVE, _(detection.BUFFERED))
    if requirement.metric is Metric.FALSE_ALARMS:
        item = _judge_false_alarms(requirement, record)
    elif _shows_nothing(requirement, side):
        causes = detection.list_obstacles(side) or [stopped or _("el monitor no informó del fallo")]
        opening = [_("ninguna repetición observada")] if record.planned else []
        return make_result(requirement, Verdict.INCONCLUSIVE, "; ".join([*opening, *causes]))
    elif requirement.kind is MetricKind.COUNT:
        item = _judge_miss_count(requirement, record)
    else:
        item = _judge_share(requirement, record, tested)
    if item["verdict"] == Verdict.NOT_MET:
        return item
    if requirement.kind is MetricKind.TIME and not record.is_timed:
        causes = [_explain_luck(record), *detection.list_obstacles(side)]
        item = make_result(requirement, Verdict.INCONCLUSIVE, "; ".join(causes))
    if stopped:
        return {**item, "verdict": Verdict.INCONCLUSIVE.value, "reason": f"{item['reason']}; {stopped}"}
    return item


def _select_side(requirement: Requirement, record: FaultRecord) -> Transitions:
    return record.recoveries if requirement.metric is Metric.RECOVERY_DETECTION else record.failures


def _estimate_stray_chance(requirement: Requirement, record: FaultRecord) -> float:
    """Return the chance that an alarm comes in time although the monitor did not notice the fault.

    Unless the pairing has estimated it, take the lowest plausible rate of false alarms, so that a few doubt nothing.
    """
    if record.pairing is not PairingMethod.ONE_AT_A_TIME:
        return record.stray_chance
    hourly_rate = detection.bound_false_alarm_rate(record)
    if not hourly_rate or requirement.metric is Metric.RECOVERY_DETECTION:
        return 0.0
    window = requirement.value if requirement.kind is MetricKind.TIME else record.timeout
    return 1 - exp(-hourly_rate.low * window / detection.HOUR)


def _count_lucky_pairs(requirement: Requirement, record: FaultRecord, successes: int) -> int:
    """Return how many of the successes a stray alarm may explain.

    If such an alarm hides a failure with probability q, each failure that shows stands for q / (1 - q) hidden ones.
    One more is assumed, so that a flawless run is doubted too.
    """
    chance = _estimate_stray_chance(requirement, record)
    if chance >= 1:
        return successes
    failures = len(record.faults) - successes
    return min(successes, round((failures + 1) * chance / (1 - chance)))


def _explain_luck(record: FaultRecord) -> str:
    if record.pairing is not PairingMethod.BY_ARRIVAL:
        return _("tantas alarmas son falsas que el monitor pudo acertar por azar")
    if record.log and record.log.is_of_requests:
        return _(
            "el azar podría explicar los aciertos, porque sobran alarmas, o los fallos son pocos o se solapan: "
            "envíe {mark} en [put] y tómelo con un grupo (?P<id>…) en «down», baje --rate o alargue la ejecución",
            mark="{id}",
        )
    return _(
        "el azar podría explicar los aciertos, porque sobran alarmas, o los fallos son pocos o se solapan: "
        "emparéjelos con un grupo (?P<id>…) en «line» y «down», espácielos o alargue la ejecución"
    )


def _shows_nothing(requirement: Requirement, side: Transitions) -> bool:
    """Return whether no repetition says anything. A fault that ended unreported after 12 s does break a 10 s limit."""
    _certain, possible = _count_successes(requirement, side)
    return side.unobserved == possible == len(side)


def is_refuted(requirement: Requirement, observations: Observations, tested: int) -> bool:
    """Return whether the run fails even if every remaining repetition succeeds; `tested` counts its requirements.

    Stopping at that point gives the verdict of the planned sample, so it adds no error.
    """
    record = build_fault_record(observations)
    side = _select_side(requirement, record)
    planned = observations["planned"]
    if requirement.kind is MetricKind.RATE:
        # A rate has no planned sample, so each of the planned looks gets an equal part of the error.
        item = judge_detection(requirement, record)
        return item["verdict"] == Verdict.NOT_MET and (item["chance"] or 0.0) < ALPHA / tested / planned
    if requirement.kind is MetricKind.COUNT:
        return judge_detection(requirement, record)["verdict"] == Verdict.NOT_MET
    failed = len(side) - _count_successes(requirement, side)[1]
    return intervals.binomial_p_value(planned - failed, planned, requirement.share) < ALPHA / tested


def compute_healthy_time_needed(requirement: Requirement, alarms: int = 0) -> float:
    """Return the seconds without a fault that prove a rate of false alarms despite this many."""
    return bound_poisson_mean(alarms)[1] / requirement.value


def _count_successes(requirement: Requirement, side: Transitions) -> tuple[int, int]:
    """Return the number of repetitions that certainly complied, and the number that may have."""
    if requirement.kind is not MetricKind.TIME:
        return side.seen, len(side) - side.missed
    complies = COMPLIES[requirement.operator]
    certain = sum(complies(delay, requirement.value) for delay in side.delays)
    least_delays = (0 if member.may_be_later else member.silent_until - member.latest for member in side.members)
    possible = sum(complies(max(0, delay), requirement.value) for delay in least_delays)
    return certain, possible


def _judge_share(requirement: Requirement, record: FaultRecord, tested: int) -> Item:
    """Judge a percentile or a share of misses, as the share of independent repetitions that comply."""
    is_complete = not detection.explain_early_end(record)
    side = _select_side(requirement, record)
    total = len(side)
    certain, possible = _count_successes(requirement, side)
    lucky = _count_lucky_pairs(requirement, record, certain)
    interval = Interval(exact(certain - lucky, total).low, exact(possible, total).high)
    verdict = compare_with_target(interval, requirement.share)
    observed: float | None
    if requirement.kind is MetricKind.TIME:
        figures = detection.estimate_percentile(side, requirement.share)
        observed = figures.value if figures else None
        reported_interval = interval
        parts = _describe_reports(requirement, side, certain)
        conclusions = _TIME_CONCLUSIONS
    else:
        observed = detection.estimate_miss_share(side).ratio
        reported_interval = Interval(1 - interval.high, 1 - interval.low)
        parts = [_describe_misses(side)]
        conclusions = _MISS_CONCLUSIONS
    parts += _list_qualifications(record, side)
    if is_complete or verdict is Verdict.NOT_MET:  # a run that ended early can only refute
        parts.append(_(conclusions[verdict], share=percent(requirement.share)))
    needed = None
    chance = intervals.binomial_p_value(possible, total, requirement.share)
    if verdict is Verdict.NOT_MET and is_complete and chance > ALPHA / tested:
        needed = intervals.count_repetitions_needed(possible, total, requirement.share, tested)
    elif verdict is Verdict.INCONCLUSIVE and lucky:
        parts.append(_explain_luck(record))
    elif verdict is Verdict.INCONCLUSIVE:
        uncertain = possible - certain - side.unobserved
        parts += [_describe_imprecision(uncertain, record, side)] if uncertain > 0 else []
        needed = intervals.count_repetitions_needed(certain, total, requirement.share, tested)
        if not is_complete:
            needed = None  # the reason for the early end is what stands in the way
        elif needed is not None and certain < possible and certain < requirement.share * total:
            # The uncertain repetitions never refute it, so the certain failures must be enough.
            can_refute = possible < requirement.share * total
            needed = (
                intervals.count_repetitions_needed(possible, total, requirement.share, tested) if can_refute else None
            )
            if needed:
                parts.append(advise_repetitions(needed, total, record.log))
            elif uncertain > 0 and not record.log and record.poll > max(_FINE_POLL, side.uncertainty or 0):
                parts.append(_('para medir con más precisión, escriba en [monitor] poll = "50ms"'))
        else:
            parts.append(advise_repetitions(needed, total, record.log))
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


def _judge_miss_count(requirement: Requirement, record: FaultRecord) -> Item:
    failures = record.failures
    lucky = _count_lucky_pairs(requirement, record, failures.seen)
    verdict = decide_count(requirement, failures.missed, len(failures) - failures.seen + lucky)
    parts = [_describe_misses(failures), *_list_qualifications(record, failures)]
    if verdict is Verdict.INCONCLUSIVE and lucky:
        parts.append(_explain_luck(record))
    return make_result(requirement, verdict, "; ".join(parts), observed=failures.missed)


def _judge_false_alarms(requirement: Requirement, record: FaultRecord) -> Item:
    hourly_rate = detection.bound_false_alarm_rate(record)
    if hourly_rate is None:
        return make_result(requirement, Verdict.INCONCLUSIVE, _("en ningún momento se habría visto una falsa alarma"))
    number = len(record.false_alarms)
    most = number + record.unsure_alarms
    obstacles = detection.list_obstacles(record.failures)
    doubts = []
    if not number and record.failures.unobserved == len(record.faults):
        doubts += obstacles or [_("ninguna repetición observada")]
    if not number and record.stray_chance >= 1:
        doubts.append(_explain_luck(record))
    parts = [describe_false_alarms(number, record.healthy, record.log)]
    if record.unsure_alarms:
        parts.append(_("alarmas sin pareja que quizá no sean falsas: {n}", n=count(record.unsure_alarms)))
        parts += [obstacle for obstacle in obstacles if obstacle not in doubts]
    if requirement.kind is MetricKind.COUNT:
        if record.blind:
            doubts.append(_("el monitor no se pudo leer durante {time}", time=format_duration(record.blind)))
        verdict = decide_count(requirement, number, inf if doubts else most)
        return make_result(requirement, verdict, "; ".join(parts + doubts), observed=number)

    seconds = record.healthy / 1e6
    low, high = (bound / 3_600 for bound in hourly_rate)
    needed = compute_healthy_time_needed(requirement, most)
    rate = _format_hourly_rate(requirement.value * 3_600)
    if record.log:
        parts.append(_("el ritmo solo cuenta {time}, en que se habría visto una", time=format_duration(record.healthy)))
        needed *= record.log.watched / record.healthy
    verdict = Verdict.INCONCLUSIVE
    if low > requirement.value:
        verdict = Verdict.NOT_MET
        parts.append(_("eso demuestra que hay más de {rate} por hora", rate=rate))
    elif not doubts and bound_poisson_mean(most)[1] / seconds <= requirement.value:
        verdict = Verdict.MET
        if not detection.explain_early_end(record):
            parts.append(_("eso demuestra que no hay más de {rate} por hora", rate=rate))
    elif not doubts:
        period = _name_period(spoken(ceil(needed)), record.log)
        parts.append(_("hacen falta {period} y sin más falsas alarmas", period=period))
    chance = intervals.poisson_p_value(number, requirement.value * seconds)
    reason = "; ".join(parts + doubts)
    return make_result(requirement, verdict, reason, observed=number / seconds, low=low, high=high, chance=chance)


def describe_false_alarms(number: int | None, healthy: int, log: FaultLog | None) -> str:
    """Describe the false alarms, and the time in which they were counted."""
    period = _name_period(format_duration(log.watched if log else healthy), log)
    if not number:
        return _("ninguna falsa alarma en {period}", period=period)
    return ngettext(
        "{n} falsa alarma en {period}", "{n} falsas alarmas en {period}", number, n=count(number), period=period
    )


def _name_period(time: str, log: FaultLog | None) -> str:
    """A log does not say when its faults end, so no time is known to be without one."""
    return _("{time} de observación", time=time) if log else _("{time} sin fallo", time=time)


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


def _describe_reports(requirement: Requirement, side: Transitions, on_time: int) -> list[str]:
    """Describe how many reports came in time, and the worst case."""
    values = {"good": count(on_time), "total": count(len(side)), "time": format_duration(requirement.value)}
    if requirement.metric is Metric.RECOVERY_DETECTION:
        text = _("el monitor avisó de {good} de {total} recuperaciones dentro de {time}", **values)
    else:
        text = _("el monitor avisó de {good} de {total} fallos dentro de {time}", **values)
    if side.missed:
        return [text, _("{n} sin detectar", n=count(side.missed))]
    if not side.delays:
        return [text]
    return [_("{reports}, y el aviso más lento tardó {time}", reports=text, time=format_duration(max(side.delays)))]


def _describe_misses(side: Transitions) -> str:
    return _("{n} de {total} fallos quedaron sin detectar", n=count(side.missed), total=count(len(side)))


def _list_qualifications(record: FaultRecord, side: Transitions) -> list[str]:
    """Describe the misses whose alarm came late, and the reports that could not be observed."""
    parts = []
    if side.late:
        sentence = N_("en {n} de ellos la alarma llegó tarde, pasado el plazo de {timeout}")
        parts.append(_(sentence, n=count(side.late), timeout=format_duration(record.timeout)))
    if silence := explain_silence(record, side):
        parts.append(silence)
    if side.unobserved:
        causes = "; ".join(detection.list_obstacles(side))
        parts.append(_("{n} sin observar: {why}", n=count(side.unobserved), why=causes))
    return parts


def explain_silence(record: FaultRecord, side: Transitions) -> str:
    """Say when the monitor's log fell silent, if every miss came after that; otherwise ""."""
    misses = [member.latest for member in side.members if member.outcome is ReportOutcome.MISSED]
    if not (misses and 0 < record.last_entry <= min(misses)):
        return ""
    return describe_silence("[monitor]", record.last_entry)


def _describe_imprecision(number: int, record: FaultRecord, side: Transitions) -> str:
    if record.log:
        return _("en {n} de los fallos, la medida no dice de qué lado del límite cae el tiempo", n=count(number))
    watched = max((member.reported_at or member.silent_until) - member.latest for member in side.members)
    return _(
        "en {n} de las repeticiones, la medida no dice de qué lado del límite cae el tiempo; la acción "
        "tardó hasta {action} y el monitor se observó hasta {watched} después",
        n=count(number),
        action=format_duration(side.uncertainty),
        watched=format_duration(max(0, watched)),
    )


def estimate_watch_seconds(needed: int, done: int, watched: int) -> int:
    """Return the duration in which a system that made `done` faults in `watched` probably makes `needed` ones."""
    return ceil(_WATCH_MARGIN * watched / 1e6 * needed / done)


def advise_repetitions(needed: int | None, done: int, log: FaultLog | None) -> str:
    """Say how many repetitions would decide a requirement or, for the faults of a `log`, how long a run."""
    if needed is None:
        return _("está tan cerca del límite que más repeticiones no lo decidirían")
    if log:
        seconds = estimate_watch_seconds(needed, done, log.watched)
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
