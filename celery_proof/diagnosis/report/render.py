"""Assemble the report of a diagnosis from its sections, and render it in each format.

The commands `diagnose` and `report` call this module last. It decides the order of the sections, and writes the line
"Next step". The package's docstring says which module writes each other part.

`OnPage(a, b)` shows `a` on the HTML page, and `b` in the terminal and in Markdown. An empty section is not shown.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from rich.console import Console

from celery_proof.diagnosis import history, unmatched
from celery_proof.diagnosis.model import DiagnosisReport, choose_exit_code
from celery_proof.diagnosis.ranking import RankedFinding, rank_findings
from celery_proof.diagnosis.report import assumptions, crash_table, error_text, headline, risk_details
from celery_proof.diagnosis.report.acceptance_text import build_offers, describe_acceptances
from celery_proof.diagnosis.report.before_after import build_comparison, format_time, make_table
from celery_proof.diagnosis.report.damaged_requests import build_damaged_requests
from celery_proof.diagnosis.report.excuse_text import build_excuses, build_key_changes
from celery_proof.diagnosis.report.findings_text import build_findings
from celery_proof.diagnosis.report.junit_cases import render_junit
from celery_proof.diagnosis.report.news import list_news
from celery_proof.diagnosis.report.patch_text import NEVER_EXAMINED, SENTENCES
from celery_proof.diagnosis.report.request_drawing import draw_request
from celery_proof.diagnosis.report.risk_text import (
    COLUMNS,
    describe_patch_notes,
    describe_unexamined,
    format_setting,
    label_texts,
    quote,
)
from celery_proof.diagnosis.report.second_run import warn_before_patch
from celery_proof.diagnosis.report.stopped_text import advise_starting, build_stopped_processes
from celery_proof.diagnosis.report.summary import build_closing_summary, build_summary
from celery_proof.diagnosis.report.task_coverage import build_other_tasks, build_remaining_trials, count_examined_tasks
from celery_proof.proof.model.points import BASELINE
from celery_proof.proof.model.row import CrashOutcome
from celery_proof.proof.under_load import COUNTS
from celery_proof.proof.wording import ABSENT
from comun.i18n.figures import count
from comun.i18n.language import _, repeat_option
from comun.installation import shell_join
from comun.text import clean
from experimento.causes.findings import format_versions
from experimento.exits import Exit
from experimento.output import markup_renderers, terminal
from experimento.output.document import (
    Answer,
    Block,
    Bullets,
    Code,
    Details,
    Document,
    Emphasis,
    OnPage,
    Paragraph,
    Section,
    Styled,
    Table,
    Text,
    Tone,
    Untrusted,
)
from experimento.reports import page
from experimento.supervision import windows

_TONES = {Exit.MET: Tone.GOOD, Exit.NOT_MET: Tone.BAD, Exit.INCONCLUSIVE: Tone.UNSURE}


def build_document(
    report: DiagnosisReport, before: DiagnosisReport | None, *, is_brief: bool = True, scrolls: bool = False
) -> Document:
    """Return the whole report: the answer with its findings, and then the details that support it.

    `before` is an earlier diagnosis to compare with. With `is_brief`, the text formats leave a proof's harmless
    crashes and limits to the page. A report that `scrolls`, as in a terminal, opens and ends with its high findings.
    Any other has them once, under its headline.
    """
    findings = rank_findings(report)
    advice = list(build_findings(report, findings, is_brief=is_brief))
    if not _ends_with_findings(report, is_brief=is_brief):
        advice.append(_build_changes(report))
    details = list(_build_details(report, before, findings, is_brief=is_brief))
    stopped_processes = build_stopped_processes(report)
    scope = _build_scope(report)
    damaged_requests = build_damaged_requests(report)

    if report.has_proved_nothing:  # the reason must not scroll out of the terminal, so only the page has the rest
        answer = _build_answer(report, findings, [*scope, OnPage(advice, []), *damaged_requests])
        return [*stopped_processes, answer, OnPage(details, [])]

    news: list[Text] = []
    if before and report.is_proved:
        news = list_news(before, report, findings)
    body = [Paragraph(news), *advice, *build_remaining_trials(report), *damaged_requests]
    summary = build_summary(report, findings)
    if scrolls:
        answer = _build_answer(report, findings, [*scope, *body, build_closing_summary(report, findings)])
        return [*stopped_processes, summary, *details, answer]
    return [*stopped_processes, _build_answer(report, findings, [*scope, summary, *body]), *details]


def print_text(screen: Console, report: DiagnosisReport, before: DiagnosisReport | None) -> None:
    """Print the report, wrapped to the screen's width. A pipe gets whole lines."""
    paint = terminal.make_painter() if screen.is_terminal else terminal.plain
    screen.file.write(render_text(report, before, paint, screen.width))
    screen.file.flush()


