"""Run a whole proof, and print its progress."""

import json
import time
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from math import ceil
from pathlib import Path
from statistics import fmean
from typing import NamedTuple

import click

from comun.config.durations import spoken
from comun.config.settings import Settings
from comun.errors import SuiteError
from comun.i18n.figures import count
from comun.i18n.language import _
from comun.text import clean
from experimento.causes.catalogue import Diagnosis
from experimento.causes.model import Fact, Trial
from experimento.faults.runner import run_fault
from experimento.faults.sandbox import Sandbox
from experimento.faults.target import FaultScope
from experimento.interrupt import interrupt_on_signals
from experimento.journal.worker_records import read_workers
from experimento.journal.workers import Worker, select_current_workers
from experimento.output.terminal import GrowingLine, echo
from experimento.processes.find import find_instances
from experimento.processes.instance import BROKER
from experimento.processes.restarter import Restarter
from experimento.processes.services import RELAY_PROCESS, WEB_PROCESS, find_services, has_opt_in, is_serving
from experimento.processes.waiting import READY, wait_until
from experimento.proof import under_load
from experimento.proof.crashes import ResponseWaits, TaskCrasher
from experimento.proof.follower import Follower
from experimento.proof.outcome import blame_later_failure
from experimento.proof.pauses import PauseControl
from experimento.proof.points import BASELINE, CrashOutcome, CrashPoint, CrashRow, RequestEffect, name_effect
from experimento.proof.steps import CrashStep
from experimento.proof.under_load import Proof
from experimento.proof.web import WebCrasher
from experimento.proof.wording import format_outcome, format_point
from experimento.supervision import fault_history, rollback
from experimento.supervision.fault_events import lock_faults
from experimento.system.reading import System

_NAMES_PER_NOTE = 4  # a report cuts a longer text
_CRASH = 0.5  # seconds that pausing, killing and judging add to a request
_SHUTDOWN = 3.0  # seconds that a graceful shutdown, or a broker's restart, adds to a worker's restart
_SPAWN = 10.0  # seconds in which the process of a `start` command appears
_DRIFT = 0.25  # share by which the remaining time must differ from the announced one to be announced again
_NOTICEABLE = 15.0  # seconds; a smaller difference is not announced


class ProofRequest(NamedTuple):
    """The options of the proof. The first four concern the kills under load."""

    rate: float
    seconds: float | None
    is_explicit: bool
    causes: Collection[Diagnosis]  # that are or were a risk
    tolerated_hold: float  # seconds: a visibility timeout that the diagnosis lists only as a limit
    format_proof: Callable[[Proof], str]  # words the result of a kill under load
    tasks: Collection[str] = ()  # the only ones to crash, each by its name or the last parts of it; empty: all
    on_request: Callable[[], object] = lambda: None  # called when the request has been followed without a crash
    on_row: Callable[[], object] = lambda: None  # called when a row has been added to the results


@dataclass
class ProofResults:
    """What the proof has found so far. It outlives an interrupt."""

    points: list[CrashPoint] = field(default_factory=list)
    rows: list[CrashRow] = field(default_factory=list)
    proofs: list[Proof] = field(default_factory=list)
    notes: list[Fact] = field(default_factory=list)
    unexamined: list[Fact] = field(default_factory=list)
    effects: int = 0  # of one request; 0 also if they were not recorded
    request_effects: Sequence[RequestEffect] = ()
    task_names: Collection[str] = ()  # of the request
    planned: frozenset[str] = frozenset()  # those that can be crashed

    def list_notes(self) -> list[Fact]:
        """Return the notes, and the tasks that the table lacks."""
        if not (self.rows and self.points):  # without a table, another note says why
            return self.notes
        missing = {*self.task_names, *self.planned} - {row.point.task for row in self.rows if row.was_made}
        notes = list(self.notes)
        for code, tasks in (("not_crashed", missing & self.planned), ("not_planned", missing - self.planned)):
            names = [f"`{name}`" for name in sorted(tasks)]
            starts = range(0, len(names), _NAMES_PER_NOTE)
            notes += (Fact.of(code, tasks=", ".join(names[start : start + _NAMES_PER_NOTE])) for start in starts)
        return notes

    def sort_rows(self) -> tuple[CrashRow, ...]:
        """Return the rows in the order of the request's tasks and steps, rather than as they were made."""
        return tuple(sorted(self.rows, key=lambda row: [BASELINE, *self.points].index(row.point)))


