"""`python -m experimento.supervision.beat APPLICATION FILE`: send a role's periodic tasks, like `celery beat` does.

`up` restarts it with each edit, and no restart may repeat or skip a task. So it saves its schedule after each one, and
stops only between two.
"""

import signal
import sys
from pathlib import Path
from typing import Any

from celery.app.utils import find_app
from celery.apps.beat import Beat

from experimento.supervision import windows
from experimento.supervision.plan import BEAT_READY

_LONGEST_SLEEP = 0.5  # seconds; a request to stop waits that long


class _GracefulBeat(Beat):
    def install_sync_handler(self, service: Any) -> None:
        """Celery's handler exits at once, even after a task is noted as sent and before it is."""
        signal.signal(signal.SIGTERM, lambda *_signal: service.stop())
        if windows.IS_WINDOWS:
            windows.listen_for_stop(service.stop)
        service.scheduler  # noqa: B018 reads the schedule, and raises for an invalid one
        print(BEAT_READY, flush=True)  # noqa: T201 the supervisor waits for it


def main(application: str, schedule_file: str) -> None:
    """Run beat until it is stopped. `schedule_file` keeps when each task was last sent, unless the user names one."""
    sys.path.append(str(Path.cwd()))  # as in the role's worker
    app = find_app(application)
    app.conf.beat_sync_every = 1
    schedule = app.conf.changes.get("beat_schedule_filename", schedule_file)
    _GracefulBeat(app=app, loglevel="INFO", schedule=schedule, max_interval=_LONGEST_SLEEP, quiet=True).run()


if __name__ == "__main__":
    main(*sys.argv[1:])
