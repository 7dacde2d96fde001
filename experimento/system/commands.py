"""Run the commands of an experiment file that act on its system, and find what would keep one from running."""

import os
import re
import shlex
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from itertools import takewhile
from pathlib import Path
from typing import IO, NamedTuple

from comun.errors import SuiteError
from comun.i18n.language import _
from comun.inputs.text_reader import decode_line
from comun.reasons import reason
from comun.secrets import mask
from comun.shell import running_command
from comun.text import SHOWN, clean
from experimento.output.error_masking import mask_output
from experimento.supervision import windows
from experimento.system.file import shell

COMMAND_TIMEOUT = 120.0  # seconds for one command
_TAIL = 1_048_576  # bytes that are read from the end of a command's output
_TOKEN = re.compile(
    r"""(?P<blank>[ \t]+|\\\n|\#[^\n]*)|(?P<redirection>\d*(?:>>|>&|<&|>|<(?!<)))|(?P<separator>&&|[;\n]|&(?!>))"""
    r"""|(?P<word>(?:[^\s;&|<>()'"\\`]|\\.|'[^']*'|"(?:[^"\\`]|\\.)*")+)|(?P<other>.)""",
    re.DOTALL,
)
_EXPANDS = re.compile(r"[$*?\[~{\\]")  # also inside quotes, where only some of them do
_ASSIGNMENT = re.compile(r"(?!['\"]?-)[^=/]+=.*", re.DOTALL)  # `env` also takes a quoted one
_KEYWORDS = {"if", "for", "while", "until", "case", "{", "!", "function", "[[", "time"}
_PREFIXES = {"exec", "env", "nohup", "setsid"}  # they run the rest of their command
_HARMLESS = {"echo", "printf", "sleep", "true", ":"}  # they create nothing that a later command needs
_PLACEHOLDER = "…"  # what `init` writes where it does not know a command


class CommandFailed(SuiteError):
    """Raised when a command ends with an exit code other than 0."""


def run_fault_command(
    command: str,
    folder: Path,
    *,
    key: str,
    detached: bool = False,
    only_stdout: bool = False,
    timeout: float = COMMAND_TIMEOUT,
    meanwhile: Callable[[subprocess.Popen[bytes]], object] = lambda _process: None,
) -> str:
    """Run a shell command to completion, and return its output. Raises SuiteError, which names only the table's `key`.

    With `detached`, the programs that it leaves in the background outlive the experiment. The `timeout` begins when
    `meanwhile` has returned. With `only_stdout`, its standard error appears only in a failure's message.
    """
    label = f"{key} ({mask(shell.get_program_name(command))})"
    # The output goes to a file: a pipe would stay open as long as a program that the command started.
    with tempfile.TemporaryFile() as output, tempfile.TemporaryFile() as errors:
        stderr = errors if only_stdout else output
        try:
            with running_command(command, folder, detached=detached, stdout=output, stderr=stderr) as process:
                meanwhile(process)
                code = process.wait(timeout)
        except subprocess.TimeoutExpired:
            raise SuiteError(_describe_timeout(label, key, round(timeout))) from None
        except OSError as exc:
            raise SuiteError(f"{label}: {reason(exc)}") from exc
        text = read_output(output)
        error_text = read_output(errors)
    if code:
        message = _("«{program}» terminó con el código {code}", program=label, code=code)
        raise CommandFailed(message + _quote_first_and_last_line(error_text or text, command, folder))
    return text


def _describe_timeout(command: str, key: str, seconds: int) -> str:
    if key not in ("inject", "undo"):
        return _("{command} no terminó en {seconds} s", command=command, seconds=seconds)
    if windows.IS_WINDOWS:
        return _(
            "{command} no terminó en {seconds} s; para arrancar un servidor en segundo plano, use «start /b»",
            command=command,
            seconds=seconds,
        )
    return _(
        "{command} no terminó en {seconds} s; para arrancar un servidor en segundo plano, añada &",
        command=command,
        seconds=seconds,
    )


def read_output(file: IO[bytes]) -> str:
    """Return the end of what a command has written to a file."""
    file.seek(max(0, file.seek(0, os.SEEK_END) - _TAIL))
    return decode_line(file.read())


def quote_last_line(output: str, command: str, folder: Path) -> str:
    """Return a colon and the end of a command's last line, or nothing. The output may begin inside a secret."""
    lines = mask_output(output[-65_536:], command, folder).strip().splitlines()
    return f": {clean(lines[-1][-SHOWN:])}" if lines else ""


def _quote_first_and_last_line(output: str, command: str, folder: Path) -> str:
    """In a short output, the first error is often the cause of the last, as when `kill $(cat x.pid)` finds no file."""
    lines = mask_output(output, command, folder).strip().splitlines()
    is_short = len(lines) > 1 and len(output) < 2 * SHOWN  # and so is whole: no secret was cut at its start
    return f": {clean(lines[0])} … {clean(lines[-1])}" if is_short else quote_last_line(output, command, folder)


class SimpleCommand(NamedTuple):
    """One command of a list, with its words as they are written."""

    words: list[str]
    redirections: list[tuple[str, str]]  # the operator and its word
    end: int  # the offset after its last word
    separator: str  # what follows it; empty for the last one

    @property
    def prefix(self) -> list[str]:
        """The assignments, and the words such as `exec`, before its program."""
        return list(takewhile(lambda word: word in _PREFIXES or _ASSIGNMENT.fullmatch(word), self.words))

    @property
    def program(self) -> str | None:
        """Its program; empty without one, and None if only the shell can tell."""
        words = self.words[len(self.prefix) :]
        return _read_literal(words[0]) if words else ""


