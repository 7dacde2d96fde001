"""What a crash between two effects reveals: work that stays half done, or is done twice. The remedies are in code."""

from comun.i18n.language import N_
from experimento.causes.model import Advice, Cause
from experimento.causes.trials import Trial
from experimento.causes.uncommitted import PUBLISH_ON_COMMIT

OUTBOX = Advice(
    "outbox",
    N_(
        "Use un outbox: guarde la tarea en una tabla, en la misma transacción que sus datos, y deje que otro proceso "
        "la publique y la marque después. `on_commit` no basta, porque la caída puede llegar justo tras el commit. "
        "Pase a esa tarea cualquier correo o llamada (celery_proof/docs/es/remedies.md)."
    ),
    N_("Una tabla y un proceso más. La tarea llega algo más tarde y a veces dos veces, así que debe ser idempotente."),
)
ONE_TRANSACTION = Advice(
    "one_transaction",
    N_(
        "Haga esas escrituras en una sola transacción. Lo que no cabe en ella, como un archivo o una llamada, hágalo "
        "en una tarea que compruebe cada efecto por separado, y marque el trabajo como hecho solo al final "
        "(celery_proof/docs/es/remedies.md)."
    ),
    N_("La transacción mantiene sus bloqueos más tiempo, y lo que queda fuera de ella puede repetirse."),
)
RESUME_CLAIM = Advice(
    "resume_claim",
    N_(
        "El trabajo se queda en un estado intermedio, como `processing`. Reintente la tarea, y deje que su segunda "
        "ejecución continúe desde ese estado. O añada una tarea periódica que publique otra vez los trabajos antiguos, "
        "o los marque como fallidos (celery_proof/docs/es/remedies.md)."
    ),
    N_("La siguiente ejecución repite lo ya hecho, así que debe ser idempotente."),
    runs_task_again=True,
)
CHOOSE_MAIL = Advice(
    "choose_mail",
    N_(
        "Ningún código envía un correo exactamente una vez por SMTP. Si lo marca como enviado antes de enviarlo, una "
        "caída o un error lo pierde; si lo marca después, lo repite. Elija, y acepte ese resultado con `[[accept]]`; o "
        "use la API de un proveedor que admita una clave de idempotencia (celery_proof/docs/es/remedies.md)."
    ),
    N_("El correo se pierde o se repite alguna vez, aunque solo si el fallo llega entre el envío y la marca."),
)
MARK_EACH_ITEM = Advice(
    "mark_each_item",
    N_(
        "Marque cada elemento como hecho justo después de enviarlo, con su propio commit, y omita los ya marcados. "
        "Una tarea por elemento también necesita esa marca, porque se publica de nuevo. A una llamada HTTP le basta "
        "una cabecera `Idempotency-Key` fija por elemento (celery_proof/docs/es/remedies.md)."
    ),
    N_("Una escritura por elemento. Sin una clave de idempotencia, aún puede repetirse el que estaba en curso."),
)
ADD_EACH_AMOUNT = Advice(
    "add_each_amount",
    N_(
        "La suma que la tarea lleva en memoria se pierde con ella. Sume cada elemento al total en la misma transacción "
        "que lo marca como hecho, con `SET total = total + importe`. O calcule el total a partir de las filas."
    ),
    N_("Una escritura más por elemento."),
)
SEND_IDEMPOTENCY_KEY = Advice(
    "send_idempotency_key",
    N_(
        "Envíe con la llamada una cabecera `Idempotency-Key` que sea igual en cada ejecución, como el id del pedido, "
        "y marque el trabajo como hecho solo después. En un cobro periódico, añada el periodo. A un `PUT` le basta una "
        "URL que no cambie (celery_proof/docs/es/remedies.md)."
    ),
    N_("El otro servicio debe respetar esa clave, y suele recordarla solo un tiempo limitado."),
)
UNIQUE_KEY = Advice(
    "unique_key",
    N_(
        "Dé a la fila una clave única, como el id del pedido, y use `get_or_create` o `ON CONFLICT DO NOTHING` "
        "(`INSERT IGNORE` en MySQL). Sume a un contador solo junto con esa inserción, y cambie un estado solo desde el "
        "anterior (celery_proof/docs/es/remedies.md)."
    ),
    N_("Un índice único más, y una migración que antes debe quitar los duplicados."),
)
FIXED_NAME = Advice(
    "fixed_name",
    N_(
        "Escriba bajo un nombre fijo, como el id del pedido, para que una segunda ejecución sustituya lo escrito. O "
        "marque el trabajo como hecho, y omítalo la segunda vez (celery_proof/docs/es/remedies.md)."
    ),
    N_("Con una marca, una caída entre la escritura y la marca aún la repite."),
)
OUTLAST_LOCK = Advice(
    "outlast_lock",
    N_(
        "La ejecución muerta dejó una clave en Redis. Si es un bloqueo, dele una caducidad y llame a "
        "`self.retry()` mientras exista, en vez de terminar; los reintentos deben durar más que esa caducidad. Si "
        "marca el trabajo como hecho, escríbala al final (celery_proof/docs/es/remedies.md)."
    ),
    N_("La tarea espera a que caduque el bloqueo, y puede repetir lo que ya hizo."),
    runs_task_again=True,
)
SHORTEN_LOCK = Advice(
    "shorten_lock",
    N_(
        "Haga que el bloqueo caduque poco después de la ejecución más larga de la tarea, y libérelo en un `finally`. "
        "O use uno que muera con su proceso, como un advisory lock de PostgreSQL."
    ),
    N_("Una ejecución que dure más que su bloqueo puede coincidir con la siguiente."),
)
REPAIR_LEFTOVERS = Advice(
    "repair_leftovers",
    N_(
        "Haga que el código tolere lo que quedó a medias, o que esos efectos ocurran todos o ninguno. Repare los datos "
        "de la petición interrumpida antes de repetir la prueba."
    ),
    N_("Todo código que lee esos datos debe prever que estén a medias."),
)
RESET_SESSION = Advice(
    "reset_session",
    N_(
        "Haga rollback de la sesión tras un error, o ciérrela al terminar cada tarea o petición. En SQLAlchemy, use "
        "`session.rollback()` o `with Session() as session:`. Si no es una sesión, renueve la conexión o la variable "
        "que el proceso conserva."
    ),
    N_("Los objetos de una sesión cerrada deben leerse otra vez."),
)

