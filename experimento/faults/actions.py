"""The probes, actions and controls that an exported fault file names, for `chaos run`.

They adapt that file to the steps of `procedure.run_experiment`. Chaos Toolkit calls them one by one, with the file's
`configuration`, so what they share lives in one `_Session`.

An experiment takes its system's lock in its first step, and keeps it until its verdict. A direct call keeps it from
`inject` to `end`. While another process has the lock, `end` does nothing and the other steps raise FaultInProgress.
"""

# ruff: noqa: E402 - under `chaos run` this is the entry point: it chooses the language before the other imports

from comun.config.settings import get_user_environment, isolate_environment
from comun.i18n import language

language.use(language.choose([], get_user_environment()))

import io
import sys
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import click

from comun.clock import Clock
from comun.errors import SuiteError
from comun.i18n.language import _
from experimento.exits import Exit
from experimento.faults.active_fault import ActiveFault
from experimento.faults.catalogue import Fault
from experimento.faults.detect.detection import run_detection
from experimento.faults.detect.own_faults import watch_own_faults
from experimento.faults.export import PLANNED_KEYS
from experimento.faults.inject.locks import hold_lock
from experimento.faults.load import Load, NoLoad
from experimento.faults.plan import ExperimentOutcome, FaultPeriod, RepeatPlan
from experimento.faults.procedure import hold_fault
from experimento.faults.report.document import format_summary_line, list_requirement_lines
from experimento.faults.report.fault_run import judge_fault
from experimento.faults.report.verdict_text import list_figure_lines
from experimento.faults.target import Target, find_configured_target
from experimento.processes.waiting import READY, wait_until
from experimento.reports.judge_folder import judge_folder
from experimento.reports.run_report import print_report
from experimento.supervision import rollback
from experimento.supervision.fault_events import FaultInProgress

Configuration = Mapping[str, Any] | None  # None: the caller is not Chaos Toolkit


@dataclass
class _Experiment:
    """One experiment so far. Its load is a step in another thread."""

    load: Load | None = None
    fault: Fault | None = None
    period: FaultPeriod | None = None
    is_steady: bool = False  # the last result of the steady-state probe
    failure: str = ""  # the error of the first step that failed
    watching: threading.Lock = field(default_factory=threading.Lock)  # held while a system's own faults are read

    @property
    def has_begun(self) -> bool:
        return bool(self.load or self.fault or self.failure)

    def record(self, period: FaultPeriod) -> dict[str, int]:
        """Keep the times of the last injection and undo, and return them as a step's output."""
        self.period = period
        return {"injected": period.injected, "undone": period.undone}

    def require_load(self) -> Load:
        """Wait for the step that starts the load. Raises SuiteError if a step has failed."""
        wait_until(lambda: bool(self.load or self.failure), READY)
        if self.failure or self.load is None:
            raise SuiteError(self.failure or _("La carga no ha empezado."))
        return self.load


@dataclass
class _Session:
    """The experiment that this process runs, if any, with the faults and the locks that it holds."""

    experiment: _Experiment | None = None
    faults: dict[str, ActiveFault] = field(default_factory=dict)
    locks: dict[Path, ExitStack] = field(default_factory=dict)  # by the history folder of their system
    mutex: threading.RLock = field(default_factory=threading.RLock)

    @contextmanager
    def run_step(self, configuration: Configuration) -> Iterator[_Experiment]:
        """Yield the step's experiment, and record a failure, after which Chaos Toolkit goes on to the next step."""
        with self.mutex:
            if configuration is not None and self.experiment is None:
                isolate_environment()
                _replace_unprintable_characters()
                self.experiment = _Experiment()
            experiment = _Experiment() if configuration is None or self.experiment is None else self.experiment
        try:
            yield experiment
        except Exception as exc:
            experiment.failure = experiment.failure or str(exc) or type(exc).__name__
            if experiment.load:
                experiment.load.kill()
            raise
        finally:
            self.release_locks()

    def take_lock(self, target: Target) -> None:
        """Raises SuiteError if the suite is not running, or if another experiment has the lock."""
        with self.mutex:
            history = target.prepare_history()
            self.locks.setdefault(history, ExitStack()).enter_context(hold_lock(history))

    def release_locks(self) -> None:
        """Release the locks of the systems that have no active fault, unless an experiment goes on."""
        with self.mutex:
            in_use = {fault.target.history for fault in self.faults.values() if fault.is_active}
            for history in [] if self.experiment else self.locks.keys() - in_use:
                self.locks.pop(history).close()

    def prepare_fault(self, name: str, configuration: Configuration, *, is_repeated: bool = False) -> ActiveFault:
        """Take the lock, and return the fault that an earlier step of this experiment prepared, or else a new one."""
        target = _find_target(configuration)
        definition = _find_fault(target, name, configuration)
        self.take_lock(target)
        if configuration is None or name not in self.faults:
            is_watched = configuration is not None
            self.faults[name] = ActiveFault(target, definition, is_repeated=is_repeated, is_watched=is_watched)
        return self.faults[name]

    def forget_experiment(self) -> None:
        """Keep only an active fault, for the rollback to end it."""
        self.experiment = None
        for name in [name for name, fault in self.faults.items() if not fault.is_active]:
            self.faults.pop(name).close()
        self.release_locks()


