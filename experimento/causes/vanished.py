"""A message leaves the broker unacknowledged: a restart, an eviction, a purge, or a death right after its pop."""

from bisect import bisect_left

from comun.i18n.language import N_
from experimento.account.outcomes import Ending, Outcome, Reason
from experimento.causes.model import MAY_RUN_TWICE, UNDECIDED, Advice, Case, Cause, Context, Fact, Rank
from experimento.causes.trials import Trial
from experimento.journal.tasks import SECOND, Stage, Task
from experimento.journal.workers import Worker

_RESOLUTION = 1.0  # seconds: Redis reports its uptime in whole seconds

APPEND_ONLY = Advice(
    "append_only",
    N_("Arranque Redis con `appendonly yes` y su carpeta de datos en un volumen persistente."),
    N_(
        "Redis escribe en disco. Un corte de luz aún pierde cerca de un segundo de mensajes, salvo con `appendfsync "
        "always`, que es más lento."
    ),
)
KEEP_BROKER_DATA = Advice(  # persistence is on, and messages were lost nevertheless
    "keep_broker_data",
    N_(
        "Guarde la carpeta de datos del broker en un volumen persistente, y espere a que cada mensaje llegue al disco: "
        "`appendfsync always` en Redis, `confirm_publish` en RabbitMQ."
    ),
    N_("Cada publicación espera a una escritura en disco."),
)
PERSISTENT_MESSAGES = Advice(
    "persistent_messages",
    N_("Use colas duraderas y `task_default_delivery_mode = 'persistent'`."),
    N_(
        "RabbitMQ escribe cada mensaje en disco, y una cola que ya existe hay que crearla de nuevo para hacerla "
        "duradera."
    ),
)
CONFIRM_PUBLISH = Advice(
    "confirm_publish",
    N_("Active `confirm_publish` en `broker_transport_options`, en cada proceso que publica."),
    N_("Cada publicación espera a que RabbitMQ la guarde, y da un error si no puede."),
)