def recover(system: System) -> None:
    """Undo the leftovers of a killed proof or fault run, and wait for any workers that this restarts."""
    known = {worker.key for worker in read_workers(system.journals)}
    messages = rollback.replay(fault_history.folder(Settings.load().var_dir.resolve(), system.file), experiments=False)
    for message in messages:
        echo(message)

    def are_ready() -> bool:
        tables = (table for table in system.tables.process if table.name != BROKER and table.part != "child")
        instances = [instance for table in tables for instance in find_instances(system, table.name)]
        workers = [one.workers for one in instances if one.process.name not in (WEB_PROCESS, RELAY_PROCESS)]
        has_new = any(worker.key not in known for group in workers for worker in group)
        return all(workers) and is_serving(system) and (has_new or time.monotonic() > began + _SPAWN)

    began = time.monotonic()
    if messages:
        with suppress(SuiteError):  # the proof reports it
            wait_until(are_ready, READY)


def run_proof(system: System, request: ProofRequest, folder: Path, results: ProofResults) -> None:
    """Make the crashes, and the kills under load if they are asked for or no worker can be paused."""
    settings = Settings.load()
    settings = replace(settings, var_dir=settings.var_dir.resolve())  # child processes start in another folder
    history_folder = fault_history.create(settings.var_dir, system.file)
    with interrupt_on_signals(), lock_faults(history_folder):
        try:
            restarter = Restarter(system, history_folder, echo)
            restarter.note_containers()
            line = GrowingLine()
            follower = Follower(system, settings, partial(_announce_wait, line))
            table = _CrashTable(follower, restarter, request, results, line)
            has_table = bool(find_instances(system)) and table.make()
        except (SuiteError, OSError) as exc:
            if (note := Fact.of("proof_aborted", why=str(exc))) not in results.notes:  # restoring may fail alike
                results.notes.append(note)
            return
        if request.is_explicit or not has_table:
            variables = FaultScope(settings, system.file.resolve()).environment
            _kill_under_load(system, request, Sandbox(history_folder, settings, variables=variables), folder, results)