_session = _Session()


def steady(configuration: Configuration = None, judge: bool = True, fault: str = "") -> bool:
    """Wait a few seconds for the steady state, and return whether it was reached.

    Before the method, this raises SuiteError instead of returning False, which Chaos Toolkit would report as
    "completed". With `judge`, for documents without a `verdict` probe, the verdict must also be "met".
    `fault` names one that will be injected once, and whose signs are watched from before its load.
    """
    with _session.run_step(configuration) as experiment:
        if judge and experiment.failure:
            verdict(configuration)
        target = _find_target(configuration)
        if configuration is not None and not experiment.has_begun:
            _session.take_lock(target)  # its requests would disturb another experiment
            target.require_steady_state()
            if fault:
                _session.prepare_fault(fault, configuration)
            return True
        experiment.is_steady = target.is_steady()
        # Chaos Toolkit skips the probes after a failed one, and the verdict is to be printed all the same.
        code = verdict(configuration) if judge or not experiment.is_steady else Exit.MET
        return experiment.is_steady and code == Exit.MET


def verdict(configuration: Configuration = None) -> int:
    """Print the fault's verdict and return its exit code; 0 until the method is over. Raises SuiteError."""
    with _session.run_step(configuration) as experiment:
        if experiment.failure:
            _session.forget_experiment()
            raise SuiteError(_("no se pudo hacer: {why}", why=experiment.failure))
        if not (experiment.fault and experiment.period and experiment.load) or experiment.load.is_running:
            return int(Exit.MET)
        _session.forget_experiment()
        outcome = ExperimentOutcome(experiment.period, experiment.is_steady)
        fault_run = judge_fault(_find_target(configuration), experiment.fault, experiment.load.folder, outcome)
    headline = f"{fault_run.fault.name}: {format_summary_line(fault_run)}"
    click.echo("\n  ".join([headline, *list_figure_lines(fault_run), *list_requirement_lines(fault_run)]))
    return int(fault_run.exit)


def load(
    *,
    threads: int | None = None,
    requests_each: int | None = None,
    pause: float | None = None,
    out: str = "",
    told: str = "",
    options: Sequence[str] = (),
    configuration: Configuration = None,
) -> int:
    """Run the `load` command with these options, print its report and return its exit code. Raises SuiteError.

    Some exported files give `threads`, `requests_each` and `pause` in place of `options`.
    """
    closed_model = {"--threads": threads, "--requests": requests_each, "--pause": pause}
    model_options = [word for name, value in closed_model.items() if value is not None for word in (name, str(value))]
    with _session.run_step(configuration) as experiment:
        target = _find_target(configuration)
        if configuration is not None:  # another run of the same document has the same `told`
            _session.take_lock(target)
        started = Load(target, Path(told).resolve())
        started.start([*model_options, *options], Path(out).resolve())
        experiment.load = started
        try:
            started.finish()
        except SuiteError:
            if not experiment.failure:
                raise
            return int(Exit.INTERRUPTED)  # the step that failed has killed it
        with experiment.watching:  # the last lines come after the last request
            summary = judge_folder(started.folder, ())
    print_report(summary)
    return summary["exit"]


def loading(seconds: float, told: str, configuration: Configuration = None) -> None:
    """Wait for the load's first record, then for `seconds` more. The file `told` holds the path of the load's run."""
    with _session.run_step(configuration) as experiment:
        _find_load(experiment, told, configuration).warm_up(seconds)


def open_run(requirements: Sequence[str], out: str, told: str, configuration: Configuration = None) -> None:
    """Take the place of `load` for a file without `[put]`: create the run, and write its path to the file `told`."""
    with _session.run_step(configuration) as experiment:
        experiment.load = NoLoad(_find_target(configuration), Path(told).resolve())
        experiment.load.open_run(requirements, Path(out).resolve())


def close_run(configuration: Configuration = None) -> None:
    """Judge the run that `open_run` created. Raises SuiteError."""
    with _session.run_step(configuration) as experiment:
        no_load = experiment.require_load()
        no_load.finish()
        judge_folder(no_load.folder, ())


