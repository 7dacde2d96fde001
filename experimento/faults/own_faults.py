"""Watch the faults that a system makes itself, and store them as the repetitions of a detection experiment."""

import re
import time
from bisect import bisect_right
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from comun import files
from comun.i18n.language import _
from comun.secrets import mask
from experimento.faults.catalogue import Fault
from experimento.faults.detection import create_observations, open_log, open_source, resolve_monitor
from experimento.faults.experiment import RepeatPlan
from experimento.faults.observers import SHOWN
from experimento.faults.observers.arrivals import ArrivalObserver, Matches, WholeLines
from experimento.faults.observers.log import LogCommand
from experimento.faults.pairing import SECOND, LogEvent, Pairing, PairingRules, Standing, pair_lines
from experimento.faults.target import FaultScope
from experimento.runs import detection
from experimento.runs.detection import Observations, Obstacle, Repetition, Sighting
from experimento.system.file.fault_tables import MOST_REPETITIONS, CommandFault, Monitor
from experimento.workload.load import MonotonicClock

_REPLAY = 2 * SECOND  # what a command prints this early may be old lines, as with `tail -f`
_IDLE_FACTOR = 20  # storing the observations delays the readings, so a pause this many times as long follows


@dataclass(frozen=True, slots=True)
class SystemLogs:
    """The faults of a system and the alarms of its monitor. Both have the same observer if they share a log."""

    table: CommandFault
    monitor: Monitor
    fault_observer: ArrivalObserver
    alarm_observer: ArrivalObserver

    @property
    def observers(self) -> list[ArrivalObserver]:
        return list(dict.fromkeys((self.fault_observer, self.alarm_observer)))

    @property
    def has_ids(self) -> bool:
        patterns = (self.table.line, "" if self.monitor.url else self.monitor.down)
        return all("id" in re.compile(pattern).groupindex for pattern in patterns)

    def start_matching(self) -> tuple[Matches, Matches]:
        """Return the faults and the alarms that the readings from now on will fill."""
        faults = Matches(self.table.line, keeps_ids=self.has_ids)
        is_log = self.monitor.log or self.monitor.command
        alarms = Matches(self.monitor.down, self.monitor.up, keeps_ids=self.has_ids) if is_log else Matches()
        self.fault_observer.matches = [faults]
        self.alarm_observer.matches = [*self.alarm_observer.matches, alarms]
        return faults, alarms

    def poll(self) -> None:
        for observer in self.observers:
            observer.poll()

    def read_past(self, now: Callable[[], int]) -> None:
        """Read the lines from before the run. The second reading yields a last line that has no ending."""
        has_command = any(isinstance(observer.source, LogCommand) for observer in self.observers)
        end = now() + _REPLAY * has_command
        while now() < end:
            self.poll()
            time.sleep(0.01)
        self.poll()
        self.poll()


@contextmanager
def open_logs(scope: FaultScope, fault: Fault, now: Callable[[], int]) -> Iterator[SystemLogs]:
    """Start reading a fault's log and the monitor. Raises SuiteError."""
    system = scope.require_system()
    table = next(table for table in system.tables.fault if table.name == fault.name)
    monitor = resolve_monitor(scope, fault)
    with ExitStack() as stack:
        source = stack.enter_context(closing(open_log(table.log, table.command, system.folder, WholeLines())))
        fault_observer = alarm_observer = ArrivalObserver(source, now)
        if (table.log, table.command) != (monitor.log, monitor.command):  # a command must not be started twice
            source = stack.enter_context(closing(open_source(monitor, scope, WholeLines())))
            alarm_observer = ArrivalObserver(source, now)
        yield SystemLogs(table, monitor, fault_observer, alarm_observer)


