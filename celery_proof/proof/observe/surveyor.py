"""Send requests without a fault, to learn their tasks and effects and where they can be crashed.

This is the first part of a proof. `session` calls `follow_request` to learn the tasks, restarts the application with
the agent recording, and calls `record_effects` to learn the effects. Each returns the faults to try, which `planning`
lists. `follower` defines the terms.
"""

import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import NamedTuple

from celery_accounting.event import Kind
from celery_proof.processes.services import RELAY_PROCESS, WEB_PROCESS, find_services
from celery_proof.proof.compare.baseline import Baseline
from celery_proof.proof.compare.usual import UsualRequest
from celery_proof.proof.model.declarations import Declarations
from celery_proof.proof.model.points import CrashPoint
from celery_proof.proof.model.recording import list_effects, select_outside_tasks
from celery_proof.proof.model.row import CrashOutcome, CrashRow
from celery_proof.proof.observe.baselines import BaselineSearch, RecordedRequest
from celery_proof.proof.observe.effects import EffectWatcher, suggests_relay
from celery_proof.proof.observe.follower import MAX_FAILURES, MAX_HARMED, RETRY_INTERVAL, Follower
from celery_proof.proof.observe.probe import CONFIRMATION, Probe
from celery_proof.proof.planning import plan_crashes, plan_web_faults
from experimento.journal.trace import Trace
from experimento.processes.find import find_instances
from experimento.processes.instance import BROKER, Instance
from experimento.processes.waiting import READY

_MAX_BASELINES = 8  # the most requests to send in search of two with the same effects
_MAX_FIRST_HARMED = 4  # requests in a row that may fail by themselves, while none has ended well
_SLOW_FAILURE = 120.0  # seconds; a first request that takes longer to fail, as after retries, is the only one
_Predictor = Callable[[UsualRequest], UsualRequest]  # as `ProofRequest.add_predictions`


class CrashPlan(NamedTuple):
    """The row of a request without a fault, and the crashes, errors and overlaps to try: none if it went wrong."""

    baseline: CrashRow
    points: Sequence[CrashPoint] = ()

    @property
    def has_only_view(self) -> bool:
        """Whether the request ended well without running any task, since all are due much later.

        That needs the tasks to be due after `[app] longest` too, and every witness to be satisfied without them. Only
        the view then gets trials.
        """
        return self.baseline.outcome is CrashOutcome.ONCE and not self.points

    @property
    def task_names(self) -> frozenset[str]:
        return frozenset(point.task for point in self.points)


