"""The work of `init`: inspect the application through a request, a task or its URL, and write the file."""

import os
import socket
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from importlib import import_module
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import click
import psutil
from celery import Celery

from celery_accounting.credentials import find_secret_words
from comun import files
from comun.brokers.address import BrokerAddress, add_key_prefix
from comun.brokers.connection import connect
from comun.config.settings import Settings, variable
from comun.errors import ConfigurationError, StoreUnavailable, SuiteError
from comun.http.client import fetch
from comun.http.conditions import parse_json
from comun.http.errors import HttpError
from comun.i18n.language import _
from comun.inputs import text_reader
from comun.inputs.variables import VARIABLE
from comun.installation import accounting_install_command, shell_join
from comun.reasons import describe_error
from comun.secrets import mask_url
from experimento.account.brokers import snapshot as brokers
from experimento.cli import extension
from experimento.cli.init_output import make_reporter, update_file, write_experiment, write_secrets
from experimento.cli.vary_offer import offer_after_refusal, offer_to_vary
from experimento.discovery.command_secrets import protect_template
from experimento.discovery.from_curl import DiscoveryRequest, MayBeDuplicate, discover
from experimento.discovery.from_task import TaskRequest, discover_task
from experimento.discovery.queue_targets import describe_queue_targets
from experimento.discovery.redirects import read_redirect
from experimento.discovery.repetition import AUTO
from experimento.discovery.vault import Vault
from experimento.exits import Exit
from experimento.output.terminal import echo
from experimento.processes.paths import PathSpeller
from experimento.system.file import env_file
from experimento.system.file.scaffold import Operation, RunningWorker, pick_operation, render_starter_file
from experimento.system.file.schema import derive_system_name
from experimento.system.reading import read_system
from experimento.system.suite import OWN, split_url_option
from experimento.system.suite_address import is_own_suite

_TIMEOUT = 5.0  # seconds to wait for the application or its broker
_JOURNALS = "celery-accounting"


def write_starter_file(
    url: str | None,
    curls: Sequence[str],
    vary: Sequence[str],
    task: dict[str, Any],
    *,
    out: Path,
    broker: str | None,
    prefix: str,
    transport_options: dict[str, Any],
    journals: Sequence[Path],
    wait: float,
    force: bool,
) -> Exit:
    """Inspect the application, write the file and print the next step."""
    name = derive_system_name(out)
    options = add_key_prefix(transport_options, prefix)
    order = DiscoveryRequest((), out, name, wait, journals, broker or "", options, vary)
    if (url or curls or task) and not force:  # before any request is sent
        _refuse_existing(out)
        if not url:
            _refuse_existing(order.env_file)
    if task:
        _write_from_task(order, TaskRequest(**task))
        return Exit.MET
    if url:
        _write_from_url(order, url, force=force)
    elif curls:
        _write_from_curl(replace(order, commands=[_read_curl_argument(curl) for curl in curls]), curls, force=force)
    else:
        update_file(order)
    if targets := describe_queue_targets(out):
        click.echo(targets)
    echo(
        _(
            "Escrito: {path}. Lo comprueba, con una petición: python -m experimento check {file}",
            path=out,
            file=shell_join(str(out)),
        )
    )
    if targets:
        _suggest_proof(out)
    return Exit.MET


def _refuse_existing(path: Path) -> None:
    if os.path.lexists(path):
        raise ConfigurationError(_("{path}: ya existe; elija otro con --out, o reemplácelo con --force", path=path))


def _write_from_task(order: DiscoveryRequest, task: TaskRequest) -> None:
    text, secrets = discover_task(order, task, make_reporter())
    if secrets:
        write_secrets(order.env_file, secrets)
    write_experiment(order.file, text)
    echo(_("Escrito: {path}. No se ha ejecutado nada.", path=order.file))
    _suggest_proof(order.file)


def _suggest_proof(file: Path) -> None:
    if suggest := extension.find_hook("init"):
        suggest(file)


def _write_from_curl(order: DiscoveryRequest, curls: Sequence[str], *, force: bool) -> None:
    try:
        text, secrets = discover(order, make_reporter())
    except MayBeDuplicate as exc:
        if not offer_after_refusal(order, exc, curls, force=force):
            raise
        text, secrets = discover(replace(order, vary=[AUTO]), make_reporter())
    if secrets:
        write_secrets(order.env_file, secrets)
    write_experiment(order.file, text)
    for number in range(1, len(curls) + 1):
        with suppress(OSError):
            order.name_curl_file(number).unlink()
    with suppress(ConfigurationError):  # the file needs a variable that the user has yet to set
        offer_to_vary(read_system(order.file, variable), order)


def _read_curl_argument(argument: str) -> str:
    """Return the text of a `--curl` argument: itself, a file's, or that of standard input."""
    try:
        if argument == "-":
            if sys.stdin.isatty():
                keys = "Ctrl-Z, Enter" if sys.platform == "win32" else "Ctrl-D"
                echo(_("Pegue el comando curl y termine con {keys} en una línea vacía:", keys=keys), err=True)
                return _read_pasted_text()
            return "\n".join(text_reader.stream_lines(sys.stdin.buffer, "--curl -", text_reader.DOCUMENT_LIMIT))
        if argument.startswith("@") or os.path.isfile(argument):  # noqa: PTH113 - Path raises for a long name
            return text_reader.read_text(Path(argument.removeprefix("@")).expanduser())
    except OSError as exc:
        raise ConfigurationError(describe_error(exc)) from exc
    return os.fsencode(argument).decode(errors="surrogateescape")  # UTF-8 also in an ASCII locale


