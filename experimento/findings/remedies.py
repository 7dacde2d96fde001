"""The changes that a finding can advise, each with its price."""

from enum import Enum

from comun.i18n.language import N_, _

SHORT_VISIBILITY = 120  # seconds: the timeout that SHORTER_VISIBILITY suggests
_EXAMPLE = f'broker_transport_options = {{"visibility_timeout": {SHORT_VISIBILITY}}}'


class Remedy(Enum):
    """A change to an application or its broker. The values are stored in run folders."""

    LATE_ACK_AND_REJECT = "late_ack_and_reject"
    LATE_ACK = "late_ack"  # reject-on-lost is already on
    TASK_LATE_ACK = "task_late_ack"  # the task overrides the application's setting
    REJECT_ON_LOST = "reject_on_lost"
    TASK_REJECT_ON_LOST = "task_reject_on_lost"
    SHORTER_VISIBILITY = "shorter_visibility"
    START_WORKER = "start_worker"  # only a worker returns overdue messages to their queue
    AWAIT_SWEEP = "await_sweep"  # the timeout is already short, or has run out
    VISIBILITY_ABOVE_ETA = "visibility_above_eta"
    VISIBILITY_ABOVE_RUN = "visibility_above_run"
    VISIBILITY_ABOVE_WAIT = "visibility_above_wait"
    CONSUMER_TIMEOUT = "consumer_timeout"
    FIX_CRASH = "fix_crash"
    RETRY_ON_LOST = "retry_on_lost"
    COUNT_DELIVERIES = "count_deliveries"
    DELIVERY_LIMIT = "delivery_limit"
    LONGER_RESULTS = "longer_results"
    LONGER_CHORDS = "longer_chords"
    KEEP_RESULTS = "keep_results"
    CHECK_BACKEND = "check_backend"
    CONSUME_QUEUE = "consume_queue"
    REGISTER_TASK = "register_task"
    ACCEPT_CONTENT = "accept_content"
    LONGER_EXPIRY = "longer_expiry"
    LONGER_TIME_LIMIT = "longer_time_limit"
    APPEND_ONLY = "append_only"
    KEEP_BROKER_DATA = "keep_broker_data"  # persistence is on, and messages were lost nevertheless
    PERSISTENT_MESSAGES = "persistent_messages"
    NO_EVICTION = "no_eviction"
    ATOMIC_DELIVERY = "atomic_delivery"
    IDEMPOTENCY_KEY = "idempotency_key"
    FIX_OR_RETRY = "fix_or_retry"
    FIX_ERROR = "fix_error"  # the task already retries
    REVIEW_REVOKE = "review_revoke"
    CONTINUE_WORKFLOW = "continue_workflow"
    PUBLISH_BEFORE_ANSWER = "publish_before_answer"
    RAISE_ERRORS = "raise_errors"
    GATHER_EVIDENCE = "gather_evidence"

    @property
    def text(self) -> str:
        """The translated advice."""
        return _(_TEXTS[self][0], example=_EXAMPLE)

    @property
    def price(self) -> str:
        """The translated cost of following the advice."""
        return _(_TEXTS[self][1])


