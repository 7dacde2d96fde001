"""Summarise the repetitions of a fault: times to detect, misses and false alarms, with confidence intervals."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from math import inf
from typing import Any

import numpy as np

from comun.i18n.figures import count
from comun.i18n.language import N_, _
from comun.stats.intervals import Interval, exact
from comun.text import clean
from experimento.judgement.close_lines import advise_lasts, join_close_lines
from experimento.judgement.downtime import bound_poisson_mean
from experimento.judgement.models import Summary
from experimento.runs.detection import Observations, Obstacle, ObstacleCode
from experimento.runs.fault_record import FaultLog, FaultRecord, ObservedFault, ReportOutcome, Transitions
from experimento.runs.legacy_messages import MAX_MESSAGE_LENGTH
from experimento.runs.validation import make_adapter
from experimento.stats import intervals
from experimento.stats.metrics import MetricKind
from experimento.stats.requirements import Requirement

HOUR = 3_600e6  # microseconds
_SHARES = (0.5, 0.95)  # percentiles that are reported without a requirement
BUFFERED = N_("las líneas llegan en bloques: vacíe el búfer tras cada una (en Python, PYTHONUNBUFFERED=1 o flush)")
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
    "unseen": N_("nada mostró algunas inyecciones, que pudieron no romper nada"),
    "late_start": N_("un puerto se cerró después de «inject», así que el fallo pudo empezar tarde"),
    "load_ended": N_("la carga terminó antes que las repeticiones"),
    "no_fault": N_("no se vio ningún fallo; lo último que se leyó en su registro: {detail}"),
    "all_served": N_("no hubo ningún fallo que detectar, porque ninguna petición quedó sin servir"),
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


@dataclass(frozen=True, slots=True)
class Percentile:
    """A percentile of a time with its confidence interval. None stands for infinity."""

    value: int | None
    low: int | None
    high: int | None


@dataclass(frozen=True, slots=True)
class ReportTimes:
    """The times that the monitor took to report the failures, or the recoveries."""

    seen: int
    missed: int
    unobserved: int
    percentiles: dict[str, Percentile]  # by rank, such as "p95"; empty if no time is known
    shortest: int | None  # of those that were seen
    longest: int | None
    reading: int | None  # the observer's resolution: the longest gap between readings that a report fell into
    action: int | None  # the longest duration of the injection or undo, which is included in the times


@dataclass(frozen=True, slots=True)
class MissShare:
    """The share of faults that the monitor missed, with its confidence interval; None if none was observed."""

    count: int | None
    ratio: float | None
    low: float | None
    high: float | None
    unmeasured: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class FalseAlarms:
    """The false alarms, and their hourly rate with its confidence interval; None without any healthy time."""

    count: int | None
    healthy: int
    blind: int
    per_hour: float | None
    low: float | None
    high: float | None
    at: list[int]
    ids: tuple[str, ...] = ()  # in the order of `at`, if they were stored
    unmeasured: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class RepetitionEntry:
    """One occurrence of the fault."""

    wait: int
    injected: int
    undone: int  # `injected` again if its end is unknown
    outcome: ReportOutcome
    detection: int | None  # time to detect
    recovery_detection: int | None
    cause: str  # why it was not observed
    id: str = ""


@dataclass(frozen=True, slots=True)
class Detection:
    """The figures of a `FaultRecord`, which every report shows. `summary.json` omits a field that has its default."""

    fault: str
    source: str
    monitor: str
    seed: int
    spread: int
    period: int | None
    timeout: int
    hold: int
    poll: int
    planned: int
    stopped: str  # why there are fewer repetitions than planned
    causes: list[str]  # why failures or recoveries were not observed
    failures: ReportTimes
    recoveries: ReportTimes
    misses: MissShare
    false_alarms: FalseAlarms
    repetitions: list[RepetitionEntry]
    late: int = 0  # misses whose alarm came afterwards
    own: FaultLog | None = None
    has_ends: bool = True
    is_timed: bool = True
    close_lines: str = ""  # the `lasts` to write, if each fault seems to log several lines

    @property
    def times(self) -> list[int]:
        """The known times to detect."""
        return [entry.detection for entry in self.repetitions if entry.detection is not None]


def read_detection(summary: Summary) -> Detection | None:
    """Return the figures of a run's repeated fault; None if it had none."""
    return make_adapter(Detection).validate_python(summary["detection"]) if "detection" in summary else None


def describe_obstacle(obstacle: Obstacle | None) -> str:
    """Return an obstacle as a phrase; "" for None."""
    if obstacle is None:
        return ""
    detail = clean(obstacle["detail"], MAX_MESSAGE_LENGTH)
    text = _(_OBSTACLES[obstacle["code"]], detail=detail or _("ninguna línea"))
    if obstacle["code"] in ("unmatched", "unmatched_up") and set(detail) & set("(["):
        text += "; " + _("«down» y «up» son expresiones regulares: escriba \\( y \\[ para un paréntesis o un corchete")
    if obstacle["code"] == "unmatched":
        text += "; " + _('si la condición es correcta, haga que el monitor anote cada comprobación, y añada up = "…"')
    if obstacle["code"] in ("no_fault", "no_alarm"):
        text += "; " + _("revise la expresión regular, y que ningún búfer retenga las líneas (PYTHONUNBUFFERED=1)")
    return text


def list_obstacles(side: Transitions) -> list[str]:
    """Return the last cause of each kind for which reports were not observed."""
    latest = {member.obstacle["code"]: member.obstacle for member in side.members if member.obstacle}
    return [describe_obstacle(obstacle) for obstacle in latest.values()]


