"""Keep every request of a proof that was not crashed, and sum them up in the row of the baseline.

A request may go wrong because of the crash before it, or because it was paused. The proof caused that, so it is
left out. One that follows a crash stays in doubt until it also happens elsewhere, or a repeat of that crash decides.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace

from celery_accounting.effects.record import Operation
from celery_accounting.event import Event
from celery_proof.proof.judge.verdict import add_baseline_harms
from celery_proof.proof.model.harm import describe_differences
from celery_proof.proof.model.points import CrashPoint, EffectDifference
from celery_proof.proof.model.row import CrashOutcome, CrashRow, choose_worst, merge_findings
from comun.i18n.language import _
from comun.text import clean
from experimento.account.outcomes import Outcome
from experimento.causes.catalogue import Diagnosis, Remedy
from experimento.causes.findings import Finding, generalize_error, to_document
from experimento.causes.trials import Trial
from experimento.causes.uncommitted import PUBLISH_ON_COMMIT, describe_publication, shows_missing_row
from experimento.journal.tasks import SECOND
from experimento.journal.workers import Publication

Symptom = frozenset[tuple[str, str]]  # what went wrong in a request, and in which task; equal across requests


@dataclass(eq=False)
class UncrashedRequest:
    """One request that was followed to its end without a crash."""

    row: CrashRow
    failures: Sequence[Event] = ()  # the final failures of its tasks
    suspect: CrashPoint | None = None  # the crash before it, unless a request has ended well since
    is_caused_by_proof: bool = False

    @property
    def has_ended_well(self) -> bool:
        return self.row.outcome is CrashOutcome.ONCE

    @property
    def is_harmed(self) -> bool:
        return self.row.outcome in (CrashOutcome.LOST, CrashOutcome.FAILED, CrashOutcome.EFFECT_TWICE)

    @property
    def symptom(self) -> Symptom:
        causes = frozenset((finding.task, finding.diagnosis.value) for finding in self.row.findings)
        return _identify_errors(self.failures) or causes or frozenset([("", generalize_error(self.row.why))])

    def describe_failure(self) -> str:
        if self.failures:
            return clean(self.failures[0].detail)
        return self.row.why or _describe_missing(self.row.effects)


class UncrashedRequests:
    """The requests without a crash, in the order in which they were sent."""

    def __init__(self) -> None:
        self.requests: list[UncrashedRequest] = []
        self._suspect: CrashPoint | None = None
        self._early_publications: dict[str, Publication] = {}  # by the name of the published task
        # By the cause and the task that an account blamed.
        self._idle_early_tasks: dict[tuple[Diagnosis, str], str] = {}

    def add(
        self, row: CrashRow, failures: Sequence[Event] = (), operations: Iterable[Operation] = ()
    ) -> UncrashedRequest:
        """Add a request, with the operations that were recorded meanwhile."""
        for operation in operations:
            if operation.uncommitted and operation.effects:
                publication = _make_publication(operation)
                self._early_publications[publication.task] = publication
        # Every process finds its connections broken after the broker's crash, and not always in the same request.
        follows_broker_kill = self._suspect is not None and self._suspect.trial is Trial.BROKER_KILL
        request = UncrashedRequest(row, failures, self._suspect, is_caused_by_proof=follows_broker_kill)
        self.requests.append(request)
        return request

    def note_crash(self, point: CrashPoint) -> None:
        self._suspect = point

    def note_recovery(self) -> None:
        """Note that a request has had all its effects, so that the last crash explains no later failure."""
        self._suspect = None

    def add_missing_effects(
        self, request: UncrashedRequest, missing: Sequence[EffectDifference], early_task: str
    ) -> None:
        """Add the effects that a request lacks.

        If no task failed, the application may have meant to skip them. They are then lost only if there is an
        `early_task`, which was published before its commit and did nothing.
        """
        row = replace(request.row, effects=tuple(missing), is_compared=True)
        if not request.has_ended_well:
            request.row = row
            for finding in row.findings:
                if early_task and finding.diagnosis in (Diagnosis.STEP_UNSENT, Diagnosis.NO_EFFECT):
                    self._idle_early_tasks[finding.diagnosis, finding.task] = early_task
        elif not early_task:
            request.row = replace(row, outcome=CrashOutcome.UNKNOWN, why=_describe_missing(missing))
        else:
            undecided = Diagnosis.UNDECIDED
            evidence = tuple(describe_differences(missing))
            loss = Finding(undecided, Outcome.LOST.value, 1, undecided.remedy, early_task, evidence=evidence)
            finding = replace(self._blame_early_publication(loss), requests=(row.request,))
            request.row = replace(row, outcome=CrashOutcome.LOST, diagnoses=(to_document(finding),))

    @property
    def has_success(self) -> bool:
        return any(request.has_ended_well for request in self.requests)

    def select_unusual(self, failures: Iterable[Event]) -> list[Event]:
        """Return the failures of the tasks that have not failed in any request that ended well."""
        tolerated = {event.name for request in self.requests if request.has_ended_well for event in request.failures}
        return [event for event in failures if event.name not in tolerated]

    def is_spontaneous(self, request: UncrashedRequest) -> bool:
        """Return whether a request went wrong in a way that is known to need no crash and no pause."""
        if any(finding.diagnosis is Diagnosis.PUBLISHED_BEFORE_COMMIT for finding in self._list_findings(request)):
            return True
        undisturbed = [other for other in self._list_failed() if not (other.suspect or other.is_caused_by_proof)]
        return any(other.symptom == request.symptom for other in undisturbed)

    def has_seen(self, failures: Sequence[Event]) -> bool:
        """Return whether a request without a crash has had these same errors."""
        symptom = _identify_errors(failures)
        return any(request.symptom == symptom and not request.is_caused_by_proof for request in self._list_failed())

    def list_doubtful(self) -> list[UncrashedRequest]:
        """Return the requests that may have gone wrong either by themselves or because of the crash before them."""
        return [
            request
            for request in self._list_failed()
            if not (request.is_caused_by_proof or self.is_spontaneous(request))
        ]

    def dismiss_similar(self, request: UncrashedRequest) -> None:
        """Blame on the proof the doubtful requests that went wrong like this one."""
        blame_on_proof([other for other in self.list_doubtful() if other.symptom == request.symptom])

    def summarize(self, usual_row: CrashRow) -> CrashRow:
        """Return the one row of all the requests. It is `usual_row` if none went wrong."""
        failed = [request for request in self._list_failed() if self.is_spontaneous(request)]
        doubtful = self.list_doubtful()
        total = sum(request.has_ended_well for request in self.requests) + len(failed) + len(doubtful)
        rows = [request.row for request in failed]
        for request in doubtful:
            why = _("una petición normal salió mal tras un ensayo: {why}", why=request.describe_failure())
            rows.append(replace(request.row, outcome=CrashOutcome.UNKNOWN, why=why, others={}))
        if not rows:
            return replace(usual_row, uncrashed_requests=total)
        outcome = choose_worst(row.outcome for row in rows)
        worst_rows = [row for row in rows if row.outcome is outcome]
        harmed_rows = [request.row for request in failed if request.is_harmed]
        missing = dict.fromkeys(effect for row in harmed_rows for effect in row.effects)
        summary = replace(worst_rows[-1], is_compared=usual_row.is_compared, uncrashed_requests=total)
        return add_baseline_harms(summary, self._merge_findings(failed), list(missing))

    def _list_failed(self) -> list[UncrashedRequest]:
        return [request for request in self.requests if not request.has_ended_well]

    def _merge_findings(self, requests: Iterable[UncrashedRequest]) -> list[Finding]:
        """Return one finding for each task, cause and error, which counts each of its requests once."""
        groups = defaultdict(list)
        for request in requests:
            for finding in merge_findings(self._list_findings(request)):
                errors = _identify_errors(event for event in request.failures if event.name == finding.task)
                groups[finding.task, finding.diagnosis, finding.outcome, errors].append(finding)
        merged = []
        for findings in groups.values():
            ids = tuple(request_id for finding in findings for request_id in finding.requests)
            merged.append(replace(findings[-1], count=len(findings), requests=ids))
        return merged

    def _list_findings(self, request: UncrashedRequest) -> list[Finding]:
        """Return a request's findings. If it was sent before the recording began, later ones may show its cause."""
        findings = []
        for finding in request.row.findings:
            is_suspected = Diagnosis.PUBLISHED_BEFORE_COMMIT in finding.candidates
            if is_suspected and finding.task in self._early_publications and shows_missing_row(finding.evidence):
                findings.append(self._blame_early_publication(finding))
            elif early_task := self._idle_early_tasks.get((finding.diagnosis, finding.task)):
                findings.append(self._blame_early_publication(replace(finding, task=early_task)))
            else:
                findings.append(finding)
        return findings

    def _blame_early_publication(self, finding: Finding) -> Finding:
        publication = describe_publication(self._early_publications[finding.task])
        return replace(
            finding,
            diagnosis=Diagnosis.PUBLISHED_BEFORE_COMMIT,
            remedy=Remedy(PUBLISH_ON_COMMIT.code),
            evidence=(*finding.evidence, publication),
            candidates=(),
        )


def blame_on_proof(requests: Iterable[UncrashedRequest]) -> None:
    """Leave out some requests, which the proof's own pause or crash made fail."""
    for request in requests:
        request.is_caused_by_proof = True


def _identify_errors(failures: Iterable[Event]) -> Symptom:
    return frozenset((event.name, generalize_error(event.detail)) for event in failures)


def _describe_missing(missing: Sequence[EffectDifference]) -> str:
    where = next((effect.where or effect.task for effect in missing), "?")
    return _("falta el efecto de {where}", where=where)


def _make_publication(operation: Operation) -> Publication:
    effect = operation.effects[0]
    seconds = operation.time / SECOND
    return Publication(
        "", operation.process, seconds, effect.target, effect.where, operation.task, operation.uncommitted
    )
