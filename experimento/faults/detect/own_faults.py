"""Watch the faults that a system makes itself, and store them as the repetitions of a detection experiment."""

import time
from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, replace
from importlib import import_module
from pathlib import Path

from comun.i18n.language import _
from comun.secrets import mask
from experimento.faults.catalogue import Fault
from experimento.faults.detect.arrivals import LoggedEvents, LogObserver, ReportedEvents, UnservedRequests
from experimento.faults.detect.detection import create_observations
from experimento.faults.detect.log_events import SECOND, LogEvent, Standing
from experimento.faults.detect.newness import LeftOut, NewLines, select_new_lines
from experimento.faults.detect.pairing import Pairing, PairingRules, measure_union, pair_lines
from experimento.faults.detect.request_faults import (
    LONGEST_LAG,
    FaultCounter,
    match_fault_lines,
    open_fault_lines,
    watch_request_faults,
)
from experimento.faults.load import Load
from experimento.faults.observers import MonitorView
from experimento.faults.observers.observer import StateObserver, describe_gap, is_blind
from experimento.faults.plan import FaultPeriod, RepeatPlan
from experimento.faults.target import Target, require_application
from experimento.limits import MOST_REPETITIONS
from experimento.runs import detection
from experimento.runs.detection import FalseAlarm, LineDoubt, LineReading, Observations, Obstacle, Repetition, Sighting
from experimento.runs.records import Record
from experimento.sources import Clock
from experimento.sources.blocks import Arrival
from experimento.sources.lines import LinePattern
from experimento.system.evidence.logs import SHOWN, Log, open_log, quote_line
from experimento.system.file.fault_tables import CommandFault, Monitor
from experimento.workload.load import MonotonicClock

_IDLE_FACTOR = 20  # storing the observations delays the readings, so a pause this many times as long follows
_USUAL_LAG = SECOND // 4  # by which the readings are usually behind the clock, at most
_INTERRUPTED: Obstacle = {"code": "interrupted", "detail": ""}  # marks observations until the final ones replace them
_SOURCE_KEYS = {"log", "command", "sql", "database"}


@dataclass(frozen=True, slots=True)
class SystemLogs:
    """The faults of a system and the alarms of its monitor. Both have the same observer if they share a log."""

    table: CommandFault
    monitor: Monitor
    monitor_source: Log | MonitorView
    faults: LoggedEvents | UnservedRequests
    alarms: LoggedEvents | ReportedEvents

    @property
    def observers(self) -> list[LogObserver | StateObserver | UnservedRequests]:
        return list(dict.fromkeys((self.faults.observer, self.alarms.observer)))

    @property
    def has_ids(self) -> bool:
        return self.faults.has_ids and self.alarms.has_ids

    def poll(self) -> None:
        for observer in self.observers:
            observer.poll()


@contextmanager
def open_logs(
    target: Target, fault: Fault, now: Clock, list_requests: Callable[[], Sequence[Record]] = list
) -> Iterator[SystemLogs]:
    """Start reading a fault's log and the monitor, past what they have from before the run. Raises SuiteError."""
    system = require_application(target).system
    table = system.tables.find_fault(fault.name)
    monitor = target.resolve_monitor(fault)
    with ExitStack() as stack:

        def observe(source: CommandFault | Monitor) -> LogObserver:
            return LogObserver(stack.enter_context(closing(open_log(source, system.folder, now, monitor.poll))), now)

        faults: LoggedEvents | UnservedRequests
        if table.unserved:
            faults = UnservedRequests(list_requests, now, has_ids=system.tables.has_request_ids)
        else:
            faults = match_fault_lines(observe(table), table)
        if monitor.url or monitor.target:
            view = stack.enter_context(closing(target.open_monitor(fault, now)))
            logs = SystemLogs(table, monitor, view, faults, ReportedEvents(StateObserver(view, now)))
        else:  # a command must not be started twice
            is_shared = table.model_dump(include=_SOURCE_KEYS) == monitor.model_dump(include=_SOURCE_KEYS)
            observer = faults.observer if is_shared and isinstance(faults, LoggedEvents) else observe(monitor)
            patterns = _compile("[monitor] down", monitor.down), _compile("[monitor] up", monitor.up)
            logs = SystemLogs(table, monitor, observer.log, faults, LoggedEvents(observer, *patterns))
        for log_observer in logs.observers:
            if isinstance(log_observer, LogObserver):
                log_observer.read_earlier()
        if isinstance(faults, UnservedRequests):
            faults.since = now()
        yield logs


