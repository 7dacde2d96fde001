"""The probes, actions and controls that a fault's Chaos Toolkit document names.

`faults run` and a plain `chaos run` call the same functions. Chaos Toolkit passes the document's `configuration`.

An experiment takes its system's lock in its first step, and keeps it until its verdict. A direct call keeps it from
`inject` to `end`. While another process has the lock, `end` does nothing and the other steps raise FaultInProgress.
"""

# ruff: noqa: E402 - under `chaos run` this is the entry point: it chooses the language before the other imports

from comun.config.settings import get_user_environment, isolate_environment
from comun.i18n import language
from experimento.faults.report.verdict_text import list_figure_lines

language.use(language.choose([], get_user_environment()))

import io
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import click
from chaoslib.exceptions import InterruptExecution

from comun import files
from comun.clock import Clock
from comun.config.durations import spoken
from comun.errors import SuiteError
from comun.i18n.language import _
from comun.messages import Role
from experimento.exits import Exit
from experimento.faults import unloaded_run
from experimento.faults.catalogue import Fault
from experimento.faults.detect import detection, own_faults
from experimento.faults.detect.sign_watch import SignWatch
from experimento.faults.experiment import RepeatPlan
from experimento.faults.inject.early_end import EndWatch, make_end_check
from experimento.faults.inject.guard import Guard
from experimento.faults.inject.injections import INJECTIONS, QUIET, has_records, release_clients, start_load
from experimento.faults.inject.locks import StepLocks
from experimento.faults.inject.support import require_supported
from experimento.faults.report import document as table
from experimento.faults.runner import measure_fault
from experimento.faults.steady_state import is_system_steady, wait_for_steady_suite
from experimento.faults.target import FaultScope, get_running_suite
from experimento.faults.trial import ExperimentState
from experimento.processes.waiting import wait_until
from experimento.runs import run_folder
from experimento.runs.events import EventKind
from experimento.runs.records import RECORDS
from experimento.supervision import fault_events, fault_history, rollback
from experimento.workload.reachability import check_reachable

Configuration = Mapping[str, Any] | None  # None: the caller is not Chaos Toolkit

_VERDICT_EXITS = (Exit.MET, Exit.NOT_MET, Exit.INCONCLUSIVE, Exit.BROKEN)  # exit codes of a load that ran
_LOAD_SETUP_TIMEOUT = 120.0  # seconds for the load to import its libraries and create its run
_LOAD_START_TIMEOUT = 90.0  # further seconds for its first record, of which its witnesses may take 60
_RESTART_TIMEOUT = 60.0  # seconds for a killed process to run again between two repetitions
_active: dict[str, Path] = {}  # the history folder of each fault that is injected and not yet undone
_guards: dict[str, Guard] = {}  # of the active faults that act on a process
_locks = StepLocks()
_states: list[ExperimentState] = []  # the current one, if any


def steady(configuration: Configuration = None, judge: bool = True, fault: str = "") -> bool:
    """Wait up to QUIET seconds for the steady state, and return whether it was reached.

    For the suite: every process is ready, a check is answered and nothing is in flight. For another system: every
    process in its experiment file is running and a request is accepted. A system that makes its own faults gets no
    request, and only has to accept a connection before the method.

    Before the method, this raises SuiteError instead of returning False, which Chaos Toolkit would report as
    "completed". With `judge`, for documents without a `verdict` probe, the verdict must also be "met".
    `fault` names one that will be injected once, and whose signs are watched from before its load.
    """
    state = _get_state(configuration)
    if judge and state.failure:
        verdict(configuration)
    scope = FaultScope.of(configuration)
    if configuration is not None and not state.has_begun:  # its requests would disturb another experiment
        _take_lock(scope)
        if scope.system and scope.system.tables.own_faults:
            check_reachable(scope.system, scope.system.timeout)
    if scope.system:
        state.steady = wait_until(partial(is_system_steady, scope.system), QUIET)
    else:
        state.steady = wait_for_steady_suite(scope.settings, QUIET)
    if configuration is not None and not state.steady and not state.has_begun:
        if scope.system:
            raise SuiteError(
                _("El sistema no estaba listo antes de empezar: falta un proceso, o no acepta peticiones.")
            )
        raise SuiteError(_("La suite no estaba lista antes de empezar: falta un proceso, o hay consultas en curso."))
    if fault and not state.has_begun:
        _watch_signs(state, scope, fault, reads_monitor=True)
    if not judge and not state.steady and state.is_over:
        verdict(configuration)  # Chaos Toolkit skips the probes after a failed one, and the verdict is to be printed
    return (not judge or verdict(configuration) == Exit.MET) and state.steady


