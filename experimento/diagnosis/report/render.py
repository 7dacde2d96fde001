"""Build the document of a diagnosis, and render it in each format."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from datetime import datetime
from pathlib import Path
from typing import NamedTuple

from rich.console import Console

from comun.i18n.figures import count
from comun.i18n.language import _, ngettext
from comun.installation import shell_join
from comun.text import clean
from experimento.causes.catalogue import SETTINGS, respell_settings
from experimento.causes.findings import Finding, format_count, format_evidence, format_versions
from experimento.diagnosis import history, unmatched
from experimento.diagnosis.model import (
    DiagnosisReport,
    RiskState,
    RiskVerdict,
    choose_exit_code,
    drop_tolerated,
    judge_risks,
    select_reported_verdicts,
)
from experimento.diagnosis.ranking import RankedFinding, rank_findings
from experimento.diagnosis.report import assumptions, crash_table, error_text
from experimento.diagnosis.report.acceptance_text import build_offers, describe_acceptances
from experimento.diagnosis.report.before_after import build_comparison, format_time, make_table
from experimento.diagnosis.report.excuse_text import build_excuses, build_key_changes
from experimento.diagnosis.report.findings_text import build_findings, name_finding
from experimento.diagnosis.report.news import list_news
from experimento.diagnosis.report.patch_text import SENTENCES
from experimento.diagnosis.report.risk_text import (
    COLUMNS,
    STATES,
    describe_patch_notes,
    describe_unexamined,
    explain_risk,
    explain_test_outcome,
    format_note,
    format_proof,
    format_setting,
    format_task_names,
    is_patched,
    label_texts,
    quote,
)
from experimento.diagnosis.report.second_run import warn_before_finding, warn_before_patch, warn_before_remedy
from experimento.diagnosis.report.stopped_text import (
    advise_starting,
    build_stopped_processes,
    list_stopped_cases,
    only_repeats_stop,
)
from experimento.diagnosis.report.task_coverage import build_other_tasks, count_examined_tasks
from experimento.exits import Exit
from experimento.judgement.wording import capitalise_first
from experimento.output import junit, markup_renderers, terminal
from experimento.output.document import (
    Answer,
    Block,
    Bullets,
    Code,
    Details,
    Document,
    Emphasis,
    Item,
    OnPage,
    Paragraph,
    Section,
    Styled,
    Table,
    Text,
    Tone,
    Untrusted,
)
from experimento.proof.model.points import BASELINE, Deviation
from experimento.proof.model.row import CrashOutcome
from experimento.proof.model.severity import Severity
from experimento.proof.under_load import COUNTS
from experimento.proof.wording import format_effect
from experimento.reports import page
from experimento.supervision import windows

_TONES = {Exit.MET: Tone.GOOD, Exit.NOT_MET: Tone.BAD, Exit.INCONCLUSIVE: Tone.UNSURE}


class VerdictText(NamedTuple):
    """A verdict in words. `rows` holds labels and texts."""

    state: RiskState
    label: str
    title: str
    rows: list[tuple[str, str]]
    link: str
    anchor: str = ""  # the id of its element on the page


def build_document(report: DiagnosisReport, before: DiagnosisReport | None, *, is_brief: bool = True) -> Document:
    """Return the report. With `is_brief`, the text formats leave a proof's harmless crashes and limits to the page."""
    findings = rank_findings(report)
    counts = _tabulate_faults(report)
    faults = Section(_("Peticiones durante cada fallo"), [counts] if counts.rows else [])
    settings = make_table((_("Ajuste"), _("Valor")), report.settings.items())
    unexamined = Bullets([*map(quote, describe_unexamined(report))])
    background = [
        Section(_("Detalle de cada riesgo"), list(_build_details(report, is_brief=is_brief))),
        Section(_("Límites de estos ajustes"), _build_limits(report)),
    ]
    changes = [Section(_("Qué cambiar"), list(_build_changes(report)))]
    ends_with_findings = is_brief and bool(report.crashes)
    advice = [*build_findings(report, findings, is_brief=is_brief), *([] if ends_with_findings else changes)]
    news = list_news(before, report, findings) if before and report.is_proved else []
    details: Document = [
        *_build_crashes(report, is_brief=is_brief),
        *error_text.build_errors(report.error_rows, is_brief=is_brief),
        *crash_table.build_overlaps(report.overlap_rows, is_brief=is_brief),
        *([build_comparison(before, report, is_brief=is_brief)] if before else []),
        OnPage([faults], [] if before else [faults]),  # the comparison has the same figures
        *([] if ends_with_findings else background),
        Section(_("No se examinó"), [unexamined, *build_other_tasks(report)]),
        assumptions.build_assumptions(report.assumptions),
        build_excuses(report.crashes),
        *build_key_changes(report.crashes, has_unsafe_agent=report.has_unsafe_agent),
        _build_acceptances(report, findings),
        *(changes if ends_with_findings else []),
        OnPage([Details(_("Ajustes registrados"), [settings] if settings.rows else [])]),
    ]
    stopped_processes = build_stopped_processes(report)
    if report.has_proved_nothing:  # the reason must not scroll out of the terminal
        return [*stopped_processes, _build_answer(report, [OnPage(advice, [])]), OnPage(details, [])]
    return [*stopped_processes, _build_answer(report, [Paragraph(news), *advice]), *details]