def _compile(key: str, pattern: str) -> LinePattern | None:
    return LinePattern(key, pattern) if pattern else None


def watch_own_faults(
    target: Target, fault: Fault, repeat: RepeatPlan | None, load: Load, seconds: float
) -> FaultPeriod:
    """Follow both logs until `seconds` after the run has begun, and then stop its load.

    Without `repeat` there is no monitor, and the load ends by itself. Returns the period that counts.
    Raises SuiteError.
    """
    if repeat is None:
        return watch_request_faults(target, fault, load)
    now = MonotonicClock().now
    with open_logs(target, fault, now, lambda: load.requests.list_records()) as logs, ThreadPoolExecutor(1) as pool:  # noqa: PLW0108 the load has not started yet
        recorder = Recorder(logs, fault, repeat)
        start = now()
        # Pairing imports it. That takes a second, in which no line would be read, so the monitor would look slow.
        pool.submit(import_module, "scipy.special")
        run = pool.submit(load.wait_for_start)  # the first requests of a load already cause faults
        recorder.follow(run.done)
        run.result()
        end = now() + round(seconds * SECOND)
        judges_masking = any(requirement.of_masking for requirement in load.requests.requirements)
        if judges_masking or logs.table.unserved:  # every request counts, so the period ends with the last one
            end = _store_until_load_ends(recorder, load, FaultPeriod(start, end), now)
        end = _store_until_settled(recorder, load.folder, FaultPeriod(start, end), now)
        load.stop()
        if judges_masking and isinstance(logs.faults, LoggedEvents):
            FaultCounter(require_application(target).system.tables, fault, logs.faults, start).store(load, now)
    return FaultPeriod(start, end)


def _store_until_load_ends(recorder: Recorder, load: Load, planned: FaultPeriod, now: Clock) -> int:
    """Stop the load at the end of the planned period, and return when its last request ended."""
    start, end, _back = planned
    next_store = now() + SECOND
    while now() < end and not (recorder.has_lost_source or load.has_ended):
        recorder.follow_until(min(end, next_store), now)
        stored_at = now()
        observations, _is_settled = recorder.observe(start, stored_at, stored_at)
        detection.write_observations(load.folder, {**observations, "stopped": _INTERRUPTED})
        if len(observations["repetitions"]) >= MOST_REPETITIONS:
            break
        next_store = _plan_next_store(stored_at, now())
    load.stop()
    recorder.follow(lambda: load.has_ended)
    return load.ended


def _store_until_settled(recorder: Recorder, folder: Path, planned: FaultPeriod, now: Clock) -> int:
    """Store the observations until the planned period's last alarms have had their time. Return its real end."""
    start, end, _back = planned
    next_store = now() + SECOND
    while True:
        recorder.follow_until(next_store, now)
        stored_at = now()
        until = recorder.read_until or stored_at
        observations, is_settled = recorder.observe(start, max(start, min(end, until)), until)
        faults = observations["repetitions"]
        if len(faults) >= MOST_REPETITIONS and (last_at := faults[MOST_REPETITIONS - 1]["recovery"]["end"]) < end:
            end = last_at
            observations, is_settled = recorder.observe(start, end, until)
        last_moment = end + recorder.patience + LONGEST_LAG
        if recorder.has_lost_source or (until >= end + SECOND and is_settled) or stored_at >= last_moment:
            detection.write_observations(folder, observations)
            return max(start, min(end, until))
        detection.write_observations(folder, {**observations, "stopped": _INTERRUPTED})
        possible_ends = [moment + _USUAL_LAG for moment in (end + SECOND, end + recorder.patience, last_moment)]
        later_ends = [moment for moment in possible_ends if moment > stored_at]
        next_store = min([_plan_next_store(stored_at, now()), *later_ends])


