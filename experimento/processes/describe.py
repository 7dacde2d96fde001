"""Describe a running process as a `[[process]]` table: how to find it, and how to start it again."""

import os
import re
import shlex
import subprocess
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple, Protocol

import psutil

from celery_accounting.settings import PAUSES_VARIABLE
from comun.i18n.language import _
from comun.inputs.variables import escape_literal
from comun.secrets import is_secret
from experimento.processes.machine import DENIED, LocalProcess, make_relative
from experimento.processes.paths import PathSpeller, escape_pattern
from experimento.processes.pids import MAX_WRAPPERS
from experimento.system.credentials import holds_secret

_SUPERVISORS = re.compile(r"(?:^|[/\\ ])(supervisord|runsv|s6-supervise|supervise|circusd|PM2|watchmedo)\b")
_WORKER = r"\bcelery\b[^\n;&]*\bworker\b"
_SHELLS = ("sh", "bash", "dash", "zsh", "ash", "ksh")
_SECRET_OPTIONS = ("--requirepass", "-setcookie")  # of Redis and of Erlang
_LAUNCHERS = ("uv", "poetry", "pipenv", "tini", "dumb-init")
_TIMEOUT = 5.0  # seconds to wait for systemctl
# Variables of the terminal or the login session, which no worker needs.
_SESSION = re.compile(
    r"_|PWD|OLDPWD|SHLVL|SHELL|PS[0-4]|PROMPT.*|LINES|COLUMNS|DISPLAY|WINDOWID|STY|MAIL|LESS.*|PAGER|EDITOR|COLORTERM"
    r"|(?:TERM|TMUX|SSH_|XDG_|DBUS_|GNOME_|VTE_|KONSOLE_|ITERM_|VSCODE_|WT_|XPC_|LS_?COLORS|HIST|PYTEST_|_OLD_).*"
    r"|no_proxy|NO_PROXY|VIRTUAL_ENV.*"
)
# Variables that are written even if this process has them too, because a later command may run in another terminal.
_APPLICATION = re.compile(
    r"(?:CELERY|FLASK|DJANGO|DATABASE|DB_|POSTGRES|MYSQL|REDIS|RABBIT|AMQP|BROKER|APP_).*|PYTHONPATH|C_FORCE_ROOT"
    r"|SECRET_KEY|.*_(?:SETTINGS|CONFIG_PATH)"
)
_OVERRIDING = re.compile(r"CELERY_\w+|PYTHONPATH|PYTHONHOME")  # ours would change a worker that lacks them
_HARMLESS_NAME = re.compile(r"CELERY_(?:LOADER|ACCOUNTING_\w+)|\w*PATH|\w*_(?:MODULE|APP|DIR|HOST)|LANG|LC_\w+|TZ")
_HARMLESS_VALUE = re.compile(r"(?i:true|false|[\d.]{0,5}|(?:rediss?|amqps?|sqlite|db\+sqlite|rpc)://[\w./:-]*)")


class SecretStore(Protocol):
    """Keeps secrets out of the experiment file."""

    def variable(self, name: str, value: str) -> str:
        """Store a value under a name like this one, and return its `${NAME}`."""


class RestartPlan(NamedTuple):
    """A worker's `[[process]]` keys, a remark about them, and whether a fault can be undone."""

    keys: dict[str, str]
    remark: str
    is_complete: bool = True
    is_guess: bool = False  # `start` has the variables of another process


def describe_worker(
    worker: LocalProcess, folder: Path, vault: SecretStore, ours: Mapping[str, str], server: Sequence[LocalProcess] = ()
) -> RestartPlan:
    """Describe a worker for the experiment file in `folder`. `ours` is this process's environment."""
    locator, title = _build_locator(worker, folder), parse_title(worker.words)
    if title:
        # Only an environment that enables the journal is known to be the application's.
        environments = (*(process.environment or {} for process in server), ours)
        environment = next((dict(candidate) for candidate in environments if "CELERY_LOADER" in candidate), None)
        if environment and (words := rebuild_command(worker.pid, title)):
            worker = replace(worker, words=words, environment=environment)
    plan = describe_process(worker, folder, vault, ours, locator=locator, is_worker=True, is_guess=bool(title))
    has_own_command = "exec env" in plan.keys.get("start", "") and "wrapper" not in plan.keys
    return plan._replace(is_guess=title is not None and has_own_command)


