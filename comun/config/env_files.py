"""Read `.env` and `.flaskenv` into the environment, once for a process and all its children."""

import io
import os
import re
import socket
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from itertools import dropwhile
from pathlib import Path

from dotenv import dotenv_values, find_dotenv
from dotenv.parser import Binding, parse_stream

from comun.errors import ConfigurationError, exit_if_misconfigured
from comun.i18n.language import _
from comun.inputs import text_reader
from comun.installation import IS_INSTALLED, ROOT, WORK_DIR, rename_command
from comun.reasons import describe_error
from comun.secrets import is_secret

FILE_NAMES = (".env", ".flaskenv")  # the first wins
# A process with this variable reads neither file. Its value names this copy of the suite, so another reads its own.
DONE_VARIABLE = "EXPERIMENTO_DOTENV_DONE"
SKIP_FLASK_FILES = {"FLASK_SKIP_DOTENV": "1"}
SKIP_FILES = {DONE_VARIABLE: str(ROOT), **SKIP_FLASK_FILES}  # for the environment of a suite that must ignore them
_OWN_PREFIXES = ("MONITOR_", "RECEPTOR_", "ALERT_")  # other settings, such as BROKER_URL, have names that anyone uses
_PATHS = ("VAR_DIR", "LOGS_DIR", "RUNS_DIR", "TARGETS", "TARGETS_FALLBACK")
_SERVERS = ("BROKER_URL", "STORE_URL")
_CONTAINER_HOST = re.compile(r"\w+://(?:[^/]*@)?+([a-z][\w-]*|\w+\.docker\.internal)(?:[:/,?]|$)", re.IGNORECASE)
_EDITOR_SUFFIXES = (".txt", ".rtf")  # Notepad and TextEdit add them, and Explorer and Finder hide them
# As in `C:\temp`, `.\runs` or `tools\notify.py`. Other text may mean its escapes, as a certificate does with `\n`.
_WINDOWS_PATH = re.compile(r"\b[a-z]:\\|(?<![\w.])\.{1,2}\\|\w\\[\w-]+\.(?:py|bat|cmd|exe|ps1)\b", re.IGNORECASE)
_CONTROL_CHARACTER = re.compile(r"[\a\b\f\n\r\t\v]")
_NETWORK_PATH = re.compile(r"""["']\\\\[\w.-]+\\""")  # `"\\server\share"`, whose first backslash escapes the second

origins: dict[str, Path] = {}  # the file of each variable that this process took
left_to_compose: dict[str, Path] = {}  # the same for the settings that it left out


def read_variables(path: Path) -> dict[str, str]:
    """Return the variables of any application's file, without its invalid lines. Raises ConfigurationError."""
    return _parse(_read_text(path))


def load(folder: Path = WORK_DIR, *, is_installed: bool = IS_INSTALLED) -> None:
    """Add the variables of both files that the environment lacks. Raises ConfigurationError."""
    if os.environ.get(DONE_VARIABLE) == str(ROOT):
        return
    prefixes = _OWN_PREFIXES if is_installed else ("",)
    texts = {folder / name: _read_text(folder / name) for name in FILE_NAMES}
    for path, text in texts.items():
        _check_syntax(text, path, _OWN_PREFIXES if is_installed else (*_OWN_PREFIXES, *_SERVERS, *_PATHS), prefixes)
    files = {path: _parse(text) for path, text in texts.items()}  # first, so that neither expands the other's variables
    for path, variables in files.items():
        _refuse_misnamed_copy(path, variables, prefixes)
    for path, variables in files.items():
        overridden = set(filter(_is_overridden, variables))
        for name, value in variables.items():
            if name in overridden or not name.startswith(prefixes) or name == "EXPERIMENT":  # that is another system
                continue
            if _is_for_compose(name, variables):
                left_to_compose[name] = path
            else:
                os.environ[name] = _anchor_path(name, value, folder)
                origins[name] = path
    os.environ[DONE_VARIABLE] = str(ROOT)


def load_for_role() -> None:
    """Load the files in place of those that Flask finds, and exit with a message if one is invalid."""
    with exit_if_misconfigured():
        if os.environ.get("FLASK_SKIP_DOTENV") != "1":
            _undo_flask_search()
        load()
    os.environ.update(SKIP_FLASK_FILES)  # Flask's reloader and `app.run()` would search again


def is_about_suite(experiment_file: Path | None) -> bool:
    """Return whether a command with this file is about the suite: it has none, or one with `${SUITE_URL}` or such."""
    try:
        return experiment_file is None or "${SUITE_" in _read_text(experiment_file)
    except ConfigurationError:  # the file's own reader reports it
        return False


@contextmanager
def name_origin(*names: str) -> Iterator[None]:
    """Begin a ConfigurationError about these variables with the file that gave one of them, if any did."""
    try:
        yield
    except ConfigurationError as exc:
        for name in names:
            if name in origins:
                raise ConfigurationError(f"{origins[name]}: {exc}") from None
        raise


def _read_text(path: Path) -> str:
    """Return "" for anything but a file: `.env` may be a virtual environment, or a pipe that nobody writes to."""
    try:
        return text_reader.read_text(path) if path.is_file() else ""
    except OSError as exc:
        raise ConfigurationError(describe_error(exc)) from exc


def _parse(text: str) -> dict[str, str]:
    # python-dotenv would warn of an invalid line without naming its file. It may be valid for Compose or a shell.
    valid_text = "".join(line.original.string for line in parse_stream(io.StringIO(text)) if not line.error)
    variables = dotenv_values(stream=io.StringIO(valid_text))
    return {name: value for name, value in variables.items() if value is not None and "=" not in name}


