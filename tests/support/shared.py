"""Servers and installed environments that outlive a test, because they are slow to make."""

from contextlib import ExitStack, contextmanager
from functools import cache

SESSION = ExitStack()  # tests/support/session.py closes it after this worker's last test
_run_folders = []


@contextmanager
def open_session(folder):
    """`folder` is common to all the parallel workers of a run."""
    _run_folders.append(folder)
    with SESSION:
        yield


@cache
def keep_running(start_server):
    """Enter a server's context on first use, and return that server for the rest of this worker's tests."""
    return SESSION.enter_context(start_server())


@contextmanager
def lock_folder(name, *, is_exclusive=True):
    """Yield a folder that all workers share, while holding its lock."""
    import fcntl  # Windows has none, and runs no test that needs it

    folder = _run_folders[-1] / "shared" / name
    folder.mkdir(parents=True, exist_ok=True)
    with (folder / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX if is_exclusive else fcntl.LOCK_SH)
        yield folder
