"""What each fork server of `forks.py` imports once, in place of all its forks."""

import gc
import pkgutil
from importlib import import_module
from pathlib import Path

WORKER_LIBRARIES = (
    *("celery.apps.worker", "celery.bin.celery", "celery.concurrency.prefork", "celery.concurrency.solo"),
    *("celery.worker.autoscale", "celery.worker.components", "celery.worker.consumer", "celery.worker.loops"),
    *("celery.app.amqp", "celery.app.control", "celery.app.events", "celery.app.log", "celery.backends.redis"),
    *("celery.events.dispatcher", "celery.events.receiver", "celery.events.state", "celery.fixups.django"),
    *("celery.worker.consumer.delayed_delivery", "celery.worker.strategy", "kombu.transport.redis", "flask"),
    *("billiard.popen_fork", "billiard.sharedctypes", "billiard.synchronize", "celery.concurrency.thread", "runpy"),
    "cffi.cparser",  # billiard loads it in each pool process
)
# The commands import these later. Leave the roles out: a test's application would find their Celery factory.
COMMAND_LIBRARIES = (
    *("prometheus_client", "scipy.special", "sqlalchemy.dialects.sqlite"),
    "experimento.reports.template_loader",
)
# Without click and Celery's command line, which a command must import after it has chosen its language.
SUITE_LIBRARIES = (
    *("aiohttp", "jinja2", "kombu.transport.redis", "psutil", "pydantic.main", "pydantic.type_adapter"),
    *("pydantic.types", "rich.progress", "rich.table", "scipy.special", "sqlite3", "uvloop"),
)
APPLICATION_LIBRARIES = (
    *("django.core.mail", "django.core.management", "django.core.servers.basehttp", "django.db.migrations.executor"),
    *("django.core.management.commands.migrate", "django.db.models.sql.compiler", "django.views.defaults"),
    "celery_accounting.receivers",  # it does nothing until the application installs it
    *("django.db.backends.sqlite3.base", "django.views.debug", "requests", "smtplib", "sqlalchemy.dialects.sqlite"),
)
PROFILES = {
    "es": WORKER_LIBRARIES + COMMAND_LIBRARIES,  # these two also have the commands, in that language
    "en": WORKER_LIBRARIES + COMMAND_LIBRARIES,
    "copy": SUITE_LIBRARIES,  # for a command that loads its own copy of the project
    "application": WORKER_LIBRARIES + APPLICATION_LIBRARIES,
    "recording": WORKER_LIBRARIES + APPLICATION_LIBRARIES,  # with the agent's hooks
}


def load(profile):
    gc.disable()
    if profile == "recording":  # as the agent's `.pth` file does, before any library
        import_module("celery_accounting.effects.hooks").install_hooks()
    if profile in ("es", "en"):
        _load_commands(profile)
    for name in PROFILES[profile]:
        import_module(name)
    # These cache what they read from the metadata of the installed packages.
    import_module("tests.support.redis_version").cache_redis_version()
    import_module("celery.utils.imports").load_extension_class_names("celery.result_backends")
    gc.freeze()  # keeps the garbage collector from writing to shared pages
    gc.set_threshold(20_000)  # as in tests/support/session.py; most forks end before they have much garbage
    gc.enable()


def _load_commands(language):
    import_module("comun.i18n.language").use(language)  # before click is imported, as in a command
    has_proof = (Path(__file__).parents[2] / "celery_proof").exists()
    for package in ("experimento.cli", "celery_proof.cli") if has_proof else ("experimento.cli",):
        for command in pkgutil.iter_modules(import_module(package).__path__):
            import_module(f"{package}.{command.name}")
    import_module("comun.dependencies").find_stale_packages()  # these two cache their results
    if has_proof:
        stored_proof = import_module("celery_proof.diagnosis.stored_proof")
        stored_proof.make_adapter(stored_proof.StoredProof)
