"""The record of a worker's settings: no secret gets in, and it outlives rotation and damage."""

import json
import os
import socket
from types import SimpleNamespace

import pytest
from celery import Celery
from kombu import Queue

from celery_accounting import worker_record
from celery_accounting.delivery import consumed, describe, without_secrets
from celery_accounting.event import Kind
from celery_accounting.journal import Journal
from celery_accounting.worker_record import WorkerRecord
from comun.formats import NewerFormat
from experimento.journal.worker_records import read_workers
from experimento.journal.workers import select_current_workers

EMPTY = {"node": "w@test", "defaults": {}, "tasks": {}}


def idle():
    pass


def recorded(folder, process="1.1-1-a", **settings):
    record = WorkerRecord(folder, process, EMPTY | settings)
    record.update({}, 0)
    return record


@pytest.mark.parametrize(
    ("url", "masked"),
    [
        ("redis://localhost:6379/0", "redis://localhost:6379/0"),
        ("amqp://ana:se/cr@et@mq:5672/shop", "amqp://***@mq:5672/shop"),
        ("rediss://h/0?password=secret", "rediss://h/0"),
        ("redis://h/0?password=se@cret", "redis://"),
        ("redis://:se?cret@h/0", "redis://"),
        ("sentinel://:secret@a:1;sentinel://:secret@b:2", "sentinel://***@a:1;sentinel://***@b:2"),
        (["amqp://u:secret@a", "amqp://u:secret@b"], "amqp://***@a;amqp://***@b"),
        ("azureblockblob://AccountName=a;AccountKey=secret", "azureblockblob://"),
        ("django-db", "django-db"),
        (None, ""),
    ],
)
def test_addresses_lose_their_credentials(url, masked):
    assert without_secrets(url) == masked


def test_the_settings_are_those_in_effect_for_each_task(tmp_path, monkeypatch):
    monkeypatch.delenv("CELERY_BROKER_URL", raising=False)
    app = Celery(broker="redis://ana:secret@127.0.0.1:1/3", set_as_current=False)
    options = {"visibility_timeout": 90, "global_keyprefix": "shop:", "sentinel_kwargs": {"password": "secret"}}
    app.conf.update(task_acks_late=True, broker_transport_options=options, result_expires=None)
    app.task(name="plain", shared=False)(idle)
    app.task(name="own", shared=False, acks_late=False, time_limit=5)(idle)
    consumer = SimpleNamespace(
        app=app,
        hostname="w@test",
        connection=app.connection_for_read(),
        controller=SimpleNamespace(concurrency=3, time_limit=30, soft_time_limit=None),
        pool=None,
        prefetch_multiplier=1,
        task_consumer=SimpleNamespace(queues=[Queue("a"), Queue("b", durable=False)]),
    )
    WorkerRecord(tmp_path, "1.1-1-a", describe(consumer)).update(consumed(consumer), 0)

    (worker,) = read_workers([tmp_path])
    assert (worker.transport, worker.visibility_timeout, worker.result_expires) == ("redis", 90, None)
    assert (worker.queues, worker.transient_queues, worker.concurrency) == (("a", "b"), ("b",), 3)
    assert worker.defaults.acks_late
    assert (worker.task("plain").acks_late, worker.task("plain").time_limit) == (True, 30)
    assert (worker.task("own").acks_late, worker.task("own").time_limit) == (False, 5)
    assert "secret" not in next(tmp_path.iterdir()).read_text()


def test_it_outlives_rotation_and_deletion(tmp_path):
    journal = Journal(tmp_path, segments=2, segment_size=100)
    record = recorded(tmp_path, journal.process)
    for _ in range(1_000):
        journal.write(Kind.PUBLISHED, "id", "id", "", "id", "work", "celery")
    assert not list(tmp_path.glob("*.1.tsv"))
    assert [(worker.pid, worker.is_alive) for worker in read_workers([tmp_path, tmp_path])] == [(os.getpid(), True)]

    next(tmp_path.glob("*.json")).unlink()
    record.update({}, 1)
    record.close()
    (worker,) = read_workers([tmp_path])
    assert (len(worker.reconnected), worker.is_alive, worker.was_killed) == (1, False, False)


def test_a_worker_that_cannot_be_checked_has_ended_once_its_container_restarts(tmp_path, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(socket, "gethostname", lambda: "elsewhere")
        recorded(tmp_path, "1.1-1-a", started=1)
        recorded(tmp_path, "1.2-1-b", started=2)
        recorded(tmp_path, "7.2-1-c", started=3)  # a second worker with the default node name
    first, *others = read_workers([tmp_path])
    assert (first.was_killed, select_current_workers([first, *others])) == (True, others)


def test_only_the_newest_records_are_kept(tmp_path, monkeypatch):
    monkeypatch.setattr(worker_record, "KEPT", 2)
    for pid in range(1, 5):
        recorded(tmp_path, f"{pid}.1-1-a")
        os.utime(next(tmp_path.glob(f"*.{pid}.1-1-a.*")), (pid, pid))
    assert sorted(worker.pid for worker in read_workers([tmp_path])) == [3, 4]


def test_an_unwritable_folder_only_logs_a_warning(tmp_path, caplog):
    (tmp_path / "file").touch()
    recorded(tmp_path / "file" / "journal").close()
    assert len(caplog.records) == 1


@pytest.mark.parametrize("change", [{"tasks": []}, {"process": "x"}, {"queues": 3}, {"started": float("nan")}])
def test_a_damaged_record_counts_as_missing(tmp_path, change):
    recorded(tmp_path, **change)
    (tmp_path / "cut.worker.json").write_text('{"version": 1, "ho')
    (tmp_path / "list.worker.json").write_text("[]")
    os.mkfifo(tmp_path / "pipe.worker.json")
    assert read_workers([tmp_path]) == []


def test_a_newer_format_is_refused(tmp_path):
    (tmp_path / "vm.1.worker.json").write_text(json.dumps({"version": 2}))
    with pytest.raises(NewerFormat):
        read_workers([tmp_path])
