"""One ledger for each store, and no wait for a log manager that has only been restarted or moved."""

import json
import shutil
import subprocess
import sys
import time

import pytest

from comun import logs_claim, store
from comun.errors import ConfigurationError
from comun.store import ledger_lease
from comun.store.ledger_lease import LedgerLease
from comun.store.retry import start_periodic

DAY = 86_400_000  # milliseconds


def identify(directory):
    claim = logs_claim.claim_directory(directory, ["redis://broker"])
    try:
        return logs_claim.identify_directory(directory, claim)
    finally:
        claim.close()


def hold(client, *, age=0, **fields):
    holder = {"ledger": "other", "directory": "/logs", "host": "pod-1", "pid": 1, "renewed_at": time.time()}
    client.set(store.LEDGER_LEASE, json.dumps(holder | fields), px=DAY - age)


def read_ledger(client):
    return json.loads(client.get(store.LEDGER_LEASE))["ledger"]


@pytest.fixture
def client(broker_url):
    return store.connect(broker_url)


@pytest.fixture
def without_waiting(monkeypatch):
    monkeypatch.setattr(ledger_lease, "_POLL_PAUSE", None)  # `time.sleep` refuses it


def test_a_folder_keeps_its_name_when_it_moves_and_a_copy_has_another(tmp_path):
    (tmp_path / "first").mkdir()
    name = identify(tmp_path / "first")
    assert identify((tmp_path / "first").rename(tmp_path / "moved")) == name
    assert identify(shutil.copytree(tmp_path / "moved", tmp_path / "copy")) != name


@pytest.mark.usefixtures("without_waiting")
@pytest.mark.parametrize("holder", [{"ledger": "mine"}, {"age": 60_000}, {"age": 60_000, "pid": "garbage"}])
def test_a_replaced_pod_and_a_silent_holder_are_not_waited_for(client, tmp_path, holder):
    hold(client, **holder)
    LedgerLease(client, "mine", tmp_path).take()
    assert json.loads(client.get(store.LEDGER_LEASE))["directory"] == str(tmp_path)


def test_a_holder_that_has_just_died_is_replaced(client, tmp_path):
    hold(client, age=2_800)
    LedgerLease(client, "mine", tmp_path).take()
    assert read_ledger(client) == "mine"


def test_a_holder_on_another_machine_lives_while_it_renews(client, tmp_path):
    hold(client)
    start_periodic(0.05, lambda: hold(client), name="rival")
    with pytest.raises(ConfigurationError, match=r"escribe en /logs \(PID 1, en pod-1\)"):
        LedgerLease(client, "mine", tmp_path).take()


@pytest.mark.usefixtures("without_waiting")
def test_a_suspended_holder_of_this_machine_lives_unless_its_pid_was_reused(client, tmp_path):
    lease = LedgerLease(client, "mine", tmp_path)
    host = ledger_lease.socket.gethostname()
    with subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE) as process:
        hold(client, age=60_000, host=host, pid=process.pid, renewed_at=time.time() + 5)
        with pytest.raises(ConfigurationError):
            lease.take()
        hold(client, age=60_000, host=host, pid=process.pid, renewed_at=time.time() - 60)
        lease.take()
        process.kill()
    assert read_ledger(client) == "mine"


def test_only_the_holder_releases_the_lease(client, tmp_path):
    lease = LedgerLease(client, "mine", tmp_path)
    lease.take()
    lease.release()
    assert not client.exists(store.LEDGER_LEASE)
    hold(client)
    lease.release()
    assert read_ledger(client) == "other"
