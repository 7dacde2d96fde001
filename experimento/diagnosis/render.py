"""Render a diagnosis, and its comparison with an earlier one, for the terminal and as an HTML page."""

from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any, NamedTuple
from urllib.parse import quote

from rich.console import Console

from comun.config.durations import spoken
from comun.i18n.figures import count, figure
from comun.i18n.language import N_, _, ngettext
from comun.text import clean
from experimento.causes.catalogue import SETTINGS, Diagnosis, respell_settings
from experimento.causes.findings import format_count, format_evidence, format_versions
from experimento.causes.model import Fact, Trial
from experimento.diagnosis import crash_table
from experimento.diagnosis.acceptance_text import describe_acceptances, print_acceptances
from experimento.diagnosis.model import (
    ENDED_UNCOMMITTED,
    UNCRASHED,
    DiagnosisReport,
    Risk,
    RiskState,
    RiskVerdict,
    choose_exit_code,
    judge_risks,
    judge_untriggered_cause,
)
from experimento.diagnosis.patch_text import describe_patch, print_patch
from experimento.exits import Exit
from experimento.output import junit
from experimento.output.document import Styled, Table, Text, Untrusted
from experimento.output.terminal import to_rich_table, to_rich_text
from experimento.proof.points import CrashOutcome
from experimento.proof.under_load import COUNTS, Proof
from experimento.proof.wording import ABSENT
from experimento.reports.page import make_environment

_PAGE_STATES = {Exit.MET: "met", Exit.NOT_MET: "not_met", Exit.INCONCLUSIVE: "inconclusive"}
NOTES = {
    "no_worker": N_("No hay ningún trabajador en marcha: estos son los últimos ajustes registrados."),
    "broker_unread": N_("No se pudo leer el broker, así que no se conoce su persistencia: {why}"),
    "persistence_unknown": N_("Redis no dice si tiene persistencia: hace falta permiso para INFO."),
    "old_record": N_(
        "Un trabajador no registra sus reintentos, sus opciones de transporte ni cómo escribe sus ajustes, así que no "
        "se han examinado. Instale celery_accounting 1.6 o posterior y reinícielo."
    ),
    "unexplained_wait": SETTINGS["unexplained_wait"],
    "journals_unread": N_("No se pudieron leer los diarios, así que no se conocen los tiempos de las tareas: {why}"),
    "no_worker_process": N_(
        "Ningún `[[process]]` del archivo es un trabajador en marcha, así que no se ha matado ninguno."
    ),
    "no_pauses": N_(
        "{node} no admite pausas, así que se le ha matado bajo carga, en un momento que depende del azar. Para una "
        "caída en cada paso, arránquelo con `CELERY_ACCOUNTING_PAUSES=1` y el celery_accounting de esta versión, o dé "
        "a su `[[process]]` un `start` que herede el entorno."
    ),
    "response_waits": N_(
        "La respuesta espera a sus tareas, así que no se pueden pausar: se ha matado bajo carga, en un momento que "
        "depende del azar."
    ),
    "request_failed": N_("La petición no termina bien ni sin caídas, así que no se ha provocado ninguna."),
    "not_crashed": N_("Sin ninguna caída: {tasks}. Con `--task` se provocan las de una tarea."),
    "not_planned": N_(
        "Sin ninguna caída, porque no todas las peticiones la ejecutan a tiempo: {tasks}. Pruébela con una petición "
        "que lo haga, o póngala en `[app] ignore` si no es de esta."
    ),
    "not_restored": N_(
        "Se interrumpió mientras reponía los procesos: alguno puede seguir parado o con pausas. Lo repone la próxima "
        "prueba, o `faults run`."
    ),
    "container_down": N_("No se pudo mirar dentro de un contenedor, así que falta su trabajador: {why}"),
    "restart_differs": N_(
        "Al reiniciarse, un trabajador volvió con otros ajustes ({settings}): su `start` o su código no son aquellos "
        "con los que se arrancó. Los riesgos son de los ajustes anteriores, y las caídas de los nuevos."
    ),
    "late_web": N_(
        "El efecto de `{where}` sigue a cada petición demasiado tarde para compararlo. Una caída del servidor web lo "
        "perdería: páselo a una tarea, o ponga `ignore_effects = [{effect}]` en `[app]`."
    ),
    "late_unseen": N_(
        "`{where}` hace algo que el agente no ve ({effect}) mucho después de cada respuesta. Una caída del servidor "
        "web lo perdería: páselo a una tarea."
    ),
    "application_broken": N_(
        "Tras una caída, las peticiones salen mal por sí solas, así que no se han provocado las demás. Repare los "
        "datos que dejó, y repita la prueba."
    ),
    "proof_aborted": N_("La prueba no pudo seguir: {why}"),
    "interrupted": N_("La prueba se interrumpió antes de terminar."),
}
STATES = {
    RiskState.DEMONSTRATED: N_("Demostrado"),
    RiskState.OBSERVED: N_("Observado"),
    RiskState.UNDECIDED: N_("Sin decidir"),
    RiskState.UNTRIED: N_("Sin probar"),
    RiskState.PREDICTED: N_("Riesgo"),
    RiskState.NOT_SEEN: N_("No visto"),
}
COLUMNS = {
    "accepted": N_("Aceptadas"),
    "done": N_("Hechas"),
    "failed": N_("Fallidas"),
    "lost": N_("Perdidas"),
    "duplicated": N_("Duplicadas"),
    "pending": N_("En curso"),
    "unknown": N_("Sin saberse"),
}
_SEEN = (RiskState.DEMONSTRATED, RiskState.OBSERVED)
_MAX_NAMES = 5  # tasks named per risk


