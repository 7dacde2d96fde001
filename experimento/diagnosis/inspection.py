"""Read an application's worker records and its broker's persistence. Nothing is changed."""

import time
from collections.abc import Sequence

from comun.errors import ConfigurationError, StoreUnavailable
from comun.i18n.language import _
from experimento.account.brokers import snapshot
from experimento.causes.model import Expected, Fact
from experimento.diagnosis.model import DiagnosisReport
from experimento.diagnosis.risks import collect_settings, predict_risks
from experimento.journal.worker_records import read_workers
from experimento.journal.workers import Worker, collect_versions, select_current_workers
from experimento.system.reading import System


def read_current_workers(system: System) -> list[Worker]:
    """Return the running workers, or else the last recorded ones. Raises ConfigurationError without any record."""
    if system.tables.app is None:
        raise ConfigurationError(
            _("{file}: falta la tabla [app], que dice dónde están los diarios de la aplicación", file=system.file)
        )
    if workers := select_current_workers(read_workers(system.journals)):
        return workers
    raise ConfigurationError(
        _(
            "en {folders} ningún trabajador ha registrado sus ajustes. Revise «journals» en [app], instale en la "
            "aplicación el celery_accounting de esta versión y reinicie sus trabajadores (docs/es/accounting.md)",
            folders=", ".join(map(str, system.journals)),
        )
    )


def inspect_settings(system: System, workers: Sequence[Worker]) -> DiagnosisReport:
    """Return the diagnosis that the settings alone allow."""
    notes = [Fact("no_worker")] if all(worker.is_alive is False for worker in workers) else []
    append_only = None
    try:
        append_only = snapshot.read_snapshot(system.broker, ()).details.append_only
    except (ConfigurationError, StoreUnavailable) as exc:
        notes.append(Fact("broker_unread", {"why": str(exc)}))
    else:
        if system.broker.is_redis and append_only is None:
            notes.append(Fact("persistence_unknown"))
    return DiagnosisReport(
        name=system.tables.name,
        file=str(system.file.resolve()),
        time=time.time(),
        versions=collect_versions(workers),
        settings=collect_settings(workers, append_only=append_only),
        risks=tuple(predict_risks(workers, _read_expectations(system), append_only=append_only)),
        notes=tuple(notes),
    )


def _read_expectations(system: System) -> Expected:
    app, put = system.tables.app, system.tables.put
    tasks = [put.task, *(hop.task for hop in system.tables.hop)]
    return Expected(
        deadline=system.tables.require.deadline,
        longest=app.longest if app and "longest" in app.model_fields_set else None,
        tasks=list(dict.fromkeys(filter(None, tasks))),
        queues=[put.queue] if put.task else [],
    )
