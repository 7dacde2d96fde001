"""`python -m experimento receptor`: show the active receptor model, or change it while the suite runs."""

import time

import click

from comun.config.durations import spoken
from comun.config.receptor_model import Model, parse
from comun.config.settings import Settings
from comun.errors import SuiteError
from comun.i18n.figures import percent
from comun.i18n.language import N_, _
from comun.inputs.quantities import AmbiguousQuantity
from comun.text import clean
from experimento.cli import localized
from experimento.exits import Exit
from experimento.output.terminal import echo
from experimento.supervision import running

_NOTICE_TIMEOUT = 2.0  # seconds to wait for a receptor to notice a change
MAX_MODEL_LENGTH = 200  # maximum characters of a model read from the store


@localized.group(
    invoke_without_command=True,
    subcommand_metavar=N_("[set [MODELO]]"),
    help=N_("""Muestra el receptor activo. «set» lo cambia por uno simulado con la suite en marcha.

    \b
    Ejemplos:
      python -m experimento receptor
      python -m experimento receptor set "outages?mtbf=60s&mttr=6s&seed=7"
      python -m experimento receptor set "bernoulli?p=0.9&latency=20ms&hang=1%"
      python -m experimento receptor set
    """),
)
@click.pass_context
def command(ctx: click.Context) -> Exit | None:
    return show(Settings.load()) if ctx.invoked_subcommand is None else None


@command.command(
    "set",
    help=N_("""Activa un receptor simulado. Sin MODELO, restaura el configurado (RECEPTOR_MODEL).

    \b
    Modelos:
      bernoulli?p=0.9&seed=7           disponible con probabilidad p
      outages?mtbf=60s&mttr=6s&seed=7  caídas aleatorias
      schedule?down=10s-20s            caídas programadas, a partir de ahora
    Parámetros comunes:
      latency=20ms, lognormal(5ms,0.5), uniform(5ms,20ms) o exponential(5ms)
      hang=1%                          consultas sin respuesta
      malformed=1%                     respuestas mal formadas
    """),
)
@localized.argument("model", metavar=N_("[MODELO]"), required=False)
def set_command(model: str | None) -> Exit:
    chosen = None if model is None else _parse_simulated(model)

    from comun import store
    from comun.store import receptor_choice

    settings = Settings.load()
    suite = running.find(settings)
    with running.explain_store_errors(suite, settings):
        client = store.connect(suite.store)
        if chosen:
            before = receptor_choice.read(client)
            receptor_choice.choose(client, chosen, configured=before.configured if before else "")
        else:
            receptor_choice.forget(client)
    message = _("El receptor es ahora: {model}", model=chosen.shown) if chosen else ""
    echo(message or _("El receptor vuelve a ser el de la configuración (RECEPTOR_MODEL)."))
    return Exit.MET


def show(settings: Settings) -> Exit:
    """Print the active receptor model. Raises SuiteError."""
    from comun import store
    from comun.store import receptor_choice

    suite = running.find(settings)
    with running.explain_store_errors(suite, settings):
        client = store.connect(suite.store)
        until = time.monotonic() + _NOTICE_TIMEOUT
        # After `set` without a model, wait for the receptor to publish its configured model again.
        while (choice := receptor_choice.read(client)) is None and time.monotonic() < until:
            time.sleep(0.1)
    if choice is None:
        raise SuiteError(_("Aún no ha arrancado ningún receptor."))
    ago = spoken(time.time() - choice.since)
    echo(_("Receptor: {model}, desde hace {time}.", model=clean(choice.shown, MAX_MODEL_LENGTH), time=ago))
    if choice.expected is not None:
        echo(_("Está disponible el {share} de las veces.", share=percent(choice.expected)))
    return Exit.MET


def _parse_simulated(text: str) -> Model:
    try:
        model = parse(text)
    except AmbiguousQuantity as exc:
        raise click.BadParameter(str(exc), param_hint=_("MODELO")) from exc
    except ValueError as exc:
        raise click.BadParameter(_("debe ser {wanted}", wanted=exc), param_hint=_("MODELO")) from exc
    if not isinstance(model, Model):
        reason = _("un componente propio se elige al arrancar la suite, con RECEPTOR_MODEL; aquí, solo uno simulado")
        raise click.BadParameter(reason, param_hint=_("MODELO"))
    return model
