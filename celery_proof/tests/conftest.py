"""Give the proof's tests the set-up of the project's other tests, also when they run alone."""

import pytest

from tests.conftest import HAS_TEST_PACKAGES, PLUGINS

collect_ignore_glob = [] if HAS_TEST_PACKAGES else ["*"]


def pytest_addoption(pluginmanager: pytest.PytestPluginManager) -> None:
    """`pytest .` reaches this file during collection, when it refuses `pytest_plugins`."""
    for name in PLUGINS if HAS_TEST_PACKAGES else ():
        pluginmanager.import_plugin(name)