class _CrashTable:
    """Plans the crashes, makes them and records their rows. Methods raise SuiteError or OSError."""

    def __init__(
        self, follower: Follower, restarter: Restarter, request: ProofRequest, results: ProofResults, line: GrowingLine
    ) -> None:
        self._line = line  # of the crash in progress
        self._follower, self._restarter, self._request, self._results = follower, restarter, request, results
        self._system = follower.system
        self._start_seconds = 1.0  # of a worker; at least this
        self._end = 0.0  # as it was last announced

    def make(self) -> bool:
        """Plan and make the crashes. Return False if the workers cannot be paused."""
        results = self._results
        echo(_("Siguiendo una petición sin ninguna caída…"))
        baseline, points = self._follower.follow_request()
        self._request.on_request()
        services = [instance.process.name for instance in find_services(self._system)]
        # A task that fails may have been published before its commit, which only the recorded effects can show.
        if not (points or (services and baseline.outcome in (CrashOutcome.FAILED, CrashOutcome.LOST))):
            self._plan(baseline, points)
            return True
        _select_points(points, [task for task in self._request.tasks if points and task not in services])
        results.planned, results.task_names = frozenset(point.task for point in points), self._follower.task_names
        try:
            if unpausable := self._enable_pauses():
                results.notes += [Fact.of("no_pauses", node=worker.node) for worker in unpausable if points]
                if not points:
                    self._plan(baseline, points)
                return not points
            workers = [worker for instance in self._follower.list_instances() for worker in instance.workers]
            with PauseControl(self._system.journals, workers) as control:
                if workers and all(worker.records_effects for worker in workers):
                    echo(_("Registrando los efectos de unas peticiones sin ninguna caída…"))
                    row, recorded = self._follower.record_effects(control.mark_request)
                    if points or not recorded:  # otherwise the request fails only now and then
                        baseline, points = row, recorded
                    self._request.on_request()
                self._plan(baseline, points)
                if points:
                    self._make_crashes(control)
        except ResponseWaits:
            results.notes.append(Fact("response_waits"))
            return False
        finally:
            results.task_names = self._follower.task_names | self._follower.list_trailing_tasks()
            self._note_trailing_effects()
            self._restore()
        return True

    def _enable_pauses(self) -> list[Worker]:
        """Restart the processes that need the variable, and return the workers that still cannot be paused."""
        serving = self._follower.list_instances()
        self._start_seconds = max([self._start_seconds, *(one.measure_start() for one in serving)])
        instances = [one for one in serving if not all(worker.can_pause for worker in one.workers)]
        if all(one.process.start and None not in (worker.can_pause for worker in one.workers) for one in instances):
            instances += [one for one in find_services(self._system) if one.process.start and not has_opt_in(one)]
            for instance in instances:
                echo(_("Reiniciando «{name}» con pausas…", name=instance.process.name))
            self._restarter.stop(instances)
            began = time.monotonic()
            self._restarter.start_all()
            self._start_seconds = time.monotonic() - began if instances else self._start_seconds
        return [worker for one in self._follower.list_instances() for worker in one.workers if not worker.can_pause]

    def _plan(self, baseline: CrashRow, points: Sequence[CrashPoint]) -> None:
        """Record the baseline request, the crashes to make, and notes on what they do not cover."""
        follower, results, put = self._follower, self._results, self._system.tables.put
        results.rows.append(baseline)
        if not points:
            results.notes.append(Fact("request_failed"))
            return
        results.planned = frozenset(point.task for point in points)
        if follower.web in {*self._request.tasks} - results.planned:
            message = _("«{name}» no tiene dos efectos entre los que provocar una caída.", name=follower.web)
            raise click.BadParameter(message, param_hint="--task")
        results.points = _select_points(points, self._request.tasks)
        results.task_names = follower.task_names
        results.effects = follower.judge.effect_count if follower.judge else 0
        results.request_effects = follower.judge.list_effects() if follower.judge else ()
        if not follower.judge:
            results.unexamined.append(Fact("no_effects"))
        elif not (follower.web or put.task):
            names = [f"`{instance.process.name}`" for instance in find_services(self._system)]
            results.unexamined.append(Fact.of("silent_web", names=", ".join(names)) if names else Fact("no_web"))
        elif follower.web and not any(point.trial is Trial.WEB_KILL for point in points):
            results.unexamined.append(Fact.of("no_web_gap", name=follower.web))
        if follower.judge and follower.has_relay:
            results.unexamined.append(Fact("relay"))

    def _note_trailing_effects(self) -> None:
        """Note the uncompared effects outside tasks. A web server crash would lose its own, but not a relay's."""
        results, lines = self._results, dict[str, list[str]]()
        for name, effect in self._follower.list_trailing_effects():
            if name != self._follower.web:
                lines.setdefault(name, []).append(f"`{effect.where}`")
                continue
            entry = json.dumps(name_effect(effect.kind, effect.target), ensure_ascii=False)
            code = "late_web" if effect.kind.is_seen else "late_unseen"  # which `ignore_effects` does not take
            if (note := Fact.of(code, where=effect.where, effect=entry)) not in results.notes:
                results.notes.append(note)
        if lines:  # they say more
            results.unexamined = [fact for fact in results.unexamined if fact.code != "relay"]
        for name, own in lines.items():
            results.unexamined.append(Fact.of("other_process", name=name, lines=", ".join(dict.fromkeys(own))))

    def _restore(self) -> None:
        notes = self._results.notes
        try:
            self._restarter.restore()
        except KeyboardInterrupt:
            notes.append(Fact("not_restored"))
            raise
        except SuiteError as exc:  # it must not hide an earlier error, nor an interrupt
            notes.append(Fact.of("proof_aborted", why=str(exc)))
        if changed := self._restarter.changed_settings:
            notes.append(Fact.of("restart_differs", settings=", ".join(sorted(changed))))

    def _make_crashes(self, control: PauseControl) -> None:
        """Announce the crashes and make them, the least invasive first. One that breaks the application is the last."""
        follower, results = self._follower, self._results
        points = sorted(results.points, key=_rank_point)
        self._announce_crashes(points)
        tasks = TaskCrasher(follower, self._restarter, control, points, self._request.tolerated_hold)
        web_points, web_rows = [point for point in points if point.trial is Trial.WEB_KILL], list[CrashRow]()
        for number, point in enumerate(points, 1):
            if len(web_points) > 1 and point == web_points[0]:
                echo(
                    _(
                        "Provocando las {n} caídas del servidor web; sus resultados salen juntos.",
                        n=count(len(web_points)),
                    )
                )
            self._line.add(f"[{number}/{len(points)}] {format_point(point)}:")
            if point in web_points and follower.judge:
                web = WebCrasher(follower, follower.judge, self._restarter, control)
                web_rows = web_rows or web.crash_all(web_points, self._check_later_requests)
                row = web_rows[web_points.index(point)]
            else:
                row = self._check_later_requests(tasks.crash(point))
            results.rows.append(row)
            self._line.end(format_outcome(row))
            self._request.on_row()
            if row.breaks_later_requests:
                results.notes += [Fact("application_broken")] * (number < len(points))
                return
            self._announce_drift(points[number:])

    def _check_later_requests(self, row: CrashRow) -> CrashRow:
        """After a crash between two effects, send another request, and mark the row if that request fails."""
        judge = self._follower.judge
        if not (judge and row.was_made and row.point.step is CrashStep.EFFECT):
            return row
        why = self._follower.check_next_request()
        return blame_later_failure(row, why) if why and not judge.has_early_publication else row

    def _announce_crashes(self, points: Sequence[CrashPoint]) -> None:
        seconds = self._estimate(points)
        echo(
            _(
                "Caídas: {n}, en los pasos de {tasks}. Reinicios: {restarts}. Duración estimada: {time}.",
                n=count(len(points)),
                tasks=clean(", ".join(dict.fromkeys(point.task for point in self._results.points)), 500),
                restarts=count(sum(point.trial is not Trial.CHILD_KILL for point in points)),
                time=spoken(ceil(seconds)),
            )
        )
        self._end = time.monotonic() + seconds

    def _announce_drift(self, points: Sequence[CrashPoint]) -> None:
        if points and points[0].trial is self._results.rows[-1].point.trial is Trial.WEB_KILL:
            return  # they have all been made
        seconds = self._estimate(points)
        if seconds and abs(time.monotonic() + seconds - self._end) > max(_NOTICEABLE, _DRIFT * seconds):
            echo(_("Tiempo restante estimado: {time}.", time=spoken(ceil(seconds))))
            self._end = time.monotonic() + seconds

    def _estimate(self, points: Sequence[CrashPoint]) -> float:
        has_web = any(point.trial is Trial.WEB_KILL for point in points)
        seconds = estimate_seconds(points, self._results.rows, self._follower.request_seconds, self._start_seconds)
        return seconds + has_web * self._system.tables.require.deadline


