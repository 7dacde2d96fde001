"""Ask a worker to publish the task of `[put]`, or a copy. `celery_accounting.ticks` describes the files."""

import json
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from celery_accounting import pause
from celery_accounting.ticks import TICK, TickOutcome
from celery_proof.processes.agent_files import find_worker_folders, write_for_agent
from celery_proof.proof.model.evidence import Crash
from comun import files
from comun.errors import SuiteError
from comun.i18n.language import _
from comun.text import clean
from experimento.causes.discarded import describe_unknown_task
from experimento.journal.worker_records import read_workers
from experimento.processes.waiting import wait_until
from experimento.system.preparation import fill_arguments
from experimento.system.reading import System


def publish_in_worker(system: System, task_id: str, values: Mapping[str, str]) -> bool:
    """Return whether the task was published; False if its `apply_async` refused. Raises SuiteError or OSError."""
    put = system.tables.put
    given = put.model_dump(include={"args", "kwargs", "queue"}, exclude_unset=True)
    request = {"name": put.task, "id": task_id, **fill_arguments(given, values)}
    return _request_publication(system, request, *_choose_folder(system))


def publish_copy(system: System, held: Crash, task_id: str) -> bool:
    """Have the worker of a held task publish it again, with this id. Returns and raises as `publish_in_worker`."""
    request = {"name": held.point.task, "id": task_id, "copy_of": held.task}
    folders = find_worker_folders(system.journals, [held.worker] if held.worker else [])
    return _request_publication(system, request, *folders.popitem())


def _request_publication(system: System, request: Mapping[str, Any], folder: Path, record: Path) -> bool:
    task_id = request["id"]
    path = pause.get_path(folder, TICK, "request")
    pause.get_path(folder, TICK, "status").unlink(missing_ok=True)  # a copy may have the id of the last one
    write_for_agent(path, json.dumps(request), record)
    try:
        wait_until(lambda: bool(_read_status(folder, task_id)), system.tables.require.deadline)
    finally:
        path.unlink(missing_ok=True)
    status = _read_status(folder, task_id)
    if not status:
        raise SuiteError(_("ningún trabajador publicó «{task}» dentro de [require] deadline", task=request["name"]))
    if status["outcome"] == TickOutcome.FAILED:
        message = _(
            "`apply_async` de «{task}» lanzó {error} en el trabajador. Revise «args» y «kwargs» en [put].",
            task=request["name"],
            error=clean(status["error"]),
        )
        raise SuiteError(message)
    return bool(status["outcome"] == TickOutcome.PUBLISHED)


def _choose_folder(system: System) -> tuple[Path, Path]:
    """Return the journal folder and the record of the newest worker that can publish the task."""
    task = system.tables.put.task
    running = [worker for worker in read_workers(system.journals) if worker.is_alive is not False]
    if not running:
        raise SuiteError(
            _("Ningún trabajador en marcha lleva diario. Arránquelo con CELERY_LOADER=celery_accounting.loader:Loader")
        )
    if not any(task in worker.tasks for worker in running):
        raise SuiteError(describe_unknown_task(task, running))
    for worker in reversed(running):
        if worker.can_pause and task in worker.tasks:
            for folder, record in find_worker_folders(system.journals, [worker]).items():
                if pause.is_leased(folder):
                    return folder, record
    message = _(
        "«in_worker» necesita un [[process]] con la tarea «{task}», y «start» o CELERY_ACCOUNTING_PAUSES=1",
        task=task,
    )
    raise SuiteError(message)


def _read_status(folder: Path, task_id: str) -> Any:
    with suppress(OSError, ValueError):
        status = json.loads(files.read_text(pause.get_path(folder, TICK, "status")))
        if status["id"] == task_id:
            return status
    return None
