"""Run a whole proof, and print its progress."""

import time
from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

from celery_proof.processes.restarter import Restarter
from celery_proof.processes.services import RELAY_PROCESS, WEB_PROCESS, is_serving, list_workers
from celery_proof.proof import under_load
from celery_proof.proof.inject.pauses import publish_named_effects
from celery_proof.proof.observe.surveyor import Surveyor
from celery_proof.proof.results import ProofRequest, ProofResults
from celery_proof.proof.session import ProofSession
from comun.config.durations import spoken
from comun.config.settings import Settings
from comun.errors import SuiteError
from comun.i18n.figures import count
from comun.i18n.language import _
from comun.text import clean
from experimento.causes.model import Fact
from experimento.causes.trials import Victim
from experimento.interrupt import interrupt_on_signals
from experimento.journal.effects import EffectTail
from experimento.journal.worker_records import read_workers
from experimento.journal.workers import select_current_workers
from experimento.output.terminal import GrowingLine, echo
from experimento.processes.find import find_instances, list_application_tables
from experimento.processes.waiting import READY, wait_until
from experimento.supervision import fault_history, rollback
from experimento.supervision.fault_events import lock_faults
from experimento.system.reading import System
from experimento.workload.client import check_sendable

_SPAWN = 10.0  # seconds in which the process of a `start` command appears


def recover(system: System) -> None:
    """Undo the leftovers of a killed proof or fault run, and wait for any workers that this restarts."""
    old_workers = {worker.key for worker in read_workers(system.journals)}
    history_folder = fault_history.folder(Settings.load().var_dir.resolve(), system.file)
    messages = rollback.replay(history_folder, experiments=False)
    for message in messages:
        echo(message)
    if messages:
        spawned_by = time.monotonic() + _SPAWN
        with suppress(SuiteError):  # the proof reports it
            wait_until(lambda: _has_recovered(system, old_workers, spawned_by), READY)


def _has_recovered(system: System, old_workers: Collection[str], spawned_by: float) -> bool:
    """Return whether the web server answers and every worker is ready.

    Until the monotonic time `spawned_by`, a restarted process may not exist yet, so a new worker is also required.
    """
    instances = []
    for process in list_application_tables(system):
        if process.name not in (WEB_PROCESS, RELAY_PROCESS):
            instances += find_instances(system, process.name)
    if not all(instance.workers for instance in instances) or not is_serving(system):
        return False
    has_new_worker = any(worker.key not in old_workers for worker in list_workers(instances))
    return has_new_worker or time.monotonic() > spawned_by


def run_proof(system: System, request: ProofRequest, folder: Path, results: ProofResults) -> None:
    """Make the crashes, and the kills under load if they are asked for or no worker can be paused."""
    settings = Settings.load()
    settings = replace(settings, var_dir=settings.var_dir.resolve())  # child processes start in another folder
    history_folder = fault_history.create(settings.var_dir, system.file)
    in_worker = system.tables.put.in_worker  # no load can send such a request
    with interrupt_on_signals(), lock_faults(history_folder):
        try:
            _check_running(system)
            if request.is_explicit:
                check_sendable(system)
            restarter = Restarter(system, history_folder, warn=echo)
            restarter.note_containers()
            line = GrowingLine()
            follower = Surveyor(system, settings, on_wait=partial(_announce_wait, restarter, line))
            on_request = partial(_check_after_request, restarter, request)
            session = ProofSession(follower, restarter, request._replace(on_request=on_request), results, line)
            effects = EffectTail(system.journals)
            with publish_named_effects(system.journals, list_named_effects(system)):
                has_table = session.run() if find_instances(system) or in_worker else False
            effects.read()
            if effects.is_damaged:
                results.add_note_once(Fact("damaged_effects"))
        except (SuiteError, OSError) as exc:
            results.add_note_once(Fact.of("proof_aborted", why=str(exc)))  # restoring may have added this note
            if not results.has_begun:
                results.notes.append(Fact("not_begun"))
            return
        if results.lacks_accepted_request:
            results.notes.append(Fact("not_begun"))
            return
        if request.with_crashes and (request.is_explicit or not has_table) and not in_worker:
            runner = under_load.LoadRunner(system, settings, history_folder, folder)
            _kill_under_load(system, request, runner, results)


