"""A crash or an injected error, and its outcome, in words, for the proof's progress and for its reports."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from celery_accounting.effects.record import AFTER_UNLOCK, QUERY_PREFIX, EffectKind
from celery_accounting.faults import Fault
from celery_proof.proof.model.points import (
    DOUBTS,
    CrashPoint,
    Deviation,
    Doubt,
    EffectDifference,
    NextEffect,
    RequestEffect,
    Rival,
)
from celery_proof.proof.model.row import (
    CrashOutcome,
    CrashRow,
    ErrorOutcome,
    ErrorResult,
    ExpiredKey,
    LostRetry,
    OverlapResult,
    SecondRun,
    StaleLock,
)
from comun.config.durations import spoken
from comun.i18n.figures import count
from comun.i18n.language import N_, _, ngettext
from comun.text import clean
from experimento.causes.catalogue import Diagnosis
from experimento.causes.findings import from_documents
from experimento.system.file.scaffold import format_toml_value

ABSENT = "—"
_MAX_NAMED = 3  # the most effects, files or tasks that a progress line names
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
_SEEN_DOUBTS = (
    Doubt.SAME_PATCH,
    Doubt.LEASE,
    Doubt.KEPT_KEY,
    Doubt.OVERLAP,
    Doubt.SPLIT_TOTAL,
    Doubt.FALLBACK,
    Doubt.SECOND_CALL,
    Doubt.UNTRIED_CLAIM,
    Doubt.ATTEMPT_LOG,
)
_DOUBTFUL_DEVIATIONS = {
    Deviation.UNSEEN: N_("no se ve: {effect}"),
    Deviation.UNEXPECTED: N_("solo tras la caída: {effect}"),
    Deviation.ALTERED: N_("con otro contenido: {effect}"),
}
_DOUBTFUL_AFTER_ERROR = _DOUBTFUL_DEVIATIONS | {Deviation.UNEXPECTED: N_("solo tras el error: {effect}")}
OUTCOME_TITLES = {
    CrashOutcome.LOST: N_("perdida"),
    CrashOutcome.FAILED: N_("fallida"),
    CrashOutcome.EFFECT_TWICE: N_("efecto doble"),
    CrashOutcome.RAN_TWICE: N_("ejecutada dos veces"),
    CrashOutcome.UNKNOWN: N_("desconocido"),
    CrashOutcome.HELD: N_("retenida"),
    CrashOutcome.NOTED: N_("nota"),
    CrashOutcome.ONCE: N_("una sola vez"),
}
_FAULTS = {
    Fault.REFUSED: N_("rechazo"),
    Fault.ANSWER_LOST: N_("respuesta perdida"),
    Fault.UNAVAILABLE: N_("estado 503"),
    Fault.HANG_UP: N_("corte sin respuesta"),
    Fault.TIME_LIMIT: N_("límite de tiempo"),
    Fault.CUT: N_("corte antes del envío"),
    Fault.TIMEOUT: N_("tiempo agotado"),
}
_REFUSALS = {EffectKind.FILE: N_("disco lleno"), EffectKind.PROCESS: N_("código de salida 1")}
_RIVALS = {
    Rival.TICK: N_("el tic siguiente"),
    Rival.REQUEST: N_("la de otra petición"),
    Rival.REDELIVERY: N_("una reentrega"),
    Rival.COPY: N_("su otra copia"),
}
_SECOND_RUNS = {
    SecondRun.WAITED: N_("la segunda ejecución espera"),
    SecondRun.RETRIED: N_("la segunda ejecución se reintenta más tarde"),
    SecondRun.REFUSED: N_("la aplicación no publica la segunda ejecución"),
}
_ERROR_TITLES = {
    Diagnosis.RETRY_REPEATS: N_("efecto doble"),
    Diagnosis.ERROR_SWALLOWED: N_("error silenciado"),
    Diagnosis.RETRY_SKIPS: N_("el reintento lo omite"),
    Diagnosis.STUCK_AFTER_ERROR: N_("atascada"),
    Diagnosis.ERROR_HALF_DONE: N_("a medias"),
    Diagnosis.ERROR_UNRETRIED: N_("sin reintento"),
    Diagnosis.STALE_LOCK: N_("retenida"),
}


def format_point(point: CrashPoint) -> str:
    """Name a crash in one line."""
    return " · ".join(clean(cell, 200) for cell in list_point_cells(point) if cell != ABSENT)


def format_outcome(row: CrashRow, *, is_whole: bool = False) -> str:
    """Format a crash's outcome, how long its message was held, the other tasks hit, and the first changed effects.

    With `is_whole`, every effect follows on a line of its own.
    """
    if row.leftovers:
        files = [f"{clean(file.target, 120)}, {_format_source_line(file.where, file.caller)}" for file in row.leftovers]
        shown_files = [file.rstrip(", ") for file in (files if is_whole else _name_first(files))]
        return _("sin respuesta; solo sobra un archivo: {files}", files="; ".join(shown_files))
    if row.is_void and row.outcome is CrashOutcome.ONCE and not row.error:
        return _("sin respuesta ni efectos")
    if row.overlap and row.outcome in (CrashOutcome.ONCE, CrashOutcome.NOTED):
        return _describe_harmless_overlap(row.overlap)
    details = _format_error_details(row.error, is_whole=is_whole) if row.error else ""
    if row.error and row.outcome is CrashOutcome.NOTED:
        return f"{name_error_outcome(row)}: {describe_noted_error(row)}{details}"
    text = ", ".join(_list_outcome_phrases(row))
    return text + details + _format_consequences(row, is_whole=is_whole)


def list_sharing_notes(row: CrashRow) -> list[str]:
    """Name the trial that gave a row its result; nothing if it had its own."""
    return [_("comparte el ensayo de {point}", point=format_point(row.shared_with))] if row.shared_with else []


def _describe_harmless_overlap(overlap: OverlapResult) -> str:
    if overlap.failure:
        return f"{_('nota')}: {_describe_failed_rival(overlap)}"
    remarks = [_("sin carrera; se repite igual en secuencia") if overlap.repeats_in_sequence else _("sin daño")]
    if overlap.second_run in _SECOND_RUNS:
        remarks.append(_(_SECOND_RUNS[overlap.second_run]))
    return "; ".join(remarks)


def _describe_failed_rival(overlap: OverlapResult) -> str:
    """Say that one of two runs raised and did no harm, as when it hits a unique key."""
    error = clean(overlap.failure.partition(": ")[0], 120)
    return _("de dos ejecuciones a la vez, una falla con `{error}`, y el trabajo se hace bien", error=error)


def explain_unexamined_overlap(row: CrashRow) -> str:
    """Say why an overlap has no result: its own reason, or else the effects that are in doubt."""
    return row.why or "; ".join(_name_first(list_main_differences(row)))


def list_overlap_notes(row: CrashRow) -> list[str]:
    """Return what is worth knowing about an overlap that did no harm."""
    if row.overlap and row.outcome is CrashOutcome.NOTED:
        return [_describe_failed_rival(row.overlap)]
    if row.overlap and row.outcome is CrashOutcome.ONCE and row.overlap.brief_expiry:
        times = {"expiry": spoken(row.overlap.brief_expiry), "interval": spoken(row.point.interval)}
        return [_("su bloqueo caduca en {expiry}: no protege una ejecución que dure más de {interval}", **times)]
    return []


def _format_consequences(row: CrashRow, *, is_whole: bool) -> str:
    """Return the keys in Redis, the other tasks and the differing effects. Unless `is_whole`, name only a few."""
    keys = {key.name: describe_expired_key(key) for key in row.expired_keys}
    keys |= {lock.name: _describe_lock(lock) for lock in row.stale_locks}
    keys |= {key.name: describe_kept_key(key) for key in row.kept_keys}
    key_notes = list(keys.values())
    others = [f"{clean(name, 200)}: {_(OUTCOME_TITLES[outcome])}" for name, outcome in row.others.items()]
    differences = list_main_differences(row)
    if not is_whole:
        effect_count = len(key_notes) + len(differences)
        key_notes = key_notes[: max(1, _MAX_NAMED - len(differences))]  # the first key may explain all the rest
        differences = differences[: _MAX_NAMED - len(key_notes)]
        (differences or key_notes).extend(_count_rest(effect_count - len(key_notes) - len(differences)))
        others = _name_first(others)

    text = "".join(f" ({note})" for note in key_notes)
    if others:
        text += f" ({'; '.join(others)})"
    if not differences:
        return text
    if is_whole:
        return text + ":\n" + ";\n".join(differences)
    return text + ": " + "; ".join(differences)


def _name_first(names: Sequence[str]) -> list[str]:
    return [*names[:_MAX_NAMED], *_count_rest(len(names) - _MAX_NAMED)]


def _count_rest(omitted: int) -> list[str]:
    return [_("y {n} más", n=count(omitted))] if omitted > 0 else []


def _describe_lock(lock: StaleLock) -> str:
    if lock.expiry:
        return _(
            "queda el bloqueo `{key}`, que caduca en {expiry}", key=clean(lock.name, 120), expiry=spoken(lock.expiry)
        )
    return _("queda el bloqueo `{key}`, que no caduca", key=clean(lock.name, 120))


def describe_expired_key(key: ExpiredKey) -> str:
    """Name a key that a later run did not find, with its expiry and the wait."""
    return _(
        "`{key}` caduca en {expiry}, y la siguiente ejecución llega tras {wait}",
        key=clean(key.name, 120),
        expiry=spoken(key.expiry),
        wait=spoken(round(key.wait)),
    )


def describe_kept_key(key: ExpiredKey) -> str:
    """Name a key that a later run found, although it would have expired."""
    return _("{expiry}; no era seguro borrarla", expiry=describe_expired_key(key))


def name_error_outcome(row: CrashRow) -> str:
    """Name each harm of an injected error, accepted or not, in a word or two; or else its outcome."""
    causes = {finding.diagnosis for finding in from_documents((*row.diagnoses, *row.accepted))}
    if titles := [_(title) for cause, title in _ERROR_TITLES.items() if cause in causes]:
        return " + ".join(titles)
    if row.outcome is CrashOutcome.ONCE:
        return _("sin daño")
    if row.is_unexamined:
        return _("sin examinar")
    return _(OUTCOME_TITLES[row.outcome])


def describe_noted_error(row: CrashRow) -> str:
    """Say what followed an error that is worth knowing and did no harm."""
    match row.error:
        case ErrorResult(ErrorOutcome.ENDLESS, attempts):
            return _("sigue reintentando tras {n} intentos", n=count(attempts))
        case ErrorResult(ErrorOutcome.GAVE_UP, attempts) if row.lacks_work:
            return ngettext("se rinde tras {n} intento", "se rinde tras {n} intentos", attempts, n=count(attempts))
        case ErrorResult(ErrorOutcome.LOCKED):
            return _("el trabajo queda hecho, pero su bloqueo no se libera")
        case ErrorResult(ErrorOutcome.RECORDED) if row.point.lets_effect_happen:
            return _("el código registra un fallo, aunque el efecto ocurrió")
        case ErrorResult(ErrorOutcome.RECORDED, failure=failure):
            caught = _("el código captura el error y registra el fallo")
            return _("el código registra o notifica el fallo") if failure else caught
    return _describe_visible_failure(row)


def describe_failed_handler(error: ErrorResult) -> str:
    """Return a sentence about the line at which the code that handled an error raised another."""
    where = clean(error.failed_handler, 200)
    if error.lost_retry is LostRetry.UNSENT:
        name = clean(error.exception, 120)
        return _("El código pide un reintento ({where}), pero publicarlo lanza `{error}`.", error=name, where=where)
    failure = " ".join(clean(error.callback_exception or error.failure, 120).split())
    return _("El manejador del error lanza `{error}` en {where}.", error=failure, where=where)


def _describe_visible_failure(row: CrashRow) -> str:
    if not row.lacks_work and not row.point.lets_effect_happen:
        return _("informa de un fallo, pero al final no falta nada")
    if not row.lacks_work:
        return _("informa de un fallo, aunque todos sus efectos ocurrieron")
    if row.point.trial.hits_web:
        return _("el cliente recibe un error, y el trabajo no se hace")
    if row.point.effect and row.point.effect.kind is EffectKind.MAIL:
        return _("un solo error pierde este correo; nada lo reintenta")
    return _("un solo error pierde este trabajo; nada lo reintenta")


def _format_error_details(error: ErrorResult, *, is_whole: bool) -> str:
    """Return the failed attempts, the final exception and the skipped wait in brackets; "" if there are none."""
    details = []
    if error.attempts > 1 and error.outcome not in (ErrorOutcome.ENDLESS, ErrorOutcome.GAVE_UP):
        details.append(_("{n} intentos fallidos", n=count(error.attempts)))
    if error.failure:
        details.append(clean(error.failure if is_whole else error.exception_name, 120))
    if error.time_limit:
        details.append("soft_time_limit" if error.time_limit == "soft" else "time_limit")
    if error.failed_handler:
        details.append(_("el manejador falla en {where}", where=clean(error.failed_handler, 200)))
    if error.skipped_wait >= 1:
        details.append(_("espera de {time} omitida", time=spoken(round(error.skipped_wait))))
    if error.rerun_at:
        details.append(_("después se ejecutó otra vez"))
    return f" ({', '.join(details)})" if details else ""


def describe_fault(point: CrashPoint) -> str:
    """Say how an effect was made to fail, and how often, such as "answer lost once"; "" for a crash."""
    if not (point.fault and point.effect):
        return ""
    own_name = _REFUSALS.get(point.effect.kind) if point.fault is Fault.REFUSED else None
    fault = _(own_name or _FAULTS[point.fault])
    return _("{fault} siempre", fault=fault) if point.is_permanent else _("{fault} una vez", fault=fault)


def _list_outcome_phrases(row: CrashRow) -> Iterator[str]:
    if row.error or row.is_unexamined:
        yield name_error_outcome(row)
    elif row.outcome is not CrashOutcome.HELD or not row.held:  # a hold is named below, with its duration
        yield _(OUTCOME_TITLES[row.outcome])
    if row.outcome is CrashOutcome.RAN_TWICE:
        yield _("un solo efecto") if row.is_counted else _("sin decidir")
    if row.is_looping:
        yield _("sigue en bucle")
    if row.is_only_in_records:
        yield _("solo en los registros de Celery")
    if row.needed_later_request:
        yield _("la termina una petición posterior")
    if row.is_stranded:
        yield _("retenida {time} o más", time=spoken(row.held))
    elif row.held:
        yield _("retenida {time}", time=spoken(row.held))
    if row.held and row.next_tick:
        yield _("el tic siguiente no la espera")
    if row.breaks_later_requests:
        yield _("y fallan las peticiones siguientes")
        if row.next_tick and any(effect.doubt is Doubt.LEASE for effect in row.effects):
            yield _("salvo que `prepare` libere la reserva")


def list_main_differences(row: CrashRow) -> list[str]:
    """Name the missing and repeated effects, then the doubtful ones. An unpublished task's effects are left out."""
    publications = [effect for effect in row.effects if effect.kind is EffectKind.PUBLISH]
    unpublished_tasks = {publication.target for publication in publications if not publication.count}
    harms = [effect for effect in row.effects if effect.deviation.is_harm]
    main_harms = [harm for harm in harms if harm.task not in unpublished_tasks] or harms
    doubts = [effect for effect in row.effects if not effect.deviation.is_harm]
    is_error = row.point.trial.spec.is_error
    if is_error:  # a task that gives up omits many effects, which would hide the one that it repeated
        main_harms.sort(key=lambda harm: harm.deviation is not Deviation.REPEATED)
    if row.next_tick:  # a tick that loses a mail may also log twice
        main_harms.sort(key=lambda harm: harm.kind.is_store)
    return list(dict.fromkeys(format_difference(effect, is_error=is_error) for effect in main_harms + doubts))