def verdict(configuration: Configuration = None) -> int:
    """Print the fault's verdict and return its exit code; 0 until the method is over.

    Raises SuiteError if a step failed.
    """
    state = _get_state(configuration)
    if not state.is_over:
        return int(Exit.MET)
    _forget_experiment()
    if state.failure or state.pointer is None:
        raise SuiteError(_("no se pudo hacer: {why}", why=state.failure))
    scope = FaultScope.of(configuration)
    run = run_folder.read_run(files.read_path(state.pointer))
    fault_run = measure_fault(
        scope.fault(state.fault), run, scope, (state.injected, state.undone), back=state.back, steady=state.steady
    )
    click.echo(
        "\n  ".join(
            [
                f"{state.fault}: {table.format_summary_line(fault_run)}",
                *list_figure_lines(fault_run),
                *table.list_requirement_lines(fault_run),
            ]
        )
    )
    return int(fault_run.exit)


def loading(seconds: float, told: str, configuration: Configuration = None) -> None:
    """Wait for the load's first record, then for `seconds` more. The file `told` holds the path of the load's run."""
    state = _get_state(configuration)
    pointer = Path(told)

    def has_run() -> bool:
        is_current = configuration is None or state.load is not None  # until then, `told` may be of an earlier run
        return is_current and pointer.exists()

    def has_started() -> bool:
        if not has_run():
            return False
        folder = files.read_path(pointer)
        if system and system.tables.own_faults:  # the first requests may stall until their timeout
            return (folder / RECORDS).exists()
        return has_records(folder)

    with state.step():
        system = FaultScope.of(configuration).system
        if configuration is not None:  # a direct call would not learn that the load has failed
            wait_until(lambda: bool(state.failure) or has_run(), _LOAD_SETUP_TIMEOUT)
        if not wait_until(lambda: bool(state.failure) or has_started(), _LOAD_START_TIMEOUT) or state.failure:
            silence = _("La carga no completó ninguna petición en {time}.", time=spoken(_LOAD_START_TIMEOUT))
            raise SuiteError(state.failure or silence)
    time.sleep(seconds)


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
    """Run the `load` command with these options, wait for it and return its exit code. Raises SuiteError.

    Some exported files give `threads`, `requests_each` and `pause` in place of `options`.
    """
    state = _get_state(configuration)
    with state.step():
        scope = FaultScope.of(configuration)
        if configuration is not None:  # another run of the same document has the same `told`
            _take_lock(scope)
        state.pointer = Path(told).resolve()
        closed_model_options = {"--threads": threads, "--requests": requests_each, "--pause": pause}
        arguments = [
            word for name, value in closed_model_options.items() if value is not None for word in (name, str(value))
        ]
        arguments += [
            *options,
            "--runs",
            str(Path(out).resolve()),
            "--folder-in",
            str(state.pointer),
            "--name",
            "faults",
        ]
        arguments.append("--with-fault")
        if scope.system is None:
            arguments += ["--url", f"{get_running_suite(scope.settings).url}/status"]
        state.pointer.unlink(missing_ok=True)
        with start_load(arguments, scope.environment) as state.load:
            code = state.load.wait()
        if state.failure:
            return int(Exit.INTERRUPTED)  # the step that failed has killed it
        if code not in _VERDICT_EXITS:
            raise SuiteError(_("La carga ha terminado con el código {code}.", code=code))
        return code