def print_text(screen: Console, report: DiagnosisReport, before: DiagnosisReport | None) -> None:
    """Print the report, wrapped to the screen's width. A pipe gets whole lines and every crash."""
    paint = terminal.make_painter() if screen.is_terminal else terminal.plain
    screen.file.write(render_text(report, before, paint, screen.width))
    screen.file.flush()


def render_text(
    report: DiagnosisReport,
    before: DiagnosisReport | None,
    paint: terminal.Paint = terminal.plain,
    width: int = terminal.WIDE,
) -> str:
    is_brief = width < terminal.WIDE or report.is_high_only
    return terminal.render(build_document(report, before, is_brief=is_brief), paint, width)


def render_page(report: DiagnosisReport, before: DiagnosisReport | None) -> str:
    """Return the self-contained HTML page."""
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


def _build_answer(report: DiagnosisReport, advice: Document) -> Answer:
    """Return what can go wrong, what to change, and the next step."""
    coverage = crash_table.describe_coverage(report.crashes, report.effects, report.unexamined)
    notes = [quote(_("Nota: {note}", note=note)) for note in _list_notes(report)]
    noted_reasons = {note.values.get("why") for note in report.notes}
    noted_reasons |= {fact.values["why"] for fact in report.unexamined if fact.code == "undecided_overlap"}
    unknown_rows = [row for row in report.crashes if row.why not in noted_reasons]
    notes += map(quote, crash_table.explain_unknown_rows(unknown_rows))
    notes += [quote(format_setting(fact, unmatched.SENTENCES)) for fact in report.unmatched]
    if report.proved_at:
        made = format_time(replace(report, time=report.proved_at))
        notes.insert(
            0, _("Se juzgó de nuevo la prueba del {time}. No se ejecutó ningún código de la aplicación.", time=made)
        )
    next_step = f"{advise_starting(report)} {_choose_next_step(report)}".lstrip()
    blocks: Document = [
        Paragraph(
            [*map(Untrusted, filter(None, (coverage, count_examined_tasks(report), format_versions(report.versions))))],
            Emphasis.NOTE,
        ),
        Paragraph(notes, Emphasis.WARNING),
        *advice,
        Paragraph([*_suggest_accepting(report), *label_texts([(_("Siguiente paso"), next_step)])]),
    ]
    headline = quote(_format_verdict(report))
    return Answer(_TONES[choose_exit_code(report)], headline, blocks, f"{clean(report.name)}: ")


def _build_changes(report: DiagnosisReport) -> Iterator[Block]:
    """Yield the text to paste, after what it may repeat."""
    if warning := warn_before_patch(report):
        yield Paragraph([quote(warning)], Emphasis.WARNING)
    for snippet in report.patch.snippets:
        yield Paragraph([quote(format_setting(snippet.place, SENTENCES))])
        yield Code("\n".join(snippet.lines))
    if _needs_other_settings(report):
        yield Paragraph([*map(quote, describe_patch_notes(report))])


