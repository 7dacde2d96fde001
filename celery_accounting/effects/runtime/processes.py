"""Report child processes as unseen: when they start, and in every later run while they are alive.

A fault replaces the command with one that only fails.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Callable, Sequence
from functools import partial
from inspect import signature
from traceback import walk_stack
from typing import Any, NoReturn

from celery_accounting.effects.injection import Injection
from celery_accounting.effects.modules import get_module_name
from celery_accounting.effects.origin import find_calling_frame
from celery_accounting.effects.patching import call_watched, wrap
from celery_accounting.effects.record import EffectKind
from celery_accounting.effects.recorder import (
    RECORDER,
    Intent,
    current_injection,
    describe_unseen,
    guard,
    in_watched_call,
    locate_call,
    make_unseen,
)
from celery_accounting.effects.runtime.limits import find_limit, wait_for_limit
from celery_accounting.effects.targets import generalise_program
from celery_accounting.faults import Fault

_FAILING_COMMAND = "exit 1"
_PROGRAM = re.compile(r"[\w.+-]{1,40}")


def watch_subprocess(module: Any) -> None:
    wrap(module.Popen, "__init__", _start_subprocess)


def watch_multiprocessing(module: Any) -> None:
    library = module.__name__.partition(".")[0]
    wrap(module.BaseProcess, "start", partial(_start_child, library))


def watch_os(module: Any) -> None:
    wrap(module, "system", _run_in_shell)


def _run_in_shell(system: Callable[..., Any], /, command: Any) -> Any:
    def run() -> Any:
        injection = current_injection.get()
        return system(_FAILING_COMMAND if injection and _take_fault(injection) else command)

    return call_watched(guard(_describe_command, command, [Fault.REFUSED]), run)


def _start_subprocess(start: Callable[..., Any], child: Any, /, *args: Any, **kwargs: Any) -> None:
    command = args[0] if args else kwargs.get("args")

    def run() -> None:
        injection = current_injection.get()
        if not (injection and _take_fault(injection)):
            start(child, *args, **kwargs)
            return
        call = signature(start).bind(child, *args, **kwargs)
        call.arguments.update(args=_FAILING_COMMAND, shell=True, executable=None)  # noqa: S604 - a constant
        start(*call.args, **call.kwargs)
        child.args = command
        if injection.fault is not Fault.REFUSED:
            child.wait = partial(_hang, child, injection)
            child.communicate = lambda input=None, timeout=None: _hang(child, injection, timeout)  # noqa: A006

    # This sets `in_watched_call`, so that the audit hook does not report the same child again.
    call_watched(guard(lambda: _describe_command(command, _list_faults())), run)
    guard(lambda: _watch_child(_name_program(command), child))


def _list_faults() -> list[Fault]:
    """Return how a child can fail. Only `subprocess.run` and its kin know their timeout when they start it."""
    timeout = None
    for frame, _line in walk_stack(sys._getframe()):
        module_name = get_module_name(frame)
        if module_name == "asyncio.base_subprocess":  # it waits in its own way
            return [Fault.REFUSED]
        if module_name in ("subprocess", "gevent.subprocess") and frame.f_code.co_name in ("run", "call"):
            timeout = frame.f_locals.get("timeout")
    if find_limit(timeout):
        return [Fault.REFUSED, Fault.TIME_LIMIT]
    return [Fault.REFUSED] if timeout is None else [Fault.REFUSED, Fault.TIMEOUT]


def _describe_command(command: Any, faults: Sequence[Fault]) -> Intent | None:
    intent = describe_unseen(EffectKind.PROCESS, _name_program(command), locate_call())
    if not intent:
        return None
    effect = intent.effect._replace(extra_faults=tuple(faults))
    return Intent(effect, lambda result, _error: [] if result is _FAILING_COMMAND else [effect])


def _take_fault(injection: Injection) -> bool:
    """Return whether a command has to be replaced."""
    if not (injection.site.startswith(EffectKind.PROCESS) and injection.take()):
        return False
    injection.true_outcome = (_FAILING_COMMAND, None)
    return True


def _hang(child: Any, injection: Injection, timeout: float | None = None) -> NoReturn:
    """End the first wait for a child as if that never exited."""
    del child.wait, child.communicate
    wait_for_limit(injection, timeout)
    raise sys.modules["subprocess"].TimeoutExpired(child.args, timeout)


def _start_child(library: str, start: Callable[..., Any], child: Any, /, *args: Any, **kwargs: Any) -> Any:
    """A forked child never returns from `start`, so `call_watched` would leave its flag set there."""
    RECORDER.record(guard(lambda: describe_unseen(EffectKind.PROCESS, library, locate_call())))
    result = start(child, *args, **kwargs)
    guard(_watch_child, library, child)
    return result


def _watch_child(program: str, child: Any) -> None:
    """Report a child process as unseen for as long as it lives."""
    origin = locate_call()
    if not origin.is_private:
        effect = origin.locate(make_unseen(EffectKind.PROCESS, program))
        RECORDER.add_blind_spot(child.pid, effect, partial(_is_alive, child.pid))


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
