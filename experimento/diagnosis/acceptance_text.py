"""Put into words what the experiment file accepts, and write the tables that would accept more."""

from collections.abc import Iterator
from typing import NamedTuple

from comun.i18n.figures import count
from comun.i18n.language import _, ngettext
from comun.inputs.variables import escape_literal
from comun.text import clean
from experimento.diagnosis.acceptance import Offer, list_offers
from experimento.diagnosis.model import Acceptance, DiagnosisReport
from experimento.system.scaffold import format_toml_value


class AcceptanceText(NamedTuple):
    """Backticks in the sentences enclose code."""

    tables: list[str]  # a sentence for each `[[accept]]`
    offers: list[tuple[str, str]]  # an instruction, and the table to paste


def describe_acceptances(report: DiagnosisReport) -> AcceptanceText:
    return AcceptanceText(
        [" ".join(_describe_table(report, table)) for table in report.acceptances],
        [(_introduce(offer), _write_table(offer)) for offer in list_offers(report)],
    )


def _describe_table(report: DiagnosisReport, table: Acceptance) -> Iterator[str]:
    effects = f" ({clean(', '.join(table.effects), 500)})" if table.effects else ""
    yield f"`{clean(table.task, 200)}` · `{table.outcome}`{effects}: {clean(table.reason, 500).rstrip('.')}."
    if table.count:
        yield ngettext("Cubre {n} caso.", "Cubre {n} casos.", table.count, n=count(table.count))
    left = {
        finding.diagnosis for proof in report.all_proofs for finding in proof.findings if finding.task == table.task
    }
    if risks := [risk for risk in table.risks if risk not in left]:
        yield _("Para esta tarea no cuentan: {risks}.", risks="; ".join(risk.title for risk in risks))
    if table.has_occurred or table.risks:
        return
    if not table.is_known:
        yield _("Ningún trabajador tiene esa tarea, ni es un `[[process]]`: escriba su nombre completo.")
    elif report.crashes[1:] and not report.is_partial:
        yield _("Ninguna caída tuvo ese resultado: quizá la tabla ya sobra.")


def _introduce(offer: Offer) -> str:
    values = {"task": clean(offer.task, 200), "outcome": offer.outcome}
    if not offer.is_correction:
        return _(
            "Si prefiere convivir con `{outcome}` en `{task}`, pegue esto en el archivo del experimento y escriba el "
            "motivo. Seguirá en el informe, y dejará de fallar:",
            **values,
        )
    if offer.effects:
        return _(
            "`[[accept]]` no cubre todos los efectos de `{outcome}` en `{task}`. Para aceptarlos, enumérelos en "
            "`effects`, o añada esta tabla:",
            **values,
        )
    return _(
        "Ningún efecto registrado explica `{outcome}` en `{task}`, así que `effects` no lo cubre. Para aceptarlo, "
        "añada esta tabla:",
        **values,
    )


def _write_table(offer: Offer) -> str:
    effects = {"effects": [escape_literal(effect) for effect in offer.effects]} if offer.effects else {}
    keys = {"task": escape_literal(offer.task), "outcome": offer.outcome, **effects, "reason": ""}
    return "\n".join(["[[accept]]", *(f"{key} = {format_toml_value(value)}" for key, value in keys.items())])