def _needs_other_settings(report: DiagnosisReport) -> bool:
    return bool(report.patch.snippets) or any(not risk.is_tradeoff for risk in report.risks)


def _choose_next_step(report: DiagnosisReport) -> str:
    code = choose_exit_code(report)
    if not report.is_proved and code is not Exit.INCONCLUSIVE and not windows.IS_WINDOWS:
        return _advise_proof(code) + " " + _("Empiece por `--prove --severity high`.")
    command = _spell_command(report)
    if code is Exit.MET:
        return _(
            "Ejecute `{command}` en la CI de la aplicación, para detectar el cambio que traiga un riesgo.",
            command=command,
        )
    if report.has_note("restart_differs"):
        return _(
            "Los ajustes cambiaron al reiniciar el trabajador. Repita `{command}` antes de pegar nada.", command=command
        )
    without_omissions = replace(report, notes=tuple(note for note in report.notes if note.code != "not_crashed"))
    if code is Exit.INCONCLUSIVE and choose_exit_code(without_omissions) is Exit.MET:
        return _("Para probar la petición entera, repita `{command}` sin `--task`.", command=command)
    if code is Exit.INCONCLUSIVE or report.has_note("proof_aborted"):
        return _("Resuelva las notas y los resultados sin decidir de este informe, y repita el diagnóstico.")
    return _("Haga los cambios, reinicie la aplicación y repita `{command}`.", command=command)


def _suggest_accepting(report: DiagnosisReport) -> list[Text]:
    if not report.is_proved or report.is_partial or choose_exit_code(report) is Exit.MET:
        return []
    hint = _("Para convivir con un hallazgo, ejecute `accept NÚMERO --reason MOTIVO` sobre el mismo archivo.")
    return [quote(hint)] if any(finding.offers for finding in rank_findings(report)) else []


def _spell_command(report: DiagnosisReport) -> str:
    implies_errors = report.with_crashes and report.is_high_only
    path = terminal.shorten_path(Path(report.file))
    file = path.name if path.is_absolute() or not report.file else str(path)
    options = {
        shell_join("--experiment", clean(file, 200)): file not in ("", "experiment.toml"),
        "--prove": report.with_crashes,
        "--errors": report.with_errors and not implies_errors,
        "--no-errors": implies_errors and not report.with_errors,
        "--overlaps": report.with_overlaps,
        "--severity high": report.is_high_only,
    }
    return " ".join(["diagnose", *(option for option, is_used in options.items() if is_used)])


def _advise_proof(code: Exit) -> str:
    if code is Exit.MET:
        return _("Añada `--prove`, en un entorno de pruebas, para ver qué hace su código tras una caída.")
    return _(
        "Haga los cambios, reinicie la aplicación y repita `diagnose`. Añada `--prove`, en un entorno de pruebas, para "
        "demostrar los riesgos con caídas reales."
    )


def _build_crashes(report: DiagnosisReport, *, is_brief: bool) -> Document:
    """Return the request as a drawing for the page, and as a table for the text formats."""
    rows = report.crash_rows
    if report.is_errors_only or not rows:
        return []
    table = crash_table.tabulate_crashes(rows)
    pools = report.settings.get("worker_pool", "")
    remarks = Paragraph([*map(quote, crash_table.list_remarks(rows, pools))], Emphasis.NOTE)
    drawing = crash_table.draw_request(rows, report.request_effects)
    is_folded = all(row.outcome is CrashOutcome.ONCE for row in rows if row.point == BASELINE)
    on_page = [*drawing, remarks, Details(_("Tabla de todas las caídas"), [table]) if drawing and is_folded else table]
    if is_brief:
        as_text = [*crash_table.tabulate_notable_crashes(rows), remarks]
    else:
        as_text = [crash_table.tabulate_crashes(rows, is_text=True), remarks]
    return [Section(crash_table.summarize_crashes(rows), [OnPage(on_page, as_text)])]