def inject(fault: str, configuration: Configuration = None) -> dict[str, int]:
    """Inject a fault and return the time as "at", in microseconds since the epoch. Raises SuiteError."""
    with _session.run_step(configuration) as experiment:
        if experiment.failure:
            raise SuiteError(experiment.failure)
        active = _session.prepare_fault(fault, configuration)
        experiment.fault = active.definition
        return {"at": active.inject(experiment.load).start}


def end(fault: str, configuration: Configuration = None) -> dict[str, int | None]:
    """Undo a fault. This is idempotent, because Chaos Toolkit calls it again as the rollback.

    Returns microseconds since the epoch: "at" is the time of the undo, and "back" is that of `FaultPeriod`.
    """
    active = _session.faults.get(fault)
    if active is None or not active.is_active:
        _undo_leftovers(_find_target(configuration))
        return {"at": Clock().now(), "back": 0}
    with _session.run_step(configuration) as experiment:
        experiment.period = active.undo()
        return {"at": experiment.period.undone, "back": experiment.period.back}


def hold(fault: str, requests: int, configuration: Configuration = None) -> dict[str, int]:
    """Inject and undo a fault whose length, or number of injections, the run itself decides. Raises SuiteError.

    With `requests`, then stop the load once it has that many. Returns the same as `repeat`.
    """
    with _session.run_step(configuration) as experiment:
        running = experiment.require_load()
        active = _session.prepare_fault(fault, configuration)
        experiment.fault = active.definition
        return experiment.record(hold_fault(active, running, requests))


def repeat(
    fault: str, plan: Mapping[str, Any], seconds: float = 0.0, configuration: Configuration = None
) -> dict[str, int]:
    """Repeat a fault as in `plan`, the fields of `RepeatPlan`, and then stop the load, which lasts at least `seconds`.

    Returns the times of the last injection and undo in microseconds since the epoch. Raises SuiteError.
    """
    with _session.run_step(configuration) as experiment:
        running = experiment.require_load()
        active = _session.prepare_fault(fault, configuration, is_repeated=True)
        experiment.fault = active.definition
        return experiment.record(run_detection(active, RepeatPlan(**plan), running, seconds))


def watch(
    fault: str, plan: Mapping[str, Any] | None, seconds: float, told: str = "", configuration: Configuration = None
) -> dict[str, int]:
    """Read the faults that the system makes itself, for `seconds`. `told` is as in `loading`.

    Without a `plan` there is no monitor, and it reads until the load ends.
    Returns the start and end of that period, under the names that `repeat` uses. Raises SuiteError.
    """
    with _session.run_step(configuration) as experiment:
        target = _find_target(configuration)
        running = _find_load(experiment, told, configuration)
        experiment.fault = _find_fault(target, fault, configuration)
        with experiment.watching:
            repeat_plan = None if plan is None else RepeatPlan(**plan)
            return experiment.record(watch_own_faults(target, experiment.fault, repeat_plan, running, seconds))


def before_experiment_control(context: object, **_others: object) -> None:
    """Forget an earlier experiment of this process."""
    _session.forget_experiment()


def after_experiment_control(context: object, **_others: object) -> None:
    """Release the lock of an experiment that ended without a verdict."""
    _session.forget_experiment()


def after_method_control(context: object, state: object, **_others: object) -> None:
    """End the experiment as interrupted if a step failed, even if the hypothesis is skipped."""
    from chaoslib.exceptions import InterruptExecution  # noqa: PLC0415 - only `chaos run` calls this, and has it

    if _session.experiment and (failure := _session.experiment.failure):
        raise InterruptExecution(_("no se pudo hacer: {why}", why=failure))


def _find_target(configuration: Configuration) -> Target:
    values = configuration or {}
    return find_configured_target(values.get("experiment"), values.get("var_dir"))


def _find_fault(target: Target, name: str, configuration: Configuration) -> Fault:
    fault = target.find_fault(name)
    planned: dict[str, Any] = {key: float(value) for key, value in (configuration or {}).items() if key in PLANNED_KEYS}
    return replace(fault, **planned)


def _find_load(experiment: _Experiment, told: str, configuration: Configuration) -> Load:
    """Return the experiment's load or, for a direct call, the one that someone else has started."""
    return Load(_find_target(None), Path(told)) if configuration is None else experiment.require_load()


def _undo_leftovers(target: Target) -> None:
    """Undo what a dead process has left, unless another experiment has the lock."""
    if (target.history / rollback.FOLDER).is_dir():
        with suppress(FaultInProgress), hold_lock(target.history):
            pass


def _replace_unprintable_characters() -> None:
    """Windows writes redirected output in its code page, which lacks signs of the verdict such as ✓."""
    if isinstance(sys.stdout, io.TextIOWrapper) and sys.stdout.errors in ("strict", "surrogateescape"):
        sys.stdout.reconfigure(errors="replace")
