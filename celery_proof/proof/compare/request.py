"""Select one request's effects from everything that was observed, and compare them with the usual ones."""

from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import replace
from functools import cached_property

from celery_proof.proof.compare.actors import Actors
from celery_proof.proof.compare.comparison import compare_effects
from celery_proof.proof.compare.copies import keep_busiest_copies
from celery_proof.proof.compare.sharing import Act, Attribution, Share
from celery_proof.proof.compare.ticks import TickRoutine
from celery_proof.proof.compare.usual import UsualRequest
from celery_proof.proof.model.evidence import Crash, Observation
from celery_proof.proof.model.points import Deviation, Doubt, EffectDifference
from celery_proof.proof.model.recording import (
    WEB,
    OwnedEffect,
    Owner,
    Recording,
    is_cache,
    list_effects,
    list_row_changes,
)


class ObservedRequest:
    """A request's part of an observation. Each step is computed when it is first needed."""

    def __init__(self, usual: UsualRequest, observation: Observation) -> None:
        self.usual = usual
        self.observation = observation
        self.actors = Actors(observation, usual.web_profile)
        if observation.includes_relayed:
            self.actors.presume_namesakes(usual.recorded_tasks)

    @cached_property
    def share(self) -> Share:
        observation = self.observation
        operations = observation.operations
        if self.usual.equal_calls:
            operations = keep_busiest_copies(replace(observation, own_tasks=self.actors.tasks), self.usual.equal_calls)
        acts = []
        for position, operation in enumerate(operations):
            if operation.has_ended:
                actor = self.actors.identify(position)
                is_after_crash = observation.follows_fault(position)
                is_in_failed_run = operation.run in observation.failed_runs
                acts += [Act(actor, effect, is_after_crash, is_in_failed_run) for effect in operation.effects]
        attribution = Attribution(self.usual.patterns, acts, self.earlier_rows, has_overlap=self.actors.has_overlap)
        return attribution.find_share(self.usual.reference.effects)

    @cached_property
    def earlier_rows(self) -> set[str]:
        """The rows of earlier trials that came on top of the request's own work.

        A tick takes one coupon. If it takes the one that an earlier trial gave back, that coupon is its own.
        """
        earlier = self.observation.earlier_rows
        if not earlier:
            return set()
        usual_counts = self.usual.last.observation.count_found_rows()
        own_counts = self.observation.count_found_rows(without=earlier)
        short_tables = (usual_counts - own_counts).keys() & self.usual.patterns.prepared_tables
        changes = list_row_changes(list_effects(self.observation.operations))
        return {change.row for change in changes if change.row in earlier and change.table not in short_tables}

    @cached_property
    def recording(self) -> Recording:
        replaced_runs = Counter({name: self.usual.runs[name] for name in self.share.taken_over})
        task_counts = self.observation.count_started(self.actors.tasks) | replaced_runs
        interrupted = [*self._list_interrupted(), *self.share.doubts]
        effects = self._routine.drop_from(self.share.effects) if self._routine else self.share.effects
        return self.usual.drop_unrecorded_tasks(Recording(effects, task_counts, interrupted))

    @cached_property
    def _routine(self) -> TickRoutine | None:
        if not (self.usual.idle_tick and self.observation.next_ticks):
            return None
        return TickRoutine(
            self.usual.last.recording, self.usual.idle_tick.recording, self.observation.next_ticks, self.usual.payments
        )

    def list_taken_over(self) -> set[str]:
        """Return the names of its tasks whose work other tasks did, or may have done.

        A relay's copy is another task. So is a copy that usually makes the same calls.
        """
        if self.observation.includes_relayed and self.observation.has_id:
            return ObservedRequest(self.usual, replace(self.observation, includes_relayed=False)).list_taken_over()
        return self.share.taken_over | self.usual.equal_calls.keys()

    def count_extra_runs(self, crash: Crash) -> Counter[str]:
        """Count, by name, how much more often than usual the body of each task began."""
        return self._count_bodies(crash) - self.usual.runs

    def _count_bodies(self, crash: Crash) -> Counter[str]:
        runs = self.observation.count_runs(self.actors.tasks)
        if crash.task and crash.point.step.is_in_pool and not crash.has_begun:
            runs[crash.point.task] -= 1  # the journal has its start, but its body never began
        return runs

    def compare(
        self, crash: Crash, effects: Sequence[OwnedEffect] | None = None, *, excused: Collection[str] = ()
    ) -> list[EffectDifference]:
        """Return how the request differs from the baselines, or how it would differ with only these `effects`."""
        rerun: set[Owner] = {*self.count_extra_runs(crash), *self.share.taken_over}
        disrupted = set(rerun)
        if crash.point.trial.hits_web:
            disrupted.add(WEB)
        elif crash.has_begun and not crash.has_returned:
            disrupted.add(crash.point.task)
        if self.observation.next_ticks:  # no tick made up for these runs, and their work may be unseen
            disrupted.update(self.usual.runs - self._count_bodies(crash))
        recording = self.recording if effects is None else self.recording._replace(effects=effects)
        reference = self.usual.with_one_copy.reference
        differences = compare_effects(reference, recording, disrupted=disrupted, rerun=rerun, excused=excused)
        if routine := self._routine:
            differences = [effect for effect in differences if not routine.explains(effect, recording.effects)]
        return list(map(self._explain_if_shared, differences))

    def _explain_if_shared(self, difference: EffectDifference) -> EffectDifference:
        """Add the reason to an effect that is in doubt because it may have been another request's."""
        name_owner = self.usual.reference.name_owner
        doubtful = {(name_owner(owner), effect.target, effect.where) for owner, effect in self.share.doubts}
        is_shared = (difference.task, difference.target, difference.where) in doubtful
        if is_shared and difference.deviation is Deviation.UNSEEN:
            return replace(difference, doubt=Doubt.SHARED)
        return difference

    def _list_interrupted(self) -> list[OwnedEffect]:
        """Return the first effect of each of the request's operations that began and never ended."""
        unended: dict[tuple[str, int], OwnedEffect] = {}
        for position, operation in enumerate(self.observation.operations):
            key = (operation.process, operation.number)
            actor = self.actors.identify(position)
            if operation.has_ended:
                unended.pop(key, None)
            elif actor.party.is_request and not is_cache(operation):
                unended[key] = OwnedEffect(actor.owner, operation.effects[0])
        return list(unended.values())