def render_text(
    report: DiagnosisReport,
    before: DiagnosisReport | None,
    paint: terminal.Paint = terminal.plain,
    width: int = terminal.WIDE,
) -> str:
    """Return the report as text."""
    return terminal.render(build_document(report, before, scrolls=True), paint, width)


def render_page(report: DiagnosisReport, before: DiagnosisReport | None) -> str:
    """Return the self-contained HTML page "Diagnosis of a Celery application"."""
    kind = _("Diagnóstico de una aplicación de Celery")
    name = f"{clean(report.name)} · {format_time(report)}"
    return page.render_page(build_document(report, before, is_brief=False), kind, name)


FORMATS: dict[str, Callable[[DiagnosisReport, DiagnosisReport | None], str]] = {
    "text": render_text,
    "html": render_page,
    **markup_renderers(build_document),
    "junit": lambda report, _before: render_junit(report),
    "json": lambda report, _before: history.render_json(report),
}


def _ends_with_findings(report: DiagnosisReport, *, is_brief: bool) -> bool:
    """Return whether "What to change" moves from the answer to the details, as in a proof's brief report.

    A terminal prints the answer last, so the findings then stay on the screen.
    """
    return is_brief and bool(report.crashes)


def _build_answer(report: DiagnosisReport, findings: Sequence[RankedFinding], body: Document) -> OnPage:
    """Return the headline, the `body` and "Next step: …". The page has its own headline, with the counts below it."""
    next_step = f"{advise_starting(report)} {_choose_next_step(report)}".lstrip()
    last_lines = [*_list_limits(report), *_suggest_accepting(report), *label_texts([(_("Siguiente paso"), next_step)])]
    blocks = [*body, Paragraph(last_lines)]
    tone = _TONES[choose_exit_code(report)]
    verdict = headline.format_verdict(report)
    as_text = Answer(tone, quote(verdict), blocks, label=f"{clean(report.name)}: ")

    page_headline = headline.format_page_headline(report, findings)
    counts = [] if page_headline == verdict else [quote(verdict)]
    on_page = Answer(tone, quote(page_headline), [Paragraph(counts, Emphasis.NOTE), *blocks])
    return OnPage([on_page], [as_text])


def _build_scope(report: DiagnosisReport) -> Document:
    """Return the lines under the headline: what was tried, and the warnings."""
    scope = [
        headline.describe_coverage(report.crashes, report.effects, report.unexamined),
        count_examined_tasks(report),
        format_versions(report.versions),
    ]
    return [
        Paragraph([Untrusted(line) for line in scope if line], Emphasis.NOTE),
        Paragraph(list(_list_warnings(report)), Emphasis.WARNING),
    ]


def _list_limits(report: DiagnosisReport) -> list[Text]:
    """Return the line "Not tried: races between different requests, …" if the diagnosis passed."""
    if choose_exit_code(report) is not Exit.MET:
        return []
    if report.is_proved:
        return [_("No se probaron las carreras entre peticiones distintas ni otros caminos o datos.")]
    return [_("No se probaron las carreras entre peticiones distintas ni el código de las tareas.")]


def _list_warnings(report: DiagnosisReport) -> Iterator[Text]:
    """Yield the lines under the headline that limit what it claims."""
    if report.proved_at:  # after `--replay`: "The proof of … was judged again. No code of the application was run."
        time = format_time(replace(report, time=report.proved_at))
        yield _("Se juzgó de nuevo la prueba del {time}. No se ejecutó ningún código de la aplicación.", time=time)

    for note in headline.list_notes(report):  # "Note: …"
        yield quote(_("Nota: {note}", note=note))

    # "No outcome for …: …", unless a note or "Not examined" already gives that reason.
    given_reasons = {note.values.get("why") for note in report.notes}
    given_reasons |= {fact.values["why"] for fact in report.unexamined if fact.code == "undecided_overlap"}
    other_rows = [row for row in report.crashes if row.why not in given_reasons]
    yield from map(quote, crash_table.explain_unknown_rows(other_rows))

    for entry in report.unmatched:  # an entry of the experiment file that matches nothing
        yield quote(format_setting(entry, unmatched.SENTENCES))


