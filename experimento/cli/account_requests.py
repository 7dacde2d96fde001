"""The work of `account`: gather the evidence that the options name, and write the reports."""

import re
from collections.abc import Callable, Iterator
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from celery_accounting.secret_patterns import MASK
from comun.brokers.connection import connect
from comun.config.settings import Settings
from comun.errors import ConfigurationError, StoreUnavailable, SuiteError
from comun.i18n.figures import count
from comun.i18n.language import _
from comun.reasons import describe_error
from comun.text import clean
from experimento.account.collect import AccountQuery, wait_for_account
from experimento.account.effects import CombinedWitness
from experimento.account.graph import TaskGraph, build_task_graph, render_mermaid
from experimento.account.outcomes import Account
from experimento.account.waiting import examine_queues
from experimento.account.witnesses.lines import CommandWitness
from experimento.account.witnesses.result_backend import ResultBackends
from experimento.cli.localized import was_given
from experimento.cli.options.ids import IdLines
from experimento.cli.options.output import EXTENSIONS
from experimento.exits import Exit
from experimento.journal.gaps import Damage
from experimento.journal.reader import Journals
from experimento.journal.segments import find_load_folders
from experimento.journal.worker_records import read_workers
from experimento.journal.workers import select_current_workers
from experimento.output.progress import ProgressBar, make_console
from experimento.output.terminal import echo, print_document
from experimento.reports import account as render
from experimento.reports.formats import write_report
from experimento.runs import records
from experimento.system.evidence import sources
from experimento.system.evidence.application import ApplicationEvidence, get_declared_longest
from experimento.system.file.schema import Witness
from experimento.system.reading import System

JOURNALS = Path("celery-accounting")  # default journal directory of celery_accounting
_USUAL_REDIS = re.compile(r"redis://[\w.-]+(?::6379)?((?:/\d*)?)")
RENDERERS: dict[str, Callable[[Account, TaskGraph], str]] = {  # renderers by file extension
    ".html": render.render_page,
    ".json": lambda account, graph: "".join(render.stream_json(account, graph)),
    ".md": render.render_markdown,
    ".mmd": lambda _account, graph: render_mermaid(graph),
    ".xml": lambda account, _graph: render.render_junit(account, datetime.now(UTC)),
}


def account_for_requests(
    *,
    folders: tuple[Path, ...],
    described: System | None,
    url: str,
    prefix: str,
    witness: str,
    ids: list[str] | None,
    longest: float,
    wait: float,
    outs: tuple[Path, ...],
    transport_options: dict[str, Any] | None,
    result_backend: str,
    runs: Path,
    form: str,
) -> Exit:
    """Account for the application's requests and print the report."""
    extra_witnesses = [("--witness", 1, CommandWitness(witness))] if witness else []
    if described:
        evidence = ApplicationEvidence(described, Settings.load(), extra=extra_witnesses)
        journals, query = evidence.question(None, wait)
        # The command line overrides the file. BROKER_URL does not, because the file can refer to that variable itself.
        journals = Journals(folders or journals.folders, journals.ignore)
        if was_given("url") or (journals.folders and described.tables.app is None):
            query = replace(query, broker_url=url)
        if was_given("longest"):
            query = replace(query, longest=longest)
    else:
        journals = Journals(folders or (JOURNALS,))
        query = AccountQuery(
            url, "", CombinedWitness(extra_witnesses) if extra_witnesses else None, None, longest, wait
        )
        if click.get_current_context().get_parameter_source("url") is ParameterSource.DEFAULT:
            query = _use_recorded_broker(query, journals)
    query = _apply_broker_options(query, prefix, transport_options or {})
    if result_backend:
        backend = sources.make_backend_reader(Witness(result_backend=result_backend, times=1), Path.cwd())
        backends = query.results.backends if query.results else []
        query = replace(query, results=ResultBackends([*backends, ("--result-backend", backend)]))
    try:
        if journals.folders:
            journals.check()
            journals = Journals((*journals.folders, *find_load_folders(journals.folders)), journals.ignore)
        elif ids is None or not (query.witness or query.results):
            raise ConfigurationError(_("el archivo no tiene [app]: hacen falta diarios, o bien --ids y un testigo"))
        if isinstance(ids, IdLines):
            ids = ids.ids(lambda: _read_known_ids(journals))
        if described and ids is not None:
            ids = list(evidence.known_as(ids, wait).values())
        account = _wait_with_progress(journals, replace(query, accepted=ids))
        if ids is None and (recorded_requests := _find_recorded_requests(account, runs)):
            explained = {gap.name for gap in account.gaps}
            account = _wait_with_progress(
                journals, replace(query, accepted=list(dict.fromkeys([*account.endings, *recorded_requests])))
            )
            gaps = (gap for gap in account.gaps if gap.damage is not Damage.PUBLISHER or gap.name not in explained)
            account = replace(account, gaps=tuple(gaps))
    except OSError as exc:
        raise SuiteError(describe_error(exc)) from exc
    declared = longest if was_given("longest") else get_declared_longest(described)
    account = examine_queues(account, query.broker, longest=declared)
    _write_reports(account, journals, form, outs)
    return render.choose_exit_code(account)


