"""`account`, `check` and `diagnose` name why requests wait for a real worker, and since when."""

import json
import sys
import time

import pytest

from comun.brokers.address import BrokerAddress
from experimento.account.waiting import examine_queues
from experimento.causes.catalogue import Diagnosis, Remedy
from experimento.causes.findings import diagnose
from experimento.exits import Exit
from tests.support import forks
from tests.support.flawed import flawed
from tests.support.waiting import wait_until

pytestmark = pytest.mark.extended


@pytest.fixture
def app(tmp_path):
    with flawed(tmp_path, redis_options=("--appendonly", "yes"), forked=True) as deployment:
        yield deployment


def find_causes(app, longest):
    """Return the findings, once the requests have waited long enough to be examined."""

    def examine():
        account = examine_queues(app.account(), BrokerAddress(app.url), longest=longest)
        return any(wait.cause for wait in account.queues.values()) and account

    account = wait_until(examine, 30, step=1)
    return {(finding.diagnosis, finding.remedy) for finding in diagnose(account)}, account.queues["celery"]


def hang_pool(app):
    app.start_worker()
    app.publish("[work.delay(gate='closed') for _ in range(2)]")
    app.wait_for("started", 2)
    return app.publish("[work.delay() for _ in range(3)]")


def test_a_pool_whose_processes_all_hang(app):
    before = time.time()
    waiting = hang_pool(app)
    causes, wait = find_causes(app, longest=1)
    assert (causes, wait.requests) == ({(Diagnosis.POOL_STUCK, Remedy.FREE_POOL)}, set(waiting))
    assert 0 < wait.age < time.time() - before
    assert find_causes(app, longest=3_600)[0] == {(Diagnosis.BACKLOG, Remedy.ADD_CAPACITY)}


def test_a_hung_pool_on_rabbitmq(tmp_path, rabbitmq_url):
    with flawed(tmp_path, rabbitmq_url, forked=True) as app:
        hang_pool(app)
        assert find_causes(app, longest=1)[0] == {(Diagnosis.POOL_STUCK, Remedy.FREE_POOL)}


def test_parents_that_fill_the_pool_waiting_for_their_children(app):
    app.publish("[parent.delay() for _ in range(2)]")
    app.start_worker()
    app.wait_for("published", 4)
    assert find_causes(app, longest=1)[0] == {(Diagnosis.POOL_STUCK, Remedy.DO_NOT_WAIT)}


def test_the_three_commands_name_a_worker_that_stopped_polling(app):
    def run(*words):
        environment = app.environment(RUNS_DIR=str(app.folder / "runs"))
        return forks.run([sys.executable, "-m", "experimento", *words], env=environment, cwd=app.folder)

    app.start_worker()
    app.publish("app.control.broadcast('stop_polling', reply=True, limit=1, timeout=60) and []")
    wait_until(lambda: not app.client.info("clients")["blocked_clients"], 10)
    (app.folder / "e.toml").write_text(
        f'name = "a"\n[app]\nbroker = "{app.url}"\njournals = "journal"\n[put]\ntask = "work"'
    )
    results = [
        run("check", "e.toml", "--wait", "3s"),
        run("account", "journal", "--out", "account.json"),
        run("diagnose", "--experiment", "e.toml"),
    ]
    assert [done.returncode for done in results] == [Exit.NOT_MET, Exit.INCONCLUSIVE, Exit.NOT_MET]
    for done in results:
        assert all(text in done.stdout for text in (Diagnosis.STALLED.title, "w1@test", "más antigua")), done.stdout
    (waiting,) = json.loads((app.folder / "account.json").read_text())["waiting"]
    assert (waiting["queue"], waiting["requests"], waiting["oldest_seconds"] > 0) == ("celery", 1, True)