def watch_own_faults(
    scope: FaultScope, fault: Fault, repeat: RepeatPlan, wait_for_run: Callable[[], Path], seconds: float
) -> tuple[int, int]:
    """Follow both logs until `seconds` after the run has begun, and then stop its load.

    Returns the start and the end of the period that counts (microseconds). Raises SuiteError.
    """
    now = MonotonicClock().now
    with open_logs(scope, fault, now) as logs, ThreadPoolExecutor(1) as pool:
        logs.read_past(now)
        recorder = Recorder(logs, fault, repeat)
        start = now()
        run = pool.submit(wait_for_run)  # the first requests of a load already cause faults
        recorder.follow(run.done)
        folder = run.result()
        end = now() + round(seconds * SECOND)
        is_over = False
        next_store = now() + SECOND

        def is_time_to_store() -> bool:
            return now() >= next_store

        while not is_over:
            recorder.follow(is_time_to_store)
            until = now()
            observations, is_settled = recorder.observe(start, min(end, until), until)
            is_over = recorder.has_lost_source or (until >= end + SECOND and is_settled)
            if not is_over:
                observations["stopped"] = {"code": "interrupted", "detail": ""}  # in case these are the last
            if len(observations["repetitions"]) >= MOST_REPETITIONS:
                end = min(end, until)
            detection.write_observations(folder, observations)
            next_store = now() + max(SECOND, _IDLE_FACTOR * (now() - until))
    files.replace(folder / detection.STOP, "")
    return start, min(end, until)


class Recorder:
    """Turn the lines that have arrived into the observations of a run."""

    def __init__(self, logs: SystemLogs, fault: Fault, repeat: RepeatPlan) -> None:
        self._logs = logs
        self._blank = create_observations(fault, repeat, logs.monitor, logs.alarm_observer.source)
        self._faults, self._alarms = logs.start_matching()
        self._rules = PairingRules(
            start=0,
            end=0,
            until=0,
            has_ids=logs.has_ids,
            is_one_log=len(logs.observers) == 1,
            timeout=round(repeat.timeout * SECOND) if repeat.timeout else None,
            lasts=round(fault.lasts * SECOND),
            limit=round((repeat.limit or 0) * SECOND),
        )

    @property
    def has_lost_source(self) -> bool:
        """Whether a command has ended. A file or a URL may still come back."""
        return any(isinstance(observer.source, LogCommand) and observer.blind for observer in self._logs.observers)

    def follow(self, is_over: Callable[[], bool]) -> None:
        while not is_over():
            time.sleep(self._blank["poll"] / SECOND)
            self._logs.poll()

    def observe(self, start: int, end: int, until: int) -> tuple[Observations, bool]:
        """Return the observations from `start` to `end`, and whether reading beyond `until` would add nothing."""
        rules = replace(self._rules, start=start, end=end, until=until)
        pairing = pair_lines(self._faults.arrivals, self._alarms.arrivals, rules)
        fault_times = [fault.at for fault in pairing.faults]
        doubt = self._doubt_patterns(pairing)
        stopped = self._find_lack_of_faults(pairing)
        unpaired = [alarm for alarm in pairing.alarms if alarm.standing is not Standing.PAIRED]
        if pairing.is_by_id:  # a late alarm names its fault
            unpaired = [alarm for alarm in unpaired if alarm.standing is not Standing.LATE]
        # An alarm is false only if the faults were read well.
        false_alarms = [] if doubt or stopped else [alarm for alarm in unpaired if alarm.standing is Standing.ALONE]
        blind = sum(last - first for first, (last, _cause) in self._logs.alarm_observer.blind.items())
        shows_false_alarms = pairing.faults and (pairing.is_by_id or not pairing.is_buffered)
        observations: Observations = {
            **self._blank,
            "spread": 0,
            "timeout": pairing.timeout,
            "planned": len(pairing.faults),
            "repetitions": [self._describe_fault(fault, pairing, fault_times, doubt) for fault in pairing.faults],
            "false_alarms": [{"at": alarm.at, "cleared": None} for alarm in false_alarms],
            "healthy": max(0, pairing.healthy - blind) if shows_false_alarms else 0,
            "blind": blind,
            "stopped": stopped,
            "own": {
                "source": "log" if self._logs.table.log else "command",
                "name": self._logs.fault_observer.source.name,
                "watched": end - start,
                "lines": sum(fault.lines for fault in pairing.faults),
                "lasts": rules.lasts,
                "alarms": len(pairing.alarms),
                "unsure_alarms": len(unpaired) - len(false_alarms),
                "is_by_id": pairing.is_by_id,
                "is_buffered": pairing.is_buffered,
                "chance": 0.0 if doubt else pairing.chance,
            },
        }
        # A fault of the last moments is ignored while its alarm may still come, so look at the lines themselves.
        last_fault = max((line.at for line in self._faults.arrivals if line.at <= end), default=0)
        is_last_answered = not last_fault or any(fault.last_at >= last_fault for fault in pairing.faults)
        are_all_paired = all(event.standing is Standing.PAIRED for event in (*pairing.faults, *pairing.alarms))
        return observations, (is_last_answered and are_all_paired) or until >= end + pairing.patience

    def _find_lack_of_faults(self, pairing: Pairing) -> Obstacle | None:
        observer = self._logs.fault_observer
        if observer.problem:
            return {"code": "unreadable_faults", "detail": observer.problem}
        if self.has_lost_source:
            return {"code": "unreadable", "detail": self._logs.alarm_observer.problem}
        return None if pairing.faults else {"code": "no_fault", "detail": observer.last_line}

    def _doubt_patterns(self, pairing: Pairing) -> Obstacle | None:
        """Return why the lack of an alarm proves no miss. A wrong pattern looks like a monitor that sees nothing."""
        observer = self._logs.alarm_observer
        faults, alarms = self._faults.arrivals, self._alarms.arrivals
        if not alarms and observer.problem:
            return {"code": "unreadable", "detail": observer.problem}
        if not alarms and not self._alarms.has_said_up:
            return {"code": "no_alarm", "detail": observer.last_line}
        if faults and alarms and {line.id for line in faults}.isdisjoint(line.id for line in alarms):
            return {"code": "other_ids", "detail": mask(f"«{faults[-1].id}», «{alarms[-1].id}»", end=SHOWN)}
        return None

    def _describe_fault(
        self, fault: LogEvent, pairing: Pairing, fault_times: list[int], doubt: Obstacle | None
    ) -> Repetition:
        unobserved: Sighting = {
            "start": fault.line.after, "end": fault.at, "outcome": "unobserved", "after": fault.at, "at": None,
            "obstacle": None,
        }  # fmt: skip
        deadline = fault.last_at + pairing.timeout
        if fault.answer and fault.standing is Standing.PAIRED:
            failure = unobserved | {"outcome": "seen", "after": fault.answer.after, "at": fault.answer.at}
            if not pairing.is_by_id:  # the alarm may be that of a later fault, and so have been quicker
                failure["end"] = fault_times[bisect_right(fault_times, max(fault.at, fault.answer.at)) - 1]
        elif obstacle := doubt or self._excuse_miss(fault, deadline):
            failure = unobserved | {"obstacle": obstacle}
        else:
            failure = unobserved | {"outcome": "missed", "after": deadline}
            if fault.answer:
                failure["late"] = fault.answer.at
        return {"wait": 0, "failure": failure, "recovery": unobserved}

    def _excuse_miss(self, fault: LogEvent, deadline: int) -> Obstacle | None:
        for first, (last, cause) in self._logs.alarm_observer.blind.items():
            if first < deadline and fault.at <= last:
                return {"code": "unreadable", "detail": cause}
        if fault.standing is Standing.UNSURE:
            return {"code": "buffered", "detail": ""}
        if fault.standing is Standing.LATE and self._rules.timeout is None:  # the user did not choose that limit
            return {"code": "default_timeout", "detail": ""}
        if fault.may_share_alarm:
            return {"code": "overlapping", "detail": ""}
        return None


