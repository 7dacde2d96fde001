"""Orchestrate a run: generate the load, gather evidence, judge it and write the report."""

import signal
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, contextmanager, nullcontext
from dataclasses import asdict, dataclass
from datetime import datetime
from operator import attrgetter
from pathlib import Path
from statistics import median_low
from typing import cast

import click
import numpy as np
from rich.console import Console

from comun import files
from comun.clock import Clock
from comun.config.settings import Settings
from comun.errors import ConfigurationError, StoreUnavailable
from comun.i18n.figures import count, percent
from comun.i18n.language import N_, _, joined
from comun.installation import shell_join
from comun.secrets import mask
from experimento.exits import Exit
from experimento.journal.rotation import pin_segments
from experimento.judgement.models import Summary
from experimento.judgement.wording import format_setting
from experimento.output.progress import make_console
from experimento.output.terminal import echo
from experimento.reports.judge_folder import get_default_requirements, judge_folder
from experimento.reports.run_report import print_report
from experimento.runs import detection, events, records
from experimento.runs.edits import warn_of_edits_during_load
from experimento.runs.models import GeneratorHealth, RunPlan
from experimento.runs.records import ConnectionMode, Record, RequestOutcome
from experimento.runs.run_folder import RECONCILIATION
from experimento.runs.settling import LONGEST_WAIT, USUAL_WAIT, SettleLimits
from experimento.runs.trails import LedgerUnreadable
from experimento.stats.metrics import MetricKind
from experimento.stats.outage import DeclaredOutage, count_affected_requests
from experimento.stats.requirements import Requirement
from experimento.stats.sequential import bound_outage_requests, make_ordered_test
from experimento.stats.verdict import count_requests_needed
from experimento.system.evidence.interface import EvidenceSource, make_evidence, make_witness_watch
from experimento.system.evidence.measure_watch import MeasureWatch
from experimento.system.evidence.suite_evidence import SuiteEvidence, SuiteNotLocal
from experimento.system.own_files import digest_files, leave_out_written
from experimento.system.reading import System
from experimento.system.request.cookies import find_affinity_cookie
from experimento.system.suite_address import is_local_url
from experimento.workload.arrivals import Window
from experimento.workload.execution import BatchCallback, LoadResult, execute_load, list_generator_warnings
from experimento.workload.load import ClosedModel, LoadGenerator, OpenModel
from experimento.workload.reachability import check_reachable

DENIED_WARNING = N_("la carga se detuvo antes de tiempo porque al principio todas las respuestas fueron 401 o 403")


@dataclass(frozen=True, slots=True)
class RunSpec:
    """The specification of a run: its system, load model and requirements."""

    system: System
    model: ClosedModel | OpenModel
    timeout: float  # seconds
    settle: float | None = None  # maximum seconds to wait for in-flight requests; None: `choose_settle_limits`
    requirements: tuple[Requirement, ...] = ()  # empty: the default ones that can be judged
    outage: DeclaredOutage | None = None  # the longest outage that the verdict must allow for
    until_decided: float | None = None  # target for the sequential test; None: send every request
    maintenance: tuple[Window, ...] = ()  # requests in these windows are excluded
    clock_step: float | None = None  # seconds by which a fault steps the system's clock during the run
    until_stopped: bool = False  # the load ends when its folder has a stop file; the model only sets an upper bound
    connection_mode: ConnectionMode | None = None  # None: the default of `LoadGenerator`
    is_from_panel: bool = False
    waits_for_backlog: bool = True  # without `settle`, the wait goes on while the work advances


@dataclass(frozen=True, slots=True)
class FinishedRun:
    """A finished run."""

    folder: Path
    attack: LoadResult
    summary: Summary

    @property
    def exit(self) -> Exit:
        """The exit code: INTERRUPTED for an interrupted run, regardless of its partial verdict."""
        return Exit.INTERRUPTED if self.summary["run"]["interrupted"] else Exit(self.summary["exit"])


