"""Recognise the programs in which a user works: interactive shells, multiplexers, terminals and editors."""

import re
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import psutil

_SHELL = re.compile(r"(r?bash|[admz]?sh|dash|[mo]?ksh|yash|fish|t?csh|nu|elvish|xonsh|pwsh)(?:-?[\d.]+|-static)?")
_TERMINAL = re.compile(
    r"tmux|tmate|screen|zellij|byobu|dtach|abduco|sshd(?:-session)?|mosh-server|login|ttyd|u?xterm|u?rxvtd?|konsole"
    r"|[\w-]*terminal[\w-]*|terminator|tilix|guake|yakuake|alacritty|kitty|wezterm[\w-]*|foot|ghostty|ptyxis|iterm2"
)
_EDITOR = re.compile(
    r"vi|[gn]?vim|emacs[\w-]*|nano|hx|kak|kate|gedit|zed(?:-editor)?|sublime_text|code(?:-insiders|-oss|-server)?"
    r"|codium|cursor|windsurf|pycharm(?:64)?|idea(?:64)?"
)
_EDITOR_FOLDER = re.compile(r"/\.?(?:vscode|cursor|code)-server\b.*/node$|/jbr/.*/java$")
_VALUE_OPTIONS = (
    *("--init-file", "--rcfile", "--emulate"),
    *("--init-command", "--debug-output", "--features", "--profile", "--profile-startup"),  # of fish
)


class ShellCall(NamedTuple):
    """What a shell was asked to run. With neither a command nor a script, it reads what the user types."""

    program: str
    command: str = ""  # of `-c`, with its arguments
    script: str = ""
    has_interactive_flag: bool = False

    @property
    def reads_input(self) -> bool:
        return not self.command and not self.script

    @property
    def is_interactive(self) -> bool:
        return self.has_interactive_flag or self.reads_input


def parse_shell_call(words: Sequence[str]) -> ShellCall | None:
    """Parse a command line; None if its program is not a shell."""
    if not words:
        return None
    name = Path(words[0]).name.removeprefix("-")  # a login shell's name starts with a dash
    if name == "busybox":
        return parse_shell_call(words[1:])
    shell = _SHELL.fullmatch(name)
    if not shell:
        return None
    flags, operands = _split_options(words[1:], is_fish=shell[1] == "fish")
    call = ShellCall(shell[1], has_interactive_flag="i" in flags)
    if "c" in flags:
        return call._replace(command=" ".join(operands))
    if "s" in flags or not operands:
        return call
    return call._replace(script=operands[0])


def _split_options(arguments: Sequence[str], *, is_fish: bool) -> tuple[str, list[str]]:
    """Return the letters of a shell's options, and its operands. An option's value is neither."""
    flags = ""
    rest = list(arguments)
    while rest and rest[0].startswith(("-", "+")):
        option = rest.pop(0)
        name, _equals, value = option.partition("=")
        if option in ("-", "--"):
            break
        if name == "--command":
            return flags + "c", [value] if value else rest
        if option == "--interactive":
            flags += "i"
        elif option in _VALUE_OPTIONS or (is_fish and option == "--debug"):
            del rest[:1]
        elif not option.startswith("--"):
            letters, *attached = re.split("[CdDfop]" if is_fish else "[oO]", option[1:], maxsplit=1)
            flags += letters
            if attached == [""]:  # the value is the next word, as in `-euo pipefail`
                del rest[:1]
    return flags, rest


def is_terminal(process: psutil.Process) -> bool:
    """Return whether a process is an interactive shell, or a known multiplexer or terminal."""
    words = _read_words(process)
    if call := parse_shell_call(words):
        return call.is_interactive
    return bool(_TERMINAL.fullmatch(_name_program(words)))


def is_editor(process: psutil.Process) -> bool:
    """Return whether a process is a known editor, or the server of a remote one."""
    words = _read_words(process)
    return bool(_EDITOR.fullmatch(_name_program(words)) or _EDITOR_FOLDER.search(words[0]))


def hosts_terminal(process: psutil.Process) -> bool:
    """Return whether a program of any name has opened a terminal with a shell in it."""
    with suppress(psutil.Error, OSError, AttributeError):  # Windows has no terminals
        shells = filter(is_terminal, process.children())
        return any(_read_terminal(shell) not in ("", _read_terminal(process)) for shell in shells)
    return False


def _read_terminal(process: psutil.Process) -> str:
    """Return an identifier of a process's controlling terminal; "" if it has none."""
    with suppress(OSError):  # psutil knows only the terminals that existed when it was first asked
        fields_after_name = Path(f"/proc/{process.pid}/stat").read_bytes().rpartition(b")")[2].split()
        return fields_after_name[4].decode().lstrip("0")  # field 7 in proc(5)
    return str(process.terminal() or "")


def _read_words(process: psutil.Process) -> list[str]:
    with suppress(psutil.Error, OSError):
        return list(process.cmdline()) or [""]
    return [""]


def _name_program(words: Sequence[str]) -> str:
    """Return `vim` for `/usr/bin/vim.basic`, and `sshd` for the title `sshd: ana@pts/0`."""
    name = Path(words[0].partition(": ")[0]).name
    return re.split(r"[.: ]", name)[0].lower()
