"""Say how an account's requests ended, and what it cannot tell. Runs store these texts, and reports show them."""

from collections import defaultdict
from collections.abc import Mapping
from dataclasses import replace

from comun.config.durations import spoken
from comun.i18n.figures import count
from comun.i18n.language import N_, _, joined, ngettext
from comun.text import clean
from experimento.account.outcomes import Account, Ending, Outcome, Reason
from experimento.causes.findings import OUTCOME_TITLES, generalize_error
from experimento.journal.gaps import Damage
from experimento.journal.tasks import Stage, Task

OUTCOME_LABELS = {  # singular and plural labels, worst outcome first
    **{Outcome(outcome): titles for outcome, titles in OUTCOME_TITLES.items()},
    Outcome.DONE: (N_("{n} hecha"), N_("{n} hechas")),
}
_GAP_NOTES = {
    Damage.CORRUPT: N_("los diarios de {names} tienen líneas ilegibles o que no concuerdan entre sí"),
    Damage.TRUNCATED: N_("el diario de {names} está truncado o le falta un archivo"),
    Damage.PARENT: N_("falta el diario del trabajador que publicó {names}"),
    Damage.PUBLISHER: N_("falta la publicación de {names} en los diarios: ¿están los de todas las máquinas?"),
    Damage.WORKER: N_("falta el diario del trabajador {names}: lo que pudo tomar no se da por perdido"),
}
_REASONS: Mapping[Stage | Reason, str] = {
    Stage.QUEUED: N_("espera en la cola «{queue}»"),
    Stage.TAKEN: N_("la tomó un trabajador; si ese ya no vive, el broker la entregará otra vez"),
    Stage.RUNNING: N_("la tiene {process}"),
    Stage.HANDED_OVER: N_(
        "salió de la cola «{queue}» y no llegó a ningún trabajador: se perdió en la entrega del broker"
    ),
    Stage.DROPPED: N_("{process} terminó con ella en la mano, antes de empezarla"),
    Stage.BROKEN_OFF: N_("{process} terminó mientras la hacía; los diarios no dicen si tuvo efecto"),
    Stage.FAILED: N_("falló: {why}"),
    Reason.NEVER_SENT: N_("se aceptó, y ningún diario la conoce"),
    Reason.NO_EFFECT: N_("terminó bien, y el testigo no la conoce"),
    Reason.NO_JOURNAL: N_("salió de la cola «{queue}», de la que toma alguien que no lleva diario"),
    Reason.REPEATED: N_("se empezó otra vez sin que nadie lo pidiera: su mensaje llegó más de una vez"),
    Reason.EFFECTS: N_("el testigo tiene más de un efecto suyo"),
    Reason.TOO_FEW: N_("terminó bien sin todas las «{missing}» que le corresponden"),
    Reason.ONLY_WITNESSED: N_(
        "el testigo la confirma, pero ningún diario tiene su id, así que no se puede comprobar «{missing}». Arranque "
        "la aplicación con CELERY_ACCOUNTING_ID igual a la posición o al nombre del argumento de la tarea que lleva "
        "ese id. Compruebe también que no falta ningún diario"
    ),
    Reason.HOP_UNSEEN: N_(
        "ninguna petición que empieza igual tiene «{missing}»: revise el nombre en [[hop]], o ponga en «ignore» las "
        "tareas de otros flujos"
    ),
    Reason.TOO_MANY: N_("tiene más «{missing}» de las que le corresponden"),
    Reason.MOVING: N_("pasaba de un proceso a otro mientras se miraba"),
    Reason.EXPIRED: N_(
        "su plazo venció sin que nadie la tomara, o se perdió antes: este broker descarta las vencidas sin decirlo"
    ),
    Reason.SOME_WAIT: N_("o espera en la cola «{queue}», o se perdió: este broker solo dice cuántas esperan"),
    Reason.BROKER_DOUBTED: N_("no se encontró, pero no consta que se haya leído el broker de la aplicación"),
    Reason.WITNESS_DOUBTED: N_("no se encontró su efecto, pero el silencio del testigo no prueba que falte"),
    Reason.CONTRADICTED: N_("las fuentes se contradicen: una dice que falló ({why}) y otra que terminó bien"),
    Reason.REDELIVERED: N_("duplicada por reentrega: el broker entregó un mismo mensaje más de una vez"),
    Reason.REPUBLISHED: N_("duplicada al publicarla: un mismo id de tarea se publicó y se ejecutó más de una vez"),
    Reason.RETRIED_TWICE: N_("duplicada al reintentar: una misma ejecución publicó más de un reintento"),
    Reason.BODY_UNSENT: N_("la cabecera del chord terminó, pero su cuerpo «{missing}» nunca se envió"),
    Reason.SUCCESSOR_UNSENT: N_("terminó bien, pero la siguiente tarea, «{missing}», nunca se envió"),
    Reason.RETRY_UNSENT: N_("pidió un reintento que nunca se envió"),
    Reason.REPLACEMENT_UNSENT: N_("se reemplazó, y la última tarea del reemplazo nunca se envió"),
    Reason.PUBLICATION_FAILED: N_("falló su publicación en la cola «{queue}»"),
    Reason.IGNORED: N_("terminó con Ignore y sin resultado; si hizo su trabajo, solo lo sabe un testigo"),
    Reason.HEADER_UNKNOWN: N_(
        "el cuerpo «{missing}» del chord no se ha enviado, y depende de tareas de otras peticiones"
    ),
    Reason.END_UNSEEN: N_("ninguna tarea tiene el id de la petición, y este diario antiguo no dice qué debía seguir"),
    Reason.MISSING_LINES: N_("sus tareas conocidas terminaron, pero a los diarios les falta una parte de ese momento"),
    Reason.UNSEEN_RUN: N_("el testigo tiene el efecto, pero ningún diario dice que esta tarea se ejecutara"),
    Reason.OTHER_MESSAGES: N_("ningún diario la conoce, y tampoco a algunos mensajes del broker, que pueden ser suyos"),
    Reason.BACKEND_FAILED: N_("el backend de resultados dice que falló o se revocó"),
    Reason.BACKEND_UNFINISHED: N_("el backend de resultados dice que no ha terminado"),
}
_REASONS_WITH_SUCCESSOR: Mapping[Stage | Reason, str] = {  # when the task that should have followed is known
    Reason.NO_EFFECT: N_("terminó bien, pero no envió «{missing}», que es lo que sigue"),
    Reason.IGNORED: N_("terminó con Ignore, así que «{missing}» nunca se envió"),
}
_UNPROVED: Mapping[Stage | Reason, str] = {  # when the outcome is unknown
    Stage.HANDED_OVER: N_("no está en la cola «{queue}», y ningún diario de los leídos dice quién la tomó"),
    Stage.DROPPED: N_("{process} la recibió, y los diarios no dicen qué pasó después"),
    Stage.BROKEN_OFF: N_("{process} la empezó, y los diarios no dicen cómo terminó"),
}


