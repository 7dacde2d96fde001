"""`python -m experimento plan`: compute the sample size for a target, or the targets a sample size can prove."""

import re
from collections.abc import Mapping, Sequence
from math import ceil
from typing import TYPE_CHECKING, Any

import click

from comun.config.durations import spoken
from comun.errors import ConfigurationError
from comun.i18n.figures import count, figure, percent
from comun.i18n.language import N_, _, ngettext
from comun.inputs.quantities import spelled
from comun.installation import shell_join
from experimento.cli import localized
from experimento.cli.localized import was_given
from experimento.cli.options import common as common_options
from experimento.cli.options import system as option
from experimento.cli.options.quantities import Choice, Count, Rate
from experimento.cli.options.requirements import outage
from experimento.exits import Exit
from experimento.output.document import Table
from experimento.output.terminal import echo, make_screen, to_rich_table
from experimento.stats.outage import DeclaredOutage
from experimento.stats.requirements import parse_requirement
from experimento.workload.arrivals import Arrivals

if TYPE_CHECKING:
    from experimento.stats.planning import PlanningGoal
    from experimento.system.reading import System

_PARTS = (1, 0.7, 0.5, 0.3, 0.2, 0.1, 0.05, 0)  # points of the power curve, as fractions of the allowed failure rate
_TARGETS = (0.9, 0.95, 0.99, 0.995, 0.999, 0.9999)
_WIDTH = 30  # columns of a full bar
_DIGITS = 5  # enough to tell 99.995 % from 99.99 % and 100 %


class ShareParam(click.ParamType[float]):
    """A proportion written as in a requirement: `99%` or `0.99`."""

    name: Any = localized.Translated(N_("porcentaje"))

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        try:
            return value if isinstance(value, float) else parse_requirement(f"service>={value}").value
        except ConfigurationError:
            if re.fullmatch(r"\d{1,2}([.,]\d+)?", value) and float(value.replace(",", ".")) > 1:
                self.fail(_("a «{value}» le falta el signo de porcentaje: escriba {value}%.", value=value))
            self.fail(_("«{value}» debe ser un porcentaje mayor que 0 y menor que 100, como 99%.", value=value))


@localized.command(
    help=N_("""Calcula cuántas peticiones hacen falta para demostrar un requisito, o qué demuestra un número dado.

    \b
    Ejemplos:
      python -m experimento plan
      python -m experimento plan --total 1000
      python -m experimento plan --target 99.9% --expected 99.99% --outage 20
      python -m experimento plan --outage 5s --rate 100/s
      python -m experimento plan --outage 5s --rate 100/s --arrivals poisson

    Termina con 0, o con 64 si la orden está mal escrita.
    """)
)
@option.experiment
@localized.option("--target", type=ShareParam(), default="99%", show_default=True, help=N_("Disponibilidad exigida."))
@localized.option(
    "--expected", type=ShareParam(), help=N_("Disponibilidad real esperada; por omisión, un nueve más que la exigida.")
)
@localized.option(
    "--power",
    type=ShareParam(),
    default="80%",
    show_default=True,
    help=N_("Potencia: probabilidad de obtener «cumple» con la disponibilidad esperada."),
)
@localized.option(
    "--confidence", type=ShareParam(), default="95%", show_default=True, help=N_("Nivel de confianza del veredicto.")
)
@outage
@localized.option(
    "--total",
    "requests",
    type=Count(1, 10**9),
    metavar="N",
    help=N_("Muestra los requisitos que se pueden demostrar con N peticiones."),
)
@localized.option("--rate", type=Rate(), help=N_("Peticiones que llegan por segundo, como 200/s."))
@localized.option(
    "--arrivals",
    type=Choice([kind.value for kind in Arrivals]),
    default=Arrivals.CONSTANT.value,
    show_default=True,
    help=N_("Con --rate: a ritmo constante, o como usuarios independientes (Poisson)."),
)
@common_options.threads(default=100)
@common_options.pause
@click.pass_context
def command(
    ctx: click.Context,
    *,
    described: System | None,
    target: float,
    expected: float | None,
    power: float,
    confidence: float,
    outage: DeclaredOutage | None,
    requests: int | None,
    rate: float | None,
    threads: int,
    pause: float,
    arrivals: str,
) -> Exit:
    if described and not was_given("requests"):
        requests = None  # the file's value is per user, not a total
    _refuse_mixture("rate", "threads", "pause")
    _refuse_mixture("requests", "expected", "power")
    if was_given("threads") or was_given("pause"):
        rate = None  # ignore the file's rate
    elif not was_given("rate") and {"shape", "replay"} & set(ctx.default_map or ()):
        echo(_("Aviso: este plan no vale para el perfil o la carga grabada del archivo."), err=True)
    if was_given("arrivals") and not rate:
        raise click.UsageError(_("--arrivals necesita --rate."))
    pace = rate or (threads / pause if pause else None)
    if outage and outage.seconds and pace is None:
        raise click.UsageError(_("Un corte en tiempo necesita un ritmo: --rate, o una pausa mayor que cero."))
    model = {"rate": rate, "arrivals": arrivals} if rate else {"threads": threads, "pause": pause}
    load = {"outage": outage.text if outage else None, **model}

    from experimento.stats.planning import make_goal

    goal = make_goal(target, (1 - confidence) / 2, load)
    if requests is None:
        requests = _print_sample_sizes(goal, expected or 1 - (1 - target) / 10, power, pace)
    else:
        _print_provable_targets(goal, load, requests, pace)
    if goal.allowed(requests) is not None:
        _plot_power(goal, requests)
        if rate:
            words = ["--rate", f"{spelled(rate)}/s", "--duration", f"{ceil(requests / rate)}s", "--arrivals", arrivals]
        else:
            words = ["--threads", str(threads), "--requests", str(ceil(requests / threads)), "--pause", spelled(pause)]
        words += ["--require", f"service>={spelled(round(100 * target, 9))}%"]
        words += ["--outage", outage.text] if outage else []
        words += ["--experiment", str(described.file)] if described else []
        echo("\n" + _("Para ejecutarlo: python -m experimento load {options}", options=shell_join(*words)))
    return Exit.MET


