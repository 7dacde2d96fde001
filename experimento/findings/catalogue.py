"""The diagnoses of a Celery application, and the remedy that fits a worker's settings."""

from enum import Enum
from typing import NamedTuple

from comun.i18n.language import N_, _
from experimento.findings.remedies import Remedy
from experimento.findings.worker import Worker


class Diagnosis(Enum):
    """The cause of a finding. The values are stored in run folders."""

    EARLY_ACK = "early_ack"
    KILLED_CHILD = "killed_child"
    HELD = "held_until_visibility_timeout"
    ETA_BEYOND_TIMEOUT = "eta_beyond_timeout"
    RUN_BEYOND_TIMEOUT = "run_beyond_timeout"
    CRASH_LOOP = "crash_loop"
    CHORD_BODY_UNSENT = "chord_body_unsent"
    NO_CONSUMER = "no_consumer"
    UNREGISTERED = "unregistered_task"
    REFUSED_SERIALIZER = "refused_serializer"
    EXPIRED = "expired"
    TIME_LIMIT = "time_limit"
    BROKER_RESTART = "broker_restart"
    POP_GAP = "pop_gap"
    EVICTED = "evicted"
    REMOVED = "removed"  # only a candidate: a purge leaves no trace
    NOT_IDEMPOTENT = "not_idempotent"
    PUBLISHED_TWICE = "published_twice"
    TASK_ERROR = "task_error"
    REVOKED = "revoked"
    STEP_UNSENT = "step_unsent"
    NOT_PUBLISHED = "not_published"
    NO_EFFECT = "no_effect"
    UNDECIDED = "undecided"  # the finding lists the candidates

    @property
    def title(self) -> str:
        """The translated name of the cause, in lower case."""
        return _(_ENTRIES[self].title)

    @property
    def link(self) -> str:
        """The address of the documentation of the cause; empty if there is none."""
        page = _ENTRIES[self].page
        return _CELERY + page if page and "://" not in page else page

    @property
    def remedy(self) -> Remedy:
        """The remedy for Celery's default settings on Redis. `remedy_for` adapts it to a worker."""
        return _ENTRIES[self].remedy


class _Entry(NamedTuple):
    title: str
    remedy: Remedy
    page: str


