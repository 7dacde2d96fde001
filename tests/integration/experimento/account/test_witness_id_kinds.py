"""A witness's silence counts only after it has found an id of the kind that it is asked about."""

import json
import re
import sqlite3
import time
import uuid
from contextlib import closing

import pytest
from click.testing import CliRunner

from celery_accounting.event import compose
from comun import store
from comun.errors import ConfigurationError
from experimento.account import collect
from experimento.account.effects import CombinedWitness
from experimento.cli import check
from experimento.exits import Exit
from tests.support.evidence import DONE, SENT, declare, run_account, write_experiment
from tests.support.raw_server import answering, response
from tests.support.servers import redis_server

pytestmark = pytest.mark.extended
TASKS = [str(uuid.uuid5(uuid.NAMESPACE_OID, f"task {number}")) for number in range(4)]
NUMBERS = ["101", "102", "103", "104"]
UUIDS = [str(uuid.uuid5(uuid.NAMESPACE_OID, number)) for number in NUMBERS]
WITNESSES = {
    "sql by id": "sql = 'SELECT id FROM shipped WHERE id IN :ids'\ndatabase = 'sqlite:///shop'",
    "sql": "sql = 'SELECT id FROM shipped'\ndatabase = 'sqlite:///shop'",
    "redis by id": "redis = 'REDIS'\nkey = 'shipped:{id}'",
    "redis": "redis = 'REDIS'\nkey = 'shipped'",
    "url": "url = 'WEB/{id}'",
    "file": "file = 'shipped'",
    "command": "command = 'cat shipped'",
}


@pytest.fixture(scope="module")
def redis_url(tmp_path_factory):
    with redis_server(tmp_path_factory.mktemp("redis")) as port:
        yield f"redis://127.0.0.1:{port}"


@pytest.fixture(params=WITNESSES)
def ship(request, redis_url, tmp_path, monkeypatch):
    """Return a function that gives the witness some ids, and returns the experiment file."""
    monkeypatch.setattr(collect, "_POLL_INTERVAL", 0.01)
    store.command(redis_url, "FLUSHALL")
    declare(redis_url)
    shipped = []

    def write(orders):
        shipped.extend(orders)
        (tmp_path / "shipped").write_text("\n".join(orders))
        with closing(sqlite3.connect(tmp_path / "shop")) as database, database:
            database.execute("CREATE TABLE shipped (id TEXT)")
            for order in orders:
                database.execute("INSERT INTO shipped VALUES (?)", [order])
                store.command(redis_url, "SET", f"shipped:{order}", "1")
                store.command(redis_url, "RPUSH", "shipped", order)
        witness = WITNESSES[request.param].replace("REDIS", redis_url).replace("WEB", web.url)
        put = f"[put]\nurl = '{web.url}'\n[request]\nid = {{ json = '/task' }}"
        return write_experiment(tmp_path, f"{put}\n[app]\nbroker = '{redis_url}'\n[[witness]]\n{witness}")

    def reply(received):
        is_known = received.path.rpartition("/")[2] in ("status", *shipped)
        return response(json.dumps({"task": TASKS[1]}).encode(), status=200 if is_known else 404)

    with answering(reply) as web:
        yield write


def write_tasks(folder, requests, last=DONE):
    """Journal each of TASKS under its request's id. All finish, but the last has only the `last` events."""
    now = time.time_ns() // 1000
    lines = []
    for task, request, kinds in zip(TASKS, requests, [DONE, DONE, DONE, last], strict=True):
        for kind in kinds:
            number = len(lines) + 1
            queue = "celery" if kind in ("published", "received") else ""
            lines.append(compose("7.a", number, now + number, kind, task, request, "", task, "shop.ship", queue))
    (folder / "celery-accounting").mkdir()
    (folder / "celery-accounting" / "host.1.tsv").write_bytes(b"".join(lines))


def account_for_tasks(file, names=TASKS):
    """Account for all tasks but the first, which stands for an earlier order."""
    ids = file.with_name("ids")
    ids.write_text("\n".join(names[1:]))
    return run_account(file.parent, "--experiment", file, "--ids", ids)