def _build_details(report: DiagnosisReport, *, is_brief: bool) -> Iterator[Section]:
    """Yield a section of details for each risk. The first section of each cause has the cause's code as its anchor."""
    anchors = set()
    for verdict in select_reported_verdicts(report):
        cause = verdict.diagnosis
        remedies = list(_list_remedies(report, verdict))
        prices = remedies[1::2]
        has_patch = is_patched(report, verdict)
        # The findings already name the effects, and give each remedy that is not a text to paste.
        omitted = [
            finding for proof, finding in verdict.findings if proof.trial.spec.is_error or _names_effects(finding)
        ]
        rows = [*_list_evidence(report, verdict, omitted), *(remedies if has_patch and not is_brief else prices)]
        link = Paragraph([Styled(_("Documentación de Celery"), link=cause.link)] if cause.link else [], Emphasis.NOTE)
        yield Section(
            capitalise_first(verdict.title),
            [Bullets(label_texts(rows)), OnPage([link])],
            anchor="" if cause in anchors else cause.value,
        )
        anchors.add(cause)


def _names_effects(finding: Finding) -> bool:
    return any(fact.code.removeprefix("effect_") in tuple(Deviation) for fact in finding.evidence)


def _build_acceptances(report: DiagnosisReport, findings: Sequence[RankedFinding]) -> Section:
    """List the file's tables, and the table for each finding. A page has the latter inside the finding."""
    tables = describe_acceptances(report)
    offers: list[Block] = []
    for number, finding in enumerate(findings, start=1):
        offers += build_offers(number, finding.offers)
    title = _("Resultados aceptados") if tables else _("Aceptar un resultado")
    return Section(title, [Bullets([*map(quote, tables)]), OnPage([], [] if report.is_high_only else offers)])


def _build_limits(report: DiagnosisReport) -> Document:
    """List the limits that call for no change. If the patch changes a limit, show only its new value."""
    changed = {fact.code for fact in report.patch.prices}
    limits = [
        verdict
        for verdict in judge_risks(report)
        if verdict.risk and not verdict.counts and verdict.risk.fact.code not in changed
    ]
    items = [quote(explain_risk(verdict.risk)) for verdict in limits if verdict.risk]
    items += label_texts((_("Con los ajustes nuevos"), format_setting(fact, SETTINGS)) for fact in report.patch.prices)
    if not _needs_other_settings(report):  # they explain the present values
        items += map(quote, describe_patch_notes(report))
    remedies = [
        Item(verdict.diagnosis.title, label_texts([*_list_evidence(report, verdict), *_list_remedies(report, verdict)]))
        for verdict in limits
    ]
    return [Bullets(items), OnPage([Details(_("Cómo reducir estos límites"), [Bullets(remedies)])])]


def render_junit(report: DiagnosisReport) -> str:
    """Return JUnit XML with a test case per crash, risk and note. The results agree with the exit code."""
    deciding = drop_tolerated(report)
    cases = list(list_stopped_cases(report))
    cases += crash_table.list_crash_cases(deciding.crashes, report)
    if report.is_high_only:
        low_findings = [finding for finding in rank_findings(report) if finding.severity is Severity.LOW]
        names = dict.fromkeys(map(name_finding, low_findings))
        cases += [junit.Case(_("gravedad baja: {finding}", finding=name)) for name in names]
    for verdict in select_reported_verdicts(deciding):
        entry = _describe_verdict(report, verdict)
        details = "\n".join(f"{label}: {text}" for label, text in entry.rows)
        cases.append(junit.Case(entry.title, "failure" if verdict.counts else "skipped", entry.label, details))
    cases += [junit.Case(note, "skipped", note) for note in _list_notes(report)]
    cases += [junit.Case(f"[[accept]] {line}") for line in describe_acceptances(report)]
    cases += [junit.Case(f"{format_effect(call)}: {note}") for call, note in error_text.list_call_notes(report)]
    if not any(case.result for case in cases):
        is_met = choose_exit_code(report) is Exit.MET
        cases.append(junit.Case(format_headline(report), None if is_met else "skipped"))
    return junit.render(report.name, "diagnose", cases, datetime.fromtimestamp(report.time).astimezone())


def _list_notes(report: DiagnosisReport) -> list[str]:
    told_errors = {"", *(process.why for process in report.stopped_processes)}
    errors = [f"`{proof.fault}`: {format_proof(proof)}" for proof in report.proofs if proof.error not in told_errors]
    notes = [format_note(report, note) for note in report.notes if not only_repeats_stop(note, report)]
    return [*notes, *errors]