BROKER_RESTART = Cause(
    "broker_restart",
    N_("reinicio del broker sin persistencia"),
    "getting-started/backends-and-brokers/index.html",
    (APPEND_ONLY, KEEP_BROKER_DATA, PERSISTENT_MESSAGES, CONFIRM_PUBLISH),
    Trial.BROKER_KILL,
    evidence={
        "gone_with_broker": N_("Su mensaje esperaba en la cola, y ya no estaba tras reiniciar el broker."),
        "vanished": N_("El mensaje ya no está en el broker, y ningún trabajador registró su final."),
        "restarted": N_("Redis arrancó en {at}, después de la publicación."),
        "prefetch_discarded": N_(
            "{node} (PID {pid}) lo tenía reservado, y un trabajador descarta sus reservas al perder la conexión. Cuenta"
            " como en curso mientras ese proceso viva."
        ),
        "restarted_meanwhile": N_("Redis arrancó en {at}, después de la primera de estas peticiones."),
        "no_append_only": N_("Tiene `appendonly no`: un reinicio pierde todo lo posterior a su última instantánea."),
        "append_only": N_(
            "Ahora tiene `appendonly yes`; no consta que lo tuviera antes, ni que conservara su carpeta de datos."
        ),
        "not_restarted": N_("Redis no se ha reiniciado desde la publicación."),
        "uptime_unknown": N_(
            "Falta la hora de arranque del broker: RabbitMQ no la da por AMQP, y Redis necesita permiso para INFO."
        ),
        "transient": N_("Los mensajes o la cola son transitorios, y RabbitMQ los pierde al reiniciarse."),
        "reconnected": N_("{node} se reconectó al broker hacia {at}."),
        "broker_doubted": N_(
            "Falta confirmar que este es el broker de la aplicación: no tiene sus colas. Arranque un trabajador y "
            "repita la cuenta."
        ),
    },
    settings={
        "no_append_only": N_(
            "Redis tiene `appendonly no`: si se cae, pierde los mensajes posteriores a su última instantánea."
        ),
        "transient": N_("Los mensajes o la cola son transitorios, y RabbitMQ los pierde al reiniciarse."),
        "unconfirmed": N_(
            "Sin `confirm_publish`, publicar no da ningún error aunque RabbitMQ se caiga o rechace el mensaje antes de "
            "guardarlo."
        ),
        "unconfirmed_publisher": N_(
            "Falta `confirm_publish` en {publishers}: allí publicar no da ningún error aunque RabbitMQ se caiga o "
            "rechace el mensaje antes de guardarlo."
        ),
        "transient_publisher": N_(
            "Los mensajes de {publishers} son transitorios, y RabbitMQ los pierde al reiniciarse."
        ),
    },
)
ACK_EMULATION = Advice(
    "ack_emulation", N_("Active `ack_emulation` en `broker_transport_options`."), MAY_RUN_TWICE, runs_task_again=True
)
ATOMIC_DELIVERY = Advice(
    "atomic_delivery",
    N_(
        "Ningún ajuste de Celery lo evita. Detenga los trabajadores con SIGTERM; para sobrevivir a una caída, use "
        "RabbitMQ, o guarde cada petición y reenvíe las que no terminen."
    ),
    N_("Hay que operar otro broker o mantener una tabla de pendientes, y las tareas deben ser idempotentes."),
)
POP_GAP = Cause(
    "pop_gap",
    N_("muerte entre sacar un mensaje de Redis y registrarlo"),
    "userguide/workers.html#worker-stopping",
    [ATOMIC_DELIVERY, ACK_EMULATION],
    Trial.WORKER_KILL,
    evidence={
        "pop_gap": N_(
            "Celery saca un mensaje de Redis y lo anota como no confirmado en un segundo paso, así que cada trabajador "
            "muerto o desconectado puede perder uno. Muertes y desconexiones: {n}; mensajes perdidos: {lost}."
        )
    },
    settings={
        "pop_gap": N_(
            "En Redis, un trabajador que muere justo entre sacar un mensaje y anotarlo como no confirmado lo pierde."
        ),
        "no_ack_emulation": N_(
            "Con `ack_emulation` desactivado, Redis no guarda los mensajes entregados: un trabajador que muere pierde "
            "todos los que tenía, también con `acks_late`."
        ),
    },
)
NO_EVICTION = Advice(
    "no_eviction",
    N_("Ponga `maxmemory-policy noeviction` en Redis, y no lo comparta con una caché."),
    N_("Con la memoria llena, publicar da un error."),
)
EVICTED = Cause(
    "evicted",
    N_("claves desalojadas por Redis"),
    "getting-started/backends-and-brokers/redis.html#key-eviction",
    [NO_EVICTION],
    evidence={"evictions": N_("Claves que Redis ha desalojado por falta de memoria: {n}.")},
    settings={
        "eviction": N_(
            "Redis tiene un límite de memoria y `maxmemory-policy {policy}`: al llenarse, borra colas enteras."
        )
    },
)
REMOVED = Cause(
    "removed",
    N_("purga de la cola u otro consumidor"),
    "",
    UNDECIDED.remedies,
    evidence={
        "removal_unrecorded": N_(
            "Falta el registro del broker o de los trabajadores: una purga, un consumidor sin diario o un mensaje que "
            "no se puede decodificar no dejan rastro en los diarios."
        )
    },
)


@BROKER_RESTART.advises
def _choose_remedy(worker: Worker, _task: str) -> Advice:
    if not worker.uses_rabbitmq:
        return APPEND_ONLY
    return KEEP_BROKER_DATA if worker.persistent_messages and not worker.transient_queues else PERSISTENT_MESSAGES


@BROKER_RESTART.detects(Outcome.LOST, rank=Rank.FALLBACK)
def _detect_loss(context: Context, ending: Ending, task: Task) -> Case | None:
    return explain_vanished(context, task) if isinstance(ending.cause, Stage) else None


@BROKER_RESTART.detects(Outcome.INCOMPLETE)
def _detect_suspected_loss(context: Context, ending: Ending, task: Task) -> Case | None:
    """Diagnose a request that is not proved lost, if Redis has restarted since."""
    if ending.cause not in (Reason.BROKER_DOUBTED, Reason.NO_JOURNAL) or not has_restarted(context, task):
        return None
    case = explain_vanished(context, task)
    if ending.cause is Reason.BROKER_DOUBTED:  # a restart also deletes the keys that identify the broker
        return Case.undecided((BROKER_RESTART,), *case.evidence, Fact("broker_doubted"))
    if context.lacks_a_worker or context.broker.append_only:
        return Case.undecided((BROKER_RESTART, REMOVED), *case.evidence, Fact("removal_unrecorded"))
    return case


@BROKER_RESTART.detects(Outcome.UNDER_WAY)
def _detect_erased_prefetch(context: Context, ending: Ending, task: Task) -> Case | None:
    """Diagnose a prefetched message that a restart of Redis erased. Its worker lives, so the account still waits."""
    worker = context.worker(task.receiver)
    if ending.cause is not Stage.RUNNING or not worker or worker.pool != "prefork":
        return None
    has_reconnected = any(time > task.at / SECOND for time in worker.reconnected)
    if task.runners or not has_reconnected or not has_restarted(context, task):
        return None
    case = explain_vanished(context, task)
    return case._replace(evidence=(*case.evidence, Fact.of_worker("prefetch_discarded", worker)))


