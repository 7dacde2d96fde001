"""The offer of `init`, `check` and the proof to vary a request that may work only once."""

from collections.abc import Sequence
from dataclasses import replace

import click

from comun.config.settings import Settings
from comun.errors import SuiteError
from comun.i18n.language import _
from comun.installation import shell_join
from comun.secrets import mask
from experimento.cli.init_output import make_reporter, update_file, write_file
from experimento.cli.questions import ask_if_attended, is_attended
from experimento.discovery.from_curl import DiscoveryRequest, MayBeDuplicate
from experimento.discovery.repetition import AUTO, list_likely_fields
from experimento.output.terminal import echo
from experimento.system.reading import System, read_system
from experimento.system.request.request_fields import RequestField, format_names
from experimento.system.suite import make_variable_lookup


def list_offered_fields(system: System) -> list[RequestField]:
    """Return a file's likely fields, unless it already says what to vary."""
    if system.is_suite or "vary" in system.tables.put.model_fields_set:
        return []
    return list_likely_fields(system)


def offer_to_vary(system: System, order: DiscoveryRequest | None = None) -> System | None:
    """Offer to vary a file's likely fields. Return the new system if the file was changed."""
    fields = list_offered_fields(system)
    if not fields:
        return None
    order = replace(order or DiscoveryRequest((), system.file, system.tables.name), vary=[AUTO])
    if not _ask_to_vary(fields):
        echo(_("Si pueden repetirse, escriba «vary = []» en [put]."))
        _print_command(order, [])
        return None
    try:
        update_file(order)
        return read_system(system.file, make_variable_lookup(Settings.load()))
    except SuiteError as exc:  # the command goes on as it would have without the offer
        echo(str(exc), err=True)
        return None


def offer_after_refusal(order: DiscoveryRequest, error: MayBeDuplicate, curls: Sequence[str], *, force: bool) -> bool:
    """Offer to repeat an `init` that wrote no file. `curls` are its arguments. Return whether the user agreed."""
    if is_attended():
        echo(str(error))
    if _ask_to_vary(error.fields):
        return True
    words = []
    for number, (argument, text) in enumerate(zip(curls, order.commands, strict=True), 1):
        if argument not in ("-", text) and not argument.lstrip("@").startswith(("/dev/", "/proc/")):  # a file
            words += ["--curl", argument]
        elif not error.has_secrets and text.isprintable() and mask(text) == text:
            words += ["--curl", text]
        else:
            path = order.name_curl_file(number)
            write_file(path, text)
            echo(_("El comando curl queda en {path}, que solo usted puede leer, hasta que «init» lo use.", path=path))
            words += ["--curl", f"@{path}"]
    _print_command(order, [*words, "--force"] if force else words)
    return False


def _ask_to_vary(fields: Sequence[RequestField]) -> bool:
    names = format_names(fields)
    make_reporter().missing(_("Puede que la aplicación acepte solo una vez cada valor de: {fields}.", fields=names))
    return ask_if_attended(_("¿Variarlos, y probarlo con dos peticiones?"))


def _print_command(order: DiscoveryRequest, words: Sequence[str]) -> None:
    arguments = ["--vary", AUTO, *words]
    for option, value in order.list_options():
        if option in ("--broker", "--transport-options") and mask(value) != value:
            echo(_("Añada su {option}, que lleva un secreto.", option=option))
        else:
            arguments += [option, value]
    echo(_("Para que cada petición lleve valores nuevos:"))
    click.echo("  " + _("python -m experimento init {arguments}", arguments=shell_join(*arguments)))
