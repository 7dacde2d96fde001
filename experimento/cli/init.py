"""`python -m experimento init`: inspect a running application and write a starter experiment file."""

import json
import os
import re
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import click
import psutil
from celery import Celery

from comun import files
from comun.config.settings import Settings, variable
from comun.errors import ConfigurationError, StoreUnavailable, SuiteError
from comun.http.client import HttpError, fetch
from comun.i18n.language import _
from comun.installation import accounting_install_command
from experimento.account.brokers import snapshot as brokers
from experimento.account.brokers.address import BrokerAddress, with_prefix
from experimento.account.brokers.connection import connected
from experimento.cli.options import system as system_options
from experimento.exits import Exit
from experimento.runs.records import NAME
from experimento.system.scaffold import Operation, Worker, operation_of, written
from experimento.system.suite import OWN, is_own

_TIMEOUT = 5.0  # seconds to wait for the application or its broker
_JOURNALS = "celery-accounting"


@click.command(
    help=_("""Genera un archivo de experimento inicial a partir de una aplicación en marcha.

    Solo lee su /openapi.json y consulta a sus trabajadores de Celery; no cambia nada en ella. Los valores supuestos
    llevan un comentario.

    \b
    Ejemplos:
      python -m experimento init http://127.0.0.1:8000
      python -m experimento init http://127.0.0.1:8000 --broker redis://localhost:6379/0 --out tienda/experiment.toml
    """)
)
@click.argument("url")
@click.option("--broker", metavar="URL", help=_("URL del broker de la aplicación; por omisión, BROKER_URL."))
@system_options.prefix
@system_options.transport_options
@click.option(
    "--out",
    type=click.Path(dir_okay=False, path_type=Path),
    default="experiment.toml",
    show_default=True,
    help=_("Archivo de salida; no debe existir."),
)
def command(
    url: str, broker: str | None, out: Path, prefix: str = "", transport_options: dict[str, Any] | None = None
) -> Exit:
    """Inspect the application, write the file and print the next step."""
    if out.exists():
        raise ConfigurationError(_("{path}: ya existe; elija otro con --out", path=out))
    if is_own(url, Settings.load()):
        text = files.read_text(OWN)
    else:
        address = broker or variable("BROKER_URL") or "redis://127.0.0.1:6379/0"
        shown = address if broker or variable("BROKER_URL") is None else "${BROKER_URL}"  # may hold a password
        folder = out.resolve().parent
        name = re.sub(r"[^\w.-]", "-", folder.name, flags=re.ASCII)
        options = with_prefix(transport_options or {}, prefix)
        operation, workers = _operation(url), list(_workers(BrokerAddress(address, options), folder))
        text = written(
            name if NAME.fullmatch(name) else "experiment", url, shown, operation, workers, transport_options=options
        )
        if workers and not any(worker.journals for worker in workers):
            _warn(
                _(
                    "los trabajadores no llevan diario: instale celery_accounting en su entorno ({command}) y "
                    "arránquelos con CELERY_LOADER=celery_accounting.loader:Loader",
                    command=accounting_install_command(),
                )
            )
    try:
        out.parent.mkdir(parents=True, exist_ok=True)
        files.replace(out, text)
    except OSError as exc:
        raise ConfigurationError(files.in_words(exc)) from exc
    click.echo(_("Escrito: {path}. Lo comprueba, con una petición: python -m experimento check {path}", path=out))
    return Exit.MET


def _operation(url: str) -> Operation | None:
    """Return an operation from the application's OpenAPI document, or None. Raises SuiteError if unreachable."""
    parts = urlsplit(url)
    try:
        answer = fetch(f"{parts.scheme}://{parts.netloc}/openapi.json", timeout=_TIMEOUT, follow=False)
    except (HttpError, TimeoutError) as exc:
        why = str(exc) or _("sin respuesta a tiempo")
        shown = parts._replace(netloc=parts.netloc.rpartition("@")[2], query="").geturl()
        raise SuiteError(_("No se puede conectar con {url}: {why}.", url=shown, why=why)) from exc
    try:
        return operation_of(json.loads(answer.body)) if answer.status == 200 and parts.path in ("", "/") else None
    except (ValueError, LookupError, TypeError, AttributeError):
        return None


def _warn(text: str) -> None:
    click.echo(_("Nota: {note}", note=text), err=True)


def _workers(broker: BrokerAddress, folder: Path) -> Iterator[Worker]:
    """Yield the workers on this machine that respond through the broker. Raises ConfigurationError."""
    try:
        stats = _stats(broker)
        if not stats and broker.is_redis:
            for doubt in brokers.read(broker, ()).doubts:
                _warn(doubt.reason)
    except StoreUnavailable as exc:
        _warn(str(exc))
        return
    if not stats:
        _warn(_("ningún trabajador responde en ese broker"))
    for node, worker_stats in stats.items():
        try:
            process = psutil.Process(worker_stats["pid"])
            command_line = " ".join(process.cmdline())
            # The PID of a worker on another machine or in a container may belong to an unrelated process here.
            if command_line and (node.partition("@")[2] == socket.gethostname() or "celery" in command_line):
                yield _worker(process, folder)
        except (psutil.Error, LookupError, TypeError):
            continue


def _stats(broker: BrokerAddress) -> dict[str, Any]:
    """Return the workers' statistics. Uses our own connection, because Celery's would obey CELERY_BROKER_URL."""
    with connected(broker, _TIMEOUT) as connection:
        control = Celery(set_as_current=False).control
        control.mailbox.producer_pool = None
        return control.inspect(timeout=2, connection=connection).stats() or {}


def _worker(process: psutil.Process, folder: Path) -> Worker:
    words, variables, cwd = process.cmdline(), process.environ(), Path(process.cwd())
    journals = cwd / (variables.get("CELERY_ACCOUNTING_DIR") or _JOURNALS)
    has_journals = journals.is_dir() or "celery_accounting" in variables.get(
        "CELERY_LOADER", ""
    )  # created by the first task
    journals_path = os.path.relpath(journals, folder) if has_journals else ""
    pid_file = next((word.partition("=")[2] for word in words if word.startswith("--pidfile=")), "")
    if pid_file and (cwd / pid_file).exists():
        key, value = "pid_file", os.path.relpath(cwd / pid_file, folder)
    else:
        key, value = "command", re.escape(" ".join(words[1:]))
    return Worker(key, value, journals_path, "CELERY_ACCOUNTING_ID" in variables)