def format_outcome(fate: Outcome, n: int) -> str:
    """Format the number of requests with one outcome."""
    return _(OUTCOME_LABELS[fate][n != 1], n=count(n))


def describe_ending(ending: Ending, task: Task | None) -> str:
    """Return a sentence that names the task at which a request ended, and the cause."""
    text = (_REASONS_WITH_SUCCESSOR.get(ending.cause) if ending.missing else None) or _REASONS.get(ending.cause, "")
    text = _UNPROVED.get(ending.cause, text) if ending.fate is Outcome.INCOMPLETE else text
    if task is None:  # its publisher keeps no journal
        text = N_("espera en una cola") if ending.cause is Stage.QUEUED else text
        process = _("un proceso de {host}", host="?")
        return _(text, missing=clean(ending.missing), why="FAILURE", queue="?", process=process) if text else ""
    process = _("un proceso de {host}", host=clean(task.process.partition("/")[0]))
    error = clean(task.why, 200) or "FAILURE"
    sentence = _(text, queue=clean(task.queue), process=process, why=error, missing=clean(ending.missing))
    if task.publications > 1 and task.finished and ending.fate is not Outcome.STARTED_TWICE:
        counts_text = _(
            "(publicaciones: {n}; terminadas: {ends})", n=count(task.publications), ends=count(task.finished)
        )
        sentence = joined(sentence, " ", counts_text)
    return joined(f"{clean(task.name)}: ", sentence) if text else clean(task.name)


