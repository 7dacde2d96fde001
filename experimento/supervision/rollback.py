"""Undo records for injected faults.

A record is a JSON file of steps in or below `VAR_DIR/faults`, written before the fault is injected. If the experiment
is killed, the next `up` or `faults run` replays the record. Only its owner can read it, because commands
and environments hold secrets.

A record may also *hold* a supervised process: while the record's writer is alive, the supervisor neither restarts that
process nor kills it for making no progress.
"""

import json
import os
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import psutil
import redis

from comun import files, store
from comun.errors import StoreUnavailable
from comun.i18n.language import _
from comun.inputs.text_reader import TooLarge
from comun.process_start import read_birth_token
from comun.reasons import describe_error, reason
from comun.shell import running_command, start_command
from experimento.supervision import redis_settings
from experimento.supervision.protection import is_protected, signal_process

FOLDER = "faults"  # in VAR_DIR
EXPERIMENTS = "experiments"  # in FOLDER; holds one history folder per experiment file
_PATTERN = "undo-*.json"
_TIMEOUT = 10.0  # seconds allowed for a program, a process exit or a broker command
Step = Mapping[str, Any]


def resume(pid: int) -> Step:
    """Return a step that resumes a suspended process."""
    return {"do": "resume", "pid": pid, "born": read_birth_token(pid)}


def wait(pid: int) -> Step:
    """Return a step that waits for a process to exit."""
    return {"do": "wait", "pid": pid, "born": read_birth_token(pid)}


def terminate(pid: int) -> Step:
    """Return a step that sends SIGTERM to a process, if it still runs."""
    return {"do": "terminate", "pid": pid, "born": read_birth_token(pid)}


def unless_replaced(pid: int) -> Step:
    """Return a step that skips the next ones if some process has this one's command line and folder by then."""
    process = psutil.Process(pid)
    return {"do": "unless_replaced", "argv": process.cmdline(), "folder": process.cwd()}


def write(path: Path, text: str) -> Step:
    """Return a step that replaces a file's content."""
    return {"do": "write", "path": str(path), "text": text}


def remove(path: Path) -> Step:
    """Return a step that removes a file."""
    return {"do": "remove", "path": str(path)}


def command(url: str, *words: str) -> Step:
    """Return a step that sends a Redis command."""
    return {"do": "command", "url": url, "words": words}


def run(*argv: str) -> Step:
    """Return a step that runs a program to completion."""
    return {"do": "run", "argv": argv}


def attempt(command: str, folder: Path, timeout: float) -> Step:
    """Return a step that runs a shell command to completion, whatever its exit code."""
    return {"do": "attempt", "command": command, "folder": str(folder), "timeout": timeout}


def start(command: str, folder: Path, environment: Mapping[str, str] | None = None, *, returns: bool = False) -> Step:
    """Return a step that starts a shell command in the background. One that `returns` has its exit code checked."""
    step = {"do": "start", "command": command, "folder": str(folder)}
    return step | ({"environment": dict(environment)} if environment else {}) | ({"returns": True} if returns else {})


def undo(command: str, folder: Path) -> Step:
    """Return a step that runs a fault's `undo` command and waits for it, so that no later fault overtakes it."""
    return {**start(command, folder, returns=True), "key": "undo"}


def configure(url: str, settings: Mapping[str, str]) -> Step:
    """Return a step that waits for a Redis that is starting, and gives it these settings."""
    return {"do": "configure", "url": url, "settings": dict(settings)}


def keep(var_dir: Path, name: str, steps: Sequence[Step], *, holds: str = "") -> Path:
    """Write a fault's undo record. No other process replays it while this one is alive. Raises OSError.

    `holds` names the supervised process that is to stay down until then.
    """
    folder = var_dir / FOLDER
    folder.mkdir(files.OWN_DIRECTORY, parents=True, exist_ok=True)
    path = _record(var_dir, name)
    record = {"fault": name, "by": os.getpid(), "born": read_birth_token(os.getpid()), "steps": steps}
    files.replace(path, json.dumps(record | ({"holds": holds} if holds else {})))
    return path


def will_start(var_dir: Path, name: str) -> bool:
    """Return whether the undo of this process's fault runs a command that starts something."""
    with suppress(OSError, TooLarge, ValueError, LookupError, TypeError):
        return any(step["do"] == "start" for step in files.read_json(_record(var_dir, name))["steps"])
    return False


def list_held(var_dir: Path) -> set[str]:
    """Return the names of the processes that a live experiment holds. An unreadable record holds none."""
    names = set()
    with suppress(OSError):
        for path in (var_dir / FOLDER).glob(_PATTERN):
            with suppress(OSError, TooLarge, ValueError, LookupError, TypeError, RecursionError):
                record = files.read_json(path)
                if _is_alive(record["by"], record["born"]):
                    names.add(record["holds"])
    return names


def has_records(var_dir: Path, pid: int) -> bool:
    """Return whether the process with this PID has left an undo record."""
    return any((var_dir / FOLDER).glob(f"undo-*-{pid}.json"))


def _is_alive(pid: int, born: str | None) -> bool:
    return born is not None and read_birth_token(pid) == born


def forget(var_dir: Path, name: str) -> None:
    """Drop this process's undo record of a fault that was not injected."""
    _record(var_dir, name).unlink(missing_ok=True)


def _record(var_dir: Path, name: str) -> Path:
    return var_dir / FOLDER / f"undo-{name}-{os.getpid()}.json"