def _suggest_accepting(report: DiagnosisReport) -> list[Text]:
    """Return "To live with a finding, run `accept NUMBER …`", if a whole proof did not pass and has one to accept."""
    if not report.is_proved or report.is_partial:
        return []
    if choose_exit_code(report) is Exit.MET:
        return []
    if not any(finding.offers for finding in rank_findings(report)):
        return []
    return [quote(_("Para convivir con un hallazgo, ejecute `accept NÚMERO --reason MOTIVO` sobre el mismo archivo."))]


def _choose_next_step(report: DiagnosisReport) -> str:
    """Return the advice after "Next step:". The first case that applies decides it."""
    code = choose_exit_code(report)
    is_inconclusive = code is Exit.INCONCLUSIVE
    can_add_proof = not report.is_proved and not windows.IS_WINDOWS
    if can_add_proof and not is_inconclusive:
        # "… Start with `--prove --severity high`."
        return _advise_proof(code) + " " + _("Empiece por `--prove --severity high`.")

    command = _spell_command(report)
    if code is Exit.MET:
        # "Run `…` in the application's CI, to catch any change that brings a risk."
        return _(
            "Ejecute `{command}` en la CI de la aplicación, para detectar el cambio que traiga un riesgo.",
            command=command,
        )
    if report.has_note("restart_differs"):
        # "The settings changed when the worker restarted. Run `…` again before you paste anything."
        return _(
            "Los ajustes cambiaron al reiniciar el trabajador. Repita `{command}` antes de pegar nada.", command=command
        )
    if is_inconclusive and _passes_apart_from_skipped_tasks(report):
        # "To prove the whole request, repeat `…` without `--task`."
        return _("Para probar la petición entera, repita `{command}` sin `--task`.", command=command)
    if is_inconclusive or report.has_note("proof_aborted"):
        # "Resolve this report's notes and undecided results, and run the diagnosis again."
        return _("Resuelva las notas y los resultados sin decidir de este informe, y repita el diagnóstico.")
    # "Make the changes, restart the application, and run `…` again."
    return _("Haga los cambios, reinicie la aplicación y repita `{command}`.", command=command)


def _advise_proof(code: Exit) -> str:
    """Return "Add `--prove`, in a test environment, to …". If there are risks, "Make the changes, …" precedes it."""
    if code is Exit.MET:
        return _("Añada `--prove`, en un entorno de pruebas, para ver qué hace su código tras una caída.")
    return _(
        "Haga los cambios, reinicie la aplicación y repita `diagnose`. Añada `--prove`, en un entorno de pruebas, para "
        "demostrar los riesgos con caídas reales."
    )


def _passes_apart_from_skipped_tasks(report: DiagnosisReport) -> bool:
    """Return whether the exit code would be 0 without the note that `--task` left some tasks out."""
    if report.unreached_points == ():  # nothing was left out, so no fault of those tasks could be made
        return False
    other_notes = tuple(note for note in report.notes if note.code != "not_crashed")
    return choose_exit_code(replace(report, notes=other_notes)) is Exit.MET


def _spell_command(report: DiagnosisReport) -> str:
    """Return the command that repeats a diagnosis, such as `diagnose --prove --severity high`."""
    file = str(terminal.shorten_path(Path(report.file))) if report.file else ""
    options = {
        shell_join("--experiment", clean(file, 1_000)): file not in ("", "experiment.toml"),
        "--prove": report.with_crashes,
        "--errors": report.with_errors and not report.with_crashes,
        "--no-errors": report.with_crashes and not report.with_errors,
        "--overlaps": report.with_overlaps,
        "--severity high": report.is_high_only,
    }
    used_options = [option for option, is_used in options.items() if is_used]
    return " ".join(["diagnose", *used_options]) + repeat_option()


def _build_changes(report: DiagnosisReport) -> Section:
    """Return "What to change": the settings to paste, after a warning if they may make a task repeat its effects."""
    blocks: list[Block] = []
    if warning := warn_before_patch(report):
        blocks.append(Paragraph([quote(warning)], Emphasis.WARNING))
    for snippet in report.patch.snippets:
        blocks.append(Paragraph([quote(format_setting(snippet.place, SENTENCES))]))
        blocks.append(Code("\n".join(snippet.lines)))
    if risk_details.needs_other_settings(report):
        blocks.append(Paragraph([*map(quote, describe_patch_notes(report))]))
    return Section(_("Qué cambiar"), blocks)


