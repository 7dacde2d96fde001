"""The work of `up`: check the options, and decide what to start.

`supervision/plan.py` has each process's command, and `supervision/supervisor.py` starts them, and restarts one that
dies.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import click

from comun import logs_claim, store
from comun.config.settings import Settings, get_user_environment, is_configured
from comun.descriptors import raise_socket_limit
from comun.errors import ConfigurationError, StoreUnavailable, SuiteError
from comun.i18n.figures import count, decimal
from comun.i18n.language import N_, _, ngettext
from comun.installation import WORK_DIR
from comun.messages import Role
from comun.messaging import queues
from comun.store import requirements as store_requirements
from comun.store import role_errors
from comun.store.ledger_lease import LedgerLease
from experimento.bootstrap import is_venv_moved
from experimento.cli import localized
from experimento.cli.unread_settings import describe_env_files, describe_misspelt_settings
from experimento.exits import Exit
from experimento.output.terminal import echo, shorten_path
from experimento.reconciliation.stranded_checks import find_stranded_checks
from experimento.supervision import broker as embedded
from experimento.supervision import provenance, rollback, target_checks
from experimento.supervision.api_processes import choose_api_processes
from experimento.supervision.foreground import describe_addresses, describe_ready, supervise
from experimento.supervision.plan import ChildSpec, plan_processes
from experimento.supervision.probes import Probes
from experimento.supervision.running import build_monitor_url
from experimento.supervision.service_duties import find_duties
from experimento.supervision.startup_checks import apply_overrides, check_windows_start, claim_port, claim_var_dir
from experimento.supervision.supervisor import Watcher
from experimento.supervision.targets_keeper import TargetsKeeper
from experimento.supervision.windows import IS_WINDOWS
from observatorio.watch.alerts.channels import Deliver, channels
from observatorio.watch.alerts.failed_start import alert_failed_start
from observatorio.watch.alerts.refusal import RefusalJudge
from observatorio.watch.alerts.watchdog import Watchdog

# These remember the open alerts about the suite itself. With `--targets-fallback` they are in that folder, because a
# container's VAR_DIR does not outlast a restart.
WATCHDOG_FILE = "watchdog.json"
REFUSAL_FILE = "refusal.json"
MOVED_VENV = N_("Aviso: venv/ se creó en otra carpeta, y su activate y su pip apuntan allí. Bórrelo y repita la orden.")


@dataclass(frozen=True, slots=True)
class UpOptions:
    """The command line of `up`. A *target* is a service of the user's that the suite watches (docs/targets.md)."""

    parts: tuple[str, ...]  # the roles that were named; none means the whole suite
    port: int | None
    host: str | None
    receptors: int
    verbose: bool
    services_file: Path | None
    reload: bool
    targets_file: Path | None
    fallback_dir: Path | None  # keeps the last valid targets, for a suite that runs unattended

    @property
    def roles(self) -> list[Role]:
        """The roles to start."""
        if not self.parts:
            return list(Role)
        return [role for role in Role if role.id in self.parts]


def start_suite(options: UpOptions) -> Exit:
    try:
        return _run_suite(options)
    except (SuiteError, click.UsageError, OSError) as exc:
        _alert_if_unattended(options, str(exc))
        raise


def _run_suite(options: UpOptions) -> Exit:
    """Start the suite, and return its exit code once it has stopped."""
    roles = options.roles

    # Refuse bad options, settings and files before anything starts.
    _check_options(options)
    settings = _load_settings(options)
    keeper = _load_targets(options, settings)
    alert_channels = _load_alert_channels(options, settings, keeper)
    _plan_services(options.services_file, settings)
    settings = apply_overrides(settings, options.port, options.host, logs=Role.LOGS in roles)

    # Undo any fault that an interrupted `faults run` left. Make sure that no other suite has our folder or port.
    for message in rollback.replay(settings.var_dir):
        echo(message)
    lock = claim_var_dir(settings)
    if Role.API in roles:
        claim_port(settings, _list_arguments_without_port(settings))
    made_with = provenance.describe_suite(settings)  # for reports; before the embedded broker's URL is in the settings

    # Choose the broker.
    broker = _prepare_broker(options, settings)
    if broker:
        settings = _point_at_broker(settings, broker)
    _check_store(options, settings, broker)

    # List the processes, and hand them to the supervisor.
    probes = Probes(settings.store, build_monitor_url(settings), settings.broker_url)  # they ask if a process is ready
    services = _plan_services(options.services_file, settings)  # `${BROKER_URL}` and the port are known only now
    service_duties = find_duties(services)
    processes = plan_processes(
        settings,
        probes,
        sockets=raise_socket_limit(),
        broker=broker,
        roles=roles,
        receptors=options.receptors,
        services=service_duties,
        runs_beat=not options.parts,  # a part may run on several machines, and each beat would send every task
        choose_api_processes=partial(choose_api_processes, settings, reload=options.reload),
    )
    schedules_checks = keeper is not None and Role.MONITOR in roles
    return supervise(
        [*processes, *services],
        settings,
        probes,
        lock=lock,
        welcome=partial(_finish_start, options, settings, keeper, alert_channels),
        verbose=options.verbose or IS_WINDOWS,  # its older consoles cannot redraw the table
        made_with=made_with,
        watcher=_make_reloader(settings, services, options.services_file) if options.reload else None,
        draining=probes.pause_schedule if schedules_checks else None,  # or the queues would never empty at Ctrl-C
        keeper=keeper,
        arguments=localized.list_arguments("up", without="--targets"),
        watchdog=_make_watchdog(options, settings, keeper, alert_channels),
        on_giving_up=partial(_alert_if_unattended, options),
        service_queues=service_duties.queues,
    )


