"""Report child processes as unseen: when they start, and in every later run while they are alive."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Callable
from functools import partial
from typing import Any

from celery_accounting.effects.record import EffectKind
from celery_accounting.effects.recorder import (
    RECORDER,
    Intent,
    describe_unseen,
    guard,
    is_driven,
    locate,
    make_unseen,
    perform,
    replace,
)
from celery_accounting.effects.targets import mask

_PROGRAM = re.compile(r"[\w.+-]{1,40}")


def watch_subprocess(module: Any) -> None:
    replace(module.Popen, "__init__", _open)


def watch_multiprocessing(module: Any) -> None:
    replace(module.BaseProcess, "start", partial(_start, module.__name__.partition(".")[0]))


def _open(start: Callable[..., Any], child: Any, /, *args: Any, **kwargs: Any) -> Any:
    program = guard(_name_program, args[0] if args else kwargs.get("args"))
    return _start(program or "*", start, child, *args, **kwargs)


def _start(program: str, start: Callable[..., Any], child: Any, /, *args: Any, **kwargs: Any) -> Any:
    origin = guard(locate)
    RECORDER.record(origin and describe_unseen(EffectKind.PROCESS, program, origin))
    if program in ("multiprocessing", "billiard"):  # a forked child never returns, and must not inherit `is_driven`
        result = start(child, *args, **kwargs)
    else:
        result = perform(None, start, child, *args, **kwargs)
    if origin and not origin.is_private:
        effect = make_unseen(EffectKind.PROCESS, program, origin.stack)
        guard(lambda: RECORDER.add_open_end(child.pid, effect, partial(_is_alive, child.pid)))
    return result


def _is_alive(pid: int) -> bool:
    """Check without reaping it, which is the application's business."""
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
    first = command[0] if isinstance(command, (list, tuple)) and command else command
    words = os.fsdecode(first).split() if isinstance(first, (str, bytes, os.PathLike)) else []
    name = os.path.basename(next((word for word in words[:1] if "=" not in word), "sh"))
    return mask(name) if _PROGRAM.fullmatch(name) else "*"


def describe_start(command: Any = None, *_others: Any) -> Intent | None:
    if is_driven.get():
        return None
    frame: Any = sys._getframe()
    while frame.f_back and frame.f_globals.get("__package__") == __package__:
        frame = frame.f_back
    if str(frame.f_globals.get("__name__")).startswith(("multiprocessing.popen", "billiard.popen")):
        return None  # `_start` has recorded it
    return describe_unseen(EffectKind.PROCESS, _name_program(command or sys.executable), locate())


AUDITED: dict[str, Callable[..., Any]] = {
    **dict.fromkeys(
        ("os.system", "os.fork", "os.forkpty", "os.exec", "os.posix_spawn", "os.startfile"), describe_start
    ),
    "os.spawn": lambda _mode, path, *_others: describe_start(path),
}
