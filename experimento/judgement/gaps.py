"""Gaps in a run's evidence. A run with a gap is never met. Pure; called by the summary."""

from collections.abc import Mapping
from typing import Any

from comun.figures import count
from comun.language import _, ngettext
from experimento.runs.records import Outcome
from experimento.runs.run_folder import Run


def find_gaps(run: Run, accounting: Mapping[str, Any] | None) -> list[str]:
    """Return one sentence for each gap. A run that only ever had the client's view has none for that reason."""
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
                "no se sabe cómo terminó {n} petición aceptada",
                "no se sabe cómo terminaron {n} peticiones aceptadas",
                unknown,
                n=count(unknown),
            )
        )
    if accounting["partial"]:
        gaps.append(_("las pruebas de qué fue de las peticiones aceptadas están incompletas"))
    if run.records and not any(record.outcome is Outcome.ACCEPTED for record in run.records):
        gaps.append(_("no se aceptó ninguna petición"))
    return gaps
