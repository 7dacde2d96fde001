"""Lead one proof: follow a request, turn the pauses on, run the trials, and restore the application."""

import time

from celery_proof.processes.agents import check_agents
from celery_proof.processes.restarter import Restarter
from celery_proof.processes.services import find_services, has_pauses_enabled, runs_old_code
from celery_proof.proof.controls import recheck_values, revise_damage
from celery_proof.proof.coverage import list_service_names, note_trailing_effects, record_plan, select_points
from celery_proof.proof.estimate import Forecast, describe_countdowns, warn_of_claim
from celery_proof.proof.inject.crasher import CrashContext
from celery_proof.proof.inject.next_tick import record_idle_tick
from celery_proof.proof.inject.pauses import PauseControl
from celery_proof.proof.inject.task_crasher import ResponseWaits
from celery_proof.proof.judge.continuation import find_dated_claim
from celery_proof.proof.model.points import BASELINE
from celery_proof.proof.model.row import CrashOutcome, CrashRow
from celery_proof.proof.observe.sending import LockedOut
from celery_proof.proof.observe.surveyor import CrashPlan, Surveyor
from celery_proof.proof.planning import order_crashes
from celery_proof.proof.results import ProofRequest, ProofResults
from celery_proof.proof.shared_trials import plan_shared_deploys
from celery_proof.proof.trial_loop import TrialLoop
from celery_proof.proof.wording import suggest_ignoring
from comun.errors import SuiteError
from comun.i18n.language import _
from experimento.causes.model import Fact
from experimento.output.terminal import GrowingLine, echo


