"""Read an application's worker records, journals and broker. Nothing is changed."""

import hashlib
import re
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from math import inf
from urllib.parse import urlsplit

from celery_proof.diagnosis.deployment import CONSUMER_TIMEOUT, Deployment, Expected, name_publishers
from celery_proof.diagnosis.hold_time import find_longest_run, list_computed_delays
from celery_proof.diagnosis.model import ENDED_UNCOMMITTED, Acceptance, DiagnosisReport
from celery_proof.diagnosis.planning import plan_patch
from celery_proof.diagnosis.risks import collect_settings, list_accepted_predictions, list_risks
from celery_proof.diagnosis.running_code import (
    PUBLISHER_SILENCE,
    drop_replaced_workers,
    select_current_publishers,
    select_running,
)
from celery_proof.diagnosis.timings import Timing, measure_timings
from celery_proof.diagnosis.unmatched import check_task_names
from comun.causes import Code
from comun.errors import ConfigurationError, StoreUnavailable, SuiteError
from comun.i18n.language import _
from comun.installation import read_version, shell_join
from comun.reasons import describe_error
from experimento.account.brokers import snapshot
from experimento.account.collect import AccountQuery, take_account
from experimento.account.evidence import BrokerDetails, QueueWait
from experimento.account.waiting import examine_queues
from experimento.causes.model import LONG_HOLD, Fact
from experimento.journal.reader import Journals, stream_events
from experimento.journal.segments import find_load_folders
from experimento.journal.uncommitted import read_publications
from experimento.journal.worker_records import read_beats, read_publishers, read_workers
from experimento.journal.workers import (
    Publication,
    Publisher,
    Worker,
    collect_names,
    collect_versions,
    select_current_workers,
)
from experimento.system.containers import describe_unreadable_journals, inspect_container, list_containers
from experimento.system.evidence.application import get_declared_longest
from experimento.system.file.schema import Put
from experimento.system.reading import System

_MAX_NAMES = 5


def read_current_workers(system: System) -> list[Worker]:
    """Return the running workers, or else the last recorded ones. Raises ConfigurationError without any record."""
    if system.tables.app is None:
        raise ConfigurationError(_explain_missing_app(system))
    recorded = read_workers(system.journals, list_containers(system))
    if any(process.exec for process in system.tables.process):
        recorded = drop_replaced_workers(recorded, system.journals)
    if all(worker.is_alive is False for worker in recorded) and (why := describe_unreadable_journals(system)):
        raise ConfigurationError(why)
    if workers := select_current_workers(recorded):
        return workers
    raise ConfigurationError(
        _(
            "en {folders} ningún trabajador ha registrado sus ajustes. Revise «journals» en [app], instale en la "
            "aplicación el celery_accounting de esta versión y reinicie sus trabajadores (docs/es/accounting.md)",
            folders=", ".join(map(str, system.journals)),
        )
    )


