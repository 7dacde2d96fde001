"""The plan of one fault's experiment, and the times at which its events took place."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import NamedTuple

from experimento.faults.catalogue import Fault
from experimento.limits import LEAST_REPETITIONS, SUITE_PAUSE
from experimento.runs.models import FileEntry
from experimento.runs.records import POINTER

PLAN = "plan.json"  # in the folder of an experiment: its `ExperimentPlan`
OUTCOME = "outcome.json"  # likewise, its `EngineResult`
_WARM_UP = 1.0  # seconds of load before the repetitions begin
_IN_FLIGHT_SECONDS = 1.0  # requests sent up to this many seconds before a fault may still be in flight


@dataclass(frozen=True, slots=True)
class RepeatPlan:
    """The plan for repeating a fault while a monitor is observed. Times are seconds; None selects the default."""

    times: int = LEAST_REPETITIONS
    seed: int = 0  # for the random waits
    period: float | None = None  # the monitor's polling period
    timeout: float | None = None  # a fault that is not reported within this time is a miss
    limit: float | None = None  # the longest detection time that a requirement allows
    healthy: float = 0.0  # the least time in which false alarms are counted
    stops_early: bool = False  # once the remaining repetitions cannot change the verdict
    hold: float = 0.0  # the least time for which each fault stays active; `ExperimentPlan` takes it from the fault
    reads_incidents: bool = False  # the suite's file has a `[monitor]`, which applies to every fault
    monitor_file: str = ""  # that file, if the monitor is the user's own; its table may have secrets


@dataclass(frozen=True, slots=True)
class FaultLoad:
    """The load that runs during a fault."""

    threads: int = 100
    pause: float = SUITE_PAUSE  # seconds, on average
    seconds: float = 24.0  # total duration, if every request is answered immediately
    options: tuple[str, ...] = ()  # of the command `load`; empty: the closed model of the three fields above
    rate: float | None = None  # requests a second of an open model
    repeat: RepeatPlan | None = None  # with it, the load lasts for the repetitions, and `seconds` is its minimum
    baseline: float = 0.0  # the least seconds before the fault, in which `masked` learns the usual answers
    monitor_entries: tuple[FileEntry, ...] = ()  # the `[monitor]` of a file for the suite, whose `load` gets no file
    hypothesis: Mapping[str, str] = field(default_factory=dict)  # that file's field of `run.json`
    least_requests: int = 0  # if set, the load goes on until it has so many, and has watched the last recovery
    unloaded_requirements: tuple[str, ...] = ()  # those of a file without `[put]`, for which no `load` runs

    @property
    def before(self) -> float:
        """Seconds of load before the fault is injected."""
        default = _WARM_UP if self.repeat else round(0.3 * self.seconds, 1)
        return max(default, self.baseline)

    @property
    def requests(self) -> int:
        return max(1, round(self.seconds / self.pause))


def compute_excused_window(fault: Fault, load: FaultLoad) -> tuple[float, float]:
    """Return the maintenance window of a fault with an excuse, in seconds from the first request."""
    return max(0.0, load.before - _IN_FLIGHT_SECONDS), load.before + fault.lasts + fault.recovers


@dataclass(frozen=True, slots=True)
class ExperimentPlan:
    """One fault, its load, and the folder below which the run is written."""

    fault: Fault
    load: FaultLoad
    folder: Path

    @property
    def pointer(self) -> Path:
        """The file that will hold the path of the run."""
        return self.folder / POINTER

    @property
    def repeat(self) -> RepeatPlan | None:
        """How the fault is repeated while a monitor is observed; None if it is not."""
        return self.load.repeat and replace(self.load.repeat, hold=self.fault.lasts)

    def list_load_options(self) -> list[str]:
        """Return the options of the command `load`."""
        load = self.load
        options = list(load.options)
        if not options:
            options = ["--threads", str(load.threads), "--requests", str(load.requests), "--pause", f"{load.pause:f}"]
        if self.fault.excuse:
            options += ["--maintenance", "{:.1f}s-{:.1f}s".format(*compute_excused_window(self.fault, load))]
        if hours := self.fault.arguments.get("hours"):
            options += ["--clock-step", f"{abs(hours)}h"]
        if load.repeat or load.least_requests:
            options.append("--until-stopped")
        return options


class Span(NamedTuple):
    """When a fault began, or was undone. Times are microseconds since the epoch."""

    start: int  # of the command
    end: int  # it had returned, or the component was first seen broken if that came later
    last_working: int = 0  # the component was seen working as late as this; 0: not after `start`


class FaultPeriod(NamedTuple):
    """When a fault, or its last repetition, took place. Times are microseconds since the epoch."""

    injected: int
    undone: int
    back: int | None = 0  # when the killed or restarted process ran again; None: never; 0: no such process


@dataclass(frozen=True, slots=True)
class ExperimentOutcome:
    """What an experiment adds to the files of its run."""

    period: FaultPeriod
    is_steady: bool  # the system ended in its steady state


@dataclass(frozen=True, slots=True)
class EngineResult:
    """The outcome of an experiment, or the errors that ended it."""

    outcome: ExperimentOutcome | None = None
    errors: tuple[str, ...] = ()
