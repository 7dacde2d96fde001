"""Follow requests without a crash, to learn their tasks and effects and where they can be crashed."""

import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from functools import partial

from celery_accounting.effects.record import Action, Effect, Operation
from celery_accounting.event import CHORD_UNLOCK, Kind
from comun.config.settings import Settings
from comun.i18n.language import _
from experimento.causes.model import Trial
from experimento.journal.trace import Trace
from experimento.journal.worker_records import read_beats
from experimento.processes.find import find_instances
from experimento.processes.instance import BROKER, Instance
from experimento.processes.services import RELAY_PROCESS, WEB_PROCESS, find_services
from experimento.processes.waiting import READY
from experimento.proof.effects import Baseline, EffectJudge, has_missing, suggests_relay
from experimento.proof.outcome import Crash, make_row
from experimento.proof.points import BASELINE, CrashOutcome, CrashPoint, CrashRow, plan_crashes
from experimento.proof.probe import CONFIRMATION, Missed, Probe, Unreachable, WaitListener
from experimento.proof.siblings import Siblings
from experimento.proof.steps import CrashStep
from experimento.system.application import ApplicationEvidence
from experimento.system.reading import System

_MAX_BASELINES = 8  # requests among which two are sought that have the same effects
_MAX_FAILURES = 2
_MIN_REQUESTS = 6  # from which a count of tasks says that they follow the requests
_RETRY = 0.5  # seconds between two requests to a web server that is starting


