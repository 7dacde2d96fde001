"""To which request a message belongs, what the environment may say, and that no receiver harms who sends a signal."""

from pathlib import Path
from typing import Any

import pytest
from celery import Celery, chain, chord, group, signals
from celery.app.task import Context
from kombu import Exchange, Queue

from celery_accounting import request, request_id, settings
from celery_accounting.event import parse
from celery_accounting.identity import HEADER, belongs_to
from celery_accounting.journal import Journal
from celery_accounting.receivers import Receivers

ALONE: Any = ((), {}, {"chord": None})
IN_CHORD: Any = ((), {}, {"chord": {"task": "pack", "options": {"task_id": "end"}}})


@pytest.mark.parametrize(
    ("headers", "body", "belongs"),
    [
        ({"id": "1"}, ALONE, "1"),
        ({"id": "1", "group": "g"}, ALONE, "1"),  # each task of a mere group is a request of its own
        ({"id": "1", "group": "g"}, IN_CHORD, "end"),
        ({"id": "1", "parent_id": "0"}, ALONE, ""),  # whose parent does not run here
        ({"id": "1", "parent_id": "0", HEADER: "r"}, ALONE, "r"),  # a retry
        ({}, {"id": "1"}, "1"),  # protocol 1
    ],
)
def test_a_message_belongs_to(headers: dict[str, Any], body: Any, belongs: str) -> None:
    assert belongs_to(headers, body) == belongs


def test_what_the_producer_says_holds_inside_and_no_longer() -> None:
    with request("outer"):
        with request("inner"):
            assert belongs_to({"id": "1"}, ALONE) == request_id() == "inner"
        assert request_id() == "outer"
    assert request_id() is None


def test_a_variable_that_makes_no_sense_stops_nobody_and_writes_no_secret(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setenv("CELERY_ACCOUNTING_SEGMENTS", "many")
    monkeypatch.setenv("CELERY_ACCOUNTING_EXCEPTIONS", "typ")
    found = settings.load(None, None, None, None)
    assert found == settings.Settings(Path.cwd() / "celery-accounting", 8, 32 * 1024 * 1024, exception_texts=False)
    assert "CELERY_ACCOUNTING_SEGMENTS" in caplog.text


@pytest.fixture
def journal(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Where the signals of this process are told, by nobody else and for this test only."""
    for name in signals.__all__:
        monkeypatch.setattr(getattr(signals, name), "receivers", [])
    Receivers().listen(Journal(tmp_path), exception_texts=True)
    return tmp_path


def test_a_request_has_the_id_that_its_publisher_gets(journal: Path) -> None:
    """Of a chain it is that of the last task, and all parts of a chord have it in common."""
    with Celery(broker="memory://", backend="cache+memory://", set_as_current=False) as app:
        one = app.signature("pack", immutable=True)
        ids = [
            canvas.delay().id
            for canvas in (
                one,
                chain(one, one),
                chain(one, group(one, one), group(one, one), one),
                chord([chain(one, one, one), chain(one, one)], one),
                chord([chord([one, one], chain(one, one)), one], one),
                chord([chain(one, group(one, one)), chain(one, chord([one, one], one))], one),
            )
        ]
    requests = [parse(line).request for line in next(journal.iterdir()).read_text().splitlines()]
    assert list(dict.fromkeys(requests)) == ids


@pytest.mark.parametrize(
    ("options", "queue"),
    [
        ({}, "orders"),
        ({"routing_key": "order.new"}, "orders"),
        ({"queue": "parcels", "routing_key": "parcel.new"}, "parcels"),
        ({"exchange": "elsewhere", "routing_key": "letter"}, "letter"),  # nobody here knows who takes it there
    ],
)
def test_the_queue_of_a_message_is_known_whatever_its_routing_key(
    options: dict[str, str], queue: str, journal: Path
) -> None:
    shop = Exchange("shop", "topic")
    with Celery(broker="memory://", set_as_current=False) as app:
        app.conf.task_queues = (Queue("orders", shop, "order.#"), Queue("parcels", shop, "parcel.#"))
        app.conf.task_default_queue = "orders"
        app.send_task("pack", **options)
    (line,) = next(journal.iterdir()).read_text().splitlines()
    assert parse(line).detail == queue


@pytest.mark.parametrize(("acks_late", "detail"), [(True, "requeue"), (False, "cancelled")])
def test_a_run_that_its_worker_cancels_comes_back_if_it_was_not_acknowledged(
    acks_late: bool, detail: str, journal: Path
) -> None:
    """Celery sends this signal without a reason when it has lost the broker, or is told to end at once."""
    task = type("Task", (), {"name": "pack", "acks_late": acks_late})
    signals.task_retry.send(sender=task, request=Context({"id": "1", HEADER: "r"}), einfo=None)
    (line,) = next(journal.iterdir()).read_text().splitlines()
    assert parse(line)[4:] == ("rejected", "1", "r", "", "", "pack", detail)


def test_what_a_receiver_stumbles_over_is_a_gap_and_no_exception(
    journal: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """Celery logs what a receiver raises, each time."""
    for _ in range(3):
        signals.task_received.send(sender=None, request=None)
        signals.task_unknown.send(sender=None, message=None, name="pack", id="1", exc=None)
    assert [record.name for record in caplog.records] == ["celery_accounting.journal"]
    assert [path.suffix for path in journal.iterdir()] == [".incomplete"]