def format_difference(difference: EffectDifference, *, is_error: bool = False) -> str:
    """Return what happened to an effect and its source line, such as "mail sent twice, shop/tasks.py:41"."""
    place = _format_source_line(difference.where, difference.caller) or clean(difference.task, 200)
    return f"{describe_difference(difference, is_error=is_error)}, {place}"


def describe_difference(difference: EffectDifference, *, is_error: bool = False) -> str:
    """Return what happened to an effect, such as "mail sent twice"."""
    effect = describe_effect(difference.kind, difference.target)
    if difference.doubt:
        reason = _(DOUBTS[difference.doubt])
        effect = f"{effect} ({reason})"
    doubtful = _DOUBTFUL_AFTER_ERROR if is_error else _DOUBTFUL_DEVIATIONS
    if difference.deviation in doubtful:
        return effect if difference.doubt in _SEEN_DOUBTS else _(doubtful[difference.deviation], effect=effect)
    if difference.is_wiped:
        return _("la vista sobrescribe {effect}", effect=effect)
    return _describe_count(difference, effect)


def _describe_count(difference: EffectDifference, effect: str) -> str:
    if not difference.count:
        return _("falta {effect}", effect=effect)
    if difference.second_target:
        return _("{effect}, y otra vez a {target}", effect=effect, target=clean(difference.second_target, 120))
    if not difference.expected:
        return _("{effect} que solo hace una repetición", effect=effect)
    if difference.count != 2 or difference.expected != 1:
        numbers = {"n": count(difference.count), "expected": count(difference.expected)}
        return _("{effect}: {n} en vez de {expected}", effect=effect, **numbers)
    if difference.kind is EffectKind.MAIL:
        return _("correo enviado dos veces")
    return _("{effect} dos veces", effect=effect)


