"""The options that describe a load and its requirements, shared by every command that runs one."""

from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from comun.checks import LATEST
from comun.i18n.language import N_, _
from experimento.cli import localized
from experimento.cli.options import common as common_options
from experimento.cli.options import system as system_options
from experimento.cli.options.quantities import Choice, Count, Rate, Seconds
from experimento.cli.options.requirements import outage, require
from experimento.runs.records import ConnectionMode
from experimento.workload.arrivals import LONGEST, Arrivals

if TYPE_CHECKING:
    from experimento.workload.load import ClosedModel, OpenModel

_CLOSED = ("threads", "requests", "pause", "lockstep")
_OPEN = ("duration", "arrivals")
_IGNORED = {"": _OPEN, "shape": ("duration",), "replay": _OPEN}  # arrival option → the options it would ignore
_OF_REQUESTS = ("rate", *_CLOSED, "arrivals", "connections", "maintenance")
WAYS = ("rate", "shape", "replay")  # the options that schedule arrivals

arrivals = localized.option(
    "--arrivals",
    type=Choice([kind.value for kind in Arrivals]),
    default=Arrivals.CONSTANT.value,
    show_default=True,
    help=N_("En una carga por ritmo: a intervalos iguales, o como usuarios independientes (Poisson)."),
)
connections = localized.option(
    "--connections",
    type=Choice([mode.value for mode in ConnectionMode]),
    help=N_(
        "En una carga por ritmo: reutiliza las conexiones HTTP (keep), o las cambia para llegar a todas las réplicas "
        "(replace). Por omisión las cambia, salvo con la propia suite."
    ),
)
# The upper limit is the largest integer that a run can store.
seed = common_options.number(
    "--seed", type=Count(0, LATEST - 1), default=0, help=N_("Semilla de las pausas o de las llegadas.")
)


def load_options[F: Callable[..., Any]](
    *,
    requests: int | None = 10,
    duration: str | None = "30s",
    duration_help: str = N_("Duración de la carga con --rate."),
    pause: Callable[[Any], Any] = common_options.pause,
) -> Callable[[F], F]:
    """Add the options to a command. A command that computes the length of its load passes None for both defaults."""
    declared = (
        common_options.threads(default=100),
        common_options.each(default=requests),
        pause,
        common_options.lockstep,
        localized.option(
            "--rate", type=Rate(), help=N_("Modelo abierto: peticiones que llegan por segundo, como 200/s.")
        ),
        localized.option(
            "--shape",
            metavar=N_("PERFIL"),
            help=N_("Ritmos y duraciones, separados por comas: «50/s 30s» es un tramo y «10/s..200/s 30s», una rampa."),
        ),
        localized.option(
            "--replay",
            type=click.Path(exists=True),
            metavar=N_("ARCHIVO"),
            help=N_("Repite las llegadas de la carpeta de una ejecución o de un archivo (segundos, uno por línea)."),
        ),
        localized.option(
            "--duration",
            type=Seconds(0.1, LONGEST),
            default=duration,
            show_default=True,
            help=duration_help,
        ),
        arrivals,
        connections,
        seed,
        system_options.experiment,
        common_options.timeout,
        common_options.settle,
        require,
        outage,
        localized.option(
            "--maintenance",
            multiple=True,
            metavar=N_("DE-A"),
            help=N_("Ventana cuyas peticiones no cuentan, como 30s-40s desde la primera petición; se puede repetir."),
        ),
    )

    def decorate(function: F) -> F:
        for add in reversed(declared):
            function = add(function)
        return function

    return decorate


def choose_arrival_option(ctx: click.Context, *, times_threads: bool = False) -> str:
    """Return the option that schedules the arrivals, or "" for the closed model. Raises UsageError.

    The command line overrides the experiment file. Options that would be ignored are refused. With `times_threads`,
    `--duration` also sets the length of a closed load.
    """
    candidates = (
        select_typed_options(ctx, WAYS)
        if select_typed_options(ctx, (*_CLOSED, *WAYS))
        else [arrival_option for arrival_option in WAYS if ctx.params[arrival_option]]
    )
    if len(typed_options := select_typed_options(ctx, WAYS)) > 1:
        raise click.UsageError(_("--{option} no va con --{other}.", option=typed_options[0], other=typed_options[1]))
    arrival_option = next((option for option in reversed(candidates) if ctx.params[option]), "")
    for name in select_typed_options(ctx, _CLOSED if arrival_option else ()):
        raise click.UsageError(
            _("--{option} no va con --rate: en el modelo abierto no hay hilos que pausen.", option=name)
        )
    ignored = ("arrivals",) if times_threads and not arrival_option else _IGNORED.get(arrival_option, ())
    for name in select_typed_options(ctx, ignored):
        raise click.UsageError(_("--{option} requiere --rate.", option=name))
    return arrival_option


def choose_connection_mode(ctx: click.Context, *, is_open: bool) -> ConnectionMode | None:
    """Return the mode that the command line or the experiment file chooses; None for the default.

    Raises UsageError if the command line's would be ignored.
    """
    if ctx.params["connections"] is None:
        return None
    mode = ConnectionMode(ctx.params["connections"])
    if select_typed_options(ctx, ["connections"]):
        described = ctx.params["described"]
        if described and not described.tables.put.url:
            raise click.UsageError(_("--connections solo vale para una petición HTTP ([put] url)."))
        if mode is ConnectionMode.REPLACE and not is_open:
            raise click.UsageError(_("--connections replace requiere una carga por ritmo."))
    return mode


def build_load_model(way: str, values: Mapping[str, Any]) -> ClosedModel | OpenModel:
    """Return the load model for the values of these options. Raises ConfigurationError or UnreadableRun."""
    from experimento.workload.load import ClosedModel, make_open_model

    if not way:
        return ClosedModel(**{name: values[name] for name in (*_CLOSED, "seed")})
    schedule = {"rate": None, "shape": "", "replay": "", way: values[way]}
    return make_open_model(
        **schedule, duration=values["duration"], arrivals=Arrivals(values["arrivals"]), seed=values["seed"]
    )


def refuse_request_options(ctx: click.Context, *others: str) -> None:
    """Raise UsageError if the command line shapes the requests of a file that has none, or has one of `others`."""
    from experimento.system.file.schema import NEEDS_REQUESTS

    for option in select_typed_options(ctx, (*_OF_REQUESTS, *others)):
        raise click.UsageError(_(NEEDS_REQUESTS, requirement=f"--{option.replace('_', '-')}"))


def select_typed_options(ctx: click.Context, names: Iterable[str]) -> list[str]:
    """Return the options among `names` that were given on the command line."""
    return [name for name in names if ctx.get_parameter_source(name) is ParameterSource.COMMANDLINE]