def _check_options(options: UpOptions) -> None:
    """Refuse `up platform` without a broker to share, and `up api --callcenter 2`, which starts no receptor."""
    if options.parts and not is_configured("BROKER_URL"):
        raise ConfigurationError(_("una parte de la suite necesita el broker de las demás: defina BROKER_URL"))
    if options.receptors > 1 and Role.CALLCENTER not in options.roles:
        raise click.UsageError(_("--callcenter requiere la parte callcenter."))


def _load_settings(options: UpOptions) -> Settings:
    """Read the environment's settings. The API gets one process, and not the default two, where a second is no use."""
    settings = target_checks.apply_targets_option(Settings.load(), options.targets_file)
    if IS_WINDOWS:
        check_windows_start(settings, reload=options.reload)
        return replace(settings, monitor_workers=1)  # granian, the web server, can have only one there
    if settings.targets and not is_configured("MONITOR_WORKERS"):
        return replace(settings, monitor_workers=1)  # scheduled checks do not pass through the API (decision 0027)
    return settings


def _load_targets(options: UpOptions, settings: Settings) -> TargetsKeeper | None:
    """Return the object that validates the targets file and follows its edits; None if no role here reads one."""
    if not settings.targets:
        return None
    if {Role.API, Role.MONITOR, Role.CALLCENTER}.isdisjoint(options.roles):
        return None
    return TargetsKeeper(settings, functions=Role.CALLCENTER in options.roles, fallback_dir=options.fallback_dir)


def _load_alert_channels(options: UpOptions, settings: Settings, keeper: TargetsKeeper | None) -> Mapping[str, Deliver]:
    """Return where alerts go, such as a webhook. Only the monitor sends any. Raises ConfigurationError."""
    if Role.MONITOR not in options.roles:
        return {}
    alert_channels = channels(settings)
    has_periodic_checks = keeper or settings.monitor_interval
    if settings.alert_ping_url and not has_periodic_checks:
        raise ConfigurationError(_("ALERT_PING_URL necesita consultas periódicas: defina TARGETS o MONITOR_INTERVAL"))
    return alert_channels


def _plan_services(file: Path | None, settings: Settings) -> list[ChildSpec]:
    """Return a process for each service of `--services`. Raises ConfigurationError for an invalid file."""
    if file is None:
        return []
    from experimento.supervision import services  # import pydantic only for --services

    environment = services.build_environment(settings)
    return [services.build_spec(service, environment) for service in services.read(file, environment)]


def _list_arguments_without_port(settings: Settings) -> list[str]:
    """Return this command's arguments, so that the error about a busy port can suggest them with a free one."""
    arguments = localized.list_arguments("up", without="--port")
    if settings.targets and "--targets" not in arguments:
        arguments += ["--targets", settings.targets]
    return arguments


def _prepare_broker(options: UpOptions, settings: Settings) -> embedded.Broker | None:
    """Configure the embedded Valkey or Redis: as the broker, or only as the store beside the user's RabbitMQ.

    Return None if this `up` starts no server, as with the user's own Redis, and always on Windows.
    """
    if not _needs_embedded_broker(options, settings):
        return None
    if settings.store_replicas:
        raise ConfigurationError(
            _("STORE_REPLICAS pide réplicas, y el broker que arranca «up» no tiene: defina BROKER_URL o STORE_URL")
        )
    return embedded.prepare(settings.var_dir, settings.broker_port, fsync=settings.broker_fsync)


def _needs_embedded_broker(options: UpOptions, settings: Settings) -> bool:
    """Besides queues, the suite needs a *store*: a Redis for its pending checks and results. One server can be both."""
    if IS_WINDOWS:  # there is none to embed
        return False
    if not is_configured("BROKER_URL"):
        return True
    if options.parts:  # they share the servers of the other parts
        return False
    return not settings.has_store  # BROKER_URL is a RabbitMQ, which has only queues


def _point_at_broker(settings: Settings, broker: embedded.Broker) -> Settings:
    """Return the settings with the embedded server as the broker or, beside RabbitMQ, as the store."""
    if settings.has_store:
        return replace(settings, broker_url=broker.url)
    return replace(settings, store_url=broker.url)


