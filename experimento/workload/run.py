"""One run from start to end: attack, gather the evidence, judge, report."""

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
from comun.i18n.language import _, joined
from experimento.exits import Exit
from experimento.judgement.requirements import Kind, Requirement
from experimento.judgement.wording import number
from experimento.progress import make_console
from experimento.reports.judge_folder import judge, usual
from experimento.reports.text import render_text
from experimento.runs import events, records
from experimento.runs.records import Outcome
from experimento.runs.run_folder import RECONCILIATION
from experimento.runs.trails import LedgerUnreadable
from experimento.screen import painter
from experimento.stats.outage import Outage, requests_of
from experimento.stats.sequential import in_order, outage_of
from experimento.stats.verdict import requests_needed
from experimento.system.evidence import Evidence, evidence_of
from experimento.system.reading import System
from experimento.system.suite import Elsewhere
from experimento.workload.arrivals import Window
from experimento.workload.execution import Attack, Show, attack, warnings
from experimento.workload.load import Closed, Generator, Open
from experimento.workload.reachability import check_reachable

SHUT = _("la carga se detuvo antes de tiempo porque al principio todas las respuestas fueron 401 o 403")


@dataclass(frozen=True, slots=True)
class Order:
    """What is to be run and how it is to be judged."""

    system: System
    model: Closed | Open
    timeout: float  # seconds
    settle: float | None = None  # seconds to wait at most until no check of the run is in flight; None: see `patience`
    requirements: tuple[Requirement, ...] = ()  # none: the usual ones, as far as they can be judged
    outage: Outage | None = None  # the longest that the verdict has to hold against
    until_decided: float | None = None  # the service share to decide on; None: make every request
    maintenance: tuple[Window, ...] = ()  # whose requests do not count
    clock_step: float | None = None  # seconds by which a fault sets the system's clock during the run


@dataclass(frozen=True, slots=True)
class Done:
    folder: Path
    attack: Attack
    summary: dict[str, Any]

    @property
    def exit(self) -> Exit:
        """The exit code: an interrupted run says so, whatever the part that was made shows."""
        return Exit.INTERRUPTED if self.summary["run"]["interrupted"] else Exit(self.summary["exit"])


class Run:
    """One order, ready to be carried out."""

    def __init__(self, order: Order, settings: Settings, console: Console) -> None:
        """Prepare; no check is made. Raises ConfigurationError for a bad address, Unreachable if nobody is there."""
        self._order = order
        self._settings = settings
        self._console = console
        self._generator = Generator(order.system, order.model, timeout=order.timeout)
        check_reachable(order.system, order.timeout)

    def carry_out(self, folder: Path, show: Show | None = None) -> Done:
        """Attack, reconcile and judge; the folder holds everything afterwards, whatever happens on the way."""
        order = self._order
        evidence = evidence_of(order.system, self._settings)
        # Who is killed, or pressed twice, leaves this one: what it was for, and that the last requests are missing.
        left = {**_asked(order), **evidence.told(), "interrupted": True, "abandoned": True}
        records.write_document(folder / records.PLAN, left)
        test = None if order.until_decided is None else in_order(order.until_decided, _load(order))
        done = attack(
            self._generator, order.model, folder, self._console, test=test, maintenance=order.maintenance, show=show
        )
        plan, wanted = _plan(order, done), order.requirements
        longest = patience(self._settings) if order.settle is None else order.settle
        summary = conclude(folder, plan, evidence, self._console, longest=longest, requirements=wanted)
        return Done(folder, done, summary)


def patience(settings: Settings) -> float:
    """Return for how many seconds answers are waited for unless somebody says: until each has missed its deadline."""
    return max(60.0, settings.check_deadline)


