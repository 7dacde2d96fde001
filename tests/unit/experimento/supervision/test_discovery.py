import os
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from comun.config.settings import Settings
from experimento.supervision.running import Running, publish, read_supervised, take_lock, take_supervisor_lock

EMBEDDED, RABBIT, OTHER = "unix://:secret@/var/broker.sock", "amqp://rabbit.invalid", "redis://other.invalid/0"
DEFAULT = Settings().broker_url


@pytest.fixture
def supervise(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[..., list[int]]]:
    """Return a function that writes and locks a supervisor's files, and returns the locks."""
    monkeypatch.setenv("VAR_DIR", str(tmp_path))
    for name in ("BROKER_URL", "STORE_URL"):
        monkeypatch.delenv(name, raising=False)
    locks: list[int] = []

    def start(broker_url: str = EMBEDDED, store_url: str = EMBEDDED, **receptor: str) -> list[int]:
        publish(
            tmp_path,
            Running("http://127.0.0.1:1", broker_url, tmp_path, os.getpid(), store_url=store_url, receptor=receptor),
        )
        locks.extend((take_lock(tmp_path), take_supervisor_lock(tmp_path)))
        return locks

    yield start
    for lock in locks:
        os.close(lock)


def addresses() -> tuple[str, str]:
    settings = Settings.load_or_exit()
    return settings.broker_url, settings.store_url


@pytest.mark.parametrize(
    ("running", "variables", "expected"),
    [
        (EMBEDDED, {}, (EMBEDDED, "")),
        (EMBEDDED, {"BROKER_URL": OTHER}, (OTHER, "")),
        (EMBEDDED, {"BROKER_URL": DEFAULT}, (DEFAULT, "")),  # the default, but chosen
        (EMBEDDED, {"STORE_URL": OTHER}, (EMBEDDED, OTHER)),
        (RABBIT, {}, (RABBIT, EMBEDDED)),
        (RABBIT, {"BROKER_URL": RABBIT}, (RABBIT, EMBEDDED)),  # only `up` knows the store that it started
    ],
)
def test_the_running_suite_supplies_the_addresses_that_are_not_set(
    supervise, monkeypatch: pytest.MonkeyPatch, running: str, variables: dict[str, str], expected: tuple[str, str]
) -> None:
    supervise(running)
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    assert addresses() == expected


@pytest.mark.parametrize(
    ("variables", "model", "concurrency"),
    [
        ({}, "bernoulli?p=0.5", 4),
        ({"RECEPTOR_CONCURRENCY": "64"}, "bernoulli?p=0.5", 64),
        ({"RECEPTOR_AVAILABILITY": "1"}, "", 4),  # the suite's model would override it
        ({"BROKER_URL": OTHER}, "", 16),
    ],
)
def test_the_receptor_settings_that_are_not_set_are_the_running_suites(
    supervise, monkeypatch: pytest.MonkeyPatch, variables: dict[str, str], model: str, concurrency: int
) -> None:
    supervise(RECEPTOR_MODEL="bernoulli?p=0.5", RECEPTOR_CONCURRENCY="4")
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    settings = Settings.load_or_exit()
    assert (settings.receptor_model, settings.receptor_concurrency) == (model, concurrency)


def test_the_store_of_another_rabbitmq_is_not_borrowed(supervise, monkeypatch: pytest.MonkeyPatch) -> None:
    supervise(RABBIT)
    monkeypatch.setenv("BROKER_URL", "amqp://another.invalid")
    with pytest.raises(SystemExit, match="STORE_URL"):
        addresses()


def test_a_killed_supervisor_is_no_suite_even_with_a_reused_pid_and_orphans(supervise, tmp_path: Path) -> None:
    os.close(supervise().pop())  # the recorded PID is alive, and the directory's lock is still held
    assert addresses() == (DEFAULT, "")
    assert read_supervised(tmp_path) is None


@pytest.mark.parametrize("text", ["", "[]", "{}", '{"broker_url": 1, "store_url": ""}', '{"broker_url": "http://x"}'])
def test_a_damaged_state_file_is_no_suite(supervise, tmp_path: Path, text: str) -> None:
    supervise()
    (tmp_path / "up.json").write_text(text)
    assert addresses() == (DEFAULT, "")


def test_a_directory_that_others_can_write_to_is_not_trusted(supervise, tmp_path: Path) -> None:
    supervise()
    tmp_path.chmod(0o777)
    assert addresses() == (DEFAULT, "")


def test_discovery_creates_no_files(supervise, tmp_path: Path) -> None:
    assert addresses() == (DEFAULT, "")
    assert list(tmp_path.iterdir()) == []
