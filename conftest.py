"""Let any pytest work in this project, also one without the plugins that `make test` installs."""

from importlib.util import find_spec
from pathlib import Path

import pytest

from comun.i18n.language import _, use_session_language

LOAD_SCRIPT = Path(__file__).with_name("test_monitor.py")

collect_ignore = [LOAD_SCRIPT.name]


def pytest_addoption(parser: pytest.Parser) -> None:
    if not find_spec("pytest_timeout"):
        parser.addini("timeout", "pyproject.toml sets it for pytest-timeout, which is not installed")


def pytest_configure(config: pytest.Config) -> None:
    for argument in config.args:
        if (config.invocation_params.dir / argument.partition("::")[0]).resolve() == LOAD_SCRIPT.resolve():
            with use_session_language():
                raise pytest.UsageError(
                    _("test_monitor.py no es una prueba de pytest. Con la suite en marcha: python test_monitor.py")
                )
