"""Describe an experiment as a document for `chaos run`: https://chaostoolkit.org/reference/api/experiment/."""

from dataclasses import asdict
from pathlib import Path
from typing import Any

from comun.i18n.language import _
from experimento.faults.plan import ExperimentPlan

PLANNED_KEYS = ("lasts", "recovers", "outlasts", "repeats_to_mask")  # the fields of `Fault` that a plan may change
_ACTIONS = "experimento.faults.actions"


def build_experiment(plan: ExperimentPlan, var_dir: Path, file: Path | None = None) -> dict[str, Any]:
    """Return the document. It names the system of the experiment `file`, or else the suite, so it runs anywhere."""
    fault = plan.fault
    watched = {"fault": fault.name} if fault.action == "command" and not plan.repeat else {}
    steady = _make_activity("probe", _("todos los procesos listos, y nada en curso"), "steady", judge=False, **watched)
    verdict = _make_activity("probe", _("el código de salida del veredicto es 0"), "verdict")
    undo = _make_activity("action", "undo", "end", fault=fault.name)
    target = {"var_dir": {"type": "env", "key": "VAR_DIR", "default": str(var_dir)}, "experiment": str(file or "")}
    planned = {key: getattr(fault, key) for key in PLANNED_KEYS}
    return {
        "title": fault.name,
        "description": fault.title,
        "configuration": target | planned,
        "controls": [{"name": "experimento", "provider": {"type": "python", "module": _ACTIONS}}],
        "runtime": {"rollbacks": {"strategy": "always"}},  # by default an interrupted experiment is not rolled back
        "steady-state-hypothesis": {
            "title": _("la suite está como debe"),
            "probes": [{**steady, "tolerance": True}, {**verdict, "tolerance": 0}],
        },
        "method": _list_steps(plan, undo),
        "rollbacks": [undo],
    }


def _list_steps(plan: ExperimentPlan, undo: dict[str, Any]) -> list[dict[str, Any]]:
    """Return the steps of `procedure.run_experiment` that lie between its two checks of the steady state."""
    fault = plan.fault
    paths = {"out": str(plan.folder), "told": str(plan.pointer)}
    requirements = list(plan.load.unloaded_requirements)
    if fault.is_own:
        repeat = plan.repeat and asdict(plan.repeat)
        arguments = {"fault": fault.name, "plan": repeat, "seconds": plan.load.seconds}
        steps = [_make_activity("action", "repeat", "watch", **arguments, told="" if requirements else paths["told"])]
    elif plan.repeat is None and (plan.load.least_requests or fault.action == "command" or fault.outlasts):
        steps = [_make_activity("action", "hold", "hold", fault=fault.name, requests=plan.load.least_requests)]
    elif plan.repeat is None:
        inject = _make_activity("action", "inject", "inject", fault=fault.name)
        steps = [{**inject, "pauses": {"after": fault.lasts}}, undo]
    else:
        arguments = {"fault": fault.name, "plan": asdict(plan.repeat), "seconds": plan.load.seconds}
        steps = [_make_activity("action", "repeat", "repeat", **arguments)]

    if requirements:
        opening = _make_activity("action", _("el inicio"), "open_run", requirements=requirements, **paths)
        return [opening, *steps, _make_activity("action", _("el informe"), "close_run")]
    load = _make_activity("action", _("la carga"), "load", options=plan.list_load_options(), **paths)
    wait = _make_activity("probe", _("la carga ha empezado"), "loading", seconds=plan.load.before, told=paths["told"])
    return [{**load, "background": True}, *([] if fault.is_own else [wait]), *steps]


def _make_activity(kind: str, name: str, function: str, **arguments: Any) -> dict[str, Any]:
    provider = {"type": "python", "module": _ACTIONS, "func": function, "arguments": arguments}
    return {"type": kind, "name": name, "provider": provider}
