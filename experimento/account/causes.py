"""Describe the cause of each outcome in a sentence."""

from collections.abc import Mapping

from comun.i18n.figures import count
from comun.i18n.language import N_, _, joined
from comun.text import clean
from experimento.account.endings import Cause, Ending, Fate
from experimento.account.tasks import Stage, Task

_WHERE: Mapping[Stage | Cause, str] = {
    Stage.QUEUED: N_("espera en la cola «{queue}»"),
    Stage.TAKEN: N_("la tomó un trabajador; si ese ya no vive, el broker la entregará otra vez"),
    Stage.RUNNING: N_("la tiene {process}"),
    Stage.HANDED_OVER: N_(
        "salió de la cola «{queue}» y no llegó a ningún trabajador: se perdió en la entrega del broker"
    ),
    Stage.DROPPED: N_("{process} terminó con ella en la mano, antes de empezarla"),
    Stage.BROKEN_OFF: N_("{process} terminó mientras la hacía; si tuvo efecto, solo lo sabe un testigo"),
    Stage.FAILED: N_("falló: {why}"),
    Cause.NEVER_SENT: N_("se aceptó, y ningún diario la conoce"),
    Cause.NO_EFFECT: N_("terminó bien, y el testigo no la conoce"),
    Cause.NO_JOURNAL: N_("salió de la cola «{queue}», de la que toma alguien que no lleva diario"),
    Cause.REPEATED: N_("se empezó otra vez sin que nadie lo pidiera: su mensaje llegó más de una vez"),
    Cause.EFFECTS: N_("el testigo tiene más de un efecto suyo"),
    Cause.TOO_FEW: N_("terminó bien sin todas las «{missing}» que le corresponden"),
    Cause.HOP_UNSEEN: N_(
        "ninguna petición que empieza igual tiene «{missing}»: revise el nombre en [[hop]], o ponga en «ignore» las "
        "tareas de otros flujos"
    ),
    Cause.TOO_MANY: N_("tiene más «{missing}» de las que le corresponden"),
    Cause.MOVING: N_("pasaba de un proceso a otro mientras se miraba"),
    Cause.EXPIRED: N_(
        "su plazo venció sin que nadie la tomara, o se perdió antes: este broker descarta las vencidas sin decirlo"
    ),
    Cause.SOME_WAIT: N_("o espera en la cola «{queue}», o se perdió: este broker solo dice cuántas esperan"),
    Cause.BROKER_DOUBTED: N_("no se encontró, pero no consta que se haya leído el broker de la aplicación"),
    Cause.WITNESS_DOUBTED: N_("no se encontró su efecto, pero el testigo no se pudo leer bien"),
    Cause.CONTRADICTED: N_("las fuentes se contradicen: una dice que falló ({why}) y otra que terminó bien"),
    Cause.REDELIVERED: N_("duplicada por reentrega: el broker entregó un mismo mensaje más de una vez"),
    Cause.REPUBLISHED: N_("duplicada al publicarla: un mismo id de tarea se publicó y se ejecutó más de una vez"),
    Cause.BODY_UNSENT: N_("la cabecera del chord terminó, pero su cuerpo «{missing}» nunca se envió"),
    Cause.SUCCESSOR_UNSENT: N_("terminó bien, pero la siguiente tarea, «{missing}», nunca se envió"),
    Cause.RETRY_UNSENT: N_("pidió un reintento que nunca se envió"),
    Cause.REPLACEMENT_UNSENT: N_("se reemplazó, y la última tarea del reemplazo nunca se envió"),
    Cause.PUBLICATION_FAILED: N_("falló su publicación en la cola «{queue}»"),
    Cause.IGNORED: N_("terminó con Ignore y sin resultado; si hizo su trabajo, solo lo sabe un testigo"),
    Cause.HEADER_UNKNOWN: N_(
        "el cuerpo «{missing}» del chord no se ha enviado, y depende de tareas de otras peticiones"
    ),
    Cause.END_UNSEEN: N_("ninguna tarea tiene el id de la petición, y este diario antiguo no dice qué debía seguir"),
    Cause.MISSING_LINES: N_("sus tareas conocidas terminaron, pero a los diarios les falta una parte de ese momento"),
    Cause.UNSEEN_RUN: N_("el testigo tiene el efecto, pero ningún diario dice que esta tarea se ejecutara"),
    Cause.OTHER_MESSAGES: N_("ningún diario la conoce, y tampoco a algunos mensajes del broker, que pueden ser suyos"),
    Cause.BACKEND_FAILED: N_("el backend de resultados dice que falló o se revocó"),
    Cause.BACKEND_UNFINISHED: N_("el backend de resultados dice que no ha terminado"),
}
_WITH_MISSING: Mapping[Stage | Cause, str] = {  # when the task that should have followed is known
    Cause.NO_EFFECT: N_("terminó bien, pero no envió «{missing}», que es lo que sigue"),
    Cause.IGNORED: N_("terminó con Ignore, así que «{missing}» nunca se envió"),
}


def where(ending: Ending, task: Task | None) -> str:
    """Return a sentence that names the task at which a request ended, and the cause."""
    text = (_WITH_MISSING.get(ending.cause) if ending.missing else None) or _WHERE.get(ending.cause, "")
    if task is None:  # its publisher keeps no journal
        text = N_("espera en una cola") if ending.cause is Stage.QUEUED else text
        return _(text, missing=clean(ending.missing), why="FAILURE", queue="?") if text else ""
    process = _("un proceso de {host}", host=clean(task.process.partition("/")[0]))
    why = clean(task.why, 200) or "FAILURE"
    sentence = _(text, queue=clean(task.queue), process=process, why=why, missing=clean(ending.missing))
    if task.publications > 1 and task.finished and ending.fate is not Fate.STARTED_TWICE:
        times = _("(publicaciones: {n}; terminadas: {ends})", n=count(task.publications), ends=count(task.finished))
        sentence = joined(sentence, " ", times)
    return joined(f"{clean(task.name)}: ", sentence) if text else clean(task.name)
