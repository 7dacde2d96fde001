"""Fill the table of crashes: follow a request, turn the pauses on, make each crash, and restore the application."""

import json
import time
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from itertools import groupby

import click

from celery_accounting.effects.record import Effect
from comun.errors import SuiteError
from comun.i18n.language import _
from comun.text import clean
from experimento.causes.model import Fact
from experimento.causes.trials import Trial
from experimento.output.terminal import GrowingLine, echo
from experimento.processes.instance import Instance, list_workers
from experimento.processes.restarter import Restarter
from experimento.processes.services import find_services, has_pauses_enabled
from experimento.proof.estimate import Forecast
from experimento.proof.inject.crasher import CrashContext, Crasher, NotInjectable
from experimento.proof.inject.injector import find_swept_errors
from experimento.proof.inject.kinds import load_crasher
from experimento.proof.inject.pauses import PauseControl
from experimento.proof.inject.task_crasher import ResponseWaits
from experimento.proof.model.points import BASELINE, CrashOutcome, CrashPoint, CrashRow, name_effect
from experimento.proof.observe.follower import CrashPlan, Follower
from experimento.proof.observe.sending import LockedOut
from experimento.proof.observe.uncrashed import UncrashedRequest
from experimento.proof.planning import order_crashes
from experimento.proof.results import ProofRequest, ProofResults
from experimento.proof.wording import format_outcome, format_point

_CONFIRMATIONS = 2  # repeats of a crash after which the next request must fail too, for the crash to be the cause


