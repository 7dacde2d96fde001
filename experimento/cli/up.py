"""`python -m experimento up`: start and supervise the whole suite, or some of its roles."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial, wraps
from pathlib import Path
from typing import Any

import click

from comun import logs_claim, store
from comun.config.settings import Settings, is_configured
from comun.descriptors import raise_socket_limit
from comun.errors import ConfigurationError, StoreUnavailable, SuiteError
from comun.i18n.figures import count, decimal
from comun.i18n.language import N_, _, ngettext
from comun.installation import WORK_DIR
from comun.messages import Role
from comun.messaging import queues
from comun.store import requirements as store_requirements
from experimento.cli import localized
from experimento.cli.options.common import targets_option
from experimento.cli.options.quantities import Choice, Count
from experimento.exits import Exit
from experimento.output.terminal import echo, shorten_path
from experimento.supervision import broker as embedded
from experimento.supervision import provenance, rollback, target_checks
from experimento.supervision.foreground import LOG_DIRECTORY, build_welcome, supervise
from experimento.supervision.plan import ChildSpec, plan_processes
from experimento.supervision.probes import Probes
from experimento.supervision.running import build_monitor_url
from experimento.supervision.startup_checks import apply_overrides, check_windows_start, claim_port, claim_var_dir
from experimento.supervision.supervisor import Watcher
from experimento.supervision.targets_keeper import TargetsKeeper
from experimento.supervision.windows import IS_WINDOWS
from observatorio.watch.alerts.channels import Deliver, channels
from observatorio.watch.alerts.failed_start import alert_failed_start
from observatorio.watch.alerts.refusal import RefusalJudge
from observatorio.watch.alerts.watchdog import Watchdog

__all__ = ["LOG_DIRECTORY", "build_welcome", "command", "supervise"]

# Both are beside the last valid version, if one is kept: a container's VAR_DIR does not outlast a restart.
WATCHDOG_FILE = "watchdog.json"
REFUSAL_FILE = "refusal.json"


def _alert_if_unattended(parts: Sequence[str], fallback_dir: Path | None, cause: str) -> None:
    """Alert that the suite could not start. Of a split suite, only the monitor does: it sends the recovery too."""
    if fallback_dir and (not parts or Role.MONITOR.id in parts):
        alert_failed_start(fallback_dir / WATCHDOG_FILE, cause, partial(echo, err=True))


def _alert_on_error(start: Callable[..., Exit]) -> Callable[..., Exit]:
    @wraps(start)
    def start_or_alert(parts: tuple[str, ...], *args: Any, **options: Any) -> Exit:
        try:
            return start(parts, *args, **options)
        except (SuiteError, click.UsageError, OSError) as exc:
            _alert_if_unattended(parts, options.get("fallback_dir"), str(exc))
            raise

    return start_or_alert


@localized.command(
    help=N_("""Arranca toda la suite: broker, trabajadores y API. Ctrl-C la detiene en orden.

    La salida de cada proceso se guarda en VAR_DIR/logs; --verbose la muestra también aquí. Para repartir la suite entre
    varias máquinas o contenedores, indique las partes que deben arrancar: api, platform, callcenter, monitor o logs. En
    ese caso, BROKER_URL debe apuntar al broker común. En Windows usa el Redis de BROKER_URL, por omisión en
    localhost:6379, y siempre muestra la salida.

    \b
    Ejemplos:
      python -m experimento up --port 8080
      python -m experimento up --targets targets.toml
      python -m experimento up --callcenter 4
      python -m experimento up --reload --services services.toml
      BROKER_URL=redis://10.0.0.5:6379/0 python -m experimento up platform callcenter
    """)
)
@localized.argument("parts", metavar=N_("[PARTE]..."), nargs=-1, type=Choice([role.id for role in Role]))
@localized.option(
    "--port", type=Count(1, 65_535), metavar=N_("PUERTO"), help=N_("Puerto de la API (MONITOR_PORT, 5000).")
)
@localized.option(
    "--host", metavar=N_("DIRECCIÓN"), help=N_("Dirección en la que escucha la API (MONITOR_HOST, 127.0.0.1).")
)
@localized.option(
    "--callcenter",
    "receptors",
    type=Count(1, 64),
    metavar="N",
    default=1,
    help=N_("Número de procesos receptores en paralelo."),
)
@targets_option
@localized.option(
    "--targets-fallback",
    "fallback_dir",
    type=click.Path(path_type=Path, file_okay=False),
    envvar="TARGETS_FALLBACK",
    metavar=N_("CARPETA"),
    help=N_("Guardar aquí los últimos destinos válidos, y arrancar con ellos si el archivo es inválido."),
)
@localized.option(
    "--services",
    "services_file",
    type=click.Path(path_type=Path),
    metavar=N_("ARCHIVO"),
    help=N_("Supervisar también los trabajadores y servicios propios que declara este archivo TOML."),
)
@localized.option(
    "--reload",
    is_flag=True,
    help=N_("Reiniciar los procesos al guardar un archivo de código (en Windows, solo con WSL)."),
)
@localized.option("-v", "--verbose", is_flag=True, help=N_("Mostrar la salida de todos los procesos."))
@_alert_on_error
def command(
    parts: tuple[str, ...],
    port: int | None,
    host: str | None,
    receptors: int,
    verbose: bool,
    *,
    services_file: Path | None = None,
    reload: bool = False,
    targets_file: Path | None = None,
    fallback_dir: Path | None = None,
) -> Exit:
    roles = [role for role in Role if not parts or role.id in parts]
    if parts and not is_configured("BROKER_URL"):
        raise ConfigurationError(_("una parte de la suite necesita el broker de las demás: defina BROKER_URL"))
    if receptors > 1 and Role.CALLCENTER not in roles:
        raise click.UsageError(_("--callcenter requiere la parte callcenter."))
    settings = _load_settings(targets_file, reload=reload)
    has_targets = settings.targets and {Role.API, Role.MONITOR, Role.CALLCENTER}.intersection(roles)
    keeper = None
    if has_targets:
        keeper = TargetsKeeper(settings, functions=Role.CALLCENTER in roles, fallback_dir=fallback_dir)
    deliveries = channels(settings) if Role.MONITOR in roles else {}  # refuses an invalid ALERT_URLS
    if Role.MONITOR in roles and settings.alert_ping_url and not (keeper or settings.monitor_interval):
        raise ConfigurationError(_("ALERT_PING_URL necesita consultas periódicas: defina TARGETS o MONITOR_INTERVAL"))
    _plan_services(services_file, settings)  # refuses an invalid file before anything starts
    settings = apply_overrides(settings, port, host, logs=Role.LOGS in roles)
    for message in rollback.replay(settings.var_dir):
        echo(message)
    lock = claim_var_dir(settings)
    if Role.API in roles:
        claim_port(settings, _list_arguments_without_port(settings))
    made_with = provenance.describe_suite(settings)  # before the embedded broker's URL enters the settings
    broker = None
    lacks_broker = not is_configured("BROKER_URL") or not (parts or settings.has_store)
    if lacks_broker and not IS_WINDOWS:
        if settings.store_replicas:
            raise ConfigurationError(
                _("STORE_REPLICAS pide réplicas, y el broker que arranca «up» no tiene: defina BROKER_URL o STORE_URL")
            )
        broker = embedded.prepare(settings.var_dir, settings.broker_port, fsync=settings.broker_fsync)
        url = broker.url
        settings = replace(settings, broker_url=url) if settings.has_store else replace(settings, store_url=url)
    has_own_store = broker is not None and settings.store == broker.url
    if Role.LOGS in roles:
        by_port = [broker.tcp_url] if broker and broker.port and has_own_store else []
        logs_claim.claim_directory(settings.logs_dir, [settings.store, *by_port])
    if not has_own_store:
        with suppress(StoreUnavailable):  # the store may come up later; each worker repeats the check on connecting
            store_requirements.check(settings)
    probes = Probes(settings.store, build_monitor_url(settings), settings.broker_url)
    specs = plan_processes(
        settings, probes, sockets=raise_socket_limit(), broker=broker, roles=roles, receptors=receptors
    )
    user_services = _plan_services(services_file, settings)  # `${BROKER_URL}` and the port are known only now
    specs += user_services

    def build_ready_message(seconds: float) -> str:
        messages = rollback.replay(settings.var_dir, last=True)  # undo steps that need the broker, which is up only now
        if keeper:
            messages = [*messages, _describe_targets(len(keeper.targets), settings)]
        if keeper and Role.MONITOR in roles and not deliveries:
            messages.append(_("Aviso: no se enviará ninguna alerta. Defina ALERT_URLS, ALERT_WEBHOOK o ALERT_COMMAND."))
        return "\n".join(
            [*messages, build_welcome(settings, seconds) if Role.API in roles else _describe_ready(parts, seconds)]
        )

    is_watched = Role.MONITOR in roles and (keeper or deliveries or settings.alert_ping_url)
    return supervise(
        specs,
        settings,
        probes,
        lock=lock,
        welcome=build_ready_message,
        verbose=verbose or IS_WINDOWS,  # its older consoles cannot redraw the table
        made_with=made_with,
        watcher=_make_watcher(settings, user_services, services_file) if reload else None,
        draining=probes.pause_schedule if keeper and Role.MONITOR in roles else None,
        keeper=keeper,
        arguments=localized.list_arguments("up", without="--targets"),
        watchdog=_make_watchdog(settings, deliveries, keeper, fallback_dir) if is_watched else None,
        on_giving_up=partial(_alert_if_unattended, parts, fallback_dir),
    )


def _load_settings(targets_file: Path | None, *, reload: bool) -> Settings:
    settings = target_checks.apply_targets_option(Settings.load(), targets_file)
    if IS_WINDOWS:
        check_windows_start(settings, reload=reload)
        return replace(settings, monitor_workers=1)  # granian can have only one there
    if settings.targets and not is_configured("MONITOR_WORKERS"):
        return replace(settings, monitor_workers=1)  # scheduled checks do not pass through the API (decision 0027)
    return settings


def _list_arguments_without_port(settings: Settings) -> list[str]:
    arguments = localized.list_arguments("up", without="--port")
    if settings.targets and "--targets" not in arguments:
        arguments += ["--targets", settings.targets]
    return arguments


def _plan_services(file: Path | None, settings: Settings) -> list[ChildSpec]:
    if file is None:
        return []
    from experimento.supervision import services  # noqa: PLC0415 import pydantic only for --services

    environment = services.build_environment(settings)
    return [services.build_spec(service, environment) for service in services.read(file, environment)]


def _make_watchdog(
    settings: Settings, deliveries: Mapping[str, Deliver], keeper: TargetsKeeper | None, fallback_dir: Path | None
) -> Watchdog:
    own_queues = queues.connect(settings.broker_url, store.connect(settings.store))  # it polls from its own thread
    state_dir = fallback_dir or settings.var_dir
    refusals = RefusalJudge(state_dir / REFUSAL_FILE, keeper.get_errors) if keeper else None
    return Watchdog(settings, deliveries, own_queues.is_busy, state_dir / WATCHDOG_FILE, refusals=refusals)


def _make_watcher(settings: Settings, user_services: Sequence[ChildSpec], services_file: Path | None) -> Watcher:
    from experimento.supervision.reloader import Reloader  # noqa: PLC0415 import watchfiles only for --reload

    roots = [WORK_DIR, *(service.directory for service in user_services if service.reloads and service.directory)]
    return Reloader(
        roots,
        ignored=(settings.var_dir, settings.runs_dir),
        client=store.connect(settings.store),
        fixed_files=[services_file] if services_file else [],
    ).run


def _describe_targets(number: int, settings: Settings) -> str:
    values = {"n": count(number), "file": shorten_path(Path(settings.targets))}
    return ngettext("Se vigila {n} destino de {file}.", "Se vigilan {n} destinos de {file}.", number, **values)


def _describe_ready(parts: Sequence[str], seconds: float) -> str:
    """Return the ready message for a partial suite without the API."""
    values = {"parts": ", ".join(parts), "seconds": decimal(seconds, 1)}
    return _("Listo en {seconds} s: {parts}. Ctrl-C lo detiene en orden.", **values)