def _plan_next_store(began: int, ended: int) -> int:
    return ended + max(SECOND, _IDLE_FACTOR * (ended - began))


class Recorder:
    """Turn the lines that have arrived into the observations of a run."""

    def __init__(self, logs: SystemLogs, fault: Fault, repeat: RepeatPlan) -> None:
        self._logs = logs
        self._blank = create_observations(fault, repeat, logs.monitor, logs.monitor_source)
        self.patience = 0  # how long after a fault its alarm may come, by the latest observations
        self._rules = PairingRules(
            start=0,
            end=0,
            until=0,
            has_ids=logs.has_ids,
            is_one_log=len(logs.observers) == 1,
            are_requests=logs.table.unserved,
            timeout=round(repeat.timeout * SECOND) if repeat.timeout else None,
            lasts=round(fault.lasts * SECOND),
            limit=round((repeat.limit or 0) * SECOND),
        )

    @property
    def has_lost_source(self) -> bool:
        """Whether a command has ended. A file or a URL may still come back."""
        return any(
            isinstance(observer, LogObserver) and observer.log.has_exited and observer.problem
            for observer in self._logs.observers
        )

    @property
    def read_until(self) -> int | None:
        """The time up to which every readable source has been read; None if there is none."""
        return min((observer.until for observer in self._logs.observers if not observer.problem), default=None)

    def follow_until(self, moment: int, now: Clock) -> None:
        self.follow(lambda: now() >= moment)

    def follow(self, is_over: Callable[[], bool]) -> None:
        while not is_over():
            time.sleep(self._blank["poll"] / SECOND)
            self._logs.poll()

    def observe(self, start: int, end: int, until: int) -> tuple[Observations, bool]:
        """Return the observations from `start` to `end`, and whether reading beyond `until` would add nothing."""
        logs = self._logs
        faults, alarms = (events.list_lines(by_id=logs.has_ids) for events in (logs.faults, logs.alarms))

        def select_lines(doubt: LineDoubt | None = None) -> NewLines:
            if doubt == "marked" and isinstance(logs.faults, UnservedRequests):
                return select_new_lines(logs.faults.list_lines(by_id=logs.has_ids, has_marked=True), alarms, start)
            return select_new_lines(faults, alarms, start, doubt)

        rules = replace(self._rules, end=end, until=until)
        if isinstance(logs.faults, UnservedRequests):
            rules = replace(rules, unjudged_ids=logs.faults.unjudged_ids)
        lines = select_lines()
        observations, pairing = self._observe_lines(lines, rules)
        self.patience = pairing.patience

        doubts = lines.left_out | {doubt: LeftOut(faults.name, number) for doubt, number in pairing.doubts.items()}
        if isinstance(logs.faults, UnservedRequests) and logs.faults.marked:
            doubts["marked"] = LeftOut(faults.name, logs.faults.marked)
        for doubt, (source, entries) in doubts.items():
            other, _pairing = self._observe_lines(select_lines(doubt), replace(rules, other_reading=doubt))
            del other["repetitions"][MOST_REPETITIONS:]  # a table that was rebuilt may return all its rows at once
            reading: LineReading = {"doubt": doubt, "source": source, "entries": entries, "observations": other}
            observations.setdefault("other_readings", []).append(reading)

        # A fault of the last moments is ignored while its alarm may still come, so look at the lines themselves.
        last_fault = max((line.at for line in lines.faults if line.at <= end), default=0)
        is_last_answered = not last_fault or any(fault.last_at >= last_fault for fault in pairing.faults)
        are_all_paired = all(event.standing is Standing.PAIRED for event in (*pairing.faults, *pairing.alarms))
        return observations, (is_last_answered and are_all_paired) or until >= end + pairing.patience

    def _observe_lines(self, lines: NewLines, rules: PairingRules) -> tuple[Observations, Pairing]:
        logs = self._logs
        faults, alarms = lines.faults, lines.alarms
        start, end = min(lines.start, rules.end), rules.end
        fault_gaps, alarm_gaps = (
            [gap for gap in events.observer.gaps if gap.end > start] for events in (logs.faults, logs.alarms)
        )
        rules = replace(
            rules, start=start, fault_gaps=fault_gaps, alarm_gaps=alarm_gaps, earlier_alarm_ids=lines.earlier_alarm_ids
        )
        pairing = pair_lines(faults, alarms, rules)
        fault_times = sorted(self._locate(fault).at for fault in pairing.faults)
        doubt = self._doubt_patterns(faults, alarms)
        stopped = self._find_lack_of_faults(pairing)
        unpaired = [alarm for alarm in pairing.alarms if alarm.standing is not Standing.PAIRED]
        if pairing.is_by_id:  # a late alarm names its fault
            unpaired = [alarm for alarm in unpaired if alarm.standing is not Standing.LATE]
        # An alarm is false only if the faults were read well.
        false_alarms = [] if doubt or stopped else [alarm for alarm in unpaired if alarm.standing is Standing.ALONE]
        unwatched = measure_union([(gap.start, gap.end) for gap in alarm_gaps], start, end)
        blind = measure_union([(gap.start, gap.end) for gap in alarm_gaps if is_blind(gap)], start, end)
        shows_false_alarms = pairing.faults and (pairing.is_by_id or not pairing.is_buffered)
        observations: Observations = {
            **self._blank,
            "spread": 0,
            "timeout": pairing.timeout,
            "planned": len(pairing.faults),
            "repetitions": [self._describe_fault(fault, pairing, fault_times, doubt) for fault in pairing.faults],
            "false_alarms": [_describe_false_alarm(alarm, pairing) for alarm in false_alarms],
            "healthy": max(0, pairing.healthy - unwatched) if shows_false_alarms else 0,
            "blind": blind,
            "stopped": stopped,
            "last_entry": logs.alarms.observer.last_entry,
            "own": {
                "source": logs.table.source,
                "name": logs.faults.observer.name,
                "watched": end - start,
                "lines": sum(fault.lines for fault in pairing.faults),
                "lasts": rules.lasts,
                "alarms": len(pairing.alarms)
                + sum(1 for fault in pairing.faults if fault.answer and fault.answer.at > end),
                "unsure_alarms": len(unpaired) - len(false_alarms),
                "is_by_id": pairing.is_by_id,
                "is_buffered": pairing.is_buffered,
                "chance": 0.0 if doubt else pairing.chance,
            },
        }
        return observations, pairing

    def _find_lack_of_faults(self, pairing: Pairing) -> Obstacle | None:
        observer = self._logs.faults.observer
        if observer.problem:
            return {"code": "unreadable_faults", "detail": observer.problem}
        if self.has_lost_source:
            return {"code": "unreadable", "detail": self._logs.alarms.observer.problem}
        if pairing.faults:
            return None
        return {"code": "all_served" if self._rules.are_requests else "no_fault", "detail": observer.last_text}

    def _locate(self, fault: LogEvent) -> Arrival:
        """Return when a fault took place: with its first line, or with the response to its request."""
        return Arrival(fault.last_at, fault.last_at) if self._rules.are_requests else fault.line

    def _doubt_patterns(self, faults: Sequence[Arrival], alarms: Sequence[Arrival]) -> Obstacle | None:
        """Return why the lack of an alarm proves no miss. A wrong pattern looks like a monitor that sees nothing."""
        observer = self._logs.alarms.observer
        if not alarms and observer.problem:
            return {"code": "unreadable", "detail": observer.problem}
        if not alarms and not self._logs.alarms.has_said_up:
            return {"code": "no_alarm", "detail": observer.last_text}
        has_ids = self._logs.has_ids and (not self._rules.are_requests or all(line.id for line in faults))
        has_shared_id = not {line.id for line in faults}.isdisjoint(line.id for line in alarms)
        if has_ids and faults and alarms and not has_shared_id:
            return {"code": "other_ids", "detail": mask(f"«{faults[-1].id}», «{alarms[-1].id}»", end=SHOWN)}
        return None

    def _describe_fault(
        self, fault: LogEvent, pairing: Pairing, fault_times: list[int], doubt: Obstacle | None
    ) -> Repetition:
        moment = self._locate(fault)
        unobserved: Sighting = {
            "start": moment.after, "end": moment.at, "outcome": "unobserved", "after": moment.at, "at": None,
            "obstacle": None,
        }  # fmt: skip
        deadline = fault.last_at + pairing.timeout
        if fault.answer and fault.standing is Standing.PAIRED:
            failure = unobserved | {"outcome": "seen", "after": fault.answer.after, "at": fault.answer.at}
            if not pairing.is_by_id:  # the alarm may be that of a later fault, and so have been quicker
                failure["end"] = fault_times[bisect_right(fault_times, max(moment.at, fault.answer.at)) - 1]
        elif obstacle := doubt or self._excuse_miss(fault):
            failure = unobserved | {"obstacle": obstacle}
        else:
            failure = unobserved | {"outcome": "missed", "after": deadline}
            if fault.answer:
                failure["late"] = fault.answer.at
        repetition: Repetition = {"wait": 0, "failure": failure, "recovery": unobserved}
        if pairing.is_by_id:
            repetition["id"] = quote_line(fault.line.id)
        return repetition

    def _excuse_miss(self, fault: LogEvent) -> Obstacle | None:
        if fault.gap:
            return describe_gap(fault.gap)
        if fault.standing is Standing.UNSURE:
            return {"code": "buffered", "detail": ""}
        if fault.standing is Standing.LATE and self._rules.timeout is None:  # the user did not choose that limit
            return {"code": "default_timeout", "detail": ""}
        if fault.may_share_alarm:
            return {"code": "overlapping", "detail": ""}
        return None