def _rank_point(point: CrashPoint) -> tuple[bool, bool, int]:
    """Return a sort key that puts last the crashes that can damage data: between two effects, then the broker's."""
    return point.trial is Trial.BROKER_KILL, point.step is CrashStep.EFFECT, list(Trial).index(point.trial)


def _select_points(points: Sequence[CrashPoint], tasks: Collection[str]) -> list[CrashPoint]:
    """Return the crashes of some tasks, or all. Raises click.BadParameter if the request lacks one of them."""
    names, chosen = list(dict.fromkeys(point.task for point in points)), set()
    for task in tasks:
        matches = [task] if task in names else [name for name in names if name.endswith(f".{task}")]
        if not matches:
            message = _(
                "La petición no tiene ninguna tarea «{task}». Tiene: {tasks}.",
                task=clean(task, 200),
                tasks=clean(", ".join(names), 1_000),
            )
            raise click.BadParameter(message, param_hint="--task")
        chosen.update(matches)
    return [point for point in points if point.task in chosen or not tasks]


def estimate_seconds(points: Sequence[CrashPoint], rows: Sequence[CrashRow], request: float, start: float) -> float:
    """Estimate the seconds that the crashes take, from the mean duration of finished `rows` of the same kind.

    Without such rows, use the seconds that a `request` and a worker's `start` take.
    """
    measured = {trial: [row.seconds for row in rows if row.point.trial is trial and row.was_made] for trial in Trial}
    crash = fmean(measured[Trial.CHILD_KILL] or [request + _CRASH])
    restart = fmean(measured[Trial.WORKER_KILL] or [crash + start])
    defaults = {Trial.CHILD_KILL: crash, Trial.WORKER_KILL: restart}
    return sum(fmean(measured[point.trial] or [defaults.get(point.trial, restart + _SHUTDOWN)]) for point in points)


def _announce_wait(line: GrowingLine, tasks: Collection[str], seconds: float) -> None:
    names = clean(", ".join(tasks), 200) or _("la aplicación")
    announce = line.add if line.is_open else echo
    announce(_("(esperando a {tasks}, hasta {time})", tasks=names, time=spoken(seconds)))


def _kill_under_load(
    system: System, request: ProofRequest, sandbox: Sandbox, folder: Path, results: ProofResults
) -> None:
    workers = select_current_workers(read_workers(system.journals))
    steps = under_load.plan_proof(system, workers, request.causes)
    if not any(step.trial in (Trial.WORKER_KILL, Trial.CHILD_KILL) for step in steps):
        results.notes.append(Fact("no_worker_process"))
    elif not results.rows and not results.notes:  # the file names only a pool process
        results.notes.append(Fact.of("no_pauses", node=workers[0].node))
    seconds = request.seconds or under_load.choose_load_duration(request.rate)
    settle = under_load.choose_settle_time(system, workers)
    _announce_plan(steps, request.rate, seconds, settle)
    load = under_load.make_load(request.rate, seconds, settle)
    for trial, fault in steps:
        title = _("carga sin ningún fallo") if trial is Trial.BASELINE else fault.title
        echo(_("{name}: {title}…", name=fault.name, title=title))
        results.proofs.append(
            under_load.summarize_proof(trial, run_fault(fault, load, sandbox, folder / fault.name), folder)
        )
        echo(f"  {request.format_proof(results.proofs[-1])}")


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
