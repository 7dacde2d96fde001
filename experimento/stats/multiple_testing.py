"""What several requirements come to together. Pure; called where they are judged, and by the summary."""

from collections.abc import Sequence
from typing import Any

from comun.i18n.figures import count
from comun.i18n.language import _
from experimento.stats.intervals import ALPHA
from experimento.stats.verdict import Verdict

Item = dict[str, Any]


def tell_refuting(items: Sequence[Item]) -> list[Item]:
    """Say of each requirement, as `refutes`, whether the run as a whole is not met by it.

    That all are met needs no correction (intersection-union). But the more there are, the sooner one is not met by
    chance: the smallest of k p-values has to be at most ALPHA / k, the next one ALPHA / (k - 1)… (Holm 1979). What was
    counted id by id has none: it is certain.
    """
    chances = sorted(_chance(item) for item in items if item["chance"] is not None)
    highest = 0.0
    for left, chance in zip(range(len(chances), 0, -1), chances, strict=True):
        if chance > ALPHA / left:
            break
        highest = chance
    return [_told(item, len(chances), certain=item["chance"] is None or _chance(item) <= highest) for item in items]


def judge_together(items: Sequence[Item]) -> Verdict:
    """Return the verdict of the run as a whole."""
    if any(item["refutes"] for item in items):
        return Verdict.NOT_MET
    return Verdict.MET if items and all(item["verdict"] == Verdict.MET for item in items) else Verdict.INCONCLUSIVE


def _chance(item: Item) -> float:
    """Return the p-value; what was decided early was decided at ALPHA, whatever the whole run shows."""
    chance: float = item["chance"]
    return min(chance, ALPHA) if item["verdict"] == Verdict.NOT_MET else chance


def _told(item: Item, tested: int, *, certain: bool) -> Item:
    if item["verdict"] != Verdict.NOT_MET or certain:
        return {**item, "refutes": item["verdict"] == Verdict.NOT_MET}
    told = _(
        "{reason}; entre {n} requisitos a la vez puede ser azar: no basta para que la ejecución entera no cumpla",
        reason=item["reason"],
        n=count(tested),
    )
    return {**item, "refutes": False, "reason": told}
