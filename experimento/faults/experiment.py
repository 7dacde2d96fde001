"""Build a fault's Chaos Toolkit experiment, and read its journal.

The experiment checks the steady state, starts the load, injects and undoes the fault, and checks the steady state
again. `chaos run` accepts the same document. Format: https://chaostoolkit.org/reference/api/experiment/.
"""

import re
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any

from comun.i18n.language import _
from experimento.faults.catalogue import Fault
from experimento.limits import LEAST_REPETITIONS, SUITE_PAUSE
from experimento.runs.models import FileEntry

ACTIONS = "experimento.faults.actions"
_CLASS = re.compile(r"^[\w.]+: (?:\w+\.[\w.]*[A-Z]\w*: )?")  # the classes that precede the message in a traceback
# The activities that return timestamps.
INJECT = "inject"
END = "undo"
REPEAT = "repeat"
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
    hold: float = 0.0  # the least time for which each fault stays active; `build_experiment` takes it from the fault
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
    recovers: float | None = None  # seconds of `--recovers`, which replace each fault's own limit
    monitor_entries: tuple[FileEntry, ...] = ()  # the `[monitor]` of a file for the suite, whose `load` gets no file
    hypothesis: Mapping[str, str] = field(default_factory=dict)  # that file's field of `run.json`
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


def build_experiment(
    fault: Fault, load: FaultLoad, out: str, *, file: Path | None = None, var_dir: Path | None = None
) -> dict[str, Any]:
    """Return the experiment document. The load writes its run below the folder `out`.

    With `var_dir`, the document names its target (the system of the experiment `file`, or else the suite) and can be
    run from any folder. Without it, the variables VAR_DIR and EXPERIMENT name the target.
    """
    pointer = f"{out}/folder"
    watched = {"fault": fault.name} if fault.is_unchecked and not load.repeat else {}
    steady = _make_activity("probe", _("todos los procesos listos, y nada en curso"), "steady", judge=False, **watched)
    verdict = _make_activity("probe", _("el código de salida del veredicto es 0"), "verdict")
    inject = _make_activity("action", INJECT, "inject", fault=fault.name)
    undo = _make_activity("action", END, "end", fault=fault.name)
    options = list(load.options or ("--threads", str(load.threads), "--requests", str(load.requests),
                                    "--pause", f"{load.pause:f}"))  # fmt: skip
    if fault.excuse:
        options += ["--maintenance", "{:.1f}s-{:.1f}s".format(*compute_excused_window(fault, load))]
    if hours := fault.arguments.get("hours"):
        options += ["--clock-step", f"{abs(hours)}h"]
    steps = [{**inject, "pauses": {"after": fault.lasts}}, undo]
    if load.repeat:
        options.append("--until-stopped")
        plan = asdict(replace(load.repeat, hold=fault.lasts))
        steps = [_make_activity("action", REPEAT, "repeat", fault=fault.name, plan=plan, seconds=load.seconds)]
    opening = [
        {**_make_activity("action", _("la carga"), "load", options=options, out=out, told=pointer), "background": True},
        _make_activity("probe", _("la carga ha empezado"), "loading", seconds=load.before, told=pointer),
    ]
    if load.repeat and fault.is_own:  # it reads the logs while it waits for the load
        told = "" if load.unloaded_requirements else pointer
        steps = [
            _make_activity("action", REPEAT, "watch", fault=fault.name, plan=plan, seconds=load.seconds, told=told)
        ]
        del opening[1]
    if texts := list(load.unloaded_requirements):
        opening = [_make_activity("action", _("el inicio"), "open_run", requirements=texts, out=out, told=pointer)]
        steps.append(_make_activity("action", _("el informe"), "close_run"))
    target = {"var_dir": {"type": "env", "key": "VAR_DIR", "default": str(var_dir)}, "experiment": str(file or "")}
    limit = {"recovers": load.recovers} if load.recovers else {}
    return {
        "title": fault.name,
        "description": fault.title,
        "configuration": limit if var_dir is None else {**target, **limit},
        "controls": [{"name": "experimento", "provider": {"type": "python", "module": ACTIONS}}],
        "runtime": {"rollbacks": {"strategy": "always"}},  # by default an interrupted experiment is not rolled back
        "steady-state-hypothesis": {
            "title": _("la suite está como debe"),
            "probes": [{**steady, "tolerance": True}, {**verdict, "tolerance": 0}],
        },
        "method": [*opening, *steps],
        "rollbacks": [undo],
    }


def read_fault_times(journal: Mapping[str, Any]) -> tuple[int, int]:
    """Return the injection and undo times in microseconds. Raises LookupError or TypeError if either is missing."""
    outputs = _get_outputs(journal)
    if REPEAT in outputs:  # those of the last repetition
        return int(outputs[REPEAT]["injected"]), int(outputs[REPEAT]["undone"])
    return int(outputs[INJECT]["at"]), int(outputs[END]["at"])


def read_restart_time(journal: Mapping[str, Any]) -> int | None:
    """Return when the killed or restarted process ran again (microseconds); None: never; 0: no such process."""
    back: int | None = _get_outputs(journal).get(END, {}).get("back", 0)
    return back


def list_errors(journal: Mapping[str, Any]) -> list[str]:
    """Return the errors of an experiment; empty if every step succeeded.

    Chaos Toolkit's own status is not enough. It reports "completed" when the initial steady-state check fails and the
    method never runs, and it continues after a failed action.
    """
    runs = journal.get("run") or []
    errors: dict[str, str] = {}  # a step after a failed one repeats its error
    for run in runs:
        if run.get("status") != "succeeded":
            errors.setdefault(_extract_error_message(run.get("exception")), run["activity"]["name"])
    # The steps of the load are named by a phrase, and their errors already say that they are about the load.
    messages = [
        f"{name}: {error}" if name in (INJECT, END, REPEAT) else error or name for error, name in errors.items()
    ]
    if not runs:
        before = (journal.get("steady_states") or {}).get("before") or {}
        messages += [
            _extract_error_message(probe.get("exception"))
            or _("antes de empezar no se cumplía: {what}", what=probe["activity"]["name"])
            for probe in before.get("probes") or []
        ] or [str(journal.get("status"))]
    return messages


def is_steady_after(journal: Mapping[str, Any]) -> bool:
    after = (journal.get("steady_states") or {}).get("after") or {}
    probes = after.get("probes")  # the first is the steady state, the second the verdict
    return bool(probes[0].get("tolerance_met") if probes else after.get("steady_state_met"))


def _get_outputs(journal: Mapping[str, Any]) -> dict[str, Any]:
    return {run["activity"]["name"]: run["output"] for run in journal["run"] if run["status"] == "succeeded"}


def _make_activity(kind: str, name: str, function: str, **arguments: Any) -> dict[str, Any]:
    provider = {"type": "python", "module": ACTIONS, "func": function, "arguments": arguments}
    return {"type": kind, "name": name, "provider": provider}


def _extract_error_message(trace: Any) -> str:
    lines = [line.strip() for line in (trace if isinstance(trace, list) else str(trace or "").splitlines())]
    last = next((line for line in reversed(lines) if line), "")
    return _CLASS.sub("", last)
