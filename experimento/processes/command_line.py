"""Write a process's command line into an experiment file, without its secrets: as a pattern, or as a `start`."""

import os
import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Protocol

import psutil

from celery_accounting.credentials import find_secret_words, holds_secret
from celery_accounting.launch import is_plain_setting
from celery_accounting.settings import PAUSES_VARIABLE
from comun.inputs.variables import escape_literal
from experimento.processes.launch_folder import find_launch_folder
from experimento.processes.machine import DENIED, LocalProcess, make_relative
from experimento.processes.paths import PathSpeller

TERMINAL_VARIABLE = "CELERY_ACCOUNTING_TERMINAL"  # the session from which a restart took its variables
# Variables of the terminal, the desktop session or a version manager, which no worker needs.
_SESSION = re.compile(
    r"_|PWD|OLDPWD|SHLVL|SHELL|PS[0-4]|PROMPT.*|LINES|COLUMNS|DISPLAY|WINDOWID|STY|MAIL|LESS.*|PAGER|EDITOR|COLORTERM"
    r"|(?:TERM|TMUX|SSH_|XDG_|DBUS_|GNOME_|VTE_|KONSOLE_|ITERM_|VSCODE_|WT_|XPC_|LS_?COLORS|HIST|PYTEST_|_OLD_).*"
    r"|no_proxy|NO_PROXY|VIRTUAL_ENV.*"
    r"|(?:KITTY_|ALACRITTY_|WEZTERM_|GHOSTTY_|WARP_|TILIX_|ZELLIJ|XTERM|LC_TERMINAL|WAYLAND_|WSL|DESKTOP_|GTK_|KDE_).*"
    r"|(?:ZSH|BASH_|STARSHIP_|ATUIN_|FZF_|DIRENV_|_?P9K_|POSH_|SUDO_|__CF|_CE_|CONDA_(?:PROMPT|SHLVL|DEFAULT)).*"
    r"|WINDOW|COLORFGBG|CLICOLOR|VISUAL|GPG_TTY|GIT_ASKPASS|SESSION_MANAGER|SECURITYSESSIONID|COMMAND_MODE|MOTD_SHOWN"
    r"|USER|LOGNAME|XAUTHORITY|ZDOTDIR|INSIDE_EMACS|LaunchInstanceID"
    r"|_*(?:NVM|FNM|VOLTA|PNPM|NODENV|PYENV|RBENV|GOENV|JENV|ASDF|MISE|SDKMAN|RUSTUP|HOMEBREW|rvm)_.*"
    r"|(?:GDM|GDK_|GIO_|GJS_|QT_|XCURSOR_|IM_CONFIG_|CLUTTER_|HYPRLAND_|PAM_KWALLET|MEMORY_PRESSURE_|GPG_AGENT).*"
    r"|XMODIFIERS|WINDOWPATH|SWAYSOCK|I3SOCK|INVOCATION_ID|JOURNAL_STREAM|MANAGERPID|SYSTEMD_EXEC_PID|DEBUGINFOD_URLS"
    r"|BROWSER|CHROME_DESKTOP|ORIGINAL_XDG_CURRENT_DESKTOP|PULSE_SERVER|INFOPATH|FPATH|MANPAGER|HOSTTYPE"
    rf"|MAKEFLAGS|MAKELEVEL|MFLAGS|{TERMINAL_VARIABLE}"
)
# Variables that are written even if this process has them too, because a later command may run in another terminal.
_APPLICATION = re.compile(
    r"(?:CELERY|FLASK|DJANGO|DATABASE|DB_|POSTGRES|MYSQL|REDIS|RABBIT|AMQP|BROKER|APP_).*|PYTHONPATH|C_FORCE_ROOT"
    r"|SECRET_KEY|.*_(?:SETTINGS|CONFIG_PATH)"
)
_OVERRIDING = re.compile(r"CELERY_\w+|PYTHONPATH|PYTHONHOME")  # ours would change a worker that lacks them


class SecretStore(Protocol):
    """Keeps secrets out of the experiment file."""

    def variable(self, name: str, value: str) -> str:
        """Store a value under a name like this one, and return its `${NAME}`."""


