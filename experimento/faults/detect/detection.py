"""Run a detection experiment: repeat the fault while following the monitor and the load, and store the result."""

import os
import re
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass, replace
from functools import partial
from itertools import takewhile
from pathlib import Path
from statistics import fmean
from urllib.parse import quote

from comun import files
from comun.errors import SuiteError
from comun.i18n.language import _
from comun.store import heartbeat
from experimento.faults.catalogue import Fault
from experimento.faults.detect.observers import MonitorView
from experimento.faults.detect.observers.log import Log, MonitorLog, StatePatterns, open_log
from experimento.faults.detect.observers.observer import StateObserver
from experimento.faults.detect.observers.panel import SuitePanel
from experimento.faults.detect.observers.url import StateUrl, SuiteTarget
from experimento.faults.detect.repetition import MOST_UNOBSERVED, Controls, Repeater
from experimento.faults.experiment import FaultLoad, RepeatPlan
from experimento.faults.report.outcome import SPAN, STABLE_TIME
from experimento.faults.target import FaultScope, get_running_suite, list_faults
from experimento.judgement.detection import describe_obstacle
from experimento.judgement.detection_verdicts import is_refuted
from experimento.judgement.fault_signs import excuse_misses, list_signs
from experimento.judgement.incidents import CALL_CENTER
from experimento.judgement.judging import judge_requirements
from experimento.judgement.measures import measure_run
from experimento.judgement.models import RequirementResult
from experimento.reports.judge_folder import read_requirements
from experimento.runs import detection, records
from experimento.runs.detection import Observations, ObstacleCode
from experimento.runs.fault_record import build_fault_record
from experimento.runs.records import Record, RequestOutcome
from experimento.runs.run_folder import Run
from experimento.stats.verdict import PLAIN_FAILURE
from experimento.system.evidence.monitor_api import MonitorApi
from experimento.system.file.fault_tables import COMPONENT, Monitor
from experimento.system.reading import read_system
from experimento.system.suite import make_variable_lookup
from experimento.workload.load import MonotonicClock

_GROWTH = 1.1  # of the records between two judgements, which keeps their total cost linear
_TOLERANCE = 2  # times the share of failures before the first fault that still counts as normal service


class LiveRequests:
    """The requests that have ended so far, as the client saw them."""

    def __init__(self, folder: Path) -> None:
        """Raises UnreadableRun."""
        self._path = folder / records.RECORDS
        self._plan = records.read_plan(folder)
        self.requirements = read_requirements(Run("", [], plan=self._plan))
        self._records: list[Record] = []  # in order of completion
        self._position = self._judged = 0
        self._folder = folder
        self._inode: int | None = None

    def is_serving(self, observations: Observations, since: int) -> bool | None:
        """Return whether the latest requests fared as those before the first fault.

        Return None if none that began after `since` (microseconds) has ended.
        """
        if self._plan.get("no_load"):
            return True
        self._read()
        if not self._records or self._records[-1].intended < since:
            return None
        latest = _get_end_time(self._records[-1])
        injected = observations["repetitions"][0]["failure"]["start"]
        recent = list(takewhile(lambda record: _get_end_time(record) > latest - SPAN, reversed(self._records)))
        before = list(takewhile(lambda record: _get_end_time(record) < injected, self._records))
        return _compute_failure_share(recent) <= _TOLERANCE * _compute_failure_share(before)

    def has_failed(self, observations: Observations, progress: float) -> bool:
        """Return whether a requirement on the requests fails even if the rest of the run is flawless.

        `progress` is the share of the run that is over. Later evidence can only turn accepted requests into failures.
        """
        self._read()
        if len(self._records) <= _GROWTH * self._judged or all(
            requirement.of_monitor for requirement in self.requirements
        ):
            return False
        self._judged = len(self._records)
        run = Run("", self._records, plan={**self._plan, "planned": len(self._records)}, observations=observations)
        return any(
            item["refutes"] and _exceeds_whole_run(item, requirement.share, progress)
            for requirement, item in zip(
                self.requirements, judge_requirements(run, measure_run(run), None, self.requirements), strict=True
            )
            if not requirement.of_monitor
        )

    def list_signs(self, observations: Observations) -> list[str]:
        """Return what has shown each injection so far; nothing for a fault that needs no signs."""
        if not observations.get("unchecked"):
            return []
        signs = {sign["injection"]: sign for sign in detection.read_signs(self._folder) or ()}
        starts = build_fault_record(observations).failures.members
        if all(start.reported_at for start in starts):
            return []  # the usual case, which needs no look at the requests
        self._read()
        # Stray alarms may leave the verdict inconclusive, but they are no reason to stop.
        quiet: Observations = {**observations, "false_alarms": []}
        run = Run("", self._records, plan=self._plan, observations=quiet, signs=list(signs.values()))
        return list_signs(run, measure_run(run))

    def _read(self) -> None:
        with self._path.open("rb") as file:
            if (inode := os.fstat(file.fileno()).st_ino) != self._inode:  # a load that ends may revise its records
                self._inode = inode
                self._records = []
                self._position = 0
            file.seek(self._position)
            lines = [line for line in file if line.endswith(b"\n")]  # the last one may be half written
        self._position += sum(map(len, lines))
        self._records += [Record.from_line(line.decode()) for line in lines]


