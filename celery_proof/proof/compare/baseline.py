"""Tell apart the effects of the web server and of the tasks in one request without a fault."""

from collections.abc import Iterator
from dataclasses import dataclass, replace

from celery_accounting.effects.record import Action, Operation
from celery_proof.proof.model.evidence import Observation
from celery_proof.proof.model.recording import WEB, OwnedEffect, Owner, Recording, list_effects


@dataclass(frozen=True, slots=True)
class Baseline:
    """A request without a crash, followed while the agent recorded."""

    observation: Observation
    web_processes: frozenset[str]  # the web server's process ids
    foreign_sites: frozenset[str] = frozenset()  # those that the web server also has while the proof sends nothing

    @property
    def web_operations(self) -> list[Operation]:
        return [self.observation.operations[position] for position in self._locate_web_operations()]

    @property
    def web_calls(self) -> list[Operation]:
        """The web server's operations, with the reads of its views."""
        reads = [read for read in self.observation.reads if self._is_from_web(read)]
        return replace(self.observation, operations=self.web_operations, reads=reads).calls

    def list_calls(self, owner: Owner) -> list[Operation]:
        """Return the operations and the reads of the web server, or of the request's tasks with one name."""
        if owner is WEB:
            return self.web_calls
        return [call for call in self.observation.calls if self.observation.own_tasks.get(call.task) == owner]

    @property
    def reading_tasks(self) -> set[str]:
        """The names of the request's tasks that read a file, a table, a key or a URL.

        A write that changed nothing is a read too: `SET NX` may find its key because the work is already done.
        """
        observation = self.observation
        callers = {read.task for read in observation.reads if not read.effects[0].is_in_receiver}
        ends = [operation for operation in observation.operations if operation.has_ended]
        vain_writers = {end.task for end in ends if not end.effects}
        readers = callers | vain_writers | observation.reading_tasks
        return {name for task, name in observation.own_tasks.items() if task in readers}

    @property
    def early_sites(self) -> list[str]:
        """The sites of the web server's effects before its response, in order and without writes to a cache."""
        early = self.observation.operations[: self.observation.operations_before_response]
        effects = list_effects(operation for operation in early if operation.has_ended and self._is_from_web(operation))
        return [effect.site for effect in effects if effect.action is not Action.CACHE]

    @property
    def late_sites(self) -> set[str]:
        """The sites of the web server's effects after its response."""
        response_position = self.observation.operations_before_response
        late_positions = [position for position in self._locate_web_operations() if position >= response_position]
        late_operations = [self.observation.operations[position] for position in late_positions]
        return {effect.site for effect in list_effects(late_operations)}

    @property
    def web_sites(self) -> set[str]:
        return {effect.site for effect in list_effects(self.web_operations)}

    @property
    def recording(self) -> Recording:
        """The completed effects of the request's view and tasks, in the form in which they are compared."""
        tasks = self.observation.own_tasks
        web_positions = set(self._locate_web_operations())
        effects = []
        for position, operation in enumerate(self.observation.operations):
            owner = WEB if position in web_positions else tasks.get(operation.task)
            if operation.has_ended and owner is not None:
                effects += [OwnedEffect(owner, effect) for effect in operation.effects]
        return Recording(effects, self.observation.count_started(tasks))

    def _locate_web_operations(self) -> Iterator[int]:
        """Yield the positions of the web server's operations that belong to this request.

        A view begins by inserting an order. If that insert comes again after the response, another client's request
        has begun. From then on, an operation is ours only if it has a site that our request has not had yet.
        """
        first_site = next(iter(self.early_sites), None)
        own_sites: set[str] = set()
        has_other_request = False
        for position, operation in enumerate(self.observation.operations):
            if not self._is_from_web(operation):
                continue
            sites = {effect.site for effect in operation.effects}
            is_after_response = position >= self.observation.operations_before_response
            if is_after_response and first_site in sites:
                has_other_request = True
            if has_other_request and sites.issubset(own_sites):
                continue
            if operation.has_ended:
                own_sites |= sites
            yield position

    def _is_from_web(self, operation: Operation) -> bool:
        """Return whether the web server made an operation, outside any task and at none of the `foreign_sites`."""
        if operation.task or operation.process not in self.web_processes:
            return False
        return not any(effect.site in self.foreign_sites for effect in operation.effects)
