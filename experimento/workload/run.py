"""Orchestrate a run: generate the load, gather evidence, judge it and write the report."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from datetime import datetime
from pathlib import Path
from typing import Any

import click
import numpy as np
from rich.console import Console

from comun import files
from comun.clock import Clock
from comun.config.settings import Settings
from comun.errors import ConfigurationError, StoreUnavailable
from comun.i18n.figures import count, percent
from comun.i18n.language import N_, _, joined
from experimento.exits import Exit
from experimento.journal.rotation import pin_segments
from experimento.judgement.models import Summary
from experimento.judgement.requirements import Kind, Requirement
from experimento.judgement.wording import number
from experimento.output.terminal import painter
from experimento.progress import make_console
from experimento.reports.judge_folder import judge, usual
from experimento.reports.text import render_text
from experimento.runs import detection, events, incidents, records
from experimento.runs.records import Outcome
from experimento.runs.run_folder import RECONCILIATION
from experimento.runs.trails import LedgerUnreadable
from experimento.stats.outage import Outage, requests_of
from experimento.stats.sequential import in_order, outage_of
from experimento.stats.verdict import requests_needed
from experimento.system.evidence import Evidence, make_evidence
from experimento.system.monitor_api import MonitorApi
from experimento.system.reading import System
from experimento.system.suite import Elsewhere, Ledger
from experimento.workload.arrivals import Window
from experimento.workload.execution import Attack, Show, attack, warnings
from experimento.workload.load import Closed, Generator, Open
from experimento.workload.reachability import check_reachable

SHUT = N_("la carga se detuvo antes de tiempo porque al principio todas las respuestas fueron 401 o 403")


@dataclass(frozen=True, slots=True)
class Order:
    """The specification of a run: its system, load model and requirements."""

    system: System
    model: Closed | Open
    timeout: float  # seconds
    settle: float | None = None  # maximum seconds to wait for in-flight requests; None: `patience()`
    requirements: tuple[Requirement, ...] = ()  # empty: the default ones that can be judged
    outage: Outage | None = None  # the longest outage that the verdict must allow for
    until_decided: float | None = None  # target for the sequential test; None: send every request
    maintenance: tuple[Window, ...] = ()  # requests in these windows are excluded
    clock_step: float | None = None  # seconds by which a fault steps the system's clock during the run
    until_stopped: bool = False  # the load ends when its folder has a stop file; the model only sets an upper bound


@dataclass(frozen=True, slots=True)
class Done:
    """A finished run."""

    folder: Path
    attack: Attack
    summary: Summary

    @property
    def exit(self) -> Exit:
        """The exit code: INTERRUPTED for an interrupted run, regardless of its partial verdict."""
        return Exit.INTERRUPTED if self.summary["run"]["interrupted"] else Exit(self.summary["exit"])


class Run:
    """A run that is ready to execute."""

    def __init__(self, order: Order, settings: Settings, console: Console) -> None:
        """Check the connection without sending requests. Raises ConfigurationError or Unreachable."""
        self._order = order
        self._settings = settings
        self._console = console
        self._generator = Generator(order.system, order.model, timeout=order.timeout)
        check_reachable(order.system, order.timeout)

    def carry_out(self, folder: Path, show: Show | None = None) -> Done:
        """Generate the load, reconcile and judge. Results go to `folder` as they appear, so they survive a crash."""
        with pin_segments(self._order.system.journals, for_run=True):
            return self._carry_out(folder, show)

    def _carry_out(self, folder: Path, show: Show | None) -> Done:
        order = self._order
        evidence = make_evidence(order.system, self._settings)
        # This provisional plan remains if the process is killed or Ctrl-C is pressed twice. It describes the run and
        # marks its last requests as missing.
        provisional = {**_initial_plan(order), **evidence.told(), "interrupted": True, "abandoned": True}
        records.write_document(folder / records.PLAN, provisional)
        test = None if order.until_decided is None else in_order(order.until_decided, _load(order))
        stop_file = folder / detection.STOP if order.until_stopped else None
        done = attack(
            self._generator, order.model, folder, self._console, test=test, maintenance=order.maintenance, show=show,
            stop_file=stop_file,
        )  # fmt: skip
        plan, wanted = _plan(order, done), order.requirements
        if stop_file is not None:
            stop_file.unlink(missing_ok=True)
            plan |= _actual_length(order.model, done)
        longest = patience(self._settings) if order.settle is None else order.settle
        summary = conclude(folder, plan, evidence, self._console, longest=longest, requirements=wanted)
        return Done(folder, done, summary)


def patience(settings: Settings) -> float:
    """Return the default seconds to wait for in-flight requests: at least 60, and at least the check deadline."""
    return max(60.0, settings.check_deadline)


def conclude(
    folder: Path,
    plan: dict[str, Any],
    evidence: Evidence,
    console: Console,
    *,
    longest: float,
    requirements: Sequence[Requirement] = (),
) -> Summary:
    """Reconcile the folder's records with the system's evidence, write the results and return the summary.

    Waits at most `longest` seconds for in-flight requests. The records may come from any load generator. Raises
    AccessDenied.
    """
    plan |= evidence.told()
    # If the process dies while it gathers the evidence, `report` must not judge the client's view alone.
    records.write_document(folder / records.PLAN, {**plan, "evidence": True})
    run_records = records.read(folder)
    plan["recorded"] = len(run_records)
    records.check_allowed(run_records)
    accepted = [record.id for record in run_records if record.outcome is Outcome.ACCEPTED]
    ids = [request_id for request_id in accepted if request_id]
    try:
        missing_ids = _("sin un id donde lo dice [request.id]: {n} de {all} respuestas aceptadas",
                        n=count(len(accepted) - len(ids)), all=count(len(accepted)))  # fmt: skip
        if accepted and not ids:
            raise ConfigurationError(missing_ids)
        if len(ids) < len(accepted):
            plan["warnings"].append(missing_ids)
        plan_updates = evidence.gather(folder, ids, longest=longest, console=console)
        if declared := [hop for hop in plan.get("hops", ()) if hop not in plan_updates.get("hops", plan["hops"])]:
            plan["declared_hops"] = declared
        plan |= plan_updates | {
            "joined": Clock().now(),
            "interrupted": plan["interrupted"] or plan_updates.get("interrupted", False),
        }
        plan["evidence"] = (folder / RECONCILIATION).exists()
    except (ConfigurationError, Elsewhere, LedgerUnreadable, StoreUnavailable) as exc:
        plan["evidence"] = not isinstance(exc, Elsewhere)
        if not (folder / RECONCILIATION).exists():  # otherwise its notes name the cause
            plan["warnings"].append(_("no se concilia, se juzga solo lo que vio el cliente: {why}", why=exc))
    start = min([plan["started"], *(record.intended for record in run_records)])
    plan["events_from"], happened = evidence.happened(start, Clock().now())  # includes the wait for late requests
    events.write(folder, happened)
    if isinstance(evidence, Ledger) and (plan["events_from"] or plan["evidence"]):  # it is this machine's suite
        recorded = MonitorApi.at(evidence.url, evidence.settings).incidents(start, Clock().now())
        if recorded is not None:
            incidents.write(folder, recorded)
    records.write_document(folder / records.PLAN, plan)
    return judge(folder, requirements)


def run_and_tell(
    order: Order, settings: Settings, *, out: Path, name: str, show: Show | None = None, told: Path | None = None
) -> Done:
    """Execute a run in a new folder under `out` and print its report.

    If `told` is given, the folder's path is written to that file before the first request.
    """
    run = Run(order, settings, make_console())
    if warning := too_short(order):
        click.echo(warning, err=True)
    folder = records.make_folder(out, name, datetime.now().astimezone())
    if told is not None:
        files.replace(told, str(folder))
    try:
        done = run.carry_out(folder, show)
    except KeyboardInterrupt:
        click.echo(
            _("Abandonado. Lo que se hizo se puede juzgar con: python -m experimento report {path}", path=folder),
            err=True,
        )
        raise
    click.echo(render_text(done.summary, painter()))
    click.echo(_("Informe: {path}", path=folder / "report.html"))
    return done


def too_short(order: Order) -> str:
    """Return a warning if even a flawless run is too short to prove its target given the declared outage, or ""."""
    wanted = next(
        (requirement.value for requirement in order.requirements or usual() if requirement.kind is Kind.SHARE), None
    )
    model = order.model
    if order.outage is None or wanted is None:
        return ""
    if order.outage.seconds and isinstance(model, Closed) and not model.pause:
        return ""  # the number of requests affected depends on the response times
    needed = requests_needed(0, wanted, outage_of(_load(order)))
    if needed <= model.planned:
        return ""
    return _(
        "Aviso: frente a cortes de hasta {outage}, {planned} peticiones no demostrarán el {share} aunque no falle "
        "ninguna: hacen falta unas {needed}. Lo calcula: python -m experimento plan",
        outage=order.outage.text,
        planned=count(model.planned),
        share=percent(wanted),
        needed=count(needed),
    )


def requests_to_prove(
    wanted: Sequence[Requirement], model: Closed | Open, outage: Outage | None, failures: int = 0
) -> int:
    """Return the number of requests needed to prove the strictest required share despite `failures`."""
    if outage and outage.seconds and isinstance(model, Closed) and not model.pause:
        outage = None  # the number of requests affected depends on the response times
    hit = outage_of(_model_plan(model, outage))
    shares = [requirement.share for requirement in wanted if requirement.share < 1 and not requirement.of_monitor]
    return max((requests_needed(failures, share, hit) for share in shares), default=1)


def _load(order: Order) -> dict[str, Any]:
    return _model_plan(order.model, order.outage)


def _model_plan(model: Closed | Open, outage: Outage | None) -> dict[str, Any]:
    """Return the `run.json` fields that describe the load model."""
    kind = "closed" if isinstance(model, Closed) else "open"
    fields = {name: value for name, value in asdict(model).items() if value != ""}
    if "replay" in fields:
        del fields["arrivals"]  # a replay has its own arrival times
    if outage and isinstance(model, Open) and model.is_uneven:
        fields["outage_requests"] = requests_of(outage, np.fromiter(model.offsets(), np.int64))
    return {"model": kind, **fields, "outage": outage and outage.text}


def _initial_plan(order: Order) -> dict[str, Any]:
    """Return the `run.json` fields that are known before the first request."""
    return {
        "version": records.VERSION,
        "url": order.system.shown_url,
        **_load(order),
        "timeout": order.timeout,
        "planned": order.model.planned,
        "requirements": [requirement.text for requirement in order.requirements],
        **({"maintenance": order.maintenance} if order.maintenance else {}),
        **({"clock_step": order.clock_step} if order.clock_step else {}),
        "sequential": order.until_decided is not None,
        "warnings": _maintenance(order),
    }


def _plan(order: Order, done: Attack) -> dict[str, Any]:
    return {
        **_initial_plan(order),
        "started": done.started,
        "ended": done.ended,
        "interrupted": done.interrupted,
        "generator": asdict(done.fared),
        "warnings": [*warnings(done.fared, order.model), *([_(SHUT)] if done.shut else []), *_maintenance(order)],
    }


def _actual_length(model: Closed | Open, done: Attack) -> dict[str, Any]:
    """Return the `run.json` fields that replace the upper bound of a load that ran until it was stopped."""
    if isinstance(model, Open):
        return {"planned": len(done.records), "duration": round((done.ended - done.started) / 1e6, 1)}
    per_user = Counter(record.user for record in done.records)
    return {"planned": len(done.records), "requests": max(per_user.values(), default=0)}


def _maintenance(order: Order) -> list[str]:
    parts = [part for start, end in order.maintenance for part in (", ", number(start), " - ", number(end), "\u202fs")]
    windows = joined(*parts[1:])
    return (
        [_("las peticiones de las ventanas de mantenimiento ({windows}) no cuentan", windows=windows)]
        if windows
        else []
    )
