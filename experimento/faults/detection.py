"""Run a detection experiment: open the monitor's source, repeat the fault, and store the observations."""

import re
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from urllib.parse import quote

from comun import files
from comun.errors import SuiteError
from comun.i18n.language import _
from experimento.faults.catalogue import Fault
from experimento.faults.experiment import LEAST_REPETITIONS, Repeat
from experimento.faults.observers import Source
from experimento.faults.observers.log import LogCommand, LogFile, Patterns
from experimento.faults.observers.observer import Observer
from experimento.faults.observers.suite import SuiteTarget
from experimento.faults.observers.url import StateUrl
from experimento.faults.outcome import BEGINS, SPAN
from experimento.faults.repetition import Controls, Repeater
from experimento.faults.target import Scope, faults_for, running_suite
from experimento.judgement.detection import describe
from experimento.judgement.detection_verdicts import is_refuted
from experimento.judgement.incidents import CALL_CENTER
from experimento.reports.judge_folder import requirements_of
from experimento.runs import detection, records
from experimento.runs.detection import Code, Observations
from experimento.runs.run_folder import Run
from experimento.system.fault_tables import COMPONENT, Monitor
from experimento.system.monitor_api import MonitorApi
from experimento.workload.load import Watch

SPREAD = 5.0  # seconds of the longest random wait, if neither the monitor's period nor a time limit is known
_TIMEOUT, _LEAST_TIMEOUT = 30.0, 10.0  # seconds: the default without a time limit, and the least with one
_PERIODS = 5  # the default timeout allows for at least this many polls of the monitor
_CHECK = 1.0  # seconds in which a command that follows a log may fail
_LOG_POLL, _HTTP_POLL = 0.01, 0.05  # seconds


@dataclass(frozen=True, slots=True)
class Timing:
    """The durations of a detection experiment, in seconds."""

    period: float | None
    spread: float
    timeout: float


@dataclass(frozen=True, slots=True)
class Actions:
    """The steps of the experiment. `inject` and `undo` take a clock, and return when they started and ended."""

    inject: Callable[[Callable[[], int]], tuple[int, int]]
    undo: Callable[[Callable[[], int]], tuple[int, int]]
    is_loading: Callable[[], bool]


def run(
    scope: Scope, fault: Fault, repeat: Repeat, actions: Actions, folder: Path, *, seconds: float
) -> tuple[int, int]:
    """Repeat a fault during the load of a run folder, and then stop the load, which lasts at least `seconds`.

    Returns the times of the last injection and undo (microseconds). Raises SuiteError.
    """
    now, monitor = Watch().now, monitor_of(scope, fault)
    requirements = requirements_of(Run("", [], plan=records.read_plan(folder)))
    # The actions run in another thread, so that the monitor is read while a slow command runs.
    with closing(open_source(monitor, scope)) as source, ThreadPoolExecutor(1) as pool:
        observations, earliest = plan(fault, repeat, monitor, source), now() + seconds * 1e6
        repetitions = observations["repetitions"]

        def after_each() -> Code | None:
            detection.write(folder, observations)
            may_stop = repeat.stops_early and len(repetitions) >= LEAST_REPETITIONS // 2
            judged = [requirement for requirement in requirements if requirement.of_monitor and may_stop]
            if any(is_refuted(requirement, observations, len(requirements)) for requirement in judged):
                return "refuted"
            return None if actions.is_loading() else "load_ended"

        inject, undo = (partial(pool.submit, action, now) for action in (actions.inject, actions.undo))
        controls = Controls(now, time.sleep, inject, undo)
        repeater = Repeater(observations, Observer(source, now), controls, round(fault.recovers * 1e6))
        detection.write(folder, observations)
        repeater.run(after_each)
        is_complete = observations["stopped"] is None
        # The load goes on until it can show the recovery from the last repetition.
        until = max(earliest * is_complete, now() + (BEGINS + SPAN) * bool(repetitions))
        healthy = repeat.healthy * 1e6 * is_complete
        repeater.watch(lambda: not actions.is_loading() or (now() >= until and observations["healthy"] > healthy))
    while actions.is_loading() and now() < until:
        time.sleep(_HTTP_POLL)
    detection.write(folder, observations)
    files.replace(folder / detection.STOP, "")
    return (repetitions[-1]["failure"]["start"], repetitions[-1]["recovery"]["end"]) if repetitions else (now(), now())


