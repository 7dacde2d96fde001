"""What an injected error reveals: a retry that repeats work, or work that stays undone. The remedies are in code."""

from comun.i18n.language import N_
from experimento.causes.effects import (
    ADD_EACH_AMOUNT,
    MARK_EACH_ITEM,
    ONE_TRANSACTION,
    OUTBOX,
    REPAIR_LEFTOVERS,
    UNIQUE_KEY,
)
from experimento.causes.model import NARROW_FALLBACK, Advice, Cause
from experimento.causes.trials import Trial
from experimento.causes.uncommitted import PUBLISH_ON_COMMIT

_RETRYING = "userguide/tasks.html#retrying"

KEEP_KEY = Advice(
    "keep_key",
    N_(
        "Envíe una cabecera `Idempotency-Key` que sobreviva al reintento: derívela del id del pedido, y no la genere "
        "dentro de la tarea (celery_proof/docs/es/remedies.md). Cada destinatario o elemento necesita la suya. Si el "
        "servicio no admite claves, acepte la repetición."
    ),
    N_(
        "El otro servicio debe respetar esa clave, y recordarla hasta el último reintento. Cada llamada distinta "
        "necesita la suya."
    ),
)
KEEP_ADDRESS = Advice(
    "keep_address",
    N_(
        "Un `PUT` solo es idempotente con la misma URL y el mismo contenido. Derive el nombre del objeto del id del "
        "pedido, y no lo genere dentro de la tarea (celery_proof/docs/es/remedies.md)."
    ),
    N_("Cada intento sobrescribe lo que subió el anterior."),
)
NARROW_RETRY = Advice(
    "narrow_retry",
    N_(
        "Tras un timeout o una conexión rota, el efecto puede haber ocurrido. Limite `autoretry_for`, el `except` o "
        "los reintentos del cliente a los errores en que no ocurrió, como `ConnectionRefusedError` en un correo. "
        "`ConnectionError` y `SMTPException` incluyen los cortes. O acepte la repetición con `[[accept]]` "
        "(celery_proof/docs/es/remedies.md)."
    ),
    N_("Los demás errores ya no se reintentan, así que alguien debe revisar esos fallos."),
)
SEPARATE_MAIL = Advice(
    "separate_mail",
    N_(
        "Tras un timeout o una conexión rota, el correo puede haber salido: reintentar lo repite, y rendirse deja el "
        "resto sin hacer. Envíelo desde una tarea propia, que solo reintente `ConnectionRefusedError`, y publíquela "
        "al final (celery_proof/docs/es/remedies.md)."
    ),
    N_("Una tarea más. Alguien debe revisar sus demás fallos."),
)
OUTLAST_WAIT = Advice(
    "outlast_wait",
    N_(
        "Una clave caduca antes de la siguiente ejecución. Si marca el trabajo como hecho, dele una caducidad mayor "
        "que todos los reintentos, el plazo de visibilidad y el intervalo de una tarea periódica, o guarde la marca "
        "en una fila (celery_proof/docs/es/remedies.md)."
    ),
    N_("Las marcas ocupan memoria durante más tiempo."),
)
END_BEFORE_LIMIT = Advice(
    "end_before_limit",
    N_(
        "Dele a la llamada un `timeout` menor que el límite de tiempo de la tarea. O ponga un `soft_time_limit` menor "
        "que `time_limit`, y registre el fallo al recibir `SoftTimeLimitExceeded`: el límite duro no ejecuta ningún "
        "`except Exception` (celery_proof/docs/es/remedies.md)."
    ),
    N_("Una llamada lenta falla antes. Solo el pool prefork tiene límite blando."),
)
TASK_PER_EFFECT = Advice(
    "task_per_effect",
    N_(
        "Un reintento repite todo lo anterior a la línea que falló. Use una tarea para cada efecto, o anote cada "
        "efecto hecho y omítalo la segunda vez (celery_proof/docs/es/remedies.md)."
    ),
    N_("Más tareas y mensajes, o una marca por efecto. Si lo que falla es la marca, el efecto aún se repite."),
)
SKIP_SECOND_MESSAGE = Advice(
    "skip_second_message",
    N_(
        "La tarea se publicó dos veces, como hace el propio Celery si se pierde la respuesta del broker. Reclame el "
        "trabajo de forma atómica antes de hacerlo, o acepte la repetición con `[[accept]]` "
        "(celery_proof/docs/es/remedies.md)."
    ),
    N_("Una marca por trabajo. Si la tarea falla tras reclamarlo, debe liberarlo."),
)
SURFACE_ERROR = Advice(
    "surface_error",
    N_(
        "Deje salir el error, reinténtelo, o guarde el fallo en una fila. En una llamada HTTP, compruebe el estado "
        "con `raise_for_status()`. Si el efecto es opcional, acéptelo con `[[accept]]` "
        "(celery_proof/docs/es/remedies.md)."
    ),
    N_("El error interrumpe lo que sigue, y un reintento repite lo anterior."),
    runs_task_again=True,
)
RECORD_FAILURE = Advice(
    "record_failure",
    N_(
        "Guarde el fallo en la fila, como un estado `failed`, o deshaga allí lo ya escrito para que otra ejecución "
        "retome el trabajo. Dejar salir el error no basta, porque esa escritura se queda. En una llamada HTTP, "
        "use `raise_for_status()`. Si el efecto es opcional, acéptelo con `[[accept]]` "
        "(celery_proof/docs/es/remedies.md)."
    ),
    N_("Alguien debe revisar los fallos guardados. Si se retoma el trabajo, un timeout puede repetir el efecto."),
    runs_task_again=True,
)
RETRY_WRITE = Advice(
    "retry_write",
    N_(
        "Dejar salir el error no basta, porque lo anterior ya ocurrió. Cierre la conexión y reintente solo esa "
        "escritura, o llévela a una tarea propia con `autoretry_for`. Si es opcional, acéptelo con `accept` "
        "(celery_proof/docs/es/remedies.md)."
    ),
    N_("Si se pierde la respuesta, la escritura se repite, así que debe ser idempotente."),
)
MOVE_OUT_OF_RECEIVER = Advice(
    "move_out_of_receiver",
    N_(
        "Celery solo anota en su registro el error de un receptor de señales, y sigue adelante. Lleve ese efecto a una "
        "tarea, que puede reintentarlo. Si es opcional, póngalo en `ignore_effects`, o acéptelo con `accept`."
    ),
    SURFACE_ERROR.price,
)
RELEASE_ON_FAILURE = Advice(
    "release_on_failure",
    N_(
        "Restaure el estado, o libere el bloqueo, en `finally`, `except` u `on_failure`. Como eso también puede "
        "fallar, deje que otra ejecución retome el trabajo, y dé una caducidad a los bloqueos "
        "(celery_proof/docs/es/remedies.md)."
    ),
    N_("La siguiente ejecución repite lo ya hecho, así que debe ser idempotente."),
    runs_task_again=True,
)
NAME_OWNER = Advice(
    "name_owner",
    N_(
        "Si se pierde la respuesta, la tarea ha reclamado el trabajo sin saberlo, y ningún `finally` lo libera. Guarde "
        "el id de la tarea en el bloqueo o en la fila, y siga adelante si ya tiene ese id "
        "(celery_proof/docs/es/remedies.md)."
    ),
    N_("Dos copias del mismo mensaje tienen el mismo id, así que ese bloqueo ya no las separa."),
)
FIX_HANDLER = Advice(
    "fix_handler",
    N_(
        "El código que trata el error lanza otro, y no termina. Corrija esa línea. Tras un error de la base de "
        "datos, llame antes a `session.rollback()` en SQLAlchemy; en Django, salga de `atomic()` y cierre la conexión "
        "(celery_proof/docs/es/remedies.md)."
    ),
    N_("Si la base de datos sigue caída, solo un reintento o una tarea periódica puede corregir el estado."),
)
PUBLISH_RETRY = Advice(
    "publish_retry",
    N_(
        "Corrija lo que impide publicar el reintento. Si es el bloqueo de publicación de la propia tarea, como el de "
        "celery-once, omítalo cuando las opciones tengan `retries`. Si son los argumentos, deben poder serializarse "
        "(celery_proof/docs/es/remedies.md)."
    ),
    N_("El reintento repite lo ya hecho, así que debe ser idempotente."),
    runs_task_again=True,
)
OUTLAST_RETRIES = Advice(
    "outlast_retries",
    N_(
        "Un reintento conserva la caducidad de la tarea. Haga que `expires` supere la suma de todas las esperas entre "
        "reintentos, o quítelo (celery_proof/docs/es/remedies.md)."
    ),
    N_("La tarea puede ejecutarse más tarde de lo que hoy se permite."),
    runs_task_again=True,
)
CONTINUE_BATCH = Advice(
    "continue_batch",
    N_(
        "Un elemento que falla no debe detener a los demás. Capture su error dentro del bucle, guarde el fallo en su "
        "fila y siga con el siguiente (celery_proof/docs/es/remedies.md)."
    ),
    N_("Alguien debe revisar los elementos que fallaron."),
)
REDO_IN_SWEEPER = Advice(
    "redo_in_sweeper",
    N_(
        "Una tarea de barrido marca el trabajo como hecho, sin su correo o su llamada. Haga que lo ejecute de nuevo, "
        "o que lo marque como `failed` (celery_proof/docs/es/remedies.md)."
    ),
    N_("La siguiente ejecución repite lo ya hecho, así que debe ser idempotente."),
    runs_task_again=True,
)
MARK_LAST = Advice(
    "mark_last",
    N_(
        "Otra ejecución encuentra lo que escribió la primera, y da el trabajo por hecho. Compruebe cada efecto por "
        "separado, y marque el trabajo como hecho solo al final, para que un reintento haga lo que falta "
        "(celery_proof/docs/es/remedies.md)."
    ),
    N_("La siguiente ejecución repite lo ya hecho, así que debe ser idempotente."),
    runs_task_again=True,
)
RETRY_SAFELY = Advice(
    "retry_safely",
    N_(
        "Añada este error a `autoretry_for`, y haga que el reintento no repita lo ya hecho: una tarea por efecto, o "
        "una clave de idempotencia. O deshaga lo hecho en `on_failure` (celery_proof/docs/es/remedies.md)."
    ),
    N_("Sin idempotencia, el reintento cambia el trabajo a medias por un efecto doble."),
    runs_task_again=True,
)
RETRY_WITH_KEY = Advice(
    "retry_with_key",
    N_(
        "Añada ese error a `autoretry_for`, con `retry_backoff=True`, o guarde el fallo en una fila. Un reintento "
        "puede repetir una llamada HTTP, y eso es grave: envíe a la vez una cabecera `Idempotency-Key` derivada del id "
        "del pedido. Repetir un correo cuya respuesta se perdió tiene gravedad baja (celery_proof/docs/es/remedies.md)."
    ),
    N_("El otro servicio debe respetar esa clave. Alguna vez, un correo llega dos veces."),
    runs_task_again=True,
)
RETRY_IN_HANDLER = Advice(
    "retry_in_handler",
    N_(
        "El código captura el error y anota un fallo, aunque una parte del trabajo ya ocurrió. Reintente en ese "
        "`except` sin repetir lo hecho, con una clave de idempotencia, o deshágalo allí "
        "(celery_proof/docs/es/remedies.md)."
    ),
    RETRY_SAFELY.price,
    runs_task_again=True,
)
DEFER_TO_OUTBOX = Advice(
    "defer_to_outbox",
    N_(
        "Nada reintenta una vista. Guarde el trabajo pendiente en un outbox, en la misma transacción que sus datos, "
        "y deje que otro proceso lo termine (celery_proof/docs/es/remedies.md)."
    ),
    N_("Una tabla y un proceso más. La tarea llega algo más tarde y a veces dos veces, así que debe ser idempotente."),
)