def _check_store(options: UpOptions, settings: Settings, broker: embedded.Broker | None) -> None:
    """Refuse a folder of logs or a Redis that another suite is using, and a user's Redis that cannot serve."""
    lock = None
    embedded_store = broker if broker and settings.store == broker.url else None
    if Role.LOGS in options.roles:
        store_urls = [settings.store]
        if embedded_store and embedded_store.port:  # a worker that was started by hand knows it by its port
            store_urls.append(embedded_store.tcp_url)
        lock = logs_claim.claim_directory(settings.logs_dir, store_urls)
    if embedded_store is None:
        with suppress(StoreUnavailable):  # the store may come up later; each worker repeats the check on connecting
            store_requirements.check(settings)
            if Role.LOGS in options.roles:
                ledger = logs_claim.identify_directory(settings.logs_dir, lock)
                LedgerLease(store.connect(settings.store), ledger, settings.logs_dir).take()


def _finish_start(
    options: UpOptions,
    settings: Settings,
    keeper: TargetsKeeper | None,
    alert_channels: Mapping[str, Deliver],
    seconds: float,
) -> str:
    """Return the welcome message. The supervisor calls this once every process is ready, which took `seconds`."""
    lines = [*rollback.replay(settings.var_dir, last=True)]  # undo an interrupted fault of the broker
    if keeper:
        lines.append(_describe_targets(len(keeper.targets), settings))
        if Role.MONITOR in options.roles and not alert_channels:
            lines.append(_("Aviso: no se enviará ninguna alerta. Defina ALERT_URLS, ALERT_WEBHOOK o ALERT_COMMAND."))
    lines.append(_describe_start(options, settings, seconds))
    if Role.API in options.roles:
        lines.append(describe_addresses(settings))
    # These come last, where they are seen.
    with suppress(SuiteError):  # `verify` names a file that cannot be read
        stranded = find_stranded_checks(settings.var_dir, settings.logs_dir, settings.store)
        lines += [checks.describe() for checks in stranded]
    lines += describe_env_files()
    lines += describe_misspelt_settings(get_user_environment())
    if is_venv_moved():
        lines.append(_(MOVED_VENV))
    return "\n".join(lines)


def _describe_targets(number: int, settings: Settings) -> str:
    values = {"n": count(number), "file": shorten_path(Path(settings.targets))}
    return ngettext("Se vigila {n} destino de {file}.", "Se vigilan {n} destinos de {file}.", number, **values)


def _describe_start(options: UpOptions, settings: Settings, seconds: float) -> str:
    """Return the ready message, unless the log manager cannot write. The supervisor names the file and the cure."""
    with suppress(StoreUnavailable):
        errors = role_errors.read_errors(store.connect(settings.store))
        if Role.LOGS in options.roles and any(error.kind is role_errors.ErrorKind.UNWRITABLE for error in errors):
            return _("La suite ha arrancado, pero el log manager no puede escribir. Ctrl-C la detiene en orden.")
    if Role.API in options.roles:
        return describe_ready(seconds)
    values = {"parts": ", ".join(options.parts), "seconds": decimal(seconds, 1)}
    return _("Listo en {seconds} s: {parts}. Ctrl-C lo detiene en orden.", **values)


def _make_reloader(settings: Settings, services: Sequence[ChildSpec], services_file: Path | None) -> Watcher:
    """Return the function that watches the project's and the services' files for `--reload`."""
    from experimento.supervision.reloader import Reloader  # import watchfiles only for --reload

    service_folders = [service.directory for service in services if service.reloads and service.directory]
    reloader = Reloader(
        [WORK_DIR, *service_folders],
        ignored=(settings.var_dir, settings.runs_dir),
        client=store.connect(settings.store),
        fixed_files=[services_file] if services_file else [],
    )
    return reloader.run


def _make_watchdog(
    options: UpOptions, settings: Settings, keeper: TargetsKeeper | None, alert_channels: Mapping[str, Deliver]
) -> Watchdog | None:
    """Return what alerts when the checks themselves stop; None for a plain experiment, on which nobody relies."""
    if Role.MONITOR not in options.roles:
        return None
    is_relied_on = keeper or alert_channels or settings.alert_ping_url
    if not is_relied_on:
        return None
    own_queues = queues.connect(settings.broker_url, store.connect(settings.store))  # it polls from its own thread
    state_dir = options.fallback_dir or settings.var_dir
    invalid_targets = RefusalJudge(state_dir / REFUSAL_FILE, keeper.get_errors) if keeper else None
    return Watchdog(settings, alert_channels, own_queues.is_busy, state_dir / WATCHDOG_FILE, refusals=invalid_targets)


def _alert_if_unattended(options: UpOptions, cause: str) -> None:
    """Alert that the suite could not start, if `--targets-fallback` shows that nobody watches this terminal.

    Of a suite in several parts, only the monitor alerts, because it also sends the recovery.
    """
    if options.fallback_dir and Role.MONITOR in options.roles:
        alert_failed_start(options.fallback_dir / WATCHDOG_FILE, cause, partial(echo, err=True))