class PreparedRun:
    """A run that is ready to execute."""

    def __init__(self, order: RunSpec, settings: Settings, console: Console) -> None:
        """Check the connection without sending requests. Raises ConfigurationError or Unreachable."""
        self._order = order
        self._settings = settings
        self._console = console
        self._generator = LoadGenerator(
            order.system, order.model, timeout=order.timeout, connection_mode=order.connection_mode
        )
        check_reachable(order.system, order.timeout)

    def carry_out(self, folder: Path, show: BatchCallback | None = None) -> FinishedRun:
        """Generate the load, reconcile and judge."""
        result = self.record(folder, show)
        return FinishedRun(folder, result, judge_folder(folder, self._order.requirements))

    def record(self, folder: Path, show: BatchCallback | None = None) -> LoadResult:
        """Generate the load and reconcile. Results go to `folder` as they appear, so they survive a crash."""
        system = self._order.system
        watch = make_witness_watch(system, self._order.requirements, self._generator.now)
        with pin_segments(system.journals, for_run=True), closing(watch) if watch else nullcontext():
            if watch:
                self._generator.on_record = watch.add_record
                watch.start()
            with closing(MeasureWatch(system, self._generator.now)) as measures:
                result = self._execute(folder, show, make_evidence(system, self._settings, watch))
                measures.store(folder)  # after the wait for late work, which may record values too
            return result

    def _execute(self, folder: Path, show: BatchCallback | None, evidence: EvidenceSource) -> LoadResult:
        order = self._order
        # This provisional plan remains if the process is killed or Ctrl-C is pressed twice. It describes the run and
        # marks its last requests as missing.
        initial_plan = _build_initial_plan(order, self._settings.var_dir)
        provisional: RunPlan = {**initial_plan, **evidence.told(), "interrupted": True, "abandoned": True}
        expects_suite = order.system.is_suite and order.connection_mode is None
        expected_mode = ConnectionMode.KEEP if expects_suite else self._generator.connection_mode
        provisional |= _describe_connection_mode(order, expected_mode)
        system_files = None if order.system.is_suite else digest_files(order.system, self._settings)
        if system_files:
            provisional["system_files"] = system_files
        records.write_document(folder / records.PLAN, provisional)
        test = None if order.until_decided is None else make_ordered_test(order.until_decided, provisional)
        stop_file = folder / detection.STOP if order.until_stopped else None
        result = execute_load(
            self._generator, order.model, folder, self._console, test=test, maintenance=order.maintenance, show=show,
            stop_file=stop_file,
        )  # fmt: skip
        if order.is_from_panel:  # its Stop button may still end the wait for answers, but never the report
            signal.signal(signal.SIGTERM, signal.SIG_IGN)
        plan = _build_final_plan(initial_plan, order, result)
        plan |= _describe_connection_mode(order, self._generator.connection_mode)
        if system_files:
            plan["system_files"] = leave_out_written(system_files, digest_files(order.system, self._settings))
            plan["warnings"] += warn_of_edits_during_load(plan["system_files"])
        if stop_file is not None:
            stop_file.unlink(missing_ok=True)
            plan |= _measure_length(order.model, result)
        waits_for_backlog = order.waits_for_backlog and not result.interrupted
        settle = choose_settle_limits(order.system, self._settings, order.settle, waits_for_backlog=waits_for_backlog)
        reconcile_run(folder, plan, result.records, evidence, self._console, settle=settle)
        return result


def choose_settle_limits(
    system: System, settings: Settings, chosen: float | None = None, *, waits_for_backlog: bool = True
) -> SettleLimits:
    """Return how long to wait for in-flight requests: the seconds that the user has `chosen`, or else the defaults."""
    if chosen is not None:
        return SettleLimits(chosen)
    usual = max(USUAL_WAIT, system.tables.require.deadline, settings.check_deadline if system.is_suite else 0)
    return SettleLimits(usual, LONGEST_WAIT if waits_for_backlog else usual)