def describe_process(
    process: LocalProcess,
    folder: Path,
    vault: SecretStore,
    ours: Mapping[str, str],
    *,
    locator: Mapping[str, str] | None,
    is_worker: bool = False,
    has_title: bool = False,
    is_guess: bool = False,
) -> RestartPlan:
    """Describe any process. It is started again through its wrapper, as a deploy would.

    `has_title`: it has overwritten its command line. `is_guess`: its `environment` was taken from another process.
    """
    keys = {**(locator or _build_locator(process, folder)), "part": "group"}
    top = _find_wrapper(process.pid, is_worker=is_worker) or process
    if top is not process:
        keys["wrapper"] = f"^{_build_pattern(top.words, '.+', _make_speller(top, folder))}$"
    supervisor, start = _find_supervisor(top.pid)
    if supervisor == _("un bucle de shell") and not is_worker:
        supervisor = ""  # a loop over Celery restarts nothing else
    if supervisor.startswith("systemd"):
        keys["sigterm"] = "all"  # its default KillMode
    if start:
        return RestartPlan({**keys, "start": start}, "")
    if supervisor:
        return RestartPlan(keys, _("Lo reinicia {supervisor}.", supervisor=supervisor))
    if why := _explain_no_start_command(top, has_title=has_title and top is process):
        return RestartPlan({**keys, "start": "…"}, why, is_complete=False)
    remark = _("Si cambia las opciones o las variables del trabajador, cámbielas también aquí.")
    start = _build_start_command(top, folder, vault, ours, keeps_path=not (is_guess and top is process))
    return RestartPlan({**keys, "start": start}, remark if is_worker else "")


def _make_speller(process: LocalProcess, folder: Path) -> PathSpeller:
    return PathSpeller.of(folder, process.cwd, (process.environment or {}).get("PATH", ""))


def _find_wrapper(pid: int, *, is_worker: bool = True) -> LocalProcess | None:
    """Return the highest of the shells, scripts and launchers that exist only to run this process."""
    wrapper = None
    with suppress(*DENIED):
        own_pids = {psutil.Process().pid, *(parent.pid for parent in psutil.Process().parents())}
        for parent in psutil.Process(pid).parents()[:MAX_WRAPPERS]:
            if parent.pid in own_pids or len(parent.children()) != 1 or not _is_wrapper(parent, is_worker=is_worker):
                break
            wrapper = LocalProcess.of(parent.pid)
    return wrapper


def _is_wrapper(process: psutil.Process, *, is_worker: bool) -> bool:
    """Return whether a process is a launcher or script that only runs its child. Raises psutil's errors.

    A script that starts a Celery worker never counts as the wrapper of another kind of process.
    """
    program, *arguments = process.cmdline() or [""]
    if Path(program).name not in _SHELLS:
        return Path(program).name in _LAUNCHERS
    operands = [word for word in arguments if not word.startswith("-")]
    if not operands or _is_subshell(process.pid):  # a terminal, or a part of a script that does other things too
        return False
    has_command = any(re.fullmatch(r"-[a-z]*c[a-z]*", word) for word in arguments)
    script = " ".join(operands) if has_command else _read_script(Path(process.cwd(), operands[0]))
    return not (loops_over_celery(script) if is_worker else re.search(_WORKER, re.sub(r"(?m)^\s*#.*", "", script)))


def _is_subshell(pid: int) -> bool:
    """Return whether a process was forked and has run no program since (proc(5), field 9, PF_FORKNOEXEC)."""
    with suppress(OSError):
        return bool(int(Path(f"/proc/{pid}/stat").read_text("utf-8").rpartition(")")[2].split()[6]) & 0x40)
    return False


def _build_locator(worker: LocalProcess, folder: Path) -> dict[str, str]:
    title = parse_title(worker.words)
    arguments = title.arguments if title else worker.words
    line = " ".join(arguments)
    if worker.cwd and (option := re.search(r"--pidfile[= ](\S+)", line)):
        with suppress(OSError, ValueError):
            if int((worker.cwd / option[1]).read_text()) == worker.pid:
                return {"pid_file": make_relative(worker.cwd / option[1], folder)}
    words = _build_pattern(arguments, r"\S+", _make_speller(worker, folder))
    pattern = f"^{words}$" if words == words.rstrip() else f"^{words.rstrip()} *$"  # a title's padding varies
    if title:  # the worker's state comes between its name and its arguments
        pattern = f"^{escape_pattern(title.name)}" + (rf" \S+ \({words}\)" if arguments else "")
    return {"command": pattern, **({"cwd": make_relative(worker.cwd, folder)} if worker.cwd else {})}