def format_effect(effect: NextEffect | RequestEffect) -> str:
    """Return an effect and its source line, such as "write to orders, shop/tasks.py:41"."""
    name = describe_effect(effect.kind, effect.target)
    line = _format_source_line(effect.where, effect.caller)
    return f"{name}, {line}" if line else name


def _format_source_line(where: str, caller: str) -> str:
    if caller:
        where = _("{where} desde {caller}", where=where, caller=caller)
    return clean(where, 300)


def describe_effect(kind: EffectKind, target: str) -> str:
    """Name an effect without its source line, such as "write to orders"."""
    if kind is EffectKind.SQL and not target:
        return _("bloqueo SQL")
    if kind is EffectKind.SQL and target == AFTER_UNLOCK:
        return _("sentencia tras un commit")
    if kind is EffectKind.SQL and target.startswith(QUERY_PREFIX):
        return _("lectura de {table}", table=clean(target.removeprefix(QUERY_PREFIX), 120))
    if kind is EffectKind.SQL and target == "*":  # such as `SELECT credit(17)`
        return _("escritura SQL")
    if kind not in _EFFECTS:  # a new kind needs no text of its own
        return f"{kind} {clean(target, 120)}"
    return _(_EFFECTS[kind], target=clean(target, 120))


def suggest_ignoring(entries: Sequence[str]) -> str:
    """Offer the line of `[app]` that would leave some likely bookkeeping out of the proof."""
    return _(
        "Estos efectos parecen registros auxiliares. Si no importan, añádalos a `[app]`: `ignore_effects = {entries}`",
        entries=format_toml_value([clean(entry, 200) for entry in entries]),
    )


class PointCells(NamedTuple):
    """The columns that name a crash in a table."""

    task: str
    step: str
    victim: str


def list_point_cells(point: CrashPoint) -> PointCells:
    """Name a crash's task, its step and what it hits; or an error's task, its effect and its fault."""
    task = point.task
    if point.attempt > 1:
        task = _("{task} (intento {n})", task=task, n=point.attempt)
    if point.call > 1:
        task = _("{task} (llamada {n})", task=task, n=point.call)
    if point.fault and point.effect:
        failed = format_effect(point.effect)
        if point.effect.occurrence > 1:
            failed = _("{effect} (vuelta {n})", effect=failed, n=point.effect.occurrence)
        return PointCells(task, failed, describe_fault(point))
    step = _(point.step.spec.title)
    if effect := point.effect:
        step = _("antes del efecto {n}: {effect}", n=effect.number, effect=format_effect(effect))
    if point.rival:
        return PointCells(task, step, _("solape con {rival}", rival=point.rival_task or _(_RIVALS[point.rival])))
    victim = _(point.trial.spec.title) if point.trial.is_fault else ABSENT
    return PointCells(task or ABSENT, step, victim)