def _check_syntax(text: str, path: Path, settings: tuple[str, ...], prefixes: tuple[str, ...]) -> None:
    """Refuse a setting that would be skipped, as in `set MONITOR_TOKEN=…`, and a path that its quotes would alter.

    The message omits the line's secret.
    """
    for statement in parse_stream(io.StringIO(text)):
        source = statement.original.string
        is_skipped_setting = statement.error and any(word.startswith(settings) for word in re.findall(r"\w+", source))
        has_escaped_quote = is_skipped_setting and source.rstrip().endswith(('\\"', "\\'"))  # as in `"C:\runs\"`
        is_taken = (statement.key or "").startswith(prefixes)
        if has_escaped_quote or (is_taken and _is_altered_path(statement)):
            problem = _("entre comillas, «\\» empieza un escape, y cambia la ruta. Quite las comillas, o escriba «/»")
        elif is_skipped_setting:
            problem = _("se espera NOMBRE=valor")
        else:
            continue
        line = statement.original.line + source.removesuffix(source.lstrip()).count("\n")
        location = _("{path}, línea {line}", path=path, line=line)
        raise ConfigurationError(f"{location}: {problem}")


def _is_altered_path(statement: Binding) -> bool:
    r"""Return whether a backslash of a quoted path was read as an escape: `"C:\temp"` gets a tab."""
    name = statement.key or ""
    written = statement.original.string.partition("=")[2].strip()
    if _NETWORK_PATH.match(written):
        return True
    is_path = name in _PATHS or name.endswith(("_FILE", "_DIR", "_PATH")) or bool(_WINDOWS_PATH.search(written))
    control_characters = set(_CONTROL_CHARACTER.findall(statement.value or ""))
    return is_path and not control_characters.issubset(written)


def _refuse_misnamed_copy(path: Path, variables: Mapping[str, str], prefixes: tuple[str, ...]) -> None:
    """Refuse a file such as `.env.txt`, unless `.env` gives the same values. Its token would protect nothing."""
    for copy in (path.with_name(path.name + suffix) for suffix in _EDITOR_SUFFIXES):
        meant = {name: value for name, value in read_variables(copy).items() if name.startswith(prefixes)}
        if meant.items() <= variables.items():
            continue
        if path.is_file():
            text = _("{copy} no se lee, y difiere de {name}. Pase sus líneas a {name}, y bórrelo")
        elif copy.suffix == ".rtf":
            text = _("{copy} no se lee. Guárdelo como texto sin formato, con el nombre {name}")
        else:
            text = _("{copy} no se lee, porque el editor le ha añadido «.txt». Cámbiele el nombre con: {command}")
        raise ConfigurationError(text.format(copy=copy, name=path.name, command=rename_command(copy, path.name)))


def _is_overridden(name: str) -> bool:
    """Return whether the environment has a variable. MONITOR_TOKEN and MONITOR_TOKEN_FILE override each other too."""
    bare_name = name.removesuffix("_FILE")
    has_two_forms = bare_name.startswith((*_OWN_PREFIXES, *_SERVERS)) or is_secret(bare_name)
    forms = (bare_name, f"{bare_name}_FILE") if has_two_forms else (name,)
    return any(form in os.environ for form in forms)


def _is_for_compose(name: str, variables: Mapping[str, str]) -> bool:
    """Return whether a setting says where something is in a container, as `BROKER_URL=redis://broker:6379` does."""
    if "COMPOSE_FILE" in variables and (name in _PATHS or name.startswith((*_SERVERS, "STORE_REPLICAS"))):
        return True
    host = _CONTAINER_HOST.match(variables[name]) if name in _SERVERS else None
    if host is None:
        return False
    try:
        socket.getaddrinfo(host[1], None)
    except OSError, UnicodeError:
        return True
    return False


def _anchor_path(name: str, value: str, folder: Path) -> str:
    """Return a variable's value, as an absolute path if it is a path. A user's own `USE_FILE=yes` is none."""
    if not value.strip() or not (name in _PATHS or name.endswith("_FILE")):
        return value
    path = os.path.join(folder, os.path.expanduser(value.strip()))  # noqa: PTH111, PTH118 - these never raise
    is_setting = name.startswith((*_OWN_PREFIXES, *_SERVERS)) or name in _PATHS
    return path if is_setting or os.path.isfile(path) else value  # noqa: PTH113 - as above


def _undo_flask_search() -> None:
    """Remove what the `flask` command took from the nearest files above its working directory, except FLASK_….

    It sets FLASK_RUN_FROM_CLI just before it reads them, and `os.environ` keeps its order. So what precedes that name
    is the user's environment, even if a file has the same value. The variables of `flask --env-file` stay too.
    """
    later_names = dropwhile(lambda name: name != "FLASK_RUN_FROM_CLI", list(os.environ))
    added = {name: os.environ.pop(name) for name in later_names if not name.startswith("FLASK_")}
    if not added:
        return
    found: dict[str, str] = {}
    for file_name in reversed(FILE_NAMES):
        found |= read_variables(Path(find_dotenv(file_name, usecwd=True)))
    if os.name == "nt":  # `os.environ` has its names in upper case
        found = {name.upper(): value for name, value in found.items()}
    os.environ.update({name: value for name, value in added.items() if found.get(name) != value})
