"""Run a supervisor in the foreground, with its console and its welcome message."""

import asyncio
import os
import shutil
import sys
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import Any

from comun.config.settings import Settings, get_notify_socket
from comun.i18n import language
from comun.i18n.figures import decimal
from comun.i18n.language import _
from comun.installation import IS_INSTALLED, ROOT, shell_join
from comun.ledger_format import ANSWERS, LOGS
from comun.messages import Role
from comun.quoting import quote_program
from experimento.exits import Exit
from experimento.output.terminal import shorten_path
from experimento.supervision import last_run, storage
from experimento.supervision.alert_trial import AlertTrials
from experimento.supervision.broker import BrokerSyncer
from experimento.supervision.console.console import Console
from experimento.supervision.plan import API, BROKER, ChildSpec
from experimento.supervision.probes import Probes
from experimento.supervision.provenance import describe_services
from experimento.supervision.readiness import ReadinessNotifier
from experimento.supervision.running import Running, build_monitor_url
from experimento.supervision.supervisor import Companion, Supervisor, Watcher
from experimento.supervision.targets_keeper import TargetsKeeper
from experimento.supervision.user_queues import QueueNotices
from experimento.supervision.windows import IS_WINDOWS

LOG_DIRECTORY = "logs"  # in VAR_DIR; holds one log file per process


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
    draining: Callable[[], object] | None = None,
    keeper: TargetsKeeper | None = None,
    watchdog: Companion | None = None,
    arguments: Sequence[str] = ("up",),
    on_giving_up: Callable[[str], object] | None = None,
    service_queues: Collection[str] = (),
) -> Exit:
    """Keep the processes running until Ctrl-C, and return the command's exit code.

    `arguments` are the words that repeat the command, without `--targets`. `on_giving_up` gets the cause if the
    supervisor ends by itself.
    """
    logs = settings.var_dir / LOG_DIRECTORY
    if keeper:
        keeper.store_url = settings.store
    console = Console(
        sys.stdout.fileno(),
        logs,
        verbose=verbose,
        as_json=settings.log_format == "json",
        has_targets=keeper is not None,
        shows_answers=not settings.monitor_interval,
        besides=lambda: {
            **({_("Destinos"): keeper.summary} if keeper else {}),
            **_build_footer(settings, logs, has_panel=any(spec.stage == API for spec in specs)),
        },
    )
    console.say(_("Arrancando {specs}…", specs=", ".join(spec.name for spec in specs)))
    if (size := storage.measure_directory(settings.var_dir)) >= storage.LARGE:
        console.say(storage.describe_size(settings.var_dir, size))
    if warning := _check_replicas(settings, probes):
        console.say(warning)

    service_command = last_run.find_service_command()

    def record_run() -> last_run.LastRun:
        names = [target.name for target in keeper.targets] if keeper else []
        variables = last_run.list_configured_variables(keeper.list_variables() if keeper else ())
        run = last_run.LastRun(os.getpid(), list(arguments), settings.targets, names, variables, service_command)
        last_run.write(settings.var_dir, run)
        return run

    previous = last_run.read(settings.var_dir)
    if warning := last_run.describe_unwatched(previous, settings.targets, set(record_run().targets)):
        console.say(warning)
    trials = AlertTrials(settings) if any(spec.name == Role.MONITOR.id for spec in specs) else None
    notify_socket = get_notify_socket()
    notifier = ReadinessNotifier(notify_socket) if notify_socket and not IS_WINDOWS else None
    syncer = BrokerSyncer(settings.var_dir) if any(spec.stage == BROKER for spec in specs) else None
    suite = Running(
        build_monitor_url(settings),
        settings.broker_url,
        settings.logs_dir,
        made_with={**made_with, **describe_services(specs, settings.var_dir)} if made_with else {},
        store_url=settings.store,
        receptor=_list_inherited_variables(settings),
        service_queues=sorted(service_queues),
    )
    queue_notices = QueueNotices(suite) if any(spec.stage != BROKER for spec in specs) else None
    companions = (syncer, keeper, watchdog, trials, queue_notices, notifier)  # notify last
    supervisor = Supervisor(
        specs,
        console=console,
        observer=probes,
        board=suite,
        var_dir=settings.var_dir,
        environment=settings.build_role_environment(),
        lock=lock,
        welcome=welcome,
        watcher=watcher,
        draining=draining,
        companions=[companion for companion in companions if companion],
    )
    try:
        exit_code = asyncio.run(supervisor.run())
    finally:
        record_run()  # the file may have been edited
        console.flush()
    if on_giving_up and supervisor.has_given_up:
        on_giving_up(_("un proceso necesario falla; vea su registro en {logs}", logs=logs))
    return exit_code