HALF_DONE = Cause(
    "half_done",
    N_("la segunda ejecución no termina el trabajo"),
    "faq.html#faq-acks-late-vs-retry",
    [
        ONE_TRANSACTION,
        OUTBOX,
        CHOOSE_MAIL,
        SEND_IDEMPOTENCY_KEY,
        UNIQUE_KEY,
        FIXED_NAME,
        OUTLAST_LOCK,
        RESUME_CLAIM,
        ADD_EACH_AMOUNT,
    ],
    Trial.WORKER_KILL,
    evidence={
        "effect_missing": N_("Falta el efecto de `{where}` ({kind} `{target}`): {n} de {expected}."),
        "effect_repeated": N_("El efecto de `{where}` ({kind} `{target}`) ocurrió {n} veces en vez de {expected}."),
        "effect_left": N_("Esa repetición dejó otros datos en `{changed}`."),
        "effect_unseen": N_("No se sabe qué hizo `{where}` ({kind} `{target}`) en un cuerpo repetido o interrumpido."),
        "effect_unexpected": N_("El efecto de `{where}` ({kind} `{target}`) no ocurre en una petición normal."),
        "effect_altered": N_("El efecto de `{where}` ({kind} `{target}`) tiene otro contenido que el normal."),
    },
)
SPLIT_REQUEST = Cause(
    "split_request",
    N_("una caída del servidor web deja la petición a medias"),
    "userguide/tasks.html#database-transactions",
    [OUTBOX, ONE_TRANSACTION, PUBLISH_ON_COMMIT],
    Trial.WEB_KILL,
)
STALE_LOCK = Cause(
    "stale_lock",
    N_("un bloqueo abandonado detiene el trabajo"),
    "tutorials/task-cookbook.html",
    [SHORTEN_LOCK],
    Trial.WORKER_KILL,
    evidence={
        "lock_expires": N_("El bloqueo `{key}` (`{where}`) rechaza cada tic hasta que caduca, tras {seconds}."),
        "lock_stays": N_("El bloqueo `{key}` (`{where}`) no caduca, y rechaza cada tic hasta que alguien lo borre."),
        "lock_left": N_("La tarea muere con el bloqueo `{key}` (`{where}`), que no caduca, y nada lo libera."),
    },
)
BREAKS_LATER_REQUESTS = Cause(
    "breaks_later_requests",
    N_("una caída rompe las peticiones siguientes"),
    "",
    [REPAIR_LEFTOVERS, RESET_SESSION],
    Trial.WORKER_KILL,
    evidence={
        "later_failed": N_("Después, dos peticiones más salieron mal por sí solas: {why}."),
        "cured_by_restart": N_("Un reinicio lo arregló, así que la causa es el estado del proceso."),
    },
    error_title=N_("un error rompe las peticiones siguientes"),
)
