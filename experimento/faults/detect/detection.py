"""Run a detection experiment: repeat the fault while following the monitor and the load, and store the result."""

import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import fmean

from comun.errors import SuiteError
from comun.i18n.language import _
from comun.store import heartbeat
from experimento.faults.active_fault import ActiveFault
from experimento.faults.catalogue import Fault
from experimento.faults.detect.repetition import MOST_UNOBSERVED, Controls, Repeater
from experimento.faults.live_requests import LiveRequests
from experimento.faults.load import Load
from experimento.faults.observers import MonitorView
from experimento.faults.observers.log import MonitorLog
from experimento.faults.observers.observer import StateObserver
from experimento.faults.observers.panel import SuitePanel
from experimento.faults.observers.url import StateUrl, WatchedTarget
from experimento.faults.plan import FaultLoad, FaultPeriod, RepeatPlan
from experimento.faults.report.outcome import SPAN, STABLE_TIME
from experimento.faults.target import ApplicationTarget, Target, list_faults
from experimento.judgement.detection import describe_obstacle
from experimento.judgement.detection_verdicts import is_refuted
from experimento.judgement.fault_signs import excuse_doubtful_misses, list_signs
from experimento.judgement.measures import measure_run
from experimento.runs import detection
from experimento.runs.detection import Observations, ObstacleCode
from experimento.runs.run_folder import Run
from experimento.system.evidence.logs import Log
from experimento.system.file.fault_tables import Monitor
from experimento.system.reading import read_system
from experimento.system.suite import make_variable_lookup
from experimento.workload.load import MonotonicClock

SPREAD = 5.0  # seconds of the longest random wait, if neither the monitor's period nor a time limit is known
_TIMEOUT = 30.0  # seconds; the default without a time limit
_LEAST_TIMEOUT = 10.0  # seconds; the least with a time limit
_PERIODS = 5  # the default timeout allows for at least this many polls of the monitor
_CHECK_SECONDS = 1.0  # seconds in which a command that follows a log may fail
_LOG_POLL = 0.01  # seconds
_HTTP_POLL = 0.05  # seconds
_PANEL_LINGER = 1_500_000  # microseconds in which an open panel shows a report too: its poll, and the API's cache


@dataclass(frozen=True, slots=True)
class Timing:
    """The durations of a detection experiment, in seconds."""

    period: float | None
    spread: float
    timeout: float