def split_commands(source: str) -> list[SimpleCommand]:
    """Return the commands of a plain list. With a pipe, a condition or any other construct, there are none."""
    commands: list[SimpleCommand] = []
    words: list[str] = []
    redirections: list[tuple[str, str]] = []
    operator = ""
    end = 0
    for token in _TOKEN.finditer(f"{source}\n"):
        if token["other"] or (not words and token["word"] in _KEYWORDS):
            return []
        if token["redirection"]:
            operator = token[0].lstrip("0123456789")
        elif token["word"] and operator:
            redirections.append((operator, token[0]))
            operator = ""
        elif token["word"]:
            words.append(token[0])
            end = token.end()
        elif token["separator"] and (words or redirections):
            commands.append(SimpleCommand(words, redirections, end, token[0]))
            words = []
            redirections = []
    return [*commands[:-1], *(last._replace(separator="") for last in commands[-1:])]


def list_output_files(source: str) -> list[str]:
    """Return the files to which a plain list's last command redirects, unless the shell expands their names."""
    commands = split_commands(source)
    redirections = commands[-1].redirections if commands else []
    names = [_read_literal(word) for operator, word in redirections if operator.endswith(">")]
    return [name for name in names if name]


def find_obstacle(command: str, folder: Path, environment: Mapping[str, str]) -> str:
    """Return why a shell command is certain to fail; "" if it may work. Nothing of it is run."""
    with suppress(OSError, subprocess.SubprocessError):
        parsed = subprocess.run(["/bin/sh", "-n", "-c", command], capture_output=True, check=False, timeout=10)
        if parsed.returncode:
            return _("el shell no la entiende") + quote_last_line(decode_line(parsed.stderr), command, folder)
    commands = split_commands(command)
    path = environment.get("PATH")
    has_search_path = "CDPATH" in environment or "CDPATH" in command
    for number, simple_command in enumerate(commands):
        for word in (word for word in simple_command.prefix if word.lstrip("'\"").startswith("PATH")):
            name, _equals, value = (_read_literal(word) or "PATH=").partition("=")
            path = (value or None) if name == "PATH" else path
        target = (
            _get_target(simple_command, has_search_path=has_search_path) if simple_command.program == "cd" else None
        )
        if obstacle := next(_list_obstacles(simple_command, folder, path, target), ""):
            is_fatal = all(later.separator in ("&&", "") for later in commands[number:])
            return obstacle if is_fatal else ""
        # Go on only while it is known where, and with which files and PATH, the next command runs.
        if simple_command.separator == "&" or (simple_command.program and simple_command.prefix):
            break
        if target:
            folder = Path(os.path.normpath(folder / target))
        elif simple_command.program not in {"", *_HARMLESS} or any(
            not word.endswith(".pid") for _how, word in simple_command.redirections
        ):
            break
    return ""


def _list_obstacles(command: SimpleCommand, folder: Path, path: str | None, target: str | None) -> Iterator[str]:
    """`target` is the folder to which a `cd` changes."""
    program = command.program
    if program not in _HARMLESS and any(word.rpartition("=")[2] == _PLACEHOLDER for word in command.words):
        yield _("falta completar «…»")
    for operator, word in command.redirections:
        name = _read_literal(word) if operator in (">", ">>") else None
        if name and not name.startswith(("/dev/", "/proc/")) and not _is_writable(folder / name):
            yield _("no se puede escribir en {path}", path=clean(name))
    if program == "cd":
        if target and not any(map(os.path.isdir, (str(folder / target), os.path.normpath(folder / target)))):
            yield _("no existe la carpeta {path}", path=clean(target))
    elif program and not program.startswith("-") and not _can_run(program, folder, path):
        yield _("«{program}» no se encuentra o no se puede ejecutar", program=clean(program))


def _get_target(command: SimpleCommand, *, has_search_path: bool) -> str | None:
    """Return the folder of a plain `cd FOLDER`, unless the shell would seek it along CDPATH."""
    target = _read_literal(command.words[1]) if len(command.words) == 2 else None
    is_sought = target and has_search_path and not target.startswith(("/", "."))
    return None if not target or target.startswith("-") or is_sought else target


def _is_writable(path: Path) -> bool:
    if os.path.lexists(path):
        return not os.path.isdir(path) and (os.access(path, os.W_OK) or not os.path.exists(path))  # noqa: PTH110, PTH112 never raise
    return os.access(f"{path.parent}{os.sep}.", os.W_OK | os.X_OK)


def _can_run(program: str, folder: Path, path: str | None) -> bool:
    """Return False if the shell would not find a program, or its interpreter, as in a virtualenv that was moved."""
    if "/" not in program:
        if path is None:
            return True
        with suppress(OSError, subprocess.SubprocessError):
            argv = ["/bin/sh", "-c", 'command -v "$1"', "sh", program]
            found = subprocess.run(argv, cwd=folder, env={"PATH": path}, capture_output=True, check=False, timeout=10)
            if found.returncode:
                return False
            program = os.fsdecode(found.stdout).strip()
        if "/" not in program:  # built into the shell
            return True
    file = folder / program
    if not (os.access(file, os.X_OK) and file.is_file()):
        return False
    with suppress(OSError), file.open("rb") as source:
        if interpreter := re.match(rb"#![ \t]*(/\S+)", source.readline(4_096)):
            return os.access(interpreter[1], os.X_OK)
    return True


def _read_literal(word: str) -> str | None:
    """Return a word without its quotes; None if the shell may expand it."""
    return None if _EXPANDS.search(word) else "".join(shlex.split(word))