def _check_running(system: System) -> None:
    """Raise SuiteError if stopped processes leave the proof without a worker, or without its web server."""
    running = under_load.list_running_processes(system)
    stopped = [process.name for process in system.tables.process if process.name not in running]
    if not stopped:
        return
    lacks_server = WEB_PROCESS in stopped and not is_serving(system)
    if lacks_server or not find_instances(system):
        names = ", ".join(f"`{name}`" for name in stopped)
        raise SuiteError(
            _("la aplicación no está en marcha: no se encuentra {names}. Arránquela y repita.", names=names)
        )


def _check_after_request(restarter: Restarter, request: ProofRequest) -> None:
    """Stop before a request is judged, if a service that it may need did not survive its start with the recorder."""
    restarter.check_first_starts()
    request.on_request()


def list_named_effects(system: System) -> list[str]:
    """Return the effects in `[app]` and in the `[[accept]]` tables."""
    app = system.tables.app
    declared = [*app.ignore_effects, *app.treat_as] if app else []
    accepted = [effect for table in system.tables.accept for effect in table.effects]
    return [*declared, *accepted]


def _announce_wait(
    restarter: Restarter, line: GrowingLine, tasks: Collection[str], seconds: float, *, is_reminder: bool = False
) -> None:
    restarter.check_workers()  # there is no point in waiting for a dead one
    names = clean(", ".join(tasks), 200) or _("la aplicación")
    if not is_reminder:
        announce = line.add if line.is_open else echo
        announce(_("(esperando a {tasks}, hasta {time})", tasks=names, time=spoken(seconds)))
        return
    reminder = _("(sigue esperando a {tasks}, hasta {time} más)", tasks=names, time=spoken(seconds))
    if line.is_open:  # a CI's log shows only whole lines, so the trial's result goes on a new one
        line.end(reminder)
        line.add("…")
    else:
        echo(reminder)


def _kill_under_load(
    system: System, request: ProofRequest, runner: under_load.LoadRunner, results: ProofResults
) -> None:
    """Run each planned fault during a load, and print and record its outcome."""
    workers = select_current_workers(read_workers(system.journals))
    steps = under_load.plan_proof(system, workers, request.causes)
    if not any(step.trial.spec.victim in (Victim.TASK, Victim.WORKER) for step in steps):
        results.notes.append(Fact("no_worker_process"))
    elif not results.rows and not results.notes:  # the file names only a pool process
        results.notes.append(Fact.of("no_pauses", node=workers[0].node))

    seconds = request.seconds or under_load.choose_load_duration(request.rate)
    settle = under_load.choose_settle_time(system, workers)
    _announce_plan(steps, request.rate, seconds, settle)
    load = under_load.make_load(request.rate, seconds, settle)
    for step in steps:
        title = step.fault.title if step.trial.is_fault else _("carga sin ningún fallo")
        echo(_("{name}: {title}…", name=step.fault.name, title=title))
        proof = runner.run(step, load)
        results.proofs.append(proof)
        echo(f"  {request.format_proof(proof)}")
    if refused := [proof for proof in results.proofs if proof.is_mostly_refused]:
        faults = ", ".join(f"`{proof.fault}`" for proof in refused)
        results.notes.append(Fact.of("mostly_refused", faults=faults, why=refused[0].refusal))


def _announce_plan(steps: Sequence[under_load.ProofStep], rate: float, seconds: float, settle: float) -> None:
    echo(
        _(
            "Se ejecutarán: {faults}. Cada uno lleva unas {n} peticiones en {seconds}, y hasta {settle} de espera.",
            faults=", ".join(step.fault.name for step in steps),
            n=count(max(1, round(rate * seconds))),
            seconds=spoken(seconds),
            settle=spoken(settle),
        )
    )