def build_pattern(process: LocalProcess, folder: Path, *, wildcard: str) -> str:
    """Return a regular expression for a process's command line, with `wildcard` in place of each secret."""
    speller = _make_speller(process, folder)
    secret_positions = find_secret_words(process.words)
    patterns = []
    for index, word in enumerate(process.words):
        if index in secret_positions:
            patterns.append(r"[\s\S]+" if re.search(r"\s", word) else wildcard)
        else:
            is_program = index < 2  # the second word may be an interpreter's script
            patterns.append(speller.build_pattern(word, is_program=is_program))
    return " ".join(patterns)


def build_start_command(
    process: LocalProcess, folder: Path, vault: SecretStore, ours: Mapping[str, str], *, keeps_path: bool
) -> str:
    """Return the shell command that starts the process again. `ours` is the suite's environment.

    With `keeps_path`, PATH is left out, because a restart copies it from the running process.
    """
    launch_folder = find_launch_folder(process) or folder
    has_moved = process.cwd not in (None, launch_folder)
    speller = replace(_make_speller(process, folder), cwd=launch_folder, has_moved=has_moved)
    environment = dict(process.environment or {})
    environment.pop(PAUSES_VARIABLE, None)  # a proof sets it, and has to be able to leave it out again
    if keeps_path:
        environment.pop("PATH", None)
    else:
        speller = replace(speller, search_path="")
    environment = {name: speller.spell_variable(name, value) for name, value in environment.items()}
    command = _quote_command(speller.spell_command(process.words), vault)
    lines = [
        _build_directory_change(launch_folder, folder) + "exec env",
        *_list_env_arguments(environment, vault, ours),
        command + _build_redirection(process, speller),
    ]
    return " \\\n  ".join(lines)


def _make_speller(process: LocalProcess, folder: Path) -> PathSpeller:
    environment = process.environment or {}
    return PathSpeller.of(folder, process.cwd, environment.get("PATH", ""))


def _quote_command(words: Sequence[str], vault: SecretStore) -> str:
    """Quote a command for the shell, with a variable in place of each secret."""
    secret_positions = find_secret_words(words)
    quoted = []
    for index, word in enumerate(words):
        if index in secret_positions:
            quoted.append(vault.variable("WORKER_ARGUMENT", word))
        else:
            quoted.append(_quote(word))
    return " ".join(quoted)


def _build_directory_change(launch_folder: Path, folder: Path) -> str:
    """Return `cd DIRECTORY && `, or "" if the process was launched in the experiment file's folder."""
    cwd = make_relative(launch_folder, folder)
    if cwd == ".":
        return ""
    if not cwd.startswith((".", "/")):
        cwd = f"./{cwd}"
    return f"cd {shlex.quote(cwd)} && "


def _list_env_arguments(environment: Mapping[str, str], vault: SecretStore, ours: Mapping[str, str]) -> Iterator[str]:
    """Yield the arguments with which `env` turns the suite's environment, `ours`, into a process's."""
    for name in sorted(ours.keys() - environment.keys() - {PAUSES_VARIABLE}):
        if _OVERRIDING.fullmatch(name):
            yield f"-u {name}"
    for name, value in sorted(environment.items()):
        if not is_needed_variable(name):
            continue
        if ours.get(name) == value and not _APPLICATION.fullmatch(name):
            continue
        if is_plain_setting(name, value) and not holds_secret(value):
            yield f"{name}={_quote(value)}"
        else:
            yield f"{name}={vault.variable(name, value)}"


def is_needed_variable(name: str) -> bool:
    """Return whether a `start` command repeats a variable. It leaves out those of the terminal."""
    return bool(re.fullmatch(r"\w+", name, re.ASCII)) and not _SESSION.fullmatch(name)


def _quote(word: str) -> str:
    return escape_literal(shlex.quote(word))


def _build_redirection(process: LocalProcess, speller: PathSpeller) -> str:
    """Return the redirection to the file that has a process's stdout or stderr; "" if there is none."""
    with suppress(*DENIED):
        for file in psutil.Process(process.pid).open_files():
            if file.fd in (1, 2) and os.path.exists(file.path):  # noqa: PTH110
                return f" >>{shlex.quote(speller.spell_path(file.path))} 2>&1"
    return ""