def _describe_verdict(report: DiagnosisReport, verdict: RiskVerdict) -> VerdictText:
    risk = verdict.risk
    cause = verdict.diagnosis
    rows = [(_("Causa"), explain_risk(risk))] if risk else []
    rows += [*_list_evidence(report, verdict), *_list_remedies(report, verdict)]
    return VerdictText(verdict.state, _(STATES[verdict.state]), verdict.title, rows, cause.link, cause.value)


def _list_evidence(
    report: DiagnosisReport, verdict: RiskVerdict, omitted: Sequence[Finding] = ()
) -> Iterator[tuple[str, str]]:
    """Yield labels and texts: the tasks that a risk concerns, and what each fault showed, apart from `omitted`."""
    risk = verdict.risk
    if risk and risk.tasks:
        harmed = {finding.task for _proof, finding in verdict.findings} if risk.is_tradeoff else set()
        yield _("Tareas expuestas"), format_task_names([task for task in risk.tasks if task in harmed] or risk.tasks)
    for proof, finding in (pair for pair in verdict.findings if pair[1] not in omitted):
        outcome = format_count(finding)
        if finding.task and not any(finding.task in fact.values.values() for fact in finding.evidence):
            outcome += f" · `{clean(finding.task, 200)}`"
        yield _("Prueba"), f"`{proof.fault}`: {outcome}. {format_evidence(finding)}".strip()
    if risk and (outcome := explain_test_outcome(report, risk, verdict.state)):
        yield _("Prueba"), outcome


def _list_remedies(report: DiagnosisReport, verdict: RiskVerdict) -> Iterator[tuple[str, str]]:
    """Yield the label and text of each remedy, and of its price."""
    risk = verdict.risk
    remedies = [finding.remedy for _proof, finding in verdict.findings]
    if risk and (verdict.diagnosis.cause.is_observed or not remedies):
        remedies = [risk.remedy]
    for remedy in dict.fromkeys(remedies):
        tasks = [finding.task for _proof, finding in verdict.findings if finding.remedy is remedy]
        warning = warn_before_finding(report, [verdict]) or warn_before_remedy(report, remedy, tasks)
        yield _("Remedio"), f"{warning} {respell_settings(remedy.text, report.names)}".lstrip()
        yield _("Precio"), remedy.price


def _tabulate_faults(report: DiagnosisReport) -> Table:
    """Return one row per fault that ran. Columns without any request are left out, except the losses."""
    completed_proofs = [proof for proof in report.proofs if not proof.error]
    names = [name for name in COUNTS if name == "lost" or any(proof.counts.get(name) for proof in completed_proofs)]
    rows: list[list[Text]] = [
        [
            Styled(Untrusted(proof.fault), link=page.link_to(proof.report)),
            *(count(proof.counts.get(name, 0)) for name in names),
        ]
        for proof in completed_proofs
    ]
    return Table((_("Fallo"), *(_(COLUMNS[name]) for name in names)), rows, is_boxed=True)


def format_headline(report: DiagnosisReport) -> str:
    """Return the verdict and, if effects were compared, what was tried."""
    tried = crash_table.describe_coverage(report.crashes, report.effects, report.unexamined)
    return f"{_format_verdict(report)} ({tried})" if tried else _format_verdict(report)


def _format_verdict(report: DiagnosisReport) -> str:
    if report.lacks_work:
        return _("Nada probado: la tarea no tuvo trabajo")
    if report.has_note("not_begun"):
        return _("Nada probado: la prueba no pudo empezar")
    return _count_high_findings(report) if report.is_high_only else _count_risks(report)


