"""The work of `diagnose`: inspect the application, run the proof, and save what both found."""

import time
from collections.abc import Iterable, Sequence
from dataclasses import replace
from math import inf
from pathlib import Path

import click

from celery_proof.cli.diagnosis_output import make_diagnosis_folder, print_diagnosis, save_diagnosis
from celery_proof.diagnosis import history, stored_proof
from celery_proof.diagnosis.acceptance import apply_acceptances
from celery_proof.diagnosis.assembly import add_usual_effects, apply_experiment_file, note_ignored_effects
from celery_proof.diagnosis.deployment import Deployment
from celery_proof.diagnosis.inspection import inspect_deployment, read_current_workers
from celery_proof.diagnosis.model import DiagnosisReport, choose_command_exit_code
from celery_proof.diagnosis.ranking import list_places
from celery_proof.diagnosis.report.risk_text import format_proof, format_task_names
from celery_proof.diagnosis.risk_rating import add_redeliveries
from celery_proof.diagnosis.source import read_excerpts
from celery_proof.diagnosis.stopped import list_stopped_processes
from celery_proof.diagnosis.stored_proof import StoredProof, hash_trial_keys, write_proof
from celery_proof.diagnosis.unmatched import SeenEffects
from celery_proof.processes.agents import check_agents
from celery_proof.processes.services import runs_old_code
from celery_proof.proof import under_load
from celery_proof.proof.model.severity import Severity
from celery_proof.proof.results import ProofRequest, ProofResults
from celery_proof.proof.runner import list_named_effects, recover, run_proof
from comun.i18n.language import _
from experimento.causes.model import Fact
from experimento.cli.init_output import make_reporter
from experimento.cli.options.load import select_typed_options
from experimento.cli.restart_question import confirm_borrowed_variables
from experimento.cli.vary_offer import offer_to_vary
from experimento.discovery.repetition import warn_of_fixed_addresses
from experimento.exits import Exit
from experimento.journal.workers import Worker
from experimento.output.terminal import echo
from experimento.system.file.schema import Application
from experimento.system.reading import System

_RENDER_INTERVAL = 30.0  # seconds between two versions of a running proof's page, which is slow to render


def diagnose_application(
    ctx: click.Context,
    described: System,
    *,
    prove: bool,
    errors: bool | None,
    tasks: tuple[str, ...],
    rate: float,
    seconds: float | None,
    before: Path | None,
    out: Path,
    severity: str | None,
    overlaps: bool | None,
) -> Exit:
    is_high_only = severity == Severity.HIGH
    if prove or errors or overlaps:
        recover(described)
        check_agents(described)
        confirm_borrowed_variables(described, [process.name for process in described.tables.process])
        described = offer_to_vary(described) or described
        warn_of_fixed_addresses(described, make_reporter())
    workers = read_current_workers(described)
    app = described.tables.app or Application()
    with_errors = (prove and app.errors) if errors is None else errors
    if overlaps is None:
        overlaps = prove and app.overlaps
    report, deployment = _inspect(
        described, workers, with_crashes=prove, with_errors=with_errors, with_overlaps=overlaps
    )
    report = replace(report, is_high_only=is_high_only)
    earlier = history.read_report(before) if before else history.find_earlier_report(out, report)
    folder = make_diagnosis_folder(out, report)
    if not report.is_proved:
        report = _add_sources(described, apply_acceptances(report))
        save_diagnosis(report, earlier, folder)
        print_diagnosis(report, earlier, folder)
        return choose_command_exit_code(report)
    causes = {risk.diagnosis for diagnosis in (report, earlier or report) for risk in diagnosis.risks}
    holds = (
        risk.fact.values.get("timeout", 0) for risk in report.risks if risk.fact.code == "held" and risk.is_tradeoff
    )
    is_explicit = bool(select_typed_options(ctx, ("rate", "seconds")))
    tolerated_hold = max(map(float, holds), default=0.0)
    request = ProofRequest(
        rate,
        seconds,
        is_explicit,
        causes,
        tolerated_hold,
        format_proof,
        tasks,
        with_crashes=prove,
        with_errors=with_errors,
        is_high_only=is_high_only,
        with_overlaps=overlaps,
    )
    report = _prove(described, request, report, deployment, earlier=earlier, folder=folder)
    echo()
    print_diagnosis(report, earlier, folder)
    return choose_command_exit_code(report)


