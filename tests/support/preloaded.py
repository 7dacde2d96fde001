"""Imported once by the fork server of `forks.py`: everything that the commands and the workers would import."""

import gc
import pkgutil
from importlib import import_module

from comun.i18n import language
from tests.support.redis_version import cache_redis_version

language.use("es")  # before click is imported, as in a command

LIBRARIES = (
    *("celery.apps.worker", "celery.bin.celery", "celery.concurrency.prefork", "celery.concurrency.solo"),
    *("celery.worker.autoscale", "celery.worker.components", "celery.worker.consumer", "celery.worker.loops"),
    *("celery.app.amqp", "celery.app.control", "celery.app.events", "celery.app.log", "celery.backends.redis"),
    *("celery.events.dispatcher", "celery.events.receiver", "celery.events.state", "celery.fixups.django"),
    *("celery.worker.consumer.delayed_delivery", "celery.worker.strategy", "kombu.transport.redis"),
    *("flask", "prometheus_client", "scipy.special", "tests.support.forks"),
)
ON_DEMAND = ("comun.messaging.envelope", "experimento.reports.template_loader")  # no command starts with these
COMMANDS = [module.name for module in pkgutil.iter_modules(import_module("experimento.cli").__path__)]

gc.disable()
for name in (*LIBRARIES, *ON_DEMAND, *(f"experimento.cli.{command}" for command in COMMANDS)):
    import_module(name)

# These cache what they read from the metadata of the installed packages.
cache_redis_version()
import_module("comun.dependencies").find_stale_packages()
import_module("celery.utils.imports").load_extension_class_names("celery.result_backends")

gc.freeze()  # keeps the garbage collector from writing to shared pages
gc.enable()
