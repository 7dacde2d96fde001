"""Say why a task's *rerun* left the work undone. The proof makes that run, without a fault, after the task gave up.

Only a run that a claim turns away shows that the claim blocks the work. A run may also fail for another reason, as
when the first one has deleted their upload.

If the handler recorded the failure, the rest of the data decides. Leftover progress gets a note, and so does a claim
that the rerun gets past. A claim that the rerun never reaches is undecided. One that turns it away is stuck work.
"""

from enum import Enum, auto
from itertools import takewhile

from celery_accounting.effects.record import Operation
from celery_accounting.event import Kind
from celery_proof.proof.compare.claims import is_deletion
from celery_proof.proof.compare.content import mentions_new_failure
from celery_proof.proof.judge.model import Analysis
from celery_proof.proof.model.evidence import Observation
from celery_proof.proof.model.recording import list_effects


class Rerun(Enum):
    """How a rerun ended, if it did not finish the work."""

    TURNED_AWAY = auto()  # it returned early, or failed at what the first run had stored
    FAILED_ANEW = auto()  # it got past every claim, and then failed
    FAILED_BEFORE_CLAIM = auto()  # it failed before a claim, so nothing shows whether that would have stopped it


def classify_rerun(analysis: Analysis) -> Rerun | None:
    """Return how a trial's rerun ended; None if there was none."""
    before = analysis.evidence.observation
    after = analysis.evidence.rerun
    if before is None or after is None:
        return None
    earlier_calls = {(call.process, call.number) for call in before.calls}
    own_calls = [call for call in after.calls if call.name == analysis.victim]
    calls = [call for call in own_calls if (call.process, call.number) not in earlier_calls]
    has_raised = _count_failures(after, analysis) > _count_failures(before, analysis)
    if not (has_raised or _records_failure(calls, analysis)):
        return Rerun.TURNED_AWAY

    unpassed_sites = _list_unpassed_claims(calls, analysis)
    if not unpassed_sites:
        return Rerun.FAILED_ANEW
    was_refused_claim = any(effect.site in unpassed_sites for effect in list_effects(calls))
    if was_refused_claim:  # `SET lock NX` changed nothing, and the task raised
        return Rerun.TURNED_AWAY
    # `if job.locked: raise Busy` leaves no trace. Assume it, unless an input is gone or a service had a say.
    has_other_reason = any(map(is_deletion, analysis.own_effects)) or any(call.is_read for call in calls)
    return Rerun.FAILED_BEFORE_CLAIM if has_other_reason else Rerun.TURNED_AWAY


def _count_failures(observation: Observation, analysis: Analysis) -> int:
    return sum(event.kind == Kind.FAILED and event.name == analysis.victim for event in observation.events)


def _records_failure(calls: list[Operation], analysis: Analysis) -> bool:
    """Return whether the rerun reached the handler that recorded the first failure, or reported another."""
    record_sites = {record.site for record in analysis.handling.records}
    return any(
        effect.site in record_sites or mentions_new_failure(effect, analysis.usual_effects)
        for effect in list_effects(calls)
    )


def _list_unpassed_claims(calls: list[Operation], analysis: Analysis) -> set[str]:
    """Return the sites of the claims that stayed, and that the rerun neither took again nor went beyond."""
    handling = analysis.handling
    claims = handling.held_claims or filter(None, [handling.opening_claim])
    taken_sites = {effect.site for effect in list_effects(call for call in calls if call.has_ended)}
    reached_sites = {effect.site for effect in list_effects(calls)}

    # Lines after the failed one show nothing, since even a run that is turned away goes through `finally`.
    failed_site = analysis.failed_effect.site
    usual_sites = (effect.site for effect in analysis.usual_own_effects)
    path = [*takewhile(lambda site: site != failed_site, usual_sites), failed_site]
    furthest = max((path.index(site) for site in reached_sites.intersection(path)), default=0)
    passed_sites = taken_sites.union(path[:furthest])
    return {claim.effect.site for claim in claims} - passed_sites