def inspect_deployment(
    system: System, workers: Sequence[Worker], *, long_hold: float = LONG_HOLD, since: float = inf
) -> tuple[DiagnosisReport, Deployment]:
    """Return the diagnosis that the settings and the journals allow, and the facts that it rests on.

    `long_hold` is as in `Expected`. Effects recorded after the epoch time `since` are of the present code, even if a
    proof has ended their process.
    """
    notes = [Fact("no_worker")] if all(worker.is_alive is False for worker in workers) else []
    if any(worker.configuration is None for worker in workers):
        notes.append(Fact("old_record"))
    for process in (process for process in system.tables.process if process.exec):
        try:
            inspect_container(process, system.folder)
        except SuiteError as exc:
            notes.append(Fact.of("container_down", why=str(exc)))
    broker = BrokerDetails()
    try:
        broker = snapshot.read_snapshot(system.broker, ()).details
    except (ConfigurationError, StoreUnavailable) as exc:
        notes.append(Fact("broker_unread", {"why": str(exc)}))
    else:
        if system.broker.is_redis and None in (broker.append_only, broker.eviction_policy):
            notes.append(Fact("persistence_unknown"))
    timings: Mapping[str, Timing] = {}
    queues: Mapping[str, QueueWait] = {}
    now = time.time()
    publications = read_publications(system.journals)
    uncommitted = [publication for publication in publications if publication.uncommitted and publication.time >= since]
    try:
        if earlier := [
            publication for publication in publications if publication.uncommitted and publication.time < since
        ]:
            uncommitted += select_running(earlier, system.journals, list_containers(system), now)
        timings = measure_timings(stream_events(Journals(tuple(system.journals))), broker.etas)
        queues = _examine_queues(system, workers) if broker.transport else {}
    except (ConfigurationError, StoreUnavailable) as exc:
        notes.append(Fact.of("journals_unread", why=str(exc)))
    except OSError as exc:
        notes.append(Fact.of("journals_unread", why=describe_error(exc)))
    unexplained = (queue for queue, wait in queues.items() if wait.cause and wait.cause.code is Code.UNKNOWN)
    notes += (Fact.of("unexplained_wait", queue=queue) for queue in unexplained)
    expected = replace(_read_expectations(system), long_hold=long_hold)
    beats = read_beats(system.journals)
    recorded = read_publishers(system.journals)
    publishers = select_current_publishers(recorded, now)
    deployment = Deployment(
        workers, expected, broker.append_only, broker.eviction_policy, timings, beats, queues, publishers, uncommitted
    )
    report = DiagnosisReport(
        name=system.tables.name,
        file=str(system.file.resolve()),
        time=now,
        versions=collect_versions(workers),
        settings=collect_settings(
            workers, append_only=broker.append_only, eviction_policy=broker.eviction_policy, publishers=publishers
        ),
        risks=(),
        notes=tuple(notes),
        unexamined=(
            *_list_unexamined(deployment),
            *_list_unexamined_publishers(publishers, recorded, now),
            *_list_unexamined_commits(publications, uncommitted, now),
        ),
        names=collect_names(workers),
        registered_tasks=tuple(sorted({task for worker in workers for task in worker.own_tasks})),
        entry_point=identify_entry_point(system.tables.put) if system.tables.put else "",
    )
    return add_risks(report, system, deployment), deployment


def identify_entry_point(put: Put) -> str:
    """Return a checksum of the code that a request calls. `/orders/1` and `/orders/2?a=b` on any host have the same.

    It is too short to give away a secret in the path or the command.
    """
    route = re.sub(r"/\d+(?=/|$)", "/0", urlsplit(put.url).path)
    return hashlib.sha256(ascii((put.method, route, put.task, put.command)).encode()).hexdigest()[:4]


def add_risks(report: DiagnosisReport, system: System, deployment: Deployment) -> DiagnosisReport:
    """Give a report the risks of a deployment, apart from those that mean just an accepted outcome.

    A risk that a table names stays until `apply_acceptances`, which needs its severity.
    """
    tables = list_tables(system)
    expected = replace(deployment.expected, accepted=_list_accepted_outcomes(tables))
    deployment = deployment._replace(expected=expected)
    registered_tasks = {task for worker in deployment.workers for task in worker.tasks}
    return replace(
        report,
        suite_version=_read_suite_version(),
        risks=tuple(list_risks(deployment)),
        patch=plan_patch(deployment, tables),
        acceptances=tuple(_read_acceptances(system, deployment)),
        unmatched=tuple(check_task_names(system, registered_tasks | deployment.timings.keys())),
    )


def _read_suite_version() -> str:
    """Return the suite's version, or "?" for a copy of its packages that has no `pyproject.toml`."""
    try:
        return read_version()
    except OSError:
        return "?"


def _read_acceptances(system: System, deployment: Deployment) -> Iterator[Acceptance]:
    """Yield each `[[accept]]` table, with the risks of the settings that it sets aside."""
    names = {task for worker in deployment.workers for task in worker.tasks}
    names |= {process.name for process in system.tables.process}
    for table in list_tables(system):
        own = deployment._replace(expected=replace(deployment.expected, accepted=_list_accepted_outcomes([table])))
        risks = tuple(dict.fromkeys(diagnosis for diagnosis, _prediction in list_accepted_predictions(own)))
        yield replace(table, is_known=names.issuperset(table.named_tasks), risks=risks)


def list_tables(system: System) -> list[Acceptance]:
    """Return each distinct `[[accept]]` table of an experiment file."""
    return [Acceptance(**table.model_dump(exclude_none=True)) for table in dict.fromkeys(system.tables.accept)]


