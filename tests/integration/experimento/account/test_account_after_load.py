"""`account` knows the messages that `load` published."""

import os
import shutil
import sys
from pathlib import Path

import pytest

from celery_accounting.event import compose
from comun.errors import ConfigurationError
from comun.installation import ROOT
from experimento.exits import Exit
from experimento.journal.reader import Journals
from experimento.journal.segments import LOAD_FOLDER
from experimento.runs import records
from experimento.system.reading import read_system
from experimento.workload.client import send_one_request
from tests.support import accounted, forks
from tests.support.evidence import application, declare, run_account, write_experiment, write_journal
from tests.support.waiting import wait_until

pytestmark = pytest.mark.extended
RUN = ("received", "started", "finished")


def publish(folder, broker_url, count):
    """Publish tasks as `load` does, take them off the queue, and return their ids."""
    system = read_system(write_experiment(folder, f"[put]\ntask = 'shop.pay'\n[app]\nbroker = '{broker_url}'"), {}.get)
    declare(broker_url)
    ids = [send_one_request(system)[0].id for _number in range(count)]
    with application(broker_url).connection_for_write() as connection:
        assert connection.default_channel.queue_purge("celery") == count
    return ids


@pytest.mark.smoke
def test_the_shop_is_all_clear_after_a_load(tmp_path, tcp_url):
    for name in ("shop.py", "experiment.toml"):
        shutil.copy(ROOT / "examples" / "shop" / name, tmp_path)
    environment = os.environ | {
        "BROKER_URL": tcp_url,
        "RUNS_DIR": str(tmp_path / "runs"),
        "PATH": f"{os.path.dirname(sys.executable)}{os.pathsep}{os.environ['PATH']}",  # noqa: PTH120
        "PYTHONPATH": str(ROOT),
        "VAR_DIR": str(tmp_path / "var"),
    }

    def run(*words):
        argv = [sys.executable, "-m", "experimento", *words]
        return forks.run(argv, cwd=tmp_path, env=environment)

    argv = [sys.executable, "-m", "celery", "-A", "shop", "worker", "--pool=threads"]
    loader = {"CELERY_LOADER": "celery_accounting.loader:Loader"}
    worker = forks.Fork(argv, cwd=tmp_path, env=environment | loader)
    try:  # without waiting for the worker, whose journal folder may not exist yet
        load = run("load", "--experiment", "experiment.toml", "--rate", "10/s", "--duration", "1s")
        (tmp_path / "runs").rename(tmp_path / "old runs")
        accounts = [run("account")]  # from the load's journal
        (tmp_path / "old runs").rename(tmp_path / "runs")
        shutil.rmtree(tmp_path / "celery-accounting" / LOAD_FOLDER)
        accounts.append(run("account", "--experiment", "experiment.toml"))  # from its records
    finally:
        worker.terminate()
        worker.wait()
    assert load.returncode in (Exit.MET, Exit.INCONCLUSIVE), load.stdout + load.stderr
    for account in accounts:
        assert account.returncode == Exit.MET, account.stdout + account.stderr
        assert "Nota" not in account.stdout


@pytest.mark.parametrize(
    ("received", "code", "fates"), [(3, Exit.MET, {"done": 3}), (2, Exit.BROKEN, {"done": 2, "lost": 1})]
)
def test_a_message_of_the_load_that_no_worker_received_is_lost(received, code, fates, tmp_path, broker_url):
    ids = publish(tmp_path, broker_url, 3)
    journal = write_journal(tmp_path, **dict.fromkeys(ids[:received], RUN))
    assert run_account(tmp_path, journal, "--broker", broker_url)[::2] == (code, fates)


def test_the_load_does_not_vouch_for_another_publisher(tmp_path, broker_url):
    journal = write_journal(tmp_path, **dict.fromkeys([*publish(tmp_path, broker_url, 1), "other"], RUN))
    code, output, _fates = run_account(tmp_path, journal, "--broker", broker_url)
    assert code == Exit.INCONCLUSIVE
    assert "falta la publicación de shop.pay" in output


