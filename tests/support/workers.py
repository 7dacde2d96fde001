"""Real Celery workers in processes of their own, as the README starts them from the project's root."""

import subprocess
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from comun import store
from comun.config.settings import Settings
from comun.errors import StoreUnavailable
from comun.messages import Role
from comun.store import heartbeat
from tests.support.forks import ROOT, Fork
from tests.support.waiting import wait_until

APPS = {role.id: f"{role.module}.celery" for role in Role if role is not Role.API}


@contextmanager
def workers(
    settings: Settings,
    *queues: str,
    output: Path,
    apps: Mapping[str, str] = APPS,
    path: Path = ROOT,
    pool: str = "solo",
    quiet: bool = False,
) -> Iterator[None]:
    """Run a worker per queue and wait until all are ready; stop them on exit.

    Output goes to `output`/<queue>-<n>.txt. `path` is the import path for apps outside the project. `quiet` runs the
    workers as `up` does.
    """
    environment = settings.environment() | {"PYTHONPATH": str(path)}
    with ExitStack() as stack:
        processes = [
            stack.enter_context(_worker(queue, apps[queue], environment, output, pool=pool, quiet=quiet))
            for queue in queues
        ]
        wait_until(lambda: {process.pid for process in processes} <= alive(settings), timeout=60)
        yield
        for process in processes:
            process.terminate()  # all of them before the first is waited for


def alive(settings: Settings) -> set[int]:
    """Return the pids of the workers that are consuming."""
    with suppress(StoreUnavailable):
        return {beat["pid"] for beat in heartbeat.read_live_beats(store.connect(settings.store), time.time())}
    return set()


@contextmanager
def _worker(
    queue: str, app: str, environment: Mapping[str, str], output: Path, *, pool: str, quiet: bool
) -> Iterator[Fork]:
    name = f"{queue}-{len(list(output.glob(f'{queue}-*.txt')))}"
    words = ["-A", app, "worker", "-n", f"{name}@%h", "--loglevel=info", f"--pool={pool}", "-Q", queue]
    argv = [sys.executable, "-m", "celery", *["--quiet"] * quiet, *words]
    with (output / f"{name}.txt").open("wb") as file:
        process = Fork(argv, cwd=ROOT, env=environment, stdout=file)
    try:
        yield process
    finally:
        process.terminate()
        with suppress(subprocess.TimeoutExpired):
            process.wait(20)
        process.kill()
        process.wait()
