"""Signal a supervised process from another terminal, and wait for its replacement."""

import signal
import time
from contextlib import suppress
from pathlib import Path

import psutil

from comun.config.discovery import supervisor_is_running
from comun.errors import SuiteError
from comun.i18n.language import _
from experimento.supervision import windows
from experimento.supervision.running import Running, read_supervised

KILL_TIMEOUT = 10.0  # seconds between SIGTERM and SIGKILL
READY_TIMEOUT = 40.0  # seconds allowed for the new process to become ready


def wait_for_replacement(var_dir: Path, name: str, old: int | None, *, restarts: int | None = None) -> int:
    """Wait until the process is ready with a PID other than `old`, and return that PID.

    The old process is killed if it is still running after POLITE seconds. Raises SuiteError if the suite stops or the
    wait times out. Given `restarts`, the previous restart count, this also skips the supervisor's backoff, and raises
    SuiteError with the process's output if the next start fails.
    """
    start = time.monotonic()
    to_kill = old
    while time.monotonic() - start < READY_TIMEOUT:
        suite = read_supervised(var_dir)
        if suite is None:
            raise SuiteError(_("La suite ha terminado entretanto."))
        process = suite.processes[name]
        if process.state == "ready" and process.pid is not None and process.pid != old:
            return process.pid
        if restarts is not None:
            _follow_next_start(var_dir, suite, name, restarts)
        if to_kill is not None and process.pid == to_kill and time.monotonic() - start > KILL_TIMEOUT:
            with suppress(psutil.NoSuchProcess):
                psutil.Process(to_kill).kill()
            to_kill = None
        time.sleep(0.05)
    raise SuiteError(
        _(
            "«{name}» no ha vuelto a estar listo en {seconds:.0f} s: véase {path}.",
            name=name,
            seconds=READY_TIMEOUT,
            path=(var_dir / "logs" / name).with_suffix(".log"),
        )
    )


def _follow_next_start(var_dir: Path, suite: Running, name: str, restarts: int) -> None:
    from experimento.supervision import rollback  # noqa: PLC0415 it imports redis, which `restart --help` does without

    process = suite.processes[name]
    if process.pid is None and name in rollback.list_held(var_dir):
        raise SuiteError(_("Un fallo inyectado retiene «{name}». Volverá cuando ese fallo acabe.", name=name))
    ended_starts = process.restarts - restarts - (process.pid is not None)
    if ended_starts > 0 and process.failure:
        raise SuiteError(
            _(
                "«{name}» no arranca. La suite sigue y lo vuelve a intentar. {cause}",
                name=name,
                cause=process.failure,
            )
        )
    is_in_backoff = process.pid is None and ended_starts == 0
    if is_in_backoff and suite.pid and not windows.IS_WINDOWS and supervisor_is_running(var_dir):
        send_signal(suite.pid, signal.SIGUSR1)


def send_signal(pid: int, number: signal.Signals) -> None:
    """Send a signal to a process, unless it has already exited. On Windows, where it would kill, ask first."""
    if windows.IS_WINDOWS and windows.request_stop(pid):
        return
    with suppress(psutil.NoSuchProcess):
        psutil.Process(pid).send_signal(number)