class VerdictText(NamedTuple):
    """A verdict in words. `rows` holds labels and texts."""

    state: RiskState
    label: str
    title: str
    rows: list[tuple[str, str]]
    link: str
    anchor: str = ""  # the id of its element on the page


def print_text(screen: Console, report: DiagnosisReport, before: DiagnosisReport | None) -> None:
    screen.print(f"{clean(report.name)}: {format_headline(report)}", style="bold")
    screen.print(format_versions(report.versions))
    for note in _list_notes(report):
        screen.print(_("Nota: {note}", note=note))
    if report.crashes:
        screen.print(f"\n{crash_table.summarize_crashes(report.crashes)}", style="bold")
        screen.print(to_rich_table(crash_table.tabulate_crashes(report.crashes)))
        for remark in _list_crash_remarks(report):
            screen.print(remark, soft_wrap=True)
    previous_advice: list[tuple[str, str]] = []
    for entry in _describe_risks(report):
        rows, advice = entry.rows[:-2], entry.rows[-2:]  # the last remedy and its price
        rows += [(_("Remedio"), _("El mismo que el anterior."))] if advice == previous_advice else advice
        previous_advice = advice
        colour = "red" if entry.state in _SEEN else "yellow"
        screen.print(
            to_rich_text(["\n", Styled(entry.label, bold=True, colour=colour), " · ", Styled(entry.title, bold=True)])
        )
        for label, text in rows:
            screen.print(f"  {label}: {text}", soft_wrap=True)
    print_acceptances(screen, describe_acceptances(report))
    if tradeoffs := _describe_tradeoffs(report):
        screen.print(f"\n{_('Límites de estos ajustes')}", style="bold")
        for entry in tradeoffs:
            screen.print(f"  - {entry.rows[0][1]}", soft_wrap=True)
    print_patch(screen, describe_patch(report, format_setting))
    if before:
        screen.print(f"\n{_('Antes y después')} · {_format_compared_with(before)}", style="bold")
    for table in _tabulate_changes(before, report) if before else ():
        screen.print(to_rich_table(table))
    if not before and (table := _tabulate_faults(report)).rows:
        screen.print()
        screen.print(to_rich_table(table))