@pytest.mark.parametrize("orders", [NUMBERS, UUIDS])
@pytest.mark.parametrize(("shipped", "expected"), [(4, {"done": 3}), (3, {"done": 2, "lost": 1}), (1, {"lost": 3})])
def test_the_journals_translate_a_task_id_for_the_witness(orders, shipped, expected, ship, tmp_path):
    write_tasks(tmp_path, orders)
    _code, _output, outcomes = account_for_tasks(ship(orders[:shipped]))
    assert outcomes == expected


@pytest.mark.parametrize("orders", [NUMBERS, UUIDS])
@pytest.mark.parametrize(("last", "expected"), [(DONE, {"incomplete": 3}), (SENT, {"incomplete": 2, "lost": 1})])
def test_an_order_id_does_not_vouch_for_task_ids(orders, last, expected, ship, tmp_path):
    write_tasks(tmp_path, [orders[0], *TASKS[1:]], last)
    _code, output, outcomes = account_for_tasks(ship(orders))
    assert outcomes == expected
    assert "CELERY_ACCOUNTING_ID" in output


@pytest.mark.parametrize(
    ("requests", "code", "text"),
    [(NUMBERS, Exit.MET, "la conoce como «102»"), (TASKS, Exit.NOT_MET, "CELERY_ACCOUNTING_ID")],
)
def test_check_finds_the_order_or_names_the_cure(requests, code, text, ship, tmp_path):
    write_tasks(tmp_path, requests)
    result = CliRunner().invoke(check.command, [str(ship(NUMBERS)), "--wait", "0"], standalone_mode=False)
    assert text in result.output
    assert result.return_value == code


def test_a_numeric_column_that_rejects_task_ids_is_asked_for_the_orders():
    def read_effects(ids):
        if not all(map(str.isdecimal, ids)):
            raise ConfigurationError("invalid input syntax for type integer")
        return dict.fromkeys(ids, 1)

    orders = dict(zip(TASKS, NUMBERS, strict=True))
    witness = CombinedWitness([("sql", 1, read_effects)], request_of=lambda name: orders.get(name, name))
    assert witness(TASKS) == dict.fromkeys(NUMBERS, 1)


def test_the_journals_translate_an_order_id_for_a_witness_of_tasks(ship, tmp_path):
    write_tasks(tmp_path, UUIDS)
    _code, _output, outcomes = account_for_tasks(ship(TASKS[:3]), UUIDS)
    assert outcomes == {"done": 2, "lost": 1}


@pytest.mark.parametrize("ship", ["sql by id"], indirect=True)
class TestQueryById:
    def test_an_order_of_several_tasks_is_not_judged_by_their_ids(self, ship, tmp_path):
        write_tasks(tmp_path, [*UUIDS[:3], UUIDS[2]])
        _code, output, outcomes = account_for_tasks(ship(TASKS), UUIDS[:3])
        assert outcomes == {"done": 1, "incomplete": 1}
        assert "known_as" in output

    def test_a_loss_is_not_blamed_on_journals_that_have_other_ids(self, ship, tmp_path):
        write_tasks(tmp_path, TASKS)
        _code, output, outcomes = account_for_tasks(ship(UUIDS[:3]), UUIDS)
        assert outcomes == {"done": 2, "lost": 1}
        assert "CELERY_ACCOUNTING_ID" in output
        assert "Falta el diario" not in output

    @pytest.mark.parametrize(("shipped", "expected"), [(4, {"incomplete": 3}), (3, {"incomplete": 2, "lost": 1})])
    def test_a_hop_is_not_missing_from_journals_that_have_other_ids(self, shipped, expected, ship, tmp_path):
        write_tasks(tmp_path, TASKS)
        file = ship(NUMBERS[:shipped])
        file.write_text(file.read_text() + "\n[[hop]]\ntask = 'shop.ship'\n")
        _code, output, outcomes = account_for_tasks(file, NUMBERS)
        assert outcomes == expected
        assert "CELERY_ACCOUNTING_ID" in output
        assert "terminó bien sin" not in output
        assert "Falta el diario" not in output

    def test_check_suggests_another_id_without_journals(self, ship):
        file = ship(UUIDS)
        file.write_text(re.sub(r"\[app\]\n.*\n", "", file.read_text()))
        assert "known_as" in CliRunner().invoke(check.command, [str(file), "--wait", "0"]).output
