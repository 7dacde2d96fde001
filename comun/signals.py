"""Make child processes exit on SIGTERM during start-up, and when their parent dies.

The monitor imports this module before it refuses an old Python, so it must load on one.
"""

from __future__ import annotations

import ctypes
import multiprocessing
import os
import signal
import sys
import threading
import time
from collections.abc import Callable

PR_SET_PDEATHSIG = 1  # prctl(2)
EXIT_TIMEOUT = 10  # seconds that an orphaned granian worker gets to exit


def bind_server_worker_to_parent() -> None:
    """Make a granian worker exit on SIGTERM while it imports the application, and when its parent dies.

    Until it starts serving, the worker has its parent's handler, which discards the signal, so the parent would wait
    for its whole kill timeout. Once it serves, granian installs its graceful shutdown handler.
    """
    if sys.platform == "win32":  # there, the supervisor's job object ends the worker
        return
    if parent := multiprocessing.parent_process():
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        if arrange := make_parent_death_hook(parent.pid or 0, signal.SIGTERM):
            arrange()
        threading.Thread(target=_exit_after_parent, args=(parent.pid,), daemon=True).start()


def _exit_after_parent(parent: int) -> None:
    """Force an exit PATIENCE seconds after the parent dies.

    granian misses a signal that arrives just before it starts serving (seen in 1 of 80 starts). Normally the parent
    would then kill this process.
    """
    while os.getppid() == parent:
        time.sleep(1)
    time.sleep(EXIT_TIMEOUT)
    os._exit(1)


def make_parent_death_hook(parent: int, sent: signal.Signals) -> Callable[[], None] | None:
    """Return a function for a new child to call, so that it receives `sent` when its parent dies.

    Returns None except on Linux. The kernel watches the thread that started the child, so start it from the main
    thread.
    """
    prctl = getattr(ctypes.CDLL(None), "prctl", None) if sys.platform == "linux" else None
    if prctl is None:
        return None

    def arrange() -> None:
        prctl(PR_SET_PDEATHSIG, int(sent))
        if os.getppid() != parent:  # the parent died before the prctl call
            os._exit(1)

    return arrange
