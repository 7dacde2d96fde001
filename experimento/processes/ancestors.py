"""Find what runs a process: the wrapper that starts it, and the supervisor that restarts it."""

import re
import shlex
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import psutil

from comun.i18n.language import _
from experimento.processes.machine import DENIED, LocalProcess
from experimento.processes.pids import MAX_WRAPPERS
from experimento.supervision.protection import is_protected
from experimento.supervision.terminals import ShellCall, parse_shell_call

_SUPERVISORS = re.compile(r"(?:^|[/\\ ])(supervisord|runsv|s6-supervise|supervise|circusd|PM2|watchmedo)\b")
_WORKER = r"\bcelery\b[^\n;&]*\bworker\b"
_SHELLS = ("sh", "bash", "dash", "zsh", "ash", "ksh")
_LAUNCHERS = ("uv", "poetry", "pipenv", "tini", "dumb-init")
_TIMEOUT = 5.0  # seconds to wait for systemctl
_INTERMEDIARIES = ("uv", "poetry", "pipenv", "sudo", "su", "runuser")  # a supervisor may be above them
_MAX_ANCESTORS = 3  # among which a supervisor is sought
_RESTARTING = {"Restart=always", "Restart=on-failure", "Restart=on-abnormal", "Restart=on-abort"}
_PF_FORKNOEXEC = 0x40


class Supervisor(NamedTuple):
    name: str = ""  # empty if there is none
    start: str = ""  # the command that starts the process, if the supervisor does not restart it by itself


def find_wrapper(pid: int, *, is_worker: bool) -> LocalProcess | None:
    """Return the highest of the shells, scripts and launchers that exist only to run this process."""
    wrapper = None
    with suppress(*DENIED):
        for parent in psutil.Process(pid).parents()[:MAX_WRAPPERS]:
            if is_protected(parent) or len(parent.children()) != 1:
                break
            if not _is_wrapper(parent, is_worker=is_worker):
                break
            wrapper = LocalProcess.of(parent.pid)
    return wrapper


def _is_wrapper(process: psutil.Process, *, is_worker: bool) -> bool:
    """Return whether a process is a launcher or script that only runs its child. Raises psutil's errors.

    A script that starts a Celery worker never counts as the wrapper of another kind of process.
    """
    words = process.cmdline() or [""]
    call = parse_shell_call(words)
    if not call or call.program not in _SHELLS:
        return Path(words[0]).name in _LAUNCHERS
    if _is_subshell(process.pid):  # a part of a script that does other things too
        return False
    script = _read_shell_code(process, call)
    if is_worker:
        return not loops_over_celery(script)  # a loop is its supervisor
    without_comments = re.sub(r"(?m)^\s*#.*", "", script)
    return not re.search(_WORKER, without_comments)


def _is_subshell(pid: int) -> bool:
    """Return whether a process was forked and has run no program since."""
    with suppress(OSError):
        stat = Path(f"/proc/{pid}/stat").read_text("utf-8")
        fields_after_name = stat.rpartition(")")[2].split()
        flags = int(fields_after_name[6])  # field 9 in proc(5)
        return bool(flags & _PF_FORKNOEXEC)
    return False


def find_supervisor(pid: int) -> Supervisor:
    """Return what supervises a process: a known program, a shell loop or a systemd unit."""
    with suppress(*DENIED):
        for parent in psutil.Process(pid).parents()[:_MAX_ANCESTORS]:
            words = parent.cmdline() or [""]
            # A supervisor's name may follow its interpreter, but does not count inside `sh -c …`.
            program_words = words[:1] if words[1:2] == ["-c"] else words[:3]
            if match := _SUPERVISORS.search(" ".join(program_words)):
                return Supervisor(match[1])
            call = parse_shell_call(words)
            if call and call.program in _SHELLS:
                if loops_over_celery(_read_shell_code(parent, call)):
                    return Supervisor(_("un bucle de shell"))
                if call.reads_input:  # whatever supervises a terminal does not restart its jobs
                    break
            elif Path(words[0]).name not in _INTERMEDIARIES:
                break
    return _find_systemd_unit(pid)


def _read_shell_code(shell: psutil.Process, call: ShellCall) -> str:
    """Return a shell's command, or the beginning of its script."""
    return _read_script(Path(shell.cwd(), call.script)) if call.script else call.command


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


def _find_systemd_unit(pid: int) -> Supervisor:
    """Return the systemd service whose main process has this PID, if any."""
    with suppress(OSError, subprocess.SubprocessError):
        cgroup = Path(f"/proc/{pid}/cgroup").read_text(encoding="utf-8").strip()
        match = re.search(r"/([^/\n]+\.service)$", cgroup)
        if not match:
            return Supervisor()
        unit = match[1]
        systemctl = ["systemctl", "--user"] if "/user@" in cgroup else ["systemctl"]
        argv = [*systemctl, "show", "--property", "MainPID,Restart", unit]
        result = subprocess.run(argv, capture_output=True, text=True, check=True, timeout=_TIMEOUT)
        properties = set(result.stdout.split())
        if f"MainPID={pid}" in properties:
            start = "" if properties & _RESTARTING else shlex.join([*systemctl, "start", unit])
            return Supervisor(f"systemd ({unit})", start)
    return Supervisor()
