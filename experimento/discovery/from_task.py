"""`init --task`: write an experiment file from the records of the running workers. Nothing is run."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from celery_accounting.credentials import find_secret_words
from comun.config.durations import spoken
from comun.config.settings import get_user_environment, variable
from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.inputs.variables import VARIABLE
from comun.secrets import is_secret
from comun.text import clean
from experimento.causes.discarded import describe_unknown_task
from experimento.discovery import applications, toml_text
from experimento.discovery.command_secrets import protect_command, protect_template
from experimento.discovery.draft import Draft
from experimento.discovery.from_curl import DiscoveryRequest, explain_enabling_journals, format_header
from experimento.discovery.observation import JournalObserver
from experimento.discovery.reporter import Reporter
from experimento.discovery.vault import Vault
from experimento.journal.worker_records import read_beats
from experimento.journal.workers import Worker
from experimento.system.file import env_file
from experimento.system.preparation import TICK_WARNING


class TaskRequest(NamedTuple):
    """The options of `init --task`. None leaves a value to the worker's `beat_schedule`."""

    task: str
    args: list[Any] | None = None
    kwargs: dict[str, Any] | None = None
    every: float | None = None  # seconds
    prepare: str | None = None


def discover_task(order: DiscoveryRequest, request: TaskRequest, report: Reporter) -> tuple[str, str]:
    """Return the texts of the file and of its `env_file`, which may be empty. Raises ConfigurationError."""
    environment = get_user_environment()
    observer = JournalObserver("", order.journals, environment)
    # No request shows which application is meant, so a worker elsewhere on this machine is not taken for it.
    folders = observer.given or observer.own_folders
    recorded = applications.group_workers(folders).values()
    running = [worker for group in recorded for worker in group if worker.is_alive is not False]
    if not running:
        why = _(
            "Ningún trabajador en marcha lleva diario en esta carpeta. Si aún está arrancando, espere. Si está en "
            "otra, indíquela con --journals."
        )
        raise ConfigurationError(f"{why} {explain_enabling_journals(observer.nearby)}")
    owners = _find_owners(request.task, running)
    vault = Vault(variable)
    put = {key: value for key, value in request._asdict().items() if value is not None}
    put |= {key: _protect(key, put[key], vault) for key in ("args", "kwargs") if key in put}
    if request.prepare:
        put["prepare"] = protect_command("PREPARE_SECRET", request.prepare, vault)
    put["in_worker"] = True
    if interval := _choose_interval(request, owners):
        put["every"] = f"{interval:.10g}s"
    draft = Draft(order.file.resolve().parent, vault, environment, report.found, report.missing)
    workers = [worker for worker in running if applications.is_same_application(worker, owners)]
    draft.add_workers(workers, folders, order.broker, order.transport_options)
    _describe_task(request, interval, folders, report)
    lines = [*format_header(order, vault), *toml_text.format_table("[put]", put), *draft.lines, ""]
    return "\n".join(lines), env_file.format_variables(vault.values)


def _find_owners(task: str, workers: Sequence[Worker]) -> list[Worker]:
    """Return the workers that have a task. Raises ConfigurationError."""
    owners = [worker for worker in workers if task in worker.tasks]
    if not owners:
        raise ConfigurationError(describe_unknown_task(task, workers))
    if not applications.is_one_application(owners):
        raise ConfigurationError(_("Varias aplicaciones tienen esa tarea. Elija una con --journals."))
    return owners


def _choose_interval(request: TaskRequest, workers: Sequence[Worker]) -> float:
    if request.every is not None:
        return request.every
    return next(filter(None, (worker.intervals.get(request.task) for worker in workers)), 0.0)


def _describe_task(request: TaskRequest, interval: float, folders: Sequence[Path], report: Reporter) -> None:
    if interval:
        report.found(_("Tarea periódica: {task}, cada {time}.", task=clean(request.task), time=spoken(interval)))
        report.missing(_(TICK_WARNING))
    elif request.every is None:
        report.missing(
            _("No consta ningún intervalo de {task}. Si es periódica, indíquelo con --every.", task=clean(request.task))
        )
    if not request.prepare:
        report.missing(_("Si la tarea necesita datos nuevos en cada ejecución, créelos con --prepare."))
    for beat in read_beats(folders):
        if beat.is_alive and request.task in beat.sent:
            report.missing(
                _("Beat publica esta tarea desde {beat}. Deténgalo antes de la prueba.", beat=clean(beat.label))
            )


def _protect(name: str, value: Any, vault: Vault) -> Any:
    """Replace the secrets in an option's value with variables. Raises ConfigurationError."""
    if value is None:
        raise ConfigurationError(_("TOML no tiene «null»: omita ese argumento."))
    if isinstance(value, Mapping):
        return {key: _protect(key, item, vault) for key, item in value.items()}
    if isinstance(value, list):
        return [_protect(name, item, vault) for item in value]
    if not isinstance(value, str) or not value:
        return value
    if VARIABLE.search(value):
        return protect_template(f"{name}_SECRET", value, vault)
    return vault.variable(name, value) if is_secret(name) or find_secret_words([value]) else value