def _describe_false_alarm(alarm: LogEvent, pairing: Pairing) -> FalseAlarm:
    false_alarm: FalseAlarm = {"at": alarm.at, "cleared": None}
    if pairing.is_by_id:
        false_alarm["id"] = quote_line(alarm.line.id)
    return false_alarm


def check_logs(target: Target, fault: Fault) -> Iterator[tuple[bool | None, str]]:
    """Read a fault's log and the monitor for a moment. Yield whether each works, or None for a doubt, and a message."""
    now = MonotonicClock().now
    system = require_application(target).system
    label = f"[[fault]] {fault.name}"
    if system.tables.monitor is None:
        with open_fault_lines(system, fault, now) as faults:
            yield _check_source(label, faults)
        return
    with open_logs(target, fault, now) as logs:
        if isinstance(logs.faults, UnservedRequests):
            yield True, f"{label}: {fault.title}"
        else:
            yield _check_source(label, logs.faults)
        yield _check_source("[monitor]", logs.alarms)
    if logs.faults.has_ids != logs.alarms.has_ids:
        yield None, _("solo los fallos o solo las alarmas tienen id, así que se emparejará por orden de llegada")


def _check_source(label: str, events: LoggedEvents | ReportedEvents) -> tuple[bool | None, str]:
    observer = events.observer
    if isinstance(observer, LogObserver):
        observer.poll(patience=0)
    else:
        observer.poll()
    prefix = f"{label}, {observer.name}: "
    log = observer.log if isinstance(observer, LogObserver) else None
    if observer.problem and not (log and log.is_missing):
        return False, f"{label}: {observer.problem}"
    if log and (doubt := log.doubt_emptiness()):
        return None, prefix + doubt
    if matches := events.earlier_count + len(events.list_arrivals(by_id=True)):
        return True, prefix + _("se puede leer; coincidencias: {n}", n=matches)
    if events.had_said_up or events.has_said_up or not observer.last_text:
        return True, prefix + _("se puede leer")
    return None, prefix + _("aún no coincide ninguna línea; la última: {line}", line=observer.last_text)