def timing(repeat: Repeat, period: float | None) -> Timing:
    """Return the durations for a monitor with this polling period, if it is known."""
    period = repeat.period or period
    default = max(_LEAST_TIMEOUT, 2 * repeat.limit) if repeat.limit else _TIMEOUT
    timeout = repeat.timeout or max(default, _PERIODS * (period or 0))
    return Timing(period, period or repeat.limit or SPREAD, timeout)


def monitor_of(scope: Scope, fault: Fault) -> Monitor:
    """Return the monitor under test, with the fault's component filled in. Raises SuiteError."""
    if scope.system is None:
        return Monitor(target=CALL_CENTER)
    if (monitor := scope.system.tables.monitor) is None:
        raise SuiteError(missing_monitor(scope.system.file))

    def filled(text: str) -> str:
        return text.replace(COMPONENT, fault.component)

    where = {filled(key): filled(value) if isinstance(value, str) else value for key, value in monitor.where.items()}
    return monitor.model_copy(
        update={
            **{key: filled(getattr(monitor, key)) for key in ("log", "command", "target")},
            **{key: getattr(monitor, key).replace(COMPONENT, re.escape(fault.component)) for key in ("down", "up")},
            "url": monitor.url.replace(COMPONENT, quote(fault.component, safe="")),
            "where": where,
        }
    )


def missing_monitor(file: object) -> str:
    """Return the error message for an experiment file without `[monitor]`."""
    return _(
        "Para medir la detección, {file} necesita una tabla [monitor] con log, command, url o target "
        "(docs/es/detection.md).",
        file=file,
    )


def open_source(monitor: Monitor, scope: Scope) -> Source:
    """Start reading a monitor. Raises SuiteError."""
    if monitor.target or scope.system is None:
        return SuiteTarget(MonitorApi.at(running_suite(scope.settings).url, scope.settings), monitor.target)
    if monitor.url:
        return StateUrl(monitor)
    patterns = Patterns(monitor.down, monitor.up)
    if monitor.log:
        return LogFile(scope.system.folder / monitor.log, patterns, monitor.log)
    try:
        return LogCommand(monitor.command, scope.system.folder, patterns)
    except OSError as exc:
        raise SuiteError(files.in_words(exc)) from exc


def check(scope: Scope, seconds: float = _CHECK) -> tuple[bool, str]:
    """Read the monitor of another system for a moment. Return whether an experiment could start, and a message."""
    faults = (fault for fault in faults_for(scope.system).values() if {"process", "component"} & set(fault.arguments))
    if (fault := next(faults, None)) is None:
        return False, _("no hay ningún [[fault]] ni [[process]] cuya caída pueda detectar")
    try:
        with closing(open_source(monitor_of(scope, fault), scope)) as source:
            observer = Observer(source, Watch().now)
            observer.poll()
            time.sleep(seconds)
            observer.poll()
    except SuiteError as exc:
        return False, str(exc)
    if observer.problem:
        return False, describe({"code": "unreadable", "detail": observer.problem})
    if observer.is_down and observer.shows_up:
        return False, describe({"code": "already_down", "detail": observer.down_text})
    return True, _("{source}: se puede leer", source=source.name)


def plan(fault: Fault, repeat: Repeat, monitor: Monitor, source: Source) -> Observations:
    """Return the record of an experiment that has not started yet. Raises SuiteError."""
    times = timing(repeat, source.period() if isinstance(source, SuiteTarget) else None)
    return {
        "fault": fault.name,
        "source": monitor.source,
        "monitor": source.name,
        "seed": repeat.seed,
        "spread": round(times.spread * 1e6),
        "period": None if times.period is None else round(times.period * 1e6),
        "timeout": round(times.timeout * 1e6),
        "poll": round((monitor.poll or (_LOG_POLL if monitor.log or monitor.command else _HTTP_POLL)) * 1e6),
        "planned": repeat.times,
        "repetitions": [],
        "false_alarms": [],
        "healthy": 0,
        "blind": 0,
        "stopped": None,
    }