def _build_pattern(words: tuple[str, ...], secret: str, speller: PathSpeller) -> str:
    """Return an expression for a command line, with the expression `secret` in place of each word that holds one."""
    return " ".join(
        secret if _is_secret_word(words, index) else speller.build_pattern(word, is_program=index < 2)  # or its script
        for index, word in enumerate(words)
    )


def _is_secret_word(words: tuple[str, ...], index: int) -> bool:
    before = words[index - 1] if index else ""
    is_named = before in _SECRET_OPTIONS or (before.startswith("--") and "=" not in before and is_secret(before))
    return is_named or holds_secret(words[index])


def _find_supervisor(pid: int) -> tuple[str, str]:
    """Return the name of a process's supervisor, or "", and a start command if systemd will not restart it."""
    with suppress(*DENIED):
        for parent in psutil.Process(pid).parents()[:3]:
            words = parent.cmdline() or [""]
            if match := _SUPERVISORS.search(" ".join(words[:3] if "-c" not in words[1:2] else words[:1])):
                return match[1], ""
            if Path(words[0]).name.lstrip("-") in _SHELLS:
                if words[1:2] == ["-c"] and loops_over_celery(" ".join(words[2:])):
                    return _("un bucle de shell"), ""
                if len(words) > 1 and loops_over_celery(_read_script(Path(parent.cwd(), words[1]))):
                    return _("un bucle de shell"), ""
            elif Path(words[0]).name not in ("uv", "poetry", "pipenv", "sudo", "su", "runuser"):
                break
    return _find_systemd_unit(pid)


def loops_over_celery(script: str) -> bool:
    """Return whether a script runs its only worker in the foreground of a loop."""
    loops = re.findall(r"\b(?:while|until)\b.*?\bdone\b", script, re.DOTALL)
    in_foreground = rf"{_WORKER}(?:[^\n;&]|>&)*(?:[\n;]|&&)"
    return len(re.findall(_WORKER, script)) == 1 and any(re.search(in_foreground, loop) for loop in loops)


def _read_script(path: Path) -> str:
    with suppress(OSError):
        if path.is_file():
            with path.open(encoding="utf-8", errors="replace") as file:
                return file.read(16_384)
    return ""


def _find_systemd_unit(pid: int) -> tuple[str, str]:
    with suppress(OSError, subprocess.SubprocessError):
        group = Path(f"/proc/{pid}/cgroup").read_text(encoding="utf-8").strip()
        if unit := re.search(r"/([^/\n]+\.service)$", group):
            systemctl = ["systemctl", *(["--user"] if "/user@" in group else [])]
            argv = [*systemctl, "show", "--property", "MainPID,Restart", unit[1]]
            facts = subprocess.run(argv, capture_output=True, text=True, check=True, timeout=_TIMEOUT).stdout.split()
            if f"MainPID={pid}" in facts:
                restarts = {"Restart=always", "Restart=on-failure", "Restart=on-abnormal", "Restart=on-abort"} & {
                    *facts
                }
                return f"systemd ({unit[1]})", "" if restarts else shlex.join([*systemctl, "start", unit[1]])
    return "", ""


def _explain_no_start_command(worker: LocalProcess, *, has_title: bool) -> str:
    """Return why no start command can be written, or ""."""
    if os.name == "nt":
        return _("en Windows no se deduce su comando de arranque")
    if has_title or (worker.words and worker.words[0].startswith("[celeryd")):
        return _("setproctitle ha borrado su línea de comandos")
    with suppress(*DENIED):
        is_ours = psutil.Process(worker.pid).username() == psutil.Process().username()
        if is_ours and worker.words and worker.cwd and worker.environment is not None:
            return ""
    return _("es de otro usuario, o no se puede leer su entorno")


