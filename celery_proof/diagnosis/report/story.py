"""Tell one harm in order: what the code did, what went wrong, how it reacted, and what that left."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import takewhile

from celery_accounting.effects.record import AFTER_UNLOCK, QUERY_PREFIX, EffectKind
from celery_accounting.faults import Fault
from celery_proof.diagnosis.model import DiagnosisReport
from celery_proof.diagnosis.report.error_text import describe_stuck_work
from celery_proof.proof.model.harm import Harm, HarmKind
from celery_proof.proof.model.mechanism import Mechanism
from celery_proof.proof.model.points import EffectDifference, NextEffect, RequestEffect, Rival, list_lines, name_effect
from celery_proof.proof.model.row import ErrorResult, LostRetry, NextTick
from celery_proof.proof.model.severity import Damage
from celery_proof.proof.wording import describe_failed_handler
from comun.config.durations import spoken
from comun.i18n.figures import count
from comun.i18n.language import N_, _, ngettext
from comun.text import clean
from experimento.causes.trials import Trial

_MAX_RESULTS = 2  # the missing or repeated effects that a story names
_ACTIONS = {
    EffectKind.SQL: N_("escribe en `{target}`"),
    EffectKind.FILE: N_("escribe en `{target}`"),
    EffectKind.MAIL: N_("envía el correo"),
    EffectKind.HTTP: N_("llama a `{target}`"),
    EffectKind.REDIS: N_("ejecuta `{target}` en Redis"),
    EffectKind.PUBLISH: N_("publica `{target}`"),
    EffectKind.PROCESS: N_("ejecuta `{target}`"),
}
_REMOVALS = {EffectKind.SQL: N_("borra filas de `{target}`"), EffectKind.FILE: N_("borra `{target}`")}
_OTHER_ACTION = N_("usa `{target}`")
_REFUSALS = {
    EffectKind.SQL: N_("la base de datos falla"),
    EffectKind.FILE: N_("el disco está lleno"),
    EffectKind.PUBLISH: N_("el broker está caído"),
    EffectKind.PROCESS: N_("ese proceso termina con el código 1"),
}
_FAULTS = {
    Fault.REFUSED: N_("el servidor está caído"),
    Fault.UNAVAILABLE: N_("el servidor responde 503"),
    Fault.CUT: N_("el servidor corta la conexión"),
    Fault.HANG_UP: N_("el servidor corta la conexión"),
    Fault.ANSWER_LOST: N_("la respuesta no llega"),
    Fault.TIMEOUT: N_("se agota su `timeout`"),
    Fault.TIME_LIMIT: N_("vence el límite de tiempo de la tarea"),
}
_WORKER_CRASH = N_("El trabajador muere")
_CRASHES = {
    Trial.CHILD_KILL: N_("El proceso del pool muere"),
    Trial.DEPLOY: N_("Un despliegue detiene al trabajador"),
    Trial.BROKER_KILL: N_("El broker muere"),
    Trial.WEB_KILL: N_("El servidor web muere"),
}
_SIMULTANEOUS_STARTS = {
    Rival.TICK: N_("si dos tics que esperaban en la cola empiezan a la vez"),
    Rival.REQUEST: N_("si las tareas de dos peticiones empiezan a la vez"),
    Rival.REDELIVERY: N_("si dos copias del mensaje empiezan a la vez"),
    Rival.COPY: N_("si las dos copias que publica una petición empiezan a la vez"),
}
_OVERLAPS = {
    Rival.REQUEST: N_("si otra petición publica la tarea mientras se ejecuta"),
    Rival.REDELIVERY: N_("si el mensaje se entrega otra vez mientras la tarea se ejecuta"),
    Rival.COPY: N_("si coinciden las dos copias que una petición publica con los mismos argumentos"),
    Rival.OWN_TASK: N_("si la tarea termina antes de esa escritura de la vista"),
}
_REACTIONS = {
    HarmKind.REPEATED: N_("Sigue un reintento."),
    HarmKind.SWALLOWED: N_("El código sigue adelante, e informa de un éxito."),
    HarmKind.SKIPPED: N_("El reintento informa de un éxito sin hacer lo que faltaba."),
    HarmKind.HALF_DONE: N_("Nada reintenta el resto ni deshace lo hecho."),
    HarmKind.UNRETRIED: N_("Nada la reintenta ni registra su fallo."),
}


def tell_story(harm: Harm, report: DiagnosisReport) -> str:
    """Return a few sentences about a loss or a repeat; "" unless a trial recorded its effects."""
    if not (harm.row and harm.effects and harm.is_crash_outcome):
        return ""
    if harm.is_overlap:
        occasion = _("Ocurre {occasion}.", occasion=describe_overlap_occasion(harm))
        if harm.gap and harm.trigger.rival_task:
            return " ".join([*_tell_late_write(harm, harm.gap, report), occasion])
        told_lines = [list_lines(harm.gap)] if harm.gap and not harm.racy_lock else []
        return " ".join([_tell_overlap(harm, report), *_tell_result(harm, report, told_lines), occasion])
    sentences = []
    if earlier := _find_earlier_effect(harm, report):
        sentences.append(f"{_name_task(earlier.task)} {_describe_action(earlier, report)}.")
    sentences += _tell_error(harm, harm.gap, report) if harm.is_error and harm.gap else _tell_crash(harm, report)
    told = [effect for effect in (earlier, harm.gap) if effect]
    are_namesakes = len({effect.target for effect in told}) < len(told)  # only their lines tell them apart
    is_rolled_back = harm.rating.damage is Damage.EARLY_PUBLICATION and not harm.trigger.lets_effect_happen
    if is_rolled_back and earlier and earlier.kind is EffectKind.PUBLISH:
        result = _(
            "Así que esa transacción nunca se confirma, pero {task} ya está publicada.", task=_name_task(earlier.target)
        )
        return " ".join([*sentences, result])
    sentences += _tell_result(harm, report, [] if are_namesakes else [*map(list_lines, told)])
    return " ".join(sentences)


def describe_overlap_occasion(harm: Harm) -> str:
    """Say when two runs of a task, or a task and its view, overlap in production."""
    point = harm.trigger
    if harm.racy_lock:
        return _(_SIMULTANEOUS_STARTS[point.rival or Rival.REDELIVERY])
    if point.rival is Rival.TICK and not point.effect:
        return _("si espera en su cola más que el intervalo de {time}", time=spoken(point.interval))
    if point.rival is Rival.TICK:
        return _("si una ejecución dura más que su intervalo de {time}", time=spoken(point.interval))
    return _(_OVERLAPS[point.rival or Rival.REDELIVERY])


def list_earlier_effects(harm: Harm, report: DiagnosisReport) -> list[RequestEffect]:
    """Return what the code had done before its fault, and did not undo."""
    own = [effect for effect in report.request_effects if effect.task == harm.trigger.task]
    earlier = list(takewhile(lambda effect: not harm.gap or effect.site != harm.gap.site, harm.left or own))
    failed = harm.trigger.effect
    sites = list(dict.fromkeys(effect.site for effect in own))
    if failed and failed.occurrence == 1 and failed.site in sites:  # other items and tasks may have left later lines
        return [effect for effect in earlier if effect.site not in sites[sites.index(failed.site) :]]
    return earlier


def _find_earlier_effect(harm: Harm, report: DiagnosisReport) -> RequestEffect | None:
    """Return the effect before the fault that matters most: the one that repeats, or else the last that stays."""
    stands_alone = harm.kind is HarmKind.SWALLOWED and harm.mechanism is not Mechanism.SWALLOWED_RECORD
    if not harm.trigger.step.has_begun or stands_alone or harm.is_published_twice:
        return None
    done = list_earlier_effects(harm, report)
    if harm.is_repeat:
        repeat = harm.effects[0]
        done = [effect for effect in done if effect.target == repeat.task or list_lines(effect) == list_lines(repeat)]
    elif harm.rating.damage is Damage.EARLY_PUBLICATION:
        done = [effect for effect in done if effect.kind is EffectKind.PUBLISH]
    else:  # the gap may be a write to a cache, which is not among the request's effects
        absent = {(effect.task, effect.target, *list_lines(effect)) for effect in harm.effects if not effect.count}
        done = [effect for effect in done if (effect.task, effect.target, *list_lines(effect)) not in absent]
    work = [effect for effect in done if name_effect(effect.kind, effect.target) not in report.bookkeeping]
    return (work or done)[-1] if done else None


def _tell_error(harm: Harm, failed: NextEffect | RequestEffect, report: DiagnosisReport) -> Iterator[str]:
    point = harm.trigger
    refusal = _REFUSALS.get(failed.kind) if point.fault is Fault.REFUSED else None
    fault = _(refusal or _FAULTS[point.fault or Fault.REFUSED])
    if point.is_permanent:
        fault = _("{fault} en cada intento", fault=fault)
    values = {"task": _name_task(point.task), "action": _describe_turn(harm, failed, report), "fault": fault}
    if point.lets_effect_happen:
        yield _("{task} {action}. Eso surte efecto, pero {fault}.", **values)
    elif failed.kind is EffectKind.SQL and harm.rating.damage is Damage.EARLY_PUBLICATION:
        yield _("En el commit de la transacción en que {task} {action}, {fault}.", **values)
    else:
        yield _("Cuando {task} {action}, {fault}.", **values)
    if harm.error and harm.failed_handler:
        yield describe_failed_handler(harm.error)
    elif harm.is_loss and harm.error and harm.error.failure:
        yield _tell_failure(harm, harm.error)
    elif harm.kind is HarmKind.HALF_DONE:
        yield _("El código captura el error, y anota un fallo.")
    if harm.is_published_twice:
        yield _("Celery la publica de nuevo, y se ejecutan las dos copias.")
    elif harm.row and harm.row.next_tick:
        if harm.kind is HarmKind.SWALLOWED:
            yield _(_REACTIONS[harm.kind])
        yield _tell_next_tick(harm, harm.row.next_tick)
    else:
        yield from _tell_reaction(harm)


def _tell_reaction(harm: Harm) -> Iterator[str]:
    """Yield what followed an error in a task without a next tick, such as "A retry follows"."""
    error = harm.error
    has_failed_at_once = bool(error and error.failure and not error.skipped_wait)
    if harm.kind is HarmKind.STUCK:
        yield describe_stuck_work(harm)
    elif harm.is_repeat and has_failed_at_once:  # no retry was seen, so a sweeper may have published it again
        yield _("El trabajo se ejecuta otra vez.")
    elif harm.kind in _REACTIONS:
        yield _(_REACTIONS[harm.kind])


def _tell_failure(harm: Harm, error: ErrorResult) -> str:
    if error.lost_retry is LostRetry.EXPIRED:
        return _("El código pide un reintento, pero la tarea caduca (`expires`) durante la espera.")
    if harm.trigger.trial.hits_web:
        return _("El cliente recibe `{error}`.", error=clean(error.exception_name, 120))
    return _("La tarea termina con {errors}.", errors=f"`{clean(error.exception or error.exception_name, 120)}`")


def _tell_overlap(harm: Harm, report: DiagnosisReport) -> str:
    task = _name_task(harm.trigger.task)
    overlap = harm.row.overlap if harm.row else None
    if harm.racy_lock:
        return _(
            "Dos ejecuciones de {task} encuentran libre su bloqueo o su marca, y las dos lo toman ({where}).",
            task=task,
            where=clean(harm.racy_lock, 400),
        )
    if overlap and overlap.foreign_release:
        return _(
            "Una ejecución de {task} tiene el bloqueo. Otra es rechazada, pero lo borra ({where}). Entra una tercera.",
            task=task,
            where=clean(overlap.foreign_release, 200),
        )
    if not harm.gap:
        return _("Mientras {task} espera su turno, el tic siguiente encuentra el mismo trabajo pendiente.", task=task)
    action = _describe_action(harm.gap, report)
    if overlap and overlap.repeats_in_sequence:  # a task that always inserts its row may read no data at all
        return _("Justo antes del paso en que {task} {action}, empieza otra ejecución.", task=task, action=action)
    is_read = harm.trigger.effect and harm.trigger.effect.is_read
    if harm.gap.kind is EffectKind.SQL and not is_read:  # a lock around that line may be gone by the commit
        return _(
            "{task} {action}. Antes de su commit empieza otra ejecución, y encuentra los datos anteriores.",
            task=task,
            action=action,
        )
    return _(
        "Justo antes del paso en que {task} {action}, empieza otra ejecución, y encuentra los mismos datos.",
        task=task,
        action=action,
    )


def _tell_late_write(harm: Harm, write: NextEffect | RequestEffect, report: DiagnosisReport) -> Iterator[str]:
    result = next((effect for effect in harm.effects if effect.is_wiped), harm.effects[0])
    values = {"task": _name_task(result.task), "result": _describe_action(result, report)}
    yield _(
        "{view} publica una tarea, y después {action}.",
        view=_name_task(harm.trigger.task),
        action=_describe_action(write, report),
    )
    if not result.is_wiped:
        yield _("Entre ambos pasos se ejecuta {task}, que no encuentra esos datos, y nunca {result}.", **values)
        return
    yield _("Entre ambos pasos, {task} {result} y termina.", **values)
    if columns := dict.fromkeys(name for effect in harm.effects for name in effect.changed):
        yield _("Así que la vista sobrescribe ese resultado en `{changed}`.", changed=clean(", ".join(columns), 300))
    else:
        yield _("Así que la vista sobrescribe ese resultado.")


def _tell_next_tick(harm: Harm, tick: NextTick) -> str:
    if not harm.is_repeat:
        return _("El siguiente tic no termina el trabajo.")
    if tick.follows_repeat:
        return _("El trabajo se ejecuta otra vez.")
    if tick.locks:
        return _("Cuando caduca el bloqueo, el siguiente tic hace el mismo trabajo.")
    return _("El siguiente tic hace el mismo trabajo.")


def _tell_crash(harm: Harm, report: DiagnosisReport) -> Iterator[str]:
    point = harm.trigger
    values = {"crash": _(_CRASHES.get(point.trial, _WORKER_CRASH)), "task": _name_task(point.task)}
    if harm.gap:
        action = _describe_turn(harm, harm.gap, report)
        yield _("{crash} antes del paso en que {task} {action}.", action=action, **values)
    elif point.step.has_begun:
        yield _("{crash} antes de que Celery dé {task} por terminada.", **values)
    elif point.step.is_in_pool:
        yield _("{crash} mientras {task} se ejecuta.", **values)
    else:
        yield _("{crash} mientras {task} espera su turno.", **values)
    if harm.row and harm.row.next_tick:
        yield _tell_next_tick(harm, harm.row.next_tick)
    elif harm.is_repeat:
        yield _("El trabajo se ejecuta otra vez.")
    elif harm.is_in_code and not point.trial.hits_web:
        yield _("Celery entrega la tarea otra vez, pero esa ejecución no termina el trabajo.")
    else:
        yield _("Nada retoma el trabajo.")


def _tell_result(harm: Harm, report: DiagnosisReport, told_lines: Sequence[list[str]]) -> Iterator[str]:
    work = [effect for effect in harm.effects if name_effect(effect.kind, effect.target) not in report.bookkeeping]
    effects = _drop_namesakes(work or harm.effects)
    task = effects[0].task
    told = [_name_whole_loop(effect, report) for effect in effects if effect.task == task][:_MAX_RESULTS]
    conjunction = _(" y ") if harm.is_repeat or any(effect.count for effect in told) else _(" ni ")
    actions = [_describe_action(effect, report, with_lines=list_lines(effect) not in told_lines) for effect in told]
    if harm.restarts_batch:
        yield _(
            "Así que {task} empieza su lote de nuevo, y {action} {n} veces en vez de {expected}.",
            task=_name_task(harm.trigger.task),
            action=actions[0] if task == harm.trigger.task else f"{_name_task(task)} {actions[0]}",
            n=count(told[0].count),
            expected=count(told[0].expected),
        )
    elif harm.is_repeat and told[0].second_target:
        target = clean(told[0].second_target, 120)
        yield _("Así que {task} llama también a `{target}`.", task=_name_task(task), target=target)
    elif harm.is_repeat:
        yield _("Así que {task} {action} de nuevo.", task=_name_task(task), action=conjunction.join(actions))
        if columns := [name for effect in told for name in effect.changed if name != effect.target]:
            yield _("Esa repetición dejó otros datos en `{changed}`.", changed=clean(", ".join(columns), 300))
    elif harm.mechanism is Mechanism.LOST_UPDATE:
        yield _("Así que una ejecución sobrescribe el cambio de la otra.")
    elif told[0].is_partial_total:
        yield _(
            "Así que {task} {action}, pero `{total}` no incluye lo que hizo la primera ejecución.",
            task=_name_task(task),
            action=actions[0],
            total=clean(", ".join(told[0].changed), 300),
        )
    elif len(told) == 1 and told[0].count:
        times = {"n": count(told[0].count), "expected": count(told[0].expected)}
        yield _(
            "Así que {task} {action} solo {n} de {expected} veces.", task=_name_task(task), action=actions[0], **times
        )
    elif any(effect.count for effect in told):
        yield _("Así que {task} {action} solo en parte.", task=_name_task(task), action=conjunction.join(actions))
    elif len(told) == 1 and harm.trigger.fault is Fault.UNAVAILABLE and list_lines(told[0]) in told_lines[-1:]:
        yield _("Así que esa llamada nunca surte efecto.")
    else:
        yield _("Así que {task} nunca {action}.", task=_name_task(task), action=conjunction.join(actions))
    if others := len(effects) - len(told):
        yield ngettext("Afecta a {n} efecto más.", "Afecta a {n} efectos más.", others, n=count(others))


def _name_whole_loop(effect: EffectDifference, report: DiagnosisReport) -> EffectDifference:
    """A line's difference has the target of its first turn. Return `POST hooks/*` for `hooks/crm` and `hooks/chat`."""
    same_line = [usual for usual in report.request_effects if list_lines(usual) == list_lines(effect)]
    targets = {usual.target for usual in same_line if usual.kind is effect.kind is EffectKind.HTTP}
    if len(targets) < 2:
        return effect
    segments = zip(*(target.split("/") for target in targets), strict=False)
    return replace(effect, target="/".join(same[0] if len(set(same)) == 1 else "*" for same in segments))


