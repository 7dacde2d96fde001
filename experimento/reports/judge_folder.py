"""Judge a run folder and write its summary and report: the last step of `load`, `report` and `capacity` probes."""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import numpy as np

from comun import files, formats
from comun.i18n.language import _
from comun.inputs.text_reader import TooLarge
from comun.reasons import reason
from experimento.judgement.models import Summary
from experimento.judgement.summary import summarize
from experimento.reports import formats as report
from experimento.runs import records, run_folder
from experimento.runs.models import FaultTimes, RunPlan
from experimento.runs.run_folder import Run
from experimento.stats.outage import DeclaredOutage, count_affected_requests
from experimento.stats.requirements import DEFAULT, MetricKind, Requirement, parse_requirement


def get_default_requirements() -> tuple[Requirement, ...]:
    """Return the default requirements."""
    return tuple(parse_requirement(text) for text in DEFAULT)


def read_requirements(run: Run) -> tuple[Requirement, ...]:
    """Return the requirements that a run was made with. Raises ConfigurationError.

    The default ones leave out `lost==0` for a system that has no evidence besides the client's view.
    """
    if texts := run.plan.get("requirements"):
        hops = (*run.hops, *run.plan.get("declared_hops", ()))
        return tuple(parse_requirement(text, hops, strict=False) for text in texts)
    return tuple(
        default
        for default in get_default_requirements()
        if run.expects_reconciliation or default.kind is not MetricKind.COUNT
    )


def judge_folder(folder: Path, requirements: Sequence[Requirement], outage: DeclaredOutage | None = None) -> Summary:
    """Judge the run in `folder`, and write `summary.json` and `report.html` there.

    The requirements and the outage default to those in `run.json`. Raises UnreadableRun, AccessDenied or
    ReportUnwritable.
    """
    run = run_folder.read_run(folder)
    records.check_allowed(run.records)
    _check_summary(folder / report.SUMMARY)
    if outage is not None:
        plan: RunPlan = {**run.plan, "outage": outage.text}
        if plan.get("rate"):  # with a rate profile this is only the mean rate, so count the actual requests
            plan["outage_requests"] = count_affected_requests(
                outage, np.array([record.intended for record in run.counted])
            )
        run = replace(run, plan=plan)
    summary = summarize(run, requirements or read_requirements(run))
    page = report.render(summary, "html")
    try:
        files.replace(folder / report.SUMMARY, report.render_json(summary))
        files.replace(folder / "report.html", page)
    except OSError as exc:
        message = _("{folder}: no se puede escribir en ella ({why})", folder=folder, why=reason(exc))
        raise report.ReportUnwritable(message) from exc
    return summary


def store_fault_times(folder: Path, run: Run, times: FaultTimes | None) -> None:
    """Judge a run with `count_by` again, with the times of its single fault, and keep them for later reports.

    The load does not know when a killed process was back, so its own "during" may end too early.
    """
    if times is None or run.observations is not None or "count_by" not in run.plan:
        return
    records.write_document(folder / records.FAULT_TIMES, times)
    judge_folder(folder, ())


def _check_summary(path: Path) -> None:
    """Raise UnreadableRun rather than overwrite a newer or too large summary. A damaged one may be replaced."""
    try:
        formats.check_version(path, files.read_json(path)["version"], formats.SUMMARY_VERSION)
    except (formats.NewerFormat, TooLarge) as exc:
        raise records.UnreadableRun(str(exc)) from exc
    except (OSError, ValueError, LookupError, TypeError, RecursionError):
        return
