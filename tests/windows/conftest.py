"""These tests run only in the namespaces that wine.py prepares."""

import os
import shutil
from contextlib import suppress

import psutil
import pytest
import redis

from tests.support.waiting import wait_until
from tests.windows.wine import CHECKOUT, TIMEOUT, is_listening, list_pythons, start_in_system

collect_ignore_glob = [] if "INSIDE_WINE_NAMESPACES" in os.environ else ["test_*.py"]


@pytest.fixture
def redis_server():
    """A Linux Redis at the default address, which is this run's own."""
    options = ("--bind", "127.0.0.1", "--save", "", "--dir", "/tmp", "--appendonly", "yes", "--appendfsync", "no")  # noqa: S108
    with start_in_system("redis-server", *options) as server, redis.Redis("127.0.0.1") as client:
        try:
            wait_until(lambda: is_listening(6379), TIMEOUT)
            wait_until(lambda: not client.info("persistence")["loading"], TIMEOUT)
            client.flushall()
            yield client
        finally:
            server.kill()


@pytest.fixture(autouse=True)
def clean_checkout():
    """End what a failed test has left running, and remove what it wrote."""
    before = set(CHECKOUT.iterdir())
    yield
    for log in CHECKOUT.glob("var/logs/*.log"):  # pytest shows this only after a failure
        print(log.name, *log.read_text(encoding="utf-8").splitlines()[-25:], sep="\n  ")  # noqa: T201
    for process in list_pythons():
        with suppress(psutil.NoSuchProcess):  # a child ends with the parent that was just killed
            process.kill()
    for path in set(CHECKOUT.iterdir()) - before:
        (shutil.rmtree if path.is_dir() else os.remove)(path)
