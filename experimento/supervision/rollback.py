"""What has to be undone of a fault: on disk before the fault is there, so that the next start undoes what a kill left.

A file for each fault in `VAR_DIR/faults`, or further below, of steps of JSON; whoever starts plays those whose
experiment is gone.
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
from comun.config.settings import users_environment
from comun.errors import StoreUnavailable
from comun.i18n.language import _
from comun.reasons import reason

FOLDER = "faults"  # of VAR_DIR
EXPERIMENTS = "experiments"  # of FOLDER: one history folder for each experiment file
_PATTERN = "undo-*.json"
_PATIENCE = 10.0  # seconds for a program, a process that ends or the broker
Step = Mapping[str, Any]


def resume(pid: int) -> Step:
    """Let a stopped process go on."""
    return {"do": "resume", "pid": pid, "born": born(pid)}


def wait(pid: int) -> Step:
    """Wait until a process that was told to end has done so."""
    return {"do": "wait", "pid": pid, "born": born(pid)}


def write(path: Path, text: str) -> Step:
    """Put a text in a file."""
    return {"do": "write", "path": str(path), "text": text}


def remove(path: Path) -> Step:
    """Remove a file."""
    return {"do": "remove", "path": str(path)}


def command(url: str, *words: str) -> Step:
    """Send the broker a command."""
    return {"do": "command", "url": url, "words": words}


def run(*argv: str) -> Step:
    """Run a program."""
    return {"do": "run", "argv": argv}


def start(command: str, folder: Path) -> Step:
    """Start a program again, and leave it alone."""
    return {"do": "start", "command": command, "folder": str(folder)}


def keep(var_dir: Path, name: str, steps: Sequence[Step]) -> Path:
    """Keep on disk what will undo a fault; it belongs to this process for as long as that lives. Raises OSError."""
    folder = var_dir / FOLDER
    folder.mkdir(files.OWN_DIRECTORY, parents=True, exist_ok=True)
    path = _record(var_dir, name)
    files.replace(path, json.dumps({"fault": name, "by": os.getpid(), "born": born(os.getpid()), "steps": steps}))
    return path


def forget(var_dir: Path, name: str) -> None:
    """Drop this process's undo record of a fault that was not injected."""
    _record(var_dir, name).unlink(missing_ok=True)


def _record(var_dir: Path, name: str) -> Path:
    return var_dir / FOLDER / f"undo-{name}-{os.getpid()}.json"


def replay(var_dir: Path, own: str = "", *, last: bool = False, experiments: bool = True) -> list[str]:
    """Undo what experiments left that are gone, and this process's fault `own`; return a sentence for each fault.

    What cannot be undone is gone with what it was done to: its file goes too. But a broker that does not answer may
    come back with what it keeps on disk, so its commands are left for another time, unless this is the `last`.
    With `experiments=False`, the records of experiment files are left alone.
    """
    folder = var_dir / FOLDER
    try:
        files.check_directory(folder)  # who may write there could have this user run anything
    except FileNotFoundError:
        return []
    except OSError as exc:
        return [f"{files.in_words(exc)}."]
    found = sorted(folder.rglob(_PATTERN))
    if not experiments:
        found = [path for path in found if not path.is_relative_to(folder / EXPERIMENTS)]
    return [sentence for path in found for sentence in _replay_file(path, own, last=last)]


def _replay_file(path: Path, own: str, *, last: bool) -> Iterator[str]:
    try:
        kept = json.loads(files.read_text(path))
        owner, steps, name = (kept["by"], kept["born"]), list(kept["steps"]), str(kept["fault"])
    except FileNotFoundError:
        return  # another one undid it just now
    except (OSError, ValueError, LookupError, TypeError) as exc:
        yield _("{path}: no dice qué deshacer ({why}).", path=path, why=exc)
        return
    is_alive = owner[1] is not None and born(owner[0]) == owner[1]
    if is_alive and (owner[0], name) != (os.getpid(), own):
        return  # of an experiment that goes on
    troubles = []
    for step in steps:
        if trouble := _play(step):
            if step["do"] == "wait":  # what follows would start another one beside it
                if not last:  # it was said at the first try
                    yield _("El fallo «{name}» sigue sin deshacer: {why}. Cuando termine, lo deshará el próximo «up» o "
                            "«faults run».", name=name, why=trouble)  # fmt: skip
                return
            troubles.append(trouble)
    if troubles and not last and any(step["do"] == "command" for step in steps):
        return
    path.unlink(missing_ok=True)
    if not troubles:
        yield _("Se ha deshecho el fallo «{name}».", name=name)
    else:
        yield _("Del fallo «{name}» no se pudo deshacer todo: {why}.", name=name, why="; ".join(troubles))


def _play(step: Step) -> str:
    """Do one step; return what was in the way."""
    try:
        _DOING[step["do"]](step)
    except (OSError, StoreUnavailable, redis.RedisError, subprocess.SubprocessError, psutil.Error, LookupError) as exc:
        return reason(exc) if isinstance(exc, OSError) else str(exc)
    return ""


def _resume(step: Step) -> None:
    if born(step["pid"]) == step["born"]:  # not another one with its number
        with suppress(psutil.NoSuchProcess):
            psutil.Process(step["pid"]).resume()


def _wait(step: Step) -> None:
    until = time.monotonic() + _PATIENCE
    while born(step["pid"]) == step["born"]:
        if time.monotonic() > until:
            raise TimeoutError(_("el proceso {pid} no termina", pid=step["pid"]))
        time.sleep(0.05)


def _write(step: Step) -> None:
    files.replace(Path(step["path"]), step["text"])


def _remove(step: Step) -> None:
    Path(step["path"]).unlink(missing_ok=True)


def _command(step: Step) -> None:
    store.command(step["url"], *step["words"], timeout=_PATIENCE)


def _run(step: Step) -> None:
    subprocess.run(step["argv"], check=True, capture_output=True, timeout=_PATIENCE)


def _start(step: Step) -> None:
    quiet = subprocess.DEVNULL
    subprocess.Popen(step["command"], shell=True, cwd=step["folder"], start_new_session=True,  # noqa: S602 a user's
                     env=users_environment(), stdin=quiet, stdout=quiet, stderr=quiet)  # fmt: skip


_DOING: Mapping[str, Callable[[Step], None]] = {
    do.__name__.removeprefix("_"): do for do in (_resume, _wait, _write, _remove, _command, _run, _start)
}


def born(pid: int) -> str | None:
    """Return a token that distinguishes a process from a later one with its PID; None if it is gone or a zombie.

    The token is the start time in clock ticks since boot (proc(5), field 22). Undo records and journals store it, and
    unlike psutil's `create_time` it does not move when the clock is set. Without /proc it is empty.
    """
    try:
        if psutil.Process(pid).status() in (psutil.STATUS_ZOMBIE, psutil.STATUS_DEAD):
            return None
    except psutil.AccessDenied:
        pass  # it exists, and belongs to another user
    except (psutil.NoSuchProcess, ValueError, OverflowError):
        return None
    try:
        return Path(f"/proc/{pid}/stat").read_text("utf-8", errors="replace").rpartition(")")[2].split()[19]
    except OSError:
        return None if Path("/proc/self/stat").exists() else ""  # with /proc, it has just ended
