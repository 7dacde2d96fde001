"""Summarise the repetitions of a fault: times to detect, misses and false alarms, with confidence intervals."""

from collections.abc import Iterable, Mapping, Sequence
from math import inf

import numpy as np

from comun.i18n.figures import count
from comun.i18n.language import N_, _
from comun.stats.intervals import exact
from comun.text import clean
from experimento.judgement.downtime import bound_poisson_mean
from experimento.judgement.models import Detection, FalseAlarms, MissShare, Percentile, RepetitionEntry, ReportTimes
from experimento.judgement.unmeasured import mark_unmeasured
from experimento.runs.detection import Observations, Obstacle, ObstacleCode, Repetition, Sighting
from experimento.runs.legacy_messages import MAX_MESSAGE_LENGTH
from experimento.stats import intervals
from experimento.stats.intervals import Floats
from experimento.stats.metrics import Metric, MetricKind
from experimento.stats.requirements import Requirement

HOUR = 3_600e6  # microseconds
_SHARES = (0.5, 0.95)  # percentiles that are reported without a requirement
BUFFERED = N_(
    "las líneas llegan en bloques: vacíe el búfer tras cada una (en Python, PYTHONUNBUFFERED=1 o flush) o, si un "
    "fallo escribe varias, fije «lasts»"
)
_OBSTACLES: Mapping[ObstacleCode, str] = {
    "unreadable": N_("no se pudo leer el monitor: {detail}"),
    "gap": N_("pudieron perderse líneas: {detail}"),
    "unmatched": N_("nada coincidió nunca con la condición de caída de [monitor]; lo último que se leyó: {detail}"),
    "unmatched_up": N_("nada coincidió nunca con «up» de [monitor]; lo último que se leyó: {detail}"),
    "no_up": N_("[monitor] no tiene «up», así que no se ve la recuperación"),
    "already_down": N_("el monitor ya daba el componente por caído antes del fallo: {detail}"),
    "undetected": N_("el monitor no informó del fallo"),
    "ended_early": N_(
        "el fallo no se pudo mantener: algo reinició o reanudó el componente antes de agotarse el plazo del monitor"
    ),
    "refuted": N_("un requisito ya no se puede cumplir; con --repeat se hacen todas"),
    "unrecovered": N_("las peticiones seguían fallando al acabar el plazo de recuperación"),
    "load_ended": N_("la carga terminó antes que las repeticiones"),
    "no_fault": N_("no se vio ningún fallo; lo último que se leyó en su registro: {detail}"),
    "no_alarm": N_("no se vio ninguna alarma; lo último que se leyó del monitor: {detail}"),
    "unreadable_faults": N_("no se pudo leer el registro de los fallos: {detail}"),
    "other_ids": N_("ninguna alarma lleva el id de un fallo; el último de cada registro: {detail}"),
    "buffered": BUFFERED,
    "default_timeout": N_("hubo alarmas después del plazo por omisión: fije «timeout» en [monitor]"),
    "overlapping": N_(
        "los fallos se solapan, y una alarma pudo responder a varios: si varias líneas seguidas son un solo fallo, "
        "fije «lasts»"
    ),
    "interrupted": N_("el experimento se interrumpió"),
}


def describe_obstacle(obstacle: Obstacle | None) -> str:
    """Return an obstacle as a phrase; "" for None."""
    if obstacle is None:
        return ""
    detail = clean(obstacle["detail"], MAX_MESSAGE_LENGTH)
    text = _(_OBSTACLES[obstacle["code"]], detail=detail or _("ninguna línea"))
    if obstacle["code"] in ("unmatched", "unmatched_up") and set(detail) & set("(["):
        text += "; " + _("«down» y «up» son expresiones regulares: escriba \\( y \\[ para un paréntesis o un corchete")
    if obstacle["code"] in ("no_fault", "no_alarm"):
        text += "; " + _("revise la expresión regular, y que ningún búfer retenga las líneas (PYTHONUNBUFFERED=1)")
    return text


