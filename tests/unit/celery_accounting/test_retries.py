"""The longest retry delay of a task, and the options that it sets for itself."""

import pytest
from celery import Celery, Task

from celery_accounting.configuration import list_overrides
from celery_accounting.retries import describe_retries

MINUTE = 60


def plain(self):
    pass


def by_default(self):
    raise self.retry()


def with_constants(self):
    if self.request.retries:
        raise self.retry(countdown=10 * MINUTE + 5)
    raise self.retry(countdown=1)


def doubling(self):
    raise self.retry(countdown=MINUTE * 2**self.request.retries)


def capped(self, delay):
    raise self.retry(countdown=min(delay, 900))


def computed(self, delay):
    raise self.retry(countdown=delay)


def register(function, settings=(), **options):
    app = Celery(set_as_current=False)
    app.conf.update(dict(settings))
    app.task(name="work", bind=True, shared=False, **options)(function)
    return app.tasks["work"]


@pytest.mark.parametrize(
    ("function", "options", "delay"),
    [
        (plain, {}, None),
        (by_default, {}, 180),
        (by_default, {"default_retry_delay": 7}, 7),
        (with_constants, {}, 605),
        (doubling, {"max_retries": 5}, 960),
        (capped, {}, 900),
        (plain, {"retry_on_worker_lost": True}, 180),
        (plain, {"autoretry_for": (OSError,)}, 180),
        (plain, {"autoretry_for": (OSError,), "retry_kwargs": {"countdown": 9}}, 9),
        (plain, {"autoretry_for": (OSError,), "retry_backoff": 5, "max_retries": 4}, 40),
        (plain, {"autoretry_for": (OSError,), "retry_backoff": True, "max_retries": None}, 600),
        (with_constants, {"autoretry_for": (OSError,), "retry_backoff": True}, 605),
    ],
)
def test_the_longest_retry_delay(function, options, delay):
    assert describe_retries(register(function, **options)) == {"retry_delay": delay, "has_computed_delay": False}


@pytest.mark.parametrize("function", [computed, doubling])
def test_a_delay_without_a_known_bound_is_marked(function):
    assert describe_retries(register(function, max_retries=None)) == {"retry_delay": None, "has_computed_delay": True}


def test_an_option_is_the_tasks_own_even_if_it_equals_the_setting():
    class Early(Task):
        acks_late = False

    assert list_overrides(register(plain, {"task_acks_late": True})) == []
    assert list_overrides(register(plain, acks_late=False)) == ["acks_late"]
    assert list_overrides(register(plain, base=Early)) == ["acks_late"]
    assert list_overrides(register(plain, {"task_annotations": {"*": {"acks_late": False}}})) == ["acks_late"]
