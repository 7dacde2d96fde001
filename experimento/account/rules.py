"""Decide the outcome of one request. DONE needs positive evidence and LOST needs proof; the rest is unknown."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import IntEnum

from celery_accounting.event import Role, Successor
from experimento.account.evidence import Doubt, Source, TaskState
from experimento.account.outcomes import BrokerSnapshot, Ending, Outcome, Reason
from experimento.account.workflow import Workflow, is_poller
from experimento.journal.gaps import Damage, Gap
from experimento.journal.tasks import Stage, Task, find_request

_FAILED_STATES = (TaskState.FAILED, TaskState.REVOKED)
_EXPLAINED_BY_AN_EFFECT = (Reason.NO_JOURNAL, Reason.IGNORED, Reason.PUBLICATION_FAILED)


class _Rank(IntEnum):
    """Precedence of task outcomes. A request takes the highest-ranked outcome among its tasks."""

    IGNORED = 1
    CONSEQUENCE = 2  # a missing task that an earlier failure or loss would explain
    POLLING = 3
    FAILED = 4
    MISSING = 5  # lost or unknown
    PENDING = 6
    CONTRADICTED = 7


@dataclass(frozen=True, slots=True)
class OutcomeRules:
    """The evidence for all requests, and the rules that classify them. Task stages must already be set."""

    tasks: Mapping[str, Task]
    workflow: Workflow
    requests: Mapping[str, list[str]]  # request → its tasks
    held: BrokerSnapshot
    gaps: Sequence[Gap]
    queues: Mapping[str, Reason]  # queues in which a loss cannot be proved, and why
    effects: Mapping[str, int] | None  # by request
    counts_effects: bool
    states: Mapping[str, TaskState]
    doubts: Sequence[Doubt]
    are_accepted: bool  # a client was told that these requests were accepted

    def ending(self, request: str) -> Ending:
        """Return the outcome of a request."""
        ids = self.requests.get(request, [])
        effects = self.effects.get(request, 0) if self.effects else 0
        if duplicate := self._find_duplicate(request, ids, effects):
            return duplicate
        state = None if request in self.tasks else self.states.get(request)  # its last task, absent from the journals
        is_proved = effects > 0 or state is TaskState.SUCCEEDED
        if not ids:
            return self._judge_unrecorded(request, state, is_proved=is_proved)
        outcomes = [outcome for task_id in ids for outcome in self._judge_task(task_id, ids, is_proved=is_proved)]
        rank, ending = max(outcomes, key=lambda outcome: outcome[0], default=(0, None))
        if (
            state in _FAILED_STATES and rank <= _Rank.CONSEQUENCE
        ):  # Celery fails the end of a chord or chain that cannot go on
            cause = Reason.CONTRADICTED if is_proved else Reason.BACKEND_FAILED
            return Ending(Outcome.FAILED, cause, ending.task if ending else ids[-1])
        if ending is None or (rank == _Rank.IGNORED and self.effects is not None):
            return self._judge_finished(request, ids, is_proved=is_proved)
        return ending

    def _find_duplicate(self, request: str, ids: list[str], effects: int) -> Ending | None:
        """Detect a duplicate: several effects, or two finished runs if no witness counts the effects."""
        twice_ids = [task_id for task_id in ids if self.tasks[task_id].finished > 1 and self.tasks[task_id].repeated]
        if effects > 1:
            repeat = self._find_repeat(ids)
            if repeat and repeat.cause is not Reason.REPEATED:
                return replace(repeat, fate=Outcome.EFFECT_TWICE)
            return Ending(Outcome.EFFECT_TWICE, Reason.EFFECTS, repeat.task if repeat else ids[0] if ids else "")
        is_counted = self.effects is not None and self.counts_effects and not self._is_witness_doubted(request, ids)
        if twice_ids and not is_counted and (repeat := self._find_repeat(ids)):
            return replace(repeat, fate=Outcome.EFFECT_TWICE)
        return None

    def _find_repeat(self, ids: list[str]) -> Ending | None:
        """Return the task that ran again, and why. Redelivery takes precedence, as it also republishes successors."""
        repeated = [(task_id, self.tasks[task_id]) for task_id in ids if self.tasks[task_id].repeated]
        for task_id, task in repeated:
            if task.is_redelivery and task.finished > 1:
                return Ending(Outcome.STARTED_TWICE, Reason.REDELIVERED, task_id)
        for task_id, task in repeated:
            if task.publications == 1:
                cause = Reason.RETRIED_TWICE if task.was_retried_twice else Reason.REPEATED
                return Ending(Outcome.STARTED_TWICE, cause, task_id)
        return Ending(Outcome.STARTED_TWICE, Reason.REPUBLISHED, repeated[0][0]) if repeated else None

    def _judge_unrecorded(self, request: str, state: TaskState | None, *, is_proved: bool) -> Ending:
        """Return the outcome of an accepted request that no journal knows."""
        if state in _FAILED_STATES:
            return Ending(Outcome.FAILED, Reason.CONTRADICTED if is_proved else Reason.BACKEND_FAILED)
        if state is TaskState.UNFINISHED:
            return Ending(Outcome.UNDER_WAY, Reason.BACKEND_UNFINISHED)
        if is_proved:
            return Ending(Outcome.DONE, Reason.NEVER_SENT)
        return self._judge_untraceable(request)

    def _judge_untraceable(self, request: str) -> Ending:
        """Return the outcome of an accepted request that no source has."""
        if self._is_witness_doubted(request, []):
            return Ending(Outcome.INCOMPLETE, Reason.WITNESS_DOUBTED)
        if any(doubt.source is Source.BROKER and (doubt.only is None or doubt.only) for doubt in self.doubts):
            return Ending(Outcome.INCOMPLETE, Reason.BROKER_DOUBTED)
        is_hidden = self._are_journals_doubted or any(gap.damage is not Damage.PUBLISHER for gap in self.gaps)
        return Ending(Outcome.INCOMPLETE if is_hidden else Outcome.LOST, Reason.NEVER_SENT)

    def _judge_task(self, task_id: str, ids: list[str], *, is_proved: bool) -> Iterator[tuple[_Rank, Ending]]:
        """Yield each reason why a task is not done. `is_proved` means that a witness confirms the request."""
        task = self.tasks[task_id]
        state = self.states.get(task_id)
        stage = task.stage
        if stage.is_pending:
            yield _Rank.POLLING if is_poller(task) else _Rank.PENDING, Ending(Outcome.UNDER_WAY, stage, task_id)
        elif stage is Stage.FINISHED:
            if state in _FAILED_STATES and not task.failures:
                yield _Rank.CONTRADICTED, Ending(Outcome.FAILED, Reason.CONTRADICTED, task_id)
            yield from self._judge_unsent_successors(task_id, ids, is_proved=is_proved)
        elif task.finished and self._has_other_repeat(task_id, ids):
            return  # a copy, published by a task that ran twice
        elif stage is Stage.FAILED:
            yield self._judge_failure(task_id, is_proved=is_proved)
        elif stage is Stage.IGNORED:
            yield from self._judge_unsent_successors(task_id, ids, is_proved=is_proved)
            if not is_proved:
                yield _Rank.IGNORED, Ending(Outcome.INCOMPLETE, Reason.IGNORED, task_id)
        else:
            rank, ending = self._judge_unsent(task_id, ids) if stage is Stage.UNSENT else self._judge_missing(task_id)
            if not is_proved:
                yield rank, ending
            elif not self._is_explained(ending, ids):
                is_open = (
                    ending.fate is Outcome.LOST and stage in (Stage.HANDED_OVER, Stage.DROPPED) and not task.finished
                )
                yield (
                    (_Rank.MISSING, Ending(Outcome.INCOMPLETE, Reason.UNSEEN_RUN, task_id))
                    if is_open
                    else (rank, ending)
                )

    def _judge_failure(self, task_id: str, *, is_proved: bool) -> tuple[_Rank, Ending]:
        """Return the outcome of a failed task, which is a contradiction if a witness reports success."""
        task = self.tasks[task_id]
        if (is_proved or self.states.get(task_id) is TaskState.SUCCEEDED) and not task.finished:
            return _Rank.CONTRADICTED, Ending(Outcome.FAILED, Reason.CONTRADICTED, task_id)
        return _Rank.FAILED, Ending(Outcome.FAILED, Stage.FAILED if task.failures else Reason.BACKEND_FAILED, task_id)

    def _judge_missing(self, task_id: str) -> tuple[_Rank, Ending]:
        """Return the outcome of a task that has disappeared: LOST only if every possible location was read."""
        task = self.tasks[task_id]
        cause = self.queues.get(task.queue)
        if task.stage is Stage.HANDED_OVER and 0 < task.expires < self.held.dropped:
            cause = Reason.EXPIRED
        if any(doubt.source is Source.BROKER and doubt.covers(task.queue) for doubt in self.doubts):
            cause = Reason.BROKER_DOUBTED
        elif task.stage is Stage.BROKEN_OFF and self._is_witness_doubted(find_request(task_id, self.tasks), [task_id]):
            # No effect would make up for a successor that was never published.
            cause = cause if self.workflow.unsent(task_id) else Reason.WITNESS_DOUBTED
        if cause or self._may_hide(task):
            return _Rank.MISSING, Ending(Outcome.INCOMPLETE, cause or task.stage, task_id)
        return _Rank.MISSING, Ending(Outcome.LOST, task.stage, task_id)

    def _judge_unsent(self, task_id: str, ids: list[str]) -> tuple[_Rank, Ending]:
        """Return the outcome of a task whose message, retry or replacement was never published."""
        task = self.tasks[task_id]
        if task.started:
            ignored_id = next((other for other in ids if self.tasks[other].stage is Stage.IGNORED), None)
            if task.replaced and ignored_id and not self._may_hide_any(ids):
                return _Rank.CONSEQUENCE, Ending(Outcome.LOST, Reason.IGNORED, ignored_id, task.name)
            cause = Reason.REPLACEMENT_UNSENT if task.replaced else Reason.RETRY_UNSENT
            outcome = Outcome.LOST if task.has_canvas and not self._may_hide_any(ids) else Outcome.INCOMPLETE
        else:
            cause = Reason.PUBLICATION_FAILED
            if self._may_hide(task) or self.workflow.has_namesake(task_id, ids):
                outcome = Outcome.INCOMPLETE
            else:  # the publisher saw the exception; it is a loss if the publisher carried on
                outcome = Outcome.LOST if task.parent or self.are_accepted else Outcome.FAILED
        return _Rank.CONSEQUENCE, Ending(outcome, cause, task_id)

    def _judge_unsent_successors(
        self, task_id: str, ids: list[str], *, is_proved: bool
    ) -> Iterator[tuple[_Rank, Ending]]:
        """Yield an outcome for each successor that a finished task did not publish."""
        task = self.tasks[task_id]
        for successor in self.workflow.unsent(task_id) if task.successors else ():
            is_body = successor.role is Role.CHORD
            cause = Reason.IGNORED if task.ignored else Reason.BODY_UNSENT if is_body else Reason.SUCCESSOR_UNSENT
            ending = Ending(Outcome.LOST, cause, task_id, successor.name)
            state = self.states.get(successor.task)
            if broker_stage := self.held.ids.get(successor.task):
                yield _Rank.PENDING, Ending(Outcome.UNDER_WAY, broker_stage, task_id)
            elif state in _FAILED_STATES:
                yield _Rank.CONSEQUENCE, replace(ending, fate=Outcome.FAILED, cause=Reason.BACKEND_FAILED)
            elif is_body and (other := self._judge_shared_chord(task, successor, ids)):
                yield _Rank.CONSEQUENCE, replace(other, task=task_id, missing=successor.name)
            elif state is not None or self._may_hide_any(ids):
                if not is_proved:
                    yield _Rank.CONSEQUENCE, replace(ending, fate=Outcome.INCOMPLETE, cause=Reason.MISSING_LINES)
            elif is_body and self.workflow.follows_a_repeat(task_id):
                if not is_proved:
                    yield _Rank.CONSEQUENCE, replace(ending, fate=Outcome.INCOMPLETE)
            elif not is_body:
                yield _Rank.MISSING, ending
            # otherwise the ignored task is the cause
            elif task.ignored or not any(self.tasks[other].ignored for other in ids):
                yield _Rank.CONSEQUENCE, ending

    def _judge_shared_chord(self, task: Task, body: Successor, ids: list[str]) -> Ending | None:
        """Return the outcome of a chord whose header spans several requests, unless all of it has finished."""
        if not task.request:  # its publisher keeps no journal, so members that have not started are unknown
            return Ending(Outcome.INCOMPLETE, Reason.HEADER_UNKNOWN)
        if (
            any(not (self.tasks[task_id].published or self.tasks[task_id].parent) for task_id in ids)
            and self._may_hold_more()
        ):
            return Ending(Outcome.INCOMPLETE, Reason.MISSING_LINES)  # its publisher's journal is missing
        own_request = find_request(ids[0], self.tasks)
        others = {find_request(member, self.tasks) for member in self.workflow.members(body)} - {own_request}
        stages = {self.tasks[other].stage for request in others for other in self.requests[request]}
        if any(stage.is_pending for stage in stages):
            return Ending(Outcome.UNDER_WAY, Reason.HEADER_UNKNOWN)
        return Ending(Outcome.INCOMPLETE, Reason.HEADER_UNKNOWN) if stages - {Stage.FINISHED} else None

    def _may_hold_more(self) -> bool:
        """Return whether the broker may have messages that no journal knows."""
        if any(doubt.source is Source.BROKER for doubt in self.doubts) or any(self.held.counts.values()):
            return True
        return any(task_id not in self.tasks for task_id in self.held.ids)

    def _is_explained(self, ending: Ending, ids: list[str]) -> bool:
        """Return whether the request's effect shows that a task without a known end did its work."""
        task = self.tasks[ending.task]
        if task.stage is Stage.BROKEN_OFF and not self.workflow.unsent(ending.task):
            return True  # it was killed between its effect and its last line
        if self._has_other_repeat(ending.task, ids):
            return True  # the second run of its publisher sent another one
        return ending.fate is Outcome.INCOMPLETE and (ending.cause in _EXPLAINED_BY_AN_EFFECT or self._may_hide(task))

    def _judge_finished(self, request: str, ids: list[str], *, is_proved: bool) -> Ending:
        """Return the outcome of a request whose known tasks have all returned."""
        has_gap = self._overlaps_a_gap(ids)  # it may hold the line that asked for a second run
        ending = (None if has_gap else self._find_repeat(ids)) or Ending(Outcome.DONE, task=ids[0])
        if self.effects is not None and not self.effects.get(request):
            if self._is_witness_doubted(request, ids):
                return Ending(Outcome.INCOMPLETE, Reason.WITNESS_DOUBTED, ending.task)
            is_hidden = self._may_hide(self.tasks[ending.task]) or self._lacks_its_start(ids)
            return Ending(Outcome.INCOMPLETE if is_hidden else Outcome.LOST, Reason.NO_EFFECT, ending.task)
        if not is_proved:
            if has_gap or self._lacks_its_start(ids):
                return Ending(Outcome.INCOMPLETE, Reason.MISSING_LINES, ending.task)
            if self.workflow.may_lack_its_end(request, ids):
                return Ending(Outcome.INCOMPLETE, Reason.END_UNSEEN, ending.task)
        return ending

    def _has_other_repeat(self, task_id: str, ids: list[str]) -> bool:
        return any(self.tasks[other].repeated for other in ids if other != task_id)

    def _is_witness_doubted(self, request: str, ids: list[str]) -> bool:
        return any(doubt.source is Source.WITNESS and any(map(doubt.covers, (request, *ids))) for doubt in self.doubts)

    @property
    def _are_journals_doubted(self) -> bool:
        return any(doubt.source is Source.JOURNAL for doubt in self.doubts)

    def _may_hide(self, task: Task) -> bool:
        return self._are_journals_doubted or any(gap.may_hide(task) for gap in self.gaps)

    def _may_hide_any(self, ids: list[str]) -> bool:
        """Return whether missing lines could hold a publication by one of these tasks."""
        if self._are_journals_doubted or any(gap.damage is Damage.WORKER for gap in self.gaps):
            return True
        return self._overlaps_a_gap(ids) or self._lacks_its_start(ids)

    def _overlaps_a_gap(self, ids: list[str]) -> bool:
        if not self.gaps:
            return False
        tasks = [self.tasks[task_id] for task_id in ids]
        first = min(task.first for task in tasks)
        last = max(task.at for task in tasks)
        hosts = {host for task in tasks for host in (task.host, task.process.partition("/")[0]) if host}
        return any(gap.overlaps(first, last, hosts) for gap in self.gaps)

    def _lacks_its_start(self, ids: list[str]) -> bool:
        """Return whether the request began in missing lines, which could hide other branches."""
        tasks = (self.tasks[task_id] for task_id in ids)
        if not any(gap.damage not in (Damage.PUBLISHER, Damage.WORKER) for gap in self.gaps):
            return False
        return any(task.parent and task.parent not in self.tasks for task in tasks)
