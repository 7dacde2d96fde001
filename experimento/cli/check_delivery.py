"""The part of `check` that follows an accepted request to its end, in the ledger or in journals and witnesses."""

import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

from rich.console import Console

from comun.config.durations import spoken
from comun.config.settings import Settings
from comun.consumers import describe_problems
from comun.errors import ConfigurationError, StoreUnavailable, SuiteError
from comun.i18n.figures import count
from comun.i18n.language import N_, _, ngettext
from comun.installation import accounting_install_command
from comun.store.role_errors import describe_errors
from comun.text import clean
from experimento.account.directory import may_stand_for_request
from experimento.account.effects import advise_on_other_ids, advise_on_task_ids
from experimento.account.evidence import Source
from experimento.account.outcomes import Account, Outcome, Reason
from experimento.account.structure import collect_end_times
from experimento.account.waiting import examine_queues
from experimento.causes.catalogue import DIAGNOSES
from experimento.causes.endings import describe_ending, describe_waits, format_outcome
from experimento.journal.siblings import Siblings
from experimento.journal.tail import JournalEntry
from experimento.journal.tasks import SECOND, Stage, Task, find_request
from experimento.journal.trace import Trace
from experimento.journal.worker_records import read_beats
from experimento.reports import account as render
from experimento.runs import trails
from experimento.runs.records import Record
from experimento.runs.settling import SettleLimits, SettleTimer
from experimento.stats.formatting import format_duration
from experimento.supervision import running
from experimento.supervision.external_workers import read_consumers, read_errors, read_services
from experimento.system.containers import describe_unreadable_journals
from experimento.system.evidence import sources
from experimento.system.evidence.application import ApplicationEvidence, get_declared_longest
from experimento.system.evidence.delivery import wait_for_delivery
from experimento.system.reading import System

MAY_BE_OWN_FAULT = N_("Puede ser un fallo del propio sistema, así que esta petición no decide nada.")
CheckResult = tuple[bool | None, str]  # (passed, message); None is a warning


def follow_in_ledger(system: System, settings: Settings, record: Record, wait: float) -> Iterator[CheckResult]:
    """Follow a request to the suite's own call center through its ledger."""
    running_suite = running.find(settings)
    ids = [record.id or ""]
    for problem in describe_problems(
        [consumers for consumers in read_consumers(running_suite) if not consumers.is_supervised]
    ):
        yield False, problem
    try:
        wait_for_delivery(running_suite, ids, timer=SettleTimer(SettleLimits(wait)), console=Console(quiet=True))
        trail = next(iter(trails.read_ledger_trails(running_suite.logs_dir, ids).values()), None)
    except SuiteError as exc:
        yield False, f"[[witness]] {system.tables.witness[0].title}: {exc}"
        return
    if trail and trail.complete:
        elapsed = format_duration(trail.complete[-1] - record.intended)
        yield True, _("terminada en {time}, en {n} saltos", time=elapsed, n=len(trail.times))
    else:
        yield False, _("no terminó en {time}", time=spoken(wait))
        for problem in describe_errors(
            read_errors(running_suite), running_suite.processes, read_services(running_suite)
        ):
            yield False, problem


def _list_independent_tasks(system: System, name: str, published: Sequence[JournalEntry]) -> dict[str, str]:
    """Return the names, by id, of the tasks that were published during a request and lack its id."""
    if system.tables.app is None or system.tables.put.task:
        return {}
    events = [entry.event for entry in published]
    beats = {beat.process for beat in read_beats(system.journals)}
    siblings = Siblings({*system.tables.app.ignore}, set())
    found = siblings.select(events, Trace.of(name, published).tasks, beats, answered=len(events), closed=0)
    return {event.task: event.name for event in found}


