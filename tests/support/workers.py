"""Real Celery workers in processes of their own, as the README starts them from the project's root.

They are forks of a process that has imported Celery: a worker takes a tenth of the time to start.
"""

import atexit
import os
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from multiprocessing import get_context
from multiprocessing.process import BaseProcess
from pathlib import Path

from celery.bin.celery import main as celery

from comun import store
from comun.config.settings import Settings
from comun.errors import StoreUnavailable
from comun.messages import Role
from comun.store import heartbeat
from tests.support.waiting import wait_until

ROOT = Path(__file__).parents[2]
_FORKS = get_context("forkserver")
_FORKS.set_forkserver_preload(
    ["celery.apps.worker", "celery.bin.celery", "kombu.transport.redis", "tests.support.workers"]
)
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
        return {beat["pid"] for beat in heartbeat.alive(store.connect(settings.store), time.time())}
    return set()


@contextmanager
def _worker(
    queue: str, app: str, environment: Mapping[str, str], output: Path, *, pool: str, quiet: bool
) -> Iterator[BaseProcess]:
    name = f"{queue}-{len(list(output.glob(f'{queue}-*.txt')))}"
    (output / f"{name}.txt").touch()  # the next one has another name
    words = ["-A", app, "worker", "-n", f"{name}@%h", "--loglevel=info", f"--pool={pool}", "-Q", queue]
    process = _FORKS.Process(
        target=_work, args=(["--quiet"] * quiet + words, dict(environment), output / f"{name}.txt")
    )
    process.start()
    try:
        yield process
    finally:
        process.terminate()
        process.join(20)
        process.kill()
        process.join()


def _work(words: list[str], environment: dict[str, str], output: Path) -> None:
    """Run the `celery` command with these arguments from the project root."""
    os.environ.clear()
    os.environ.update(environment)
    sys.path.insert(0, environment["PYTHONPATH"])
    with output.open("wb") as file:
        os.dup2(file.fileno(), 1)
        os.dup2(file.fileno(), 2)
    os.chdir(ROOT)
    sys.argv = ["celery", *words]
    sys.modules.pop("sitecustomize", None)  # the machine's own Python may have one
    with suppress(ImportError):
        import sitecustomize  # noqa: F401 as each Python does when it starts
    try:
        sys.exit(celery())
    finally:
        atexit._run_exitfuncs()  # forks skip atexit, which clears the heartbeat and saves coverage
