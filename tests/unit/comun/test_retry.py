"""Background threads of other tests may be retrying too, so these tests count only their own errors and pauses."""

import logging
import time
from threading import Thread, get_ident

import pytest
from celery.exceptions import WorkerShutdown
from celery.worker import state

from comun.errors import MalformedMessage, StoreUnavailable
from comun.store.retry import retries, retry_with_backoff


class OwnError(StoreUnavailable):
    pass


def test_each_distinct_error_is_logged_once_and_so_is_the_recovery(caplog: pytest.LogCaptureFixture) -> None:
    reasons = iter(["no responde", "tarda", "no responde", "tarda"])

    def action() -> int:
        for reason in reasons:
            raise OwnError(reason)
        return 7

    before = retries["OwnError"]
    with caplog.at_level(logging.WARNING):
        assert retry_with_backoff(action, longest=0.001) == 7
    assert [record.getMessage() for record in caplog.records] == [
        "Se reintenta hasta que se pueda: no responde",
        "Se reintenta hasta que se pueda: tarda",
        "Se pudo, tras insistir: no responde; tarda",
    ]
    assert retries["OwnError"] == before + 4


def test_a_permanent_error_is_raised_at_once_and_a_transient_one_at_the_deadline() -> None:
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
    own_thread, sleep = get_ident(), time.sleep
    monkeypatch.setattr(
        time, "sleep", lambda pause: pauses.append(pause) if get_ident() == own_thread else sleep(pause)
    )

    def action() -> None:
        if len(pauses) < 5:
            raise StoreUnavailable("no responde")

    retry_with_backoff(action, longest=0.3)
    assert pauses == [0.05, 0.1, 0.2, 0.3, 0.3]


def test_only_threads_that_run_tasks_stop_retrying_when_the_worker_shuts_down(monkeypatch: pytest.MonkeyPatch) -> None:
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