def _list_inherited_variables(settings: Settings) -> dict[str, str]:
    """Return this suite's receptor and target variables, which a process started by hand needs too."""
    passed_on = settings.build_role_environment()
    variables = [(name, value) for name, value in settings.environment({}).items() if name in passed_on]
    return {name: value for name, value in variables if name.startswith("RECEPTOR_") or (name == "TARGETS" and value)}


def _check_replicas(settings: Settings, probes: Probes) -> str:
    """Return a warning if the store has too few replicas to survive a server failure, else ""."""
    required = settings.store_replicas + 1  # one becomes the primary
    available = probes.replicas() if settings.store_replicas else None
    if available is None or available >= required:
        return ""
    return _(
        "STORE_REPLICAS={asked} necesita {least} réplicas, y el almacén tiene {there}: "
        "cuando falle un servidor, no se aceptará ninguna consulta.",
        asked=settings.store_replicas,
        least=required,
        there=available,
    )


def _build_footer(settings: Settings, logs: Path, *, has_panel: bool) -> dict[str, str]:
    """Return the rows below the live table: the dashboard URL, the directories and the key that stops the suite."""
    size = storage.measure_directory(settings.var_dir)
    size_text = storage.format_megabytes(size)
    if size >= storage.LARGE:
        size_text = _("{size} (mucho: véase python -m experimento status)", size=size_text)
    return {
        **({"Panel": f"{build_monitor_url(settings)}/"} if has_panel else {}),
        _("Registros"): f"{shorten_path(logs)}/",
        _("Datos"): _("{size} en {directory}/", size=size_text, directory=shorten_path(settings.var_dir)),
        _("Detener"): _("Ctrl-C, en orden"),
    }


def describe_ready(seconds: float) -> str:
    """Return the message shown once all processes are ready, which took `seconds`."""
    return _("Todo listo en {seconds} s. Ctrl-C detiene la suite en orden.", seconds=decimal(seconds, 1))


def describe_addresses(settings: Settings) -> str:
    """Return what follows the ready message: URLs, files and the next command to try."""
    url = build_monitor_url(settings)
    logs = settings.logs_dir
    return _(
        "  Panel      {url}/\n"
        "  Consulta   {url}/status\n"
        "  Archivos   {lines}\n"
        "             {answers}\n"
        "  Y ahora, en otra terminal:\n"
        "  {test}",
        url=url,
        lines=logs / LOGS,
        answers=logs / ANSWERS,
        test=_suggest_target_commands(settings) if settings.targets else _suggest_load_command(url),
    )


def _suggest_target_commands(settings: Settings) -> str:
    has_channels = settings.alert_urls or settings.alert_webhook or settings.alert_command
    names = ("status", "test-alert") if has_channels else ("status",)
    return "\n  ".join(f"{language.command()} {name}" for name in names)


def _suggest_load_command(url: str) -> str:
    """Return the command to try next: the load script, or `load` where there is no checkout to hold the script."""
    if IS_INSTALLED or not (ROOT / "test_monitor.py").exists():
        return f"{language.command()} load"
    script = f"{_format_python_command()} {shell_join(str(shorten_path(ROOT / 'test_monitor.py')))}"
    return script if url == build_monitor_url(Settings()) else f"{script} --url {url}/status"


def _format_python_command() -> str:
    """Return the command for this interpreter, as typed in a terminal without the virtual environment activated."""
    program = Path(sys.executable)
    if Path(shutil.which("python") or "") == program or not program.is_relative_to(ROOT):
        return "python"
    return quote_program(str(program.relative_to(ROOT)))
