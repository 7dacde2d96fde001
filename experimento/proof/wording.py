"""A crash and its outcome in words, for the proof's progress and for its reports."""

from comun.config.durations import spoken
from comun.i18n.language import N_, _
from comun.text import clean
from experimento.causes.model import Trial
from experimento.proof.points import CrashOutcome, CrashPoint, CrashRow

ABSENT = "—"
_VICTIMS = {
    Trial.CHILD_KILL: N_("proceso del pool"),
    Trial.WORKER_KILL: N_("trabajador"),
    Trial.DEPLOY: N_("despliegue"),
    Trial.BROKER_KILL: N_("broker"),
}
OUTCOME_TITLES = {
    CrashOutcome.LOST: N_("perdida"),
    CrashOutcome.FAILED: N_("fallida"),
    CrashOutcome.EFFECT_TWICE: N_("efecto doble"),
    CrashOutcome.RAN_TWICE: N_("ejecutada dos veces"),
    CrashOutcome.UNKNOWN: N_("desconocido"),
    CrashOutcome.HELD: N_("retenida"),
    CrashOutcome.ONCE: N_("una sola vez"),
}


def format_point(point: CrashPoint) -> str:
    """Name a crash in one line."""
    return " · ".join(clean(cell, 200) for cell in list_point_cells(point) if cell != ABSENT)


def format_outcome(row: CrashRow) -> str:
    """Return a row's outcome, with the time for which its message would have been held and the other tasks hit."""
    parts = [] if row.outcome is CrashOutcome.HELD else [_(OUTCOME_TITLES[row.outcome])]
    if row.outcome is CrashOutcome.RAN_TWICE:
        parts.append(_("un solo efecto") if row.is_counted else _("sin decidir"))
    if row.is_stranded:
        parts.append(_("retenida {time} o más", time=spoken(row.held)))
    elif row.held:
        parts.append(_("retenida {time}", time=spoken(row.held)))
    others = "; ".join(f"{clean(name, 200)}: {_(OUTCOME_TITLES[outcome])}" for name, outcome in row.others.items())
    return ", ".join(parts) + (f" ({others})" if others else "")


def list_point_cells(point: CrashPoint) -> tuple[str, str, str]:
    """Return a crash's task, its step and what dies."""
    task = _("{task} (intento {n})", task=point.task, n=point.attempt) if point.attempt > 1 else point.task
    task = _("{task} (llamada {n})", task=task, n=point.call) if point.call > 1 else task
    return task or ABSENT, _(point.step.spec.title), _(_VICTIMS[point.trial]) if point.trial in _VICTIMS else ABSENT
