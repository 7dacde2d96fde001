"""Write one line for each high finding: its task, what goes wrong, and what to change.

    1. `store.charge`: a retry repeats an effect (mail sent twice). store.py:78: Use one task for each effect.

A terminal's report opens and ends with these lines. The page's headline is the first half of the worst finding's line.
"""

from collections.abc import Sequence

from celery_proof.diagnosis.model import ENDED_EARLY, DiagnosisReport, Risk
from celery_proof.diagnosis.ranking import RankedFinding
from celery_proof.diagnosis.report.fixes import choose_remedy, locate_fix, shorten_remedy
from celery_proof.diagnosis.report.risk_text import format_task_names, is_patched, quote, shorten_list
from celery_proof.proof.judge.order import rank_effects
from celery_proof.proof.model.harm import Harm
from celery_proof.proof.model.mechanism import Mechanism
from celery_proof.proof.model.points import Doubt, name_effect
from celery_proof.proof.model.severity import Severity
from celery_proof.proof.wording import describe_difference, describe_effect
from comun.i18n.figures import count
from comun.i18n.language import _
from comun.text import clean
from experimento.causes.catalogue import respell_settings
from experimento.output import terminal
from experimento.output.document import Bullets, Item, Section, Tone
from experimento.system.file.scaffold import format_toml_value

_SCREEN_COLUMNS = 80
_CLOSING_ROWS = 15  # of a screen's 24. The title, "Next step", the page's path and the prompt take the others


def build_summary(report: DiagnosisReport, findings: Sequence[RankedFinding]) -> Section:
    """Return "High severity", with a line for each such finding under its number in the report."""
    return Section(_choose_title(report), [Bullets(_list_lines(report, findings, is_whole=True))])


def build_closing_summary(report: DiagnosisReport, findings: Sequence[RankedFinding]) -> Section:
    """Return the summary for the last screen of a terminal.

    If it does not fit, each line keeps only its task and its place. If that is still too long, the last are counted.
    """
    lines = _list_lines(report, findings, is_whole=True)
    if not _fits_screen(lines):
        lines = _list_lines(report, findings, is_whole=False)
    shown = lines
    kept = len(lines)
    while kept > 1 and not _fits_screen(shown):
        kept -= 1
        rest = _("y {n} más, al principio de este informe", n=count(len(lines) - kept))
        shown = [*lines[:kept], Item(rest)]
    return Section(_choose_title(report), [Bullets(shown)])


def describe_defect(report: DiagnosisReport, finding: RankedFinding) -> str:
    """Return a text such as "`store.charge`: a retry repeats an effect (mail sent twice)"."""
    harm = _find_shown_harm(finding)
    if not (harm and harm.effects):
        return _add_subject(finding, _name_cause(finding))
    effect = _describe_worst_effect(report, harm)
    if finding.is_undecided:  # its cause would only say so again
        return _add_subject(finding, effect)
    return _add_subject(finding, f"{_name_cause(finding)} ({effect})")


def _choose_title(report: DiagnosisReport) -> str:
    if report.has_note(*ENDED_EARLY):  # "High severity, as far as the proof got"
        return _("Gravedad alta, hasta donde llegó la prueba")
    return _("Gravedad alta")


def _list_lines(report: DiagnosisReport, findings: Sequence[RankedFinding], *, is_whole: bool) -> list[Item]:
    lines = []
    for number, finding in enumerate(findings, start=1):
        if finding.severity is not Severity.HIGH:
            continue
        if is_whole:
            text = f"{describe_defect(report, finding)}. {_describe_change(report, finding)}"
        else:
            text = _add_subject(finding, locate_fix(report, finding) or _name_cause(finding))
        tone = Tone.BAD if finding.is_demonstrated else Tone.UNSURE
        lines.append(Item([f"{number}. ", quote(text)], tone=tone))
    return lines


def _fits_screen(lines: Sequence[Item]) -> bool:
    rows = terminal.render([Bullets(lines)], width=_SCREEN_COLUMNS).splitlines()
    return len(rows) <= _CLOSING_ROWS


