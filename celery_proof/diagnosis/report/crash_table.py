"""Write the tables of a proof's crashes and overlaps, and the remarks under them.

`render` places these tables. `error_text`, `request_drawing` and `junit_cases` reuse their cells and tones.

A `CrashRow` is the judged result of one trial, and its `point` is that trial's fault: a crash, an error or an overlap.
The point `BASELINE` stands for the requests without a fault. Words such as "effect twice" come from `proof.wording`.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence

from celery_proof.diagnosis.report.risk_text import shorten_list
from celery_proof.proof.model.points import BASELINE, CrashPoint, Deviation
from celery_proof.proof.model.row import CrashOutcome, CrashRow
from celery_proof.proof.wording import (
    OUTCOME_TITLES,
    format_outcome,
    format_point,
    list_point_cells,
    list_sharing_notes,
)
from comun.i18n.figures import count
from comun.i18n.language import _, ngettext
from comun.text import clean
from experimento.causes.catalogue import Diagnosis
from experimento.causes.findings import from_documents
from experimento.output.document import (
    Document,
    Marked,
    OnPage,
    Paragraph,
    Section,
    Styled,
    Table,
    Text,
    Tone,
    Untrusted,
    join,
)

LONGEST_CELL = 2_000  # characters of a cell
_MAX_NAMED_CRASHES = 3  # that have no result for one reason


def tabulate_crashes(rows: Sequence[CrashRow]) -> Table:
    """Return the table "Task | Step | Crash | Result | Cause", with a row for each crash."""
    cells = [[*_list_full_cells(row.point), describe_outcome(row), link_causes(row)] for row in rows]
    return Table((*_list_point_titles(), _("Resultado"), _("Causa")), cells, is_prose=True)


def tabulate_notable_crashes(rows: Sequence[CrashRow]) -> Document:
    """Return a table that fits a narrow terminal. The harmless crashes only get the line "9 crashes did no harm"."""
    cells: list[list[Text]] = []
    for row in rows:
        if not is_harmless(row):
            outcome = describe_outcome(row, is_whole=False)
            cells.append([*_list_short_cells(row.point), Marked(choose_tone(row), outcome)])
    table = Table((*_list_point_titles(), _("Resultado")), cells, is_prose=True)

    harmless = sum(is_harmless(row) for row in rows if row.point != BASELINE)
    sentence = ngettext("{n} caída no causó daño.", "{n} caídas no causaron daño.", harmless, n=count(harmless))
    summary = Paragraph([Marked(Tone.GOOD, sentence)] if harmless else [])
    return [table, summary] if cells else [summary]


def tabulate_changed_crashes(before: Sequence[CrashRow], after: Sequence[CrashRow]) -> Table:
    """Return "Task | Step | Crash | Before | After" for each crash that both proofs made, if its outcome changed."""
    earlier = {list_point_cells(row.point): format_outcome(row) for row in before}
    later = {list_point_cells(row.point): format_outcome(row) for row in after}
    rows: list[list[Text]] = []
    for point, outcome in later.items():
        if point in earlier and earlier[point] != outcome:
            rows.append([*map(Untrusted, point), quote_outcome(earlier[point]), quote_outcome(outcome)])
    return Table((*_list_point_titles(), _("Antes"), _("Después")), rows, is_prose=True)


def build_overlaps(rows: Sequence[CrashRow]) -> Document:
    """Return the section "3 overlaps (effect twice: 1, no harm: 2)", with "Task | Hold | Second run | Result".

    The table of the text formats leaves out the harmless overlaps.
    """
    if not rows:
        return []

    def tabulate(shown: Sequence[CrashRow], list_cells: Callable[[CrashPoint], Iterable[Text]]) -> Document:
        cells = [[*list_cells(row.point), Marked(choose_tone(row), describe_outcome(row))] for row in shown]
        titles = (_("Tarea"), _("Pausa"), _("Segunda ejecución"), _("Resultado"))
        return [Table(titles, cells, is_prose=True)] if cells else []

    notable_rows = [row for row in rows if not is_harmless(row)]
    harmless = len(rows) - len(notable_rows)
    counts = [*_count_outcomes(notable_rows), f"{_('sin daño')}: {count(harmless)}"]
    total = ngettext("{n} solape", "{n} solapes", len(rows), n=count(len(rows)))
    title = f"{total} ({', '.join(counts)})"

    on_page = tabulate(rows, _list_full_cells)
    as_text = tabulate(notable_rows, _list_short_cells)
    return [Section(title, [OnPage(on_page, as_text)])]


def summarize_crashes(rows: Sequence[CrashRow]) -> str:
    """Return the title of the crashes' section, such as "12 crashes (once: 9, lost: 3)"."""
    crashes = [row for row in rows if row.point != BASELINE]
    total = ngettext("{n} caída", "{n} caídas", len(crashes), n=count(len(crashes)))
    return f"{total} ({', '.join(_count_outcomes(crashes))})" if crashes else total