def _refuse_mixture(option: str, *others: str) -> None:
    """Raise UsageError if `option` is combined with any of `others`."""
    typed_names = [name for name in (option, *others) if was_given(name)]
    if typed_names[:1] == [option] and typed_names[1:]:
        flag = "total" if option == "requests" else option
        raise click.UsageError(_("--{option} no va con --{other}.", option=typed_names[1], other=flag))


def _print_sample_sizes(goal: PlanningGoal, expected: float, power: float, pace: float | None) -> int:
    """Print the smallest sample sizes that prove the target; return the one with the requested power."""
    shares = {"target": percent(goal.target, _DIGITS), "expected": percent(expected, _DIGITS)}
    outages = goal.outages_to_expect(expected, power) if expected > goal.target else None
    if outages is None:
        raise click.UsageError(
            _("Con una disponibilidad del {expected} no hay cantidad razonable que demuestre el {target}.", **shares)
        )
    rows = []
    for outage_count in sorted({0, 1, outages}):
        needed = goal.needed(outage_count)
        rows.append(
            (
                count(outage_count),
                count(needed),
                _format_duration(needed, pace),
                percent(goal.chance(needed, expected), 0),
            )
        )
    titles = (
        _title_allowed_column(goal),
        _("Peticiones"),
        _title_duration_column(pace),
        _("«Cumple» con un {expected}", **shares),
    )
    _print_table(goal, _("Para demostrar el {target}", **shares), titles, rows)
    return goal.needed(outages)


def _print_provable_targets(goal: PlanningGoal, load: Mapping[str, Any], requests: int, pace: float | None) -> None:
    """Print the targets that this number of requests can prove."""
    from experimento.stats.planning import make_goal

    rows = []
    for target in sorted({*_TARGETS, goal.target}):
        target_goal = make_goal(target, goal.alpha, load)
        needed = target_goal.needed(0)
        allowed = target_goal.allowed(requests)
        proven = _("no bastan") if allowed is None else count(allowed)
        rows.append((percent(target, _DIGITS), count(needed), _format_duration(needed, pace), proven))
    titles = (_("Requisito"), _("Mínimo, si nada falla"), _title_duration_column(pace), _title_allowed_column(goal))
    purpose = ngettext("Lo que demuestra {n} petición", "Lo que demuestran {n} peticiones", requests, n=count(requests))
    _print_table(goal, purpose, titles, rows)


def _print_table(goal: PlanningGoal, purpose: str, titles: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
    echo(
        ngettext(
            "{purpose}, con un {sure} de confianza, si los fallos llegan sueltos:",
            "{purpose}, con un {sure} de confianza y frente a cortes de hasta {n} peticiones:",
            goal.outage,
            purpose=purpose,
            sure=percent(1 - 2 * goal.alpha, _DIGITS),
            n=count(goal.outage),
        )
    )
    make_screen().print(to_rich_table(Table(titles, rows, ">"), boxed=False))


def _title_allowed_column(goal: PlanningGoal) -> str:
    return _("Cortes que admite") if goal.outage > 1 else _("Fallos que admite")


def _title_duration_column(pace: float | None) -> str:
    return _("Duración a {n}/s", n=figure(pace)) if pace else _("Duración")


def _format_duration(requests: int, pace: float | None) -> str:
    if not pace:
        return "—"
    seconds = ceil(requests / pace)
    unit = 1 if seconds < 3_600 else 60 if seconds < 86_400 else 3_600  # `spoken` would round down to it
    return spoken(ceil(seconds / unit) * unit)


def _plot_power(goal: PlanningGoal, requests: int) -> None:
    """Plot the power curve: the probability of a "met" verdict against the true availability."""
    values = {"n": count(requests), "target": percent(goal.target, _DIGITS)}
    echo(_("\nProbabilidad de que {n} peticiones demuestren el {target}, según la disponibilidad real:", **values))
    for part in _PARTS:
        real = 1 - part * (1 - goal.target)
        chance = goal.chance(requests, real)
        click.echo(f"{percent(real, _DIGITS):>10}  {'█' * round(chance * _WIDTH):<{_WIDTH}}{percent(chance, 0):>6}")