_TWICE = N_("La tarea puede entonces ejecutarse dos veces, así que debe ser idempotente.")
_TWICE_OR_LOOP = N_(
    "La tarea puede entonces ejecutarse dos veces, así que debe ser idempotente. Una tarea que siempre mata "
    "su proceso se repetirá sin fin."
)
_LATER_RETURN = N_("Los mensajes de un trabajador que muere tardan todo ese tiempo en volver.")
_GIVES_UP = N_("Al llegar al límite la tarea no se hace, aunque las caídas no fueran culpa suya.")
_MORE_RESULTS = N_("El backend de resultados ocupa más espacio.")
_SLOWER_WRITES = N_("Cada publicación espera a una escritura en disco.")
_TEXTS = {  # advice and price
    Remedy.LATE_ACK_AND_REJECT: (N_("Active `task_acks_late` y `task_reject_on_worker_lost`."), _TWICE_OR_LOOP),
    Remedy.LATE_ACK: (N_("Active `task_acks_late`."), _TWICE_OR_LOOP),
    Remedy.TASK_LATE_ACK: (N_("Quite `acks_late=False` de la tarea: anula el ajuste de la aplicación."), _TWICE),
    Remedy.REJECT_ON_LOST: (N_("Active `task_reject_on_worker_lost`."), _TWICE_OR_LOOP),
    Remedy.TASK_REJECT_ON_LOST: (
        N_("Quite `reject_on_worker_lost=False` de la tarea: anula el ajuste de la aplicación."),
        _TWICE_OR_LOOP,
    ),
    Remedy.SHORTER_VISIBILITY: (
        N_(
            "Reduzca `visibility_timeout` a algo más que la mayor espera más la ejecución, por ejemplo `{example}`. "
            "Detenga los trabajadores con SIGTERM, que devuelve sus mensajes enseguida."
        ),
        N_("Una tarea que espera o dura más que ese plazo puede ejecutarse dos veces."),
    ),
    Remedy.START_WORKER: (
        N_("Arranque un trabajador: solo los trabajadores devuelven a la cola los mensajes cuyo plazo ha vencido."),
        _TWICE,
    ),
    Remedy.AWAIT_SWEEP: (
        N_(
            "Espere a la próxima búsqueda, o arranque un trabajador cuando el plazo haya vencido. Detenga los "
            "trabajadores con SIGTERM, que devuelve sus mensajes enseguida."
        ),
        _TWICE,
    ),
    Remedy.VISIBILITY_ABOVE_ETA: (
        N_(
            "Suba `visibility_timeout` en `broker_transport_options` por encima del mayor `countdown` o `eta`, en "
            "todas las aplicaciones de ese Redis, o programe las tareas lejanas desde una base de datos."
        ),
        _LATER_RETURN,
    ),
    Remedy.VISIBILITY_ABOVE_RUN: (
        N_(
            "Suba `visibility_timeout` en `broker_transport_options` por encima de la ejecución más larga, en todas "
            "las aplicaciones de ese Redis, o divida la tarea."
        ),
        _LATER_RETURN,
    ),
    Remedy.VISIBILITY_ABOVE_WAIT: (
        N_(
            "Suba `visibility_timeout` en `broker_transport_options` por encima de la mayor espera en un trabajador "
            "más la ejecución, o reserve menos mensajes por trabajador."
        ),
        _LATER_RETURN,
    ),
    Remedy.CONSUMER_TIMEOUT: (
        N_("Suba `consumer_timeout` de RabbitMQ por encima de la mayor espera más la ejecución."),
        N_("Un trabajador bloqueado retiene sus mensajes todo ese tiempo."),
    ),
    Remedy.FIX_CRASH: (
        N_("Corrija la causa de la caída del proceso, como la falta de memoria o un fallo en una extensión en C."),
        N_("Ningún ajuste de entrega hace que esta tarea termine: hay que cambiar el código o darle más recursos."),
    ),
    Remedy.RETRY_ON_LOST: (
        N_(
            "Corrija la causa de la caída, y active `task_retry_on_worker_lost` para que `max_retries` limite los "
            "intentos."
        ),
        _GIVES_UP,
    ),
    Remedy.COUNT_DELIVERIES: (
        N_(
            "Corrija la causa de la caída, y haga que la tarea cuente sus intentos fuera del proceso y desista tras "
            "unos pocos: `max_retries` no cuenta las reentregas."
        ),
        _GIVES_UP,
    ),
    Remedy.DELIVERY_LIMIT: (
        N_(
            "Corrija la causa de la caída, y use una cola quorum con `delivery-limit` y un exchange de mensajes "
            "muertos."
        ),
        _GIVES_UP,
    ),
    Remedy.LONGER_RESULTS: (
        N_("Suba `result_expires` por encima de la duración de toda la cabecera del chord, con su espera en la cola."),
        _MORE_RESULTS,
    ),
    Remedy.LONGER_CHORDS: (
        N_(
            "Suba `result_chord_expires` por encima de la duración de toda la cabecera del chord, con su espera en la"
            " cola."
        ),
        _MORE_RESULTS,
    ),
    Remedy.KEEP_RESULTS: (N_("Ponga `ignore_result=False` en las tareas de la cabecera del chord."), _MORE_RESULTS),
    Remedy.CHECK_BACKEND: (
        N_(
            "Compruebe que todos los procesos usan el mismo backend de resultados, y que este no se reinicia, se "
            "vacía ni desaloja claves durante un chord."
        ),
        N_("El backend de resultados necesita la misma persistencia que el broker."),
    ),
    Remedy.CONSUME_QUEUE: (
        N_("Arranque un trabajador con esa cola en `-Q`, o corrija `task_routes`."),
        N_("Todos los mensajes acumulados se ejecutan entonces, también los que ya no sirven."),
    ),
    Remedy.REGISTER_TASK: (
        N_(
            "Importe el módulo de la tarea en los trabajadores (`imports` o `include`) con el mismo nombre que usa "
            "quien la publica, y despliegue los trabajadores primero."
        ),
        N_("Hay que reiniciar los trabajadores, y enviar otra vez los mensajes descartados."),
    ),
    Remedy.ACCEPT_CONTENT: (
        N_(
            "Publique con un serializador que los trabajadores acepten (`task_serializer`), o añada este a "
            "`accept_content`."
        ),
        N_(
            "JSON admite menos tipos de argumentos. Con pickle, quien pueda escribir en el broker puede ejecutar "
            "código en los trabajadores."
        ),
    ),
    Remedy.LONGER_EXPIRY: (
        N_("Suba o quite `expires`, o añada trabajadores para acortar la espera."),
        N_("Una tarea puede ejecutarse cuando ya nadie espera su resultado."),
    ),
    Remedy.LONGER_TIME_LIMIT: (
        N_(
            "Suba el límite de tiempo (`time_limit` o `soft_time_limit`) por encima de la ejecución más larga, o "
            "divida la tarea."
        ),
        N_("Una tarea bloqueada ocupa su proceso durante más tiempo."),
    ),
    Remedy.APPEND_ONLY: (
        N_("Arranque Redis con `appendonly yes` y su carpeta de datos en un volumen persistente."),
        N_(
            "Redis escribe en disco. Un corte de luz aún pierde cerca de un segundo de mensajes, salvo con "
            "`appendfsync always`, que es más lento."
        ),
    ),
    Remedy.KEEP_BROKER_DATA: (
        N_(
            "Guarde la carpeta de datos del broker en un volumen persistente, y espere a que cada mensaje llegue al "
            "disco: `appendfsync always` en Redis, `confirm_publish` en RabbitMQ."
        ),
        _SLOWER_WRITES,
    ),
    Remedy.PERSISTENT_MESSAGES: (
        N_("Use colas duraderas y `task_default_delivery_mode = 'persistent'`."),
        N_(
            "RabbitMQ escribe cada mensaje en disco, y una cola que ya existe hay que crearla de nuevo para hacerla "
            "duradera."
        ),
    ),
    Remedy.NO_EVICTION: (
        N_("Ponga `maxmemory-policy noeviction` en Redis, y no lo comparta con una caché."),
        N_("Con la memoria llena, publicar da un error."),
    ),
    Remedy.ATOMIC_DELIVERY: (
        N_(
            "Ningún ajuste de Celery lo evita. Detenga los trabajadores con SIGTERM; para sobrevivir a una caída, use"
            " RabbitMQ, o guarde cada petición y reenvíe las que no terminen."
        ),
        N_("Hay que operar otro broker o mantener una tabla de pendientes, y las tareas deben ser idempotentes."),
    ),
    Remedy.IDEMPOTENCY_KEY: (
        N_("Haga la tarea idempotente: guarde su efecto con una clave única, como el id de la petición."),
        N_("Cada efecto necesita una restricción de unicidad o una clave de idempotencia."),
    ),
    Remedy.FIX_OR_RETRY: (
        N_(
            "Corrija el error. Si es pasajero, reintente con `autoretry_for` y `retry_backoff`, y un `max_retries` "
            "suficiente."
        ),
        _TWICE,
    ),
    Remedy.FIX_ERROR: (
        N_("Corrija el error: la tarea ya reintenta. Si es pasajero, suba `max_retries` o la espera entre intentos."),
        N_("Un error permanente tarda más en verse."),
    ),
    Remedy.REVIEW_REVOKE: (
        N_("Si la cancelación no era intencionada, busque la llamada a `revoke` o la parada en frío del trabajador."),
        N_("Una tarea cancelada hay que enviarla otra vez, con otro id."),
    ),
    Remedy.CONTINUE_WORKFLOW: (
        N_(
            "Termine la tarea con un resultado o con una excepción: no lance `Ignore` ni `Retry` a mano, ni vacíe "
            "`request.chain`."
        ),
        N_("Los pasos siguientes deben tratar el caso en que no hay nada que hacer."),
    ),
    Remedy.PUBLISH_BEFORE_ANSWER: (
        N_(
            "Publique la tarea antes de responder y deje que un error de publicación haga fallar la petición, o "
            "guárdela en una tabla de pendientes."
        ),
        N_("Sin esa tabla, los clientes ven errores mientras el broker no responde."),
    ),
    Remedy.RAISE_ERRORS: (
        N_(
            "Busque en la tarea una excepción silenciada, un `return` anticipado o una transacción sin confirmar, y "
            "lance una excepción en su lugar."
        ),
        N_("Esas peticiones aparecerán como fallidas."),
    ),
    Remedy.GATHER_EVIDENCE: (
        N_("Consiga la evidencia que falta y repita la prueba antes de cambiar un ajuste."),
        N_("Hace falta otra ejecución."),
    ),
}