def _exceeds_whole_run(item: RequirementResult, target: float, progress: float) -> bool:
    """Return whether the failures so far are too many for the whole run, by their interval or as a plain failure."""
    is_plain = item.get("spent", 0) * progress >= PLAIN_FAILURE
    return is_plain or (item["high"] is not None and (1 - item["high"]) * progress > 1 - target)


def _get_end_time(record: Record) -> int:
    return record.done or record.intended


def _compute_failure_share(requests: list[Record]) -> float:
    failed = sum(record.outcome is not RequestOutcome.ACCEPTED and not record.client_limit for record in requests)
    return failed / max(1, len(requests))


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


@dataclass(frozen=True, slots=True)
class FaultActions:
    """The steps of the experiment. `inject` and `undo` take a clock, and return when they started and ended."""

    inject: Callable[[Callable[[], int]], tuple[int, int]]
    undo: Callable[[Callable[[], int]], tuple[int, int]]
    is_loading: Callable[[], bool]
    get_early_end: Callable[[], tuple[int, int] | None] = lambda: None  # as in `Controls`
    get_delay: Callable[[], int] = lambda: 0


def run_detection(
    scope: FaultScope, fault: Fault, repeat: RepeatPlan, actions: FaultActions, folder: Path, *, seconds: float
) -> tuple[int, int]:
    """Repeat a fault during the load of a run folder, and then stop the load, which lasts at least `seconds`.

    Returns the times of the last injection and undo (microseconds). Raises SuiteError.
    """
    now = MonotonicClock().now
    if repeat.monitor_file:
        scope = replace(scope, system=read_system(Path(repeat.monitor_file), make_variable_lookup(scope.settings)))
    monitor = resolve_monitor(scope, fault)
    requests = LiveRequests(folder)
    # The actions run in another thread, so that the monitor is read while a slow command runs.
    with closing(_choose_source(monitor, scope, fault, repeat, now)) as source, ThreadPoolExecutor(1) as pool:
        observations = create_observations(fault, repeat, monitor, source)
        started = now()
        repetitions = observations["repetitions"]
        earliest = started + seconds * 1e6

        signs: list[str] = []

        def after_repetition() -> ObstacleCode | None:
            detection.write_observations(folder, observations)
            signs[:] = requests.list_signs(observations)
            if len(signs) >= MOST_UNOBSERVED and not any(signs[-MOST_UNOBSERVED:]):
                return "unseen"
            progress = min(len(repetitions) / repeat.times, (now() - started) / max(1, earliest - started))
            if repeat.stops_early and (requests.has_failed(observations, progress) or has_monitor_failed()):
                return "refuted"
            return None if actions.is_loading() else "load_ended"

        def has_monitor_failed() -> bool:
            requirements = requests.requirements
            seen = excuse_misses(observations, signs)
            return any(is_refuted(item, seen, len(requirements)) for item in requirements if item.of_monitor)

        def is_cut_short() -> bool:
            return observations["stopped"] is not None or (repeat.stops_early and has_monitor_failed())

        def is_over() -> bool:
            is_watched = now() >= earliest and observations["healthy"] > repeat.healthy * 1e6
            return not actions.is_loading() or (now() >= recovery_visible_at and (is_watched or is_cut_short()))

        inject, undo = (partial(pool.submit, action, now) for action in (actions.inject, actions.undo))
        is_serving = partial(requests.is_serving, observations)
        controls = Controls(now, time.sleep, inject, undo, is_serving, actions.get_early_end, actions.get_delay)
        linger = _PANEL_LINGER if isinstance(source, SuitePanel) else 0
        observer = StateObserver(source, now)
        repeater = Repeater(observations, observer, controls, round(fault.recovers * 1e6), linger=linger)
        detection.write_observations(folder, observations)
        repeater.run(after_repetition)
        # The load goes on until it can show the recovery from the last repetition.
        recovery_visible_at = now() + (STABLE_TIME + SPAN) * bool(repetitions)
        repeater.watch(is_over)
        until = recovery_visible_at if is_cut_short() else max(earliest, recovery_visible_at)
    while actions.is_loading() and now() < until:
        time.sleep(_HTTP_POLL)
    detection.write_observations(folder, observations)
    files.replace(folder / detection.STOP, "")
    return (repetitions[-1]["failure"]["start"], repetitions[-1]["recovery"]["end"]) if repetitions else (now(), now())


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


