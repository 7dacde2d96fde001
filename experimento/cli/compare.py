"""`python -m experimento compare`: compare two runs, two groups of runs, or a folder of runs over time."""

from pathlib import Path
from typing import Any

import click

from comun.i18n.language import LANGUAGES, N_, _, use_language
from experimento.cli import localized
from experimento.cli.options.output import file_option, format_option
from experimento.cli.options.quantities import Choice
from experimento.comparison.aspects import Aspect
from experimento.exits import Exit
from experimento.output import MARKUP_FORMATS

FORMATS = ("text", *MARKUP_FORMATS, "json", "html")
_AFTER = "experimento.after"  # context key: the number of arguments after `--`


class _AspectChoice(Choice):
    """An aspect name in any supported language, so that scripts keep working when the language changes."""

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> str:
        for code in LANGUAGES:
            with use_language(code):
                known = {aspect.text: aspect.value for aspect in Aspect}
            if value in known:
                return known[value]
        return super().convert(value, param, ctx)


class _TwoSidedCommand(localized.Command):
    """A command that records how many arguments follow `--`, because click drops the separator."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if "--" in args:
            later_runs = args[args.index("--") + 1 :]
            for argument in later_runs:
                if argument.startswith("--") and not Path(argument).exists():
                    raise click.UsageError(_("Ponga {option} antes de «--».", option=argument), ctx)
            ctx.meta[_AFTER] = len(later_runs)
        return super().parse_args(ctx, args)


@localized.command(
    cls=_TwoSidedCommand,
    help=N_("""Compara dos ejecuciones, A y B, o varias por lado: disponibilidad y cada percentil, por salto.

    Escribe también compare.html en la carpeta de B: la página del antes y el después. A y B pueden ser carpetas de
    «faults run», que se comparan fallo por fallo.

    Con una ejecución por lado, señala las diferencias que el muestreo no explica, pero no las califica de peores,
    porque se desconoce la variación entre ejecuciones. Con tres o más por lado, o dos carpetas que las contengan, cada
    ejecución cuenta como una observación y el cambio se juzga.

    Con una sola carpeta de ocho ejecuciones o más, indica en qué ejecución y commit mejoró o empeoró cada medida.
    Excluye y enumera las que no son comparables con la última.

    Entre ejecuciones del mismo sistema, en 19 de cada 20 comparaciones no aparece ningún cambio. Una petición sin
    respuesta cuenta con latencia infinita (∞).

    \b
    Ejemplos:
      python -m experimento compare runs/20241118-101500-antes runs/latest
      python -m experimento compare A1 A2 A3 -- B1 B2 B3
      python -m experimento compare --changed código antes/ despues/
      python -m experimento compare runs/
      python -m experimento compare antes/ despues/ --format markdown --out cambio.md

    Termina con 0 si nada empeora y con 1 si algo empeora (tres o más por lado, o una carpeta). La proporción de
    «Disponible» en las respuestas del receptor no cuenta: es lo que la suite mide, y no cómo funciona.

    Termina con 2 si dos ejecuciones sueltas difieren en la disponibilidad del servicio o en algún tiempo. También si no
    se pueden comparar la disponibilidad del servicio, el p50 o el p99: hay muy pocas peticiones independientes, o el
    percentil es ∞ en un solo lado. Y si una carga se abandonó, hay resultados desconocidos, o solo un lado probó un
    fallo. Un [[measure]] cuenta como esas cifras; la detección de un monitor no cuenta.

    Termina con 4, sin comparar, si difieren la carga, los ajustes, el código o la máquina y no se declara con
    --changed, o si una carpeta tiene menos de ocho ejecuciones comparables.
    """),
)
@localized.argument("runs", metavar="A... [--] B...", type=click.Path(path_type=Path), nargs=-1, required=True)
@format_option(FORMATS)
@localized.option(
    "--changed",
    multiple=True,
    type=_AspectChoice([aspect.text for aspect in Aspect]),
    help=N_("Aspecto cambiado adrede entre A y B: se informa, pero no impide comparar. Se puede repetir."),
)
@localized.option(
    "--anyway", is_flag=True, help=N_("Compara aunque difiera cualquier aspecto; las diferencias se informan.")
)
@localized.option(
    "--all", "shows_all", is_flag=True, help=N_("En una terminal, muestra también las cifras que no difieren.")
)
@localized.option("--title", default="", help=N_("Nombre de la táctica, para la página: «Heartbeat cada 500 ms»."))
@file_option(FORMATS)
@click.pass_context
def command(ctx: click.Context, /, **options: Any) -> Exit:
    from experimento.cli.compare_runs import compare_runs

    return compare_runs(after_separator=ctx.meta.get(_AFTER), **options)
