"""Say how many of an application's tasks a proof examined, and how to examine the others."""

import re
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path

from celery_proof.diagnosis.model import ENDED_EARLY, DiagnosisReport
from celery_proof.diagnosis.report.risk_text import format_task_names, quote, shorten_list
from celery_proof.proof.model.points import CrashPoint
from comun.i18n.figures import count
from comun.i18n.language import _, ngettext
from comun.installation import shell_join
from comun.text import clean
from experimento.output.document import Block, Code, Details, Document, OnPage, Paragraph
from experimento.output.terminal import shorten_path
from experimento.system.preparation import TICK_WARNING

_MAX_NAMED = 5  # tasks
_CRASHES = "--prove"
_ERRORS = "--errors"
_OVERLAPS = "--overlaps"


def count_examined_tasks(report: DiagnosisReport) -> str:
    """Return a text such as "1 of 20 tasks examined, 1 more in part"; "" without a proof's trials.

    A task is examined if it got every trial that was planned for it.
    """
    total = len(report.registered_tasks)
    if not (report.crashes and total):
        return ""
    tried = {row.point.task for row in report.crashes if row.was_made}.intersection(report.registered_tasks)
    incomplete = tried.intersection(point.task for point in _list_untried(report))
    if report.unreached_points is None and report.has_note(*ENDED_EARLY):  # an earlier release kept no plan
        incomplete = tried
    examined = ngettext(
        "{examined} de {n} tarea examinada",
        "{examined} de {n} tareas examinadas",
        total,
        examined=count(len(tried - incomplete)),
        n=count(total),
    )
    return _("{examined}, y {n} en parte", examined=examined, n=count(len(incomplete))) if incomplete else examined


def build_remaining_trials(report: DiagnosisReport) -> Document:
    """Return the planned trials that were not made with the commands that make them, and what `long_tasks` adds."""
    blocks = list(_build_untried(report))
    if report.brief_tasks:
        advice = _(
            "Se omitieron fallos raros dentro de {tasks}. Si alguna tarda 1 s o más en producción, va en `long_tasks`.",
            tasks=format_task_names(report.brief_tasks),
        )
        blocks.append(Paragraph([quote(advice)]))
    return blocks


def _list_untried(report: DiagnosisReport) -> list[CrashPoint]:
    """Return the trials that the proof never began, and those whose requests did not get to their fault."""
    missed = [row.point for row in report.crashes if row.point.task and not row.was_made]
    return [*missed, *(report.unreached_points or ())]


def _build_untried(report: DiagnosisReport) -> Iterator[Block]:
    explained = {row.point for row in report.crashes if row.is_unexamined}  # "Not examined" has each with its reason
    untried = [point for point in _list_untried(report) if point not in explained]
    if not untried or report.has_proved_nothing:
        return
    blocked = _select_blocked(untried, report)
    if blocked:
        text = _("Ensayos pendientes hasta corregir lo que detuvo la prueba: {tasks}.", tasks=_count_by_task(blocked))
        yield Paragraph([quote(text)])
    if reachable := [point for point in untried if point not in blocked]:
        text = _("Ensayos pendientes: {tasks}.", tasks=_count_by_task(reachable))
        yield Paragraph([quote(f"{text} {_introduce_commands(reachable, report)}")])
        yield Code("\n".join(_spell_proofs(reachable, report)))


def _select_blocked(points: Sequence[CrashPoint], report: DiagnosisReport) -> list[CrashPoint]:
    """Return the trials that no command can select without the one that stopped the proof.

    After an error of the view, `--task web --errors` would stop there again. Its crashes can still be tried.
    """
    breaking_rows = [row for row in report.crashes if row.breaks_later_requests]
    if not (breaking_rows and report.has_note("application_broken")):
        return []
    last = max(breaking_rows, key=lambda row: row.sent_at).point  # a restart cured the earlier ones
    same_kind = [point for point in points if _choose_option(point) == _choose_option(last)]
    return [point for point in same_kind if point.task in (last.task, last.rival_task)]


def _count_by_task(points: Sequence[CrashPoint]) -> str:
    totals = Counter(point.task for point in points)
    names = [f"`{clean(task, 200)}` ({count(total)})" for task, total in totals.items()]
    return ", ".join(shorten_list(names, _MAX_NAMED))


def _introduce_commands(points: Sequence[CrashPoint], report: DiagnosisReport) -> str:
    if report.has_note("application_broken"):
        return _("Repare los datos, y ejecute:")
    has_missed_trial = any(row.point in points for row in report.crashes)
    codes = {fact.code for fact in (*report.notes, *report.unexamined)}
    if has_missed_trial or codes & {"proof_aborted", "one_slot", "response_waits"}:
        return _("Resuelva lo que los impidió, y ejecute:")
    return _("Ejecute:")


def _choose_option(point: CrashPoint) -> str:
    """Return the option of `diagnose` that asks for a trial."""
    if point.rival:
        return _OVERLAPS
    return _ERRORS if point.fault else _CRASHES


def _spell_proofs(points: Sequence[CrashPoint], report: DiagnosisReport) -> Iterator[str]:
    """Yield one command for each group of tasks that lack the same kinds of trial."""
    tasks_by_options = defaultdict(list)
    for task in dict.fromkeys(point.task for point in points):
        options = frozenset(_choose_option(point) for point in points if point.task == task)
        tasks_by_options[options].append(task)
    file = shorten_path(Path(report.file))
    for options, tasks in tasks_by_options.items():
        words = ["--experiment", clean(str(file), 1_000), *_spell_options(options)]
        if report.is_high_only:
            words += ["--severity", "high"]
        for task in tasks:
            words += ["--task", clean(task, 200)]
        yield _("python -m experimento diagnose {arguments}", arguments=shell_join(*words))


def _spell_options(options: Collection[str]) -> list[str]:
    """Return the options for just these kinds of trial. The experiment file may add others to a bare `--prove`."""
    if _CRASHES not in options:
        return sorted(options)
    errors = _ERRORS if _ERRORS in options else "--no-errors"
    overlaps = _OVERLAPS if _OVERLAPS in options else "--no-overlaps"
    return [_CRASHES, errors, overlaps]


def build_other_tasks(report: DiagnosisReport) -> Document:
    """Return, for the page, the command that begins the proof of each other task."""
    others = _list_other_tasks(report)
    if not (report.crashes and others):
        return []
    advice = _("Añada `--prepare` para crear el trabajo de cada una, y `--args` si no es periódica.")
    commands = Code("\n".join(map(_spell_command, others)))
    return [OnPage([Details(_("Las demás tareas"), [Paragraph([quote(advice), _(TICK_WARNING)]), commands])])]


def _list_other_tasks(report: DiagnosisReport) -> list[str]:
    planned = {row.point.task for row in report.crashes} | {point.task for point in _list_untried(report)}
    return [task for task in report.registered_tasks if task not in planned]


def _spell_command(task: str) -> str:
    name = clean(task, 200)
    file = re.sub(r"[^\w.]", "_", name) + ".toml"
    return _("python -m experimento init {arguments}", arguments=shell_join("--task", name, "--out", file))