def open_run(requirements: Sequence[str], out: str, told: str, configuration: Configuration = None) -> None:
    """Take the place of `load` for a file without `[put]`: create the run, and write its path to the file `told`."""
    state = _get_state(configuration)
    with state.step():
        scope = FaultScope.of(configuration)
        folder = unloaded_run.open_run(scope.require_system(), scope.settings, Path(out).resolve(), requirements)
        state.pointer = Path(told).resolve()
        state.is_unloaded = True
        files.replace(state.pointer, str(folder), errors="surrogateescape")


def close_run(configuration: Configuration = None) -> None:
    """Judge the run that `open_run` created. Raises SuiteError."""
    state = _get_state(configuration)
    with state.step():
        scope = FaultScope.of(configuration)
        unloaded_run.close_run(scope.require_system(), scope.settings, _find_run(state))


def watch(
    fault: str, plan: Mapping[str, Any], seconds: float, told: str = "", configuration: Configuration = None
) -> dict[str, int]:
    """Read the faults that the system makes itself, for `seconds`. With `told`, as in `loading`, a load is starting.

    Returns the start and end of that period, under the names that `repeat` uses. Raises SuiteError.
    """
    state = _get_state(configuration)

    def wait_for_run() -> Path:
        if told:
            loading(0, told, configuration)
        return _find_run(state)

    with state.step():
        scope = FaultScope.of(configuration)
        state.fault = fault
        state.injected, state.undone = own_faults.watch_own_faults(
            scope, scope.fault(fault), RepeatPlan(**plan), wait_for_run, seconds
        )
    return {"injected": state.injected, "undone": state.undone}


def _find_run(state: ExperimentState) -> Path:
    """Return the folder of the experiment's run. Raises SuiteError if a step has failed."""
    if state.failure or state.pointer is None:
        raise SuiteError(state.failure or _("La carga no ha empezado."))
    return files.read_path(state.pointer)


def inject(fault: str, configuration: Configuration = None) -> dict[str, int]:
    """Inject a fault and return the time as "at", in microseconds since the epoch. Raises SuiteError."""
    state = _get_state(configuration)
    with state.step(), _releasing_locks():
        if state.failure:
            raise SuiteError(state.failure)
        scope = FaultScope.of(configuration)
        state.fault = fault
        _watch_signs(state, scope, fault, reads_monitor=True)
        state.injected, _done = _inject(scope, fault, Clock().now)
        state.record_injection()
    return {"at": state.injected}


def repeat(
    fault: str, plan: Mapping[str, Any], seconds: float = 0.0, configuration: Configuration = None
) -> dict[str, int]:
    """Repeat a fault as in `plan`, the fields of `RepeatPlan`, and then stop the load, which lasts at least `seconds`.

    Returns the times of the last injection and undo in microseconds since the epoch. Raises SuiteError.
    """
    state = _get_state(configuration)
    with state.step():
        folder = _find_run(state)
        scope = FaultScope.of(configuration)
        state.fault = fault
        definition = scope.fault(fault)
        end_watch = EndWatch()
        _watch_signs(state, scope, fault, reads_monitor=False)

        def hold(now: Callable[[], int]) -> tuple[int, int]:
            is_over = make_end_check(scope, definition)
            started, ended = _inject(scope, fault, now, is_held=True)
            end_watch.start(is_over, now, ended)
            return started, ended

        def undo(now: Callable[[], int]) -> tuple[int, int]:
            end_watch.stop()
            if definition.ends_process and end_watch.is_still_over():  # its `start` would add a second instance
                rollback.forget(scope.history, fault)
            times = _undo(scope, fault, now)
            if definition.ends_process:
                name = definition.arguments["process"]
                if not wait_until(partial(scope.target(fault).is_running, name), _RESTART_TIMEOUT):
                    raise SuiteError(
                        _("«{name}» no vuelve a arrancar, así que el fallo no se puede repetir.", name=name)
                    )
            return times

        actions = detection.FaultActions(
            hold, undo, lambda: state.is_loading or state.is_unloaded, end_watch.get_span, state.get_delay
        )
        state.injected, state.undone = detection.run_detection(
            scope, definition, RepeatPlan(**plan), actions, folder, seconds=seconds
        )
    return {"injected": state.injected, "undone": state.undone}