class Follower:
    """What a proof knows about the application's request. Methods raise SuiteError if the proof cannot go on."""

    def __init__(self, system: System, settings: Settings, on_wait: WaitListener) -> None:
        self.system, self._on_wait = system, on_wait
        self._evidence = ApplicationEvidence(system, settings, started=time.time())
        self._journals, _query = self._evidence.question((), 0.0)  # kept, so that each account reads only new lines
        self._siblings = Siblings({*self._journals.ignore}, set())
        self._serving: set[str] = set()  # the names of the `[[process]]` tables that ran a task of the request
        self._service_names: dict[str, str] = {}  # the `[[process]]` of each process that had effects outside tasks
        self._names = {hop.task for hop in system.tables.hop}
        self._watch, self._requests = Probe(self._evidence, self._journals, Siblings(set(), set()), on_wait), 0
        self._lingers = False  # the web server may have effects after its response
        self._lateness = 0.0  # seconds, if those outlast the usual wait
        self._on_request: Callable[[], object] = lambda: None
        self.queues: set[str] = set()
        self.request_seconds = 0.0  # of the request without a crash
        self.judge: EffectJudge | None = None  # None unless the workers record effects
        self.web = ""  # the `[[process]]` that had the effects of the web request

    @property
    def task_names(self) -> set[str]:
        """The names that any request has had, or the file declares."""
        return self._names - {*self._journals.ignore} - self._siblings.relays

    def list_trailing_tasks(self) -> set[str]:
        """Return the names of the tasks that were published about once per request, too late to be taken as its own."""
        self._watch.read()
        beats = {beat.process for beat in read_beats(self.system.journals)}
        events = (event for event in self._watch.new_events if event.kind == Kind.PUBLISHED)
        counts = Counter(event.name for event in events if event.process not in beats and event.task != event.parent)
        others = {*self._journals.ignore, *self._siblings.foreign, *self._siblings.relays, CHORD_UNLOCK}
        is_known = self._requests >= _MIN_REQUESTS and not self.system.tables.put.task
        return {name for name, n in counts.items() if is_known and self._requests / 2 < n < self._requests * 2} - others

    @property
    def has_relay(self) -> bool:
        """Whether a task is published after the response even without a crash."""
        return bool(self._siblings.late)

    @contextmanager
    def make_probe(self) -> Iterator[Probe]:
        probe = Probe(self._evidence, self._journals, self._siblings, self._on_wait)
        self._on_request()
        try:
            yield probe
            if self._lingers:  # or a late effect would be taken for the next request's
                probe.linger(self._lateness)
        finally:
            probe.close()
            self._names |= probe.names
            self._requests += bool(probe.id)

    def list_trailing_effects(self) -> list[tuple[str, Effect]]:
        """Return the effects outside tasks that came about once per request and were not compared.

        Each has the name of its `[[process]]`. One of an unknown process may be the web server's, unless a relay works.
        """
        if not (self.judge and self.web) or self._requests < _MIN_REQUESTS:
            return []
        self._watch.read()
        ended = [one for one in self._watch.operations if one.has_ended and not one.task]
        self._name_processes(ended)
        sites: dict[str, list[tuple[str, Effect]]] = defaultdict(list)
        for operation in ended:
            for effect in (one for one in operation.effects if one.stack and one.action is not Action.CACHE):
                sites[effect.site].append((self._service_names.get(operation.process, ""), effect))
        trailing = []
        for occurrences in sites.values():
            names, effect = {name for name, _effect in occurrences if name}, occurrences[0][1]
            name = self.web if self.web in names else min(names, default="" if self.has_relay else self.web)
            is_frequent = self._requests / 2 < len(occurrences) < self._requests * 2
            if name and is_frequent and not self.judge.is_web_effect(effect):
                trailing.append((name, effect))
        return trailing

    def list_instances(self) -> list[Instance]:
        """Return the instances that may get one of the request's tasks."""
        return [
            instance
            for instance in find_instances(self.system)
            if instance.process.name in self._serving or any(self.queues & {*one.queues} for one in instance.workers)
        ]

    def follow_request(self) -> tuple[CrashRow, list[CrashPoint]]:
        """Follow a request without a crash. Return its row and, if it went well, the crashes to make.

        If it has independent tasks, a pause and a second request tell them from those of other clients.
        """
        self._journals.read()
        self._siblings.earlier.update(self._journals.sample)
        row, probe = self._follow_once(discovers=True)
        requests = [probe.siblings]
        if probe.siblings and row.outcome is CrashOutcome.ONCE:
            with self.make_probe() as idle:
                self._siblings.foreign = idle.list_foreign_tasks(CONFIRMATION + bool(probe.late_tasks) * probe.seconds)
            row, probe = self._follow_once(discovers=True)
            requests.append(probe.siblings)
        self.queues |= probe.trace.queues - {""}
        if row.outcome is not CrashOutcome.ONCE:
            return row, []
        self._siblings.learn(requests, has_journal=probe.has_journal, has_id=probe.has_id)
        self._siblings.late, self.request_seconds = probe.late_tasks, row.seconds
        return row, self._plan(probe)

    def record_effects(self, on_request: Callable[[], object]) -> tuple[CrashRow, list[CrashPoint]]:
        """Follow requests while the agent records, until two have the same effects. Return as `follow_request` does.

        A process's first request is not used: it fills caches, and the agent may load in the middle of it.
        `on_request` is called before each request from now on.
        """
        baselines, siblings = list[Baseline](), Counter[str]()
        warm, failures, services = set[str](), 0, find_services(self.system)
        self._on_request, self._lingers = on_request, bool(services)
        for _request in range(_MAX_BASELINES):
            row, probe = self._follow_once(starts=READY)
            if row.outcome is CrashOutcome.ONCE and self._suspects_relay(probe, services):
                self._siblings.awaits_relay = True
                self.follow_request()
                row, probe = self._follow_once()
            if row.outcome is not CrashOutcome.ONCE:
                if (failures := failures + 1) == _MAX_FAILURES:
                    return row, []
                continue
            baseline, good_row = self._make_baseline(probe, services), row
            # A second call of one task just after the response was taken for another client's.
            previous, siblings = siblings, baseline.count_siblings()
            if (previous & siblings) - self._siblings.expected:
                self._siblings.expected |= previous & siblings
                baselines = []
                continue
            baselines = [*baselines, baseline] if warm and warm.issuperset(baseline.web_processes) else baselines
            warm.update(baseline.web_processes, [""])
            counts = [one.recording.count_sites() for one in baselines[-2:]]
            if len(counts) == 2 and counts[0] == counts[1]:
                baselines = baselines[-2:]
                break
        baselines = baselines or [baseline]
        followed = {point.task for point in self._plan(baselines[-1].probe) if point.process}
        self.judge = EffectJudge(self.system, baselines, web=self.web, followed=followed)
        self._lingers = any(one.has_late_effects for one in baselines)
        if self._lingers:
            self._lateness = self._measure_lateness(self.judge, baselines)
        gaps = self.judge.list_web_gaps()
        web_points = [CrashPoint(self.web, CrashStep.EFFECT, Trial.WEB_KILL, 1, self.web, 1, gap) for gap in gaps]
        return replace(good_row, is_compared=True), [*web_points, *self._plan(baselines[-1].probe)]

    def check_next_request(self) -> str:
        """Send a request without a crash, and another if it goes wrong. Return why both did; "" if one went well."""
        for _try in range(2):
            row, probe = self._follow_once(starts=READY)
            missing = self.judge.compare(probe, Crash(BASELINE)) if self.judge and probe.id else []
            if row.outcome is CrashOutcome.ONCE and not has_missing(missing):
                return ""
        failures = (event.detail for event in probe.trace.failures)
        where = (one.where or one.task for one in missing)
        return next(failures, "") or row.why or _("falta el efecto de {where}", where=next(where, "?"))

    def _follow_once(self, *, discovers: bool = False, starts: float = 0.0) -> tuple[CrashRow, Probe]:
        """`starts` is the time in which a web server that does not answer may still be starting."""
        give_up = time.monotonic() + starts
        with self.make_probe() as probe:
            try:
                probe.send()
            except Missed as exc:
                if not (isinstance(exc, Unreachable) and time.monotonic() < give_up):
                    return CrashRow(BASELINE, CrashOutcome.UNKNOWN, why=str(exc), sent_at=probe.sent_at), probe
            else:
                return self._follow_tasks(probe, discovers=discovers), probe
        time.sleep(_RETRY)
        return self._follow_once(discovers=discovers, starts=give_up - time.monotonic())

    def _follow_tasks(self, probe: Probe, *, discovers: bool) -> CrashRow:
        if discovers:
            probe.discover_siblings()
        began, crash = time.monotonic(), Crash(BASELINE)
        seconds = probe.seconds  # without the wait for further siblings
        row = make_row(crash, probe.gather(crash, partial(probe.is_at_rest, crash, {})), probe.id)
        if row.outcome is CrashOutcome.ONCE and not probe.events:  # such as an answer from a cache
            row = CrashRow(BASELINE, CrashOutcome.UNKNOWN, why=_("la petición no publicó ninguna tarea nueva"))
        return replace(row, seconds=seconds + time.monotonic() - began, sent_at=probe.sent_at)

    def _measure_lateness(self, judge: EffectJudge, baselines: Sequence[Baseline]) -> float:
        """Return how long after the last request the web server still had effects; 0 if it has none now.

        A late effect that seemed to be a request's own may have been that of the one before it.
        """
        sent_at, lateness = baselines[-1].probe.sent_at, 0.0
        pace = sent_at - baselines[0].probe.sent_at + _RETRY
        with closing(Probe(self._evidence, self._journals, self._siblings, self._on_wait)) as idle:

            def count() -> int:
                return sum(any(map(judge.is_web_effect, one.effects)) for one in idle.operations if not one.task)

            def has_more(seen: int) -> bool:
                return count() > seen

            while lateness < self.system.tables.require.deadline and idle.wait(partial(has_more, count()), pace):
                lateness = time.time() - sent_at
        return lateness

    def _suspects_relay(self, probe: Probe, services: Sequence[Instance]) -> bool:
        """Return whether the request may have a task that comes too late to have been seen."""
        is_known = self._siblings.awaits_relay or bool(self._siblings.late or self.system.tables.put.task)
        has_process = any(instance.process.name == RELAY_PROCESS for instance in services)
        return not is_known and (has_process or suggests_relay(probe.operations))

    def _make_baseline(self, probe: Probe, services: Sequence[Instance]) -> Baseline:
        """Find the web server: the first process that had an effect before the response, or else the one named so."""
        names = self._name_processes(probe.operations) if services else {}
        early = {one.process for one in probe.operations[: probe.answered_operations]}
        candidates = (name for process, name in names.items() if name == WEB_PROCESS or process in early)
        self.web = self.web or min(candidates, key=lambda name: name != WEB_PROCESS, default="")
        return Baseline(probe, {process for process, name in names.items() if name == self.web})

    def _name_processes(self, operations: Sequence[Operation]) -> dict[str, str]:
        """Return the `[[process]]` of the living processes that had effects outside tasks, and remember it."""
        processes = dict.fromkeys(one.process for one in operations if not one.task)
        services = find_services(self.system) if processes else []  # each time, since a server may have forked
        names = {process: one.process.name for process in processes for one in reversed(services) if one.has(process)}
        self._service_names |= names
        return names

    def _plan(self, probe: Probe) -> list[CrashPoint]:
        strays = [one.task for one in probe.siblings if one.name not in self._siblings.expected]
        stray_tasks = Trace.of("", probe.trace.entries, *strays).tasks
        events = [one for one in probe.events if one.task not in stray_tasks and one.name not in self._siblings.relays]
        workers = {
            worker.process: (instance.process.name, worker)
            for instance in find_instances(self.system)
            for worker in instance.workers
        }
        has_broker = any(process.name == BROKER for process in self.system.tables.process)
        list_gaps = self.judge.list_task_gaps if self.judge else lambda _run: ()
        points = plan_crashes(events, workers, has_broker=has_broker, list_gaps=list_gaps)
        self._serving = {point.process for point in points}
        return points