def _drop_namesakes(effects: Sequence[EffectDifference]) -> list[EffectDifference]:
    """Keep the last write of each task to each target, which holds its final state."""
    return list({(effect.task, effect.kind, effect.target): effect for effect in effects}.values())


def _describe_turn(harm: Harm, gap: NextEffect | RequestEffect, report: DiagnosisReport) -> str:
    """Return the action that a fault hit, with its turn if a loop had already done it."""
    action = _describe_action(gap, report)
    turn = harm.trigger.effect.occurrence if harm.trigger.effect else 1
    return _("{action} en la vuelta {n} de su bucle", action=action, n=count(turn)) if turn > 1 else action


def _describe_action(
    effect: EffectDifference | NextEffect | RequestEffect, report: DiagnosisReport, *, with_lines: bool = True
) -> str:
    """Return what the code does and its own line, such as "writes to `orders` (store.py:79)"."""
    place = (effect.kind, effect.target, list_lines(effect))
    usual = [other for other in report.request_effects if (other.kind, other.target, list_lines(other)) == place]
    actions = _ACTIONS | _REMOVALS if usual and all(other.is_removal for other in usual) else _ACTIONS
    action = _(actions.get(effect.kind, _OTHER_ACTION), target=clean(effect.target, 120))
    if effect.kind is EffectKind.SQL and not effect.target:
        action = _("toma su bloqueo")
    elif effect.kind is EffectKind.SQL and effect.target == AFTER_UNLOCK:
        action = _("continúa sin los bloqueos que liberó su commit")
    elif effect.kind is EffectKind.SQL and effect.target.startswith(QUERY_PREFIX):
        action = _("lee `{table}`", table=clean(effect.target.removeprefix(QUERY_PREFIX), 120))
    lines = list_lines(effect) if with_lines else []
    return f"{action} ({clean(' → '.join(lines), 300)})" if lines else action


def _name_task(task: str) -> str:
    return f"`{clean(task.rpartition('.')[2], 200)}`"
