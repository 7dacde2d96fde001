"""The sentence of each kind of evidence."""

from contextlib import suppress
from datetime import UTC, datetime

from comun.config.durations import spoken
from comun.i18n.figures import count, figure
from comun.i18n.language import N_, _
from comun.text import clean
from experimento.findings.finding import Fact

_TIMES = ("at", "until")  # names of values in epoch seconds
_DURATIONS = ("seconds", "limit")  # in seconds

FACTS = {
    "no_settings": N_("No se registraron los ajustes del trabajador: hace falta celery_accounting 1.4 o posterior."),
    "acked_early": N_("`{task}` se confirmó antes de ejecutarse (`acks_late` está desactivado)."),
    "acked_when_lost": N_(
        "Celery confirmó el mensaje en vez de devolverlo a la cola (`reject_on_worker_lost` está desactivado)."
    ),
    "worker_killed": N_("Su trabajador, {node} (PID {pid}), murió sin una parada ordenada."),
    "worker_ended": N_("Su trabajador, {node} (PID {pid}), se detuvo o dejó de dar señales antes de terminarla."),
    "worker_replaced": N_(
        "Su trabajador, {node} (PID {pid}), murió y se reinició. Sus procesos no se ven desde aquí, así que la "
        "petición cuenta como en curso durante `longest`."
    ),
    "child_died": N_("El proceso del pool que la ejecutaba murió, y su trabajador siguió vivo."),
    "not_requeued": N_("Se interrumpió o pidió volver a la cola, y su mensaje ya no estaba en el broker."),
    "error": N_("El trabajador registró «{error}»."),
    "similar_errors": N_("Hay {n} textos de error que solo difieren en direcciones, ids o números."),
    "holder_ended": N_("{node} (PID {pid}) tomó el mensaje y terminó sin confirmarlo."),
    "holder_reconnected": N_("{node} (PID {pid}) tomó el mensaje y después perdió su conexión con el broker."),
    "holder_unseen": N_("El mensaje lleva {seconds} sin confirmar, y desde aquí no se ve si su trabajador vive."),
    "returns": N_(
        "El plazo de visibilidad es de {limit}: el último mensaje vuelve a su cola a partir de {until}, dentro de"
        " {seconds}."
    ),
    "overdue": N_("El plazo de visibilidad, de {limit}, venció en {until}."),
    "sweep": N_("Por omisión, un trabajador busca los mensajes vencidos al arrancar y luego cada 100 s, más o menos."),
    "eta_ahead": N_("Su ETA llega {seconds} después de la entrega, y el plazo de visibilidad es de {limit}."),
    "still_running": N_(
        "Se confirma al terminar (`acks_late`), y seguía ejecutándose {seconds} después de la entrega; el plazo "
        "de visibilidad es de {limit}."
    ),
    "still_prefetched": N_(
        "Seguía esperando su turno en el trabajador {seconds} después de la entrega; el plazo de visibilidad es "
        "de {limit}."
    ),
    "late_redelivery": N_(
        "RabbitMQ lo entregó otra vez tras {seconds} sin confirmar; su `consumer_timeout` no se puede leer por AMQP."
    ),
    "deliveries": N_("Entregas: {n}; ejecuciones: {runs}."),
    "publications": N_("Publicaciones con el mismo id: {n}; ejecuciones: {runs}."),
    "several_effects": N_("El testigo tiene más de un efecto de la petición."),
    "crashes": N_("Su proceso murió en {n} ejecuciones, y el mensaje volvió a la cola sin contar como reintento."),
    "header_expired": N_(
        "La cabecera del chord pasó {seconds} sin que terminara ninguna tarea, y su contador caduca a los "
        "{limit}: `{body}` nunca se envió."
    ),
    "header_ignored": N_(
        "`{task}` no guarda su resultado, así que `celery.chord_unlock` espera sin fin y `{body}` nunca se envía."
    ),
    "header_finished": N_(
        "La cabecera del chord terminó y `{body}` nunca se envió. La evidencia no dice cómo perdió la cuenta el "
        "backend de resultados."
    ),
    "not_consumed": N_("Ningún trabajador en marcha que lleve diario consume `{queue}`; consumen {queues}."),
    "no_worker": N_("Los mensajes esperan en `{queue}`, y no hay ningún trabajador en marcha que lleve diario."),
    "no_consumers": N_("RabbitMQ no tiene ningún consumidor en `{queue}`."),
    "unregistered": N_("Un trabajador descartó el mensaje porque no tiene ninguna tarea llamada `{task}`."),
    "similar_name": N_("Sí tiene `{name}`."),
    "accepts": N_("Su `accept_content` es {types}."),
    "expired": N_("El mensaje caducó (`expires`) antes de que un trabajador lo empezara."),
    "expired_silently": N_(
        "Ningún trabajador recibió el mensaje antes de que caducara (`expires`). RabbitMQ descarta esos mensajes "
        "sin avisar, así que también pudo perderse antes."
    ),
    "lifetime": N_("Valía durante {seconds}."),
    "limit": N_("Su `{setting}` es de {limit}."),
    "requeued_on_timeout": N_(
        "Vuelve a la cola cada vez que lo supera, porque no se confirma en ese caso; ejecuciones: {runs}."
    ),
    "vanished": N_("El mensaje ya no está en el broker, y ningún trabajador registró su final."),
    "restarted": N_("Redis arrancó en {at}, después de la publicación."),
    "prefetch_discarded": N_(
        "{node} (PID {pid}) lo tenía reservado, y un trabajador descarta sus reservas al perder la conexión. "
        "Cuenta como en curso mientras ese proceso viva."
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
    "evictions": N_("Claves que Redis ha desalojado por falta de memoria: {n}."),
    "pop_gap": N_(
        "Celery saca un mensaje de Redis y lo anota como no confirmado en un segundo paso, así que cada "
        "trabajador muerto o desconectado puede perder uno. Muertes y desconexiones: {n}; mensajes perdidos: "
        "{lost}."
    ),
    "removal_unrecorded": N_(
        "Falta el registro del broker o de los trabajadores: una purga, un consumidor sin diario o un mensaje que"
        " no se puede decodificar no dejan rastro en los diarios."
    ),
    "broker_doubted": N_(
        "Falta confirmar que este es el broker de la aplicación: no tiene sus colas. Arranque un trabajador y "
        "repita la cuenta."
    ),
    "only_counted": N_("RabbitMQ solo dice cuántos mensajes esperan. Repita la cuenta con la cola vacía."),
    "unpublished": N_("La petición se aceptó, y ningún diario tiene su publicación."),
    "publisher_unrecorded": N_("Falta el diario de quien publica."),
    "publication_failed": N_("Publicar `{task}` en `{queue}` lanzó una excepción."),
    "step_unsent": N_("`{task}` terminó sin enviar `{missing}`."),
    "ignored": N_("Lanzó `Ignore`, que detiene el flujo sin guardar ningún resultado."),
    "no_effect": N_("Todas las tareas de la petición terminaron bien, y el testigo no tiene su efecto."),
    "backend_failed": N_(
        "El backend de resultados tiene un fallo o una revocación, y ningún diario tiene el error: búsquelo en el"
        " resultado guardado."
    ),
    "other_tasks": N_("La petición no tiene el número de `{missing}` que declara el archivo del experimento."),
}


def sentence(fact: Fact) -> str:
    """Return the translated sentence; empty for a fact that this release does not know or that lacks a value."""
    with suppress(KeyError, TypeError, ValueError, OverflowError, OSError):
        return _(FACTS[fact.code], **{name: _formatted(name, value) for name, value in fact.values.items()})
    return ""


def _formatted(name: str, value: str | float) -> str:
    if isinstance(value, str):
        return clean(value, 300)
    if name in _TIMES:
        return f"{datetime.fromtimestamp(value, UTC):%Y-%m-%d %H:%M:%S} UTC"
    if name in _DURATIONS:
        return spoken(value) if value >= 60 else f"{figure(round(value, 1))} s"
    return count(value)
