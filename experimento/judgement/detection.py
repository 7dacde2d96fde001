"""Summarise the repetitions of a fault: times to detect, misses and false alarms, with confidence intervals."""

from collections.abc import Iterable, Mapping, Sequence
from math import inf

import numpy as np

from comun.i18n.figures import count
from comun.i18n.language import N_, _
from comun.text import clean
from experimento.judgement.downtime import expected
from experimento.judgement.models import Detection, FalseAlarms, MissShare, Percentile, RepetitionEntry, ReportTimes
from experimento.judgement.requirements import DETECTION, RECOVERY_DETECTION, Kind, Requirement
from experimento.runs.detection import Code, Observations, Obstacle, Repetition, Sighting
from experimento.runs.legacy_messages import LONGEST
from experimento.stats import repetitions
from experimento.stats.intervals import Floats, exact

HOUR = 3_600e6  # microseconds
_SHARES = (0.5, 0.95)  # percentiles that are reported without a requirement
_OBSTACLES: Mapping[Code, str] = {
    "unreadable": N_("no se pudo leer el monitor: {detail}"),
    "unmatched": N_("nada coincidió nunca con la condición de caída de [monitor]; lo último que se leyó: {detail}"),
    "unmatched_up": N_("nada coincidió nunca con «up» de [monitor]; lo último que se leyó: {detail}"),
    "no_up": N_("[monitor] no tiene «up», así que no se ve la recuperación"),
    "already_down": N_("el monitor ya daba el componente por caído antes del fallo: {detail}"),
    "undetected": N_("el monitor no informó del fallo"),
    "refuted": N_("las repeticiones restantes no cambiarían el veredicto"),
    "unrecovered": N_("las peticiones seguían fallando al acabar el plazo de recuperación"),
    "load_ended": N_("la carga terminó antes que las repeticiones"),
}


def describe(obstacle: Obstacle | None) -> str:
    """Return an obstacle as a phrase; "" for None."""
    if obstacle is None:
        return ""
    return _(_OBSTACLES[obstacle["code"]], detail=clean(obstacle["detail"], LONGEST) or _("ninguna línea"))


def sightings_of(observations: Observations, subject: str) -> list[Sighting]:
    """Return the sightings of the failures or, for RECOVERY_DETECTION, those of the recoveries.

    A failure that was not reported has no recovery to report, so it counts only among the failures.
    """
    if subject != RECOVERY_DETECTION:
        return [each["failure"] for each in observations["repetitions"]]
    return [each["recovery"] for each in observations["repetitions"] if each["failure"]["outcome"] == "seen"]


def time_of(sighting: Sighting) -> int | None:
    """Return the time from the start of the action until its report was read; None if it was not."""
    return None if sighting["at"] is None else max(0, sighting["at"] - sighting["start"])


def time_bounds(sightings: Sequence[Sighting]) -> tuple[Floats, Floats]:
    """Return the shortest and the longest time that each report may have taken. The longest is the reported time."""
    lows = [max(0, each["after"] - each["end"]) for each in sightings]
    highs = [inf if (time := time_of(each)) is None else time for each in sightings]
    return np.array(lows, float), np.array(highs, float)


def causes_of(sightings: Iterable[Sighting]) -> list[str]:
    """Return the last cause of each kind for which reports were not observed."""
    latest = {each["obstacle"]["code"]: each["obstacle"] for each in sightings if each["obstacle"]}
    return [describe(obstacle) for obstacle in latest.values()]


def early_end(observations: Observations) -> str:
    """Explain why the experiment ended before its plan; "" if it did not."""
    done, planned = len(observations["repetitions"]), observations["planned"]
    if done >= planned and observations["stopped"] is None:
        return ""
    why = describe(observations["stopped"]) or _("el experimento se interrumpió")
    return _("se hicieron {done} de {planned} repeticiones: {why}", done=count(done), planned=count(planned), why=why)


