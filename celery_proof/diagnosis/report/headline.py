"""Write the headline of a diagnosis: its verdict, what was tried, and the notes that limit it.

`model.choose_exit_code` decides the verdict, and this module only words it. The report, JUnit and `accept` show it.
"""

from collections.abc import Iterator, Sequence

from celery_proof.diagnosis.model import NO_WEB_ERRORS, DiagnosisReport, RiskState, choose_exit_code, judge_risks
from celery_proof.diagnosis.ranking import RankedFinding, rank_findings
from celery_proof.diagnosis.report.risk_text import format_note, format_proof, format_task_names, shorten_list
from celery_proof.diagnosis.report.stopped_text import only_repeats_stop
from celery_proof.diagnosis.report.summary import describe_defect
from celery_proof.proof.model.points import CrashPoint, Deviation
from celery_proof.proof.model.row import CrashOutcome, CrashRow
from celery_proof.proof.model.severity import Severity
from celery_proof.proof.wording import format_difference
from comun.i18n.figures import count
from comun.i18n.language import _, ngettext
from experimento.causes.model import Fact
from experimento.exits import Exit
from experimento.judgement.wording import capitalise_first


def format_headline(report: DiagnosisReport) -> str:
    """Return the verdict with what was tried: "1 risk, 1 demonstrated (9 crashes in 2 tasks; 4 effects compared)"."""
    verdict = format_verdict(report)
    coverage = describe_coverage(report.crashes, report.effects, report.unexamined)
    return f"{verdict} ({coverage})" if coverage else verdict


def format_verdict(report: DiagnosisReport) -> str:
    """Return the verdict alone. It counts findings with `--severity high`, and otherwise risks."""
    if report.lacks_work:
        return _("Nada probado: la tarea no tuvo trabajo")  # "Nothing proved: the task had no work"
    if report.has_note("not_begun"):
        return _("Nada probado: la prueba no pudo empezar")  # "Nothing proved: the proof could not begin"
    if report.is_high_only:
        findings = rank_findings(report)
        return "; ".join([_summarize_high_findings(report, findings), *_list_exclusions(report, findings)])
    return _summarize_risks(report)


def format_page_headline(report: DiagnosisReport, findings: Sequence[RankedFinding]) -> str:
    """Return the worst defect if the diagnosis failed, and otherwise its verdict without what that leaves out."""
    if report.has_proved_nothing:
        return format_verdict(report)
    defects = [finding for finding in findings if any(verdict.counts for verdict in finding.verdicts)]
    if defects and choose_exit_code(report) is Exit.NOT_MET:
        # A high prediction for another task is listed after the request's low findings.
        worst = next((finding for finding in defects if finding.severity is Severity.HIGH), defects[0])
        return capitalise_first(describe_defect(report, worst))
    if report.is_high_only:
        return _summarize_high_findings(report, findings)
    return _summarize_risks(report)


def _summarize_high_findings(report: DiagnosisReport, findings: Sequence[RankedFinding]) -> str:
    """Return "No high finding" or "2 high findings". If a proof did not demonstrate them all, say how many it did."""
    code = choose_exit_code(report)
    if code is Exit.MET:
        return _add_tried_faults(_("Ningún hallazgo grave"), report)
    if code is Exit.INCONCLUSIVE:  # "No high finding demonstrated, but evidence is missing"
        return _("Ningún hallazgo grave demostrado, pero falta evidencia")

    high_findings = [finding for finding in findings if finding.severity is Severity.HIGH]
    high = len(high_findings)
    total = ngettext("{n} hallazgo grave", "{n} hallazgos graves", high, n=count(high))
    demonstrated = sum(finding.is_demonstrated for finding in high_findings)
    if report.is_proved and demonstrated < high:
        undecided = sum(finding.is_undecided for finding in high_findings)
        return _count_by_evidence(total, demonstrated, undecided, predicted=high - demonstrated - undecided)
    return total


