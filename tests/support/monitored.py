"""Addresses of stubs as systems under test."""

from comun.config.settings import Settings
from experimento.system.reading import System
from experimento.system.suite import own


def monitor_at(url: str) -> System:
    """Return what is asked, and how it answers, as the suite's own monitor does."""
    return own(Settings(), url)
