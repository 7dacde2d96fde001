"""The platform's entry point: `celery -A app.celery worker -Q platform`.

From the project root, use `-A plataforma_de_mensajes.app.celery`.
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
from plataforma_de_mensajes.tasks import register

settings = Settings.load_or_exit()
bus = Bus(settings, Role.PLATFORM)
register(bus, ActiveReceptor(bus.store, settings).portion)
celery = bus.celery
