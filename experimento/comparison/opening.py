"""The parts of a first screen that the page of one run shares with the before-and-after page."""

from collections.abc import Sequence
from functools import partial

from comun.i18n.figures import percent
from comun.i18n.language import N_, _
from experimento.comparison.judged import JudgedRun, Side
from experimento.comparison.statements import describe_procedure, state_results
from experimento.judgement import wording
from experimento.output.document import (
    Document,
    Emphasis,
    Marked,
    Paragraph,
    Styled,
    Table,
    Text,
    Tone,
    Untrusted,
    join,
)
from experimento.reports.judge_folder import read_requirements
from experimento.reports.requirements import explain_in_sentences, spell_requirement
from experimento.stats.metrics import Metric
from experimento.stats.requirements import Requirement
from experimento.stats.verdict import Verdict

Row = Sequence[Text]
quote = partial(Untrusted, limit=1_000)


def build_run_opening(judged: JudgedRun, fault_name: str, fault_title: str, chart: Document) -> Document:
    """Return what was done in one run, its figures and chart, and its requirements with their reasons."""
    requirements = read_requirements(judged.run)
    reasons = {text: explain_in_sentences(item, judged.summary) for text, item in judged.results.items()}
    rows = [
        [*row, reasons.get(requirement.text, "")]
        for requirement, row in zip(requirements, list_requirement_rows(requirements, [[judged]]), strict=True)
    ]
    return [
        build_procedure([[judged]], fault_name, fault_title),
        Paragraph([Styled(quote(" ".join(state_results(judged, requirements))), bold=True)]),
        *chart,
        Table([_("Requisito"), _("Resultado"), _("Por qué")], rows, is_prose=True),
        Paragraph([f"{note}." for note in list_usual_answers(judged)], Emphasis.NOTE),
    ]


def build_procedure(sides: Sequence[Side], fault_name: str, fault_title: str) -> Paragraph:
    """Return the lines that say what was done: the load, the fault and the monitor."""
    rows = describe_procedure(sides, fault_name, fault_title)
    return Paragraph([label_text(label, f"{text}.") for label, text in rows])


def label_text(label: str, text: str) -> Text:
    """Return a line such as "**Load**: 20 requests a second"."""
    return [Styled(label, bold=True), ": ", quote(text)]


def list_requirement_rows(requirements: Sequence[Requirement], sides: Sequence[Side]) -> list[Row]:
    """Return a row for each requirement: its words and its text, and then its verdict and figure on each side."""
    return [
        [
            [quote(spell_requirement(requirement)), " ", Styled(quote(requirement.text), code=True)],
            *(_format_requirement(requirement.text, side) for side in sides),
        ]
        for requirement in requirements
    ]


def _format_requirement(text: str, side: Side) -> Text:
    """Return each verdict with the values of the runs that got it, as in "✓ cumple · 99,9 %; 100 %"."""
    values_by_verdict: dict[Verdict, list[str]] = {}
    for judged in side:
        if result := judged.results.get(text):
            value = wording.format_observed(result)
            if result not in judged.summary["requirements"]:
                value = _("{result} (no se le exigió)", result=value)
            values_by_verdict.setdefault(Verdict(result["verdict"]), []).append(value)
    cells = [
        Marked(Tone(verdict), f"{verdict.text} · {'; '.join(values)}") for verdict, values in values_by_verdict.items()
    ]
    return join(" ", cells) or "—"


def list_usual_answers(judged: JudgedRun) -> list[str]:
    """Say why `masked` exceeds the share of `Disponible`, as 9 % does 3 % for the same requests."""
    shares = judged.summary.get("masked", {}).get("unavailable")
    is_shown = any(result["subject"] == Metric.MASKED for result in judged.results.values())
    if not (is_shown and shares and shares["usual"] and shares["during"]):
        return []
    sentence = N_("«masked» supera la cifra de «Disponible», porque descuenta el {usual} habitual de «No disponible»")
    return [_(sentence, usual=percent(shares["usual"]))]