def _list_accepted_outcomes(tables: Sequence[Acceptance]) -> list[tuple[str, str]]:
    """Return the task and outcome of the tables whose outcome also accepts a risk of the settings."""
    return [(table.task, table.outcome) for table in tables if not (table.gaps or table.is_exact or table.overlaps)]


def _examine_queues(system: System, workers: Sequence[Worker]) -> Mapping[str, QueueWait]:
    """Return what waits now in the application's queues, and why."""
    broker = system.broker
    queues = {queue for worker in workers for queue in worker.queues}
    query = AccountQuery(broker.url, transport_options=broker.options, tls=broker.tls, queues=queues)
    account = take_account(Journals((*system.journals, *find_load_folders(system.journals))), query)
    return examine_queues(account, broker, longest=get_declared_longest(system), queues=queues).queues


def _list_unexamined(deployment: Deployment) -> Iterator[Fact]:
    """Yield what an all-clear does not cover."""
    yield from (Fact("task_code"), Fact("each_call"))
    unmeasured = sorted(
        {name for worker, name, _task in deployment.list_tasks() if find_longest_run(deployment, worker, name) is None}
    )
    for code, tasks in (("unmeasured", unmeasured), ("computed_delays", list_computed_delays(deployment))):
        more = f", … (+{len(tasks) - _MAX_NAMES})" if len(tasks) > _MAX_NAMES else ""
        if tasks:
            yield Fact.of(code, tasks=", ".join(f"`{name}`" for name in tasks[:_MAX_NAMES]) + more)
    if any(worker.transport == "redis" for worker in deployment.workers):
        yield Fact("redis_servers")
    if any(worker.uses_rabbitmq for worker in deployment.workers):
        yield Fact.of("rabbitmq_servers", timeout=deployment.expected.consumer_timeout)


def _list_unexamined_publishers(
    current: Sequence[Publisher], recorded: Sequence[Publisher], now: float
) -> Iterator[Fact]:
    """Yield which publishers an all-clear covers, and those that have ended lately without a successor."""
    yield Fact.of("other_publishers", publishers=name_publishers(current)) if current else Fact("no_publishers")
    roles = {publisher.role for publisher in current}
    recent = [publisher for publisher in recorded if now - publisher.seen <= PUBLISHER_SILENCE]
    if ended := [publisher for publisher in recent if publisher.role not in roles]:
        yield Fact.of("ended_publishers", publishers=name_publishers(reversed(ended)))


def _list_unexamined_commits(
    publications: Sequence[Publication], current: Sequence[Publication], now: float
) -> Iterator[Fact]:
    """Yield the tasks that an ended process has lately published before a commit, and none has published since."""
    latest = {
        publication.task: publication for publication in publications if now - publication.time <= PUBLISHER_SILENCE
    }
    for task in sorted(latest.keys() - {publication.task for publication in current}):
        if latest[task].uncommitted:
            yield Fact.of(ENDED_UNCOMMITTED, task=task, where=latest[task].where or "?")


def _read_expectations(system: System) -> Expected:
    app = system.tables.app
    put = system.tables.put
    tasks = [put.task, *(hop.task for hop in system.tables.hop)]
    return Expected(
        deadline=system.tables.require.deadline,
        longest=get_declared_longest(system),
        tasks=list(dict.fromkeys(filter(None, tasks))),
        queues=put.known_queues,
        consumer_timeout=app.consumer_timeout if app else CONSUMER_TIMEOUT,
        periodic_task=system.tables.periodic_task,
        ignored=app.ignore if app else (),
    )


def _explain_missing_app(system: System) -> str:
    cause = _("{file}: falta la tabla [app], que dice dónde están los diarios de la aplicación", file=system.file)
    if not system.tables.put.url:
        return cause
    advice = _(
        "«init» la escribe cuando ve que la petición publica una tarea. Si faltaban los diarios, actívelos y repita "
        "«init --curl» con --force. Si la petición solo funciona una vez, como un registro:"
    )
    arguments = shell_join("--vary", "auto", "--out", str(system.file))
    command = _("python -m experimento init {arguments}", arguments=arguments)
    return f"{cause}.\n{advice}\n  {command}"
