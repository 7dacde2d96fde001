"""Build the result of one requirement."""

from collections.abc import Callable, Mapping
from typing import cast

from experimento.judgement.models import RequirementResult
from experimento.judgement.requirements import MetricKind, Requirement
from experimento.stats.verdict import Verdict

COMPLIES: Mapping[str, Callable[[float, float], bool]] = {
    "==": lambda observed, value: observed == value,
    "<=": lambda observed, value: observed <= value,
    "<": lambda observed, value: observed < value,
}
_FIGURES = ("observed", "low", "high", "effect", "chance", "more", "groups", "decided_after", "by_time")


def make_result(requirement: Requirement, verdict: Verdict, reason: str, **figures: float | None) -> RequirementResult:
    """Return a result with these figures; the others are None."""
    item = {
        "text": requirement.text,
        "kind": requirement.kind.value,
        "subject": requirement.subject,
        "target": requirement.share if requirement.kind is MetricKind.TIME else requirement.value,
        "limit": requirement.value if requirement.kind is MetricKind.TIME else None,
        "verdict": verdict.value,
        "reason": reason,
        **dict.fromkeys(_FIGURES),
        **figures,
    }
    return cast("RequirementResult", item)
