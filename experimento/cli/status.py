"""`python -m experimento status`: list the processes of the running suite."""

import time
from contextlib import suppress

import redis

from comun import store
from comun.alerts.health import read_failures
from comun.config.settings import Settings
from comun.errors import StoreUnavailable, SuiteError
from comun.i18n.figures import count
from comun.i18n.language import N_, _
from comun.messages import Role
from comun.store import entries
from experimento.cli import localized
from experimento.exits import Exit
from experimento.output.terminal import echo, make_screen
from experimento.supervision import external_workers, storage, target_status
from experimento.supervision.running import Running, find, make_not_running_error
from experimento.supervision.table import build_process_table
from experimento.system.suite_address import is_closed_local_port


@localized.command(
    help=N_("""Muestra los procesos de la suite que está en marcha, y sus destinos no disponibles.

    Incluye los procesos arrancados a mano que usan el broker de la suite o el de BROKER_URL. Termina con el código 69
    si algún proceso figura como «abandonado», es decir, si falla una y otra vez.
    """)
)
def command() -> Exit:
    settings = Settings.load()
    suite = find(settings)
    processes = suite.processes | external_workers.list_external_processes(suite)
    api_problems = _ask_unseen_api(suite, settings, is_expected=bool(processes))
    if suite.pid is None and not processes:
        raise SuiteError("\n".join(api_problems)) if api_problems else make_not_running_error(settings)
    for line in _describe_targets(suite, has_file=bool(suite.receptor.get("TARGETS") or settings.targets)):
        echo(line)
    make_screen().print(build_process_table(processes, now=time.time()))
    url = external_workers.find_monitor_url(suite)
    monitor = f"{url}/" if url else _("no se sabe (la API dice dónde está con su primera petición)")
    logs_dirs = external_workers.find_logs_dirs(suite)
    echo(_("Monitor: {told}   Archivos: {logs_dir}", told=monitor, logs_dir=", ".join(map(str, logs_dirs))))
    if targets := suite.receptor.get("TARGETS"):
        echo(_("Destinos: {file}", file=targets))
    echo(storage.describe_size(settings.var_dir, storage.measure_directory(settings.var_dir)))
    for problem in api_problems or external_workers.list_problems(suite):
        echo(problem)
    with suppress(StoreUnavailable):
        _print_undelivered(store.connect(suite.store))
    has_given_up = any(process.state == "given up" for process in processes.values())
    return Exit.UNAVAILABLE if has_given_up else Exit.MET


def _print_undelivered(client: redis.Redis) -> None:
    """Print the failing alert channels, and the number of dead letters. Raises StoreUnavailable."""
    for failure in read_failures(client).values():
        echo(failure.describe())
    if letters := entries.fetch_reply(client, "LLEN", store.DEAD_LETTERS):
        echo(
            _(
                "Mensajes inválidos o fallidos: {n}. Vea el motivo con: python -m experimento dead-letters",
                n=count(letters),
            )
        )


def _ask_unseen_api(suite: Running, settings: Settings, *, is_expected: bool) -> list[str]:
    """Return what an API that was started by hand misses, if it has no heartbeat in this terminal's broker.

    It has none before its first request, without a broker, or with another BROKER_URL. If it `is_expected`, its
    absence is a problem too.
    """
    if Role.API.id in suite.processes or external_workers.has_api_heartbeat(suite):
        return []
    if not is_expected and is_closed_local_port(suite.url):
        return []
    from experimento.system.monitor_api import MonitorApi  # noqa: PLC0415 the HTTP client is slow to import

    local_consumers = external_workers.read_consumers(suite)
    api = MonitorApi.at(suite.url, settings)
    if is_expected and (silence := api.explain_silence()):
        return [silence, *external_workers.list_problems(suite)]
    state = api.read_state()
    return state.list_problems(local_consumers) if state else []


def _describe_targets(suite: Running, *, has_file: bool) -> list[str]:
    try:
        return target_status.describe_targets(store.connect(suite.store), has_file=has_file)
    except StoreUnavailable as exc:
        return [_("Destinos: {summary}", summary=_("no se sabe: {why}", why=exc))] if has_file else []
