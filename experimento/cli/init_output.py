"""Print what `init` finds, and write its files."""

from contextlib import suppress
from pathlib import Path

import click

from comun import files
from comun.config.settings import Settings
from comun.errors import ConfigurationError
from comun.i18n.language import _, ngettext
from comun.inputs import text_reader, toml_reader
from comun.reasons import describe_error
from experimento.discovery.from_curl import DiscoveryRequest
from experimento.discovery.from_file import vary_file
from experimento.discovery.reporter import Reporter
from experimento.output.terminal import echo, make_painter
from experimento.system.reading import read_system
from experimento.system.suite import make_variable_lookup


def make_reporter() -> Reporter:
    paint = make_painter()
    return Reporter(
        _print_message,
        lambda text: _print_message(f"{paint('✓', 'green')} {text}"),
        lambda text: _print_message(f"{paint('!', 'yellow')} {text}"),
    )


def update_file(order: DiscoveryRequest) -> None:
    """Vary the request of an existing file, if it then works twice. Raises ConfigurationError or StoreUnavailable."""
    text, secrets = vary_file(order, make_reporter())
    if secrets:
        system = read_system(order.file, make_variable_lookup(Settings.load()))
        env_path = (system.folder / (system.tables.env_file or order.env_file.name)).resolve()
        earlier = text_reader.read_text(env_path).removesuffix("\n") + "\n" if env_path.exists() else ""
        write_secrets(env_path, earlier + secrets)
    path = order.file.resolve()
    mode = path.stat().st_mode
    if b"\r\n" in path.read_bytes():
        text = text.replace("\r\n", "\n").replace("\n", "\r\n")
    write_file(path, text)
    with suppress(OSError):  # some file systems have no modes
        path.chmod(mode)


def write_experiment(path: Path, text: str) -> None:
    """Write a new experiment file, and keep the `[[accept]]` tables of the one that it replaces."""
    tables = []
    if path.is_file():
        with suppress(ConfigurationError):  # it is no text
            tables = toml_reader.extract_tables(toml_reader.read(path), "accept")
    write_file(path, "\n".join([text, *(f"{table}\n" for table in tables)]))
    if tables:
        message = ngettext(
            "Se conservó {n} tabla [[accept]]. El resto del archivo es nuevo.",
            "Se conservaron {n} tablas [[accept]]. El resto del archivo es nuevo.",
            len(tables),
            n=len(tables),
        )
        echo(message)


def write_secrets(path: Path, text: str) -> None:
    write_file(path, text)
    echo(_("Los secretos están en {path}, que solo usted puede leer: añádalo a .gitignore.", path=path))


def write_file(path: Path, text: str) -> None:
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        files.replace(path, text, errors="surrogateescape")
    except OSError as exc:
        raise ConfigurationError(describe_error(exc)) from exc


def _print_message(text: str) -> None:
    """Wrap a message's first line between words. Its other lines are commands to copy, and stay whole."""
    sentences, *commands = text.split("\n")
    echo(sentences)
    for line in commands:
        click.echo(line)
