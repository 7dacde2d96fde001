"""A request has its effect twice, because its task ran again or was published twice."""

from comun.i18n.language import N_
from experimento.account.outcomes import Ending, Outcome, Reason
from experimento.causes.model import Advice, Case, Cause, Context, Fact, Rank
from experimento.causes.redelivery import ETA_BEYOND_TIMEOUT, RUN_BEYOND_TIMEOUT
from experimento.causes.trials import Trial
from experimento.journal.tasks import Task

IDEMPOTENCY_KEY = Advice(
    "idempotency_key",
    N_("Haga la tarea idempotente: guarde su efecto con una clave única, como el id de la petición."),
    N_("Cada efecto necesita una restricción de unicidad o una clave de idempotencia."),
)
ACCEPT_REPEAT = Advice(
    "accept_repeat",
    N_(
        "Haga que una segunda ejecución dé por bueno el trabajo de la primera y siga: por ejemplo, con "
        "`get_or_create` o `INSERT … ON CONFLICT DO NOTHING` en vez de una inserción que choca con su clave única."
    ),
    N_("La tarea debe distinguir su propia repetición de un conflicto con otra petición."),
)

NOT_IDEMPOTENT = Cause(
    "not_idempotent",
    N_("tarea no idempotente"),
    "faq.html#faq-acks-late-vs-retry",
    [IDEMPOTENCY_KEY, ACCEPT_REPEAT],
    Trial.WORKER_KILL,
    settings={
        "rerun": N_(
            "Una tarea que empezó y no llegó a confirmarse se ejecuta otra vez tras una caída o una desconexión, así "
            "que debe ser idempotente."
        )
    },
    evidence={
        "several_effects": N_("El testigo tiene más de un efecto de la petición."),
        "rerun_failed": N_("Tras la caída, la tarea se ejecutó otra vez y falló con «{error}»."),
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
LET_RETRY_PASS = Advice(
    "let_retry_pass",
    N_(
        "`self.retry()` publica el reintento y lanza `Retry`, que es una `Exception`. Ponga `except Retry: raise` "
        "antes de `except Exception`, o saque la llamada del `try`."
    ),
    N_("Cada intento tiene entonces un solo reintento, así que un fallo pasajero agota antes las oportunidades."),
)
RETRIED_TWICE = Cause(
    "retried_twice",
    N_("reintento capturado y repetido"),
    "userguide/tasks.html#task-retry",
    [LET_RETRY_PASS],
    evidence={"retries": N_("Reintentos publicados: {n}; ejecuciones que reintentaron: {runs}; terminadas: {ends}.")},
)


@RETRIED_TWICE.detects(Outcome.EFFECT_TWICE, Outcome.STARTED_TWICE, rank=Rank.SPECIFIC)
def _detect_double_retry(_context: Context, ending: Ending, task: Task) -> Case | None:
    evidence = Fact.of("retries", n=task.resent, runs=task.retried, ends=task.finished)
    return RETRIED_TWICE.blame(evidence) if ending.cause is Reason.RETRIED_TWICE else None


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
