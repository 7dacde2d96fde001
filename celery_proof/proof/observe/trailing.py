"""Find the work that follows about every request of a proof, too late to be seen as part of it."""

from collections import Counter, defaultdict
from collections.abc import Collection, Sequence

from celery_accounting.effects.record import Action, Effect, Operation
from celery_accounting.event import CHORD_UNLOCK, Kind
from celery_proof.processes.services import find_services, list_beat_processes
from celery_proof.proof.compare.usual import UsualRequest
from celery_proof.proof.model.recording import select_outside_tasks
from celery_proof.proof.observe.probe import Probe
from experimento.journal.siblings import Siblings
from experimento.system.reading import System

_MIN_REQUESTS = 6  # with fewer, a task may be as frequent as the requests by chance


class TrailingWork:
    """Counts what happens during a whole proof."""

    def __init__(self, system: System, observer: Probe, siblings: Siblings, ignored_tasks: Collection[str]) -> None:
        """`observer` is a probe that sends nothing, and so sees everything."""
        self._system = system
        self._observer = observer
        self._siblings = siblings
        self._ignored_tasks = ignored_tasks
        self._service_names: dict[str, str] = {}  # process id → the name of its `[[process]]` table
        self.request_count = 0  # how many requests the application has accepted
        self.foreign_sites: set[str] = set()  # those that the web server also has while the proof sends nothing

    def list_tasks(self) -> set[str]:
        """Return the names of the tasks that were published about once per request, however late."""
        if self.request_count < _MIN_REQUESTS or self._system.tables.put.task:
            return set()
        self._observer.read()
        beats = list_beat_processes(self._system.journals)
        counts = Counter[str]()
        for event in self._observer.new_events:
            is_retry = event.task == event.parent
            if event.kind == Kind.PUBLISHED and event.process not in beats and not is_retry:
                counts[event.name] += 1
        unrelated = {*self._ignored_tasks, *self._siblings.foreign, *self._siblings.relays, CHORD_UNLOCK}
        return {name for name, count in counts.items() if self._is_about_once_per_request(count)} - unrelated

    def list_effects(self, usual: UsualRequest | None, web: str) -> list[tuple[str, Effect]]:
        """Return the effects outside tasks that came about once per request and were not compared.

        Each comes with the name of its `[[process]]`.
        """
        if not (usual and web) or self.request_count < _MIN_REQUESTS:
            return []
        self._observer.read()
        operations = [record for record in select_outside_tasks(self._observer.operations) if record.has_ended]
        self.map_processes_to_services(operations)
        first_effects: dict[str, Effect] = {}
        processes_by_site = defaultdict(list)  # one entry per occurrence
        for operation in operations:
            for effect in operation.effects:
                is_work = effect.is_by_application and effect.action is not Action.CACHE
                if is_work and effect.site not in self.foreign_sites:
                    first_effects.setdefault(effect.site, effect)
                    processes_by_site[effect.site].append(operation.process)

        trailing = []
        for site, effect in first_effects.items():
            processes = processes_by_site[site]
            if usual.is_web_effect(effect) or not self._is_about_once_per_request(len(processes)):
                continue
            if name := self._choose_service(processes, web):
                trailing.append((name, effect))
        return trailing

    def _is_about_once_per_request(self, count: int) -> bool:
        return self.request_count / 2 < count < self.request_count * 2

    def _choose_service(self, process_ids: Sequence[str], web: str) -> str:
        """Return the name of the service that runs these processes, preferring the web server; "" if unknown."""
        names = {self._service_names[process] for process in process_ids if process in self._service_names}
        if web in names:
            return web
        if names:
            return min(names)
        # An unknown process is taken for the web server's, unless it could be a relay.
        return "" if self._siblings.late else web

    def map_processes_to_services(self, operations: Sequence[Operation]) -> dict[str, str]:
        """Return and remember the `[[process]]` name, by process id, of each living process with non-task effects."""
        processes = dict.fromkeys(operation.process for operation in operations if not operation.task)
        if not processes:
            return {}
        services = find_services(self._system)  # each time, since a server may have forked
        names: dict[str, str] = {}
        for process in processes:
            for service in services:
                if service.has(process):
                    names.setdefault(process, service.process.name)
        self._service_names |= names
        return names
