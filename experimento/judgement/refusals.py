"""Group the requests that were not accepted by reason."""

import re
from collections import Counter
from collections.abc import Iterable

from comun.i18n.language import _
from comun.text import clean
from experimento.judgement.models import Reasons
from experimento.runs.legacy_messages import translate_stored
from experimento.runs.records import Record, RequestOutcome

SHOWN = 10  # reasons
_NUMBER = re.compile(r"\d+(?:[.,]\d+)*")


def group_reasons(records: Iterable[Record], shown: int = SHOWN) -> Reasons:
    """Count unaccepted requests by reason: the `shown` most frequent reasons, and totals for the rest.

    Reasons that differ only in their numbers are merged, with `…` for each number. The status code is kept.
    """
    no_reason = _("sin motivo anotado")
    counts = Counter(
        (record.code, record.reason or no_reason) for record in records if record.outcome is not RequestOutcome.ACCEPTED
    )
    groups: dict[tuple[int | None, str], Counter[str]] = {}
    for (code, reason), count in counts.items():
        groups.setdefault((code, _elide_numbers(code, reason)), Counter())[reason] += count
    ranked = [
        (next(iter(texts)) if len(texts) == 1 else pattern, texts.total()) for (_code, pattern), texts in groups.items()
    ]
    ranked.sort(key=lambda group: -group[1])
    rest = ranked[shown:]
    return {
        "reasons": [{"reason": clean(translate_stored(reason)), "count": count} for reason, count in ranked[:shown]],
        "more_reasons": {"reasons": len(rest), "count": sum(count for _reason, count in rest)},
    }


def _elide_numbers(code: int | None, reason: str) -> str:
    head = f"{code}: " if reason.startswith(f"{code}: ") else ""
    return head + _NUMBER.sub("…", reason.removeprefix(head))
