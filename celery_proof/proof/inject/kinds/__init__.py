"""One module for each fault in `causes.trials`. It is named after the row's code, and `CRASHER` is its class."""

from importlib import import_module

from celery_proof.proof.inject.crasher import Crasher
from experimento.causes.trials import Trial


def load_crasher(trial: Trial) -> type[Crasher]:
    """Return the class that injects a kind of fault. Raises ModuleNotFoundError if the kind has no module."""
    crasher: type[Crasher] = import_module(f"{__name__}.{trial.spec.code}").CRASHER
    return crasher
