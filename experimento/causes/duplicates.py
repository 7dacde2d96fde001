"""A request has its effect twice, because its task ran again or was published twice."""

from comun.i18n.language import N_
from experimento.account.outcomes import Ending, Outcome, Reason
from experimento.causes.model import Advice, Case, Cause, Context, Fact
from experimento.causes.redelivery import ETA_BEYOND_TIMEOUT, RUN_BEYOND_TIMEOUT
from experimento.journal.tasks import Task

IDEMPOTENCY_KEY = Advice(
    "idempotency_key",
    N_("Haga la tarea idempotente: guarde su efecto con una clave única, como el id de la petición."),
    N_("Cada efecto necesita una restricción de unicidad o una clave de idempotencia."),
)

NOT_IDEMPOTENT = Cause(
    "not_idempotent",
    N_("tarea no idempotente"),
    "faq.html#faq-acks-late-vs-retry",
    [IDEMPOTENCY_KEY],
    evidence={
        "several_effects": N_("El testigo tiene más de un efecto de la petición."),
        "other_tasks": N_("La petición no tiene el número de `{missing}` que declara el archivo del experimento."),
    },
)
PUBLISHED_TWICE = Cause(
    "published_twice",
    N_("tarea publicada dos veces"),
    "userguide/calling.html#calling-retry",
    [IDEMPOTENCY_KEY],
    evidence={"publications": N_("Publicaciones con el mismo id: {n}; ejecuciones: {runs}.")},
)


@NOT_IDEMPOTENT.detects(Outcome.EFFECT_TWICE)
def _detect(context: Context, ending: Ending, task: Task) -> Case | None:
    runs = Fact.of_deliveries(task)
    if ending.cause is Reason.REPUBLISHED:
        return PUBLISHED_TWICE.blame(Fact.of("publications", n=task.publications, runs=task.started))
    if ending.cause is Reason.REDELIVERED and not context.worker_of(task):
        return Case.undecided((ETA_BEYOND_TIMEOUT, RUN_BEYOND_TIMEOUT, NOT_IDEMPOTENT), runs, Fact("no_settings"))
    effects = Fact.of("other_tasks", missing=ending.missing) if ending.missing else Fact("several_effects")
    if task.started > 1:
        return NOT_IDEMPOTENT.blame(runs, *([effects] if ending.cause is Reason.EFFECTS else []))
    case = Case.undecided((NOT_IDEMPOTENT, PUBLISHED_TWICE), effects)
    return case._replace(remedy=IDEMPOTENCY_KEY)  # it serves for both


@NOT_IDEMPOTENT.detects_unrecorded
def _detect_unrecorded(_context: Context, ending: Ending) -> Case | None:
    is_duplicate = ending.fate is Outcome.EFFECT_TWICE
    return Case.undecided((NOT_IDEMPOTENT, PUBLISHED_TWICE), Fact("several_effects")) if is_duplicate else None