def _build_details(
    report: DiagnosisReport, before: DiagnosisReport | None, findings: Sequence[RankedFinding], *, is_brief: bool
) -> Iterator[Block]:
    """Yield every section outside the answer, in the report's order."""
    ends_with_findings = _ends_with_findings(report, is_brief=is_brief)

    # What each fault did.
    yield from _build_crashes(report)
    yield from error_text.build_errors(report.error_rows)
    yield from crash_table.build_overlaps(report.overlap_rows)
    faults = _build_faults_under_load(report)
    if before:
        yield build_comparison(before, report)
        yield OnPage([faults], [])  # the comparison has the same figures
    else:
        yield OnPage([faults], [faults])

    if not ends_with_findings:
        yield risk_details.build_risks(report, is_brief=is_brief)
        yield risk_details.build_limits(report)

    # What the verdict does not cover: "Not examined", "Assumptions", and what was set aside or accepted.
    all_omissions = describe_unexamined(report, report.unexamined)
    own_omissions = describe_unexamined(report, [fact for fact in report.unexamined if fact.code not in NEVER_EXAMINED])
    unexamined = OnPage([Bullets([*map(quote, all_omissions)])], [Bullets([*map(quote, own_omissions)])])
    yield Section(_("No se examinó"), [unexamined, *build_other_tasks(report)])
    yield assumptions.build_assumptions(report.assumptions)
    yield build_excuses(report.crashes)
    yield from build_key_changes(report.crashes, has_unsafe_agent=report.has_unsafe_agent)
    yield _build_acceptances(report, findings)

    # The settings: "What to change" and "Recorded settings".
    if ends_with_findings:
        yield _build_changes(report)
    settings = make_table((_("Ajuste"), _("Valor")), report.settings.items())
    yield OnPage([Details(_("Ajustes registrados"), [settings] if settings.rows else [])])


def _build_crashes(report: DiagnosisReport) -> Document:
    """Return the section "12 crashes (…)": a drawing and a table for the page, and a table for the text formats."""
    rows = report.crash_rows
    if report.is_errors_only or not rows:
        return []
    pools = report.settings.get("worker_pool", "")
    remarks = Paragraph([*map(quote, crash_table.list_remarks(rows, pools))], Emphasis.NOTE)

    # The drawing lacks the request without a crash. So "Table of all the crashes" is folded only if that went well.
    drawing = draw_request(rows, report.request_effects)
    works_without_crash = all(row.outcome is CrashOutcome.ONCE for row in rows if row.point == BASELINE)
    table: Block = crash_table.tabulate_crashes(rows)
    if drawing and works_without_crash:
        table = Details(_("Tabla de todas las caídas"), [table])
    on_page = [*drawing, remarks, table]

    as_text = [*crash_table.tabulate_notable_crashes(rows), remarks]
    return [Section(crash_table.summarize_crashes(rows), [OnPage(on_page, as_text)])]


def _build_faults_under_load(report: DiagnosisReport) -> Section:
    """Return "Requests during each fault": a row for each fault that ran under load, with its requests by outcome.

    A column of zeros is left out, unless it is that of the lost requests.
    """
    completed_proofs = [proof for proof in report.proofs if not proof.error]
    seen_outcomes = {outcome for proof in completed_proofs for outcome, requests in proof.counts.items() if requests}
    columns = [outcome for outcome in COUNTS if outcome in seen_outcomes or outcome == "lost"]
    rows: list[list[Text]] = []
    for proof in completed_proofs:
        fault = Styled(Untrusted(proof.fault), link=page.link_to(proof.report))
        requests = [count(proof.counts[outcome]) if outcome in proof.counts else ABSENT for outcome in columns]
        rows.append([fault, *requests])
    titles = [_(COLUMNS[outcome]) for outcome in columns]
    table = Table((_("Fallo"), *titles), rows)
    return Section(_("Peticiones durante cada fallo"), [table] if rows else [])


def _build_acceptances(report: DiagnosisReport, findings: Sequence[RankedFinding]) -> Section:
    """Return "Accepted outcomes" with the file's `[[accept]]` tables, or "Accepting an outcome" if it has none.

    The text formats add the table that would accept each finding, except with `--severity high`.
    A page has that table inside the finding.
    """
    tables = describe_acceptances(report)
    offers: list[Block] = []
    for number, finding in enumerate(findings, start=1):
        offers += build_offers(number, finding.offers)
    title = _("Resultados aceptados") if tables else _("Aceptar un resultado")
    return Section(title, [Bullets([*map(quote, tables)]), OnPage([], [] if report.is_high_only else offers)])