def resolve_monitor(scope: FaultScope, fault: Fault) -> Monitor:
    """Return the monitor under test, with the fault's component filled in. Raises SuiteError."""
    if scope.system is None:
        return Monitor(target=CALL_CENTER)
    if (monitor := scope.system.tables.monitor) is None:
        raise SuiteError(describe_missing_monitor(scope.system.file))

    def fill_component(text: str) -> str:
        return text.replace(COMPONENT, fault.component)

    where = {
        fill_component(key): fill_component(value) if isinstance(value, str) else value
        for key, value in monitor.where.items()
    }
    return monitor.model_copy(
        update={
            **{key: fill_component(getattr(monitor, key)) for key in ("log", "command", "target")},
            **{key: getattr(monitor, key).replace(COMPONENT, re.escape(fault.component)) for key in ("down", "up")},
            "url": monitor.url.replace(COMPONENT, quote(fault.component, safe="")),
            "sql": monitor.sql.replace(COMPONENT, fault.component.replace("'", "''")),
            "where": where,
        }
    )


def describe_missing_monitor(file: object) -> str:
    """Return the error message for an experiment file without `[monitor]`."""
    return _(
        "Para medir la detección, {file} necesita una tabla [monitor] con log, command, sql, url o target "
        "(docs/es/faults.md).",
        file=file,
    )


def _choose_source(
    monitor: Monitor, scope: FaultScope, fault: Fault, repeat: RepeatPlan, now: Callable[[], int]
) -> MonitorView:
    """Start reading the monitor, or the panel for a fault of the suite's own processes. Raises SuiteError.

    The call center's incidents are about its answers. None opens for a dead log manager or service, and one opens for
    a dead receptor only after the checks' deadline.
    """
    if scope.system is None and fault.process and not repeat.reads_incidents:
        return SuitePanel(_find_monitor_api(scope), fault.process)
    return open_source(monitor, scope, now)


def _find_monitor_api(scope: FaultScope) -> MonitorApi:
    return MonitorApi.at(get_running_suite(scope.settings).url, scope.settings)


def open_source(monitor: Monitor, scope: FaultScope, now: Callable[[], int]) -> MonitorView:
    """Start reading a monitor. Raises SuiteError."""
    if monitor.target or scope.system is None:
        return SuiteTarget(_find_monitor_api(scope), monitor.target)
    if monitor.url:
        return StateUrl(monitor)
    log = open_log(monitor, scope.system.folder, now, monitor.poll)
    return MonitorLog(log, StatePatterns(monitor.down, monitor.up), now)


def check_monitor(scope: FaultScope, seconds: float = _CHECK_SECONDS) -> tuple[bool | None, str]:
    """Read a file's monitor for a moment. Return whether an experiment could start (None: unsure), and a message."""
    other_system = None if scope.system and scope.system.is_suite else scope.system
    faults = [fault for fault in list_faults(other_system).values() if {"process", "component"} & set(fault.arguments)]
    faults = [fault for fault in faults if not fault.is_own]
    if not faults:
        return False, _("no hay ningún [[fault]] ni [[process]] cuya caída pueda detectar")
    now = MonotonicClock().now
    try:
        with closing(open_source(resolve_monitor(scope, faults[0]), scope, now)) as source:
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
    if missing := _find_missing_key(scope, faults):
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


def _find_missing_key(scope: FaultScope, faults: Sequence[Fault]) -> str:
    """Describe a `where` key that the monitor lacks for a `[[fault]]`, or for every `[[process]]`; "" if none."""
    monitors = {fault.component: resolve_monitor(scope, fault) for fault in faults}
    missing = {
        name: StateUrl(monitor).find_missing_key() if monitor.where else "" for name, monitor in monitors.items()
    }
    # A file may list processes that its monitor does not watch.
    expected = [fault for fault in faults if fault.action == "command" or all(missing.values())]
    return next(filter(None, (missing[fault.component] for fault in expected)), "")


def create_observations(fault: Fault, repeat: RepeatPlan, monitor: Monitor, source: MonitorView | Log) -> Observations:
    """Return the record of an experiment that has not started yet. Raises SuiteError."""
    times = choose_timing(repeat, source.period() if isinstance(source, SuiteTarget | SuitePanel) else None)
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
