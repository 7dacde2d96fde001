"""A crash and its outcome in words, for the proof's progress and for its reports."""

from celery_accounting.effects.record import EffectKind
from comun.config.durations import spoken
from comun.i18n.figures import count
from comun.i18n.language import N_, _
from comun.text import clean
from experimento.causes.model import Trial
from experimento.proof.points import (
    CrashOutcome,
    CrashPoint,
    CrashRow,
    Deviation,
    EffectDifference,
    NextEffect,
    RequestEffect,
)

ABSENT = "—"
_VICTIMS = {
    Trial.CHILD_KILL: N_("proceso del pool"),
    Trial.WORKER_KILL: N_("trabajador"),
    Trial.DEPLOY: N_("despliegue"),
    Trial.BROKER_KILL: N_("broker"),
    Trial.WEB_KILL: N_("servidor web"),
}
_MAX_DIFFERENCES = 3  # that a line of progress names
_EFFECTS = {
    EffectKind.SQL: N_("escritura en {target}"),
    EffectKind.MAIL: N_("correo"),
    EffectKind.HTTP: N_("llamada {target}"),
    EffectKind.REDIS: N_("Redis {target}"),
    EffectKind.FILE: N_("escritura en {target}"),
    EffectKind.PUBLISH: N_("publicación de {target}"),
    EffectKind.DRIVER: N_("controlador {target}"),
    EffectKind.CONNECTION: N_("conexión con {target}"),
    EffectKind.PROCESS: N_("proceso hijo {target}"),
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


def format_outcome(row: CrashRow, *, is_whole: bool = False) -> str:
    """Format a crash's outcome, how long its message was held, the other tasks hit, and the first changed effects.

    With `is_whole`, every effect follows on a line of its own.
    """
    if row.is_void and row.outcome is CrashOutcome.ONCE:
        return _("sin respuesta ni efectos")
    parts = [] if row.outcome is CrashOutcome.HELD else [_(OUTCOME_TITLES[row.outcome])]
    if row.outcome is CrashOutcome.RAN_TWICE:
        parts.append(_("un solo efecto") if row.is_counted else _("sin decidir"))
    if row.is_only_in_records:
        parts.append(_("solo en los registros de Celery"))
    if row.is_stranded:
        parts.append(_("retenida {time} o más", time=spoken(row.held)))
    elif row.held:
        parts.append(_("retenida {time}", time=spoken(row.held)))
    if row.breaks_later_requests:
        parts.append(_("y fallan las peticiones siguientes"))
    others = "; ".join(f"{clean(name, 200)}: {_(OUTCOME_TITLES[outcome])}" for name, outcome in row.others.items())
    texts = list_main_differences(row)
    if not is_whole and (rest := len(texts) - _MAX_DIFFERENCES) > 0:
        texts = [*texts[:_MAX_DIFFERENCES], _("y {n} más", n=count(rest))]
    effects = ";".join(("\n" if is_whole else " ") + text for text in texts)
    return ", ".join(parts) + (f" ({others})" if others else "") + (f":{effects}" if effects else "")


def list_main_differences(row: CrashRow) -> list[str]:
    """Name the missing and repeated effects, then the doubtful ones. An unpublished task's effects are left out."""
    unpublished = {one.target for one in row.effects if one.kind is EffectKind.PUBLISH and not one.count}
    harms = [one for one in row.effects if one.deviation.is_harm]
    doubts = [one for one in row.effects if not one.deviation.is_harm]
    differences = [*([one for one in harms if one.task not in unpublished] or harms), *doubts]
    return list(dict.fromkeys(map(format_difference, differences)))


def format_difference(difference: EffectDifference) -> str:
    """Return what happened to an effect and its line, such as "mail sent twice, shop/tasks.py:41"."""
    effect, deviation = _name_effect(difference.kind, difference.target), difference.deviation
    numbers = {"n": count(difference.count), "expected": count(difference.expected)}
    if deviation is Deviation.UNSEEN:
        text = _("no se ve: {effect}", effect=effect)
    elif deviation is Deviation.UNEXPECTED:
        text = _("solo tras la caída: {effect}", effect=effect)
    elif deviation is Deviation.ALTERED:
        text = _("con otro contenido: {effect}", effect=effect)
    elif not difference.count:
        text = _("falta {effect}", effect=effect)
    elif (difference.count, difference.expected) != (2, 1):
        text = _("{effect}: {n} en vez de {expected}", effect=effect, **numbers)
    else:
        is_mail = difference.kind is EffectKind.MAIL
        text = _("correo enviado dos veces") if is_mail else _("{effect} dos veces", effect=effect)
    return f"{text}, {_name_line(difference.where, difference.caller) or clean(difference.task, 200)}"


def format_effect(effect: NextEffect | RequestEffect) -> str:
    """Return an effect and its line, such as "write to orders, shop/tasks.py:41"."""
    return ", ".join(filter(None, (_name_effect(effect.kind, effect.target), _name_line(effect.where, effect.caller))))


def _name_line(where: str, caller: str) -> str:
    return clean(_("{where} desde {caller}", where=where, caller=caller) if caller else where, 300)


def _name_effect(kind: EffectKind, target: str) -> str:
    if kind not in _EFFECTS:  # a new kind needs no text of its own
        return f"{kind} {clean(target, 120)}"
    return _(_EFFECTS[kind], target=clean(target, 120))


def list_point_cells(point: CrashPoint) -> tuple[str, str, str]:
    """Return a crash's task, its step and what dies."""
    task = _("{task} (intento {n})", task=point.task, n=point.attempt) if point.attempt > 1 else point.task
    task = _("{task} (llamada {n})", task=task, n=point.call) if point.call > 1 else task
    step = _(point.step.spec.title)
    if effect := point.effect:
        step = _("antes del efecto {n}: {effect}", n=effect.number, effect=format_effect(effect))
    return task or ABSENT, step, _(_VICTIMS[point.trial]) if point.trial in _VICTIMS else ABSENT
