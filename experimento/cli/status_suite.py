"""The work of `status`: describe the running suite's targets, processes and problems."""

import time
from contextlib import suppress
from pathlib import Path

import redis

from comun import files, store
from comun.config.settings import Settings
from comun.consumers import describe_write_refusal
from comun.errors import StoreUnavailable, SuiteError
from comun.i18n.figures import count
from comun.i18n.language import _
from comun.messages import Role
from comun.reasons import reason
from comun.secrets import mask_url
from comun.store import entries, monitoring
from comun.store.handshake import HandshakeRefused
from experimento.exits import Exit
from experimento.output.terminal import echo, make_screen
from experimento.supervision import external_workers, rollback, storage, target_status
from experimento.supervision.console.table import build_process_table, mark_held
from experimento.supervision.paused import is_paused
from experimento.supervision.probes import Probes
from experimento.supervision.running import Process, Running, find, make_not_running_error, refuse_deleted_files
from experimento.supervision.user_queues import find_unconsumed_queues
from experimento.system.suite_address import is_closed_local_port
from observatorio.watch.alerts.health import read_failures
from observatorio.watch.alerts.wording import PARTIAL, STOPPAGES


def print_status(*, check: bool) -> Exit:
    settings = Settings.load(checks_edits=False)  # the suite may still run the earlier code
    suite = find(settings)
    if suite.pid is None:
        refuse_deleted_files(settings.var_dir)
    processes = suite.processes | external_workers.list_external_processes(suite)
    api_problems = _ask_unseen_api(suite, settings, is_expected=bool(processes))
    if suite.pid is None and not processes:
        causes = api_problems or _list_broker_refusals(suite)
        raise SuiteError("\n".join(causes)) if causes else make_not_running_error(settings)
    probes = Probes(suite.store, suite.url, suite.broker_url)
    processes = {name: _confirm_ready(name, process, probes) for name, process in processes.items()}
    processes = mark_held(processes, rollback.list_held(settings.var_dir))
    has_targets_file = bool(suite.receptor.get("TARGETS") or settings.targets)
    for line in _describe_targets(suite, has_file=has_targets_file):
        echo(line)
    make_screen().print(build_process_table(processes, now=time.time()))
    url = external_workers.find_monitor_url(suite)
    monitor = f"{url}/" if url else _("no se sabe (la API dice dónde está con su primera petición)")
    logs_dirs = external_workers.find_logs_dirs(suite)
    echo(_("Monitor: {told}   Archivos: {logs_dir}", told=monitor, logs_dir=", ".join(map(str, logs_dirs))))
    if targets := suite.receptor.get("TARGETS"):
        echo(_("Destinos: {file}", file=targets))
    echo(storage.describe_size(settings.var_dir, storage.measure_directory(settings.var_dir)))
    problems = api_problems or external_workers.list_problems(suite)
    if write_refusal := external_workers.read_write_refusal(suite):  # it also keeps the watcher from reporting
        problems = list(dict.fromkeys([describe_write_refusal(write_refusal), *problems]))
        problems += _describe_unwritable_var_dir(settings.var_dir) if "broker" in suite.processes else []
    elif trouble := probes.trouble():
        problems.append(trouble)
    else:
        problems += _list_monitoring_problems(store.connect(suite.store), has_targets_file=has_targets_file)
    for problem in problems:
        echo(problem)
    with suppress(StoreUnavailable):
        _print_dead_letters(store.connect(suite.store))
    for problem in find_unconsumed_queues(suite, store.connect(suite.store)).values():
        echo(problem)
    states = {process.state for process in processes.values()}
    is_failing = bool(problems or states - {"ready"})
    return Exit.UNAVAILABLE if "given up" in states or (check and is_failing) else Exit.MET


def _describe_unwritable_var_dir(var_dir: Path) -> list[str]:
    """The embedded broker keeps its files there, and does not say why it cannot write them."""
    try:
        files.check_writable(var_dir)
    except OSError as exc:
        text = _("No se puede escribir en {variable}={path}: {reason}.")
        return [text.format(variable="VAR_DIR", path=var_dir, reason=reason(exc))]
    return []


def _list_broker_refusals(suite: Running) -> list[str]:
    """Return why the store turns this client away, if it does. A suite that uses it may well be running."""
    if write_refusal := external_workers.read_write_refusal(suite):
        return [describe_write_refusal(write_refusal)]
    try:
        store.command(suite.store, "PING")
    except StoreUnavailable as exc:
        if isinstance(exc.__cause__, HandshakeRefused):
            return [f"{mask_url(suite.store)}: {exc}"]
    return []


def _confirm_ready(name: str, process: Process, probes: Probes) -> Process:
    """Mark a ready process as unresponsive if it is suspended, or is a broker that does not answer."""
    if process.state != "ready":
        return process
    is_unresponsive = name == "broker" and not probes.broker_answers()
    if process.pid and process.created is not None:  # it is supervised, so its PID is this machine's
        is_unresponsive |= is_paused(process.pid)
    return process._replace(state="unresponsive") if is_unresponsive else process


def _list_monitoring_problems(client: redis.Redis, *, has_targets_file: bool) -> list[str]:
    """Return the failing alert channels, and what keeps targets from being watched."""
    try:
        problems = [failure.describe() for failure in read_failures(client).values()]
        report = monitoring.read_report(client)
    except StoreUnavailable as exc:
        return [str(exc)]
    if report is None:
        cause = "worker" if has_targets_file else ""
    elif report.is_stalled or report.is_call_center_silent:
        cause = "no_answers"
    else:
        cause = PARTIAL if report.late > report.unchecked else ""
    if cause:
        problems.append(_("La vigilancia falla: {cause}.", cause=_(STOPPAGES[cause])))
    return problems


def _print_dead_letters(client: redis.Redis) -> None:
    """Raises StoreUnavailable."""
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
    from experimento.system.evidence.monitor_api import MonitorApi  # the HTTP client is slow to import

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