def render_page(report: DiagnosisReport, before: DiagnosisReport | None) -> str:
    """Return the self-contained HTML page."""
    values: dict[str, Any] = {
        "name": report.name,
        "headline": _format_verdict(report),
        "coverage": crash_table.describe_coverage(report.crashes, report.effects, report.unexamined),
        "state": _PAGE_STATES[choose_exit_code(report)],
        "made": _format_time(report),
        "versions": format_versions(report.versions),
        "notes": _list_notes(report),
        "entries": _describe_risks(report),
        "tradeoffs": _describe_tradeoffs(report),
        "accepted": describe_acceptances(report),
        "patch": describe_patch(report, format_setting),
        "compared_with": _format_compared_with(before) if before else "",
        "comparison": _tabulate_changes(before, report) if before else [],
        "crash_summary": crash_table.summarize_crashes(report.crashes),
        "crashes": crash_table.tabulate_crashes(report.crashes),
        "crash_remarks": _list_crash_remarks(report),
        "faults": _tabulate_faults(report),
        "settings": _make_table((_("Ajuste"), _("Valor")), report.settings.items()),
    }
    return make_environment().get_template("diagnosis.html").render(values)


def render_junit(report: DiagnosisReport) -> str:
    """Return JUnit XML with a test case per crash, risk and note. The results agree with the exit code."""
    cases = list(crash_table.list_crash_cases(report.crashes, report.names))
    for verdict in judge_risks(report):
        entry = _describe_verdict(report, verdict)
        details = "\n".join(f"{label}: {text}" for label, text in entry.rows)
        if verdict.counts or not verdict.risk:
            cases.append(junit.Case(entry.title, "failure" if verdict.counts else "skipped", entry.label, details))
    cases += [junit.Case(note, "skipped", note) for note in _list_notes(report)]
    cases += [junit.Case(f"[[accept]] {line}") for line in describe_acceptances(report).tables]
    if not any(case.result for case in cases):
        is_met = choose_exit_code(report) is Exit.MET
        cases.append(junit.Case(format_headline(report), None if is_met else "skipped"))
    return junit.render(report.name, "diagnose", cases, datetime.fromtimestamp(report.time).astimezone())


def _list_crash_remarks(report: DiagnosisReport) -> list[str]:
    return crash_table.list_remarks(report.crashes, report.settings.get("worker_pool", ""))


def format_proof(proof: Proof) -> str:
    """Summarise one fault in a line."""
    if proof.error:
        return _("no se pudo hacer: {why}", why=clean(proof.error, 500))
    return ", ".join(
        f"{_(COLUMNS[name]).lower()}: {count(number)}"
        for name in COUNTS
        if (number := proof.counts.get(name, 0)) or name == "accepted"
    )


def _list_notes(report: DiagnosisReport) -> list[str]:
    errors = [f"`{proof.fault}`: {format_proof(proof)}" for proof in report.proofs if proof.error]
    return [*(format_setting(note, NOTES) for note in report.notes), *errors]


def _describe_risks(report: DiagnosisReport) -> list[VerdictText]:
    return [_describe_verdict(report, verdict) for verdict in judge_risks(report) if verdict.counts or not verdict.risk]


def _describe_tradeoffs(report: DiagnosisReport) -> list[VerdictText]:
    return [
        _describe_verdict(report, verdict) for verdict in judge_risks(report) if verdict.risk and not verdict.counts
    ]


