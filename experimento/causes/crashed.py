"""The doubts that only a proof raises: an unobserved second run, other content, or a task that only reads."""

from comun.i18n.language import N_
from experimento.causes.model import Advice, Cause
from experimento.causes.trials import Trial

ADD_WITNESS = Advice(
    "add_witness",
    N_(
        "Añada al archivo un testigo que devuelva el id de la petición una vez por cada efecto, y repita la prueba: "
        '`[[witness]]` con `sql = "SELECT request_id FROM effects WHERE request_id IN :ids"` y '
        '`database = "postgresql://…"`, o con `file` o `command`.'
    ),
    N_("Cada efecto debe guardar el id de la petición o el de su tarea."),
)
CHECK_CONTENT = Advice(
    "check_content",
    N_(
        "Mire qué envió o guardó esa línea. Si lo calcula con datos que la primera ejecución ya cambió, "
        "guarde el resultado en esa misma transacción y úselo en la segunda. Si la diferencia no importa, ponga el "
        "efecto en `[app] ignore_effects`."
    ),
    N_("Un efecto ignorado tampoco cuenta cuando falta o se repite."),
)
PREPARE_WORK = Advice(
    "prepare_work",
    N_(
        "Cree el trabajo de cada petición con `[put] prepare`. Una subida o una confirmación sirve una sola vez, y una "
        "tarea periódica necesita datos con la antigüedad justa (docs/es/your-own-system.md). Si la tarea solo debe "
        "leer, como un informe, acepte este hallazgo con `accept`."
    ),
    N_("`prepare` deja datos nuevos en cada ensayo."),
)
CHECK_PREPARED_WORK = Advice(
    "check_prepared_work",
    N_(
        "Compruebe que la tarea encuentra lo que crea `[put] prepare`. Una tarea periódica necesita datos con la "
        "antigüedad justa (docs/es/your-own-system.md). Si la tarea solo debe leer, como un informe, acepte este "
        "hallazgo con `accept`."
    ),
    PREPARE_WORK.price,
)

UNCOUNTED_REPEAT = Cause(
    "uncounted_repeat",
    N_("ningún testigo cuenta los efectos"),
    "faq.html#faq-acks-late-vs-retry",
    [ADD_WITNESS],
    Trial.WORKER_KILL,
    evidence={
        "uncounted": N_(
            "El cuerpo de una tarea se ejecutó dos veces, y no se sabe si repitió su efecto. Un backend de resultados, "
            "una `url` o una clave de Redis no cuentan efectos."
        ),
    },
)
OTHER_CONTENT = Cause(
    "other_content",
    N_("un efecto tiene otro contenido tras una caída"),
    "faq.html#faq-acks-late-vs-retry",
    [CHECK_CONTENT],
    Trial.WORKER_KILL,
    error_title=N_("un efecto tiene otro contenido tras un error"),
)
ONLY_READS = Cause(
    "only_reads",
    N_("la tarea solo lee, y quizá no encontró trabajo"),
    "userguide/tasks.html#state",
    [PREPARE_WORK, CHECK_PREPARED_WORK],
    evidence={
        "only_reads": N_(
            "`{task}` leyó datos, y ninguna tarea de la petición cambió nada, salvo quizá un rastro como un latido, "
            "una caché o una fila de auditoría. Sin trabajo, todo fallo parece inocuo. "
            "Un backend de resultados muestra que la tarea se ejecutó, no que hizo su trabajo."
        ),
        "run_record": N_(
            '`{effect}` parece un rastro, así que se apartó. Si es trabajo, ponga en `[app]`: treat_as."{effect}" = '
            '"work"'
        ),
    },
)