def end(fault: str, configuration: Configuration = None) -> dict[str, int | None]:
    """Undo a fault. This is idempotent, because Chaos Toolkit calls it again as the rollback.

    Returns microseconds since the epoch: "at" is the time of the undo, and "back" is `ExperimentState.back`.
    """
    state = _get_state(configuration if fault in _active else None)
    with state.step(), _releasing_locks():
        scope = FaultScope.of(configuration)
        was_active = fault in _active
        if not was_active and not _may_undo_leftovers(scope):
            return {"at": Clock().now(), "back": state.back}
        if was_active and not state.failure:  # a fault that began late is kept for as long as was planned
            time.sleep(min(QUIET, state.get_delay() / 1e6))
        state.record_undo()
        _started, at = _undo(scope, fault, Clock().now)
        if was_active:
            state.back = _wait_for_process(scope, scope.fault(fault), state)
            state.undone = at
    return {"at": at, "back": state.back}


def before_experiment_control(context: object, **_others: object) -> None:
    """Forget an earlier experiment of this process."""
    _forget_experiment()


def after_experiment_control(context: object, **_others: object) -> None:
    """Release the lock of an experiment that ended without a verdict."""
    _forget_experiment()


def after_method_control(context: object, state: object, **_others: object) -> None:
    """End the experiment as interrupted if a step failed, even if the hypothesis is skipped."""
    for experiment in _states:
        if experiment.failure:
            raise InterruptExecution(_("no se pudo hacer: {why}", why=experiment.failure))


def _take_lock(scope: FaultScope) -> None:
    """Raises SuiteError if the suite is not running, or if another experiment has the lock."""
    if scope.system:
        fault_history.create(scope.settings.var_dir, scope.system.file)
    else:
        get_running_suite(scope.settings)
    _locks.take(scope.history)


def _may_undo_leftovers(scope: FaultScope) -> bool:
    """Take the lock to replay undo records. Return False if there can be none, or if another experiment has it."""
    if not (scope.history / rollback.FOLDER).is_dir():
        return False
    try:
        _locks.take(scope.history)
    except fault_events.FaultInProgress:
        return False
    return True


@contextmanager
def _releasing_locks() -> Iterator[None]:
    """On leaving, release the locks of the systems that have no active fault, unless an experiment goes on."""
    try:
        yield
    finally:
        if not _states:
            _locks.release(keep=_active.values())


def _watch_signs(state: ExperimentState, scope: FaultScope, name: str, *, reads_monitor: bool) -> None:
    """Start to look for the signs of a fault that needs them, unless that is under way. A direct call has no run."""
    is_experiment = bool(_states) and state is _states[0]
    if state.sign_watch or not is_experiment or scope.system is None:
        return
    if not (fault := scope.fault(name)).is_unchecked:
        return
    now = Clock().now
    monitor = None
    if reads_monitor:
        with suppress(SuiteError):  # the file may have none, and no requirement is about it
            monitor = detection.open_source(detection.resolve_monitor(scope, fault), scope, now)
    state.sign_watch = SignWatch(scope.system, now, monitor)


def _get_sign_watch() -> SignWatch | None:
    return _states[0].sign_watch if _states else None


def _forget_experiment() -> None:
    if sign_watch := _get_sign_watch():
        sign_watch.close()
    _states.clear()
    _locks.release(keep=_active.values())


