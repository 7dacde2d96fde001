"""Warn before a remedy that runs a task again, unless the proof found that harmless.

An import fails halfway and is lost. With `acks_late`, it runs again, and adds its first people twice.
"""

from collections.abc import Iterable, Iterator, Sequence

from celery_accounting.effects.record import EffectKind
from celery_proof.diagnosis.model import DiagnosisReport, RiskVerdict, judge_risks
from celery_proof.diagnosis.report.risk_text import format_task_names, is_patched, shorten_list
from celery_proof.proof.model.harm import Harm
from celery_proof.proof.model.points import Deviation, EffectDifference, RequestEffect
from celery_proof.proof.model.row import CrashOutcome, CrashRow, ErrorOutcome, SecondRun
from celery_proof.proof.model.steps import CrashStep
from celery_proof.proof.wording import describe_effect
from comun.i18n.language import _
from comun.text import clean
from experimento.causes.catalogue import Diagnosis, Remedy
from experimento.causes.findings import warn_of_untried_run

_MAX_TASKS = 5  # that one sentence names
_MAX_EFFECTS = 3  # of each task
_SHOWN_BY_SECOND_RUN = (Diagnosis.HALF_DONE, Diagnosis.RETRY_SKIPS)
_AFTER_BODY = (CrashStep.FINISHED, CrashStep.STORED)


def warn_before_patch(report: DiagnosisReport) -> str:
    """Return the warning for the lines to paste; "" if they need none."""
    patched_verdicts = [verdict for verdict in judge_risks(report) if is_patched(report, verdict)]
    return _warn(report, _list_exposed_tasks(report, patched_verdicts))


def warn_before_finding(report: DiagnosisReport, verdicts: Sequence[RiskVerdict], harm: Harm | None = None) -> str:
    """Return the warning for the remedy of some risks of the settings, or else for that of a harm."""
    tasks = _list_exposed_tasks(report, verdicts)
    if harm and not tasks:
        return warn_before_remedy(report, harm.remedy, [harm.task])
    return _warn(report, tasks)


def warn_before_remedy(report: DiagnosisReport, remedy: Remedy, tasks: Iterable[str]) -> str:
    """Return the warning for a remedy that is applied to some tasks; "" if it needs none."""
    web_servers = {row.point.task for row in report.crashes if row.point.trial.hits_web}  # nothing runs a view again
    return _warn(report, [task for task in tasks if task not in web_servers]) if remedy.runs_task_again else ""


def _list_exposed_tasks(report: DiagnosisReport, verdicts: Iterable[RiskVerdict]) -> list[str]:
    """Return the tasks that may run again once these risks are removed. A risk without tasks concerns them all."""
    tasks: list[str] = []
    for verdict in verdicts:
        if verdict.risk and verdict.risk.remedy.runs_task_again:
            tasks += verdict.risk.tasks or report.registered_tasks
    return tasks


def _warn(report: DiagnosisReport, tasks: Iterable[str]) -> str:
    """Name the tasks whose second run repeats an effect, and then those for which nothing rules that out."""
    repeating = []
    inconclusive = []  # they ran again, but perhaps not through every effect
    untried = []
    unknown = []  # not even their effects are known
    for task in dict.fromkeys(filter(None, tasks)):
        usual_effects = [effect for effect in report.request_effects if effect.task == task]
        rows = [row for row in report.crashes if row.point.task == task]
        repeats = list(_list_repeats(report, task))
        if repeats or any(map(_repeats_unnamed_effect, rows)):
            repeating.append(_name_effects(task, repeats))
        elif _is_second_run_harmless(rows, usual_effects):
            continue
        elif any(map(_has_tried_second_run, rows)):
            inconclusive.append(_name_effects(task, usual_effects))
        elif usual_effects:
            untried.append(_name_effects(task, usual_effects))
        else:
            unknown.append(task)

    sentences = []
    if repeating:
        sentences.append(
            _(
                "Una segunda ejecución repitió efectos, así que evite eso primero: {tasks}.",
                tasks=_join(repeating),
            )
        )
    if inconclusive:
        sentences.append(
            _(
                "Ningún ensayo descarta que una segunda ejecución repita efectos, así que compruébelo antes: {tasks}.",
                tasks=_join(inconclusive),
            )
        )
    if untried or unknown:
        names = filter(None, (_join(untried), format_task_names(unknown)))
        sentences.append(warn_of_untried_run(", ".join(names)))
    return " ".join(sentences)


