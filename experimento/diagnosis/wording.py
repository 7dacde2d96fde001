"""The sentences of a diagnosis. Backticks enclose code."""

from collections.abc import Mapping, Sequence

from comun.config.durations import spoken
from comun.i18n.figures import count, figure
from comun.i18n.language import N_, _, ngettext
from comun.text import clean
from experimento.diagnosis.model import Report, Risk, Trial
from experimento.diagnosis.verdicts import State, exit_of, trial_of, verdicts_of
from experimento.exits import Exit
from experimento.findings.finding import Fact

SETTINGS = {
    "early_ack": N_(
        "El mensaje se confirma antes de la ejecución (`acks_late` está desactivado): si el trabajador muere, la "
        "tarea en curso se pierde."
    ),
    "not_requeued": N_(
        "Si muere el proceso del pool que la ejecuta, por ejemplo por falta de memoria, la tarea falla y su mensaje no "
        "vuelve a la cola."
    ),
    "requeued_on_crash": N_("Una tarea que siempre mata su proceso vuelve a la cola sin fin."),
    "unlimited_run": N_(
        "Nada limita la duración de las tareas: una que dure más que el plazo de visibilidad, {timeout}, puede "
        "ejecutarse dos veces."
    ),
    "long_run": N_(
        "Una tarea puede durar {longest}, y el plazo de visibilidad es de {timeout}: Redis puede entregarla otra vez "
        "mientras se ejecuta."
    ),
    "serializer": N_("Se publica con `{serializer}`, que no está en el `accept_content` del trabajador."),
    "expires": N_("El mensaje se descarta si espera más de {seconds}, por ejemplo mientras no hay trabajadores."),
    "time_limit": N_("Una ejecución de más de {seconds} se interrumpe."),
    "held": N_(
        "Los mensajes que un trabajador tenía reservados al morir no vuelven a la cola hasta pasado el plazo de "
        "visibilidad: {timeout}."
    ),
    "eta": N_("Una tarea con un `countdown` o `eta` de más de {timeout} puede ejecutarse varias veces."),
    "chord": N_("Si pasan {seconds} sin que termine una tarea de la cabecera de un chord, su cuerpo nunca se envía."),
    "pop_gap": N_(
        "En Redis, un trabajador que muere justo entre sacar un mensaje y anotarlo como no confirmado lo pierde."
    ),
    "no_append_only": N_(
        "Redis tiene `appendonly no`: si se cae, pierde los mensajes posteriores a su última instantánea."
    ),
    "transient": N_("Los mensajes o la cola son transitorios, y RabbitMQ los pierde al reiniciarse."),
    "unregistered": N_("El archivo del experimento la nombra, y ningún trabajador con diario la tiene."),
    "no_consumer": N_("Ningún trabajador con diario consume la cola `{queue}`."),
}
NOTES = {
    "no_worker": N_("No hay ningún trabajador en marcha: estos son los últimos ajustes registrados."),
    "broker_unread": N_("No se pudo leer el broker, así que no se conoce su persistencia: {why}"),
    "persistence_unknown": N_("Redis no dice si tiene persistencia: hace falta permiso para INFO."),
    "no_worker_process": N_(
        "Ningún `[[process]]` del archivo es un trabajador en marcha, así que no se ha matado ninguno."
    ),
    "interrupted": N_("La prueba se interrumpió antes de terminar."),
}
STATES = {
    State.DEMONSTRATED: N_("Demostrado"),
    State.UNDECIDED: N_("Sin decidir"),
    State.UNTRIED: N_("Sin probar"),
    State.PREDICTED: N_("Riesgo"),
    State.NOT_SEEN: N_("No visto"),
}
COLUMNS = {
    "accepted": N_("Aceptadas"),
    "done": N_("Hechas"),
    "failed": N_("Fallidas"),
    "lost": N_("Perdidas"),
    "duplicated": N_("Duplicadas"),
    "pending": N_("En curso"),
    "unknown": N_("Sin saberse"),
}
_NAMED = 5  # tasks named per risk


def headline(report: Report) -> str:
    verdicts = [verdict for verdict in verdicts_of(report) if verdict.counts]
    if exit_of(report) is Exit.INCONCLUSIVE:
        return _("Ningún riesgo encontrado, pero falta evidencia")
    if not verdicts:
        return _("Ningún riesgo, y ningún fallo causó daño") if report.is_proved else _("Ningún riesgo en los ajustes")
    risks = ngettext("{n} riesgo", "{n} riesgos", len(verdicts), n=count(len(verdicts)))
    if not report.is_proved:
        return risks
    shown = sum(verdict.state is State.DEMONSTRATED for verdict in verdicts)
    return ngettext("{risks}, {n} demostrado", "{risks}, {n} demostrados", shown, risks=risks, n=count(shown))


def explanation(risk: Risk) -> str:
    return sentence(risk.fact, SETTINGS)


def sentence(fact: Fact, sentences: Mapping[str, str]) -> str:
    """Return a fact's sentence, or its code if only a later release knows it. Numbers are durations in seconds."""
    values = {
        name: clean(value, 300) if isinstance(value, str) else spoken(value) if value >= 60 else f"{figure(value)} s"
        for name, value in fact.values.items()
    }
    return _(sentences[fact.code], **values) if fact.code in sentences else clean(fact.code)


def task_names(tasks: Sequence[str]) -> str:
    names = ", ".join(f"`{clean(name, 200)}`" for name in tasks[:_NAMED])
    return f"{names} {_('y {n} más', n=count(len(tasks) - _NAMED))}" if len(tasks) > _NAMED else names


def outcome_of_test(report: Report, risk: Risk, state: State) -> str:
    """Explain a state other than demonstrated; empty if nothing was tried."""
    trial = trial_of(risk.diagnosis)
    faults = ", ".join(f"`{proof.fault}`" for proof in report.proofs if proof.trial is trial)
    if state is State.NOT_SEEN:
        return _("No apareció con {faults}. Los ajustes siguen permitiéndolo.", faults=faults)
    if state is State.UNDECIDED:
        return _("Tras {faults} quedaron peticiones sin terminar o sin explicar.", faults=faults)
    if state is not State.UNTRIED:
        return ""
    if faults or report.is_interrupted:  # the file may well have the process
        return _("No se pudo inyectar {faults}.", faults=faults) if faults else _(NOTES["interrupted"])
    if trial is Trial.BROKER_KILL:
        return _("Para probarlo, añada al archivo un `[[process]]` llamado `broker`. El broker perderá sus datos.")
    return _("Para probarlo, añada al archivo un `[[process]]` por cada trabajador.")
