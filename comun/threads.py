"""Run calls that may hang, such as DNS lookups and users' probes, each in a thread of its own."""

import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor


class NoThreadError(RuntimeError):
    """Raised when this process cannot start another thread."""


class DaemonThreads(ThreadPoolExecutor):
    """An executor with a new daemon thread for each call.

    In a pool, a few hanging calls or DNS lookups would delay all others, and the process could not exit.
    """

    def submit[**P, T](self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        """Start the call. Raises NoThreadError."""
        future = Future[T]()
        future.set_running_or_notify_cancel()

        def run() -> None:
            try:
                future.set_result(fn(*args, **kwargs))
            except BaseException as exc:  # noqa: BLE001 the caller gets it from the future
                future.set_exception(exc)

        try:
            threading.Thread(target=run, daemon=True).start()
        except RuntimeError as exc:
            raise NoThreadError from exc
        return future
