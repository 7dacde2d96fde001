"""Judge work that witnesses timed, whose end is known only between two readings.

`Measures` has the latest end of each request, on which a "met" rests. A "not met" must also hold with the earliest.
"""

from dataclasses import replace

import numpy as np

from comun.i18n.language import _
from experimento.judgement.measures import Measures
from experimento.runs.latency import END_TO_END
from experimento.runs.run_folder import Run
from experimento.stats.formatting import format_duration
from experimento.stats.intervals import Flags


def assume_earliest_ends(run: Run, measures: Measures) -> Measures:
    """Return the measures of the best case; the same ones if no witness timed the run."""
    if measures.end_margin is None:
        return measures
    latencies = measures.stages[END_TO_END] - measures.end_margin
    served = measures.served | (measures.answered & (latencies <= run.deadline * 1e6))
    return replace(measures, served=served, stages={**measures.stages, END_TO_END: latencies}, end_margin=None)


def flag_borderline(run: Run, measures: Measures) -> Flags:
    """Flag the requests that may have ended on either side of their deadline."""
    return assume_earliest_ends(run, measures).served & ~measures.served


def is_work_untimed(run: Run, measures: Measures) -> bool:
    """Return whether another system's work is known to have ended, and nothing shows when."""
    has_time = np.isfinite(measures.stages[END_TO_END]).any()
    return "experiment" in run.plan and bool(measures.answered.any()) and not has_time


def describe_resolution(measures: Measures) -> str:
    """Say how precisely the witnesses timed the work; "" if they did not."""
    if measures.end_margin is None:
        return ""
    margins = measures.end_margin[np.isfinite(measures.stages[END_TO_END])]
    if not len(margins):
        return ""
    return _(
        "los testigos miden el final del trabajo con una resolución de {usual} ({worst} en el peor caso)",
        usual=format_duration(float(np.median(margins))),
        worst=format_duration(float(margins.max())),
    )


def explain_coarse_times(run: Run) -> str:
    """Say why the best and the worst case give different verdicts."""
    if run.plan.get("buffered_witnesses"):
        return _("un testigo que crece a bloques no puede refutar un tiempo")
    return _("las lecturas de los testigos no bastan para decidirlo; use un testigo «sql» o «file» que responda pronto")