def select_sightings(observations: Observations, subject: str) -> list[Sighting]:
    """Return the sightings of the failures or, for `recovery_detection`, those of the recoveries.

    A failure that was not reported has no recovery to report, so it counts only among the failures.
    """
    if subject != Metric.RECOVERY_DETECTION:
        return [repetition["failure"] for repetition in observations["repetitions"]]
    if "own" in observations:  # their end is unknown
        return []
    return [
        repetition["recovery"]
        for repetition in observations["repetitions"]
        if repetition["failure"]["outcome"] == "seen"
    ]


def get_report_time(sighting: Sighting) -> int | None:
    """Return the time from the start of the action until its report was read; None if it was not."""
    return None if sighting["at"] is None else max(0, sighting["at"] - sighting["start"])


def bound_report_times(sightings: Sequence[Sighting]) -> tuple[Floats, Floats]:
    """Return the shortest and the longest time that each report may have taken. The longest is the reported time."""
    lows = [max(0, sighting["after"] - sighting["end"]) for sighting in sightings]
    highs = [inf if (time := get_report_time(sighting)) is None else time for sighting in sightings]
    return np.array(lows, float), np.array(highs, float)


def list_obstacles(sightings: Iterable[Sighting]) -> list[str]:
    """Return the last cause of each kind for which reports were not observed."""
    latest = {sighting["obstacle"]["code"]: sighting["obstacle"] for sighting in sightings if sighting["obstacle"]}
    return [describe_obstacle(obstacle) for obstacle in latest.values()]


def explain_early_end(observations: Observations) -> str:
    """Explain why the experiment ended before its plan; "" if it did not."""
    if "own" in observations:  # no number of them was planned
        return describe_obstacle(observations["stopped"])
    done = len(observations["repetitions"])
    planned = observations["planned"]
    if done >= planned and observations["stopped"] is None:
        return ""
    why = describe_obstacle(observations["stopped"]) or _("el experimento se interrumpió")
    return _("se hicieron {done} de {planned} repeticiones: {why}", done=count(done), planned=count(planned), why=why)


def count_sightings(sightings: Iterable[Sighting], outcome: str) -> int:
    """Count the sightings with this outcome."""
    return sum(sighting["outcome"] == outcome for sighting in sightings)


def describe_detection(observations: Observations, requirements: Sequence[Requirement]) -> Detection:
    """Return the figures of a repeated fault, including each percentile that a requirement names."""
    failures = select_sightings(observations, Metric.DETECTION)
    recoveries = select_sightings(observations, Metric.RECOVERY_DETECTION)
    required = [item.share for item in requirements if item.of_monitor and item.kind is MetricKind.TIME]
    shares = sorted({*_SHARES, *required})
    detection: Detection = {
        "fault": clean(observations["fault"]),
        "source": clean(observations["source"]),
        "monitor": clean(observations["monitor"]),
        "seed": observations["seed"],
        "spread": observations["spread"],
        "period": observations["period"],
        "timeout": observations["timeout"],
        "hold": observations.get("hold", 0),
        "poll": observations["poll"],
        "planned": observations["planned"],
        "stopped": explain_early_end(observations),
        "causes": list(dict.fromkeys([*list_obstacles(failures), *list_obstacles(recoveries)])),
        "failures": _summarize_times(failures, shares),
        "recoveries": _summarize_times(recoveries, shares),
        "misses": estimate_miss_share(failures),
        "false_alarms": summarize_false_alarms(observations),
        "repetitions": [_summarize_repetition(item) for item in observations["repetitions"]],
    }
    if late := count_late_alarms(failures):
        detection["late"] = late
    if own := observations.get("own"):
        detection["own"] = {**own, "source": clean(own["source"]), "name": clean(own["name"])}
        detection["failures"]["action"] = None
    if is_untimed(observations):
        detection["failures"] |= {"percentiles": {}, "shortest": None, "longest": None, "reading": None}
        for repetition in detection["repetitions"]:
            repetition["detection"] = None
    return detection


