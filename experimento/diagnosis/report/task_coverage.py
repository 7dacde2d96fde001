"""Say how many of an application's tasks a proof examined, and how to examine the others."""

import re

from comun.i18n.figures import count
from comun.i18n.language import _, ngettext
from comun.installation import shell_join
from comun.text import clean
from experimento.diagnosis.model import DiagnosisReport
from experimento.diagnosis.report.risk_text import quote
from experimento.output.document import Code, Details, Document, OnPage, Paragraph
from experimento.system.preparation import TICK_WARNING


def count_examined_tasks(report: DiagnosisReport) -> str:
    """Return a text such as "1 of 20 tasks examined"; "" without a proof's trials."""
    total = len(report.registered_tasks)
    if not (report.crashes and total):
        return ""
    examined = count(total - len(_list_other_tasks(report)))
    return ngettext(
        "{examined} de {n} tarea examinada",
        "{examined} de {n} tareas examinadas",
        total,
        examined=examined,
        n=count(total),
    )


def build_other_tasks(report: DiagnosisReport) -> Document:
    """Return, for the page, the command that begins the proof of each other task."""
    others = _list_other_tasks(report)
    if not (report.crashes and others):
        return []
    advice = _("Añada `--prepare` para crear el trabajo de cada una, y `--args` si no es periódica.")
    commands = Code("\n".join(map(_spell_command, others)))
    return [OnPage([Details(_("Las demás tareas"), [Paragraph([quote(advice), _(TICK_WARNING)]), commands])])]


def _list_other_tasks(report: DiagnosisReport) -> list[str]:
    examined = {row.point.task for row in report.crashes if row.was_made}
    return [task for task in report.registered_tasks if task not in examined]


def _spell_command(task: str) -> str:
    name = clean(task, 200)
    file = re.sub(r"[^\w.]", "_", name) + ".toml"
    return _("python -m experimento init {arguments}", arguments=shell_join("--task", name, "--out", file))
