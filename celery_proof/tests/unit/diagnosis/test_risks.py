"""Risks derived from recorded settings."""

from dataclasses import replace

import pytest

from celery_proof.diagnosis.deployment import Deployment, Expected
from celery_proof.diagnosis.risks import collect_settings, list_risks
from experimento.causes.catalogue import Diagnosis, Remedy
from experimento.journal.workers import TaskSettings, Worker

LATE = TaskSettings(acks_late=True, reject_on_worker_lost=True)
EXPECTED = Expected(deadline=30, tasks=["work"], queues=["celery"])


def worker(task=LATE, **settings):
    sound = {
        "transport": "redis",
        "visibility_timeout": 60.0,
        "pool": "prefork",
        "accept_content": ("json",),
        "queues": ("celery",),
        "result_backend": "redis",
        "chord_expires": 86_400.0,
        "defaults": task,
        "tasks": {"work": task, "celery.chord_unlock": TaskSettings()},
    }
    return Worker("host", "1.1", **sound | settings)


def causes(*workers, expected=EXPECTED, append_only=True):
    return [risk.diagnosis for risk in list_risks(Deployment(workers, expected, append_only)) if not risk.is_tradeoff]


@pytest.mark.parametrize(
    ("recorded", "wanted"),
    [
        (worker(), []),
        (worker(transport="amqp", visibility_timeout=None), []),
        # Celery's defaults
        (
            worker(TaskSettings(), visibility_timeout=3600.0),
            [Diagnosis.EARLY_ACK, Diagnosis.KILLED_CHILD, Diagnosis.HELD],
        ),
        # Only the prefork pool has child processes.
        (worker(TaskSettings(), pool="solo"), [Diagnosis.EARLY_ACK]),
        (worker(TaskSettings(acks_late=True)), [Diagnosis.KILLED_CHILD]),
        (worker(TaskSettings(acks_late=True, retry_on_worker_lost=True)), []),
        (worker(replace(LATE, time_limit=61.0)), [Diagnosis.RUN_BEYOND_TIMEOUT]),
        (worker(replace(LATE, time_limit=50.0)), []),
        (worker(replace(LATE, serializer="pickle")), [Diagnosis.REFUSED_SERIALIZER]),
        (worker(replace(LATE, serializer="yaml"), accept_content=("application/x-yaml",)), []),
        # The content type of a custom serializer is not recorded.
        (worker(replace(LATE, serializer="own"), accept_content=("application/x-own",)), []),
        (worker(replace(LATE, expires=5.0)), [Diagnosis.EXPIRED]),
        (worker(chord_expires=2.0), [Diagnosis.CHORD_BODY_UNSENT]),
        (worker(queues=("other",)), [Diagnosis.NO_CONSUMER]),
        (worker(tasks={"other": LATE}), [Diagnosis.UNREGISTERED]),
        (worker(transport="amqp", visibility_timeout=None, persistent_messages=False), [Diagnosis.BROKER_RESTART]),
    ],
)
def test_settings_imply_their_risks_and_no_others(recorded, wanted):
    assert causes(recorded) == wanted


@pytest.mark.parametrize(("append_only", "wanted"), [(False, [Diagnosis.BROKER_RESTART]), (None, [])])
def test_persistence_is_a_risk_only_if_redis_says_that_it_is_off(append_only, wanted):
    assert causes(worker(), append_only=append_only) == wanted


def test_the_declared_run_time_is_compared_with_the_timeout_and_the_time_limit():
    expected = replace(EXPECTED, longest=90)
    assert causes(worker(), expected=expected) == [Diagnosis.RUN_BEYOND_TIMEOUT]
    assert causes(worker(replace(LATE, soft_time_limit=10.0)), expected=expected) == [Diagnosis.TIME_LIMIT]


def test_one_worker_may_serve_what_another_lacks():
    assert causes(worker(), worker(queues=("other",), tasks={"other": LATE})) == []


def test_a_task_that_overrides_the_application_is_named_alone():
    mixed = worker(tasks={"work": LATE, "mail": replace(LATE, acks_late=False)})
    risk = list_risks(Deployment([mixed, mixed], EXPECTED, True))[0]
    assert (risk.diagnosis, risk.tasks, risk.remedy) == (Diagnosis.EARLY_ACK, ("mail",), Remedy.TASK_LATE_ACK)
    assert collect_settings([mixed], append_only=None)["mail: acks_late"] == "False"


def test_settings_that_differ_between_workers_are_all_shown():
    settings = collect_settings([worker(), worker(visibility_timeout=3600.0)], append_only=False)
    assert (settings["visibility_timeout"], settings["appendonly"]) == ("3600 / 60", "no")


def test_the_serializer_of_an_ignored_task_is_only_a_limit():
    assert causes(worker(replace(LATE, serializer="pickle")), expected=replace(EXPECTED, ignored=["work"])) == []
