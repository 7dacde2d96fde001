"""A worker discards a message without running it: it is unknown, unreadable, expired or revoked."""

from collections.abc import Sequence
from difflib import get_close_matches
from functools import lru_cache

from comun.i18n.language import N_, _
from comun.text import clean
from experimento.account.outcomes import Ending, Outcome, Reason
from experimento.causes.model import Advice, Case, Cause, Context, Fact, Rank
from experimento.journal.tasks import SECOND, Task
from experimento.journal.workers import Worker

REGISTER_TASK = Advice(
    "register_task",
    N_(
        "Importe el módulo de la tarea en los trabajadores (`imports` o `include`) con el mismo nombre que usa quien la"
        " publica, y despliegue los trabajadores primero."
    ),
    N_("Hay que reiniciar los trabajadores, y enviar otra vez los mensajes descartados."),
)
UNREGISTERED = Cause(
    "unregistered_task",
    N_("tarea no registrada"),
    "userguide/tasks.html#task-names",
    [REGISTER_TASK],
    evidence={
        "unregistered": N_("Un trabajador descartó el mensaje porque no tiene ninguna tarea llamada `{task}`."),
        "similar_name": N_("Sí tiene `{name}`."),
    },
    settings={"unregistered": N_("El archivo del experimento la nombra, y ningún trabajador con diario la tiene.")},
)
ACCEPT_CONTENT = Advice(
    "accept_content",
    N_(
        "Publique con un serializador que los trabajadores acepten (`task_serializer`), o añada este a "
        "`accept_content`."
    ),
    N_(
        "JSON admite menos tipos de argumentos. Con pickle, quien pueda escribir en el broker puede ejecutar código en "
        "los trabajadores."
    ),
)
REFUSED_SERIALIZER = Cause(
    "refused_serializer",
    N_("serializador rechazado"),
    "userguide/configuration.html#std-setting-accept_content",
    [ACCEPT_CONTENT],
    evidence={"accepts": N_("Su `accept_content` es {types}.")},
    settings={
        "serializer": N_(
            "Se publica con `{serializer}`, que no está en el `accept_content` del trabajador. Si nada publica esa "
            "tarea, póngala en `[app] ignore`."
        ),
        "publisher_serializer": N_(
            "En {publishers} se publica con `{serializer}`, que no está en el `accept_content` del trabajador."
        ),
    },
)
LONGER_EXPIRY = Advice(
    "longer_expiry",
    N_("Suba o quite `expires`, o añada trabajadores para acortar la espera."),
    N_("Una tarea puede ejecutarse cuando ya nadie espera su resultado."),
)
OUTLAST_HOLD = Advice(
    "outlast_hold",
    N_("Haga que `expires` supere el plazo de visibilidad, o quítelo."),
    LONGER_EXPIRY.price,
)
EXPIRED = Cause(
    "expired",
    N_("mensaje caducado"),
    "userguide/calling.html#calling-expiration",
    [LONGER_EXPIRY, OUTLAST_HOLD],
    evidence={
        "expired": N_("El mensaje caducó (`expires`) antes de que un trabajador lo empezara."),
        "expired_in_hold": N_("El mensaje vuelve a la cola tras {seconds}. Ya ha caducado, y Celery lo descarta."),
        "expired_silently": N_(
            "Ningún trabajador recibió el mensaje antes de que caducara (`expires`). RabbitMQ descarta esos mensajes "
            "sin avisar, así que también pudo perderse antes."
        ),
        "lifetime": N_("Valía durante {seconds}."),
    },
    settings={
        "expires": N_("El mensaje se descarta si espera más de {seconds}, por ejemplo mientras no hay trabajadores.")
    },
)
REVIEW_REVOKE = Advice(
    "review_revoke",
    N_("Si la cancelación no era intencionada, busque la llamada a `revoke` o la parada en frío del trabajador."),
    N_("Una tarea cancelada hay que enviarla otra vez, con otro id."),
)
REVOKED = Cause("revoked", N_("tarea cancelada"), "userguide/workers.html#worker-stopping", [REVIEW_REVOKE])


@UNREGISTERED.detects(Outcome.FAILED, Outcome.INCOMPLETE, rank=Rank.SPECIFIC)
def _detect_discarded(context: Context, ending: Ending, task: Task) -> Case | None:
    if ending.cause is Reason.EXPIRED:
        return _blame_expiry(task, "expired_silently")
    if not ending.is_failure_of(task):
        return None
    worker = context.worker_of(task)
    error = Fact.of("error", error=task.why)
    if task.why == "not registered":
        name = find_similar_name(task.name, tuple(worker.own_tasks)) if worker else ""
        hints = [Fact.of("similar_name", name=name)] if name else []
        return UNREGISTERED.blame(Fact.of("unregistered", task=task.name), *hints)
    if task.error_type == "ContentDisallowed" and not task.started:
        types = ", ".join(f"`{name}`" for name in worker.accept_content) if worker else ""
        return REFUSED_SERIALIZER.blame(error, *([Fact.of("accepts", types=types)] if worker else []), error=task.why)
    if task.revoked and task.why == "expired":
        return _blame_expiry(task, "expired")
    return REVOKED.blame(error) if task.revoked and not task.failed else None


def _blame_expiry(task: Task, code: str) -> Case:
    lifetime = task.expires - task.first / SECOND
    is_known = task.published and lifetime > 0
    return EXPIRED.blame(Fact(code), *([Fact.of("lifetime", seconds=lifetime)] if is_known else []))


@lru_cache(maxsize=256)
def find_similar_name(name: str, registered: tuple[str, ...], cutoff: float = 0.9) -> str:
    """Return the task that was probably meant: the same function under another module, or a near spelling."""
    function = name.rpartition(".")[2]
    namesakes = [other for other in registered if other.rpartition(".")[2] == function]
    return next(iter(namesakes or get_close_matches(name, registered, 1, cutoff)), "")


def describe_unknown_task(task: str, workers: Sequence[Worker]) -> str:
    """Say that none of these workers has a task, and name the nearest that they have."""
    names = tuple(sorted({name for worker in workers for name in worker.own_tasks or worker.tasks}))
    return _(
        "Ningún trabajador tiene la tarea «{task}». La más parecida es «{nearest}».",
        task=clean(task),
        nearest=clean(find_similar_name(task, names, cutoff=0)),
    )