def group_by_reason(account: Account, *fates: Outcome) -> list[tuple[str, list[str]]]:
    """Group the ids of requests with these outcomes by the description of their cause, largest group first.

    Errors that differ only in addresses, ids or numbers form one group, which has the text of the first.
    """
    by_cause: dict[str, list[str]] = defaultdict(list)
    first_errors: dict[tuple[str, str], str] = {}
    texts: dict[tuple[object, ...], str] = {}  # a large account has the same few sentences many times
    for request, ending in account.of(*fates).items():
        task = account.tasks.get(ending.task)
        error = task and task.why and first_errors.setdefault((task.name, generalize_error(task.why)), task.why)
        task_key = task and (task.name, task.queue, task.process.partition("/")[0], task.publications, task.finished)
        if (key := (ending.fate, ending.cause, ending.missing, error, task_key)) not in texts:
            texts[key] = describe_ending(ending, task and replace(task, why=error or ""))
        by_cause[texts[key]].append(request)
    return sorted(by_cause.items(), key=lambda group: -len(group[1]))


def list_notes(account: Account, unreadable: int = 0) -> list[str]:
    """Return the caveats of an account: doubts, journal gaps, and requests known only to the witness."""
    caveats = list(dict.fromkeys(clean(doubt.reason, 500) for doubt in account.doubts))
    caveats += (clean(warning, 600) for warning in account.warnings)
    caveats += describe_waits(account)
    if not account.endings:
        caveats.append(_("no hay ninguna petición de la que dar cuenta"))
    if account.is_partial:
        caveats.append(_("los diarios no están completos: puede haber peticiones o ejecuciones que no aparecen aquí"))
    for damage, text in _GAP_NOTES.items():
        if names := sorted({gap.name or gap.host for gap in account.gaps if gap.damage is damage}):
            caveats.append(_(text, names=clean(", ".join(names), 200)))
    gaps = [gap for gap in account.gaps if gap.damage is Damage.LINES]
    if lines := sum(gap.last - gap.first + 1 for gap in gaps if gap.first):
        hosts = ", ".join(sorted({gap.host for gap in gaps}))
        caveats.append(
            ngettext(
                "falta {n} línea en los diarios de {hosts}: lo que pudiera decir no se da por perdido",
                "faltan {n} líneas en los diarios de {hosts}: lo que pudieran decir no se da por perdido",
                lines,
                n=count(lines),
                hosts=clean(hosts),
            )
        )
    if rotated_hosts := sorted({gap.host for gap in gaps if gap.made_way}):
        caveats.append(
            _(
                "en {hosts} lo más antiguo del diario ya dejó sitio a lo nuevo: lo que dijera no se da por perdido",
                hosts=clean(", ".join(rotated_hosts)),
            )
        )
    if unwritable_hosts := sorted({gap.host for gap in gaps if not gap.first and not gap.made_way}):
        caveats.append(
            _(
                "en {hosts} hubo un momento en que no se pudo escribir el diario (disco lleno o sin permiso), o está "
                "cortado",
                hosts=clean(", ".join(unwritable_hosts)),
            )
        )
    if unreadable:
        caveats.append(
            ngettext(
                "{n} línea de los diarios no se entiende",
                "{n} líneas de los diarios no se entienden",
                unreadable,
                n=count(unreadable),
            )
        )
    if account.strangers:
        caveats.append(
            ngettext(
                "el testigo conoce {n} petición que no está en los diarios",
                "el testigo conoce {n} peticiones que no están en los diarios",
                account.strangers,
                n=count(account.strangers),
            )
        )
    return caveats


def describe_waits(account: Account) -> list[str]:
    """Return the age of the oldest request that waits in each queue."""
    return [
        _(
            "la petición más antigua de la cola «{queue}» lleva {age} esperando",
            queue=clean(queue),
            age=spoken(wait.age),
        )
        for queue, wait in sorted(account.queues.items())
        if wait.age is not None
    ]
