"""Report child processes as unseen: when they start, and in every later run while they are alive."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Callable
from functools import partial
from typing import Any

from celery_accounting.effects.modules import get_module_name
from celery_accounting.effects.origin import find_calling_frame
from celery_accounting.effects.patching import call_watched, wrap
from celery_accounting.effects.record import EffectKind
from celery_accounting.effects.recorder import (
    RECORDER,
    Intent,
    describe_unseen,
    guard,
    in_watched_call,
    locate_call,
    make_unseen,
)
from celery_accounting.effects.targets import generalise_program

_PROGRAM = re.compile(r"[\w.+-]{1,40}")


def watch_subprocess(module: Any) -> None:
    wrap(module.Popen, "__init__", _start_subprocess)


def watch_multiprocessing(module: Any) -> None:
    library = module.__name__.partition(".")[0]
    wrap(module.BaseProcess, "start", partial(_start_child, library))


def _start_subprocess(start: Callable[..., Any], child: Any, /, *args: Any, **kwargs: Any) -> Any:
    command = args[0] if args else kwargs.get("args")
    program = guard(_name_program, command) or "*"
    return _start_child(program, start, child, *args, **kwargs)


def _start_child(program: str, start: Callable[..., Any], child: Any, /, *args: Any, **kwargs: Any) -> Any:
    """Start a child process, and report it as unseen now and for as long as it lives."""
    origin = guard(locate_call)
    if origin:
        RECORDER.record(describe_unseen(EffectKind.PROCESS, program, origin))
    if program in ("multiprocessing", "billiard"):
        # A forked child never returns from this call, so `call_watched` would leave its flag set there.
        result = start(child, *args, **kwargs)
    else:
        # This sets `in_watched_call`, so that the audit hook does not report the same child again.
        result = call_watched(None, start, child, *args, **kwargs)
    if origin and not origin.is_private:
        effect = origin.locate(make_unseen(EffectKind.PROCESS, program))
        guard(lambda: RECORDER.add_blind_spot(child.pid, effect, partial(_is_alive, child.pid)))
    return result


def _is_alive(pid: int) -> bool:
    """Return whether a child process is running, without reaping it: the application needs its exit code."""
    if not hasattr(os, "waitid"):
        return os.name == "posix" and _exists(pid)
    try:
        return os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) is None
    except ChildProcessError:  # reaped, or started before this process was forked
        return _exists(pid)


def _exists(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except OSError:
        return False
    return True


def _name_program(command: Any) -> str:
    """Return a command's program, such as `convert` for `/usr/bin/convert a.png`; `*` for an odd name."""
    if isinstance(command, (list, tuple)) and command:
        command = command[0]
    is_text = isinstance(command, (str, bytes, os.PathLike))
    words = os.fsdecode(command).split() if is_text else []
    starts_with_program = words and "=" not in words[0]  # unlike `TOKEN=secret program`
    name = os.path.basename(words[0]) if starts_with_program else "sh"
    return generalise_program(name, locate_call().files) if _PROGRAM.fullmatch(name) else "*"


def describe_start(command: Any = None, *_others: Any) -> Intent | None:
    """Report a process that starts through a low-level call, such as `os.system` or `os.fork`."""
    if in_watched_call.get():
        return None
    calling_module = get_module_name(find_calling_frame())
    if calling_module.startswith(("multiprocessing.popen", "billiard.popen")):
        return None  # `_start_child` has recorded it
    program = _name_program(command or sys.executable)
    return describe_unseen(EffectKind.PROCESS, program, locate_call())


AUDITED: dict[str, Callable[..., Any]] = {
    **dict.fromkeys(
        ("os.system", "os.fork", "os.forkpty", "os.exec", "os.posix_spawn", "os.startfile"), describe_start
    ),
    "os.spawn": lambda _mode, path, *_others: describe_start(path),
}
