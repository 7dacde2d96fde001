"""What an overlap reveals: two runs at once, or a task and its view, do something that they do not do in sequence."""

from comun.i18n.language import N_
from experimento.causes.effects import SEND_IDEMPOTENCY_KEY, UNIQUE_KEY
from experimento.causes.model import Advice, Cause
from experimento.causes.trials import Trial

LOCK_BEFORE_CHECK = Advice(
    "lock_before_check",
    N_(
        "En la tarea que hace el trabajo, bloquee la fila con `SELECT … FOR UPDATE`, o tome un bloqueo que dure hasta "
        "después del commit, y compruebe luego si está hecho: lo leído antes del bloqueo ya no vale. O reclámelo con "
        "un `UPDATE` condicional, y siga solo si cambió una fila; si el trabajo falla, deshaga ese cambio "
        "(celery_proof/docs/es/diagnose.md)."
    ),
    N_("Un bloqueo debe durar todo el trabajo. Si la tarea muere tras reclamarlo, el trabajo se pierde."),
)
LOCK_ATOMICALLY = Advice(
    "lock_atomically",
    N_(
        "Compruebe y tome el bloqueo en un solo paso, y siga solo si ese paso lo consigue: `cache.add`, `SET … NX`, "
        "un `UPDATE` condicional o una fila con clave única. Para un archivo, use `open(ruta, 'x')` "
        "(celery_proof/docs/es/remedies.md)."
    ),
    N_("Una ejecución que muere deja su bloqueo, así que este debe caducar."),
)
RELEASE_OWN_LOCK = Advice(
    "release_own_lock",
    N_("Libere el bloqueo solo en la ejecución que lo tomó: tómelo antes del `try` cuyo `finally` lo borra."),
    N_("Si el bloqueo caduca durante el trabajo, ese `finally` aún borra el de otra ejecución."),
)
JUDGE_NEW_EFFECT = Advice(
    "judge_new_effect",
    N_(
        "Lea esa línea. Si solo anota que una ejecución fue rechazada, ponga su efecto en `ignore_effects`, o acepte "
        "el hallazgo con `accept`. Si hace parte del trabajo, es una carrera."
    ),
    N_("`ignore_effects` también oculta los demás efectos con ese destino."),
)
CHECK_UNSEEN_DATA = Advice(
    "check_unseen_data",
    N_(
        "El agente no ve qué hicieron ahí las dos ejecuciones. Solo lee el SQL que pasa por Django, SQLAlchemy o "
        "`sqlite3` (celery_proof/docs/es/crash-proof-rules.md). Revise los datos que dejó la prueba y, si están bien, "
        "use `accept`."
    ),
    N_("La prueba no verá una carrera nueva en esas líneas."),
)
UPDATE_IN_PLACE = Advice(
    "update_in_place",
    N_(
        "Las dos ejecuciones leen el mismo valor, y una sobrescribe a la otra. Calcule el valor en el servidor, como "
        "en `SET n = n + 1` o `INCR`, o bloquee la fila antes de leerla."
    ),
    N_("La segunda ejecución espera a que termine la transacción de la primera."),
)
RACE = Cause(
    "race",
    N_("dos ejecuciones a la vez compiten"),
    "tutorials/task-cookbook.html#ensuring-a-task-is-only-executed-one-at-a-time",
    [
        LOCK_BEFORE_CHECK,
        LOCK_ATOMICALLY,
        RELEASE_OWN_LOCK,
        UNIQUE_KEY,
        UPDATE_IN_PLACE,
        SEND_IDEMPOTENCY_KEY,
        JUDGE_NEW_EFFECT,
        CHECK_UNSEEN_DATA,
    ],
    Trial.OVERLAP,
)
WRITE_BEFORE_PUBLISHING = Advice(
    "write_before_publishing",
    N_(
        "Haga esa escritura, y su commit, antes de publicar la tarea. Para guardar su id, genérelo antes y páselo en "
        "`apply_async(task_id=…)`. O escriba solo las columnas que la tarea no toca, como con "
        "`save(update_fields=[…])` (celery_proof/docs/es/remedies.md)."
    ),
    N_("Si la publicación falla después, los datos nombran una tarea que no existe."),
)
LATE_WRITE = Cause(
    "late_write",
    N_("la vista escribe después de publicar, y se pierde el resultado de la tarea"),
    "userguide/tasks.html#state",
    [WRITE_BEFORE_PUBLISHING],
    Trial.WEB_OVERLAP,
)
