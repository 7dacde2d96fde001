"""The receptor's entry point: `celery -A app.celery worker -Q callcenter`.

From the project root, use `-A receptor_de_callcenter.app.celery`.
"""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from comun import dependencies

dependencies.require()

from comun.config import targets_file
from comun.config.settings import Settings
from comun.messages import Role
from comun.messaging.bus import Bus
from comun.store.receptor_choice import ActiveReceptor
from receptor_de_callcenter.named_targets import NamedTargets
from receptor_de_callcenter.receptor import Receptor
from receptor_de_callcenter.tasks import register

settings = Settings.load_or_exit()
bus = Bus(settings, Role.CALLCENTER)
chosen = ActiveReceptor(bus.store, settings)
receptor = Receptor.make_or_exit(settings, chosen, bus.answered)
named = NamedTargets.make_or_exit(targets_file.load_or_exit(settings), bus.store, settings)
register(bus, receptor, named)
bus.takes_time = chosen.takes_time
bus.when_ready(chosen.start)
celery = bus.celery
