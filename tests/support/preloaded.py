"""Imported once by the fork server of `forks.py`: everything that the commands and the workers would import."""

import gc
import pkgutil
from importlib import import_module

from comun.i18n import language

language.use("es")  # before click is imported, as in a command

LIBRARIES = (
    *("celery.apps.worker", "celery.bin.celery", "celery.concurrency.prefork", "celery.concurrency.solo"),
    *("celery.worker.autoscale", "celery.worker.components", "celery.worker.consumer", "celery.worker.loops"),
    *("flask", "prometheus_client", "scipy.special", "tests.support.forks"),
)
COMMANDS = [module.name for module in pkgutil.iter_modules(import_module("experimento.cli").__path__)]

gc.disable()
for name in (*LIBRARIES, *(f"experimento.cli.{command}" for command in COMMANDS)):
    import_module(name)
gc.freeze()  # keeps the garbage collector from writing to shared pages
gc.enable()