def check_logs(scope: FaultScope, fault: Fault) -> Iterator[tuple[bool | None, str]]:
    """Read a fault's log and the monitor for a moment. Yield whether each works, or None for a doubt, and a message."""
    now = MonotonicClock().now
    with open_logs(scope, fault, now) as logs:
        faults, alarms = logs.start_matching()
        logs.read_past(now)
    folder = scope.require_system().folder
    for label, observer, matches, log in (
        (f"[[fault]] {fault.name}", logs.fault_observer, faults, logs.table.log),
        ("[monitor]", logs.alarm_observer, alarms, logs.monitor.log),
    ):
        prefix = f"{label}, {observer.source.name}: "
        if log and observer.problem and not (folder / log).exists():
            yield None, prefix + _("aún no existe; se leerá si aparece")
        elif observer.problem:
            yield False, f"{label}: {observer.problem}"
        elif matches.arrivals:
            yield True, prefix + _("se puede leer; líneas que coinciden: {n}", n=len(matches.arrivals))
        elif matches.has_said_up or not observer.last_line:
            yield True, prefix + _("se puede leer")
        else:
            yield None, prefix + _("aún no coincide ninguna línea; la última: {line}", line=observer.last_line)
    if not logs.has_ids and "(?P<id>" in logs.table.line + logs.monitor.down:
        yield None, _("solo una de «line» y «down» tiene el grupo «id», así que se emparejará por orden de llegada")