def _write_reports(account: Account, journals: Journals, form: str, outs: tuple[Path, ...]) -> None:
    """Print the account in the format `form`, and save it to each file in the format of its extension."""
    task_graph = build_task_graph(account)
    if form == "text":
        print_document(render.build_report(account, task_graph, journals.unreadable))
    else:
        suffix = next(suffix for suffix in RENDERERS if EXTENSIONS[suffix] == form)
        click.echo(RENDERERS[suffix](account, task_graph))
    for path in outs:
        renderer = render.stream_json if path.suffix == ".json" else RENDERERS[path.suffix]  # JSON may be huge
        write_report(path, renderer(account, task_graph))


def _find_recorded_requests(account: Account, runs: Path) -> list[str]:
    """Return the accepted requests of the stored loads that explain every gap in the journals, if there are such loads.

    A load's records stand in for its journal, which earlier releases did not write.
    """
    if not account.gaps or any(gap.damage is not Damage.PUBLISHER for gap in account.gaps):
        return []
    names = {gap.name for gap in account.gaps}
    loads = []
    for plan in runs.glob(f"**/{records.PLAN}"):
        try:
            if records.read_plan(plan.parent).get("request") in names:
                loads.append(records.read_records(plan.parent))
        except records.RunTooLarge as exc:
            echo(_("Aviso: se omite {why}", why=exc), err=True)
        except records.UnreadableRun:
            continue
    if not loads:
        return []
    unpublished = {
        task_id for task_id, task in account.tasks.items() if task.name in names and task.published <= task.resent
    }
    requests = [record for load in loads if any(record.id in unpublished for record in load) for record in load]
    if not unpublished <= {record.id for record in requests}:
        return []
    return [record.id for record in requests if record.id and record.outcome is records.RequestOutcome.ACCEPTED]


def _read_known_ids(journals: Journals) -> Iterator[str]:
    journals.read()
    return journals.ids()


def _use_recorded_broker(query: AccountQuery, journals: Journals) -> AccountQuery:
    """Use the first broker of the workers' records that answers. Raises ConfigurationError or StoreUnavailable.

    A record has no login, so this is enough only for a broker that needs none, or has RabbitMQ's default.
    """
    workers = [worker for worker in select_current_workers(read_workers(journals.folders)) if worker.broker_url]
    candidates = {worker.broker_url.replace(f"{MASK}@", ""): worker.broker_options for worker in reversed(workers)}
    for url, options in list(candidates.items()):
        if address := _USUAL_REDIS.fullmatch(url):  # a container's name, whose port may be published here
            candidates.setdefault(f"redis://127.0.0.1:6379{address[1]}", options)
    errors = []
    for url, options in candidates.items():
        candidate = replace(query, broker_url=url, transport_options=options)
        try:
            with connect(candidate.broker):
                return candidate
        except (ConfigurationError, StoreUnavailable) as exc:
            errors.append(exc)
    if errors:
        message = _("los diarios nombran el broker {url}: {why}. Indique su dirección completa con --broker",
                    url=clean(workers[-1].broker_url, 200), why=str(errors[0]).rstrip("."))  # fmt: skip
        raise type(errors[0])(message) from errors[0]
    return query


def _apply_broker_options(query: AccountQuery, prefix: str, options: dict[str, Any]) -> AccountQuery:
    """Apply `--prefix` and `--transport-options`. Raises ConfigurationError where they would have no effect."""
    if (prefix or options) and not query.broker_url:
        raise ConfigurationError(_("--prefix y --transport-options necesitan un broker (--broker)"))
    if prefix and query.broker.is_rabbitmq:
        raise ConfigurationError(_("--prefix solo vale para Redis; en RabbitMQ el vhost va en la dirección"))
    prefix = prefix or ("" if was_given("prefix") else options.get("global_keyprefix", query.prefix))
    return replace(query, prefix=prefix, transport_options={**query.transport_options, **options})


def _wait_with_progress(journals: Journals, query: AccountQuery) -> Account:
    bytes_read = 0
    with ProgressBar(make_console(), _("Leyendo los diarios"), journals.size()) as bar:

        def show_progress(length: int) -> None:
            nonlocal bytes_read
            bytes_read += length
            bar.update(bytes_read, _("{n} eventos", n=count(journals.events)))

        return wait_for_account(
            journals,
            query,
            reading=show_progress,
            waiting=lambda account: bar.update(bytes_read, render.format_totals(account)),
        )