def _list_repeats(report: DiagnosisReport, task: str) -> Iterator[EffectDifference]:
    """Yield the effects that a second run of a task repeated, in itself or in the tasks that it published again."""
    for row in report.crashes:
        for effect in row.effects:
            if effect.deviation is not Deviation.REPEATED:
                continue
            if row.point.task == task:
                if _has_run_again(row):
                    yield effect
            elif effect.task == task:  # it was published twice, or the fault of another task hit it too
                yield effect


def _has_run_again(row: CrashRow) -> bool:
    """Return whether a second run explains a row's repeats. After a lost answer, a client may itself call again."""
    failed = row.point.effect
    if not (row.error and failed) or row.error.skipped_wait or row.next_tick:
        return True
    repeats = [effect for effect in row.effects if effect.deviation is Deviation.REPEATED]
    return any(effect.task == row.point.task and effect.target != failed.target for effect in repeats)


def _has_tried_second_run(row: CrashRow) -> bool:
    """Return whether a task ran again after its fault: by a tick, a retry, a redelivery or the proof's own rerun.

    A run that its own `sent = 1` turns away repeats nothing, but it may do so once a remedy removes that mark.
    """
    if row.overlap:
        return row.overlap.second_run is not SecondRun.REFUSED
    if row.next_tick:
        return True
    if any(finding.diagnosis in _SHOWN_BY_SECOND_RUN for finding in row.findings):
        return True
    return row.error is not None and bool(row.error.rerun_at or row.error.skipped_wait)


def _repeats_unnamed_effect(row: CrashRow) -> bool:
    """Return whether a witness counted a repeat, or two runs in sequence had one."""
    if row.overlap:
        return row.overlap.repeats_in_sequence
    return row.outcome is CrashOutcome.EFFECT_TWICE and not row.effects


def _is_second_run_harmless(rows: Sequence[CrashRow], usual_effects: Sequence[RequestEffect]) -> bool:
    """Return whether a task without repeats has no effect at all, or ran again after its last one and left no doubt."""
    if not usual_effects and any(row.is_compared for row in rows):
        return True
    if any(row.is_undecided and not row.error for row in rows):
        return False
    last_site = usual_effects[-1].site if usual_effects else ""
    return any(_shows_harmless_rerun(row, last_site) for row in rows)


def _shows_harmless_rerun(row: CrashRow, last_site: str) -> bool:
    point = row.point
    is_at_last_effect = point.effect is not None and point.effect.site == last_site
    if row.overlap:  # it was also run twice in sequence
        return is_at_last_effect and row.is_flawless and row.overlap.second_run is not SecondRun.REFUSED
    if row.error:
        was_retried = row.error.outcome is ErrorOutcome.RECOVERED and row.error.skipped_wait > 0
        return was_retried and is_at_last_effect and point.lets_effect_happen
    return point.step in _AFTER_BODY and row.outcome is CrashOutcome.RAN_TWICE and row.is_counted


def _name_effects(task: str, effects: Iterable[EffectDifference | RequestEffect]) -> str:
    """Return a task with its effects, such as "`shop.load` (write to people; mail)"."""
    name = f"`{clean(task, 200)}`"
    redis_last = sorted(effects, key=lambda effect: effect.kind is EffectKind.REDIS)  # those are often only locks
    descriptions = list(dict.fromkeys(describe_effect(effect.kind, effect.target) for effect in redis_last))
    return f"{name} ({'; '.join(shorten_list(descriptions, _MAX_EFFECTS))})" if descriptions else name


def _join(tasks: Sequence[str]) -> str:
    return ", ".join(shorten_list(tasks, _MAX_TASKS))