class CrashTable:
    """Plans the crashes, makes them and records their rows. Methods raise SuiteError or OSError."""

    def __init__(
        self, follower: Follower, restarter: Restarter, request: ProofRequest, results: ProofResults, line: GrowingLine
    ) -> None:
        self._follower = follower
        self._restarter = restarter
        self._request = request
        self._results = results
        self._progress_line = line
        self._system = follower.system
        self._worker_start_seconds = 1.0  # a guess, until it is measured
        self._usual_row: CrashRow | None = None  # that of the request from which the crashes were planned
        self._sharing_by_row: dict[int, tuple[bool, ...]] = {}  # what was known about shared work, by a row's position

    def fill(self) -> bool:
        """Plan and make the crashes. Return False if pauses cannot be used, so that only kills under load remain."""
        try:
            return self._follow_and_crash()
        except LockedOut as exc:
            if not self._follower.uncrashed.has_success:
                self._results.notes.append(Fact("request_failed"))
            self._usual_row = self._usual_row or CrashRow(BASELINE, CrashOutcome.UNKNOWN, why=str(exc))
            raise
        finally:
            self._update_baseline()

    def _update_baseline(self) -> None:
        """Make the first row sum up the requests without a crash. Without a table, add it only if one was harmed."""
        uncrashed = self._follower.uncrashed
        first_harmed = next((request.row for request in uncrashed.requests if request.is_harmed), None)
        if row := self._usual_row or first_harmed:
            self._results.rows[:1] = [uncrashed.summarize(row)]

    def _report_row(self, row: CrashRow) -> None:
        self._progress_line.end(format_outcome(row))
        self._update_baseline()
        self._request.on_row()

    def _follow_and_crash(self) -> bool:
        echo(
            _("Siguiendo una petición sin ninguna caída…")
            if self._request.with_crashes
            else _("Siguiendo una petición normal…")
        )
        plan = self._follower.follow_request()
        self._request.on_request()
        services = self._list_service_names()
        # A task that fails may have been published before its commit, which only the recorded effects can show.
        may_be_uncommitted = bool(services) and plan.baseline.outcome in (CrashOutcome.FAILED, CrashOutcome.LOST)
        if not plan.points and not may_be_uncommitted:
            self._record_plan(plan)
            return True
        if plan.points:  # refuse a wrong `--task` before anything is restarted
            _select_points(plan.points, [task for task in self._request.tasks if task not in services])
        self._results.planned = plan.task_names
        self._results.task_names = self._follower.task_names
        try:
            return self._fill_with_pauses(plan)
        except ResponseWaits:
            self._results.notes.append(Fact("response_waits"))
            return False
        finally:
            trailing_tasks = self._follower.trailing.list_tasks() - self._follower.handler_tasks
            self._results.task_names = self._follower.task_names | trailing_tasks
            self._note_trailing_effects()
            self._restore_processes()

    def _fill_with_pauses(self, plan: CrashPlan) -> bool:
        """Enable pauses, record the effects and make the crashes. Return False to fall back on kills under load."""
        self._enable_pauses()
        workers = list_workers(self._follower.list_instances())
        incapable = [worker for worker in workers if not worker.injects_errors]
        if incapable and self._request.with_errors:
            # Errors alone then leave no result, which a note makes inconclusive.
            facts = self._results.unexamined if self._request.with_crashes else self._results.notes
            facts += [Fact.of("no_injection", node=worker.node) for worker in incapable]
            self._request = self._request._replace(with_errors=False)
            if not self._request.with_crashes:
                return True
        unpausable = [worker for worker in workers if not worker.can_pause]
        if unpausable and plan.points:
            self._results.notes += [Fact.of("no_pauses", node=worker.node) for worker in unpausable]
            return False
        if unpausable:  # the request fails even without a crash, so kills under load would add nothing
            self._record_plan(plan)
            return True
        with PauseControl(self._system.journals, workers) as control:
            if workers and all(worker.records_effects for worker in workers):
                plan = self._replan_with_effects(control)
            self._record_plan(plan)
            if self._results.points:
                self._make_crashes(control)
        return True

    def _enable_pauses(self) -> None:
        """Restart the processes that lack `CELERY_ACCOUNTING_PAUSES=1`.

        None is restarted if a worker that needs it has no `start` command, or too old an agent.
        """
        instances = []
        for instance in self._follower.list_instances():
            self._worker_start_seconds = max(self._worker_start_seconds, instance.measure_start())
            if not all(worker.can_pause for worker in instance.workers):
                instances.append(instance)
        if not all(map(_can_enable_pauses, instances)):
            return
        services = find_services(self._system)
        instances += [service for service in services if service.process.start and not has_pauses_enabled(service)]
        if not instances:
            return
        for instance in instances:
            echo(_("Reiniciando «{name}» con pausas…", name=instance.process.name))
        self._restarter.stop(instances)
        began = time.monotonic()
        self._restarter.start_all()
        self._worker_start_seconds = time.monotonic() - began

    def _replan_with_effects(self, control: PauseControl) -> CrashPlan:
        """Record the request's effects, and return a plan that also has the crashes between them."""
        if self._request.with_crashes:
            echo(_("Registrando los efectos de unas peticiones sin ninguna caída…"))
        else:
            echo(_("Registrando los efectos de unas peticiones normales…"))
        plan = self._follower.record_effects(control.mark_request)
        self._request.on_request()
        return plan

    def _record_plan(self, plan: CrashPlan) -> None:
        """Record the baseline request, the crashes to make, and notes on what they do not cover."""
        results = self._results
        self._usual_row = plan.baseline
        self._update_baseline()
        if not plan.points:
            results.notes.append(Fact("request_failed"))
            return
        wanted = plan._replace(points=[point for point in plan.points if self._is_wanted(point)])
        results.planned = wanted.task_names
        results.idle_tasks = {point.task for point in plan.points if point.process} - wanted.task_names
        web = self._follower.web
        if web in self._request.tasks and web not in wanted.task_names:
            message = _("«{name}» no tiene dos efectos entre los que provocar una caída.", name=web)
            if not self._request.with_crashes:
                message = _("«{name}» no tiene ningún efecto que hacer fallar.", name=web)
            raise click.BadParameter(message, param_hint="--task")
        results.points = [point for point in _select_points(plan.points, self._request.tasks) if self._is_wanted(point)]
        results.task_names = self._follower.task_names

        judge = self._follower.judge
        if judge is None:
            results.unexamined.append(Fact("no_effects"))
            return
        results.effects = judge.effect_count
        results.request_effects = judge.list_effects()
        if self._request.with_errors:
            results.hanging_calls = judge.list_hanging_calls()
            if not web and not self._system.tables.put.task:
                results.unexamined.append(Fact("no_web_errors"))
        if judge.has_guessed_sql:
            results.unexamined.append(Fact("no_rows"))
        if reason := self._explain_uncrashed_web(plan):
            results.unexamined.append(reason)
        if self._follower.has_relay:
            results.unexamined.append(Fact("relay"))

    def _is_wanted(self, point: CrashPoint) -> bool:
        return self._request.with_errors if point.fault else self._request.with_crashes

    def _explain_uncrashed_web(self, plan: CrashPlan) -> Fact | None:
        """Return why the plan has no crash of the web server; None if it has one, or the request is only a task."""
        if not self._request.with_crashes or any(point.trial is Trial.WEB_KILL for point in plan.points):
            return None
        if self._follower.web:
            return Fact.of("no_web_gap", name=self._follower.web)
        if self._system.tables.put.task:
            return None
        if names := self._list_service_names():
            return Fact.of("silent_web", names=", ".join(f"`{name}`" for name in names))
        return Fact("no_web")

    def _make_crashes(self, control: PauseControl) -> None:
        """Make the crashes, the least invasive first, and print each outcome. Stop if one breaks the application."""
        results = self._results
        forecast = Forecast(self._follower, self._worker_start_seconds)
        forecast.announce(results.points)
        points = order_crashes(results.points)
        context = CrashContext(self._follower, self._restarter, control, points, self._request.tolerated_hold)
        trials = {point.trial for point in points}
        crashers = {trial: load_crasher(trial)(context) for trial in trials}

        for is_error, group in groupby(enumerate(points, start=1), lambda entry: bool(entry[1].fault)):
            with self._watch_for_sweeper(context) if is_error else nullcontext():
                for number, point in group:
                    self._add_rows(crashers[point.trial], point, f"[{number}/{len(points)}]")
                    remaining = points[number:]
                    if remaining and results.rows[-1].breaks_later_requests:
                        results.notes.append(Fact("application_broken"))
                        return
                    forecast.update(remaining, results.rows)
        known_sharing = self._get_known_sharing()
        outdated = [position for position, sharing in self._sharing_by_row.items() if sharing != known_sharing]
        if not results.rows[-1].breaks_later_requests:
            self._repeat_crashes([position for position in outdated if results.rows[position].effects], crashers)
        self._follower.check_lockout()
        if not any(row.breaks_later_requests for row in results.rows):
            for request in self._follower.uncrashed.list_doubtful():
                self._settle_doubt(request, context)

    def _add_rows(self, crasher: Crasher, point: CrashPoint, label: str) -> None:
        """Make one crash, and then the further fault that its outcome may call for."""
        results = self._results
        sharing = self._get_known_sharing()
        if introduction := crasher.introduce(point):
            echo(introduction)
        self._progress_line.add(f"{label} {format_point(point)}:")
        try:
            row = self._make_crash(crasher, point)
        except NotInjectable as exc:
            self._progress_line.end(_("no se puede provocar") if exc.limit else _("no hay respuesta que perder"))
            if exc.limit and exc.limit not in results.unexamined:
                results.unexamined.append(exc.limit)
            return
        self._sharing_by_row[len(results.rows)] = sharing
        results.rows.append(row)
        self._report_row(row)
        follow_up = crasher.plan_follow_up(point)
        if follow_up and not row.breaks_later_requests:
            results.points.insert(results.points.index(point) + 1, follow_up)
            self._add_rows(crasher, follow_up, label)

    @contextmanager
    def _watch_for_sweeper(self, context: CrashContext) -> Iterator[None]:
        """Observe the application during the errors. If a sweeper appears, only those that it took up are outdated."""
        rows = self._results.rows
        with self._follower.make_probe() as observer:
            yield
            swept = find_swept_errors(context, observer, rows)
        if swept is None:
            return
        for position, row in enumerate(rows):
            if row.error:
                self._sharing_by_row[position] = () if row.point in swept else self._get_known_sharing()

    def _make_crash(self, crasher: Crasher, point: CrashPoint) -> CrashRow:
        try:
            return crasher.crash(point)
        except LockedOut:
            self._progress_line.end(_("la aplicación ya no acepta la petición"))
            raise

    def _settle_doubt(self, request: UncrashedRequest, context: CrashContext) -> None:
        """Repeat the crash after which a request went wrong, to see whether it was the cause."""
        uncrashed = self._follower.uncrashed
        point = request.suspect
        if point is None or request not in uncrashed.list_doubtful():
            return
        echo(
            _(
                "Una petición salió mal tras este fallo; se repite para ver si fue la causa: {point}",
                point=format_point(point),
            )
        )
        if point.trial.hits_web:  # those crashes are otherwise made all together
            context = replace(context, points=[point])
        crasher = load_crasher(point.trial)(context)
        for _repeat in range(_CONFIRMATIONS):
            first_new = len(uncrashed.requests)
            if not crasher.crash(point).was_made:
                return
            self._follower.check_next_request()
            if not any(later.symptom == request.symptom for later in uncrashed.requests[first_new:]):
                request.suspect = None
                return
        uncrashed.dismiss_similar(request)
        self._results.unexamined.append(
            Fact.of("follows_crash", point=format_point(point), why=request.describe_failure())
        )

    def _get_known_sharing(self) -> tuple[bool, ...]:
        judge = self._follower.judge
        return (judge.may_share_work, judge.has_sweeper) if judge else ()

    def _repeat_crashes(self, positions: Sequence[int], crashers: Mapping[Trial, Crasher]) -> None:
        """Replace the rows that were judged before the proof knew that later tasks take work over."""
        if not positions:
            return
        echo(_("Otras tareas terminan el trabajo pendiente. Repitiendo los casos que se juzgaron sin esperarlas…"))
        rows = self._results.rows
        for number, position in enumerate(positions, start=1):
            point = rows[position].point
            self._progress_line.add(f"[{number}/{len(positions)}] {format_point(point)}:")
            rows[position] = self._make_crash(crashers[point.trial], point)
            self._report_row(rows[position])
            if rows[position].breaks_later_requests:
                return

    def _note_trailing_effects(self) -> None:
        """Report the effects outside tasks that were not compared.

        The web server's effects get a note, since its crash would lose them. Others are only listed as unexamined.
        """
        results = self._results
        source_lines_by_service: dict[str, list[str]] = {}
        for name, effect in self._follower.trailing.list_effects(self._follower.judge, self._follower.web):
            if name == self._follower.web:
                results.add_note_once(_describe_late_effect(effect))
            else:
                source_lines_by_service.setdefault(name, []).append(f"`{effect.where}`")
        if source_lines_by_service:  # these replace the general remark about a relay
            results.unexamined = [fact for fact in results.unexamined if fact.code != "relay"]
        for name, lines in source_lines_by_service.items():
            distinct_lines = ", ".join(dict.fromkeys(lines))
            results.unexamined.append(Fact.of("other_process", name=name, lines=distinct_lines))

    def _restore_processes(self) -> None:
        """Leave the application running without pauses, and note whatever could not be put back."""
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

    def _list_service_names(self) -> list[str]:
        return [instance.process.name for instance in find_services(self._system)]


def _can_enable_pauses(instance: Instance) -> bool:
    """Return whether the suite can restart an instance, and its celery_accounting is recent enough to pause."""
    return bool(instance.process.start) and all(worker.can_pause is not None for worker in instance.workers)


def _describe_late_effect(effect: Effect) -> Fact:
    """Return the note on a late effect of the web server. `ignore_effects` accepts only a kind that the agent sees."""
    code = "late_web" if effect.kind.is_seen else "late_unseen"
    ignore_entry = json.dumps(name_effect(effect.kind, effect.target), ensure_ascii=False)
    return Fact.of(code, where=effect.where, effect=ignore_entry)


def _select_points(points: Sequence[CrashPoint], tasks: Collection[str]) -> list[CrashPoint]:
    """Return the crashes of some tasks, or all. Raises click.BadParameter if the request lacks one of them."""
    if not tasks:
        return list(points)
    names = list(dict.fromkeys(point.task for point in points))
    chosen = set()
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
    return [point for point in points if point.task in chosen]