def _count_outcomes(rows: Sequence[CrashRow]) -> list[str]:
    """Return a phrase such as "lost: 3" for each outcome that these rows have."""
    outcomes = Counter(row.outcome for row in rows)
    return [f"{_(title)}: {count(outcomes[key])}" for key, title in OUTCOME_TITLES.items() if outcomes[key]]


def explain_unknown_rows(rows: Sequence[CrashRow]) -> Iterator[str]:
    """Yield "No outcome for <trials>: <reason>." once for each reason why trials had no result.

    The row without a fault is called "a normal request".
    """
    for why in dict.fromkeys(row.why for row in rows if row.why):
        points = [row.point for row in rows if row.why == why]
        names = [_("una petición normal") if point == BASELINE else format_point(point) for point in points]
        names = shorten_list(names, _MAX_NAMED_CRASHES)
        reason = clean(why.rstrip("."), 500)
        yield _("Sin resultado en {crashes}: {why}.", crashes="; ".join(names), why=reason)


def list_remarks(rows: Sequence[CrashRow], pools: str) -> list[str]:
    """Return the notes under the table that explain surprising outcomes. `pools` is the setting `worker_pool`."""
    remarks: list[str] = []

    # "“One effect” holds for what the witnesses see: check that they cover every task."
    second_runs = [row for row in rows if row.outcome is CrashOutcome.RAN_TWICE]
    relies_on_witnesses = any(row.is_counted and not row.is_compared for row in second_runs)
    if relies_on_witnesses:
        remarks.append(_("«Un solo efecto» vale para lo que ven los testigos: compruebe que cubren cada tarea."))

    # "What the agent cannot see is never taken as safe. …"
    doubts = {difference.deviation for row in rows if row.is_undecided for difference in row.effects}
    if doubts & {Deviation.UNSEEN, Deviation.UNEXPECTED}:
        remarks.append(
            _("Lo que el agente no ve no se da por bueno: un `[[witness]]` que cuente ese efecto lo decide.")
        )

    # "If an effect does not matter, such as an audit record, put it in `[app] ignore_effects` …"
    if any(is_harmful(row) for row in rows if row.point.trial.hits_web):
        remarks.append(
            _(
                "Si un efecto no importa, como un registro de auditoría, póngalo en "
                '`[app] ignore_effects`: `["sql audit"]`.'
            )
        )

    # "… every recorded effect happened, so the customer notices nothing. …"
    if any(row.is_only_in_records for row in rows):
        remarks.append(
            _(
                "«Solo en los registros de Celery»: todos los efectos registrados ocurrieron, así que el cliente no "
                "nota nada. Solo lo nota el código que espera el resultado de esa tarea."
            )
        )

    # Some steps have their own sentence about a loss, in `proof.model.steps`.
    losses = [row for row in rows if row.outcome is CrashOutcome.LOST and not row.is_only_in_records]
    step_remarks = dict.fromkeys(row.point.step.spec.loss_remark for row in losses)
    remarks += [_(remark) for remark in step_remarks if remark]

    # "The solo pool sends even an early acknowledgement only after the task has ended, …"
    has_repeat = any(row.outcome in (CrashOutcome.RAN_TWICE, CrashOutcome.EFFECT_TWICE) for row in rows)
    if "solo" in pools and has_repeat:
        remarks.append(
            _(
                "El pool «solo» no envía ni una confirmación anticipada hasta que la tarea termina, así que una caída "
                "la repite en vez de perderla."
            )
        )
    return remarks


