"""`python -m experimento broker`: run only the embedded broker, for roles that are started by hand."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from comun.config import env_files
from comun.config.settings import Settings, is_configured
from comun.i18n.language import N_, _
from comun.installation import ROOT
from experimento.cli import localized
from experimento.cli.options.common import targets_option
from experimento.cli.options.quantities import Count
from experimento.exits import Exit

if TYPE_CHECKING:
    from experimento.supervision.broker import Broker


@localized.command(
    help=N_("Arranca solo el broker embebido, para los procesos de otras terminales. Ctrl-C lo detiene.")
)
@localized.option(
    "--port",
    type=Count(1, 65_535),
    metavar=N_("PUERTO"),
    help=N_("Escuchar también en este puerto TCP (BROKER_PORT); por omisión, solo en un socket Unix."),
)
@targets_option
def command(port: int | None, targets_file: Path | None) -> Exit:
    from experimento.cli.unread_settings import describe_env_files
    from experimento.supervision import broker as embedded
    from experimento.supervision import target_checks
    from experimento.supervision.foreground import supervise
    from experimento.supervision.plan import build_broker_spec
    from experimento.supervision.probes import Probes
    from experimento.supervision.running import build_monitor_url
    from experimento.supervision.startup_checks import apply_overrides, claim_var_dir, require_posix
    from experimento.supervision.targets_keeper import TargetsKeeper

    require_posix()
    settings = target_checks.apply_targets_option(Settings.load(), targets_file)
    keeper = TargetsKeeper(settings) if settings.targets else None
    settings = apply_overrides(settings)
    lock = claim_var_dir(settings)
    broker = embedded.prepare(settings.var_dir, port or settings.broker_port, fsync=settings.broker_fsync)
    probes = Probes(broker.url, build_monitor_url(settings))
    text = "\n".join([*describe_env_files(), *describe_connection(broker, settings)])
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


def describe_connection(broker: Broker, settings: Settings) -> Iterator[str]:
    """Yield how the roles reach the broker and, if it has a port, how another application does."""
    yield _("El broker está listo. Arranque ahora los demás procesos de la suite: lo encuentran por sí solos.")
    if settings.var_dir != (ROOT / "var").resolve() and "VAR_DIR" not in env_files.origins:
        yield _("Lo buscan en VAR_DIR, que aquí es {var_dir}.", var_dir=settings.var_dir)
    if is_configured("BROKER_URL"):
        yield _("Aviso: BROKER_URL está definida. Un proceso que la tenga usará ese otro broker.")
    if broker.port:
        yield _(
            "Otra aplicación puede usarlo en el puerto {port}. Solo en la terminal de esa aplicación:\n"
            "  Linux, macOS   export BROKER_URL={tcp_url}\n"
            "  Windows        set BROKER_URL={tcp_url}\n"
            '  PowerShell     $env:BROKER_URL="{tcp_url}"',
            port=broker.port,
            tcp_url=broker.tcp_url,
        )