def number_of(sightings: Iterable[Sighting], outcome: str) -> int:
    """Count the sightings with this outcome."""
    return sum(each["outcome"] == outcome for each in sightings)


def describe_detection(observations: Observations, requirements: Sequence[Requirement]) -> Detection:
    """Return the figures of a repeated fault, including each percentile that a requirement names."""
    failures, recoveries = sightings_of(observations, DETECTION), sightings_of(observations, RECOVERY_DETECTION)
    required = [each.share for each in requirements if each.of_monitor and each.kind is Kind.TIME]
    shares = sorted({*_SHARES, *required})
    return {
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
        "stopped": early_end(observations),
        "causes": list(dict.fromkeys([*causes_of(failures), *causes_of(recoveries)])),
        "failures": _report_times(failures, shares),
        "recoveries": _report_times(recoveries, shares),
        "misses": miss_share(failures),
        "false_alarms": false_alarms(observations),
        "repetitions": [_entry(each) for each in observations["repetitions"]],
    }


def percentile_of(sightings: Sequence[Sighting], share: float) -> Percentile | None:
    """Return a percentile of the report times; None if no repetition was observed. A miss counts as infinite.

    The value leaves out the unobserved repetitions, and the interval allows for any time that they may have taken.
    """
    lows, highs = time_bounds(sightings)
    outcomes = np.array([each["outcome"] for each in sightings], str)
    if not (observed := outcomes != "unobserved").any():
        return None
    low, high = repetitions.percentile_interval(np.where(outcomes == "missed", inf, lows), highs, share)
    return {
        "value": _finite(repetitions.percentile(highs[observed], share)),
        "low": _finite(low),
        "high": _finite(high),
    }


def miss_share(failures: Sequence[Sighting]) -> MissShare:
    """Return the share of misses. Its upper bound counts the unobserved repetitions as misses."""
    missed, unobserved, total = number_of(failures, "missed"), number_of(failures, "unobserved"), len(failures)
    return {
        "count": missed,
        "ratio": missed / (total - unobserved) if total > unobserved else None,
        "low": exact(missed, total).low,
        "high": exact(missed + unobserved, total).high,
    }


def false_alarms(observations: Observations) -> FalseAlarms:
    """Return the false alarms, with exact Poisson bounds for their rate while the component was healthy."""
    number, hours = len(observations["false_alarms"]), observations["healthy"] / HOUR
    few, many = expected(number)
    return {
        "count": number,
        "healthy": observations["healthy"],
        "blind": observations["blind"],
        "per_hour": number / hours if hours > 0 else None,
        "low": few / hours if hours > 0 else None,
        "high": many / hours if hours > 0 else None,
        "at": [alarm["at"] for alarm in observations["false_alarms"]],
    }


def _report_times(sightings: Sequence[Sighting], shares: Iterable[float]) -> ReportTimes:
    times = [time for each in sightings if (time := time_of(each)) is not None]
    percentiles = {f"p{share * 100:.9g}": percentile_of(sightings, share) for share in shares}
    return {
        "seen": len(times),
        "missed": number_of(sightings, "missed"),
        "unobserved": number_of(sightings, "unobserved"),
        "percentiles": {rank: figures for rank, figures in percentiles.items() if figures is not None},
        "shortest": min(times, default=None),
        "longest": max(times, default=None),
        "reading": max((each["at"] - each["after"] for each in sightings if each["at"] is not None), default=None),
        "action": max((each["end"] - each["start"] for each in sightings), default=None),
    }


def _entry(repetition: Repetition) -> RepetitionEntry:
    failure, recovery = repetition["failure"], repetition["recovery"]
    return {
        "wait": repetition["wait"],
        "injected": failure["start"],
        "undone": recovery["start"],
        "outcome": failure["outcome"],
        "detection": time_of(failure),
        "recovery_detection": time_of(recovery),
        "cause": describe(failure["obstacle"]),
    }


def _finite(time: float) -> int | None:
    return None if time == inf else round(time)