class Surveyor(Follower):
    """A follower that also learns the request, and plans its faults."""

    def follow_request(self) -> CrashPlan:
        """Return the crashes to try in the request's tasks, which it learns by sending a request without a fault."""
        self._journals.read()
        self._siblings.earlier.update(self._journals.sample)  # the tasks so far are not this request's
        row, probe = self._follow_until_success(finds_siblings=True)
        siblings_by_request = [probe.siblings]

        # What looks like a sibling may be another client's task. An idle period and a second request show that.
        if probe.siblings and row.outcome is CrashOutcome.ONCE:
            self._learn_foreign_tasks(probe)
            row, probe = self._follow_until_success(finds_siblings=True)
            siblings_by_request.append(probe.siblings)

        self.queues |= probe.trace.queues - {""}
        if probe.has_only_postponed_tasks:  # no other task shows which workers are the application's
            self.queues |= {event.detail for event in probe.postponed_events if event.kind == Kind.RECEIVED} - {""}
        if row.outcome is not CrashOutcome.ONCE:
            return CrashPlan(row)

        self._siblings.learn(siblings_by_request, has_journal=probe.has_journal, has_id=probe.has_id)
        self._siblings.late = probe.late_tasks
        self.request_seconds = row.seconds
        self.countdowns = self.postponed.find_awaited_delays(probe.own_tasks)
        self._knows_tasks = True
        return CrashPlan(row, self._plan_task_crashes(probe))

    def record_effects(self, on_request: Callable[[], object], add_predictions: _Predictor) -> CrashPlan:
        """Return the faults to try in the web server and the tasks, now that the agent records their effects.

        It sends requests until two have the same effects, and keeps the baselines with which each trial is compared.
        `on_request` is called before each request from now on.
        """
        services = find_services(self.system)
        self._on_request = on_request
        self._expects_late_effects = bool(services)
        search = BaselineSearch(self._siblings)
        self._uncompared.clear()  # nothing was recorded of them
        for _request in range(_MAX_BASELINES):
            row, probe = self._follow_recorded_request(services)
            if row.outcome is not CrashOutcome.ONCE:
                return CrashPlan(row)
            baseline_row = replace(row, is_compared=True)
            search.add(self._make_baseline(probe, services))
            if search.has_matching_pair:
                break

        baselines = search.choose_baselines()
        watcher = self._start_watcher(baselines, add_predictions)
        self._compare_earlier_requests(watcher)
        web_points = plan_web_faults(self.web, watcher.gaps)
        task_points = self._plan_task_crashes(baselines[-1].probe)
        return CrashPlan(baseline_row, web_points + task_points)

    def _learn_foreign_tasks(self, last_request: Probe) -> None:
        """Send nothing for a while, and remember the names of the tasks that are published all the same."""
        relay_delay = last_request.seconds if last_request.late_tasks else 0.0
        with self.make_probe() as idle:
            self._siblings.foreign = idle.list_foreign_tasks(CONFIRMATION + relay_delay)

    def _follow_recorded_request(self, services: Sequence[Instance]) -> tuple[CrashRow, Probe]:
        """Return the row and the probe of a new request, which can be a baseline if it ended well."""
        row, probe = self._follow_until_success(start_timeout=READY)
        if row.outcome is not CrashOutcome.ONCE:
            return row, probe
        suspects_relay = self._suspects_relay(probe, services)
        if self._knows_tasks and not suspects_relay:
            return row, probe

        # This request may have tasks that nobody waited for. So learn the tasks anew, and then send another.
        if suspects_relay:
            self._siblings.awaits_relay = True
        self.follow_request()
        return self._follow_until_success()

    def _follow_until_success(
        self, *, finds_siblings: bool = False, start_timeout: float = 0.0
    ) -> tuple[CrashRow, Probe]:
        """Return the row and the probe of the first request that ends well, or of the last if too many do not.

        An application that has worked once gets more tries. `_follow_once` explains the arguments.
        """
        if self.uncrashed.has_success:
            max_requests = MAX_HARMED
            max_undecided = MAX_FAILURES
        else:
            max_requests = _MAX_FIRST_HARMED
            max_undecided = 1

        undecided = 0
        for _try in range(max_requests):
            self.time_limits.begin_trial()
            request, probe = self._follow_once(finds_siblings=finds_siblings, start_timeout=start_timeout)
            if request.has_ended_well:
                break
            if not request.is_harmed:
                undecided += 1
            if undecided == max_undecided:  # each may take the whole deadline
                break
            has_failed_slowly = request.row.seconds > _SLOW_FAILURE
            if has_failed_slowly and not self.uncrashed.has_success:
                break
        return request.row, probe

    def _compare_earlier_requests(self, watcher: EffectWatcher) -> None:
        """Store the missing effects of the requests that went wrong before the baselines were chosen.

        Those that ended well may differ harmlessly, as when the first one fills a cache.
        """
        for request, probe in self._uncompared:
            if request.is_harmed or watcher.usual.find_idle_early_task(probe.observe()):
                self._add_missing_effects(watcher, request, probe)
                self.damage.note_uncrashed(probe, request.row)

    def _start_watcher(self, requests: Sequence[RecordedRequest], add_predictions: _Predictor) -> EffectWatcher:
        """Return a watcher that has these requests as its baselines. Also learn how long to wait for late effects."""
        last_probe = requests[-1].probe
        points = self._plan_task_crashes(last_probe)

        # A late effect that a baseline has seen cannot take longer than the proof has run so far.
        # One that goes on after that time is foreign, such as a thread's heartbeat.
        longest_delay = time.time() - self._sources.started
        delays = self._measure_delays(requests, longest_delay)
        own_delays = [delay for delay in delays.values() if delay <= longest_delay]
        foreign_sites = frozenset(site for site, delay in delays.items() if delay > longest_delay)
        self.trailing.foreign_sites = set(foreign_sites)

        baselines = [replace(request.baseline, foreign_sites=foreign_sites) for request in requests]
        usual = add_predictions(self._make_usual_request(baselines, points))
        self.watcher = EffectWatcher(self.system, usual, last_probe)
        self.time_limits.usual = usual
        self._expects_late_effects = any(baseline.late_sites for baseline in baselines)
        self._lateness = max(own_delays, default=0.0)
        return self.watcher

    def _make_usual_request(self, baselines: Sequence[Baseline], points: Sequence[CrashPoint]) -> UsualRequest:
        """Return the baselines together with what the experiment file says about the request."""
        app = self.system.tables.app
        return UsualRequest(
            baselines,
            recorded_tasks=frozenset(point.task for point in points if point.process),
            web=self.web,
            needs_work=self.system.tables.put.needs_work and bool(points),  # no task ran, if all are postponed
            ignored_tasks=app.ignore if app else (),
            ignored_effects=app.ignore_effects if app else (),
            postponed_tasks=frozenset(self.postponed.names),
            has_witness=bool(self.system.tables.witness),
            may_lack_work=self.system.tables.may_lack_work,
            has_prepare=bool(self.system.tables.put.prepare),
            declared=Declarations.from_table(app),
        )

    def _measure_delays(self, baselines: Sequence[RecordedRequest], longest: float) -> dict[str, float]:
        """Return, for each site of late effects that recurs, the seconds from the last request to its last effect.

        A mail that followed one request may really be the previous request's, or another client's. So send nothing,
        and watch each site until it falls silent or has gone on for `longest` seconds.
        """
        sites = set.union(*(baseline.late_sites for _probe, baseline in baselines))
        if not sites:
            return {}
        last_sent_at = baselines[-1].probe.sent_at
        # Late effects are as far apart as the requests.
        timeout = last_sent_at - baselines[0].probe.sent_at + RETRY_INTERVAL
        delays: dict[str, float] = {}
        with self.make_observer() as idle:
            while sites:
                recurring = _wait_for_sites(idle, sites, timeout)
                if not recurring:
                    break
                delay = time.time() - last_sent_at
                delays |= dict.fromkeys(recurring, delay)
                if delay > longest:
                    sites -= recurring
        return delays

    def _suspects_relay(self, probe: Probe, services: Sequence[Instance]) -> bool:
        """Return whether there are signs of a relay that the proof has not waited for yet."""
        is_already_awaited = self._siblings.awaits_relay or self.has_relay
        if is_already_awaited:
            return False
        if self.system.tables.put.task:  # the proof itself publishes the task
            return False
        has_relay_process = any(service.process.name == RELAY_PROCESS for service in services)
        return has_relay_process or suggests_relay(probe.operations)

    def _make_baseline(self, probe: Probe, services: Sequence[Instance]) -> RecordedRequest:
        """Return a request as a possible baseline. Also identify the web server, if it is still unknown."""
        service_by_process = self.trailing.map_processes_to_services(probe.operations) if services else {}
        if not self.web:
            self.web = _identify_web_server(probe, service_by_process)
        web_processes = {process for process, name in service_by_process.items() if name == self.web}
        return RecordedRequest(probe, Baseline(probe.observe(), frozenset(web_processes)))

    def _plan_task_crashes(self, probe: Probe) -> list[CrashPoint]:
        """Return the faults to try in a request's tasks, apart from relays. Also remember which workers ran them."""
        # A sibling that only this request had is left out, with its descendants.
        strays = [sibling.task for sibling in probe.siblings if sibling.name not in self._siblings.expected]
        stray_tasks = Trace.of("", probe.trace.entries, *strays).tasks
        relays = self._siblings.relays
        events = [event for event in probe.events if event.task not in stray_tasks and event.name not in relays]

        workers_by_process = {
            worker.process: (instance.process.name, worker)
            for instance in find_instances(self.system)
            for worker in instance.workers
        }
        has_broker = any(process.name == BROKER for process in self.system.tables.process)
        interval = self.system.tables.put.every
        points = plan_crashes(events, workers_by_process, has_broker=has_broker, usual=self.usual, interval=interval)
        self._used_process_names = {point.process for point in points}
        return points


def _wait_for_sites(probe: Probe, sites: set[str], seconds: float) -> set[str]:
    """Wait for a new effect outside tasks at one of some sites. Return the sites that had one."""
    start = len(probe.operations)

    def list_new_sites() -> set[str]:
        operations = select_outside_tasks(probe.operations[start:])
        return sites & {effect.site for effect in list_effects(operations)}

    probe.wait(list_new_sites, seconds)
    return list_new_sites()


def _identify_web_server(probe: Probe, service_by_process: dict[str, str]) -> str:
    """Return the service that is named `web`, or else the first that had an effect before the response, or ""."""
    if WEB_PROCESS in service_by_process.values():
        return WEB_PROCESS
    early_operations = probe.operations[: probe.operations_before_response]
    early_processes = {operation.process for operation in early_operations}
    return next((name for process, name in service_by_process.items() if process in early_processes), "")
