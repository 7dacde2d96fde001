"""Put into words what the experiment file accepts, and write the tables that would accept more."""

from collections.abc import Iterator, Sequence

from comun.i18n.figures import count
from comun.i18n.language import _, ngettext
from comun.inputs.variables import escape_literal
from comun.text import clean
from experimento.diagnosis.acceptance import Offer
from experimento.diagnosis.model import Acceptance, DiagnosisReport
from experimento.diagnosis.risk_text import quote
from experimento.output.document import Code, Document, Paragraph
from experimento.system.scaffold import format_toml_value


def describe_acceptances(report: DiagnosisReport) -> list[str]:
    """Return a sentence for each `[[accept]]` table. Backticks enclose code."""
    return [" ".join(_describe_table(report, table)) for table in report.acceptances]


def build_offers(number: int, offers: Sequence[Offer]) -> Document:
    """Return the tables that accept the finding with this number, after an instruction; nothing if it has none."""
    if not offers:
        return []
    return [Paragraph([quote(_introduce(number, offers[0]))]), Code("\n\n".join(map(_write_table, offers)), "toml")]


def _describe_table(report: DiagnosisReport, table: Acceptance) -> Iterator[str]:
    effects = f" ({clean(', '.join(table.effects), 500)})" if table.effects else ""
    yield f"`{clean(table.task, 200)}` · `{table.outcome}`{effects}: {clean(table.reason, 500).rstrip('.')}."
    for key, names in (("before", table.before), ("errors", table.errors), ("changes", table.changes)):
        if names:
            yield f"`{key}`: {clean(', '.join(names), 500)}."
    if table.count:
        yield ngettext("Cubre {n} caso.", "Cubre {n} casos.", table.count, n=count(table.count))
    left = {
        finding.diagnosis for proof in report.all_proofs for finding in proof.findings if finding.task == table.task
    }
    if risks := [risk for risk in table.risks if risk not in left]:
        yield _("Para esta tarea no cuentan: {risks}.", risks="; ".join(risk.title for risk in risks))
    if report.is_errors_only and not table.errors:
        yield _("No cubre ningún error, porque no tiene `errors`.")
    if table.has_occurred or table.risks:
        return
    if not table.is_known:
        yield _("Ningún trabajador tiene esa tarea, ni es un `[[process]]`: escriba su nombre completo.")
    elif report.has_tried_all(table) and table.errors:
        yield _("Ningún error tuvo ese resultado: quizá la tabla ya sobra.")
    elif report.has_tried_all(table):
        yield _("Ninguna caída tuvo ese resultado: quizá la tabla ya sobra.")


def _introduce(number: int, offer: Offer) -> str:
    if not offer.is_correction:
        return _(
            "Para convivir con el hallazgo {n}, pegue esto en el archivo del experimento y escriba el motivo:", n=number
        )
    values = {"task": clean(offer.task, 200), "outcome": offer.outcome}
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
    keys: dict[str, str | list[str]] = {"task": escape_literal(offer.task), "outcome": offer.outcome}
    lists = {"effects": offer.effects, "changes": offer.changes, "before": offer.before, "errors": offer.errors}
    for key, effects in lists.items():
        if effects:
            keys[key] = [escape_literal(effect) for effect in effects]
    keys["reason"] = ""
    return "\n".join(["[[accept]]", *(f"{key} = {format_toml_value(value)}" for key, value in keys.items())])