def is_untimed(observed: Observations | Detection) -> bool:
    """Return whether the times from a system's own faults to their alarms mean nothing.

    A buffer shortens them if its log has the faults, and else lengthens them. A pair that chance could explain may
    have another fault's alarm.
    """
    if not (own := observed.get("own")):
        return False
    return own["is_buffered"] or (own["chance"] >= 1 and not own["is_by_id"])


def count_late_alarms(failures: Iterable[Sighting]) -> int:
    return sum("late" in failure for failure in failures)


def estimate_percentile(sightings: Sequence[Sighting], share: float) -> Percentile | None:
    """Return a percentile of the report times; None if no repetition was observed. A miss counts as infinite.

    The value leaves out the unobserved repetitions, and the interval allows for any time that they may have taken.
    Both are about the times as measured, which include the injection. Only a verdict discounts it.
    """
    _lows, highs = bound_report_times(sightings)
    outcomes = np.array([sighting["outcome"] for sighting in sightings], str)
    if not (observed := outcomes != "unobserved").any():
        return None
    low, high = intervals.percentile_interval(np.where(observed, highs, 0.0), highs, share)
    return {
        "value": _round_finite(intervals.pick_nearest_rank(highs[observed], share)),
        "low": _round_finite(low),
        "high": _round_finite(high),
    }


def estimate_miss_share(failures: Sequence[Sighting]) -> MissShare:
    """Return the share of misses. Its upper bound counts the unobserved repetitions as misses."""
    missed = count_sightings(failures, "missed")
    unobserved = count_sightings(failures, "unobserved")
    total = len(failures)
    share: MissShare = {
        "count": missed,
        "ratio": missed / (total - unobserved) if total > unobserved else None,
        "low": exact(missed, total).low,
        "high": exact(missed + unobserved, total).high,
    }
    if share["ratio"] is None:
        mark_unmeasured(share, "count", "low", "high")
    return share


def summarize_false_alarms(observations: Observations) -> FalseAlarms:
    """Return the false alarms, with exact Poisson bounds for their rate while the component was healthy."""
    number = len(observations["false_alarms"])
    hours = observations["healthy"] / HOUR
    low_count, high_count = bound_poisson_mean(number)
    alarms: FalseAlarms = {
        "count": number,
        "healthy": observations["healthy"],
        "blind": observations["blind"],
        "per_hour": number / hours if hours > 0 else None,
        "low": low_count / hours if hours > 0 else None,
        "high": high_count / hours if hours > 0 else None,
        "at": [alarm["at"] for alarm in observations["false_alarms"]],
    }
    if not (hours or number):
        mark_unmeasured(alarms, "count")
    return alarms


def _summarize_times(sightings: Sequence[Sighting], shares: Iterable[float]) -> ReportTimes:
    times = [time for sighting in sightings if (time := get_report_time(sighting)) is not None]
    percentiles = {f"p{share * 100:.9g}": estimate_percentile(sightings, share) for share in shares}
    return {
        "seen": len(times),
        "missed": count_sightings(sightings, "missed"),
        "unobserved": count_sightings(sightings, "unobserved"),
        "percentiles": {rank: figures for rank, figures in percentiles.items() if figures is not None},
        "shortest": min(times, default=None),
        "longest": max(times, default=None),
        "reading": max(
            (sighting["at"] - sighting["after"] for sighting in sightings if sighting["at"] is not None), default=None
        ),
        "action": max((sighting["end"] - sighting["start"] for sighting in sightings), default=None),
    }


def _summarize_repetition(repetition: Repetition) -> RepetitionEntry:
    failure = repetition["failure"]
    recovery = repetition["recovery"]
    return {
        "wait": repetition["wait"],
        "injected": failure["start"],
        "undone": recovery["start"],
        "outcome": failure["outcome"],
        "detection": get_report_time(failure),
        "recovery_detection": get_report_time(recovery),
        "cause": describe_obstacle(failure["obstacle"]),
    }


def _round_finite(time: float) -> int | None:
    return None if time == inf else round(time)