def explain_vanished(context: Context, task: Task | None) -> Case:
    """Choose among a broker restart, an eviction and the pop-then-record gap. `task` is None if no journal has it."""
    if context.broker.transport == "amqp":
        return _explain_on_rabbitmq(context, task)
    broker = context.broker
    causes: dict[Cause, tuple[Fact, ...]] = {}
    if has_restarted(context, task):
        restart = Fact.of("restarted" if task else "restarted_meanwhile", at=broker.started or 0)
        causes[BROKER_RESTART] = (restart, Fact.of("append_only" if broker.append_only else "no_append_only"))
    elif broker.evicted:
        causes[EVICTED] = (Fact.of("evictions", n=broker.evicted),)
    if gap := _find_pop_gap(context, task):
        causes[POP_GAP] = (gap,)
    evidence = [Fact("vanished"), *(reason for reasons in causes.values() for reason in reasons)]
    if broker.started is None:
        return Case.undecided((*causes, BROKER_RESTART, REMOVED), *evidence, Fact("uptime_unknown"))
    if BROKER_RESTART not in causes:
        evidence.append(Fact("not_restarted"))
    if len(causes) == 1:
        (cause,) = causes
        is_persistent = cause is BROKER_RESTART and broker.append_only
        return cause.blame(*evidence, remedy=KEEP_BROKER_DATA if is_persistent else None)
    if causes:
        return Case.undecided(tuple(causes), *evidence)
    if not context.workers:
        return Case.undecided((POP_GAP, REMOVED), *evidence, Fact("no_settings"))
    unseen = (POP_GAP,) if any(worker.is_alive is None for worker in context.workers) else ()
    return Case.undecided((*unseen, REMOVED), *evidence, Fact("removal_unrecorded"))


def has_restarted(context: Context, task: Task | None) -> bool:
    """Return whether Redis started after the last time that it is known to have had the message."""
    started = context.broker.started
    return started is not None and _get_last_seen(context, task) < started + _RESOLUTION


def _get_last_seen(context: Context, task: Task | None) -> float:
    """Return the time of a task's last event. For a task without events, return that of the account's first."""
    return task.at / SECOND if task else context.began


def _list_consumers(context: Context, task: Task | None, since: float) -> list[Worker]:
    """Return the workers that may have consumed a message's queue since a time."""
    workers = (worker for worker in context.workers if task is None or task.queue in worker.queues)
    return [worker for worker in workers if not context.ended_before(worker, since)]


def _find_pop_gap(context: Context, task: Task | None) -> Fact | None:
    """Return the evidence if enough workers died or lost their connection to explain the undelivered messages.

    kombu sends BRPOP, and stores the message in its `unacked` hash only after reading the reply.
    """
    if task and task.stage is not Stage.HANDED_OVER:
        return None
    is_restart = has_restarted(context, task)
    since = _get_last_seen(context, task)

    def count_interruptions(since: float) -> int:
        workers = _list_consumers(context, task, since)
        reconnections = sum(time > since for worker in workers for time in worker.reconnected)
        return sum(worker.was_killed for worker in workers) + (0 if is_restart else reconnections)

    times = context.undelivered.get(task.queue if task else "", [])
    first = 0
    last = len(times)
    if task:  # count only the messages on its side of the broker's start
        earlier = bisect_left(times, (context.broker.started or 0) + _RESOLUTION)
        first, last = (0, earlier) if is_restart else (earlier, last)
    if first == last or not count_interruptions(since):
        return None
    total = count_interruptions(times[first] if task else since)
    return Fact.of("pop_gap", n=total, lost=last - first) if last - first <= total else None


def _explain_on_rabbitmq(context: Context, task: Task | None) -> Case:
    """RabbitMQ requeues unacknowledged messages, so it loses one only in a restart or when it is told to."""
    since = _get_last_seen(context, task)
    workers = _list_consumers(context, task, since)
    queue = task.queue if task else ""
    transient = [worker for worker in workers if not worker.persistent_messages or queue in worker.transient_queues]
    reconnections = [
        Fact.of("reconnected", node=worker.node, at=time)
        for worker in workers
        for time in worker.reconnected
        if time > since
    ]
    evidence = (Fact("vanished"), *([Fact("transient")] if transient else []), *reconnections[:1])
    if transient and reconnections:
        return BROKER_RESTART.blame(*evidence, remedy=BROKER_RESTART.choose_remedy(transient[0]))
    return Case.undecided((BROKER_RESTART, REMOVED), *evidence, Fact("uptime_unknown"))
