"""The agent finds a method's class, also before Python 3.11, whose code objects have no qualified name."""

import sys
from functools import wraps

import pytest

from celery_accounting.effects import methods


def decorate(function):
    def wrapper(*args):
        wrapper.was_called = True  # its closure now contains itself
        return function(*args)

    return wrapper


def decorate_with_wraps(function):
    return wraps(function)(lambda self, inner=function: inner(self))


def get_running_code():
    return sys._getframe(1).f_code


class Handler:
    @decorate
    def post(self):
        return get_running_code()

    def __run(self):
        return get_running_code()


class Register(Handler):
    @decorate
    @decorate_with_wraps
    def post(self):
        return get_running_code()

    @classmethod
    def create(cls):
        return get_running_code()


@pytest.mark.parametrize("is_old_python", [False, True])
@pytest.mark.parametrize(
    ("owner", "name"), [(Handler, "post"), (Handler, "_Handler__run"), (Register, "post"), (Register, "create")]
)
def test_a_decorated_or_private_method_belongs_to_its_class(monkeypatch, is_old_python, owner, name):
    monkeypatch.setattr(methods, "_classes", {})
    if is_old_python:
        monkeypatch.setattr(methods, "hasattr", lambda _code, _name: False, raising=False)
    code = getattr(owner(), name)()
    assert methods.find_class(code, globals()) is owner
