"""Only the use of a driver with immutable classes casts doubt. Classes of the standard library stand in for them."""

from collections import deque
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from celery_accounting.effects.recorder import RECORDER
from celery_accounting.effects.runtime import drivers


@pytest.fixture
def recorder(monkeypatch):
    recorder = Mock()
    monkeypatch.setattr(RECORDER, "record", recorder.record)
    monkeypatch.setattr(RECORDER, "add_blind_spot", recorder.add_blind_spot)
    return recorder


def watch_driver(name, *, is_late=False, **classes):
    module = SimpleNamespace(__name__=name, __spec__=SimpleNamespace(_initializing=not is_late), **classes)
    drivers.watch(module)
    return module


def test_a_call_counts_but_neither_the_import_nor_an_idle_handle(recorder, monkeypatch):
    monkeypatch.setitem(drivers._USES, "pycurl", "Curl.pop")
    handle = watch_driver("pycurl", Curl=deque).Curl([1])
    assert not recorder.mock_calls
    assert handle.pop() == 1
    assert recorder.record.call_args.args[0].effect.target == "pycurl"


@pytest.mark.parametrize("cls", [deque, frozenset])  # the second has no `__init__`
def test_a_connection_counts_while_it_exists(recorder, cls):
    module = watch_driver("apsw", Connection=cls)
    assert not recorder.mock_calls
    connection = module.Connection([1])
    _key, effect, is_open = recorder.add_blind_spot.call_args.args
    assert (list(connection), effect.target, is_open()) == ([1], "apsw", True)
    del connection
    assert not is_open()


@pytest.mark.parametrize(("cls", "is_late"), [(range, False), (deque, True)])
def test_a_class_that_is_final_or_was_taken_earlier_cannot_be_watched(cls, is_late):
    with pytest.raises(TypeError):
        watch_driver("apsw", is_late=is_late, Connection=cls)
