"""Judging what a run's folder holds: what `load`, `report` and every probe of `capacity` end with."""

import json
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import numpy as np

from comun import files, formats
from comun.i18n.language import _
from comun.reasons import reason
from experimento.judgement.models import Summary
from experimento.judgement.requirements import DEFAULT, Kind, Requirement, parse
from experimento.judgement.summary import summarize
from experimento.reports import formats as report
from experimento.runs import records, run_folder
from experimento.runs.models import Plan
from experimento.runs.run_folder import Run
from experimento.stats.outage import Outage, requests_of


def usual() -> tuple[Requirement, ...]:
    """Return the requirements that hold when none are given."""
    return tuple(parse(text) for text in DEFAULT)


def requirements_of(run: Run) -> tuple[Requirement, ...]:
    """Return the requirements that a run was made with. Raises ConfigurationError.

    The default ones leave out `lost==0` for a system that has no evidence besides the client's view.
    """
    if texts := run.plan.get("requirements"):
        hops = (*run.hops, *run.plan.get("declared_hops", ()))
        return tuple(parse(text, hops, strict=False) for text in texts)
    return tuple(each for each in usual() if run.expects_reconciliation or each.kind is not Kind.COUNT)


def judge(folder: Path, requirements: Sequence[Requirement], outage: Outage | None = None) -> Summary:
    """Judge what the folder holds, and write the summary and the report into it.

    Without another outage the one that its `run.json` declares counts.
    Without other requirements the run's own count.
    Raises UnreadableRun, AccessDenied or ReportUnwritable.
    """
    run = run_folder.read(folder)
    records.check_allowed(run.records)
    _check_summary(folder / report.SUMMARY)
    if outage is not None:
        plan: Plan = {**run.plan, "outage": outage.text}
        if plan.get("rate"):  # at which requests come only on average, if the load had a shape
            plan["outage_requests"] = requests_of(outage, np.array([record.intended for record in run.counted]))
        run = replace(run, plan=plan)
    summary = summarize(run, requirements or requirements_of(run))
    page = report.render(summary, "html")
    try:
        records.write_document(folder / report.SUMMARY, summary)
        files.replace(folder / "report.html", page)
    except OSError as exc:
        told = _("{folder}: no se puede escribir en ella ({why})", folder=folder, why=reason(exc))
        raise report.ReportUnwritable(told) from exc
    return summary


def _check_summary(path: Path) -> None:
    """Raise UnreadableRun rather than overwrite a newer release's summary; a damaged one is simply renewed."""
    try:
        formats.check_version(path, json.loads(files.read_bytes(path))["version"], formats.SUMMARY_VERSION)
    except formats.NewerFormat as exc:
        raise records.UnreadableRun(str(exc)) from exc
    except (OSError, ValueError, LookupError, TypeError, RecursionError):
        return
