"""A chord's body is never sent, because the result backend lost count of its header."""

from itertools import pairwise

from celery_accounting.event import Role
from comun.i18n.language import N_
from experimento.account.outcomes import Ending, Outcome, Reason
from experimento.account.workflow import is_poller
from experimento.causes.acknowledgement import FIX_CRASH, KILLED_CHILD
from experimento.causes.model import Advice, Case, Cause, Context, Fact, Rank
from experimento.journal.tasks import SECOND, Stage, Task
from experimento.journal.workers import Worker

_MORE_RESULTS = N_("El backend de resultados ocupa más espacio.")
LONGER_RESULTS = Advice(
    "longer_results",
    N_("Suba `result_expires` por encima de la duración de toda la cabecera del chord, con su espera en la cola."),
    _MORE_RESULTS,
)
LONGER_CHORDS = Advice(
    "longer_chords",
    N_(
        "Suba `result_chord_expires` por encima de la duración de toda la cabecera del chord, con su espera en la cola."
    ),
    _MORE_RESULTS,
)
KEEP_RESULTS = Advice(
    "keep_results", N_("Ponga `ignore_result=False` en las tareas de la cabecera del chord."), _MORE_RESULTS
)
CHECK_BACKEND = Advice(
    "check_backend",
    N_(
        "Compruebe que todos los procesos usan el mismo backend de resultados, y que este no se reinicia, se vacía ni "
        "desaloja claves durante un chord."
    ),
    N_("El backend de resultados necesita la misma persistencia que el broker."),
)

CHORD_BODY_UNSENT = Cause(
    "chord_body_unsent",
    N_("cuerpo de un chord sin enviar"),
    "userguide/canvas.html#chord-important-notes",
    (LONGER_RESULTS, LONGER_CHORDS, KEEP_RESULTS, CHECK_BACKEND),
    evidence={
        "header_expired": N_(
            "La cabecera del chord pasó {seconds} sin que terminara ninguna tarea, y su contador caduca a los {limit}: "
            "`{body}` nunca se envió."
        ),
        "header_ignored": N_(
            "`{task}` no guarda su resultado, así que `celery.chord_unlock` espera sin fin y `{body}` nunca se envía."
        ),
        "header_finished": N_(
            "La cabecera del chord terminó y `{body}` nunca se envió. La evidencia no dice cómo perdió la cuenta el "
            "backend de resultados."
        ),
    },
    settings={
        "chord": N_(
            "Si pasan {seconds} sin que termine una tarea de la cabecera de un chord, su cuerpo nunca se envía."
        )
    },
)


@CHORD_BODY_UNSENT.advises
def _choose_remedy(worker: Worker, _task: str) -> Advice:
    return LONGER_RESULTS if worker.chord_expires == worker.result_expires else LONGER_CHORDS


@CHORD_BODY_UNSENT.detects(Outcome.UNDER_WAY, Outcome.LOST, rank=Rank.SPECIFIC)
def _detect(context: Context, ending: Ending, task: Task) -> Case | None:
    """Diagnose a chord whose header finished, or whose poller can never see it finish."""
    is_polling = ending.fate is Outcome.UNDER_WAY and is_poller(task)
    body = next((successor for successor in task.successors if successor.role is Role.CHORD), None)
    if body is None or not (is_polling or (ending.fate, ending.cause) == (Outcome.LOST, Reason.BODY_UNSENT)):
        return None
    members = [member for member in context.members[body] if not is_poller(member)]
    if is_polling:
        return _find_ignored_result(context, members, body.name)
    if any(member.was_killed_after_result for member in members):  # it died before it could publish the body
        return KILLED_CHILD.blame(Fact("child_died"), remedy=FIX_CRASH)
    worker = context.worker_of(task)
    # The result backend renews the counter's expiry whenever a member finishes.
    times = sorted([min(member.first for member in members), *(member.ended for member in members if member.ended)])
    idle_time = max((later - earlier for earlier, later in pairwise(times)), default=0) / SECOND
    if worker and worker.chord_expires and idle_time >= worker.chord_expires:
        expiry = Fact.of("header_expired", seconds=idle_time, limit=worker.chord_expires, body=body.name)
        return CHORD_BODY_UNSENT.blame_worker(worker, task, expiry)._replace(weight=idle_time)
    evidence = (Fact.of("header_finished", body=body.name), *(() if worker else (Fact("no_settings"),)))
    return CHORD_BODY_UNSENT.blame(*evidence, remedy=CHECK_BACKEND)


def _find_ignored_result(context: Context, members: list[Task], body: str) -> Case | None:
    for member in members:
        worker = context.worker_of(member)
        if member.stage is Stage.FINISHED and worker and worker.task(member.name).ignore_result:
            evidence = Fact.of("header_ignored", task=member.name, body=body)
            return CHORD_BODY_UNSENT.blame(evidence, remedy=KEEP_RESULTS)
    return None