def _read_pasted_text() -> str:
    """Read from a terminal. Without readline it would cut lines at 1,024 or 4,096 characters, as cookies often are."""
    with suppress(ImportError):
        import_module("readline")
    lines = []
    with suppress(EOFError):
        while True:
            lines.append(input())
    return "\n".join(lines)


def _write_from_url(order: DiscoveryRequest, url: str, *, force: bool) -> None:
    split_url_option(url, "init")
    vault = Vault(variable)
    text = files.read_text(OWN) if is_own_suite(url, Settings.load()) else _generate_from_url(url, order, vault)
    if vault.values:
        if not force:
            _refuse_existing(order.env_file)
        write_secrets(order.env_file, env_file.format_variables(vault.values))
    write_experiment(order.file, text)


def _protect_url(name: str, url: str, vault: Vault) -> str:
    if VARIABLE.search(url):
        return protect_template(f"{name}_SECRET", url, vault)
    return vault.variable(name, url) if find_secret_words([url]) else url


def _generate_from_url(url: str, order: DiscoveryRequest, vault: Vault) -> str:
    address = order.broker or variable("BROKER_URL") or "redis://127.0.0.1:6379/0"
    written_address = (
        address if order.broker or variable("BROKER_URL") is None else "${BROKER_URL}"
    )  # may hold a password
    operation = _fetch_operation(url)
    options = order.transport_options
    workers = list(_find_workers(BrokerAddress(address, options), order.file.resolve().parent))
    if not workers:
        echo(_('Si es un servicio HTTP sin Celery, use mejor: python -m experimento init --force --curl "curl URL"'))
    if workers and not any(worker.journals for worker in workers):
        _warn(
            _(
                "los trabajadores no llevan diario: instale celery_accounting en su entorno ({command}) y "
                "arránquelos con CELERY_LOADER=celery_accounting.loader:Loader",
                command=accounting_install_command(),
            )
        )
    url = _protect_url("APP_URL", url.rstrip("/") if operation else url, vault)
    if "://" in url:  # otherwise one variable holds all of it
        url = vault.move_segments(url)
    if workers:  # otherwise the file has no broker
        written_address = _protect_url("APP_BROKER_URL", written_address, vault)
        options = vault.protect_options(options)
    env_name = order.env_file.name if vault.values else ""
    return render_starter_file(
        order.name, url, written_address, operation, workers, transport_options=options, env_file=env_name
    )


def _fetch_operation(url: str) -> Operation | None:
    """Return an operation from the application's OpenAPI document, or None. Raises SuiteError if unreachable."""
    parts = urlsplit(url)
    try:
        answer = fetch(f"{parts.scheme}://{parts.netloc}/openapi.json", timeout=_TIMEOUT, follow=False)
    except (HttpError, TimeoutError) as exc:
        why = str(exc) or _("sin respuesta a tiempo")
        raise SuiteError(_("No se puede conectar con {url}: {why}.", url=mask_url(url), why=why)) from exc
    if redirect := read_redirect(answer):
        _warn(
            _(
                "/openapi.json redirige a {url}. Si la aplicación está allí, corrija «url» en el archivo.",
                url=redirect.address,
            )
        )
    try:
        return pick_operation(parse_json(answer.body)) if answer.status == 200 and parts.path in ("", "/") else None
    except ValueError, LookupError, TypeError, AttributeError:
        return None


def _warn(text: str) -> None:
    echo(_("Nota: {note}", note=text), err=True)


def _find_workers(broker: BrokerAddress, folder: Path) -> Iterator[RunningWorker]:
    """Yield the workers on this machine that respond through the broker. Raises ConfigurationError."""
    try:
        stats = _fetch_worker_stats(broker)
        if not stats and broker.is_redis:
            for doubt in brokers.read_snapshot(broker, ()).doubts:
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
                yield _describe_worker(process, folder)
        except psutil.Error, LookupError, TypeError:
            continue


def _fetch_worker_stats(broker: BrokerAddress) -> dict[str, Any]:
    """Return the workers' statistics. Uses our own connection, because Celery's would obey CELERY_BROKER_URL."""
    with connect(broker.without_restoring(), _TIMEOUT) as connection:
        control = Celery(set_as_current=False).control
        control.mailbox.producer_pool = None
        return control.inspect(timeout=2, connection=connection).stats() or {}


def _describe_worker(process: psutil.Process, folder: Path) -> RunningWorker:
    words = process.cmdline()
    variables = process.environ()
    cwd = Path(process.cwd())
    journals = cwd / (variables.get("CELERY_ACCOUNTING_DIR") or _JOURNALS)
    has_journals = journals.is_dir() or "celery_accounting" in variables.get(
        "CELERY_LOADER", ""
    )  # created by the first task
    journals_path = os.path.relpath(journals, folder) if has_journals else ""
    pid_file = next((word.partition("=")[2] for word in words if word.startswith("--pidfile=")), "")
    if pid_file and (cwd / pid_file).exists():
        key = "pid_file"
        value = os.path.relpath(cwd / pid_file, folder)
    else:
        speller = PathSpeller.of(folder, cwd, variables.get("PATH", ""))
        patterns = [speller.build_pattern(word, is_program=index == 1) for index, word in enumerate(words)]
        for position in find_secret_words(words):
            patterns[position] = ".+"
        key = "command"
        value = " ".join(patterns[1:])
    return RunningWorker(key, value, journals_path, "CELERY_ACCOUNTING_ID" in variables)
