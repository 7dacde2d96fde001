"""Work around a `[[process]]` table that names a protected process, such as the user's terminal."""

import re
import shlex
from collections.abc import Sequence
from contextlib import suppress
from itertools import takewhile

import psutil

from comun.errors import SuiteError
from comun.i18n.language import _
from experimento.processes.launch_folder import find_launch_folder
from experimento.processes.machine import LocalProcess
from experimento.supervision.protection import is_protected
from experimento.supervision.terminals import hosts_terminal, is_editor, parse_shell_call
from experimento.system.commands import split_commands
from experimento.system.file.fault_tables import Process

_LAUNCH_WORD = re.compile(r"exec|env|nohup|setsid|-u|[A-Za-z_]\w*=.*", re.DOTALL)
_REDIRECTION = re.compile(r"\d?>|</dev/null|&")


class NamesProtectedProcess(SuiteError):
    """Raised when a table's only process is one that must get no signal."""

    def __init__(self, process: Process) -> None:
        super().__init__(
            _(
                "«{name}» nombra una terminal, un editor o un proceso que ejecuta esta orden, y esos nunca reciben "
                "señales. Corrija su [[process]], o repita «init».",
                name=process.name,
            )
        )


def is_spared(process: psutil.Process) -> bool:
    """Return whether a process cannot be the top of an instance."""
    return is_protected(process) or hosts_terminal(process)


def list_spared_matches(pattern: str) -> list[list[str]]:
    """Return the command line of each spared process that a table's pattern names.

    They are sought on the whole machine, because a restarted worker is no longer below its terminal.
    """
    matches = []
    for candidate in psutil.process_iter(["cmdline"]):
        words = candidate.info["cmdline"] or [""]
        match = re.search(pattern, " ".join(words))
        if not match or candidate == psutil.Process() or not is_spared(candidate):
            continue
        is_only_an_open_file = is_editor(candidate) and match.start() > len(words[0])
        if not is_only_an_open_file:
            matches.append(words)
    return matches


def starts_spared_process(process: Process) -> bool:
    """Return whether `start` would only open a shell, or run the spared `wrapper` again."""
    words = _parse_last_command(process.start)
    call = parse_shell_call(words)
    if call and call.reads_input and not re.search(r"\|(?!\|)", process.start.replace("||", "")):
        return True
    if not process.wrapper or not words[1:]:
        return False
    return any(spared[1:] == words[1:] for spared in list_spared_matches(process.wrapper))


def build_own_start(process: Process, top: LocalProcess) -> str:
    """Return a command that starts a process as it is running. Raises SuiteError if a title hides its command line."""
    has_title = bool(top.words) and bool(re.match(r"\[|\S+:(?: |$)", top.words[0]))
    launch_folder = find_launch_folder(top)
    if has_title or not top.words or not launch_folder:
        raise NamesProtectedProcess(process)
    return f"cd {shlex.quote(str(launch_folder))} && exec {shlex.join(top.words)}"


def _parse_last_command(start: str) -> Sequence[str]:
    """Return the program and the arguments of a shell line's last command; nothing if it cannot be parsed."""
    commands = split_commands(start)
    position = commands[-2].end if len(commands) > 1 else 0
    with suppress(ValueError):
        words = shlex.split(start[position:].replace("\\\n", " ").lstrip(" \n;&"))
        while words and _LAUNCH_WORD.fullmatch(words[0]):
            del words[: 2 if words[0] == "-u" else 1]
        return list(takewhile(lambda word: not _REDIRECTION.match(word), words))
    return ()