def run_detection(fault: ActiveFault, repeat: RepeatPlan, load: Load, seconds: float) -> FaultPeriod:
    """Repeat a fault, and then stop the load, which lasts at least `seconds`. Raises SuiteError."""
    now = fault.now
    folder = load.folder
    watcher = _find_monitor_owner(fault.target, repeat)
    monitor = watcher.resolve_monitor(fault.definition)
    requests = load.requests
    source = watcher.open_monitor(fault.definition, now, reads_incidents=repeat.reads_incidents)
    # The actions run in another thread, so that the monitor is read while a slow command runs.
    with closing(source), ThreadPoolExecutor(1) as pool:
        observations = create_observations(fault.definition, repeat, monitor, source)
        started = now()
        repetitions = observations["repetitions"]
        earliest = started + seconds * 1e6

        signs: list[str] = []

        def after_repetition() -> ObstacleCode | None:
            detection.write_observations(folder, observations)
            signs[:] = _list_live_signs(requests, observations)
            if len(signs) >= MOST_UNOBSERVED and not any(signs[-MOST_UNOBSERVED:]):
                return "unseen"
            progress = min(len(repetitions) / repeat.times, (now() - started) / max(1, earliest - started))
            if repeat.stops_early and (requests.has_failed(observations, progress) or has_monitor_failed()):
                return "refuted"
            is_last = len(repetitions) == observations["planned"]
            if is_last and fault.lacks_masked_requests(requests.make_run(observations=observations)):
                observations["planned"] += 1
            return None if load.is_running else "load_ended"

        def has_monitor_failed() -> bool:
            requirements = requests.requirements
            stored = Run("", [], observations=observations, signs=fault.watch.signs if fault.watch else None)
            seen = excuse_doubtful_misses(stored, signs).observations or observations
            return any(is_refuted(item, seen, len(requirements)) for item in requirements if item.of_monitor)

        def is_cut_short() -> bool:
            return observations["stopped"] is not None or (repeat.stops_early and has_monitor_failed())

        def is_over() -> bool:
            is_watched = now() >= earliest and observations["healthy"] > repeat.healthy * 1e6
            return not load.is_running or (now() >= recovery_visible_at and (is_watched or is_cut_short()))

        inject = partial(pool.submit, fault.inject, load)
        undo = partial(pool.submit, fault.undo_repetition)
        is_serving = partial(requests.is_serving, observations)
        controls = Controls(now, time.sleep, inject, undo, is_serving, fault.early_end.get_span)
        linger = _PANEL_LINGER if isinstance(source, SuitePanel) else 0
        observer = StateObserver(source, now)
        if fault.watch:
            fault.watch.monitor = observer
        repeater = Repeater(observations, observer, controls, round(fault.definition.recovers * 1e6), linger=linger)
        detection.write_observations(folder, observations)
        repeater.run(after_repetition)
        # The load goes on until it can show the recovery from the last repetition.
        recovery_visible_at = now() + (STABLE_TIME + SPAN) * bool(repetitions)
        repeater.watch(is_over)
        observations["last_entry"] = observer.last_entry
        until = recovery_visible_at if is_cut_short() else max(earliest, recovery_visible_at)
    while load.is_running and now() < until:
        time.sleep(_HTTP_POLL)
    detection.write_observations(folder, observations)
    load.stop()
    if not repetitions:
        return FaultPeriod(now(), now())
    return FaultPeriod(repetitions[-1]["failure"]["start"], repetitions[-1]["recovery"]["end"])


def _list_live_signs(requests: LiveRequests, observations: Observations) -> list[str]:
    """Return what has shown each injection so far; nothing if the fault needs no signs."""
    # Stray alarms may leave the verdict inconclusive, but they are no reason to stop.
    run = requests.make_run(observations={**observations, "false_alarms": []})
    return list_signs(run, measure_run(run))


def _find_monitor_owner(target: Target, repeat: RepeatPlan) -> Target:
    """Return the target whose file describes the monitor. The user's own monitor may watch the suite."""
    if not repeat.monitor_file:
        return target
    file = Path(repeat.monitor_file)
    return ApplicationTarget(target.settings, file, read_system(file, make_variable_lookup(target.settings)))


def choose_timing(repeat: RepeatPlan, period: float | None) -> Timing:
    """Return the durations for a monitor with this polling period, if it is known."""
    period = repeat.period or period
    default = max(_LEAST_TIMEOUT, 2 * repeat.limit) if repeat.limit else _TIMEOUT
    timeout = repeat.timeout or max(default, _PERIODS * (period or 0))
    return Timing(period, period or repeat.limit or SPREAD, timeout)


def estimate_min_seconds(load: FaultLoad, fault: Fault, *, is_suite: bool = False) -> float:
    """Return the duration of a fault's experiment if detection and recovery take no time."""
    if (repeat := load.repeat) is None or fault.is_own:
        return load.seconds
    shortest_period = heartbeat.PERIOD if is_suite else None
    waits = repeat.times * choose_timing(repeat, shortest_period).spread / 2
    repetitions = repeat.times * fault.lasts + max(waits + (STABLE_TIME + SPAN) / 1e6, repeat.healthy)
    return load.before + max(load.seconds, repetitions)