RETRY_REPEATS = Cause(
    "retry_repeats",
    N_("un reintento repite un efecto"),
    _RETRYING,
    [
        KEEP_KEY,
        KEEP_ADDRESS,
        NARROW_RETRY,
        SEPARATE_MAIL,
        TASK_PER_EFFECT,
        MARK_EACH_ITEM,
        SKIP_SECOND_MESSAGE,
        ONE_TRANSACTION,
        UNIQUE_KEY,
        OUTLAST_WAIT,
        NARROW_FALLBACK,
    ],
    Trial.TASK_ERROR,
    evidence={"error_injected": N_("Se hizo fallar `{where}` ({kind} `{target}`).")},
)
ERROR_SWALLOWED = Cause(
    "error_swallowed",
    N_("un error se silencia"),
    _RETRYING,
    [SURFACE_ERROR, RECORD_FAILURE, RETRY_WRITE, MOVE_OUT_OF_RECEIVER, FIX_HANDLER],
    Trial.TASK_ERROR,
)
RETRY_SKIPS = Cause(
    "retry_skips",
    N_("el reintento omite el trabajo pendiente"),
    _RETRYING,
    [MARK_LAST, RELEASE_ON_FAILURE, NAME_OWNER, ONE_TRANSACTION, OUTBOX, ADD_EACH_AMOUNT],
    Trial.TASK_ERROR,
)
STUCK_AFTER_ERROR = Cause(
    "stuck_after_error",
    N_("un error deja el trabajo atascado"),
    "userguide/tasks.html#handlers",
    [
        RELEASE_ON_FAILURE,
        FIX_HANDLER,
        NAME_OWNER,
        MARK_LAST,
        REDO_IN_SWEEPER,
        END_BEFORE_LIMIT,
        ONE_TRANSACTION,
        OUTBOX,
        REPAIR_LEFTOVERS,
    ],
    Trial.TASK_ERROR,
)
ERROR_HALF_DONE = Cause(
    "error_half_done",
    N_("un solo error deja el trabajo a medias"),
    _RETRYING,
    [
        RETRY_SAFELY,
        RETRY_IN_HANDLER,
        RELEASE_ON_FAILURE,
        SEPARATE_MAIL,
        FIX_HANDLER,
        PUBLISH_RETRY,
        OUTLAST_RETRIES,
        CONTINUE_BATCH,
        DEFER_TO_OUTBOX,
        ONE_TRANSACTION,
        PUBLISH_ON_COMMIT,
        END_BEFORE_LIMIT,
    ],
    Trial.TASK_ERROR,
)
ERROR_UNRETRIED = Cause(
    "error_unretried",
    N_("un solo error pierde trabajo aceptado"),
    _RETRYING,
    [RETRY_WITH_KEY, FIX_HANDLER, END_BEFORE_LIMIT],
    Trial.TASK_ERROR,
)