def _build_start_command(
    worker: LocalProcess, folder: Path, vault: SecretStore, ours: Mapping[str, str], *, keeps_path: bool
) -> str:
    """Return the shell command that starts the process again.

    With `keeps_path`, PATH is left out, because a restart copies it from the running process.
    """
    speller, environment = _make_speller(worker, folder), dict(worker.environment or {})
    if keeps_path:
        environment.pop("PATH", None)
    else:
        speller = replace(speller, search_path="")
    environment = {name: speller.spell_variable(name, value) for name, value in environment.items()}
    command = tuple(speller.spell_command(worker.words))
    words = [
        vault.variable("WORKER_ARGUMENT", word) if _is_secret_word(command, index) else _quote(word)
        for index, word in enumerate(command)
    ]
    cwd = make_relative(worker.cwd or folder, folder)
    opening = "exec env" if cwd == "." else f"cd {shlex.quote(cwd if cwd[0] in './' else f'./{cwd}')} && exec env"
    return " \\\n  ".join(
        [opening, *_iter_env_arguments(environment, vault, ours), " ".join(words) + _build_redirection(worker, speller)]
    )


def _iter_env_arguments(environment: dict[str, str], vault: SecretStore, ours: Mapping[str, str]) -> Iterator[str]:
    """Yield the arguments of `env`. A value stays in the file only if it is plainly no secret."""
    environment.pop(PAUSES_VARIABLE, None)  # a proof sets it, and has to be able to leave it out again
    unset = (name for name in sorted(ours) if _OVERRIDING.fullmatch(name) and name != PAUSES_VARIABLE)
    yield from (f"-u {name}" for name in unset if name not in environment)
    for name, value in sorted(environment.items()):
        is_needed = ours.get(name) != value or _APPLICATION.fullmatch(name)
        if is_needed and re.fullmatch(r"\w+", name, re.ASCII) and not _SESSION.fullmatch(name):
            is_plain = _HARMLESS_NAME.fullmatch(name) or _HARMLESS_VALUE.fullmatch(value) or _is_path(value)
            is_harmless = not value or (is_plain and not is_secret(name) and not holds_secret(value))
            yield f"{name}={_quote(value) if is_harmless else vault.variable(name, value)}"


def _quote(word: str) -> str:
    return escape_literal(shlex.quote(word))


def _is_path(value: str) -> bool:
    return value.startswith("/") and os.path.exists(value)  # noqa: PTH110 - Path.exists raises for a long name


def _build_redirection(worker: LocalProcess, speller: PathSpeller) -> str:
    """Keep a worker's output going to its log file."""
    with suppress(*DENIED):
        for file in psutil.Process(worker.pid).open_files():
            if file.fd in (1, 2) and os.path.exists(file.path):  # noqa: PTH110
                return f" >>{shlex.quote(speller.spell_path(file.path))} 2>&1"
    return ""


# celery.apps.worker.Worker.set_process_status: `[celeryd: NODE:MainProcess] -active- (ARGUMENTS)`
_TITLE = re.compile(r"(\[celeryd: [^\]]*\])(?: \S+ \((.*)\)$)?")


class ProcessTitle(NamedTuple):
    """A worker's process title. It has no `arguments` if it is truncated, and it keeps no quoting."""

    name: str
    arguments: tuple[str, ...]


def parse_title(words: Iterable[str]) -> ProcessTitle | None:
    """Return the title that a process shows in place of its command line, if any."""
    match = _TITLE.match(" ".join(words).strip())
    return ProcessTitle(match[1], tuple((match[2] or "").split())) if match else None


def rebuild_command(pid: int, title: ProcessTitle) -> tuple[str, ...]:
    """Return a command that is equivalent to the worker's, or () if it cannot be deduced."""
    python = _find_interpreter(pid)
    # celery.platforms.strargv drops the first argument if the program's path contains "manage".
    if "worker" not in title.arguments or not python or "manage" in python:
        return ()
    return python, "-m", "celery", *title.arguments


def _find_interpreter(pid: int) -> str:
    """Return the Python of a process's virtual environment. Its executable is only the target of that link."""
    with suppress(*DENIED, AttributeError):  # macOS has no memory_maps
        process = psutil.Process(pid)
        for library in (Path(mapping.path) for mapping in process.memory_maps()):
            if library.name.startswith("_setproctitle."):  # PREFIX/lib/python3.X/site-packages/setproctitle/…
                for python in (parent / "bin" / "python" for parent in library.parents[3:5]):
                    if python.exists() and python.samefile(process.exe()):
                        return str(python)
    return ""
