"""Print what `init` finds, and write its files."""

import os
import re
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
from experimento.supervision.provenance import run_git
from experimento.system.reading import read_system
from experimento.system.suite import make_variable_lookup


def make_reporter() -> Reporter:
    """Return the reporter that prints to the terminal."""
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
    """Write a file that only its owner can read, and that `git add .` leaves out. Raises ConfigurationError."""
    if run_git(path.parent, "ls-files", "--", f":(literal){path.name}"):
        message = _("git ya sigue {path}, y publicaría sus secretos. Sáquelo con: git rm --cached {path}", path=path)
        raise ConfigurationError(message)
    _add_to_gitignore(path)
    write_file(path, text)
    echo(_("Los secretos están en {path}, que solo usted puede leer y que git ignora.", path=path))


def _add_to_gitignore(path: Path) -> None:
    """The rule goes beside the file, where it also holds in a repository that is created later."""
    rule = b"/" + re.sub(rb"[\\*?\[ ]", rb"\\\g<0>", os.fsencode(path.name))
    gitignore = path.with_name(".gitignore")
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        if run_git(path.parent, "check-ignore", "--", path.name):
            return
        rules = gitignore.read_bytes() if gitignore.exists() else b""
        if rules.splitlines()[-1:] != [rule]:
            separator = b"\n" if rules and not rules.endswith(b"\n") else b""
            with gitignore.open("ab") as file:
                file.write(separator + rule + b"\n")
    except OSError as exc:
        raise ConfigurationError(describe_error(exc)) from exc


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
