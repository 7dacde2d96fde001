"""Best-case measures for a run whose load generator reached its own limits."""

from dataclasses import replace

import numpy as np

from comun.i18n.figures import count
from comun.i18n.language import _, ngettext
from experimento.judgement.measures import Measures
from experimento.runs.latency import END_TO_END, GET
from experimento.runs.run_folder import Run
from experimento.stats.intervals import Flags


def flag_client_limited(run: Run) -> Flags:
    """Flag each counted request that a client limit ended."""
    return np.array([bool(record.client_limit) for record in run.counted], bool)


def has_client_limited(run: Run) -> bool:
    """Return whether a client limit ended any counted request."""
    return any(record.client_limit for record in run.counted)


def discount_client_limits(run: Run, measures: Measures) -> tuple[Measures, str] | None:
    """Return the measures that an ideal client might have seen and the cause, or None if they are the same.

    Requests that a client limit ended count as served instantly, and the generator's lag is subtracted from latencies.
    A "not met" stands only if these measures give it too.
    """
    limited = flag_client_limited(run)
    lag = np.array([record.lag or 0 for record in run.counted], float)
    if not limited.any() and not lag.any():
        return None
    from_intended = (GET, END_TO_END, *run.timed_hops[:1])
    stages = {
        name: np.where(limited, 0.0, times - lag if name in from_intended else times)
        for name, times in measures.stages.items()
    }
    served = measures.served | limited | (measures.answered & (stages[END_TO_END] <= run.deadline * 1e6))
    if unjudged := int(limited.sum()):
        cause = ngettext(
            "{n} petición terminó por un límite del cliente",
            "{n} peticiones terminaron por un límite del cliente",
            unjudged,
            n=count(unjudged),
        )
    else:
        cause = _("parte de la latencia es retraso del propio generador")
    return replace(measures, served=served, stages=stages), cause
