"""`python -m experimento broker`: run only the embedded broker, for roles that are started by hand."""

from dataclasses import replace
from pathlib import Path

from comun.config.settings import Settings
from comun.i18n.language import N_, _
from experimento.cli import localized
from experimento.cli.options.common import targets_option
from experimento.cli.options.quantities import Count
from experimento.exits import Exit
from experimento.supervision import broker as embedded
from experimento.supervision import target_checks
from experimento.supervision.foreground import supervise
from experimento.supervision.plan import build_broker_spec
from experimento.supervision.probes import Probes
from experimento.supervision.running import build_monitor_url
from experimento.supervision.startup_checks import apply_overrides, claim_var_dir, require_posix
from experimento.supervision.targets_keeper import TargetsKeeper


@localized.command(
    help=N_("Arranca solo el broker embebido y muestra su BROKER_URL para otras terminales. Ctrl-C lo detiene.")
)
@localized.option(
    "--port",
    type=Count(1, 65_535),
    metavar=N_("PUERTO"),
    help=N_("Escuchar también en este puerto TCP (BROKER_PORT); por omisión, solo en un socket Unix."),
)
@targets_option
def command(port: int | None, targets_file: Path | None) -> Exit:
    require_posix()
    settings = target_checks.apply_targets_option(Settings.load(), targets_file)
    keeper = TargetsKeeper(settings) if settings.targets else None
    settings = apply_overrides(settings)
    lock = claim_var_dir(settings)
    broker = embedded.prepare(settings.var_dir, port or settings.broker_port, fsync=settings.broker_fsync)
    probes = Probes(broker.url, build_monitor_url(settings))
    text = describe_connection(broker)
    if settings.targets and broker.port:  # only a process that uses the socket inherits it
        text += "\n" + _("Defina también TARGETS={file} en cada terminal.", file=settings.targets)
    settings = replace(settings, broker_url=broker.url)
    return supervise(
        [build_broker_spec(broker, probes)],
        settings,
        probes,
        lock=lock,
        welcome=lambda _: text,
        verbose=True,
        keeper=keeper,
        arguments=localized.list_arguments("broker", without="--targets"),
    )


def describe_connection(broker: embedded.Broker) -> str:
    """Return the instructions for setting BROKER_URL in other terminals."""
    if not broker.port:
        return _(
            "El broker atiende en un socket de este usuario (con --port, también en un puerto).\n"
            "En cada una de las demás terminales, antes que nada:\n  export BROKER_URL={url}",
            url=broker.url,
        )
    return _(
        "El broker atiende en el puerto {port}. En cada una de las demás terminales, antes que nada:\n"
        "  Linux, macOS   export BROKER_URL={tcp_url}\n"
        "  Windows        set BROKER_URL={tcp_url}\n"
        '  PowerShell     $env:BROKER_URL="{tcp_url}"',
        port=broker.port,
        tcp_url=broker.tcp_url,
    )