def _prove(
    system: System,
    request: ProofRequest,
    report: DiagnosisReport,
    deployment: Deployment,
    *,
    earlier: DiagnosisReport | None,
    folder: Path,
) -> DiagnosisReport:
    """Run the proof, and add it to the diagnosis of the settings. Save that and its evidence, also after Ctrl-C."""
    results = ProofResults()
    seen_effects = SeenEffects(system)
    file_digests = hash_trial_keys(system)
    began = time.time()
    rendered = report
    rendered_at = -inf  # on the monotonic clock

    def inspect_again() -> None:
        """Rebuild the report, since the request may have revealed an ETA, a publisher or an open transaction."""
        nonlocal report, deployment
        workers = deployment.workers
        if runs_old_code(workers, system.journals):  # their successors may have other tasks and settings
            workers = read_current_workers(system)
        updated, deployment = _inspect(
            system,
            workers,
            with_crashes=request.with_crashes,
            with_errors=request.with_errors,
            with_overlaps=request.with_overlaps,
            since=began,
        )
        report = replace(updated, time=report.time)  # that of the folder's name

    def add_results(*notes: Fact, with_sources: bool = True) -> DiagnosisReport:
        notes = (*report.notes, *results.list_notes(), *notes)
        # The comparison of effects has examined the tasks' code, as far as this request runs it.
        examined = {"task_code": Fact("other_paths")} if any(row.is_compared for row in results.rows) else {}
        own = [examined.get(fact.code, fact) for fact in report.unexamined]
        proved = replace(
            report,
            crashes=results.sort_rows(),
            proofs=tuple(results.proofs),
            notes=notes,
            unexamined=(*results.unexamined, *own),
            is_high_only=request.is_high_only,
            omitted_trials=results.omitted_trials,
            unreached_points=results.list_unreached_points(),
            brief_tasks=results.brief_tasks,
            damaged_requests=results.damaged_requests,
            scheduled_tasks=results.scheduled_tasks,
        )
        proved = add_usual_effects(proved, results.usual, deployment, has_errors=results.has_errors)
        judged = apply_experiment_file(proved, system, seen_effects.read())
        if not with_sources:
            return judged
        unaccepted_places = list_places(replace(proved, acceptances=()))  # a replay may have fewer tables
        return _add_sources(system, judged, unaccepted_places)

    def save_progress() -> None:
        """Keep the rows so far, in case this process is killed. The page, JUnit and quoted code may lag behind."""
        nonlocal rendered, rendered_at
        if time.monotonic() - rendered_at < _RENDER_INTERVAL:
            progress = add_results(Fact("interrupted"), with_sources=False)
            history.write_report(folder, replace(progress, sources=rendered.sources))
            return
        rendered = add_results(Fact("interrupted"))
        save_diagnosis(rendered, earlier, folder)
        rendered_at = time.monotonic()

    request = request._replace(
        on_request=inspect_again,
        on_row=save_progress,
        add_predictions=lambda usual: add_redeliveries(usual, report.risks, deployment),
    )
    initial_processes = set(under_load.list_restarted_processes(system))
    initially_running = under_load.list_running_processes(system)
    try:
        run_proof(system, request, folder, results)
    except KeyboardInterrupt:  # the fault is already undone; the finished ones are worth keeping
        results.notes.append(Fact("interrupted"))
    report = replace(add_results(), stopped_processes=list_stopped_processes(system, initially_running, results))
    save_diagnosis(report, earlier, folder)
    stored = StoredProof(
        stored_proof.VERSION,
        report.time,
        deployment,
        file_digests,
        named_effects=list_named_effects(system),
        seen_effects=sorted(seen_effects.read()),
        usual=results.usual,
        trials=[results.trials[row.point] for row in report.crashes if row.point in results.trials],
        proofs=results.proofs,
        shortfalls=results.shortfalls,
        has_errors=results.has_errors,
    )
    write_proof(folder, stored, report)
    _report_restarts(set(under_load.list_restarted_processes(system)) - initial_processes)
    return report


def _inspect(
    system: System,
    workers: Sequence[Worker],
    *,
    with_crashes: bool,
    with_errors: bool,
    with_overlaps: bool,
    since: float = inf,
) -> tuple[DiagnosisReport, Deployment]:
    report, deployment = inspect_deployment(system, workers, since=since)
    if not (with_crashes or with_errors or with_overlaps):
        return report, deployment
    unexamined = list(report.unexamined)
    if not with_crashes:
        unexamined.append(Fact("no_crashes"))
    if not with_errors:
        unexamined.append(Fact("no_errors"))
    unexamined.append(Fact("other_races" if with_overlaps else "no_overlaps"))
    app = system.tables.app
    if app and app.ignore:
        unexamined.append(Fact.of("ignored_tasks", tasks=format_task_names(app.ignore)))
    unexamined += note_ignored_effects(app.ignore_effects if app else ())
    report = replace(
        report,
        is_proved=True,
        with_errors=with_errors,
        with_overlaps=with_overlaps,
        is_errors_only=not with_crashes,
        unexamined=tuple(unexamined),
    )
    return report, deployment


def _add_sources(system: System, report: DiagnosisReport, more_places: Sequence[str] = ()) -> DiagnosisReport:
    return replace(report, sources=tuple(read_excerpts(system, [*list_places(report), *more_places])))


def _report_restarts(restarted: Iterable[tuple[str, int]]) -> None:
    for name, pid in sorted(restarted):
        echo(
            _(
                "«{name}» se ejecuta ahora en segundo plano, con el PID {pid}. Deténgalo con «kill {pid}» antes de "
                "arrancar el suyo.",
                name=name,
                pid=pid,
            )
        )
