"""Read an application's worker records and its broker's persistence. Nothing is sent, changed or signalled."""

import time
from collections.abc import Sequence

from comun.errors import ConfigurationError, StoreUnavailable
from comun.i18n.language import _
from experimento.account.brokers import snapshot
from experimento.account.worker_records import read_workers
from experimento.diagnosis.model import Report
from experimento.diagnosis.risks import Expected, risks_of, settings_of
from experimento.findings.finding import Fact
from experimento.findings.worker import Worker, current, versions
from experimento.system.reading import System


def workers_of(system: System) -> list[Worker]:
    """Return the running workers, or else the last recorded ones. Raises ConfigurationError without any record."""
    if system.tables.app is None:
        raise ConfigurationError(
            _("{file}: falta la tabla [app], que dice dónde están los diarios de la aplicación", file=system.file)
        )
    if workers := current(read_workers(system.journals)):
        return workers
    raise ConfigurationError(
        _(
            "en {folders} ningún trabajador ha registrado sus ajustes. Revise «journals» en [app], instale en la "
            "aplicación el celery_accounting de esta versión y reinicie sus trabajadores (docs/es/accounting.md)",
            folders=", ".join(map(str, system.journals)),
        )
    )


def inspect(system: System, workers: Sequence[Worker]) -> Report:
    """Return the diagnosis that the settings alone allow."""
    notes = [Fact("no_worker")] if all(worker.is_alive is False for worker in workers) else []
    append_only = None
    try:
        append_only = snapshot.read(system.broker, ()).details.append_only
    except (ConfigurationError, StoreUnavailable) as exc:
        notes.append(Fact("broker_unread", {"why": str(exc)}))
    else:
        if system.broker.is_redis and append_only is None:
            notes.append(Fact("persistence_unknown"))
    return Report(
        name=system.tables.name,
        file=str(system.file.resolve()),
        time=time.time(),
        versions=versions(workers),
        settings=settings_of(workers, append_only=append_only),
        risks=tuple(risks_of(workers, _expected(system), append_only=append_only)),
        notes=tuple(notes),
    )


def _expected(system: System) -> Expected:
    app, put = system.tables.app, system.tables.put
    tasks = [put.task, *(hop.task for hop in system.tables.hop)]
    return Expected(
        deadline=system.tables.require.deadline,
        longest=app.longest if app and "longest" in app.model_fields_set else None,
        tasks=list(dict.fromkeys(filter(None, tasks))),
        queues=[put.queue] if put.task else [],
    )
