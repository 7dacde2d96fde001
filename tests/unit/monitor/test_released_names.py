"""Constants that moved to another module stay importable from their released one."""

from importlib import import_module

import pytest


@pytest.mark.parametrize(
    ("module", "name"),
    [
        ("monitor.showing.schemas", "MICROSECONDS"),
        ("monitor.showing.schemas", "UUID_PATTERN"),
        ("monitor.watching.counter_store", "GROWN_AT_ONCE"),
        ("monitor.watching.watcher", "LOOKED_AT"),
    ],
)
def test_a_moved_constant_is_still_importable(module, name):
    assert getattr(import_module(module), name)