def reconcile_run(
    folder: Path,
    plan: RunPlan,
    completed: Iterable[Record],
    evidence: EvidenceSource,
    console: Console,
    *,
    settle: SettleLimits,
) -> None:
    """Reconcile the `completed` requests with the system's evidence, and write the results.

    Waits for in-flight requests as long as `settle` allows. Any load generator may have written those records to
    the folder. Raises AccessDenied.
    """
    plan |= evidence.told()
    # If the process dies while it gathers the evidence, `report` must not judge the client's view alone.
    records.write_document(folder / records.PLAN, {**plan, "evidence": True})
    run_records = sorted(completed, key=attrgetter("intended"))
    plan["recorded"] = len(run_records)
    records.check_allowed(run_records)
    accepted = [record.id for record in run_records if record.outcome is RequestOutcome.ACCEPTED]
    ids = [request_id for request_id in accepted if request_id]
    try:
        missing_ids = _("sin un id donde lo dice [request.id]: {n} de {all} respuestas aceptadas",
                        n=count(len(accepted) - len(ids)), all=count(len(accepted)))  # fmt: skip
        if accepted and not ids:
            if isinstance(evidence, SuiteEvidence):
                raise SuiteNotLocal(_("el monitor no da el id de cada consulta, como en el experimento original"))
            raise ConfigurationError(missing_ids)
        if len(ids) < len(accepted):
            plan["warnings"].append(missing_ids)
        plan_updates = evidence.gather(folder, ids, settle=settle, console=console)
        if declared := [hop for hop in plan.get("hops", ()) if hop not in plan_updates.get("hops", plan["hops"])]:
            plan["declared_hops"] = declared
        plan_updates["interrupted"] = plan["interrupted"] or plan_updates.get("interrupted", False)
        plan |= plan_updates
        plan["joined"] = Clock().now()
        plan["evidence"] = (folder / RECONCILIATION).exists()
    except (ConfigurationError, SuiteNotLocal, LedgerUnreadable, StoreUnavailable) as exc:
        plan["evidence"] = not isinstance(exc, SuiteNotLocal)
        if not (folder / RECONCILIATION).exists():  # otherwise its notes name the cause
            plan["warnings"].append(_("no se concilia, se juzga solo lo que vio el cliente: {why}", why=exc))
    if isinstance(evidence, SuiteEvidence):
        plan |= evidence.find_problems(folder, run_records) | evidence.find_surplus_checks(run_records)
        plan["are_problems_masked"] = True
    start = min([plan["started"], *(record.intended for record in run_records)])
    plan["events_from"], run_events = evidence.happened(start, Clock().now())  # includes the wait for late requests
    events.write_events(folder, run_events)
    if isinstance(evidence, SuiteEvidence):
        shares_clock = plan["events_from"] or (plan["evidence"] and is_local_url(evidence.url))
        recorded = evidence.api.incidents(start, Clock().now()) if shares_clock else None
        if recorded is not None:
            detection.write_incidents(folder, recorded)
    records.write_document(folder / records.PLAN, plan)


def run_and_report(
    order: RunSpec,
    settings: Settings,
    *,
    out: Path,
    name: str,
    show: BatchCallback | None = None,
    told: Path | None = None,
    is_quiet: bool = False,
) -> FinishedRun:
    """Execute a run in a new folder under `out` and, unless `is_quiet`, print its report."""
    with open_run(order, settings, out=out, name=name, told=told) as (run, folder):
        result = run.carry_out(folder, show)
    if not is_quiet:
        print_report_with_path(result.summary, folder)
    return result


def print_report_with_path(summary: Summary, folder: Path) -> None:
    """Print a run's report, and then where its page is."""
    print_report(summary)
    click.echo("\n" + _("Informe: {path}", path=folder / "report.html"))


@contextmanager
def open_run(
    order: RunSpec, settings: Settings, *, out: Path, name: str, told: Path | None
) -> Iterator[tuple[PreparedRun, Path]]:
    """Yield a run that is ready, and its new folder under `out`, whose path is written to the file `told`."""
    run = PreparedRun(order, settings, make_console())
    if warning := warn_if_too_short(order):
        echo(warning, err=True)
    folder = records.make_folder(out, name, datetime.now().astimezone())
    if told is not None:
        files.replace(told, str(folder), errors="surrogateescape")
    try:
        yield run, folder
    except KeyboardInterrupt:
        if any(folder.iterdir()):  # otherwise it was still reading the witnesses
            message = _(
                "Abandonado. Lo que se hizo se puede juzgar con: python -m experimento report {path}",
                path=shell_join(str(folder)),
            )
            echo(message, err=True)
        raise


def warn_if_too_short(order: RunSpec) -> str:
    """Return a warning if even a flawless run is too short to prove its target given the declared outage, or ""."""
    target = next(
        (
            requirement.value
            for requirement in order.requirements or get_default_requirements()
            if requirement.kind is MetricKind.SHARE and requirement.needs_requests
        ),
        None,
    )
    model = order.model
    if order.outage is None or target is None:
        return ""
    if order.outage.seconds and isinstance(model, ClosedModel) and not model.pause:
        return ""  # the number of requests affected depends on the response times
    needed = count_requests_needed(0, target, bound_outage_requests(_describe_load(order)))
    if needed <= model.planned:
        return ""
    return _(
        "Aviso: frente a cortes de hasta {outage}, {planned} peticiones no demostrarán el {share} aunque no falle "
        "ninguna: hacen falta unas {needed}. Lo calcula: python -m experimento plan",
        outage=order.outage.text,
        planned=count(model.planned),
        share=percent(target),
        needed=count(needed),
    )


