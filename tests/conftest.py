"""Load the set-up of the project's tests, if their packages are installed. A user's own test here runs either way."""

import os
from importlib.util import find_spec
from pathlib import Path

import pytest

from comun.i18n.language import _, use_session_language
from comun.installation import ROOT

TEST_PACKAGES = ("hypothesis", "playwright", "pytest_timeout", "xdist")
HAS_TEST_PACKAGES = all(map(find_spec, TEST_PACKAGES))
OWN_FOLDERS = [
    Path(__file__).resolve().with_name(name)
    for name in ("acceptance", "fixtures", "integration", "project", "simulated", "support", "unit", "windows")
] + [ROOT / "celery_proof" / "tests"]
PLUGINS = ["tests.support.session", "tests.support.cpu_times", "tests.support.selection", "tests.support.split_files"]
VARIABLES = {
    "LANGUAGE": "es",  # tests assert on Spanish messages, whatever the locale
    "EXPERIMENTO_COMMAND": "python -m experimento",  # in hints, wherever the interpreter is
    "BROKER_URL": "redis://127.0.0.1:1/0",  # another test may have a broker at the default URL
    "OPENBLAS_NUM_THREADS": "1",  # its idle threads spin in every process that imports numpy
    # `env_files.SKIP_FILES`, which needs the project's packages: a developer's `.env` changes no test.
    "EXPERIMENTO_DOTENV_DONE": str(ROOT),
    "FLASK_SKIP_DOTENV": "1",
}

with use_session_language():
    MISSING_PACKAGES_NOTICE = _(
        "Las pruebas del proyecto necesitan más paquetes: ejecútelas con make test. "
        "Para ejecutar una suya, indique su archivo: pytest test_ejemplo.py"
    )
users_environment = dict(os.environ)
os.environ.update(VARIABLES)  # before the plugins, which import the project

if HAS_TEST_PACKAGES:
    pytest_plugins = PLUGINS
else:
    collect_ignore = [str(folder) for folder in OWN_FOLDERS]


def pytest_configure(config: pytest.Config) -> None:
    """Undo VARIABLES if only a user's own tests run, which may want the running suite."""
    if not any(map(_runs_project_tests, _list_paths(config))):
        for name in VARIABLES:
            del os.environ[name]
        os.environ.update(users_environment)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    if not HAS_TEST_PACKAGES and any(map(_covers_project_tests, _list_paths(terminalreporter.config))):
        terminalreporter.line(MISSING_PACKAGES_NOTICE)


def _list_paths(config: pytest.Config) -> list[Path]:
    return [(config.invocation_params.dir / argument.partition("::")[0]).resolve() for argument in config.args]


def _covers_project_tests(path: Path) -> bool:
    return any(path.is_relative_to(folder) or folder.is_relative_to(path) for folder in OWN_FOLDERS)


def _runs_project_tests(path: Path) -> bool:
    """Without their packages, pytest collects the project's tests only from a path inside one of their folders."""
    if HAS_TEST_PACKAGES:
        return _covers_project_tests(path)
    return any(path.is_relative_to(folder) for folder in OWN_FOLDERS)