_CELERY = "https://docs.celeryq.dev/en/stable/"
_REDIS = "getting-started/backends-and-brokers/redis.html"
_SETTING = "userguide/configuration.html#std-setting-"
_ENTRIES = {
    Diagnosis.EARLY_ACK: _Entry(
        N_("confirmación antes de la ejecución"), Remedy.LATE_ACK_AND_REJECT, f"{_SETTING}task_acks_late"
    ),
    Diagnosis.KILLED_CHILD: _Entry(
        N_("muerte de un proceso del pool"), Remedy.LATE_ACK_AND_REJECT, f"{_SETTING}task_reject_on_worker_lost"
    ),
    Diagnosis.HELD: _Entry(
        N_("mensajes retenidos hasta el plazo de visibilidad"),
        Remedy.SHORTER_VISIBILITY,
        f"{_REDIS}#redis-visibility-timeout",
    ),
    Diagnosis.ETA_BEYOND_TIMEOUT: _Entry(
        N_("ETA posterior al plazo de reentrega"), Remedy.VISIBILITY_ABOVE_ETA, "userguide/calling.html#calling-eta"
    ),
    Diagnosis.RUN_BEYOND_TIMEOUT: _Entry(
        N_("ejecución más larga que el plazo de reentrega"), Remedy.VISIBILITY_ABOVE_RUN, f"{_REDIS}#redis-caveats"
    ),
    Diagnosis.CRASH_LOOP: _Entry(
        N_("bucle de caídas"), Remedy.COUNT_DELIVERIES, f"{_SETTING}task_reject_on_worker_lost"
    ),
    Diagnosis.CHORD_BODY_UNSENT: _Entry(
        N_("cuerpo de un chord sin enviar"), Remedy.LONGER_RESULTS, "userguide/canvas.html#chord-important-notes"
    ),
    Diagnosis.NO_CONSUMER: _Entry(
        N_("cola sin consumidor"), Remedy.CONSUME_QUEUE, "userguide/workers.html#worker-queues"
    ),
    Diagnosis.UNREGISTERED: _Entry(N_("tarea no registrada"), Remedy.REGISTER_TASK, "userguide/tasks.html#task-names"),
    Diagnosis.REFUSED_SERIALIZER: _Entry(
        N_("serializador rechazado"), Remedy.ACCEPT_CONTENT, f"{_SETTING}accept_content"
    ),
    Diagnosis.EXPIRED: _Entry(
        N_("mensaje caducado"), Remedy.LONGER_EXPIRY, "userguide/calling.html#calling-expiration"
    ),
    Diagnosis.TIME_LIMIT: _Entry(
        N_("límite de tiempo superado"), Remedy.LONGER_TIME_LIMIT, "userguide/workers.html#worker-time-limits"
    ),
    Diagnosis.BROKER_RESTART: _Entry(
        N_("reinicio del broker sin persistencia"),
        Remedy.APPEND_ONLY,
        "getting-started/backends-and-brokers/index.html",
    ),
    Diagnosis.POP_GAP: _Entry(
        N_("muerte entre sacar un mensaje de Redis y registrarlo"),
        Remedy.ATOMIC_DELIVERY,
        "userguide/workers.html#worker-stopping",
    ),
    Diagnosis.EVICTED: _Entry(N_("claves desalojadas por Redis"), Remedy.NO_EVICTION, f"{_REDIS}#key-eviction"),
    Diagnosis.REMOVED: _Entry(N_("purga de la cola u otro consumidor"), Remedy.GATHER_EVIDENCE, ""),
    Diagnosis.NOT_IDEMPOTENT: _Entry(
        N_("tarea no idempotente"), Remedy.IDEMPOTENCY_KEY, "faq.html#faq-acks-late-vs-retry"
    ),
    Diagnosis.PUBLISHED_TWICE: _Entry(
        N_("tarea publicada dos veces"), Remedy.IDEMPOTENCY_KEY, "userguide/calling.html#calling-retry"
    ),
    Diagnosis.TASK_ERROR: _Entry(N_("error en la tarea"), Remedy.FIX_OR_RETRY, "userguide/tasks.html#task-autoretry"),
    Diagnosis.REVOKED: _Entry(N_("tarea cancelada"), Remedy.REVIEW_REVOKE, "userguide/workers.html#worker-stopping"),
    Diagnosis.STEP_UNSENT: _Entry(
        N_("paso siguiente sin enviar"), Remedy.CONTINUE_WORKFLOW, "userguide/tasks.html#task-semipred-ignore"
    ),
    Diagnosis.NOT_PUBLISHED: _Entry(
        N_("tarea sin publicar"), Remedy.PUBLISH_BEFORE_ANSWER, "userguide/calling.html#calling-retry"
    ),
    Diagnosis.NO_EFFECT: _Entry(N_("éxito sin efecto"), Remedy.RAISE_ERRORS, ""),
    Diagnosis.UNDECIDED: _Entry(N_("la evidencia no decide la causa"), Remedy.GATHER_EVIDENCE, ""),
}
_ON_RABBITMQ = {
    Diagnosis.ETA_BEYOND_TIMEOUT: Remedy.CONSUMER_TIMEOUT,
    Diagnosis.RUN_BEYOND_TIMEOUT: Remedy.CONSUMER_TIMEOUT,
    Diagnosis.CRASH_LOOP: Remedy.DELIVERY_LIMIT,
}


def remedy_for(diagnosis: Diagnosis, worker: Worker | None, task: str = "") -> Remedy:
    """Return the remedy that fits a worker's broker and its settings for a task. It names no setting that is on."""
    if worker is None:
        return diagnosis.remedy
    if diagnosis in (Diagnosis.EARLY_ACK, Diagnosis.KILLED_CHILD):
        return _acknowledgement(worker, task)
    if diagnosis is Diagnosis.CHORD_BODY_UNSENT and worker.chord_expires != worker.result_expires:
        return Remedy.LONGER_CHORDS
    if worker.transport != "amqp":
        return diagnosis.remedy
    if diagnosis is Diagnosis.BROKER_RESTART:
        is_persistent = worker.persistent_messages and not worker.transient_queues
        return Remedy.KEEP_BROKER_DATA if is_persistent else Remedy.PERSISTENT_MESSAGES
    return _ON_RABBITMQ.get(diagnosis, diagnosis.remedy)


def _acknowledgement(worker: Worker, task: str) -> Remedy:
    own, defaults = worker.task(task), worker.defaults
    if own.retry_on_worker_lost and own.acks_late:
        return Remedy.FIX_CRASH
    if not own.acks_late:
        if defaults.acks_late:
            return Remedy.TASK_LATE_ACK
        return Remedy.LATE_ACK if own.reject_on_worker_lost else Remedy.LATE_ACK_AND_REJECT
    if own.reject_on_worker_lost:
        return Remedy.FIX_CRASH
    return Remedy.TASK_REJECT_ON_LOST if defaults.reject_on_worker_lost else Remedy.REJECT_ON_LOST