def follow_in_application(
    system: System, settings: Settings, record: Record, wait: float, published: Sequence[JournalEntry]
) -> Iterator[CheckResult]:
    """Follow a request through another system's journals, broker and witnesses. `published` preceded the response."""
    evidence = ApplicationEvidence(system, settings)
    tables = system.tables
    if tables.app is None and not tables.witness:
        yield None, _("ni [app] ni [[witness]]: solo se conocerá la respuesta de cada petición")
        return
    if why := describe_unreadable_journals(system):
        yield False, f"[app] {why}"
        return
    request_id = record.id or ""
    try:
        name = evidence.known_as([request_id], wait)[request_id]
        independent = _list_independent_tasks(system, name, published)
        evidence.aliases = dict.fromkeys(independent, name)
        account = evidence.account([name], wait)
    except (ConfigurationError, StoreUnavailable) as exc:
        yield False, str(exc)
        return
    request = account.request(name)
    tasks = account.own_tasks
    request_tasks = {task_id: task for task_id, task in tasks.items() if find_request(task_id, tasks) == request}
    ending = account.endings[request]
    on_loss = None if tables.own_faults else False  # to drop the work may be the system's own fault
    is_witnessed = bool(independent and tables.witness) and ending.fate.is_done
    if independent:
        yield True, _("[app] tareas sin el id de la petición: {tasks}. «diagnose --prove» las sigue, y «load» no",
                      tasks=clean(", ".join(dict.fromkeys(independent.values())), 500))  # fmt: skip
    if tables.app is not None and not request_tasks and ending.cause is not Stage.QUEUED and not is_witnessed:
        configured = tables.app.journals
        journals = configured if isinstance(configured, str) else ", ".join(configured)
        yield on_loss, _("[app] {journals}: ningún diario conoce «{id}»; {instead}", journals=journals,
                         id=name, instead=_hint_at_latest_request(account))  # fmt: skip
    is_done = ending.fate in (Outcome.DONE, Outcome.STARTED_TWICE)
    for doubt in account.doubts:
        if doubt.source is Source.BROKER and (doubt.only is None or not is_done):
            yield False, f"[app] {doubt.reason}"
    task_names = list(dict.fromkeys(task.name for task in request_tasks.values()))
    yield from _check_hops(system, task_names, on_loss=on_loss)
    yield from _check_witnesses(
        evidence, name, request, request_tasks, is_doubted=ending.cause is Reason.WITNESS_DOUBTED, on_loss=on_loss
    )
    times = collect_end_times(account, task_names).get(request)
    elapsed = format_duration(times[-1] - record.intended) if times else "—"
    if is_done and tables.witness and not request_tasks:
        yield True, _("terminada, según los testigos")
    elif is_done:
        total = len(request_tasks)
        message = ngettext(
            "terminada en {time}, en {n} tarea",
            "terminada en {time}, en {n} tareas",
            total,
            time=elapsed,
            n=count(total),
        )
        yield True, message
    else:
        cause = describe_ending(ending, account.tasks.get(ending.task))
        yield on_loss, f"{format_outcome(ending.fate, 1)}: {cause}"
        yield from ((on_loss, line) for line in _explain_wait(system, account, record.intended / SECOND))
        if tables.own_faults:
            yield None, _(MAY_BE_OWN_FAULT)


def _check_witnesses(
    evidence: ApplicationEvidence,
    name: str,
    request: str,
    tasks: Mapping[str, Task],
    *,
    is_doubted: bool,
    on_loss: bool | None,
) -> Iterator[CheckResult]:
    """Ask each witness about a request that the client knows as `name`, and the journals as `request`.

    `on_loss` is the result for a witness that can be read, and does not know the request.
    """
    unknown = _("no conoce «{id}»", id=name)
    problems = list(evidence.silent(name, tasks))
    other_ids = [request]
    if len(tasks) == 1:
        other_ids += [task_id for task_id, task in tasks.items() if may_stand_for_request(task)]
    other_problems = {other: list(evidence.silent(other, tasks)) for other in other_ids if other != name}
    own_problems = dict(replace(evidence, aliases={}).silent(name, tasks)) if evidence.aliases else {}
    for index, table in enumerate(evidence.system.tables.witness):
        title, problem = problems[index]
        known_ids = [other for other, answers in other_problems.items() if answers[index] == (title, "")]
        label = f"[[witness]] {title}: "
        passed = on_loss if problem.startswith(unknown) else False
        if not problem:
            by_alias = _("la conoce solo por el id de una de esas tareas, así que «load» no podrá confirmarla")
            yield True, label + (by_alias if own_problems.get(title) else _("la conoce"))
        elif known_ids:
            yield True, label + _("la conoce como «{id}»", id=known_ids[0])
        elif request in tasks and not sources.reads_states(table):
            yield passed, f"{label}{problem.removesuffix('.')}. {advise_on_task_ids()}"
        elif is_doubted and problem == unknown:  # nothing else explains its silence
            yield passed, f"{label}{problem}. {advise_on_other_ids()}"
        else:
            yield passed, label + problem


def _check_hops(system: System, task_names: Sequence[str], *, on_loss: bool | None) -> Iterator[CheckResult]:
    for hop in system.tables.hop:
        if hop.task in task_names:
            yield True, f"[[hop]] {hop.task}"
        elif not hop.optional:
            yield (
                on_loss,
                _(
                    "[[hop]] {task}: no se observó esta tarea; tareas observadas: {seen}",
                    task=hop.task,
                    seen=", ".join(task_names) or "—",
                ),
            )


def _explain_wait(system: System, account: Account, sent_at: float) -> Iterator[str]:
    """Yield why the request is still under way, and the age of the oldest message in its queue.

    If no journal records that age, the age of this request is used.
    """
    if not account.of(Outcome.UNDER_WAY):
        return
    account = examine_queues(account, system.broker, longest=get_declared_longest(system))
    for finding in render.describe_findings(account):
        text = finding["text"]
        yield f"{DIAGNOSES[finding['diagnosis']].title}: {text['evidence']} {text['remedy']}"
    own_age = time.time() - sent_at
    queues = {queue: replace(wait, age=wait.age or own_age) for queue, wait in account.queues.items()}
    yield from describe_waits(replace(account, queues=queues))


def _hint_at_latest_request(account: Account) -> str:
    """Return a hint that names the journals' latest request, which shows the kind of id they use."""
    latest = max(account.sample.items(), key=lambda item: item[1].at, default=None)
    if latest is None:
        return _(
            "están vacíos: instale celery_accounting en el entorno de la aplicación ({command}) y arranque sus "
            "procesos con CELERY_LOADER=celery_accounting.loader:Loader",
            command=accounting_install_command(),
        )
    request = find_request(latest[0], account.sample)
    return _("la última petición que conocen es «{id}» (véase CELERY_ACCOUNTING_ID, o [request.known_as])", id=request)