def estimate_end(observations: Observations, load: FaultLoad) -> int:
    """Estimate from at least one finished repetition when the experiment ends (microseconds since the epoch)."""
    finished = observations["repetitions"]
    remaining = 0 if observations["stopped"] else observations["planned"] - len(finished)
    cycle = fmean(item["ended"] - item["failure"]["start"] for item in finished)
    healthy = load.repeat.healthy * 1e6 - observations["healthy"] if load.repeat else 0
    end = (
        finished[-1]["ended"]
        + remaining * cycle
        + max(remaining * observations["spread"] / 2 + STABLE_TIME + SPAN, healthy)
    )
    return round(max(end, finished[0]["failure"]["start"] + load.seconds * 1e6))


def check_monitor(target: ApplicationTarget, seconds: float = _CHECK_SECONDS) -> tuple[bool | None, str]:
    """Read a file's monitor for a moment. Return whether an experiment could start (None: unsure), and a message."""
    other_system = None if target.system.is_suite else target.system
    faults = [fault for fault in list_faults(other_system).values() if {"process", "component"} & set(fault.arguments)]
    faults = [fault for fault in faults if not fault.is_own]
    if not faults:
        return False, _("no hay ningún [[fault]] ni [[process]] cuya caída pueda detectar")
    now = MonotonicClock().now
    try:
        with closing(target.open_monitor(faults[0], now)) as source:
            observer = StateObserver(source, now)
            observer.poll()
            time.sleep(seconds)
            observer.poll()
    except SuiteError as exc:
        return False, str(exc)
    if observer.problem:
        return False, describe_obstacle({"code": "unreadable", "detail": observer.problem})
    if observer.is_down and observer.shows_up:
        return False, describe_obstacle({"code": "already_down", "detail": observer.down_text})
    if missing := _find_missing_key(target, faults):
        return False, missing
    return _describe_readable_source(source, observer)


def _describe_readable_source(source: MonitorView, observer: StateObserver) -> tuple[bool | None, str]:
    """Doubt a log in which no line says "up". Its monitor may have died with "Address already in use"."""
    is_log = isinstance(source, MonitorLog)
    if isinstance(source, MonitorLog) and (doubt := source.log.doubt_emptiness()):
        return None, f"{source.name}: {doubt}"
    if is_log and observer.shows_up and observer.last_text and not observer.has_said_up:
        doubt = _("aún no coincide ninguna línea; la última: {line}", line=observer.last_text)
        return None, f"{source.name}: {doubt}"
    return True, _("{source}: se puede leer", source=source.name)


def _find_missing_key(target: Target, faults: Sequence[Fault]) -> str:
    """Describe a `where` key that the monitor lacks for a `[[fault]]`, or for every `[[process]]`; "" if none."""
    monitors = {fault.component: target.resolve_monitor(fault) for fault in faults}
    missing = {
        name: StateUrl(monitor).find_missing_key() if monitor.where else "" for name, monitor in monitors.items()
    }
    # A file may list processes that its monitor does not watch.
    expected = [fault for fault in faults if fault.action == "command" or all(missing.values())]
    return next(filter(None, (missing[fault.component] for fault in expected)), "")


def create_observations(fault: Fault, repeat: RepeatPlan, monitor: Monitor, source: MonitorView | Log) -> Observations:
    """Return the record of an experiment that has not started yet. Raises SuiteError."""
    times = choose_timing(repeat, source.period() if isinstance(source, WatchedTarget | SuitePanel) else None)
    return {
        "fault": fault.name,
        "source": "panel" if isinstance(source, SuitePanel) else monitor.source,
        "monitor": source.name,
        "seed": repeat.seed,
        "spread": round(times.spread * 1e6),
        "period": None if times.period is None else round(times.period * 1e6),
        "timeout": round(times.timeout * 1e6),
        "hold": round(repeat.hold * 1e6),
        "poll": round((monitor.poll or (_LOG_POLL if monitor.log or monitor.command else _HTTP_POLL)) * 1e6),
        "planned": repeat.times,
        "repetitions": [],
        "false_alarms": [],
        "healthy": 0,
        "blind": 0,
        "stopped": None,
        "unchecked": fault.is_unchecked,
    }