class ProofSession:
    """Prepares the application for the trials, and puts it back. Methods raise SuiteError or OSError."""

    def __init__(
        self, follower: Surveyor, restarter: Restarter, request: ProofRequest, results: ProofResults, line: GrowingLine
    ) -> None:
        self._follower = follower
        self._restarter = restarter
        self._request = request
        self._results = results
        self._progress_line = line
        self._system = follower.system
        self._worker_start_seconds = 1.0  # a guess, until it is measured
        self._usual_row: CrashRow | None = None  # that of the request from which the crashes were planned

    def run(self) -> bool:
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
            self._update_damage()
            self._restore_processes()

    def _update_baseline(self) -> None:
        """Make the first row sum up the requests without a crash. Without a table, add it only if one was harmed."""
        uncrashed = self._follower.uncrashed
        self._results.shortfalls = [request.row.effects for request in uncrashed.requests if request.row.effects]
        first_harmed = next((request.row for request in uncrashed.requests if request.is_harmed), None)
        if row := self._usual_row or first_harmed:
            self._results.rows[:1] = [uncrashed.summarize(row)]

    def _update_damage(self) -> None:
        self._results.damaged_requests = revise_damage(self._follower.damage.list_requests(), self._results)
        self._results.scheduled_tasks = dict(self._follower.postponed.scheduled)

    def _follow_and_crash(self) -> bool:
        if self._request.with_crashes:
            echo(_("Siguiendo una petición sin ninguna caída…"))
        else:
            echo(_("Siguiendo una petición normal…"))
        plan = self._follow_first_request()
        self._request.on_request()
        services = list_service_names(self._system)
        # A task that fails may have been published before its commit, which only the recorded effects can show.
        may_be_uncommitted = bool(services) and plan.baseline.outcome in (CrashOutcome.FAILED, CrashOutcome.LOST)
        can_try_view = bool(services) and plan.has_only_view
        if not (plan.points or may_be_uncommitted or can_try_view):
            self._record_plan(plan)
            return True
        if plan.points:  # refuse a wrong `--task` before anything is restarted
            select_points(plan.points, [task for task in self._request.tasks if task not in services])
        for warning in describe_countdowns(self._follower.countdowns):
            echo(warning)
        self._results.planned = plan.task_names
        self._results.task_names = self._follower.task_names
        try:
            return self._run_with_pauses(plan)
        except ResponseWaits:
            self._results.notes.append(Fact("response_waits"))
            return False
        finally:
            trailing_tasks = self._follower.trailing.list_tasks() - self._follower.handler_tasks
            self._results.task_names = self._follower.task_names | trailing_tasks
            self._results.note_postponed_tasks(self._follower.postponed.names)
            note_trailing_effects(self._follower, self._results)

    def _follow_first_request(self) -> CrashPlan:
        """A worker publishes a task only with pauses and under the lease, so `in_worker` needs both from the start."""
        if not self._system.tables.put.in_worker:
            return self._follower.follow_request()
        self._enable_pauses()
        with PauseControl(self._system.journals, self._follower.list_workers()):
            return self._follower.follow_request()

    def _run_with_pauses(self, plan: CrashPlan) -> bool:
        """Enable pauses, record the effects and make the crashes. Return False to fall back on kills under load."""
        self._enable_pauses()
        workers = self._follower.list_workers()
        self._restarter.check_workers()
        check_agents(self._system)  # again, since a `start` command may have loaded another agent
        incapable = [worker for worker in workers if not worker.records_effects]
        if incapable and self._request.with_overlaps:
            self._results.notes += [Fact.of("no_holds", node=worker.node) for worker in incapable]
            self._request = self._request._replace(with_overlaps=False)
            if not (self._request.with_crashes or self._request.with_errors):
                return True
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
            if workers and not incapable:
                plan = self._replan_with_effects(control)
            self._record_plan(plan)
            if self._results.points:
                self._run_trials(control)
        return True

    def _enable_pauses(self) -> None:
        """Restart the processes that lack `CELERY_ACCOUNTING_PAUSES=1`, or all if their code has changed.

        None is restarted if a worker that needs it has no `start` command.
        """
        # A trial's restart would load the edited code, whose effects would not match those of the baselines.
        is_outdated = runs_old_code(self._follower.list_workers(), self._system.journals)
        instances = []
        for instance in self._follower.list_instances():
            self._worker_start_seconds = max(self._worker_start_seconds, instance.measure_start())
            if (is_outdated and instance.process.start) or not all(worker.can_pause for worker in instance.workers):
                instances.append(instance)
        if not all(instance.process.start for instance in instances):
            return
        services = [service for service in find_services(self._system) if service.process.start]
        instances += [service for service in services if is_outdated or not has_pauses_enabled(service)]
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
        if self._request.with_overlaps:
            control.record_queries()
        plan = self._follower.record_effects(control.mark_request, self._request.add_predictions)
        if self._system.tables.put.every and self._follower.watcher:
            record_idle_tick(self._follower, self._follower.watcher, control)
        self._request.on_request()
        return plan

    def _record_plan(self, plan: CrashPlan) -> None:
        self._usual_row = plan.baseline
        self._update_baseline()
        record_plan(plan, self._follower, self._request, self._results)
        if (usual := self._follower.usual) and usual.lacks_work:  # every trial would look harmless
            self._results.points = []

    def _run_trials(self, control: PauseControl) -> None:
        def report_row() -> None:
            self._update_baseline()
            self._update_damage()
            self._request.on_row()

        if (usual := self._follower.usual) and usual.bookkeeping:
            echo(suggest_ignoring(usual.bookkeeping))
        watcher = self._follower.watcher
        shared_deploys = {}
        if usual and self._request.is_high_only:
            shared_deploys = plan_shared_deploys(self._results.points, usual, self._follower.list_workers())
        stand_ins_first = sorted(self._results.points, key=lambda point: point in shared_deploys)
        points = order_crashes(stand_ins_first, watcher.usual_probe.operations if watcher else ())
        interval = self._system.tables.put.every
        if usual and interval and (claim := find_dated_claim(usual, interval)):
            points = sorted(points, key=claim.may_be_left_by)
            warn_of_claim(claim, points)
        context = CrashContext(
            self._follower,
            self._restarter,
            control,
            points,
            self._request.tolerated_hold,
            shares_trials=self._request.is_high_only,
            shared_deploys=shared_deploys,
        )
        loop = TrialLoop(context, self._results, self._progress_line, report_row)
        loop.run(Forecast(self._follower, self._worker_start_seconds, shared_deploys.keys()))
        recheck_values(self._follower, self._results)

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
        self._results.start_failures = self._restarter.start_failures
        if changed := self._restarter.changed_settings:
            notes.append(Fact.of("restart_differs", settings=", ".join(sorted(changed))))
