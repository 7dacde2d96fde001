"""Run the planned trials in turn, judge each, and repeat those that were observed too early."""

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace

from celery_proof.processes.services import find_services
from celery_proof.proof.estimate import Forecast
from celery_proof.proof.inject.crasher import CrashContext, Crasher, NotInjectable
from celery_proof.proof.inject.injector import find_swept_errors, has_background_process
from celery_proof.proof.inject.kinds import load_crasher
from celery_proof.proof.judge.continuation import measure_claims
from celery_proof.proof.judge.uncrashed import UncrashedRequest
from celery_proof.proof.judge.verdict import judge_trial
from celery_proof.proof.model.evidence import Crash, Evidence
from celery_proof.proof.model.points import CrashPoint
from celery_proof.proof.model.row import CrashRow
from celery_proof.proof.observe.sending import LockedOut
from celery_proof.proof.planning import is_plain_restart
from celery_proof.proof.results import ProofResults
from celery_proof.proof.wording import format_outcome, format_point, list_sharing_notes
from comun.i18n.language import _
from experimento.causes.model import Fact
from experimento.causes.trials import Trial
from experimento.output.terminal import GrowingLine, echo

_CONFIRMATIONS = 2  # repeats of a crash after which the next request must fail too, for the crash to be the cause


class TrialLoop:
    """Adds the evidence and the row of each trial to the results. Methods raise SuiteError or OSError."""

    def __init__(
        self, context: CrashContext, results: ProofResults, line: GrowingLine, on_row: Callable[[], object]
    ) -> None:
        self._context = context
        self._follower = context.follower
        self._results = results
        self._progress_line = line
        self._on_row = on_row
        self._has_background = has_background_process(context.follower)
        self._sharing_by_row: dict[int, tuple[bool, ...]] = {}  # what was known about shared work, by a row's position

    def run(self, forecast: Forecast) -> None:
        """Make the crashes, in their order, and print each outcome. Stop if one breaks the application."""
        try:
            self._run_and_repeat(forecast)
        finally:
            self._withdraw_unawaited()

    def _withdraw_unawaited(self) -> None:
        """Call no crash harmful that a relay may have repaired, if the proof has ended before it could tell."""
        results = self._results
        for position, row in enumerate(results.rows):
            if row.point in self._context.relays.unawaited and row.effects and not row.breaks_later_requests:
                why = _("la prueba terminó sin saber si otro proceso completa el trabajo")
                self._follower.damage.note_outdated(row.sent_at)
                results.trials[row.point] = Evidence(Crash(row.point), why=why)
                results.rows[position] = judge_trial(results.trials[row.point], self._follower.usual)

    def _run_and_repeat(self, forecast: Forecast) -> None:
        results = self._results
        forecast.announce(results.points)
        trials = {point.trial for point in self._context.points}
        crashers = {trial: load_crasher(trial)(self._context) for trial in trials}
        if not self._run_planned(crashers, forecast):
            results.notes.append(Fact("application_broken"))
            return
        known_sharing = self._get_known_sharing()
        outdated = [position for position, sharing in self._sharing_by_row.items() if sharing != known_sharing]
        outdated = [position for position in outdated if not results.rows[position].breaks_later_requests]
        if not results.rows[-1].breaks_later_requests:
            self._repeat_crashes(
                [position for position in outdated if results.rows[position].effects], crashers, forecast
            )
        self._follower.check_lockout()
        if not any(row.breaks_later_requests for row in results.rows):
            for request in self._follower.uncrashed.list_doubtful():
                self._settle_doubt(request, self._context)

    def _run_planned(self, crashers: Mapping[Trial, Crasher], forecast: Forecast) -> bool:
        """Make each planned trial. Return False if one breaks the application before the last."""
        points = self._context.points
        rows = self._results.rows
        errors = [point for point in points if point.fault]
        with ExitStack() as relay_watch, ExitStack() as sweeper_watch:
            relay_watch.enter_context(self._watch_for_relay())
            for number, point in enumerate(points, start=1):
                if point in errors[:1]:
                    sweeper_watch.enter_context(self._watch_for_sweeper())
                if point.trial.spec.goes_last:  # it may destroy what a relay has published
                    relay_watch.close()
                first_new = len(rows)
                label = f"[{number}/{len(points)}]"
                if stand_in := self._find_stand_in(crashers[point.trial], point):
                    self._add_shared_row(stand_in, point, label)
                else:
                    with self._time_trial(point, forecast):
                        self._add_rows(crashers[point.trial], point, label)
                remaining = points[number:]
                has_broken = any(row.breaks_later_requests for row in rows[first_new:])
                is_still_broken = has_broken and not self._recover(len(rows) - 1, remaining)
                if remaining and is_still_broken:
                    return False
                if point in errors[-1:]:
                    sweeper_watch.close()
                forecast.update(remaining)
        return True

    def _find_stand_in(self, crasher: Crasher, point: CrashPoint) -> Evidence | None:
        """Return the earlier trial that makes the one at a point unnecessary, if there is one."""
        if not self._context.shares_trials:
            return None
        made_rows = [row for row in self._results.rows if row.point.trial is point.trial and not row.shared_with]
        harmless_trials = [self._results.trials[row.point] for row in made_rows if row.is_flawless]
        return next((trial for trial in reversed(harmless_trials) if crasher.can_stand_in(trial, point)), None)

    def _add_shared_row(self, stand_in: Evidence, point: CrashPoint, label: str) -> None:
        results = self._results
        results.trials[point] = replace(stand_in, stands_in_for=point)
        row = judge_trial(results.trials[point], self._follower.usual)
        results.rows.append(row)
        omission = Fact("shared_holds" if point.rival else "shared_deploys")
        if omission not in results.unexamined:
            results.unexamined.append(omission)
        self._progress_line.add(f"{label} {format_point(point)}:")
        self._report_row(row)

    @contextmanager
    def _time_trial(self, point: CrashPoint, forecast: Forecast) -> Iterator[None]:
        """Tell the forecast how long a trial takes, without the waits for a first relay and for a claim."""

        def measure_waits() -> float:
            return self._context.relays.wasted_seconds + self._follower.claim_seconds

        began = time.monotonic()
        earlier_waits = measure_waits()
        yield
        own_waits = measure_waits() - earlier_waits
        forecast.record(point, time.monotonic() - began - own_waits)

    def _recover(self, position: int, remaining: Sequence[CrashPoint]) -> bool:
        """Restart the processes that a row's error, or a trial ahead of their crashes, broke. Return whether it helped.

        For example, an error may leave a worker's only connection closed.
        """
        point = self._results.rows[position].point
        instances = self._follower.list_instances()
        if point.trial.hits_web and point.fault:
            instances += [web for web in find_services(self._follower.system) if web.process.name == point.task]
        instances = [instance for instance in instances if instance.process.start]
        if not (instances and (point.fault or any(map(is_plain_restart, remaining)))):
            return False
        for instance in instances:
            echo(_("Reiniciando «{name}» con pausas…", name=instance.process.name))
        self._context.restarter.stop(instances)
        self._context.restarter.start_all()
        failed = self._follower.check_next_request()
        for request in failed:
            self._follower.uncrashed.dismiss_similar(request)
        if not failed:
            self._blame_process(position)
        return not failed

    def _blame_process(self, position: int) -> None:
        """Note that a restart has cured what a row's trial broke, unless one of its locks has expired meanwhile."""
        results = self._results
        usual = self._follower.usual
        evidence = results.trials[results.rows[position].point]
        if usual and evidence.observation:
            claim_seconds = measure_claims(evidence.observation.operations, usual)
            if 0 < claim_seconds <= time.time() - evidence.sent_at:
                return
        results.trials[evidence.point] = replace(evidence, was_cured_by_restart=True)
        results.rows[position] = judge_trial(results.trials[evidence.point], usual)

    @contextmanager
    def _watch_for_relay(self) -> Iterator[None]:
        """Observe the application for the crashes that do not wait for a relay themselves."""
        with self._follower.make_observer() as observer:
            yield
            if self._follower.watcher:
                self._context.relays.finish(self._follower.watcher, observer)

    def _add_rows(self, crasher: Crasher, point: CrashPoint, label: str) -> None:
        """Make one crash, and then the further fault that its outcome may call for."""
        results = self._results
        sharing = self._get_known_sharing()
        if introduction := crasher.introduce(point):
            echo(introduction)
        self._progress_line.add(f"{label} {format_point(point)}:")
        try:
            row = self._make_crash(crasher, point)
            self._check_reachable(point)
        except NotInjectable as exc:
            results.impossible_points.add(point)
            self._progress_line.end(_("no se puede provocar") if exc.limit else _("no hay respuesta que perder"))
            if exc.limit and exc.limit not in results.unexamined:
                results.unexamined.append(exc.limit)
            return
        self._sharing_by_row[len(results.rows)] = sharing
        results.rows.append(row)
        self._report_row(row, may_change=self._may_be_repeated(row, sharing))
        follow_up = crasher.plan_follow_up(results.trials[point])
        if follow_up and not row.breaks_later_requests:
            results.points.insert(results.points.index(point) + 1, follow_up)
            self._add_rows(crasher, follow_up, label)

    def _check_reachable(self, point: CrashPoint) -> None:
        """Raise NotInjectable if every request found the point's row already there, as a `get_or_create` may."""
        if point.effect and point in self._context.forestalled:
            del self._results.trials[point]
            raise NotInjectable(Fact.of("forestalled", where=point.effect.where))

    @contextmanager
    def _watch_for_sweeper(self) -> Iterator[None]:
        """Observe the application during the errors. If a sweeper appears, only those that it took up are outdated."""
        rows = self._results.rows
        with self._follower.make_probe() as observer:
            yield
            swept = find_swept_errors(self._follower, observer, rows, self._results.trials)
        if swept is None:
            return
        for position, row in enumerate(rows):
            if row.error:
                self._sharing_by_row[position] = () if row.point in swept else self._get_known_sharing()

    def _make_crash(self, crasher: Crasher, point: CrashPoint) -> CrashRow:
        self._follower.time_limits.begin_trial()
        try:
            evidence = crasher.crash(point)
        except LockedOut:
            self._progress_line.end(_("la aplicación ya no acepta la petición"))
            raise
        self._results.trials[point] = evidence
        return judge_trial(evidence, self._follower.usual)

    def _may_be_repeated(self, row: CrashRow, sharing: tuple[bool, ...]) -> bool:
        """Return whether the proof has learned during a trial, or may yet learn, that other tasks take work over."""
        watcher = self._follower.watcher
        if not (watcher and row.effects):
            return False
        may_find_sweeper = not watcher.has_sweeper and (watcher.may_share_work or self._has_background)
        return may_find_sweeper or sharing != self._get_known_sharing()

    def _report_row(self, row: CrashRow, *, may_change: bool = False) -> None:
        outcome = "; ".join([format_outcome(row), *list_sharing_notes(row)])
        self._progress_line.end(_("{outcome} [provisional]", outcome=outcome) if may_change else outcome)
        self._on_row()

    def _settle_doubt(self, request: UncrashedRequest, context: CrashContext) -> None:
        """Repeat the crash after which a request went wrong, to see whether it was the cause."""
        uncrashed = self._follower.uncrashed
        point = request.suspect
        if point is None or request not in uncrashed.list_doubtful():
            return
        echo(
            _(
                "Repitiendo un fallo tras el que otra petición salió mal: {point}",
                point=format_point(point),
            )
        )
        if point.trial.hits_web:  # those crashes are otherwise made all together
            context = replace(context, points=[point])
        crasher = load_crasher(point.trial)(context)
        for _repeat in range(_CONFIRMATIONS):
            first_new = len(uncrashed.requests)
            self._follower.time_limits.begin_trial()
            if crasher.crash(point).why:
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
        watcher = self._follower.watcher
        return (watcher.may_share_work, watcher.has_sweeper) if watcher else ()

    def _repeat_crashes(self, positions: Sequence[int], crashers: Mapping[Trial, Crasher], forecast: Forecast) -> None:
        """Replace the rows that were judged before the proof knew that later tasks take work over."""
        if not positions:
            return
        echo(_("Repitiendo los ensayos cuyo trabajo pueden terminar otras tareas…"))
        rows = self._results.rows
        for number, position in enumerate(positions, start=1):
            forecast.update([rows[later].point for later in positions[number - 1 :]])
            point = rows[position].point
            self._progress_line.add(f"[{number}/{len(positions)}] {format_point(point)}:")
            first_evidence = self._results.trials[point]
            with self._time_trial(point, forecast):
                repeated = self._make_crash(crashers[point.trial], point)
            if repeated.was_made or not rows[position].next_tick:
                self._follower.damage.note_outdated(first_evidence.sent_at)
                rows[position] = repeated
            else:  # the work that it left stuck is in the way, and the next tick has already had its chance
                self._results.trials[point] = first_evidence
            self._context.relays.unawaited.discard(point)
            self._report_row(rows[position])
            if rows[position].breaks_later_requests:
                self._recover(position, remaining=())
                return
