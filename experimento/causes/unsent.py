"""The application omits a step of a request: its first task, a later one, or its effect."""

from comun.i18n.language import N_
from experimento.account.outcomes import Ending, Outcome, Reason
from experimento.causes import vanished
from experimento.causes.model import MATCH_IDS, UNDECIDED, Advice, Case, Cause, Context, Fact, Rank
from experimento.journal.tasks import Stage, Task

_UNSENT = (Reason.SUCCESSOR_UNSENT, Reason.RETRY_UNSENT, Reason.REPLACEMENT_UNSENT, Reason.IGNORED, Reason.TOO_FEW)

PUBLISH_BEFORE_ANSWER = Advice(
    "publish_before_answer",
    N_(
        "Publique la tarea antes de responder y deje que un error de publicación haga fallar la petición, o guárdela en"
        " una tabla de pendientes."
    ),
    N_("Sin esa tabla, los clientes ven errores mientras el broker no responde."),
)
NOT_PUBLISHED = Cause(
    "not_published",
    N_("tarea sin publicar"),
    "userguide/calling.html#calling-retry",
    [PUBLISH_BEFORE_ANSWER],
    evidence={
        "unpublished": N_("La petición se aceptó, y ningún diario tiene su publicación."),
        "publisher_unrecorded": N_("Falta el diario de quien publica."),
        "publication_failed": N_("Publicar `{task}` en `{queue}` lanzó una excepción."),
    },
)
CONTINUE_WORKFLOW = Advice(
    "continue_workflow",
    N_(
        "Termine la tarea con un resultado o con una excepción: no lance `Ignore` ni `Retry` a mano, ni vacíe "
        "`request.chain`."
    ),
    N_("Los pasos siguientes deben tratar el caso en que no hay nada que hacer."),
)
STEP_UNSENT = Cause(
    "step_unsent",
    N_("paso siguiente sin enviar"),
    "userguide/tasks.html#task-semipred-ignore",
    [CONTINUE_WORKFLOW],
    evidence={
        "step_unsent": N_("`{task}` terminó sin enviar `{missing}`."),
        "ignored": N_("Lanzó `Ignore`, que detiene el flujo sin guardar ningún resultado."),
    },
)
RAISE_ERRORS = Advice(
    "raise_errors",
    N_(
        "Busque en la tarea una excepción silenciada, un `return` anticipado o una transacción sin confirmar, y lance "
        "una excepción en su lugar."
    ),
    N_("Esas peticiones aparecerán como fallidas."),
)
NO_EFFECT = Cause(
    "no_effect",
    N_("éxito sin efecto"),
    "",
    [RAISE_ERRORS],
    evidence={"no_effect": N_("Todas las tareas de la petición terminaron bien, y el testigo no tiene su efecto.")},
)


@NOT_PUBLISHED.detects(Outcome.LOST, Outcome.FAILED)
def _detect_failed_publication(_context: Context, ending: Ending, task: Task) -> Case | None:
    if ending.cause is not Reason.PUBLICATION_FAILED:
        return None
    return NOT_PUBLISHED.blame(Fact.of("publication_failed", task=task.name, queue=task.queue))


@NOT_PUBLISHED.detects_unrecorded
def _detect_unrecorded(context: Context, ending: Ending) -> Case | None:
    if ending.fate is not Outcome.LOST:
        return None
    if context.has_other_ids:
        return UNDECIDED.blame(Fact("ids_unknown"), remedy=MATCH_IDS)
    if context.has_publishers:
        return NOT_PUBLISHED.blame(Fact("unpublished"))
    case = vanished.explain_vanished(context, None)
    if case.cause is vanished.BROKER_RESTART:
        return case
    candidates = (*(case.candidates or (case.cause,)), NOT_PUBLISHED)
    return Case.undecided(candidates, *case.evidence, Fact("publisher_unrecorded"))


@STEP_UNSENT.detects(Outcome.LOST, rank=Rank.FALLBACK)
def _detect_missing_step(_context: Context, ending: Ending, task: Task) -> Case | None:
    if isinstance(ending.cause, Stage):
        return None
    step = Fact.of("step_unsent", task=task.name, missing=ending.missing or task.name)
    if ending.cause in _UNSENT:
        return STEP_UNSENT.blame(step, *([Fact("ignored")] if ending.cause is Reason.IGNORED else []))
    return NO_EFFECT.blame(Fact("no_effect"), *([step] if ending.missing else []))
