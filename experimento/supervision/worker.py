"""`python -m experimento.supervision.worker APPLICATION QUEUE NAME [SERVICE_QUEUE]…`: start a role's worker.

It does what `celery worker` does, but that command first imports all its subcommands and an interactive shell,
which takes a third of a worker's start-up time.
"""

import signal
import sys
import warnings
from contextlib import AbstractContextManager, nullcontext, suppress
from pathlib import Path
from typing import Any

from celery.app.utils import find_app
from celery.concurrency import get_implementation
from celery.utils.nodenames import default_nodename, host_format

from comun import store
from comun.config.settings import Settings
from comun.errors import SuiteError
from comun.i18n.language import use_session_language
from comun.messages import Role
from comun.messaging.celery_app import SuiteCelery
from comun.messaging.code_watch import CodeWatch
from experimento.supervision import windows
from experimento.supervision.launcher_checks import describe_ineffective_edits


def main(application: str, queue: str, name: str, *service_queues: str) -> int:
    """Run the worker until it is stopped, and return its exit code.

    Besides `queue`, it takes those that its own tasks declare, except another role's and the `service_queues`.
    """
    # Celery puts the working directory first on the path unless it is on it already. Last, it cannot shadow the
    # suite's packages, and the user's own modules (RECEPTOR_MODEL=python:…) can still be imported.
    sys.path.append(str(Path.cwd()))
    # Celery's eight-line warning about running as root concerns pickle, which this suite never accepts.
    warnings.filterwarnings("ignore", "You're running the worker with superuser")
    node = host_format(default_nodename(f"{name}@%h"))
    with _watch_import(queue):
        app = find_app(application)
    with use_session_language():
        for warning in describe_ineffective_edits(application.rpartition(".")[0]):
            print(warning, flush=True)  # noqa: T201 the terminal of `up` shows stdout
    pool = _choose_pool(app)
    declared = app.list_user_queues() if isinstance(app, SuiteCelery) else {}
    queues = [queue, *(declared.keys() - set(service_queues))]
    worker = app.Worker(hostname=node, loglevel="INFO", queues=queues, quiet=True, **pool)
    if windows.IS_WINDOWS:
        windows.listen_for_stop(lambda: signal.raise_signal(signal.SIGTERM))
    worker.start()
    return int(worker.exitcode or 0)


def _watch_import(queue: str) -> AbstractContextManager[None]:
    """Tell `status` and the panel why a role does not start, as after a syntax error."""
    for role in Role:
        if role.id == queue:
            with suppress(SuiteError):  # the launcher reports an invalid setting
                return CodeWatch(store.connect(Settings.load().store), role).watch_import(find_app)
    return nullcontext()


def _choose_pool(app: Any) -> dict[str, Any]:
    """Choose the pool: the application's own setting, else `solo`, the cheapest, if it has only the suite's tasks.

    A user's tasks get Celery's default pool. In `solo` they would block checks and `inspect`, and ignore time limits.
    """
    app.loader.import_default_modules()
    if "worker_pool" in app.conf.changes or app.conf.worker_pool != "prefork":
        return {"pool_cls": get_implementation(app.conf.worker_pool)}
    if isinstance(app, SuiteCelery) and not app.has_user_tasks():
        return {"pool_cls": get_implementation("solo")}
    pool = "threads" if sys.platform == "win32" else "prefork"  # Celery does not support prefork on Windows
    return {"pool_cls": get_implementation(pool), "concurrency": app.conf.worker_concurrency or 2}


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
