"""The text to paste takes effect in each way of configuring Celery, and names without effect are noticed."""

import os

import pytest

from celery_proof.diagnosis.deployment import Change, Scope
from celery_proof.diagnosis.patch import write_settings
from experimento.journal.workers import Configuration
from tests.support import accounted

PREFIX = '{"global_keyprefix": "shop:"}'
DJANGO = 'queue.config_from_object("django.conf:settings", namespace="CELERY")'
DJANGO_PLAIN = 'queue.config_from_object("django.conf:settings")'
MODULE = 'queue.config_from_object("shop_settings")'
CHANGES = [
    ("", Change(Scope.SETTING, "task_acks_late", value=True)),
    ("", Change(Scope.OPTION, "visibility_timeout", 900)),
]


def evaluate(folder, expression):
    environment = accounted.environment(folder, DJANGO_SETTINGS_MODULE="shop_settings")
    code = "import sys\nsys.dont_write_bytecode = True\nfrom celery_accounting.configuration import *\n"
    return accounted.produce(f"{code}from shop import queue\nqueue.finalize()\n{expression}", environment, folder)


def describe(folder, code, settings):
    (folder / "shop.py").write_text(f"from celery import Celery\nqueue = Celery()\n{code}\n")
    (folder / "shop_settings.py").write_text(f"{settings}\n")
    return Configuration(**evaluate(folder, "describe_configuration(queue)"))


@pytest.mark.parametrize(
    ("code", "settings", "first_line"),
    [
        (DJANGO, f"CELERY_BROKER_TRANSPORT_OPTIONS = {PREFIX}", "CELERY_TASK_ACKS_LATE"),
        (DJANGO_PLAIN, f"BROKER_TRANSPORT_OPTIONS = {PREFIX}", "CELERY_ACKS_LATE"),
        (MODULE, f"broker_transport_options = {PREFIX}\ntask_acks_late = False", "task_acks_late"),
        (MODULE, f"BROKER_TRANSPORT_OPTIONS = {PREFIX}", "CELERY_ACKS_LATE"),
        (f"queue.conf.update(broker_transport_options={PREFIX})", "", "queue.conf.task_acks_late"),
        (f"queue.conf.update(BROKER_TRANSPORT_OPTIONS={PREFIX})", "", "queue.conf.CELERY_ACKS_LATE"),
        (f"class C: broker_transport_options = {PREFIX}\nqueue.config_from_object(C)", "", "queue.conf.task_acks_late"),
        # The code overrides the module, so a line in the module would have no effect.
        (f"{DJANGO}\nqueue.conf.broker_transport_options = {PREFIX}", "", "queue.conf.CELERY_TASK_ACKS_LATE"),
        (f"{DJANGO_PLAIN}\nqueue.conf.broker_transport_options = {PREFIX}", "", "queue.conf.task_acks_late"),
    ],
)
def test_the_pasted_text_takes_effect_and_keeps_the_other_options(tmp_path, code, settings, first_line):
    configuration = describe(tmp_path, code, settings)
    (snippet,) = write_settings(configuration, CHANGES)
    with (tmp_path / f"{snippet.place.values['module']}.py").open("a") as module:
        module.write(os.linesep.join(snippet.lines))
    effective = evaluate(tmp_path, "[queue.tasks['celery.chord'].acks_late, queue.conf.broker_transport_options]")
    assert effective == [True, {"global_keyprefix": "shop:", "visibility_timeout": 900}]
    assert (snippet.lines[0], configuration.ignored) == (f"{first_line} = True", {})


@pytest.mark.parametrize(
    ("code", "settings", "ignored"),
    [
        (DJANGO, "task_acks_late = True", {"task_acks_late": "task_acks_late"}),
        (DJANGO, "CELERY_VISIBILITY_TIMEOUT = 7200", {"CELERY_VISIBILITY_TIMEOUT": "visibility_timeout"}),
        (DJANGO, "CELERY_TIME_LIMIT = 30\nTIME_LIMIT = 5\nINCLUDE = 1", {"CELERY_TIME_LIMIT": "task_time_limit"}),
        (DJANGO_PLAIN, "CELERY_TASK_ACKS_LATE = True", {"CELERY_TASK_ACKS_LATE": "task_acks_late"}),
        (
            DJANGO_PLAIN,
            f"BROKER_URL = 'memory://'\nCELERY_BROKER_TRANSPORT_OPTIONS = {PREFIX}",
            {"CELERY_BROKER_TRANSPORT_OPTIONS": "broker_transport_options"},
        ),
        ("queue.conf.update(acks_late=True)", "", {"acks_late": "task_acks_late"}),
        (MODULE, "visibility_timeout = 9\nbroker_transport_options = {'visibility_timeout': 9}", {}),
        (f"{MODULE}\nqueue.conf.task_acks_late = False", "task_acks_late = True", {}),  # overridden, not misspelt
    ],
)
def test_a_name_that_celery_ignores_is_recorded(tmp_path, code, settings, ignored):
    assert describe(tmp_path, code, settings).ignored == ignored
