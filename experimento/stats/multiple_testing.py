"""Combine the verdicts of several requirements, correcting for multiple tests."""

from collections.abc import Sequence
from typing import Any

from comun.i18n.figures import count
from comun.i18n.language import _
from experimento.stats.intervals import ALPHA
from experimento.stats.verdict import Verdict

Item = dict[str, Any]


def mark_refuting(items: Sequence[Item]) -> list[Item]:
    """Add `refutes` to each requirement: whether it makes the whole run NOT_MET.

    An overall MET needs no correction (intersection-union test). A false NOT_MET becomes more likely with each
    requirement, so Holm's method (1979) applies: the smallest of k p-values must be at most ALPHA / k, the next at most
    ALPHA / (k - 1), and so on. Requirements that are counted exactly, id by id, have no p-value and need no correction.
    """
    p_values = sorted(_get_p_value(item) for item in items if item["chance"] is not None)
    highest = 0.0
    for remaining, chance in zip(range(len(p_values), 0, -1), p_values, strict=True):
        if chance > ALPHA / remaining:
            break
        highest = chance
    return [
        _set_refutes(item, len(p_values), certain=item["chance"] is None or _get_p_value(item) <= highest)
        for item in items
    ]


def judge_together(items: Sequence[Item]) -> Verdict:
    """Return the verdict of the run as a whole."""
    if any(item["refutes"] for item in items):
        return Verdict.NOT_MET
    return Verdict.MET if items and all(item["verdict"] == Verdict.MET for item in items) else Verdict.INCONCLUSIVE


def _get_p_value(item: Item) -> float:
    """Return the p-value, capped at ALPHA for NOT_MET: an early decision stands, whatever the full run shows."""
    chance: float = item["chance"]
    return min(chance, ALPHA) if item["verdict"] == Verdict.NOT_MET else chance


def _set_refutes(item: Item, tested: int, *, certain: bool) -> Item:
    if item["verdict"] != Verdict.NOT_MET or certain:
        return {**item, "refutes": item["verdict"] == Verdict.NOT_MET}
    reason = _(
        "{reason}; entre {n} requisitos a la vez puede ser azar: no basta para que la ejecución entera no cumpla",
        reason=item["reason"],
        n=count(tested),
    )
    return {**item, "refutes": False, "reason": reason}