def _find_shown_harm(finding: RankedFinding) -> Harm | None:
    """Return the main harm, unless it is low and only a risk makes the finding high."""
    return finding.main_harm if finding.worst_harms else None


def _choose_risk(finding: RankedFinding) -> Risk:
    """Return the risk to name, of a finding that has some: that of the harmed task, or else the first of the worst."""
    harm = _find_shown_harm(finding)
    own_risks = [risk for risk in finding.risks if harm and harm.task in risk.tasks]
    return (own_risks or finding.worst_risks or finding.risks)[0]


def _add_subject(finding: RankedFinding, text: str) -> str:
    """Put a finding's task before a text. If no trial demonstrated it, say so: "`charge`, predicted: …"."""
    parts = [_name_tasks(finding)]
    if finding.is_undecided:
        parts.append(_("sin decidir"))
    elif not finding.is_demonstrated:
        parts.append(_("previsto"))
    subject = ", ".join(part for part in parts if part)
    return f"{subject}: {text}" if subject else text


def _name_tasks(finding: RankedFinding) -> str:
    """Return the harmed task, or else those at risk: "`store.charge` and 2 more". A broker's risk may have none."""
    harm = _find_shown_harm(finding)
    if harm and harm.task:
        return f"`{clean(harm.task, 200)}`"
    return " ".join(shorten_list([f"`{clean(task, 200)}`" for task in finding.worst_tasks], 1))


def _name_cause(finding: RankedFinding) -> str:
    harm = _find_shown_harm(finding)
    if harm and harm.mechanism is Mechanism.FAILED_HANDLER:
        return _("el manejador del error también falla")  # "the error handler fails too"
    if finding.risks:
        return _choose_risk(finding).diagnosis.title
    if writes := _list_set_aside_writes(finding):  # "`sql audit` was set aside, and the task otherwise only reads"
        return _("se apartó {writes}, y por lo demás la tarea solo lee", writes=format_task_names(writes))
    if harm:
        return harm.cause.choose_title(is_error=harm.is_error)
    return finding.main_verdict.title


def _list_set_aside_writes(finding: RankedFinding) -> list[str]:
    """Return the writes without which a task only reads, such as `sql activity_log`."""
    facts = [fact for harm in finding.harms for fact in harm.finding.evidence if fact.code == "run_record"]
    return list(dict.fromkeys(clean(str(fact.values["effect"]), 200) for fact in facts))


def _describe_worst_effect(report: DiagnosisReport, harm: Harm) -> str:
    """Return what became of the costliest effect, such as "mail sent twice". The harmed task's own work comes first."""
    work = [effect for effect in harm.effects if name_effect(effect.kind, effect.target) not in report.bookkeeping]
    own_work = [effect for effect in work if effect.task == harm.task]
    candidates = own_work or work or harm.effects
    second_calls = [effect for effect in candidates if effect.doubt is Doubt.SECOND_CALL]
    worst = min(second_calls or candidates, key=lambda effect: rank_effects([effect], harm.rating))
    if worst.is_partial_total or harm.mechanism is Mechanism.LOST_UPDATE:  # the write itself did happen
        return _("valor erróneo tras {effect}", effect=describe_effect(worst.kind, worst.target))
    return describe_difference(worst, is_error=harm.is_error)


def _describe_change(report: DiagnosisReport, finding: RankedFinding) -> str:
    """Return the remedy in a few words, after its `file:line` if it has one."""
    if all(is_patched(report, verdict) for verdict in finding.verdicts):
        # That section has the values, and warns of a task that must not run twice.
        remedy = respell_settings(shorten_remedy(_choose_risk(finding).remedy), report.names)
        return _("{remedy}: vea «Qué cambiar».", remedy=remedy)
    remedy = respell_settings(shorten_remedy(choose_remedy(finding)), report.names)
    if writes := _list_set_aside_writes(finding):
        entries = ", ".join(f'`treat_as.{format_toml_value(write)} = "work"`' for write in writes)
        return _("Si eso es su trabajo, ponga en `[app]` {entries}. Si no: {remedy}.", entries=entries, remedy=remedy)
    place = locate_fix(report, finding)
    return f"{place}: {remedy}." if place else f"{remedy}."
