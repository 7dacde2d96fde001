"""The log manager's entry point. From the project root: `celery -A log_manager.celery worker -Q logs`."""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from comun import dependencies

dependencies.require()

from comun.config import env_files

env_files.load_for_role()  # before any module that may read `os.environ`

from comun.config.settings import Settings
from comun.messages import Role
from comun.messaging.bus import Bus
from comun.store.outbox import Outbox
from log_manager.file_watch import watch_files
from log_manager.files import QUIET
from log_manager.ledger import Ledger
from log_manager.tasks import register
from log_manager.upkeep import Retention, claim_at_start, show_tail
from observatorio.watch import targets_file

settings = Settings.load_or_exit()
bus = Bus(settings, Role.LOGS)
outbox = Outbox(bus.store)
ledger = Ledger(
    settings.logs_dir.resolve(),
    outbox.in_flight,
    max_size=settings.logs_max_size,
    kept=settings.logs_kept,
    quiet=QUIET,
    names=targets_file.follow_names(settings),
    overrule=outbox.replace_results,
)
register(bus, ledger, outbox, Retention(ledger, settings.ledger_kept, bus.clock.now))
claim_at_start(bus, settings.logs_dir.resolve(), settings.store)
watch_files(bus, settings.logs_dir.resolve())
show_tail(bus, settings.logs_dir.resolve())
celery = bus.celery
