"""Put into words what the experiment file accepts, and write the tables that would accept more."""

from collections.abc import Iterator, Sequence

from celery_proof.diagnosis.acceptance import Offer
from celery_proof.diagnosis.model import Acceptance, DiagnosisReport
from celery_proof.diagnosis.report.risk_text import format_task_names, quote
from comun.i18n.figures import count
from comun.i18n.language import _, ngettext
from comun.inputs.variables import escape_literal
from comun.text import clean
from experimento.output.document import Code, Document, Paragraph
from experimento.system.file.scaffold import format_toml_value

_KEYS = (
    "risk",
    "detail",
    "task",
    "tasks",
    "outcome",
    "effects",
    "changes",
    "before",
    "errors",
    "faults",
    "overlaps",
    "kind",
    "severity",
    "reason",
)


def describe_acceptances(report: DiagnosisReport) -> list[str]:
    """Return a sentence for each `[[accept]]` table. Backticks enclose code."""
    return [" ".join(_describe_table(report, table)) for table in report.acceptances]


def build_offers(number: int, offers: Sequence[Offer]) -> Document:
    """Return the tables that accept the finding with this number, after an instruction; nothing if it has none."""
    if not offers:
        return []
    instruction = _(
        "Para convivir con el hallazgo {n}, pegue esto en el archivo del experimento y escriba el motivo:", n=number
    )
    return [Paragraph([quote(instruction)]), Code("\n\n".join(map(write_table, offers)), "toml")]


def write_table(table: Acceptance) -> str:
    """Return a table as TOML."""
    lines = ["[[accept]]"]
    for key in _KEYS:
        value = getattr(table, key)
        if value is True:
            lines.append(f"{key} = true")
        elif value or key == "reason":
            escaped = escape_literal(value) if isinstance(value, str) else [*map(escape_literal, value)]
            lines.append(f"{key} = {format_toml_value(escaped)}")
    return "\n".join(lines)


def _describe_table(report: DiagnosisReport, table: Acceptance) -> Iterator[str]:
    effects = f" ({clean(', '.join(table.effects), 500)})" if table.effects else ""
    words = filter(
        None,
        (
            table.risk,
            table.detail,
            table.task,
            table.kind or table.outcome,
            table.severity,
            "overlaps" if table.overlaps else "",
        ),
    )
    title = " · ".join(f"`{clean(word, 200)}`" for word in words)
    yield f"{title}{effects}: {clean(table.reason, 500).rstrip('.')}."
    if table.tasks:
        yield f"`tasks`: {format_task_names(table.tasks)}."
    for key in ("before", "errors", "faults", "changes"):
        if names := getattr(table, key):
            yield f"`{key}`: {clean(', '.join(names), 500)}."
    if table.count:
        yield ngettext("Cubre {n} caso.", "Cubre {n} casos.", table.count, n=count(table.count))
    if table.risk:
        if report.has_tried_all(table) and not (table.has_occurred or table.risks):
            yield _("No cubre ningún riesgo: quizá la tabla ya sobra.")
        return
    left = {
        finding.diagnosis for proof in report.all_proofs for finding in proof.findings if finding.task == table.task
    }
    if risks := [risk for risk in table.risks if risk not in left]:
        yield _("Para esta tarea no cuentan: {risks}.", risks="; ".join(risk.title for risk in risks))
    if report.is_errors_only and report.with_errors and not (table.errors or table.overlaps):
        yield _("No cubre ningún error, porque no tiene `errors`.")
    if not (table.has_occurred or table.risks):
        yield from _explain_unused(report, table)


def _explain_unused(report: DiagnosisReport, table: Acceptance) -> Iterator[str]:
    if not table.is_known:
        yield _("Ningún trabajador tiene esa tarea, ni es un `[[process]]`: escriba su nombre completo.")
    elif report.has_tried_all(table) and table.errors:
        yield _("Ningún error tuvo ese resultado: quizá la tabla ya sobra.")
    elif report.has_tried_all(table) and table.overlaps:
        yield _("Ningún solape tuvo ese resultado: quizá la tabla ya sobra.")
    elif report.has_tried_all(table):
        yield _("Ninguna caída tuvo ese resultado: quizá la tabla ya sobra.")
