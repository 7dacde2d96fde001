"""The probe of a `python:` target."""

import errno
import importlib
import sys
from collections.abc import Callable
from typing import Any

from comun.causes import Cause, Code
from comun.config.receptor_model import Component
from comun.config.targets import DEFAULT, Target
from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.installation import WORK_DIR
from comun.reasons import walk_exceptions
from observatorio.probes.base import BlockingProbe, Probe, get_stuck_limit
from observatorio.probes.failures import Failure, summarize_exception

_NO_DESCRIPTORS = (errno.EMFILE, errno.ENFILE)


class FunctionProbe(BlockingProbe):
    """Available if a function returns True for the check's id."""

    def __init__(self, function: Callable[[str], object], most_stuck: int) -> None:
        super().__init__(most_stuck)
        self._function = function

    def call(self, check_id: str) -> Failure | None:
        try:
            result = self._function(check_id)
        except TimeoutError as exc:
            return Failure(Cause(Code.TIMEOUT, type(exc).__name__), exc)
        except BaseException as exc:  # noqa: BLE001 every check gets an answer, even after `sys.exit()`
            # A function's EAGAIN or EADDRINUSE may be about the component, but descriptors belong to this process.
            is_ours = any(
                isinstance(error, OSError) and error.errno in _NO_DESCRIPTORS for error in walk_exceptions(exc)
            )
            return Failure(Cause(Code.CLIENT if is_ours else Code.EXCEPTION, summarize_exception(exc)), exc)
        if not isinstance(result, bool):
            detail = f"{type(result).__name__} ≠ bool"
            return Failure(Cause(Code.PROTOCOL, detail), TypeError(detail))
        return None if result else Failure(Cause(Code.REPORTED))


def import_function(reference: str, setting: str) -> Callable[[str], Any]:
    """Import `package.module:function`. Raises ConfigurationError, whose message starts with `setting`."""
    module, name = reference.split(":")
    if str(WORK_DIR) not in sys.path:  # last, so that a folder of the user's cannot shadow a package
        sys.path.append(str(WORK_DIR))
    try:
        function: Callable[[str], Any] = getattr(importlib.import_module(module), name)
    except (ImportError, AttributeError) as exc:
        message = _("{setting}: no se encuentra esa función ({why})", setting=setting, why=exc)
        raise ConfigurationError(message) from exc
    if not callable(function):
        raise ConfigurationError(_("{setting}: no es una función", setting=setting))
    return function


def build_probe(target: Target, component: Component) -> Probe:
    setting = "RECEPTOR_MODEL=" if target.name == DEFAULT else f"«{target.name}»: url = "
    function = import_function(component.target, f"{setting}python:{component.target}")
    return FunctionProbe(function, get_stuck_limit(target))
