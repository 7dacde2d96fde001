"""Find the variables that scripts and `.env` files set. Nothing in them is run."""

import re
import shlex
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from itertools import islice, takewhile
from pathlib import Path
from string import Template

from comun.config import env_files
from comun.errors import ConfigurationError
from comun.inputs import text_reader
from experimento.processes.paths import walk_project

_ASSIGNMENT = re.compile(r"""(?<![^\s;&'"])(?:(\w+)=|-u +(\w+)|(?:export|unset)((?: +\w+\b(?!=))+))""")
_ASSIGNING_LINE = re.compile(r"^[ \t]*(?:export +)?(\w+) *=", re.MULTILINE)
_LOADS_DOTENV = re.compile(r"""\b(?:(?:load|read)_dotenv|read_env)\(|\.env['"]""")
_INHERITED = ("PATH", "HOME", "PWD", "OLDPWD", "SHLVL", "_")  # no application adds these
_PROFILES = (".profile", ".bash_profile", ".bashrc", ".zshenv", ".zprofile", ".zshrc")
_DOTENV_FILES = (".env", ".env.*", ".flaskenv")
_PROJECT_SETUP = (".env*", "*.env", "*.sh", "*/bin/activate")
_SAMPLES = (".example", ".sample", ".template", ".dist")
_MAX_SCRIPT = 262_144  # bytes
_MAX_ENTRIES = 20_000  # of a project's folders


def list_assigned_variables(command: str, folder: Path) -> set[str]:
    """Return the variables that a command sets, exports or unsets, also in a file that it names: `. ./app.env`."""
    texts = [command, *(_read_script(folder / word) for word in re.findall(r"[\w./-]+", command))]
    return {name for groups in _ASSIGNMENT.findall("\n".join(texts)) for name in "".join(groups).split()}


def list_self_loaded_variables(recorded: Iterable[str], folder: Path | None) -> set[str]:
    """Return those of a process's variables that it has loaded from a `.env` file in its folder.

    They are `recorded` in the order in which they were set. One that precedes PATH, for example, came from the shell,
    and may override the file.
    """
    if folder is None:
        return set()
    added = set(takewhile(lambda name: name not in _INHERITED, reversed(list(recorded))))
    names = added.intersection(name for name, _value in _iter_dotenv_variables(folder))
    sources = (Path(path) for path in islice(walk_project([folder]), _MAX_ENTRIES) if path.endswith(".py"))
    if names and any(_LOADS_DOTENV.search(_read_script(path)) for path in sources):
        return names
    return set()


def read_setup_values(folder: Path, environment: Mapping[str, str]) -> Mapping[str, set[str]]:
    """Return the values that the shell's profiles and a project's scripts give to each variable."""
    lines = _read_matching(folder, _PROJECT_SETUP).splitlines()
    if home := environment.get("HOME"):
        lines += _read_matching(Path(home), _PROFILES).splitlines()
    values = defaultdict(set)
    for name, value in _iter_dotenv_variables(folder):  # they are read as scripts too, since a shell may source them
        values[name].add(value)
    for line in filter(_ASSIGNING_LINE.match, lines):
        with suppress(ValueError):  # a quotation of several lines
            for word in shlex.split(line, comments=True):
                name, separator, value = word.partition("=")
                if separator:
                    values[name].add(Template(value).safe_substitute(environment))
    return values


def _iter_dotenv_variables(folder: Path) -> Iterator[tuple[str, str]]:
    for path in _list_matching(folder, _DOTENV_FILES):
        with suppress(ConfigurationError):
            yield from env_files.read_variables(path).items()


def _list_matching(folder: Path, patterns: Iterable[str]) -> list[Path]:
    return [path for pattern in patterns for path in folder.glob(pattern) if path.suffix not in _SAMPLES]


def _read_matching(folder: Path, patterns: Iterable[str]) -> str:
    return "\n".join(map(_read_script, _list_matching(folder, patterns)))


def _read_script(path: Path) -> str:
    with suppress(OSError, text_reader.UnreadableText):
        if path.is_file():
            return text_reader.read_text(path, _MAX_SCRIPT)
    return ""