def _inject(scope: FaultScope, fault: str, now: Callable[[], int], *, is_held: bool = False) -> tuple[int, int]:
    """Inject a fault, and return when the injection started and ended.

    If it `is_held`, the suite's supervisor does not repair its process before the undo. The API is never held: it
    serves the monitor's reports, so none could come.
    """
    definition = scope.fault(fault)
    require_supported(definition)
    _take_lock(scope)
    target = scope.target(fault)
    pointer = _states[0].pointer if _states else None
    if pointer and pointer.exists():  # written before the load's first request
        target.load_began = pointer.stat().st_mtime_ns // 1_000
    if confirmation := scope.find_confirmation(fault):
        confirmation.require_working()
    if sign_watch := _get_sign_watch():
        sign_watch.before_injection(files.read_path(pointer) if pointer and pointer.exists() else None)
    if is_held and scope.system is None and definition.process != Role.API.id:
        target.held_process = definition.process
    # The fault of a direct call may outlive its caller, for another process to end it.
    if _states and definition.process and fault not in _guards:
        _guards[fault] = Guard(scope.history)
    _active[fault] = scope.history
    fault_events.record_fault_event(
        "" if scope.system else target.broker_url, target.history, fault, EventKind.INJECTED
    )
    start = now()
    INJECTIONS[definition.action](target, **definition.arguments)
    end = now()  # the time of the confirmation is not part of the injection
    target.wait_for_supervisor()
    if confirmation:
        end += confirmation.require_broken()
    if sign_watch:
        sign_watch.after_injection()
    return start, end


def _undo(scope: FaultScope, fault: str, now: Callable[[], int]) -> tuple[int, int]:
    """Undo a fault if it is active, and return when that started and ended."""
    was_active = fault in _active
    _active.pop(fault, None)
    target = scope.target(fault) if was_active and scope.fault(fault).action == "command" else None
    if was_active and scope.fault(fault).action == "kill" and rollback.will_start(scope.history, fault):
        fault_events.record_start(scope.history, scope.fault(fault).process, fault)
    if sign_watch := _get_sign_watch() if was_active else None:
        sign_watch.before_undo()
    start = now()
    if target is not None:  # its undo record would neither wait for the command nor check it
        target.run_command(fault, undo=True)
    rollback.replay(scope.history, fault, experiments=False)
    release_clients()
    end = now()
    if guard := _guards.pop(fault, None):
        guard.dismiss()
    if was_active:
        fault_events.record_fault_event(
            "" if scope.system else get_running_suite(scope.settings).store, scope.history, fault, EventKind.UNDONE
        )
        if confirmation := scope.find_confirmation(fault):
            confirmation.require_repaired()
    if sign_watch:
        sign_watch.after_undo()
    return start, end


def _get_state(configuration: Configuration) -> ExperimentState:
    """Return the current experiment's state; a direct call has none to share."""
    if configuration is None:
        return ExperimentState()
    if not _states:
        isolate_environment()
        _replace_unprintable_characters()
        _states.append(ExperimentState())
    return _states[0]


def _replace_unprintable_characters() -> None:
    """Windows writes redirected output in its code page, which lacks signs of the verdict such as ✓."""
    if isinstance(sys.stdout, io.TextIOWrapper) and sys.stdout.errors in ("strict", "surrogateescape"):
        sys.stdout.reconfigure(errors="replace")


def _wait_for_process(scope: FaultScope, fault: Fault, state: ExperimentState) -> int | None:
    """Wait for a killed or restarted process while the load runs, and at least for the fault's recovery time."""
    if not fault.ends_process or state.load is None or state.failure:
        return 0
    target = scope.target(fault.name)
    limit = time.monotonic() + fault.recovers
    while not target.is_running(fault.arguments["process"]):
        if not state.is_loading and time.monotonic() > limit:
            return None
        time.sleep(0.05)
    return Clock().now()