def _list_exclusions(report: DiagnosisReport, findings: Sequence[RankedFinding]) -> Iterator[str]:
    """Yield a phrase for each thing that the verdict of `--severity high` does not cover."""
    low = sum(finding.severity is Severity.LOW for finding in findings)
    if low:  # "2 low ones do not count"
        yield ngettext("{n} leve no cuenta", "{n} leves no cuentan", low, n=count(low))
    if accepted := _count_accepted_outcomes(report):  # "2 accepted outcomes"
        yield ngettext("{n} resultado aceptado", "{n} resultados aceptados", accepted, n=count(accepted))
    if omitted := report.omitted_trials:  # "30 rare faults were left out"
        yield ngettext("se omitió {n} fallo raro", "se omitieron {n} fallos raros", omitted, n=count(omitted))

    unexamined = {fact.code for fact in report.unexamined}
    if unexamined & {"uninjectable", "forestalled"}:  # "an effect could not be made to fail"
        yield _("algún efecto no se pudo hacer fallar")
    if report.is_proved and choose_exit_code(report) is Exit.MET:  # its verdict names the kinds of fault
        return
    has_skipped_overlaps = bool(unexamined & {"low_overlaps", "one_slot"})
    if has_skipped_overlaps and not report.overlap_rows:  # "no overlap was tried"
        yield _("no se probó ningún solape")
    if not report.with_errors:  # "errors were not tried", or "without `--prove`, only the settings"
        yield _("no se probaron los errores") if report.is_proved else _("sin `--prove`, solo los ajustes")


def _summarize_risks(report: DiagnosisReport) -> str:
    """Return "No risk …" or "3 risks". A proof adds its evidence: "3 risks, 3 demonstrated; 2 undecided findings"."""
    if choose_exit_code(report) is Exit.INCONCLUSIVE:  # "No risk found, but evidence is missing"
        headline = _("Ningún riesgo encontrado, pero falta evidencia")
        altered = name_altered(report.crashes)
        return f"{headline}; {altered}" if altered else headline

    verdicts = [verdict for verdict in judge_risks(report) if verdict.counts]
    if not verdicts:
        return _add_tried_faults(_describe_no_risk(report), report)
    risks = ngettext("{n} riesgo", "{n} riesgos", len(verdicts), n=count(len(verdicts)))
    if not report.is_proved:
        return risks

    demonstrated = sum(verdict.state.is_seen for verdict in verdicts)
    undecided = sum(verdict.state is RiskState.UNDECIDED for verdict in verdicts)
    headline = _count_by_evidence(risks, demonstrated, undecided, predicted=len(verdicts) - demonstrated - undecided)
    if doubts := _count_doubts_without_risk(report):
        headline += "; " + ngettext("{n} hallazgo sin decidir", "{n} hallazgos sin decidir", doubts, n=count(doubts))
    return headline


def _describe_no_risk(report: DiagnosisReport) -> str:
    """Return the verdict of a diagnosis that passed, with what that rests on."""
    if accepted := _count_accepted_outcomes(report):  # "No risk, except 2 accepted outcomes"
        return ngettext(
            "Ningún riesgo, salvo {n} resultado aceptado",
            "Ningún riesgo, salvo {n} resultados aceptados",
            accepted,
            n=count(accepted),
        )
    relies_on_witnesses = any(not row.is_compared for row in report.crashes if row.outcome is CrashOutcome.RAN_TWICE)
    if relies_on_witnesses:  # "No risk: some crashes repeat a task, and the witnesses count one effect"
        return _("Ningún riesgo: algunas caídas repiten una tarea, y los testigos cuentan un solo efecto")
    if report.is_proved:
        return _("Ningún riesgo, y ningún fallo causó daño")  # "No risk, and no fault did any harm"
    return _("Ningún riesgo en los ajustes")  # "No risk in the settings"


def _add_tried_faults(verdict: str, report: DiagnosisReport) -> str:
    """Follow the verdict of a proof that passed with "; tried: crashes, errors; not tried: overlaps"."""
    if not report.is_proved:
        return verdict
    rows_by_kind = {_("caídas"): report.crash_rows, _("errores"): report.error_rows, _("solapes"): report.overlap_rows}
    tried = [kind for kind, rows in rows_by_kind.items() if any(row.was_made for row in rows)]
    untried = [kind for kind in rows_by_kind if kind not in tried]
    parts = [verdict]
    if tried:
        parts.append(_("se probaron: {faults}", faults=", ".join(tried)))
    if untried:
        parts.append(_("no se probaron: {faults}", faults=", ".join(untried)))
    return "; ".join(parts)