def _describe_verdict(report: DiagnosisReport, verdict: RiskVerdict) -> VerdictText:
    risk, cause = verdict.risk, verdict.diagnosis
    rows = [(_("Causa"), explain_risk(risk))] if risk else []
    if risk and risk.tasks:
        harmed = {finding.task for _proof, finding in verdict.findings} if risk.is_tradeoff else set()
        rows.append(
            (_("Tareas expuestas"), format_task_names([one for one in risk.tasks if one in harmed] or risk.tasks))
        )
    for proof, finding in verdict.findings:
        outcome = format_count(finding)
        if finding.task and not any(finding.task in fact.values.values() for fact in finding.evidence):
            outcome += f" · `{clean(finding.task, 200)}`"
        rows.append((_("Prueba"), f"`{proof.fault}`: {outcome}. {format_evidence(finding)}".strip()))
    if risk and (outcome := explain_test_outcome(report, risk, verdict.state)):
        rows.append((_("Prueba"), outcome))
    remedies = [finding.remedy for _proof, finding in verdict.findings] or ([risk.remedy] if risk else [])
    for remedy in [risk.remedy] if risk and cause.cause.is_observed else dict.fromkeys(remedies):
        rows += [(_("Remedio"), respell_settings(remedy.text, report.names)), (_("Precio"), remedy.price)]
    return VerdictText(verdict.state, _(STATES[verdict.state]), cause.title, rows, cause.link, cause.value)


def _tabulate_faults(report: DiagnosisReport) -> Table:
    """Return one row per fault that ran. Columns without any request are left out, except the losses."""
    completed_proofs = [proof for proof in report.proofs if not proof.error]
    names = [name for name in COUNTS if name == "lost" or any(proof.counts.get(name) for proof in completed_proofs)]
    rows: list[list[Text]] = [
        [
            Styled(Untrusted(proof.fault), link=quote(proof.report)),
            *(count(proof.counts.get(name, 0)) for name in names),
        ]
        for proof in completed_proofs
    ]
    return Table((_("Fallo"), *(_(COLUMNS[name]) for name in names)), rows)


def _tabulate_changes(before: DiagnosisReport, after: DiagnosisReport) -> list[Table]:
    """Return the changed settings, the state of each risk, and the effect of each fault, before and after."""
    sides = (_("Antes"), _("Después"))
    settings = [
        (name, *values)
        for name in {**before.settings, **after.settings}
        if len(set(values := [report.settings.get(name, ABSENT) for report in (before, after)])) > 1
    ]
    relevant_verdicts = [verdict for report in (before, after) for verdict in judge_risks(report) if verdict.counts]
    predicted = {verdict.diagnosis for verdict in relevant_verdicts if verdict.risk and not verdict.risk.is_tradeoff}
    risks = [
        (cause.title, *(_format_state(report, cause, was_predicted=cause in predicted) for report in (before, after)))
        for cause in dict.fromkeys(verdict.diagnosis for verdict in relevant_verdicts)
    ]
    lines = [{proof.fault: format_proof(proof) for proof in report.proofs} for report in (before, after)]
    faults = [(fault, *(side.get(fault, ABSENT) for side in lines)) for fault in lines[1] | lines[0]]
    tables = ((_("Ajuste"), settings), (_("Riesgo"), risks), (_("Fallo"), faults))
    crashes = crash_table.tabulate_changed_crashes(before.crashes, after.crashes)
    return [table for table in (*(_make_table((title, *sides), rows) for title, rows in tables), crashes) if table.rows]


def _make_table(titles: Sequence[str], rows: Iterable[Iterable[str]]) -> Table:
    return Table(titles, [[*map(Untrusted, row)] for row in rows])


def _format_state(report: DiagnosisReport, cause: Diagnosis, *, was_predicted: bool) -> str:
    """Return the worst state of a cause. The settings rule it out only if it `was_predicted` from settings."""
    verdicts = [verdict for verdict in judge_risks(report) if verdict.diagnosis is cause]
    if relevant_verdicts := [verdict for verdict in verdicts if verdict.counts]:
        return _(STATES[relevant_verdicts[0].state])
    if cause in report.accepted_causes:
        return _("Aceptado")
    if cause.cause.is_observed and any(fact.code == ENDED_UNCOMMITTED for fact in report.unexamined):
        return _(STATES[RiskState.UNTRIED])
    if was_predicted and (verdicts or all(note.code in UNCRASHED for note in report.notes)):
        return _("Solo un límite") if verdicts else _("Sin riesgo")
    return _(STATES[judge_untriggered_cause(report, cause)])


