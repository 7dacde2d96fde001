"""A task is published before its transaction commits, so a worker may look for a row that it cannot see yet."""

import re
from collections.abc import Iterable

from comun.i18n.language import N_
from experimento.account.outcomes import Ending, Outcome
from experimento.causes.model import Advice, Case, Cause, Context, Fact, Rank
from experimento.causes.task_error import TASK_ERROR
from experimento.journal.tasks import SECOND, Task
from experimento.journal.workers import Publication

_SAME_PUBLICATION = 5.0  # seconds between a publication's line in the effects file and its line in the journal
_MAX_ANCESTORS = 100
_MISSING_ROW = re.compile(  # in `Type: message`, where the journal may have left out the message
    r"""
    ^(?: \w*DoesNotExist | NoResultFound | ObjectDeletedError | Http404 | ForeignKeyViolation\w*
       | (?:Record|Row|Object|Document|Entity|Instance)?NotFound(?:Error)? )(?::|$)
    | ^\w+:\ 404(?::|\ Not\ Found:)                     # Starlette's and Werkzeug's `abort`, and no HTTP client's
    | matching\ query\ does\ not\ exist | No\ row\ was\ found
    | (?i: violates\ foreign\ key | foreign\ key\ constraint\ fail | ForeignKeyViolation )
    """,
    re.VERBOSE,
)
_STILL_REFERENCED = re.compile(r"update or delete on table|delete or update a parent row")  # the row does exist
_MAYBE_MISSING_ROW = re.compile(
    r"'NoneType' object (?:has no attribute|is not subscriptable)|cannot unpack non-iterable NoneType"
)

_GAP = N_(
    "Una caída entre el commit y la publicación pierde entonces la tarea. Para evitarlo, guárdela en una tabla de "
    "pendientes (outbox) en la misma transacción, y publíquela desde otro proceso."
)
PUBLISH_ON_COMMIT = Advice(
    "publish_on_commit",
    N_(
        "Publique después del commit. En Django: `transaction.on_commit(functools.partial(task.delay, order.pk))`, o "
        "`task.delay_on_commit(order.pk)` si la tarea es una `DjangoTask`. Con SQLAlchemy o `sqlite3`, llame a "
        "`delay` después de `commit()`, fuera del bloque `with` de la transacción."
    ),
    _GAP,
)
CHECK_COMMIT = Advice(
    "check_commit",
    N_(
        "Si la fila se escribe en la transacción que publica la tarea, publique después del commit: en Django, con "
        "`transaction.on_commit` o, desde Celery 5.4, `delay_on_commit`; con SQLAlchemy, después de `commit()`. "
        "`diagnose --prove` lo comprueba y da las líneas. Si no, corrija el error de la tarea."
    ),
    _GAP,
)

_OPEN_TRANSACTION = N_(
    "`{task}` se publicó en `{where}` cuando la escritura en `{table}` de `{written}` aún no tenía commit. Un "
    "trabajador puede ejecutarla antes de que esa escritura se vea, o aunque la transacción se deshaga."
)
PUBLISHED_BEFORE_COMMIT = Cause(
    "published_before_commit",
    N_("tarea publicada antes del commit"),
    "userguide/tasks.html#database-transactions",
    [PUBLISH_ON_COMMIT, CHECK_COMMIT],
    evidence={
        "open_transaction": _OPEN_TRANSACTION,
        "row_missing": N_("Su primera ejecución terminó con «{error}», como cuando una tarea no encuentra su fila."),
        "row_found_later": N_("Un reintento terminó bien."),
    },
    settings={"open_transaction": _OPEN_TRANSACTION},
    is_observed=True,
)


@PUBLISHED_BEFORE_COMMIT.detects(Outcome.FAILED, rank=Rank.FALLBACK)
def _detect_failure(context: Context, ending: Ending, task: Task) -> Case | None:
    return explain_missing_row(context, task) if ending.is_failure_of(task) and _may_miss_row(task.why) else None


def explain_missing_row(context: Context, task: Task) -> Case | None:
    """Return the case of a task whose first run did not find its row, unless an earlier run may have removed it."""
    steps = sorted(task.steps, key=lambda step: step.time)
    first, end, *_later = [*(step for step in steps if step.kind != "received"), None, None]
    if not (first and end and first.kind == "started" and end.kind in ("failed", "retried")):
        return None
    if not _may_miss_row(end.detail) or _may_be_a_copy(context, task):
        return None
    evidence = [Fact.of("row_missing", error=end.detail), *([Fact("row_found_later")] if task.finished else [])]
    publication = context.find_uncommitted(task.name, task.first / SECOND, _SAME_PUBLICATION)
    if publication and _MISSING_ROW.search(end.detail):
        return PUBLISHED_BEFORE_COMMIT.blame(*evidence, describe_publication(publication), error=end.detail)
    evidence += [describe_publication(publication)] if publication else []
    case = Case.undecided((PUBLISHED_BEFORE_COMMIT, TASK_ERROR), *evidence)
    return case._replace(remedy=CHECK_COMMIT, error=end.detail)


def shows_missing_row(evidence: Iterable[Fact]) -> bool:
    """Return whether a finding's error can only mean that its task did not find a row."""
    return any(fact.code == "row_missing" and _MISSING_ROW.search(str(fact.values["error"])) for fact in evidence)


def _may_miss_row(error: str) -> bool:
    return bool(_MISSING_ROW.search(error) or _MAYBE_MISSING_ROW.search(error)) and not _STILL_REFERENCED.search(error)


def _may_be_a_copy(context: Context, task: Task) -> bool:
    """Return whether a task was published twice, or descends from one that a crash made run again."""
    if task.publications > 1:
        return True
    for _generation in range(_MAX_ANCESTORS):
        if not task.parent or (parent := context.account.tasks.get(task.parent)) is None:
            break
        if parent.started > 1 + parent.retried or parent.error_type == "WorkerLostError":
            return True
        task = parent
    return False


def describe_publication(publication: Publication) -> Fact:
    """Return the fact that names the lines of a publication and of the write that it preceded."""
    write = publication.uncommitted
    table, written = (write.target, write.where) if write else ("", "")
    places = {"where": publication.where, "table": table, "written": written}
    return Fact.of("open_transaction", task=publication.task, **{name: text or "?" for name, text in places.items()})
