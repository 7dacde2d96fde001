"""The sentences about the suggested patch, and about what a diagnosis did not examine."""

from celery_proof.diagnosis.model import EARLY_WRITES, ENDED_UNCOMMITTED
from comun.i18n.language import N_

WEAK_BASELINES = {  # these are notes; a stored diagnosis may have them under "Not examined"
    "failing_call": N_(
        "`{effect}` ({where}) falla en todas las peticiones, así que no se pudo probar. Su servidor de pruebas "
        "está parado o responde con un error: mire su log. Si eso es normal, póngalo en `[app] ignore_effects`."
    ),
    "fixed_key": N_(
        "`{effect}` ({where}) lleva la misma clave de idempotencia en llamadas distintas, así que el servicio solo "
        "atendería la primera. Derive la clave del id del trabajo y del de cada elemento o, si viene de la petición, "
        "varíela en el archivo."
    ),
    "no_work": N_(
        "No hubo efectos en {tasks}, así que no se provocó ningún fallo. `[put] prepare` debe crear en cada petición "
        "algo que la tarea procese, como una fila con la antigüedad necesaria. Compruebe también que no queda tomado "
        "ningún bloqueo. Los resultados del propio Celery no cuentan como efectos "
        "(celery_proof/docs/es/crash-proof-rules.md)."
    ),
    "idle_tasks": N_(
        "Ninguna tarea tuvo efectos ({tasks}), así que no se probó su trabajo. Si la petición sirve una sola vez, cree "
        "sus datos con `[put] prepare`. Declare el backend de resultados como `[[witness]]` solo si el resultado es "
        "todo su trabajo: muestra que una tarea se ejecutó, no que tuvo algo que hacer."
    ),
}
SENTENCES = {
    "in_module": N_(
        "Pegue esto al final del módulo `{module}`, y reinicie los trabajadores y todo proceso que publica:"
    ),
    "in_app_module": N_(
        "Pegue esto en el módulo `{module}`, tras los demás ajustes de Celery, y reinicie los trabajadores y todo "
        "proceso que publica:"
    ),
    "in_app": N_(
        "Pegue esto donde crea el objeto `Celery` (aquí, `app`), tras sus demás ajustes, y reinicie los trabajadores y "
        "todo proceso que publica:"
    ),
    "in_function": N_(
        "Pegue esto, con su sangría, en la función `{function}` del módulo `{module}`, tras la línea {line}, y "
        "reinicie los trabajadores y todo proceso que publica:"
    ),
    "in_factory": N_(
        "Pegue esto en la función que crea el objeto `Celery` ({functions}), tras sus demás ajustes y con el nombre de "
        "ese objeto en lugar de `app`, y reinicie los trabajadores y todo proceso que publica:"
    ),
    "in_own_module": N_(
        "`{installed}` es de un paquete instalado, y una actualización borraría cualquier cambio. Pegue esto al final "
        "de un archivo propio, `{module}.py`, y créelo si no existe:"
    ),
    "in_environment": N_(
        "Ejecute esto en la carpeta de ese archivo, o ponga los mismos valores en el entorno de cada servicio, y "
        "reinicie con ellos los trabajadores y todo proceso que publica:"
    ),
    "in_publishers": N_(
        "Arranque los trabajadores y beat con `celery -A {module}:app`, con ese archivo en `PYTHONPATH`. Los demás "
        "procesos que publican deben ejecutar esto al arrancar, por ejemplo en un módulo WSGI propio:"
    ),
    "own_settings": N_(
        "Los ajustes de {publishers} no están donde los de los trabajadores, y tienen su propio bloque."
    ),
    "in_unknown_spelling": N_(
        "No consta cómo escribe sus ajustes la aplicación. Esto solo vale si usa los nombres en minúsculas, sin "
        "`namespace`; con el celery_accounting actual se obtiene el texto exacto:"
    ),
    "in_task": N_("Ponga esto en el decorador o en la anotación de la tarea `{task}`:"),
    "in_redis": N_(
        "Ejecute esto con `redis-cli`. Si Redis no tiene archivo de configuración, `CONFIG REWRITE` falla: ponga "
        "entonces los mismos valores en su comando de arranque:"
    ),
    "in_rabbitmq": N_("Ponga esto en `rabbitmq.conf`, y reinicie RabbitMQ:"),
    "in_experiment": N_("Ponga esto en la tabla `[app]` del archivo del experimento:"),
    "in_shell": N_("Mantenga en marcha este trabajador, que no ejecuta ninguna tarea:"),
    "longest_hold": N_(
        "El plazo de reentrega debe cubrir a `{task}`, cuyo mensaje puede pasar {total} sin confirmar: {delay} de "
        "reintento o ETA, {wait} de espera en el trabajador y {run} de ejecución."
    ),
    "choice": N_(
        "Ningún plazo cubre eso con margen sin pasar de {acceptable}, así que hay que elegir. Con {timeout} la tarea "
        "no se repite, y los mensajes de un trabajador muerto esperan ese tiempo. Para que esperen menos, acorte los "
        "reintentos, las ETA, los límites de tiempo o `worker_prefetch_multiplier`; o ponga `visibility_timeout` en "
        "{option} y acepte que la tarea pueda repetirse."
    ),
    "chosen_timeout": N_(
        "Alguien eligió un plazo de visibilidad de {timeout}, quizá por una ETA que los diarios no muestran, así que "
        "aquí no se reduce. Si ninguna tarea lo necesita, ponga `visibility_timeout` en {option}."
    ),
    "unknown_delay": N_(
        "`{task}` calcula la demora de sus reintentos al ejecutarse, así que aquí no se reduce el plazo de "
        "visibilidad. Ponga `visibility_timeout` en {option}, o en 1,5 veces su mayor demora si es más."
    ),
    "computed_delays": N_("La mayor demora de los reintentos de {tasks}, que se calcula al ejecutarse."),
    "postponed_tasks": N_(
        "Las tareas programadas para después de `[require] deadline`: {tasks}. "
        "Tampoco qué pasa si se programan dos veces."
    ),
    "ignored_tasks": N_("Las caídas de las tareas de `[app] ignore`: {tasks}."),
    "ignored_effects": N_("Los efectos de `[app] ignore_effects`: {effects}."),
    "task_code": N_("Lo que hacen las tareas: sus errores, y si son idempotentes."),
    "other_paths": N_(
        "Los caminos del código que esta petición no recorre, las peticiones simultáneas, el contenido de los "
        "archivos, y los valores que cambian en cada petición."
    ),
    "no_errors": N_("Los errores y sus reintentos. Añada `--errors`."),
    "no_overlaps": N_("Dos ejecuciones de una tarea a la vez. Añada `--overlaps`."),
    "low_overlaps": N_("Los solapes: para probarlos, quite `--severity high`."),
    "shared_deploys": N_("Un despliegue durante cada tarea breve: con `--severity high`, comparten uno."),
    "shared_holds": N_("El tic siguiente en cada pausa de una tarea hija: con `--severity high`, comparten un ensayo."),
    "other_races": N_("Las carreras entre peticiones o tareas distintas, y las que dependen de la hora."),
    "no_injection": N_(
        "No se han examinado los errores, porque {node} no puede hacer fallar sus efectos. Necesita "
        "`CELERY_ACCOUNTING_PAUSES=1` o un `start` en su `[[process]]`, sin `CELERY_ACCOUNTING_EFFECTS=0`."
    ),
    "no_crashes": N_("Las caídas de los procesos. Añada `--prove`."),
    "unmarked_web": N_(
        "Los errores del servidor web: `{name}` no reconoció la petición de la prueba. Hacen falta un framework "
        "que celery_accounting conozca, un `[put]` por HTTP, y que ningún proxy quite la cabecera "
        "`X-Celery-Accounting-Fault`."
    ),
    "uninjectable": N_("Los errores de los efectos que el agente no puede hacer fallar: {lines}."),
    "forestalled": N_(
        "Los fallos en la escritura de `{where}`: otra parte de la petición se adelantó a crear su fila."
    ),
    EARLY_WRITES: N_(
        "Si la petición encontró trabajo: escribió en {effects} antes de buscar otros datos, y después no cambió nada. "
        "Si eso es todo su trabajo, no falta nada."
    ),
    "late_sweepers": N_(
        "Si una tarea periódica ({tasks}) recupera el trabajo perdido. Reduzca a segundos su intervalo y la "
        "antigüedad que espera."
    ),
    "no_expiry": N_(  # only in a stored diagnosis
        "Las claves que caducan durante una espera, los límites de tiempo, los cortes de conexión, y los errores de "
        "las lecturas y de los procesos hijos. Necesitan el celery_accounting actual."
    ),
    **WEAK_BASELINES,
    "unread_repeat": N_(  # only in a stored diagnosis
        "Los valores que deja en `{table}` la repetición de {where}. Para leerlos, repita la prueba con un aislamiento "
        "menor que `SERIALIZABLE`."
    ),
    "undecided_errors": N_("Lo que pasa si falla {effect} ({faults}): {why}."),  # only in a stored diagnosis
    "undecided_overlap": N_("El solape «{point}»: {why}."),
    "one_slot": N_(  # only in a stored diagnosis
        "El solape de las dos copias que publica la petición, porque `{name}` solo ejecuta una tarea a la vez. "
        "Arránquelo con `--concurrency 2` y un pool que no sea `solo`."
    ),
    "no_web_errors": N_(
        "Los errores del servidor web, que no registró ningún efecto. Necesita un `[[process]]` con su `start`."
    ),
    "no_effects": N_(
        "Las caídas entre dos efectos, y las del servidor web: algún trabajador no registra sus efectos. Quite "
        "`CELERY_ACCOUNTING_EFFECTS=0`."
    ),
    "no_rows": N_(
        "Las filas que deja cada escritura: se han supuesto a partir del SQL. Para leerlas hace falta un aislamiento "
        "menor que `SERIALIZABLE`."
    ),
    "no_web": N_(
        "Las caídas del servidor web, que no está en el archivo. Añada un `[[process]]` llamado `web`, con su `start`."
    ),
    "silent_web": N_(
        "Las caídas del servidor web: {names} no registró ningún efecto de la petición. Necesita celery_accounting, "
        "el mismo `CELERY_ACCOUNTING_DIR`, y un `start` o `CELERY_ACCOUNTING_PAUSES=1`."
    ),
    "follows_crash": N_("La primera petición tras la caída «{point}», que salió mal cada vez: {why}"),
    "relay": N_("Las caídas del proceso que publica una tarea después de la respuesta, como el relay de un outbox."),
    "no_web_gap": N_("Las caídas del servidor web: `{name}` no tiene siempre dos efectos separados."),
    "other_process": N_("Las caídas de `{name}`, y los efectos que tiene tras cada petición: {lines}."),
    "each_call": N_(
        "Las opciones de cada llamada (`countdown`, `eta`, `expires`, `time_limit`), salvo las ETA que muestran los "
        "diarios."
    ),
    "no_publishers": N_("Los ajustes de los procesos que solo publican: ninguno en marcha los ha registrado."),
    "other_publishers": N_("Los ajustes de los procesos que solo publican, salvo {publishers}."),
    "ended_publishers": N_("Los ajustes de {publishers}, que ya no está en marcha o no se ve desde aquí."),
    ENDED_UNCOMMITTED: N_(
        "Si `{task}` aún se publica antes del commit, como hizo en `{where}` un proceso que ya terminó. "
        "`diagnose --prove` lo comprueba."
    ),
    "call_options": N_(  # in stored diagnoses
        "Las opciones de cada llamada (`countdown`, `eta`, `expires`, `time_limit`), salvo las ETA que muestran los "
        "diarios, y los ajustes de los procesos que solo publican."
    ),
    "unmeasured": N_("La duración de {tasks}. Ponga `[app] longest`."),
    "redis_servers": N_("El disco de Redis, sus réplicas, y otras aplicaciones que lo usen con un plazo más corto."),
    "rabbitmq_servers": N_(
        "El clúster de RabbitMQ, sus políticas y las colas quorum. Se supone un `consumer_timeout` de {timeout}."
    ),
}
SENTENCES_WITHOUT_CRASHES = {
    "ignored_tasks": N_("Los errores de las tareas de `[app] ignore`: {tasks}."),
    "follows_crash": N_("La primera petición tras el error «{point}», que salió mal cada vez: {why}"),
    "relay": N_("Los errores del proceso que publica una tarea después de la respuesta, como el relay de un outbox."),
    "other_process": N_("Los errores de `{name}`, y los efectos que tiene tras cada petición: {lines}."),
}
# These are the same for every application, so only the page and the manual list them.
NEVER_EXAMINED = ("other_paths", "other_races", "each_call", "call_options", "redis_servers")
ONLY_ABOUT_CRASHES = ("no_effects", "no_web", "silent_web", "no_web_gap")  # "no_crashes" includes them