def conclude(
    folder: Path,
    plan: dict[str, Any],
    evidence: Evidence,
    console: Console,
    *,
    longest: float,
    requirements: Sequence[Requirement] = (),
) -> dict[str, Any]:
    """Join the records in the folder with what others know of them, judge them, and write all of it down.

    Waits at most `longest` seconds for the run's requests to end. Any generator's records will do. Raises AccessDenied.
    """
    plan |= evidence.told()
    # If the process dies while it gathers the evidence, `report` must not judge the client's view alone.
    records.write_document(folder / records.PLAN, {**plan, "evidence": True})
    made = records.read(folder)
    plan["recorded"] = len(made)
    records.check_allowed(made)
    accepted = [record.id for record in made if record.outcome is Outcome.ACCEPTED]
    ids = [each for each in accepted if each]
    try:
        told = _("sin un id donde lo dice [request.id]: {n} de {all} respuestas aceptadas",
                 n=count(len(accepted) - len(ids)), all=count(len(accepted)))  # fmt: skip
        if accepted and not ids:
            raise ConfigurationError(told)
        if len(ids) < len(accepted):
            plan["warnings"].append(told)
        more = evidence.gather(folder, ids, longest=longest, console=console)
        if declared := [hop for hop in plan.get("hops", ()) if hop not in more.get("hops", plan["hops"])]:
            plan["declared_hops"] = declared
        plan |= more | {"joined": Clock().now(), "interrupted": plan["interrupted"] or more.get("interrupted", False)}
        plan["evidence"] = (folder / RECONCILIATION).exists()
    except (ConfigurationError, Elsewhere, LedgerUnreadable, StoreUnavailable) as exc:
        plan["evidence"] = not isinstance(exc, Elsewhere)
        if not (folder / RECONCILIATION).exists():  # otherwise its notes name the cause
            plan["warnings"].append(_("no se concilia, se juzga solo lo que vio el cliente: {why}", why=exc))
    start = min([plan["started"], *(record.intended for record in made)])
    plan["events_from"], happened = evidence.happened(start, Clock().now())  # until its last request has ended
    events.write(folder, happened)
    records.write_document(folder / records.PLAN, plan)
    return judge(folder, requirements)


def run_and_tell(
    order: Order, settings: Settings, *, out: Path, name: str, show: Show | None = None, told: Path | None = None
) -> Done:
    """Carry out one order in a new folder below `out`, and print the verdict and what it rests on.

    The path of that folder is written into the file `told` before the first request.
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
    """Say so if a load cannot prove its requirement against the outage that it declares, even if nothing fails."""
    wanted = next((each.value for each in order.requirements or usual() if each.kind is Kind.SHARE), None)
    model = order.model
    if order.outage is None or wanted is None:
        return ""
    if order.outage.seconds and isinstance(model, Closed) and not model.pause:
        return ""  # how many requests it hits depends on the answers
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
    """Return the number of requests that proves the most demanding share if so many of them fail."""
    if outage and outage.seconds and isinstance(model, Closed) and not model.pause:
        outage = None  # how many requests it hits depends on the answers
    hit = outage_of(_model_plan(model, outage))
    return max((requests_needed(failures, each.share, hit) for each in wanted if each.share < 1), default=1)


def _load(order: Order) -> dict[str, Any]:
    return _model_plan(order.model, order.outage)


def _model_plan(model: Closed | Open, outage: Outage | None) -> dict[str, Any]:
    """Return what `run.json` says of the load that is known before its first request."""
    kind = "closed" if isinstance(model, Closed) else "open"
    told = {name: value for name, value in asdict(model).items() if value != ""}
    if "replay" in told:
        del told["arrivals"]  # they are those of another run
    if outage and isinstance(model, Open) and model.is_uneven:
        told["outage_requests"] = requests_of(outage, np.fromiter(model.offsets(), np.int64))
    return {"model": kind, **told, "outage": outage and outage.text}


def _asked(order: Order) -> dict[str, Any]:
    """Return what `run.json` says before the first request."""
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
        **_asked(order),
        "started": done.started,
        "ended": done.ended,
        "interrupted": done.interrupted,
        "generator": asdict(done.fared),
        "warnings": [*warnings(done.fared, order.model), *([SHUT] if done.shut else []), *_maintenance(order)],
    }


def _maintenance(order: Order) -> list[str]:
    parts = [part for start, end in order.maintenance for part in (", ", number(start), " - ", number(end), "\u202fs")]
    windows = joined(*parts[1:])
    return (
        [_("las peticiones de las ventanas de mantenimiento ({windows}) no cuentan", windows=windows)]
        if windows
        else []
    )
