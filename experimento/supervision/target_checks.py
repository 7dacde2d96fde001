"""Validate the targets file before any process gets it.

Run as a module, it imports the given `module:function` names and prints the errors as JSON. The supervisor runs it in
a subprocess, so that no code of the user's is loaded into it.
"""

import importlib
import json
import logging
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import redirect_stdout, suppress
from dataclasses import replace
from pathlib import Path

from celery_accounting.error_text import describe_exception
from comun.config.receptor_model import Component
from comun.config.settings import Settings
from comun.config.targets import CeleryQueue, Targets
from comun.errors import ConfigurationError
from comun.i18n.language import LANGUAGES, _, current, use_language
from comun.installation import WORK_DIR, python_command
from comun.reasons import describe_error
from comun.text import clean
from observatorio.watch import targets_file

IMPORT_TIMEOUT = 20.0  # seconds; a slower import is left to the receptor


def apply_targets_option(settings: Settings, file: Path | None) -> Settings:
    """Return the settings with the file that `--targets` names, if any."""
    return replace(settings, targets=str(file.absolute())) if file else settings


def load_checked(
    settings: Settings, *, functions: bool = True, text: str | None = None, is_accepted: bool = False
) -> Targets:
    """Load the targets and, with `functions`, check that their Python functions exist. Raises ConfigurationError.

    `text` is the file's content, if it has been read already. `is_accepted` is as in `targets_file.load`.
    """
    targets = targets_file.load(settings, text, is_accepted=is_accepted)
    names = {
        target.probe.target: target.name
        for target in targets
        if functions and isinstance(target.probe, Component) and target.kind == "python"
    }
    errors = [
        _(
            "{path}: destino «{name}»: url: no se encuentra esa función ({why})",
            path=settings.targets,
            name=names[function],
            why=clean(reason),
        )
        for function, reason in _find_import_errors(list(names), settings).items()
    ]
    errors += () if is_accepted else _find_broker_errors(targets, settings)
    if errors:
        raise ConfigurationError("\n".join(errors))
    return targets


def translate_error(error: ConfigurationError | OSError, validate: Callable[[], object]) -> dict[str, str]:
    """Return the text of an error in each language.

    A file's errors are put together from many parsers' texts, so `validate` is repeated in each other language.
    """
    texts = dict.fromkeys(LANGUAGES, str(error))
    warnings = logging.getLogger("comun.inputs.typed_file")
    for language in LANGUAGES:
        is_worded = language == current()
        with use_language(language):
            if isinstance(error, OSError):
                texts[language] = describe_error(error)
            elif not is_worded:
                warnings.disabled = True  # the terminal has shown them already
                try:
                    validate()
                except ConfigurationError as exc:
                    texts[language] = str(exc)
                finally:
                    warnings.disabled = False
    return texts


def _find_broker_errors(targets: Targets, settings: Settings) -> Iterator[str]:
    """Yield a line for each queue whose address kombu does not understand. Nothing connects."""
    for target in targets:
        if isinstance(queue := target.probe, CeleryQueue):
            from comun.brokers.address import BrokerAddress  # noqa: PLC0415 kombu is slow to import

            try:
                BrokerAddress(queue.target, queue.options, queue.tls).connections(target.timeout)
            except ConfigurationError as exc:
                yield f"{settings.targets}: {_('destino «{name}»: ', name=target.name)}broker: {exc}"


def _find_import_errors(functions: list[str], settings: Settings) -> dict[str, str]:
    if functions:
        with suppress(OSError, ValueError, IndexError, subprocess.TimeoutExpired):
            result = subprocess.run(
                python_command(__name__, *functions),
                cwd=WORK_DIR,
                env=settings.environment(),
                stdin=subprocess.DEVNULL,
                capture_output=True,
                timeout=IMPORT_TIMEOUT,
                check=False,
            )
            return dict(json.loads(result.stdout.splitlines()[-1]))
    return {}


def _try_import(function: str) -> str:
    module, name = function.split(":")
    try:
        with redirect_stdout(sys.stderr):
            value = getattr(importlib.import_module(module), name)
    except (Exception, SystemExit) as exc:  # noqa: BLE001 importing runs the user's code
        return describe_exception(exc)
    return "" if callable(value) else f"{name}: {type(value).__name__}"


if __name__ == "__main__":
    sys.path.append(str(WORK_DIR))  # as in the receptor
    sys.stdout.write(f"\n{json.dumps({name: reason for name in sys.argv[1:] if (reason := _try_import(name))})}\n")