def _format_compared_with(before: DiagnosisReport) -> str:
    return _("comparado con el diagnóstico del {time}", time=_format_time(before))


def _format_time(report: DiagnosisReport) -> str:
    return f"{datetime.fromtimestamp(report.time).astimezone():%Y-%m-%d %H:%M:%S}"


def format_headline(report: DiagnosisReport) -> str:
    """Return the verdict and, if effects were compared, what was tried."""
    tried = crash_table.describe_coverage(report.crashes, report.effects, report.unexamined)
    return f"{_format_verdict(report)} ({tried})" if tried else _format_verdict(report)


def _format_verdict(report: DiagnosisReport) -> str:
    verdicts = [verdict for verdict in judge_risks(report) if verdict.counts]
    if choose_exit_code(report) is Exit.INCONCLUSIVE:
        verdict, altered = _("Ningún riesgo encontrado, pero falta evidencia"), crash_table.name_altered(report.crashes)
        return f"{verdict}; {altered}" if altered else verdict
    if not verdicts and (accepted := {(one.task, one.outcome) for one in report.acceptances if one.count or one.risks}):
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
    demonstrated = sum(verdict.state in _SEEN for verdict in verdicts)
    return ngettext(
        "{risks}, {n} demostrado", "{risks}, {n} demostrados", demonstrated, risks=risks, n=count(demonstrated)
    )


def explain_risk(risk: Risk) -> str:
    return format_setting(risk.fact, SETTINGS)


def format_setting(fact: Fact, sentences: Mapping[str, str]) -> str:
    """Return a fact's sentence, or its code if only a later release knows it. Numbers are durations in seconds."""
    values = {
        name: clean(value, 300) if isinstance(value, str) else spoken(value) if value >= 60 else f"{figure(value)} s"
        for name, value in fact.values.items()
    }
    return _(sentences[fact.code], **values) if fact.code in sentences else clean(fact.code)


def format_task_names(tasks: Sequence[str]) -> str:
    names = ", ".join(f"`{clean(name, 200)}`" for name in tasks[:_MAX_NAMES])
    return f"{names} {_('y {n} más', n=count(len(tasks) - _MAX_NAMES))}" if len(tasks) > _MAX_NAMES else names


def explain_test_outcome(report: DiagnosisReport, risk: Risk, state: RiskState) -> str:
    """Explain a state other than demonstrated; empty if nothing was tried."""
    trial = risk.diagnosis.cause.trial
    faults = ", ".join(f"`{proof.fault}`" for proof in report.all_proofs if proof.trial is trial)
    if state is RiskState.NOT_SEEN:
        unseen = _("No apareció con {faults}. Los ajustes siguen permitiéndolo.", faults=faults)
        is_accepted = any(risk.diagnosis in table.causes for table in report.acceptances)
        return _("Solo apareció en resultados aceptados.") if is_accepted else unseen
    if state is RiskState.UNDECIDED:
        return _("Tras {faults} quedaron peticiones sin terminar o sin explicar.", faults=faults)
    if state is not RiskState.UNTRIED or any(note.code in ("request_failed", "proof_aborted") for note in report.notes):
        return ""
    if faults or report.is_interrupted:  # the file may well have the process
        return _("No se pudo inyectar {faults}.", faults=faults) if faults else _(NOTES["interrupted"])
    if trial is Trial.BROKER_KILL:
        return _("Para probarlo, añada al archivo un `[[process]]` llamado `broker`. El broker perderá sus datos.")
    return _("Para probarlo, añada al archivo un `[[process]]` por cada trabajador.")