def _list_point_titles() -> tuple[str, str, str]:
    """Return the titles "Task", "Step" and "Crash"."""
    return _("Tarea"), _("Paso"), _("Caída")


def _list_full_cells(point: CrashPoint) -> list[Text]:
    """Return the three cells that name a fault: its task, its step, and what dies or starts the second run."""
    return [*map(Untrusted, list_point_cells(point))]


def _list_short_cells(point: CrashPoint) -> list[Text]:
    """Return the cells that name a fault, with only "before effect 2" for a step that would describe its effect."""
    cells = list_point_cells(point)
    if point.effect:
        cells = cells._replace(step=_("antes del efecto {n}", n=point.effect.number))
    return [*map(Untrusted, cells)]


def describe_outcome(row: CrashRow, *, is_whole: bool = True) -> Text:
    """Return the cell "Result": the outcome, its effects and marks such as "· accepted: …".

    Without `is_whole`, it names only the first few effects.
    """
    outcome = format_outcome(row, is_whole=is_whole)
    lines = outcome.split("\n")
    lines += [f"· {mark}" for mark in (*list_accepted(row), *list_sharing_notes(row))]
    return join(" ", map(quote_outcome, lines))


def quote_outcome(outcome: str) -> Text:
    """Return an outcome as text to escape, since it may name the application's key or lock between backticks."""
    return Untrusted(outcome, LONGEST_CELL, has_code=True)


def list_accepted(row: CrashRow) -> list[str]:
    """Return "accepted: <reason>" for each accepted finding of a trial, without duplicates."""
    marks = []
    for document, finding in zip(row.accepted, from_documents(row.accepted), strict=True):
        reason = clean(str(document.get("reason", "")), 200)
        mark = _("se acepta: {reason}", reason=reason)
        if row.findings:  # these were not accepted, so say which task and cause the mark is about
            mark = f"{clean(finding.task, 200)}, {finding.diagnosis.title}: {mark}"
        marks.append(mark)
    return list(dict.fromkeys(marks))


def link_causes(row: CrashRow) -> Text:
    """Return the cell "Cause": the titles of a trial's causes, linked to the first one in "Each risk in detail"."""
    causes = list(dict.fromkeys(finding.diagnosis for finding in row.findings))
    if not causes:
        return ""
    titles = "; ".join(name_cause(cause, row) for cause in causes)
    return Styled(titles, link=f"#{causes[0].value}")


def name_cause(cause: Diagnosis, row: CrashRow) -> str:
    """Return a cause's title, such as "early acknowledgement". Some have another title after an injected error."""
    return cause.choose_title(is_error=row.point.trial.spec.is_error)


def choose_tone(row: CrashRow) -> Tone:
    """Return the sign and colour of a trial. The comments quote the legend of the page."""
    outcomes = {finding.outcome for finding in row.findings}
    losses_and_repeats = outcomes - {"incomplete", "under_way"}  # these two are a doubt and a delay
    if losses_and_repeats and not row.is_only_in_records:
        if outcomes & {"lost", "failed"}:
            return Tone.BAD  # "✕ work is missing"
        return Tone.BROKEN  # "! an effect is repeated"
    if is_harmful(row) or is_unsettled(row):
        return Tone.UNSURE  # "≈ late, undecided, or only in Celery's records"
    if row.accepted or row.is_unexamined:
        return Tone.NEUTRAL  # "· accepted outcome"
    return Tone.GOOD  # "✓ no harm"


def is_harmless(row: CrashRow) -> bool:
    """Return whether a trial is shown as "no harm". An undecided or accepted one is neither harmless nor harmful."""
    return choose_tone(row) is Tone.GOOD


def is_harmful(row: CrashRow) -> bool:
    """Return whether a trial has a finding that was not accepted, and is more than a doubt."""
    return any(finding.outcome != "incomplete" for finding in row.findings)


def is_unsettled(row: CrashRow) -> bool:
    """Return whether a trial is undecided, or only some of its findings were accepted."""
    is_partly_accepted = bool(row.accepted and row.findings)
    return row.is_undecided or is_partly_accepted
