"""Suggest a target for each queue of the application that an experiment file describes."""

import re
from contextlib import suppress
from pathlib import Path

from comun.brokers.survey import take_survey
from comun.config.settings import variable
from comun.errors import SuiteError
from comun.i18n.language import _
from comun.inputs import toml_reader
from comun.inputs.variables import VARIABLE, escape_literal
from comun.secrets import list_url_secrets
from experimento.discovery.toml_text import format_table
from experimento.journal.worker_records import read_workers
from experimento.journal.workers import select_current_workers
from experimento.system.reading import System, read_system

_CONNECTION_KEYS = ("broker", "prefix", "transport_options", "ssl")  # of `[app]`, and of a queue target


def describe_queue_targets(file: Path) -> str:
    """Return the tables for a targets file, under a line that says how to use them; empty if no queue is known."""
    with suppress(SuiteError):
        system = read_system(file, variable)
        if system.is_suite or not (queues := _list_queues(system)):
            return ""
        app = toml_reader.parse(toml_reader.read(file), file)["app"]
        keys = {key: app[key] for key in _CONNECTION_KEYS if key in app}
        if list_url_secrets(VARIABLE.sub("", keys["broker"])):
            keys["broker"] = "${APP_BROKER_URL}"
        lines = [
            _(
                "Para vigilar sus colas, guarde esto en targets.toml y ejecute: python -m experimento up --targets "
                "targets.toml"
            )
        ]
        for queue in queues:
            name = re.sub(r"[^\w.-]+", "-", f"{system.tables.name}-{queue}").lstrip("_.-")[:64]
            lines += format_table("[[target]]", {"name": name, **keys, "queue": escape_literal(queue)})
        return "\n".join(lines) + "\n"
    return ""


def _list_queues(system: System) -> list[str]:
    """Return the queues that the workers recorded, or else those that they name when asked."""
    if not system.tables.app or not (system.broker.is_redis or system.broker.is_rabbitmq):
        return []
    recorded = []
    with suppress(SuiteError):
        recorded = [worker.queues for worker in select_current_workers(read_workers(system.journals))]
    lists = recorded or [tuple(worker.queues or ()) for worker in take_survey(system.broker).workers]
    return sorted({queue for queues in lists for queue in queues if not queue.endswith(".dq2")})  # not `worker_direct`