def _count_accepted_outcomes(report: DiagnosisReport) -> int:
    """Return the number of outcomes for which an `[[accept]]` table covered a trial's harm or a risk of the settings.

    Two tables that accept a task's repeats, one for its mail and one for its charge, count as one outcome.
    """
    used_tables = [table for table in report.acceptances if table.count or table.risks]
    outcomes = {
        (table.task, table.outcome, table.before, table.errors, table.overlaps, table.kind, table.risk)
        for table in used_tables
    }
    return len(outcomes)


def _count_doubts_without_risk(report: DiagnosisReport) -> int:
    """Return the number of undecided findings that the headline has not already counted as risks."""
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


def name_altered(rows: Sequence[CrashRow]) -> str:
    """Return the first effect that had other content after a fault, with "and 2 more"; "" if there is none."""
    altered = (difference for row in rows for difference in row.effects if difference.deviation is Deviation.ALTERED)
    names = list(dict.fromkeys(map(format_difference, altered)))
    return " ".join(shorten_list(names, 1))


def describe_coverage(rows: Sequence[CrashRow], effects: int, unexamined: Sequence[Fact]) -> str:
    """Return what was tried: "9 crashes in 2 tasks; 6 errors in 2 tasks; 4 effects compared".

    Only the trials whose effects were compared count. Return "" if there is none.
    """
    faults = [row.point for row in rows if row.was_made and row.is_compared]
    if not faults:
        return ""
    parts = []
    if crashes := [point for point in faults if point.trial.is_crash]:
        values = {"n": count(len(crashes)), "where": _name_places(crashes)}
        parts.append(ngettext("{n} caída en {where}", "{n} caídas en {where}", len(crashes), **values))
    if errors := [point for point in faults if point.fault]:
        values = {"n": count(len(errors)), "where": _name_places(errors)}
        parts.append(ngettext("{n} error en {where}", "{n} errores en {where}", len(errors), **values))
    if overlaps := [point for point in faults if point.rival]:
        values = {"n": count(len(overlaps)), "where": _name_places(overlaps)}
        parts.append(ngettext("{n} solape en {where}", "{n} solapes en {where}", len(overlaps), **values))
    parts.append(ngettext("{n} efecto comparado", "{n} efectos comparados", effects, n=count(effects)))

    codes = {fact.code for fact in unexamined}
    if codes & {"no_web", "silent_web"}:
        parts.append(_("servidor web sin examinar"))  # "web server not examined"
    elif codes & NO_WEB_ERRORS:
        parts.append(_("errores del servidor web sin examinar"))  # "errors in the web server not examined"
    return "; ".join(parts)


def _name_places(points: Sequence[CrashPoint]) -> str:
    """Return what some faults hit: "2 tasks", "the web server" or "2 tasks and the web server"."""
    web_server = _("el servidor web")
    task_names = {point.task for point in points if not point.trial.hits_web}
    if not task_names:
        return web_server
    tasks = ngettext("{n} tarea", "{n} tareas", len(task_names), n=count(len(task_names)))
    if any(point.trial.hits_web for point in points):
        return _("{first} y {second}", first=tasks, second=web_server)
    return tasks


def list_notes(report: DiagnosisReport) -> list[str]:
    """Return the texts after "Note:": the limits of the evidence, and each fault under load that ended in an error.

    A process that was left stopped has its own section, so its reason is not repeated here.
    """
    notes = [format_note(report, note) for note in report.notes if not only_repeats_stop(note, report)]
    if looping_tasks := sorted({row.point.task for row in report.crashes if row.is_looping}):
        notes.append(
            _(
                "Tras un fallo en {tasks}, una tarea seguía en bucle cuando la prueba dejó de esperar. Puede seguir "
                "hasta que libere su reserva o su bloqueo.",
                tasks=format_task_names(looping_tasks),
            )
        )
    stop_reasons = {process.why for process in report.stopped_processes}
    failed_proofs = [proof for proof in report.proofs if proof.error and proof.error not in stop_reasons]
    return notes + [f"`{proof.fault}`: {format_proof(proof)}" for proof in failed_proofs]
