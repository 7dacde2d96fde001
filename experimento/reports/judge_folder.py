"""Judge a run folder and write its summary and report: the last step of `load`, `report` and `capacity` probes."""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import numpy as np

from comun import files, formats
from comun.i18n.language import _
from comun.inputs.text_reader import TooLarge
from comun.reasons import reason
from comun.text import clean
from experimento.exits import Exit
from experimento.garbage import pause_garbage_collection
from experimento.judgement.models import Summary
from experimento.judgement.summary import summarize
from experimento.judgement.wording import HEADLINES
from experimento.reports import formats as report
from experimento.reports.run_report import get_headline
from experimento.runs import records, run_folder
from experimento.runs.models import RunPlan
from experimento.runs.run_folder import Run
from experimento.stats.metrics import MetricKind
from experimento.stats.outage import DeclaredOutage, count_affected_requests
from experimento.stats.requirements import DEFAULT, Requirement, parse_requirement
from experimento.stats.verdict import Verdict

_LONGEST_REASON = 1_000  # characters


def get_default_requirements() -> tuple[Requirement, ...]:
    """Return the default requirements."""
    return tuple(parse_requirement(text) for text in DEFAULT)


def read_requirements(run: Run) -> tuple[Requirement, ...]:
    """Return the requirements that a run was made with. Raises ConfigurationError.

    The default ones leave out `lost==0` for a system that has no evidence besides the client's view.
    """
    if texts := run.plan.get("requirements"):
        hops = (*run.hops, *run.plan.get("declared_hops", ()))
        return tuple(parse_requirement(text, hops, run.plan.get("measures", {}), strict=False) for text in texts)
    return tuple(
        default
        for default in get_default_requirements()
        if run.expects_reconciliation or default.kind is not MetricKind.COUNT
    )


@pause_garbage_collection()
def judge_folder(folder: Path, requirements: Sequence[Requirement], outage: DeclaredOutage | None = None) -> Summary:
    """Judge the run in `folder`, and write `summary.json` and `report.html` there.

    The requirements and the outage default to those in `run.json`. Raises UnreadableRun, AccessDenied or
    ReportUnwritable.
    """
    run = run_folder.read_run(folder)
    records.check_allowed(run.records)
    _check_summary(folder / report.SUMMARY)
    run = declare_outage(run, outage)
    summary = summarize(run, requirements or read_requirements(run))
    write_report(folder, summary)
    return summary


def write_report(folder: Path, summary: Summary) -> None:
    """Write `summary.json` and `report.html`. Raises ReportUnwritable."""
    page = report.render(summary, "html")
    try:
        files.replace(folder / report.SUMMARY, report.render_json(summary))
        files.replace(folder / "report.html", page)
    except OSError as exc:
        message = _("{folder}: no se puede escribir en ella ({why})", folder=folder, why=reason(exc))
        raise report.ReportUnwritable(message) from exc


def declare_outage(run: Run, outage: DeclaredOutage | None) -> Run:
    """Return the run with this outage, if any, in place of the one that it declared."""
    if outage is None:
        return run
    plan: RunPlan = {**run.plan, "outage": outage.text}
    if plan.get("rate"):  # with a rate profile this is only the mean rate, so count the actual requests
        plan["outage_requests"] = count_affected_requests(outage, np.array([record.intended for record in run.counted]))
    return replace(run, plan=plan)


class StoredVerdict(NamedTuple):
    """What a run's `summary.json` said, before `judge_folder` replaces it."""

    exit: Exit
    by_requirement: dict[str, Verdict]


def read_stored_verdict(folder: Path) -> StoredVerdict | None:
    """Return the verdict in a run's folder; None if it is missing or damaged."""
    try:
        summary = files.read_json(folder / report.SUMMARY)
        by_requirement = {item["text"]: Verdict(item["verdict"]) for item in summary["requirements"]}
        return StoredVerdict(Exit(summary["exit"]), by_requirement)
    except OSError, ValueError, LookupError, TypeError, RecursionError:
        return None


def explain_changed_verdict(stored: StoredVerdict, summary: Summary, *, has_new_requirements: bool) -> list[str]:
    """Say that the same requests were judged otherwise than before, and why; nothing if only the question is new."""
    reasons = []
    for item in summary["requirements"]:
        new = Verdict(item["verdict"])
        old = stored.by_requirement.get(item["text"], new)
        if old is not new:
            change = _("antes, {old}; ahora, {new}", old=old.text, new=new.text)
            reasons.append(f"{item['text']}: {change} ({item['reason']})")
    has_other_exit = stored.exit != summary["exit"]
    if not reasons and (has_new_requirements or not has_other_exit):
        return []
    if stored.by_requirement.keys() != {item["text"] for item in summary["requirements"]}:
        reasons.append(_("el informe guardado tenía otros requisitos"))
    heading = _(
        "Aviso: el informe guardado cambia. Decía «{old}», y ahora dice «{new}»:",
        old=_(HEADLINES[stored.exit]),
        new=get_headline(summary),
    )
    reasons = reasons or summary["gaps"] or [summary.get("cause") or _("la contabilidad se ha revisado")]
    return [heading, *(f"  {clean(why, _LONGEST_REASON)}" for why in reasons)]


def _check_summary(path: Path) -> None:
    """Raise UnreadableRun rather than overwrite a newer or too large summary. A damaged one may be replaced."""
    try:
        formats.check_version(path, files.read_json(path)["version"], formats.SUMMARY_VERSION)
    except (formats.NewerFormat, TooLarge) as exc:
        raise records.UnreadableRun(str(exc)) from exc
    except OSError, ValueError, LookupError, TypeError, RecursionError:
        return