def count_requests_to_prove(
    wanted: Sequence[Requirement], model: ClosedModel | OpenModel, outage: DeclaredOutage | None, failures: int = 0
) -> int:
    """Return the number of requests needed to prove the strictest required share despite `failures`."""
    if outage and outage.seconds and isinstance(model, ClosedModel) and not model.pause:
        outage = None  # the number of requests affected depends on the response times
    outage_size = bound_outage_requests(_describe_model(model, outage))
    shares = [requirement.share for requirement in wanted if requirement.share < 1 and not requirement.of_monitor]
    return max((count_requests_needed(failures, share, outage_size) for share in shares), default=1)


def _describe_load(order: RunSpec) -> RunPlan:
    return _describe_model(order.model, order.outage)


def _describe_model(model: ClosedModel | OpenModel, outage: DeclaredOutage | None) -> RunPlan:
    """Return the `run.json` fields that describe the load model."""
    kind = "closed" if isinstance(model, ClosedModel) else "open"
    fields = cast("RunPlan", {name: value for name, value in asdict(model).items() if value != ""})
    if "replay" in fields:
        del fields["arrivals"]  # a replay has its own arrival times
    if outage and isinstance(model, OpenModel) and model.is_uneven:
        fields["outage_requests"] = count_affected_requests(outage, np.fromiter(model.offsets(), np.int64))
    return {"model": kind, **fields, "outage": outage.text if outage else None}


def _build_initial_plan(order: RunSpec, var_dir: Path) -> RunPlan:
    """Return the `run.json` fields that are known before the first request."""
    plan: RunPlan = {
        "version": records.VERSION,
        "url": order.system.shown_url,
        **_describe_load(order),
        "timeout": order.timeout,
        "planned": order.model.planned,
        "requirements": [requirement.text for requirement in order.requirements],
        "experiment_file": order.system.list_entries(var_dir),
        "sequential": order.until_decided is not None,
        "warnings": _warn_about_maintenance(order),
    }
    if order.maintenance:
        plan["maintenance"] = order.maintenance
    if order.clock_step:
        plan["clock_step"] = order.clock_step
    if count_by := order.system.tables.request.count_by:
        plan["count_by"] = mask(count_by)
    return plan | cast("RunPlan", order.system.describe_hypothesis() | order.system.describe_measures())


def _build_final_plan(initial_plan: RunPlan, order: RunSpec, result: LoadResult) -> RunPlan:
    return {
        **initial_plan,
        "started": result.started,
        "ended": result.ended,
        "interrupted": result.interrupted,
        "generator": cast("GeneratorHealth", asdict(result.fared)),
        **_describe_client_actions(order.system, result),
        "warnings": [
            *list_generator_warnings(result.fared, order.model),
            *([_(DENIED_WARNING)] if result.shut else []),
            *_warn_about_maintenance(order),
        ],
    }


def _describe_connection_mode(order: RunSpec, mode: ConnectionMode) -> RunPlan:
    """Return the `run.json` fields that say how the load connects. A command or a task has no such connections."""
    if not order.system.tables.put.url:
        return {}
    return {"connection_mode": mode.value, "is_connection_mode_chosen": order.connection_mode is mode}


def _describe_client_actions(system: System, result: LoadResult) -> RunPlan:
    """Return the `run.json` fields about what the client did without being asked."""
    stats = result.fared
    handshakes = [record.excused for record in result.records if record.new_connection]
    fields: RunPlan = {
        "connections": stats.opened,
        "handshake": median_low(handshakes) if handshakes else 0,
        "repeated": stats.repeated,
        "redirected": stats.redirected,
        "affinity_cookie": find_affinity_cookie(system.session.list_cookie_names(system.tables.put)),
    }
    return cast("RunPlan", {name: value for name, value in fields.items() if value})


def _measure_length(model: ClosedModel | OpenModel, result: LoadResult) -> RunPlan:
    """Return the `run.json` fields that replace the upper bound of a load that ran until it was stopped."""
    if isinstance(model, OpenModel):
        return {"planned": len(result.records), "duration": round((result.ended - result.started) / 1e6, 1)}
    per_user = Counter(record.user for record in result.records)
    return {"planned": len(result.records), "requests": max(per_user.values(), default=0)}


def _warn_about_maintenance(order: RunSpec) -> list[str]:
    parts = [
        part
        for start, end in order.maintenance
        for part in (", ", format_setting(start), " - ", format_setting(end), "\u202fs")
    ]
    windows = joined(*parts[1:])
    return (
        [_("las peticiones de las ventanas de mantenimiento ({windows}) no cuentan", windows=windows)]
        if windows
        else []
    )