def _count_high_findings(report: DiagnosisReport) -> str:
    """Return the headline of `--severity high`, which says what that left out."""
    findings = rank_findings(report)
    high_findings = [finding for finding in findings if finding.severity is Severity.HIGH]
    high = len(high_findings)
    low = len(findings) - high
    total = ngettext("{n} hallazgo grave", "{n} hallazgos graves", high, n=count(high))
    demonstrated = sum(finding.is_demonstrated for finding in high_findings)
    if report.is_proved and demonstrated < high:
        undecided = sum(finding.is_undecided for finding in high_findings)
        total = _count_by_evidence(total, demonstrated, undecided, predicted=high - demonstrated - undecided)
    verdicts = {
        Exit.MET: _("Ningún hallazgo grave"),
        Exit.INCONCLUSIVE: _("Ningún hallazgo grave demostrado, pero falta evidencia"),
        Exit.NOT_MET: total,
    }
    parts = [verdicts[choose_exit_code(report)]]
    if low:
        parts.append(ngettext("{n} leve no cuenta", "{n} leves no cuentan", low, n=count(low)))
    if used := sum(bool(table.count or table.risks) for table in report.acceptances):
        parts.append(ngettext("{n} resultado aceptado", "{n} resultados aceptados", used, n=count(used)))
    if omitted := report.omitted_trials:
        parts.append(ngettext("se omitió {n} fallo raro", "se omitieron {n} fallos raros", omitted, n=count(omitted)))
    if any(fact.code == "uninjectable" for fact in report.unexamined):
        parts.append(_("algún efecto no se pudo hacer fallar"))
    if not report.overlap_rows and any(fact.code in ("low_overlaps", "one_slot") for fact in report.unexamined):
        parts.append(_("no se probó ningún solape"))
    if not report.with_errors:
        parts.append(_("no se probaron los errores") if report.is_proved else _("sin `--prove`, solo los ajustes"))
    return "; ".join(parts)


def _count_risks(report: DiagnosisReport) -> str:
    verdicts = [verdict for verdict in judge_risks(report) if verdict.counts]
    if choose_exit_code(report) is Exit.INCONCLUSIVE:
        verdict = _("Ningún riesgo encontrado, pero falta evidencia")
        altered = crash_table.name_altered(report.crashes)
        return f"{verdict}; {altered}" if altered else verdict
    used_tables = [acceptance for acceptance in report.acceptances if acceptance.count or acceptance.risks]
    accepted = {
        (table.task, table.outcome, table.before, table.errors, table.overlaps, table.kind, table.risk)
        for table in used_tables
    }
    if accepted and not verdicts:
        return ngettext(
            "Ningún riesgo, salvo {n} resultado aceptado",
            "Ningún riesgo, salvo {n} resultados aceptados",
            len(accepted),
            n=count(len(accepted)),
        )
    if not verdicts and any(row.outcome is CrashOutcome.RAN_TWICE and not row.is_compared for row in report.crashes):
        return _("Ningún riesgo: algunas caídas repiten una tarea, y los testigos cuentan un solo efecto")
    if not verdicts:
        return _("Ningún riesgo, y ningún fallo causó daño") if report.is_proved else _("Ningún riesgo en los ajustes")
    risks = ngettext("{n} riesgo", "{n} riesgos", len(verdicts), n=count(len(verdicts)))
    if not report.is_proved:
        return risks
    demonstrated = sum(verdict.state.is_seen for verdict in verdicts)
    undecided = sum(verdict.state is RiskState.UNDECIDED for verdict in verdicts)
    headline = _count_by_evidence(risks, demonstrated, undecided, predicted=len(verdicts) - demonstrated - undecided)
    if doubts := _count_doubts_without_risk(report):
        headline += "; " + ngettext("{n} hallazgo sin decidir", "{n} hallazgos sin decidir", doubts, n=count(doubts))
    return headline


def _count_doubts_without_risk(report: DiagnosisReport) -> int:
    """Count the findings that only lack evidence, and so are not among the risks."""
    undecided = [finding for finding in rank_findings(report) if finding.is_undecided]
    return sum(not any(verdict.counts for verdict in finding.verdicts) for finding in undecided)


def _count_by_evidence(total: str, demonstrated: int, undecided: int, *, predicted: int) -> str:
    """Return a total with its parts, such as "5 risks, 1 demonstrated, 3 undecided, 1 predicted"."""
    parts = [
        ngettext(
            "{risks}, {n} demostrado", "{risks}, {n} demostrados", demonstrated, risks=total, n=count(demonstrated)
        )
    ]
    if undecided:
        parts.append(_("{n} sin decidir", n=count(undecided)))
    if predicted:
        parts.append(ngettext("{n} previsto", "{n} previstos", predicted, n=count(predicted)))
    return ", ".join(parts)
