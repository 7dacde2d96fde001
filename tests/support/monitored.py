"""Addresses of stubs as systems under test."""

from comun.config.settings import Settings
from experimento.system.reading import System
from experimento.system.suite import load_suite_system


def monitor_at(url: str) -> System:
    """Return a system under test that treats `url` as the suite's own monitor."""
    return load_suite_system(Settings(), url)