def explain_early_end(record: FaultRecord) -> str:
    """Explain why the experiment ended before its plan; "" if it did not."""
    why = describe_obstacle(record.stopped)
    if record.planned is None or (len(record.faults) >= record.planned and not why):
        return why
    return _(
        "se hicieron {done} de {planned} repeticiones: {why}",
        done=count(len(record.faults)),
        planned=count(record.planned),
        why=why or _("el experimento se interrumpió"),
    )


def estimate_percentile(side: Transitions, share: float) -> Percentile | None:
    """Return a percentile of the report times; None if no repetition was observed. A miss counts as infinite.

    The value leaves out the unobserved repetitions, and the interval allows for any time that they may have taken.
    Both are about the times as measured, which include the injection. Only a verdict discounts it.
    """
    if side.unobserved == len(side):
        return None
    times = np.array([inf if member.delay is None else member.delay for member in side.members], float)
    observed = np.array([member.outcome is not ReportOutcome.UNOBSERVED for member in side.members])
    value = intervals.pick_nearest_rank(times[observed], share)
    low, high = intervals.percentile_interval(np.where(observed, times, 0.0), times, share)
    return Percentile(*(None if time == inf else round(time) for time in (value, low, high)))


def estimate_miss_share(failures: Transitions) -> MissShare:
    """Return the share of misses. Its upper bound counts the unobserved repetitions as misses."""
    total = len(failures)
    if failures.unobserved == total:
        return MissShare(None, None, None, None, unmeasured=("count", "low", "high"))
    ratio = failures.missed / (total - failures.unobserved)
    return MissShare(
        failures.missed, ratio, exact(failures.missed, total).low, exact(total - failures.seen, total).high
    )


def bound_false_alarm_rate(record: FaultRecord) -> Interval | None:
    """Return exact Poisson bounds for the false alarms per hour; None if there was no time to see one."""
    if record.healthy <= 0:
        return None
    hours = record.healthy / HOUR
    low, high = bound_poisson_mean(len(record.false_alarms))
    return Interval(low / hours, high / hours)


def summarize_detection(
    record: FaultRecord, stored: Observations, requirements: Sequence[Requirement]
) -> dict[str, Any]:
    """Return the `Detection` of a repeated fault as JSON values, with each percentile that a requirement names."""
    required = [item.share for item in requirements if item.of_monitor and item.kind is MetricKind.TIME]
    shares = sorted({*_SHARES, *required})
    joined = join_close_lines(record)
    detection = Detection(
        fault=record.name,
        source=clean(stored["source"]),
        monitor=clean(stored["monitor"]),
        seed=stored["seed"],
        spread=stored["spread"],
        period=record.period,
        timeout=record.timeout,
        hold=record.hold,
        poll=record.poll,
        planned=stored["planned"],
        stopped=explain_early_end(record),
        causes=list(dict.fromkeys([*list_obstacles(record.failures), *list_obstacles(record.recoveries)])),
        failures=_summarize_times(record, record.failures, shares),
        recoveries=_summarize_times(record, record.recoveries, shares),
        misses=estimate_miss_share(record.failures),
        false_alarms=_summarize_false_alarms(record),
        repetitions=[_summarize_fault(fault, is_timed=record.is_timed) for fault in record.faults],
        late=record.failures.late,
        own=record.log,
        has_ends=record.has_ends,
        is_timed=record.is_timed,
        close_lines=advise_lasts(joined) if joined else "",
    )
    return dict(make_adapter(Detection).dump_python(detection, mode="json", exclude_defaults=True))


def _summarize_times(record: FaultRecord, side: Transitions, shares: Sequence[float]) -> ReportTimes:
    if not record.is_timed:
        return ReportTimes(side.seen, side.missed, side.unobserved, {}, None, None, None, None)
    percentiles = {f"p{share * 100:.9g}": estimate_percentile(side, share) for share in shares}
    return ReportTimes(
        seen=side.seen,
        missed=side.missed,
        unobserved=side.unobserved,
        percentiles={rank: percentile for rank, percentile in percentiles.items() if percentile},
        shortest=min(side.delays, default=None),
        longest=max(side.delays, default=None),
        reading=side.resolution,
        action=None if record.log else side.uncertainty,
    )


def _summarize_false_alarms(record: FaultRecord) -> FalseAlarms:
    number = len(record.false_alarms)
    bounds = bound_false_alarm_rate(record)
    ids = tuple(clean(alarm.id) for alarm in record.false_alarms)
    is_measured = bool(bounds or number)
    return FalseAlarms(
        count=number if is_measured else None,
        healthy=record.healthy,
        blind=record.blind,
        per_hour=number / (record.healthy / HOUR) if bounds else None,
        low=bounds.low if bounds else None,
        high=bounds.high if bounds else None,
        at=[alarm.at for alarm in record.false_alarms],
        ids=ids if any(ids) else (),
        unmeasured=() if is_measured else ("count",),
    )


def _summarize_fault(fault: ObservedFault, *, is_timed: bool) -> RepetitionEntry:
    return RepetitionEntry(
        wait=fault.wait,
        injected=fault.start.earliest,
        undone=(fault.end or fault.start).earliest,
        outcome=fault.start.outcome,
        detection=fault.start.delay if is_timed else None,
        recovery_detection=fault.end.delay if fault.end else None,
        cause=describe_obstacle(fault.start.obstacle),
        id=clean(fault.id),
    )
