"""Run a supervisor in the foreground, with its console and its welcome message."""

import asyncio
import shutil
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from comun.config.settings import Settings
from comun.i18n import language
from comun.i18n.figures import decimal
from comun.i18n.language import _
from comun.installation import IS_INSTALLED, ROOT, shell_join
from comun.ledger_format import ANSWERS, LOGS
from experimento.exits import Exit
from experimento.screen import shown_path
from experimento.supervision import storage
from experimento.supervision.console import Console
from experimento.supervision.plan import API, ChildSpec
from experimento.supervision.probes import Probes
from experimento.supervision.running import Running, url_of
from experimento.supervision.supervisor import Supervisor, Watcher

LOG_DIRECTORY = "logs"  # of VAR_DIR: each process's lines


def supervise(
    specs: Sequence[ChildSpec],
    settings: Settings,
    probes: Probes,
    *,
    lock: int,
    welcome: Callable[[float], str],
    verbose: bool,
    made_with: Mapping[str, Any] | None = None,
    watcher: Watcher | None = None,
) -> Exit:
    """Keep processes running until Ctrl-C, and return what `up` ends with."""
    logs = settings.var_dir / LOG_DIRECTORY
    console = Console(
        sys.stdout.fileno(),
        logs,
        verbose=verbose,
        as_json=settings.log_format == "json",
        besides=lambda: _besides(settings, logs, has_panel=any(spec.stage == API for spec in specs)),
    )
    console.say(_("Arrancando {specs}…", specs=", ".join(spec.name for spec in specs)))
    if (size := storage.size_of(settings.var_dir)) >= storage.LARGE:
        console.say(storage.told(settings.var_dir, size))
    if lacking := _lacking_replicas(settings, probes):
        console.say(lacking)
    supervisor = Supervisor(
        specs,
        console=console,
        observer=probes,
        board=Running(
            url_of(settings),
            settings.broker_url,
            settings.logs_dir,
            made_with=dict(made_with or {}),
            store_url=settings.store,
            receptor={name: value for name, value in settings.environment({}).items() if name.startswith("RECEPTOR_")},
        ),
        var_dir=settings.var_dir,
        environment=settings.environment(),
        lock=lock,
        welcome=welcome,
        watcher=watcher,
    )
    try:
        return asyncio.run(supervisor.run())
    finally:
        console.flush()


def _lacking_replicas(settings: Settings, probes: Probes) -> str:
    """Say that the store has too few replicas to go on when one of its servers fails; empty if it has enough."""
    least = settings.store_replicas + 1  # one becomes the primary
    there = probes.replicas() if settings.store_replicas else None
    if there is None or there >= least:
        return ""
    return _(
        "STORE_REPLICAS={asked} necesita {least} réplicas, y el almacén tiene {there}: "
        "cuando falle un servidor, no se aceptará ninguna consulta.",
        asked=settings.store_replicas,
        least=least,
        there=there,
    )


def _besides(settings: Settings, logs: Path, *, has_panel: bool) -> dict[str, str]:
    """Say what stands below the table: where things are, and how to end."""
    size = storage.size_of(settings.var_dir)
    room = storage.megabytes(size)
    if size >= storage.LARGE:
        room = _("{size} (mucho: véase experimento status)", size=room)
    return {
        **({"Panel": f"{url_of(settings)}/"} if has_panel else {}),
        _("Registros"): f"{shown_path(logs)}/",
        _("Datos"): _("{size} en {directory}/", size=room, directory=shown_path(settings.var_dir)),
        _("Detener"): _("Ctrl-C, en orden"),
    }


def welcome(settings: Settings, seconds: float) -> str:
    """Say where to go, once all is ready."""
    url, logs = url_of(settings), settings.logs_dir
    return _(
        "Todo listo en {seconds} s. Ctrl-C detiene la suite en orden.\n"
        "  Panel      {url}/\n"
        "  Consulta   {url}/status\n"
        "  Archivos   {lines}\n"
        "             {answers}\n"
        "  Y ahora, en otra terminal:\n"
        "  {test}",
        seconds=decimal(seconds, 1),
        url=url,
        lines=logs / LOGS,
        answers=logs / ANSWERS,
        test=_load_command(url),
    )


def _load_command(url: str) -> str:
    """Return the command to try next: the load script, or `load` where there is no checkout to hold the script."""
    if IS_INSTALLED or not (ROOT / "test_monitor.py").exists():
        return f"{language.command()} load"
    script = f"{_python()} {shell_join(str(shown_path(ROOT / 'test_monitor.py')))}"
    return script if url == url_of(Settings()) else f"{script} --url {url}/status"


def _python() -> str:
    """Return how to type this interpreter: another terminal may not have the virtual environment activated."""
    program = Path(sys.executable)
    if shutil.which("python") == str(program) or not program.is_relative_to(ROOT):
        return "python"
    return str(program.relative_to(ROOT))
