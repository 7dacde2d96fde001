"""Judge an overlap that stands for a redelivery which the settings predict.

Two ticks or two requests may each do their work. A redelivered message owes its work only once, so a task that always
inserts a row does harm here, although it has no race.
"""

from dataclasses import replace
from typing import cast

from celery_proof.proof.compare.request import ObservedRequest
from celery_proof.proof.judge.model import Analysis
from celery_proof.proof.judge.occasion import is_predicted_redelivery
from celery_proof.proof.judge.overlap_policy import compare_with_sequence
from celery_proof.proof.model.evidence import Overlap


def compare_overlap(analysis: Analysis, request: ObservedRequest) -> Analysis:
    """Return the races of an overlap. For a predicted redelivery, add every other difference from a single run."""
    races = compare_with_sequence(analysis, request)
    if not is_predicted_redelivery(analysis.point, request.usual):
        return races

    # With a single run in the place of the sequence, no repeat is excused for happening in sequence too.
    overlap = replace(cast("Overlap", analysis.evidence.overlap), sequence=request.usual.last.observation)
    evidence = replace(analysis.evidence, overlap=overlap)
    unexcused = compare_with_sequence(replace(analysis, evidence=evidence), request)
    others = [difference for difference in unexcused.differences if difference not in races.differences]
    return replace(races, differences=[*races.differences, *others])
