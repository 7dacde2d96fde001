"""Compare a figure with a requirement, and build the requirement's result."""

from collections.abc import Callable, Mapping
from typing import cast

from experimento.judgement.models import RequirementResult
from experimento.stats.metrics import MetricKind
from experimento.stats.requirements import Requirement
from experimento.stats.verdict import Verdict

COMPLIES: Mapping[str, Callable[[float, float], bool]] = {
    "==": lambda observed, value: observed == value,
    "<=": lambda observed, value: observed <= value,
    "<": lambda observed, value: observed < value,
}
_DESCRIPTION = ("text", "kind", "subject", "target", "limit", "verdict", "reason")
_FIGURES = ("observed", "low", "high", "effect", "chance", "more", "groups", "decided_after", "by_time")


def decide_count(requirement: Requirement, least: int, most: float) -> Verdict:
    """Judge a count that is known to lie between `least` and `most`."""
    complies = COMPLIES[requirement.operator]
    if complies(least, requirement.value) and complies(most, requirement.value):
        return Verdict.MET
    may_comply = complies(least, requirement.value) or (
        requirement.operator == "==" and least < requirement.value <= most
    )
    return Verdict.INCONCLUSIVE if may_comply else Verdict.NOT_MET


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


def drop_figures(result: RequirementResult) -> RequirementResult:
    """Return a result without any figure, and so without the evidence to fail a run."""
    kept = {key: value for key, value in result.items() if key in _DESCRIPTION}
    return cast("RequirementResult", {**kept, **dict.fromkeys(_FIGURES), "groups_time": None, "refutes": False})