def replay(var_dir: Path, own: str = "", *, last: bool = False, experiments: bool = True) -> list[str]:
    """Undo the faults of dead experiments, and this process's fault named `own`. Return a message for each.

    A record is deleted even if a step fails, because its target is usually gone. There are two exceptions. A broker
    that is unreachable may come back with the fault persisted, so a record with broker commands is kept, unless this is
    the `last` attempt. A record that waits for a process is kept until that process has exited. With
    `experiments=False`, the records of experiment files are skipped.
    """
    folder = var_dir / FOLDER
    try:
        files.check_directory(folder)  # write access to it would allow running commands as this user
    except FileNotFoundError:
        return []
    except OSError as exc:
        return [f"{describe_error(exc)}."]
    paths = sorted(folder.rglob(_PATTERN))
    if not experiments:
        paths = [path for path in paths if not path.is_relative_to(folder / EXPERIMENTS)]
    return [message for path in paths for message in _replay_file(path, own, last=last)]


def _replay_file(path: Path, own: str, *, last: bool) -> Iterator[str]:
    try:
        record = files.read_json(path)
        owner = (record["by"], record["born"])
        steps = list(record["steps"])
        name = str(record["fault"])
    except FileNotFoundError:
        return  # another process has just replayed it
    except (OSError, TooLarge, ValueError, LookupError, TypeError) as exc:
        yield _("{path}: no dice qué deshacer ({why}).", path=path, why=exc)
        return
    if _is_alive(*owner) and (owner[0], name) != (os.getpid(), own):
        return  # its experiment is still running
    errors = []
    for step in steps:
        if step.get("do") == "unless_replaced":
            if _is_replaced(step):
                break
        elif error := _play(step):
            if step["do"] == "wait":  # the next steps would start a second instance
                if not last:  # the first attempt has already reported it
                    yield _("El fallo «{name}» sigue sin deshacer: {why}. Cuando termine, lo deshará el próximo «up» o "
                            "«faults run».", name=name, why=error)  # fmt: skip
                return
            errors.append(error)
    if errors and not last and any(step["do"] == "command" for step in steps):
        return
    path.unlink(missing_ok=True)
    if not errors:
        yield _("Se ha deshecho el fallo «{name}».", name=name)
    else:
        yield _("Del fallo «{name}» no se pudo deshacer todo: {why}.", name=name, why="; ".join(errors))


def _play(step: Step) -> str:
    """Run one step. Return its error message, or "" on success."""
    try:
        _HANDLERS[step["do"]](step)
    except (OSError, StoreUnavailable, redis.RedisError, subprocess.SubprocessError, psutil.Error, LookupError) as exc:
        return reason(exc) if isinstance(exc, OSError) else str(exc)
    return ""


def _is_replaced(step: Step) -> bool:
    others = (process.info for process in psutil.process_iter(["cmdline", "cwd"]))
    return any((process["cmdline"], process["cwd"]) == (step.get("argv"), step.get("folder")) for process in others)


def _terminate(step: Step) -> None:
    if _is_alive(step["pid"], step["born"]):
        with suppress(psutil.NoSuchProcess):
            signal_process(psutil.Process(step["pid"]), psutil.Process.terminate)


def _resume(step: Step) -> None:
    if read_birth_token(step["pid"]) == step["born"]:  # the PID has not been reused
        with suppress(psutil.NoSuchProcess):
            psutil.Process(step["pid"]).resume()


def _wait(step: Step) -> None:
    with suppress(psutil.NoSuchProcess):
        if is_protected(psutil.Process(step["pid"])):  # it got no signal, so it will not exit
            return
    until = time.monotonic() + _TIMEOUT
    while _is_alive(step["pid"], step["born"]):
        if time.monotonic() > until:
            raise TimeoutError(_("el proceso {pid} no termina", pid=step["pid"]))
        time.sleep(0.05)


def _write(step: Step) -> None:
    files.replace(Path(step["path"]), step["text"])


def _remove(step: Step) -> None:
    Path(step["path"]).unlink(missing_ok=True)


def _command(step: Step) -> None:
    store.command(step["url"], *step["words"], timeout=_TIMEOUT)


def _run(step: Step) -> None:
    subprocess.run(step["argv"], check=True, capture_output=True, timeout=_TIMEOUT)


def _attempt(step: Step) -> None:
    with running_command(step["command"], Path(step["folder"])) as process, suppress(subprocess.TimeoutExpired):
        process.wait(step["timeout"])


def _start(step: Step) -> None:
    options = {"env": step["environment"]} if "environment" in step else {}
    process = start_command(step["command"], Path(step["folder"]), detached=True, **options)
    with suppress(subprocess.TimeoutExpired):  # it may stay in the foreground
        if step.get("returns") and (code := process.wait(_TIMEOUT)):
            key = step.get("key", "start")
            raise subprocess.SubprocessError(_("«{program}» terminó con el código {code}", program=key, code=code))


def _configure(step: Step) -> None:
    until = time.monotonic() + _TIMEOUT
    while True:
        try:
            redis_settings.restore_settings(step["url"], step["settings"])
        except StoreUnavailable:
            if time.monotonic() > until:
                raise
            time.sleep(0.05)
        else:
            return


_HANDLERS: Mapping[str, Callable[[Step], None]] = {
    do.__name__.removeprefix("_"): do
    for do in (_resume, _terminate, _wait, _write, _remove, _command, _run, _attempt, _start, _configure)
}
