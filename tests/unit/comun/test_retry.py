import logging
import time
from threading import Thread

import pytest
from celery.exceptions import WorkerShutdown
from celery.worker import state

from comun.errors import MalformedMessage, StoreUnavailable
from comun.store.retry import retries, retry_with_backoff


def test_each_reason_is_said_once_and_that_it_is_over(caplog: pytest.LogCaptureFixture) -> None:
    reasons = iter(["no responde", "tarda", "no responde", "tarda"])

    def action() -> int:
        for reason in reasons:
            raise StoreUnavailable(reason)
        return 7

    before = retries.total()
    with caplog.at_level(logging.WARNING):
        assert retry_with_backoff(action, longest=0.001) == 7
    assert [record.getMessage() for record in caplog.records] == [
        "Se reintenta hasta que se pueda: no responde",
        "Se reintenta hasta que se pueda: tarda",
        "Se pudo, tras insistir: no responde; tarda",
    ]
    assert retries.total() == before + 4


def test_what_time_cannot_mend_passes_at_once_and_what_it_can_when_the_time_is_over() -> None:
    def malformed() -> None:
        raise MalformedMessage("no es nada")

    def away() -> None:
        raise StoreUnavailable("no responde")

    with pytest.raises(MalformedMessage):
        retry_with_backoff(malformed)
    with pytest.raises(StoreUnavailable):
        retry_with_backoff(away, until=time.monotonic())


def test_the_pauses_double_up_to_the_longest(monkeypatch: pytest.MonkeyPatch) -> None:
    pauses: list[float] = []
    monkeypatch.setattr(time, "sleep", pauses.append)

    def action() -> None:
        if len(pauses) < 5:
            raise StoreUnavailable("no responde")

    retry_with_backoff(action, longest=0.3)
    assert pauses == [0.05, 0.1, 0.2, 0.3, 0.3]


def test_where_tasks_run_nobody_insists_once_the_worker_is_told_to_end(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(state, "should_stop", 0)
    tries: list[int] = []

    def action() -> None:
        tries.append(1)
        if len(tries) % 2:
            raise StoreUnavailable("no responde")

    with pytest.raises(WorkerShutdown):
        retry_with_backoff(action, longest=0.001)
    tries.clear()
    beside = Thread(target=retry_with_backoff, args=[action])
    beside.start()
    beside.join()
    assert len(tries) == 2
