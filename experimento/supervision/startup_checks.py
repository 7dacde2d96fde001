"""Checks before the suite starts: writable directories, the VAR_DIR lock and a free port."""

import errno
import os
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import click

from comun import files, store
from comun.config.settings import Settings
from comun.errors import StoreUnavailable, SuiteError
from comun.i18n.language import _
from comun.installation import shell_join
from comun.reasons import reason
from comun.secrets import mask_url
from comun.store.handshake import ServerTooOld
from comun.store.windows_advice import add_windows_advice
from experimento.output.terminal import echo
from experimento.supervision import orphans
from experimento.supervision.broker import is_port_free
from experimento.supervision.running import LOCK, list_orphaned, read_supervised, refuse_deleted_files, take_lock

ORPHAN_TIMEOUT = 30.0  # seconds to wait for a killed supervisor's processes; granian can take 10
REDIS_TIMEOUT = 5.0  # seconds; Windows takes two to refuse a connection
AIRPLAY_PORT = 5000  # macOS 12 and later listen on it by default


def apply_overrides(
    settings: Settings, port: int | None = None, host: str | None = None, *, logs: bool = True
) -> Settings:
    """Apply the command-line overrides to the settings, and create the directories and test that they are writable.

    `logs` is whether the log manager will start; no other process writes to LOGS_DIR. Raises SuiteError for an unusable
    directory, and ConfigurationError for a listen address that requires a token.
    """
    return replace(
        settings,
        monitor_port=port or settings.monitor_port,
        monitor_host=host or settings.monitor_host,
        var_dir=_require_writable(settings.var_dir, "VAR_DIR"),
        logs_dir=_require_writable(settings.logs_dir, "LOGS_DIR") if logs else settings.logs_dir.resolve(),
    ).checked()


def require_posix() -> None:
    """Raise SuiteError on Windows, which has no embedded broker."""
    if sys.platform == "win32":
        raise SuiteError(_("Windows no tiene broker incluido, y «broker» solo funciona en Linux, macOS o WSL."))


def check_windows_start(settings: Settings, *, reload: bool) -> None:
    """Raise SuiteError if `up` cannot start on Windows."""
    if reload:
        raise SuiteError(
            _("En Windows, --reload solo funciona en WSL. Tras un cambio: python -m experimento restart NOMBRE")
        )
    if not settings.has_store:
        raise SuiteError(_("Windows no tiene broker incluido: con RabbitMQ, defina también STORE_URL."))
    try:
        store.command(settings.store, "PING", timeout=REDIS_TIMEOUT)
    except StoreUnavailable as exc:
        problem = f"{mask_url(settings.store)}: {exc}"
        has_advice = isinstance(exc.__cause__, ServerTooOld)
        raise SuiteError(problem if has_advice else add_windows_advice(problem)) from exc


def claim_var_dir(settings: Settings, *, patience: float = ORPHAN_TIMEOUT) -> int:
    """Take the lock of VAR_DIR and return its descriptor, after stopping the orphans of a killed supervisor.

    Raises SuiteError naming the suite that has it, or the processes that still hold it after `patience` seconds.
    """
    if not (settings.var_dir / LOCK).exists():
        refuse_deleted_files(settings.var_dir)
    if sys.platform != "win32":  # there, the processes end with their supervisor
        orphans.stop(settings.var_dir, list_orphaned(settings.var_dir), click.echo)
    start = time.monotonic()
    has_announced = False
    while (lock := _lock(settings.var_dir)) is None:
        if suite := read_supervised(settings.var_dir):
            raise SuiteError(
                _(
                    "Ya hay una suite en marcha con VAR_DIR={var_dir}: {url}, proceso {pid}. "
                    "Se detiene con Ctrl-C en su terminal, o con python -m experimento stop; "
                    "otra a la vez necesita otro VAR_DIR, otro LOGS_DIR y otro puerto.",
                    var_dir=settings.var_dir,
                    url=suite.url,
                    pid=suite.pid,
                )
            )
        elapsed = time.monotonic() - start
        if elapsed > patience:
            raise SuiteError(
                _(
                    "Quedan procesos de una suite anterior que usan {var_dir} y no terminan: {names}. "
                    "Deténgalos con kill.",
                    var_dir=settings.var_dir,
                    names=", ".join(orphans.find_lock_holders(settings.var_dir)) or _("de otro usuario o contenedor"),
                )
            )
        if elapsed > 1 and not has_announced:
            has_announced = True
            echo(
                _(
                    "Se espera a que terminen los procesos de una suite anterior que usan {var_dir}…",
                    var_dir=settings.var_dir,
                )
            )
        time.sleep(0.05)
    return lock


def _lock(var_dir: Path) -> int | None:
    try:
        return take_lock(var_dir)
    except OSError as exc:
        raise SuiteError(_("No se puede abrir {path}: {reason}.", path=var_dir / LOCK, reason=reason(exc))) from exc


def claim_port(settings: Settings, arguments: Sequence[str] = ("up",)) -> None:
    """Reserve the API's port until this program exits. Raises SuiteError if the port is unavailable."""
    host = settings.monitor_host
    port = settings.monitor_port
    try:
        free = is_port_free(port, host, keep=True)
    except OSError as exc:
        raise SuiteError(
            _("No se puede escuchar en {host}:{port}: {reason}.", host=host, port=port, reason=reason(exc))
        ) from exc
    if not free:
        raise SuiteError(describe_busy_port(host, port, arguments))


def describe_busy_port(host: str, port: int, arguments: Sequence[str] = ("up",)) -> str:
    """Return the error message for a port that is in use. `arguments` repeat the command, without `--port`."""
    message = _(
        "El puerto {port} de {host} ya está ocupado. Otro: python -m experimento {arguments} --port {other}",
        arguments=shell_join(*arguments),
        port=port,
        host=host,
        other=port % 65_535 + 1,
    )
    if sys.platform == "darwin" and port == AIRPLAY_PORT:
        message += "\n" + _(
            "En macOS suele ocuparlo el Receptor AirPlay (AirPlay Receiver): se desactiva en Ajustes del Sistema > "
            "General > AirDrop y Handoff."
        )
    return message


def _require_writable(directory: Path, variable: str) -> Path:
    """Return the directory's absolute path after a test write, which also detects a full or read-only disk."""
    path = directory.resolve()
    try:
        if str(path).encode(errors="ignore").decode() != str(path):  # URLs and records need valid UTF-8
            raise OSError(errno.EILSEQ, os.strerror(errno.EILSEQ))
        path.mkdir(mode=files.OWN_DIRECTORY, parents=True, exist_ok=True)
        with suppress(PermissionError):  # the parent may be unreadable
            files.sync_directory(path.parent)
        files.check_directory(path, shared=variable == "LOGS_DIR")
        files.check_writable(path)
    except files.NotOwned as exc:
        raise SuiteError(f"{variable}={path}: {exc.strerror}.") from exc
    except OSError as exc:
        raise SuiteError(
            _("No se puede escribir en {variable}={path}: {reason}.", variable=variable, path=path, reason=reason(exc))
        ) from exc
    return path
