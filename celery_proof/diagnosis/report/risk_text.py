"""Put the risks and notes of a diagnosis into words. Backticks in the sentences enclose code."""

from collections.abc import Iterable, Mapping, Sequence

from celery_proof.diagnosis.model import DiagnosisReport, Risk, RiskState, RiskVerdict
from celery_proof.diagnosis.report.patch_text import (
    ONLY_ABOUT_CRASHES,
    SENTENCES,
    SENTENCES_WITHOUT_CRASHES,
    WEAK_BASELINES,
)
from celery_proof.proof.under_load import COUNTS, Proof
from comun.config.durations import spoken
from comun.i18n.figures import count, figure
from comun.i18n.language import N_, _
from comun.text import clean
from experimento.causes.catalogue import SETTINGS, respell_settings
from experimento.causes.model import Fact
from experimento.output.document import Styled, Text, Untrusted

_LONGEST = 4_000  # characters of a sentence
NOTES = {
    "no_worker": N_("No hay ningún trabajador en marcha: estos son los últimos ajustes registrados."),
    "broker_unread": N_("No se pudo leer el broker, así que no se conoce su persistencia: {why}"),
    "persistence_unknown": N_("Redis no dice si tiene persistencia: hace falta permiso para INFO."),
    "old_record": N_(
        "Un trabajador no registra sus reintentos, sus opciones de transporte ni cómo escribe sus ajustes, así que no "
        "se han examinado. Actualice su celery_accounting y reinícielo."
    ),
    "unexplained_wait": SETTINGS["unexplained_wait"],
    "journals_unread": N_("No se pudieron leer los diarios, así que no se conocen los tiempos de las tareas: {why}"),
    "no_worker_process": N_(
        "Ningún `[[process]]` del archivo es un trabajador en marcha, así que no se ha matado ninguno."
    ),
    "no_pauses": N_(
        "{node} no admite pausas, así que se le ha matado bajo carga, en un momento que depende del azar. Para una "
        "caída en cada paso, arránquelo con `CELERY_ACCOUNTING_PAUSES=1`, o dé a su `[[process]]` un `start` que "
        "herede el entorno."
    ),
    "response_waits": N_(
        "La respuesta espera a sus tareas, así que no se pueden pausar: se ha matado bajo carga, en un momento que "
        "depende del azar."
    ),
    "mostly_refused": N_(
        "La aplicación rechazó la mayoría de las peticiones de {faults} ({why}), así que esa carga prueba poco. "
        "Mire el registro del servidor: puede ser un límite de peticiones."
    ),
    "request_failed": N_("La petición no termina bien ni sin caídas, así que no se ha provocado ninguna."),
    "not_crashed": N_("No se probaron las caídas de {tasks}."),
    "not_planned": N_(
        "Sin ninguna caída, porque no todas las peticiones la ejecutan a tiempo: {tasks}. Pruébela con una petición "
        "que lo haga, o póngala en `[app] ignore` si no es de esta."
    ),
    "not_restored": N_(
        "Se interrumpió mientras reponía los procesos: alguno puede seguir parado o con pausas. Lo repone la próxima "
        "prueba, o `faults run`."
    ),
    "container_down": N_("No se pudo mirar dentro de un contenedor, así que falta su trabajador: {why}"),
    "restart_differs": N_(
        "Al reiniciarse, un trabajador volvió con otros ajustes ({settings}): su `start` o su código no son aquellos "
        "con los que se arrancó. Los riesgos son de los ajustes anteriores, y las caídas de los nuevos."
    ),
    "late_web": N_(
        "El efecto de `{where}` sigue a cada petición demasiado tarde para compararlo. Una caída del servidor web lo "
        "perdería: páselo a una tarea, o ponga `ignore_effects = [{effect}]` en `[app]`."
    ),
    "late_unseen": N_(
        "`{where}` hace algo que el agente no ve ({effect}) mucho después de cada respuesta. Una caída del servidor "
        "web lo perdería: páselo a una tarea."
    ),
    "application_broken": N_(
        "Tras una caída, las peticiones salen mal por sí solas, así que no se han provocado las demás. Repare los "
        "datos que dejó, y repita la prueba."
    ),
    "damaged_effects": N_(
        "Algunas líneas de efectos están dañadas o son de un celery_accounting más nuevo, así que pueden faltar "
        "efectos. Instale el de esta versión y repita la prueba."
    ),
    "no_injection": SENTENCES["no_injection"],
    "no_holds": N_(
        "No se probaron los solapes: {node} necesita `CELERY_ACCOUNTING_PAUSES=1` o un `start` en su `[[process]]`, "
        "sin `CELERY_ACCOUNTING_EFFECTS=0`."
    ),
    "one_slot": N_(
        "Un solape necesita dos tareas a la vez, y `{name}` solo ejecuta una. Arránquelo con `--concurrency 2` y un "
        "pool que no sea `solo`, y ponga lo mismo en su `start`."
    ),
    **WEAK_BASELINES,
    "not_begun": N_("No se ha provocado ningún fallo. Corrija eso primero, y repita la prueba."),
    "proof_aborted": N_("La prueba no pudo seguir: {why}"),
    "interrupted": N_("La prueba se interrumpió antes de terminar, o aún sigue en marcha."),
}
_NOTES_WITHOUT_CRASHES = {
    "no_worker_process": N_("Ningún `[[process]]` del archivo es un trabajador en marcha."),
    "no_pauses": NOTES["no_injection"],
    "response_waits": N_("La respuesta espera a sus tareas, así que no se pueden pausar para hacerlas fallar."),
    "request_failed": N_("La petición sale mal por sí sola, así que no se ha provocado ningún error."),
    "not_crashed": N_("No se probaron los errores de {tasks}."),
    "not_planned": N_(
        "Sin ningún error, porque no todas las peticiones la ejecutan a tiempo: {tasks}. Pruébela con una petición "
        "que lo haga, o póngala en `[app] ignore` si no es de esta."
    ),
    "restart_differs": N_(
        "Al reiniciarse, un trabajador volvió con otros ajustes ({settings}): su `start` o su código no son aquellos "
        "con los que se arrancó. Los riesgos son de los ajustes anteriores, y los errores de los nuevos."
    ),
    "late_web": N_(
        "El efecto de `{where}` sigue a cada petición demasiado tarde para hacerlo fallar. Páselo a una tarea, o ponga "
        "`ignore_effects = [{effect}]` en `[app]`."
    ),
    "late_unseen": N_(
        "`{where}` hace algo que el agente no ve ({effect}) mucho después de cada respuesta. Páselo a una tarea."
    ),
}
_NOTES_OF_OVERLAPS = {
    "response_waits": N_("La respuesta espera a sus tareas, así que no se pueden pausar para solaparlas."),
    "request_failed": N_("La petición sale mal por sí sola, así que no se ha provocado ningún solape."),
    "not_crashed": N_("No se probaron los solapes de {tasks}."),
}
_BROKEN_BY_OVERLAP = N_(
    "Tras un solape, las peticiones salen mal por sí solas, así que la prueba no siguió. Repare los datos que dejó, y "
    "repita la prueba."
)
_BROKEN_BY_ERROR = N_(
    "Tras un error, las peticiones salen mal por sí solas, así que la prueba no siguió. Repare los datos que dejó, y "
    "repita la prueba."
)
STATES = {
    RiskState.DEMONSTRATED: N_("Demostrado"),
    RiskState.OBSERVED: N_("Observado"),
    RiskState.UNDECIDED: N_("Sin decidir"),
    RiskState.UNTRIED: N_("Sin probar"),
    RiskState.PREDICTED: N_("Riesgo"),
    RiskState.NOT_SEEN: N_("No visto"),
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
_NEGLIGIBLE_HOLD = 10  # seconds
_MAX_NAMES = 5  # tasks named per risk


def quote(sentence: str) -> Text:
    """Mark a sentence as untrusted, because it may contain the application's names and messages."""
    return Untrusted(sentence, _LONGEST, has_code=True)


def label_texts(rows: Iterable[tuple[str, str]]) -> list[Text]:
    return [[Styled(f"{title}:", bold=True), " ", quote(text)] for title, text in rows]


def is_patched(report: DiagnosisReport, verdict: RiskVerdict) -> bool:
    """Return whether the text to paste removes a risk."""
    is_setting = verdict.risk is not None and not (verdict.risk.is_tradeoff or verdict.diagnosis.cause.is_observed)
    return is_setting and bool(report.patch.snippets) and verdict.diagnosis not in report.patch.remaining


def explain_risk(risk: Risk) -> str:
    return format_setting(risk.fact, SETTINGS)


def format_note(report: DiagnosisReport, note: Fact) -> str:
    """Return a note's sentence, which speaks of crashes only if the report has them."""
    sentences = NOTES | (_NOTES_WITHOUT_CRASHES if report.is_errors_only else {})
    if report.is_errors_only or any(row.breaks_later_requests and row.point.fault for row in report.crashes):
        sentences["application_broken"] = _BROKEN_BY_ERROR
    if any(row.breaks_later_requests for row in report.overlap_rows):
        sentences["application_broken"] = _BROKEN_BY_OVERLAP
    if report.is_errors_only and not report.with_errors:
        sentences |= _NOTES_OF_OVERLAPS
    return format_setting(note, sentences)


def describe_unexamined(report: DiagnosisReport, facts: Sequence[Fact]) -> list[str]:
    """Return the sentences of some of a report's `unexamined`. They speak of crashes only if it has them."""
    if not report.is_errors_only:
        return [format_setting(fact, SENTENCES) for fact in facts]
    sentences = SENTENCES | SENTENCES_WITHOUT_CRASHES
    return [format_setting(fact, sentences) for fact in facts if fact.code not in ONLY_ABOUT_CRASHES]


def describe_patch_notes(report: DiagnosisReport) -> list[str]:
    notes = [format_setting(note, SENTENCES) for note in report.patch.notes if not _is_negligible_hold(note)]
    return [respell_settings(note, report.names) for note in notes]


def _is_negligible_hold(note: Fact) -> bool:
    """Return whether a note reports a hold too short to matter: the advised timeout is at least five minutes."""
    total = note.values.get("total")
    return note.code == "longest_hold" and isinstance(total, int | float) and total < _NEGLIGIBLE_HOLD


def shorten_list(texts: Sequence[str], limit: int) -> list[str]:
    """Return the first `limit` texts, and then one such as "and 3 more" if there are others."""
    omitted = len(texts) - limit
    return [*texts[:limit], _("y {n} más", n=count(omitted))] if omitted > 0 else list(texts)


def format_setting(fact: Fact, sentences: Mapping[str, str]) -> str:
    """Return a fact's sentence, or its code if only a later release knows it. Numbers are durations in seconds."""
    values = {
        name: clean(value, 2_000) if isinstance(value, str) else spoken(value) if value >= 60 else f"{figure(value)} s"
        for name, value in fact.values.items()
    }
    return _(sentences[fact.code], **values) if fact.code in sentences else clean(fact.code)


def format_task_names(tasks: Sequence[str]) -> str:
    """Quote the first few names, and count the rest."""
    names = ", ".join(f"`{clean(name, 200)}`" for name in tasks[:_MAX_NAMES])
    return f"{names} {_('y {n} más', n=count(len(tasks) - _MAX_NAMES))}" if len(tasks) > _MAX_NAMES else names


def explain_test_outcome(report: DiagnosisReport, risk: Risk, state: RiskState) -> str:
    """Explain a state other than demonstrated; empty if nothing was tried."""
    trial = risk.diagnosis.cause.trial
    faults = ", ".join(f"`{proof.fault}`" for proof in report.all_proofs if proof.trial is trial)
    if state is RiskState.NOT_SEEN:
        unseen = _("No apareció con {faults}. Los ajustes siguen permitiéndolo.", faults=faults)
        is_accepted = any(risk.diagnosis in table.causes for table in report.acceptances)
        return _("Solo apareció en resultados aceptados.") if is_accepted else unseen
    if state is RiskState.UNDECIDED:
        return _("Tras {faults} quedaron peticiones sin terminar o sin explicar.", faults=faults)
    if state is not RiskState.UNTRIED or report.has_note("request_failed", "proof_aborted"):
        return ""
    if faults or report.is_interrupted:  # the file may well have the process
        return _("No se pudo inyectar {faults}.", faults=faults) if faults else _(NOTES["interrupted"])
    return _(trial.spec.untried_hint)


def format_proof(proof: Proof) -> str:
    """Summarise one fault in a line."""
    if proof.error:
        return _("no se pudo hacer: {why}", why=clean(proof.error, 500))
    counts = ", ".join(
        f"{_(COLUMNS[name]).lower()}: {count(number)}"
        for name in COUNTS
        if (number := proof.counts.get(name, 0)) or name == "accepted"
    )
    return _("{counts}, rechazadas: {n}", counts=counts, n=count(proof.refused)) if proof.is_mostly_refused else counts
