import subprocess
import threading
from collections.abc import Iterator
from copy import deepcopy
from functools import cache
from pathlib import Path

import pytest
from flask.testing import FlaskClient

from comun.config.settings import Settings
from comun.errors import SuiteError
from comun.store import retry
from comun.store.retry import Loop
from experimento.supervision import broker as embedded
from experimento.supervision import provenance
from experimento.supervision.probes import Probes
from log_manager.ledger import Ledger
from tests.support.broker_process import BrokerProcess
from tests.support.monitor import Monitor
from tests.support.rabbitmq import virtual_host
from tests.support.waiting import free_port, missing, wait_until
from tests.support.workers import APPS, workers

SERVER_FIXTURES = {"broker", "four_workers", "redis_url", "tcp_url", "url"}
SERVER_HELPERS = {"embedded", "find_binary", "flawed", "open_bench", "redis_server", "watched"}

_started: list[Loop] = []
_find_binary_once = cache(embedded.find_binary)  # each search runs the server to read its version
_describe_generator_once = cache(provenance.describe_load_generator)
_stopped_threads: set[threading.Thread | None] = set()


def pytest_itemcollected(item: pytest.Function) -> None:
    """Mark the tests that may start Redis or Valkey, through a fixture or a helper that their file imports."""
    if SERVER_FIXTURES.intersection(item.fixturenames) or SERVER_HELPERS.intersection(vars(item.module)):
        item.add_marker(pytest.mark.broker)


@pytest.fixture(scope="session", autouse=True)
def _end_retries() -> Iterator[None]:
    """Block a stopped loop that is still retrying. Its broker is gone, so it would reconnect until the session ends."""
    before_next_attempt = retry._exit_on_shutdown

    def block_if_stopped() -> None:
        if threading.current_thread() in _stopped_threads:
            threading.Event().wait()
        before_next_attempt()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(retry, "_exit_on_shutdown", block_if_stopped)
        yield


@pytest.fixture(autouse=True)
def _loops(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Stop the loops that a test starts; otherwise they would run and log errors until the session ends."""
    start = Loop.start

    def start_and_note(loop: Loop) -> Loop:
        _started.append(loop)
        return start(loop)

    monkeypatch.setattr(Loop, "start", start_and_note)
    yield
    stop_loops()


def stop_loops() -> None:
    while _started:
        loop = _started.pop()
        loop.stop()
        _stopped_threads.add(loop._thread)


@pytest.fixture(autouse=True)
def _reuse_provenance(monkeypatch: pytest.MonkeyPatch) -> None:
    """Run `git diff` once, and not for each of the hundreds of runs that the tests judge in this process."""
    monkeypatch.setattr(provenance, "describe_load_generator", lambda: deepcopy(_describe_generator_once()))


@pytest.fixture
def broker(tmp_path: Path) -> embedded.Broker:
    """A broker of the test's own, configured but not started."""
    var_dir = tmp_path / "broker-var"
    var_dir.mkdir()
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(embedded, "find_binary", _find_binary_once)
            return embedded.prepare(var_dir)
    except SuiteError as exc:
        missing(str(exc))
        raise


@pytest.fixture
def broker_url(broker: embedded.Broker) -> Iterator[str]:
    """The address of a real broker on a free port that lives as long as the test."""
    process = subprocess.Popen(broker.argv, stdout=subprocess.DEVNULL)
    try:
        wait_until(Probes(broker.url, "").broker_answers, timeout=10)
        yield broker.url
    finally:
        stop_loops()
        process.kill()
        process.wait()


@pytest.fixture
def tcp_url(tmp_path: Path) -> Iterator[str]:
    """The TCP address of a real broker, for an application that connects with stock Celery."""
    process = BrokerProcess(embedded.prepare(tmp_path, free_port()))
    process.start()
    yield process.broker.tcp_url
    process.kill()


@pytest.fixture
def broker_process(broker: embedded.Broker) -> Iterator[BrokerProcess]:
    """A real broker that runs and that the test may kill, start again and freeze."""
    process = BrokerProcess(broker)
    try:
        process.start()
        yield process
    finally:
        stop_loops()
        process.kill()


@pytest.fixture
def rabbitmq_url() -> Iterator[str]:
    """The address of the test's own virtual host."""
    with virtual_host() as url:
        yield url


@pytest.fixture(scope="module", params=["quiet", "in terminals"])
def four_workers(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[tuple[Settings, BrokerProcess]]:
    """The four real workers and their broker, for all tests of a module; their files are in the logs' directory."""
    directory = tmp_path_factory.mktemp("suite")
    try:
        process = BrokerProcess(embedded.prepare(directory))
    except SuiteError as exc:
        missing(str(exc))
        raise
    settings = Settings(broker_url=process.url, logs_dir=directory)
    try:
        process.start()
        with workers(settings, *APPS, output=directory, quiet=request.param == "quiet"):
            yield settings, process
    finally:
        process.kill()


@pytest.fixture
def monitor(broker_url: str) -> Monitor:
    """The API and its collaborators."""
    return Monitor(broker_url)


@pytest.fixture
def client(monitor: Monitor) -> FlaskClient:
    """A client of that API."""
    return monitor.app.test_client()


@pytest.fixture
def ledger(tmp_path: Path) -> Iterator[Ledger]:
    """The log manager's ledger and files in the test's own directory."""
    ledger = Ledger(tmp_path)
    yield ledger
    ledger.close()
