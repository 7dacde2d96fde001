"""The receptor's entry point: `celery -A app.celery worker -Q callcenter`.

From the project root, use `-A receptor_de_callcenter.app.celery`.
"""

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
from comun.store.receptor_choice import ActiveReceptor
from observatorio.probes.named_targets import NamedTargets
from observatorio.watch import targets_file
from receptor_de_callcenter.receptor import Receptor
from receptor_de_callcenter.tasks import register

settings = Settings.load_or_exit()
bus = Bus(settings, Role.CALLCENTER)
receptor = Receptor.make_or_exit(settings, ActiveReceptor(bus.store, settings), bus.answered)
named = NamedTargets.make_or_exit(targets_file.load_or_exit(settings), bus.store, settings)
# To answer with a function of your own, replace this call: register(bus, function, concurrency=64)
register(bus, receptor, named)
celery = bus.celery
