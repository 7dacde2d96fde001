"""Plan a repeated fault from the options of `faults`."""

from collections.abc import Sequence

import click

from comun.i18n.figures import count
from comun.i18n.language import _
from experimento.faults.plan import RepeatPlan
from experimento.faults.target import describe_missing_monitor
from experimento.judgement.detection_verdicts import compute_healthy_time_needed
from experimento.judgement.incidents import CALL_CENTER
from experimento.limits import LEAST_REPETITIONS, MOST_REPETITIONS
from experimento.output.terminal import echo
from experimento.stats.formatting import format_duration
from experimento.stats.intervals import count_flawless_needed
from experimento.stats.metrics import Metric, MetricKind
from experimento.stats.requirements import Requirement
from experimento.system.file.fault_tables import Monitor
from experimento.system.reading import System

_LEAST_WATCH = 30.0  # seconds without a fault in which a run of default length counts false alarms
_LONGEST_WATCH = 3_600.0  # seconds without a fault that a rate of false alarms may add to a run


def plan_watch(ctx: click.Context, wanted: Sequence[Requirement], monitor: Monitor | None) -> RepeatPlan:
    """Return the plan for faults that the system makes itself. Raises UsageError."""
    if ctx.params.get("repeat"):
        raise click.UsageError(_("El sistema decide cuántos fallos produce: use --duration en vez de --repeat."))
    limit = _find_time_limit([requirement for requirement in wanted if requirement.of_monitor], monitor)
    return RepeatPlan(timeout=monitor.timeout if monitor else None, limit=limit)


def _find_time_limit(of_monitor: Sequence[Requirement], monitor: Monitor | None) -> float | None:
    """Return the longest time that a requirement allows. Raises UsageError if the monitor's timeout is shorter."""
    timeout = monitor.timeout if monitor else None
    if timeout and any(item.metric is Metric.DETECTION and item.value > timeout * 1e6 for item in of_monitor):
        message = _("El timeout de [monitor] ({timeout}) es menor que el tiempo de detección exigido.",
                    timeout=format_duration(timeout * 1e6))  # fmt: skip
        raise click.UsageError(message)
    return max((item.value / 1e6 for item in of_monitor if item.kind is MetricKind.TIME), default=None)


def plan_repeat(ctx: click.Context, wanted: Sequence[Requirement], system: System | None) -> RepeatPlan | None:
    """Return the plan of the repetitions; None if the fault is injected once. Raises UsageError.

    Warns if the repetitions cannot prove a requirement.
    """
    described: System | None = ctx.params.get("described")
    monitor = described.tables.monitor if described else None
    of_monitor = [requirement for requirement in wanted if requirement.of_monitor]
    # Requirements on the requests alone ask for a single injection, even if the file describes a monitor.
    has_only_monitor = (monitor and not wanted) or (system and not system.has_load)
    if not (of_monitor or ctx.params.get("repeat") or has_only_monitor):
        return None
    if system is not None and monitor is None:
        raise click.UsageError(describe_missing_monitor(system.file))
    reads_incidents = system is None and monitor is not None
    monitor = monitor or Monitor(target=CALL_CENTER)
    is_users_monitor = system is None and monitor.target != CALL_CENTER
    if is_users_monitor:
        _require_watched_suite(ctx)
    needed = max(
        (count_flawless_needed(requirement.share) for requirement in of_monitor if requirement.share < 1), default=1
    )
    explicit_times = ctx.params.get("repeat") or monitor.repeat
    times = explicit_times or min(max(needed, LEAST_REPETITIONS), MOST_REPETITIONS)
    if times < needed:
        warning = _(
            "Aviso: {n} repeticiones no demostrarán los requisitos aunque todas cumplan: hacen falta {needed}.",
            n=count(times),
            needed=count(needed),
        )
        echo(warning, err=True)
    limit = _find_time_limit(of_monitor, monitor)
    healthy = max(
        (compute_healthy_time_needed(requirement) for requirement in of_monitor if requirement.kind is MetricKind.RATE),
        default=0.0,
    )
    if healthy > _LONGEST_WATCH:
        warning = _(
            "Aviso: demostrar ese ritmo de falsas alarmas pide {time} sin fallo; fije la duración con --duration.",
            time=format_duration(healthy * 1e6),
        )
        echo(warning, err=True)
        healthy = 0.0
    if not explicit_times and (not wanted or any(item.metric is Metric.FALSE_ALARMS for item in of_monitor)):
        healthy = max(healthy, _LEAST_WATCH)
    return RepeatPlan(
        times=times,
        seed=ctx.params["seed"],
        period=monitor.period,
        timeout=monitor.timeout,
        limit=limit,
        healthy=healthy,
        stops_early=not explicit_times,
        reads_incidents=reads_incidents,
        monitor_file=str(described.file.resolve()) if described and is_users_monitor else "",
    )


def _require_watched_suite(ctx: click.Context) -> None:
    """Raise UsageError if the faults would hit a temporary suite. A monitor of the running one would miss them all."""
    hits_running_suite = ctx.params.get("here") or ctx.command.name == "show"
    if not hits_running_suite and not ctx.params.get("services_file"):
        message = _(
            "Su [monitor] no vigila la suite temporal. Use «faults run» con --here o, si el monitor es un servicio, "
            "con --services."
        )
        raise click.UsageError(message)
