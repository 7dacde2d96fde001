"""Find gaps in a run's evidence. A run with a gap never gets the verdict "met"."""

import numpy as np

from comun.i18n.figures import count
from comun.i18n.language import _, ngettext
from experimento.judgement.accounting import account_for_checks
from experimento.judgement.client_limits import has_client_limited
from experimento.judgement.measures import flag_untimed, measure_run
from experimento.judgement.models import Accounting
from experimento.runs.latency import END_TO_END
from experimento.runs.records import RequestOutcome
from experimento.runs.run_folder import Run


def find_gaps(run: Run, accounting: Accounting | None) -> list[str]:
    """Return one message per gap. Having only the client's view is not a gap if no other evidence was expected."""
    gaps = _list_missing_evidence(run, accounting)
    if (
        accounting is not None
        and run.records
        and not any(record.outcome is RequestOutcome.ACCEPTED for record in run.records)
    ):
        gaps.append(_("no se aceptó ninguna petición"))
    return gaps


def has_unknowns(run: Run) -> bool:
    """Return whether the figures count requests as failed or slow although their outcome or time is unknown."""
    measures = measure_run(run)
    is_untimed = flag_untimed(measures, END_TO_END).any() and np.isfinite(measures.stages[END_TO_END]).any()
    return bool(_list_missing_evidence(run, account_for_checks(run)) or has_client_limited(run) or is_untimed)


def _list_missing_evidence(run: Run, accounting: Accounting | None) -> list[str]:
    gaps = []
    if missing := run.missing_records:
        gaps.append(_("faltan los registros de {n} de las peticiones hechas", n=count(missing)))
    if accounting is None:
        if run.expects_reconciliation:
            gaps.append(_("faltan las pruebas de qué fue de las peticiones aceptadas"))
        return gaps
    if unknown := accounting["unknown"]:
        gaps.append(
            ngettext(
                "no se sabe cómo terminó {n} petición aceptada; las cifras y los cortes la cuentan como no servida",
                "no se sabe cómo terminaron {n} peticiones aceptadas; las cifras y los cortes las cuentan como no "
                "servidas",
                unknown,
                n=count(unknown),
            )
        )
    if accounting["partial"]:
        gaps.append(_("las pruebas de qué fue de las peticiones aceptadas están incompletas"))
    return gaps