@pytest.mark.parametrize(
    ("received", "code", "fates"),
    [
        ("ab", Exit.MET, {"done": 2}),
        ("a", Exit.BROKEN, {"done": 1, "lost": 1}),
        ("abx", Exit.INCONCLUSIVE, {"done": 3}),  # another publisher's journal is missing
    ],
)
def test_the_records_of_a_load_stand_in_for_its_journal(received, code, fates, tmp_path, broker_url):
    declare(broker_url)
    for ids in ("ab", "yz"):  # the second load went to another deployment
        (run := tmp_path / "runs" / ids).mkdir(parents=True)
        records.write_document(run / records.PLAN, {"request": "shop.pay"})
        with (run / "records.jsonl").open("w") as file:
            records.write_records(
                file, [records.Record(name, 1, 1, 2, records.RequestOutcome.ACCEPTED, None) for name in ids]
            )
    journal = write_journal(tmp_path, **dict.fromkeys(received, RUN))
    assert run_account(tmp_path, journal, "--broker", broker_url, "--runs", tmp_path / "runs")[::2] == (code, fates)


def test_the_loads_journal_is_not_the_applications(tmp_path, broker_url):
    publish(tmp_path, broker_url, 1)
    assert list((tmp_path / "celery-accounting" / LOAD_FOLDER).glob("*.tsv"))
    with pytest.raises(ConfigurationError, match="no hay ningún diario"):
        Journals((tmp_path / "celery-accounting",)).check()


def list_outputs(folder, journal, broker_url):
    """Return what `account` prints, and its report in each format."""
    reports = [word for suffix in ("html", "md", "xml") for word in ("--out", folder / f"account.{suffix}")]
    _code, output, _fates = run_account(folder, journal, "--broker", broker_url, *reports)
    return [output, *(path.read_text() for path in folder.glob("account.*"))]


@pytest.mark.parametrize(
    ("error", "shown"),
    [
        ("HTTPError: 403 for url: https://bank.example/pay?api_key=canary1234&n=1", "HTTPError: 403 for url: ***"),
        ("ValueError: invalid payload: {'password': 'a canary', 'api_key': 'canary cut sho", "ValueError: ***"),
    ],
)
def test_a_secret_in_an_older_journal_reaches_no_report(tmp_path, broker_url, error, shown):
    declare(broker_url)
    journal = write_journal(tmp_path, order=("published", "received", "started"))
    with (journal / "host.1.tsv").open("ab") as segment:
        segment.write(compose("7.a", 4, 2**51, "failed", "order", "order", "", "order", "shop.pay", error))
    outputs = list_outputs(tmp_path, journal, broker_url)
    assert shown in outputs[0]
    assert not any("canary" in text for text in outputs)


SIGN_UP = """
import os
from celery import Celery
from celery.exceptions import Reject

app = Celery("signup")


@app.task
def validate(payload):
    raise ValueError(f"invalid payload: {payload}")


@app.task(autoretry_for=[OSError], max_retries=1, default_retry_delay=0)
def connect(user, password):
    raise OSError(f"{user} cannot log in with {password} or {os.environ['MYSQL_PWD']}")


@app.task
def refuse(payload):
    raise Reject(f"no key {payload['api_key']}")
"""
SEND = """from signup import *
payload = {"user": "ana", "password": "canary one", "api_key": "canary-2"}
[validate.delay(payload).id, connect.delay("ana", "canary three").id, refuse.delay(payload).id]"""


def test_the_secrets_of_a_failed_task_reach_neither_the_journal_nor_a_report(tmp_path, tcp_url):
    (tmp_path / "signup.py").write_text(SIGN_UP)
    loader, journal = "celery_accounting.loader:Loader", tmp_path / "journal"
    variables = accounted.environment(tmp_path, BROKER_URL=tcp_url, CELERY_BROKER_URL=tcp_url, CELERY_LOADER=loader)
    expected = {
        ("failed", "ValueError: invalid payload: ***"),
        ("retried", "OSError: *** cannot log in with *** or ***"),
        ("failed", "OSError: *** cannot log in with *** or ***"),
        ("rejected", "Reject: no key ***"),
    }

    def list_errors():
        return {(event.kind, event.detail) for event in accounted.events(journal) if ": " in event.detail}

    with accounted.worker("signup", variables | {"MYSQL_PWD": "canary-4"}, output=tmp_path / "worker.txt"):
        accounted.produce(SEND, variables, tmp_path)
        wait_until(lambda: len(list_errors()) >= len(expected), 60)
    assert list_errors() == expected
    outputs = list_outputs(tmp_path, journal, tcp_url)
    assert "invalid payload" in outputs[0]
    assert not any("canary" in text for text in (*outputs, *map(Path.read_text, journal.iterdir())))
