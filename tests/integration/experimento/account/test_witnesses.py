"""Witnesses of another system's effects, and the ways to put a request on it that are no HTTP."""

import json
import sqlite3
from collections.abc import Collection, Mapping
from contextlib import closing
from datetime import UTC, datetime
from itertools import count, product
from pathlib import Path

import psutil
import pytest
from rich.console import Console

from celery_accounting.event import compose
from comun import store
from comun.config.settings import Settings
from comun.errors import ConfigurationError, StoreUnavailable
from experimento.account import collect
from experimento.account.collect import AccountQuery, wait_for_account
from experimento.account.effects import CombinedWitness
from experimento.account.outcomes import Outcome
from experimento.account.witnesses.lines import CommandWitness, FileWitness
from experimento.journal.reader import Journals
from experimento.runs import records
from experimento.runs.records import Record
from experimento.runs.settling import SettleLimits
from experimento.sources.effects import WitnessReader
from experimento.sources.redis import RedisWitness
from experimento.sources.sql import SqlWitness
from experimento.sources.url import make_url_witness
from experimento.system.evidence.application import ApplicationEvidence
from experimento.system.reading import System, read_system
from experimento.workload.client import send_one_request
from experimento.workload.load import ClosedModel, LoadGenerator
from experimento.workload.run import PreparedRun, RunSpec
from tests.support.stub import Handler, serving
from tests.support.waiting import free_port

IDS = ("1", "2", "3")


def test_a_file_has_a_line_for_each_effect(tmp_path: Path) -> None:
    mails = tmp_path / "mails.txt"
    ask = FileWitness(mails, r"^Subject: Order (\S+)")
    assert ask(IDS) == {}  # nobody has written it yet
    mails.write_text("From a\nSubject: Order 1\n\nSubject: Order 2\nNo Subject: Order 3\nSubject: Order 1\n")
    assert ask(IDS) == {"1": 2, "2": 1}
    mails.write_bytes(b"order=1 sent\r\norder=2 sent, as order=2 was paid\r\norder=3 kept\r\n")
    assert FileWitness(mails, r"order=(\d+).* (?:sent|paid)$")(IDS) == {
        "1": 1,
        "2": 1,
    }  # on Windows; a line is one effect


def test_a_database_is_asked_for_the_requests_of_a_load_or_for_all(tmp_path: Path) -> None:
    path, many = tmp_path / "shop.sqlite3", [str(number) for number in range(1_200)]
    with closing(sqlite3.connect(path)) as database, database:
        database.execute("CREATE TABLE shipped (id)")
        database.executemany("INSERT INTO shipped VALUES (?)", [("old",), ("1",), *((each,) for each in many)])
    address = f"sqlite:///{path}"
    assert SqlWitness(address, "SELECT id FROM shipped WHERE id IN :ids", tmp_path)(many) == {
        **dict.fromkeys(many, 1),
        "1": 2,
    }
    assert SqlWitness(address, "SELECT id FROM shipped", tmp_path)(IDS)["old"] == 1


@pytest.mark.parametrize("options", ["", "?timeout=5"])
def test_a_database_lies_beside_the_file_whatever_its_folder_is_called(options: str, tmp_path: Path) -> None:
    folder = tmp_path / "C# 100%25 ñ?"
    folder.mkdir()
    with closing(sqlite3.connect(folder / "shop.sqlite3")) as database, database:
        database.execute("CREATE TABLE shipped AS SELECT 1 AS id")
    witness = f"[[witness]]\nsql = 'SELECT id FROM shipped'\ndatabase = 'sqlite:///shop.sqlite3{options}'"  # noqa: S608 - of a file
    evidence = ApplicationEvidence(described(folder, f"[put]\ncommand = 'echo {{id}}'\n{witness}"), Settings())
    assert list(evidence.silent("1")) == [("sql", "")]
    assert [path.name for path in tmp_path.iterdir()] == [folder.name]


@pytest.mark.parametrize("address", ["postgresql://ana:hidden@127.0.0.1:1/shop", "sqlite+none://hidden", "hidden"])
def test_a_database_that_does_not_answer_is_said_without_its_address(address: str) -> None:
    with pytest.raises(ConfigurationError, match="la base de datos no contesta") as caught:
        SqlWitness(address, "SELECT 1", Path())(IDS)
    assert "hidden" not in str(caught.value)


def test_a_redis_has_a_key_for_each_effect_or_all_ids_in_one(broker_url: str) -> None:
    client = store.connect(broker_url)
    client.set("done:1", "")
    client.rpush("list", "1", "2", "1")
    client.sadd("set", "1")
    client.zadd("sorted", {"2": 1_790_000_000})
    client.xadd("stream", {"id": "3"})
    found: Mapping[str, Mapping[str, int]] = {
        key: {each: times for each, times in RedisWitness(broker_url, key)(IDS).items() if times}
        for key in ("done:{id}", "list", "set", "sorted", "stream", "none")
    }
    assert found.pop("done:{id}") == {"1": 1}
    assert found == {"list": {"1": 2, "2": 1}, "set": {"1": 1}, "sorted": {"2": 1}, "stream": {"3": 1}, "none": {}}
    with pytest.raises(ConfigurationError, match="«done:1» del testigo no es una lista"):  # else all would be lost
        RedisWitness(broker_url, "done:1")(IDS)


class Orders(Handler):
    """Knows the first order as shipped, the second as placed, and no other; of the third one asks who wants to know."""

    def do_GET(self) -> None:
        state = {"/orders/1": "shipped", "/orders/2": "placed"}.get(self.path)
        self.answer(200 if state else 302 if self.path == "/orders/3" else 404, {"state": state or "shipped"})


def test_an_address_is_asked_for_each_request() -> None:
    with serving(handler=Orders) as server:
        url = server.url.replace("/status", "/orders/{id}")
        assert make_url_witness(url, lambda body: json.loads(body)["state"] == "shipped")(IDS) == {
            "1": 1,
            "2": 0,
            "3": 0,
        }
    with pytest.raises(StoreUnavailable, match="El testigo no contesta"):
        make_url_witness(url, bool)(IDS)


def test_a_request_had_its_effect_if_every_witness_knows_it(tmp_path: Path) -> None:
    def saying(**known: int) -> WitnessReader:
        return lambda _ids: {name.removeprefix("n"): times for name, times in known.items()}

    rows, mails = saying(n1=1, n2=1, n3=2, n4=1, n5=1), saying(n1=2, n3=2, n4=3, n5=1)
    together = CombinedWitness([("rows", 1, rows), ("mails", 2, mails)])
    assert together([*IDS, "6"]) == {"1": 1, "3": 2, "4": 2}  # two rows; and three mails, where there should be two
    assert together.lacking == {"2": "mails", "5": "mails", "6": "rows"}  # the fifth has one mail of two
    assert CombinedWitness([("command", 1, CommandWitness("cat ids", tmp_path.parent))]).lacking == {}


def test_witnesses_may_name_a_request_by_any_of_its_tasks() -> None:
    witnesses = [("rows", 1, lambda _ids: {"1": 1}), ("mails", 1, lambda _ids: {"task of 1": 1})]
    together = CombinedWitness(witnesses, request_of=lambda each: each.removeprefix("task of "))
    assert together(["1"]) == {"1": 1}
    assert together.lacking == {}


def test_an_effect_that_comes_late_is_waited_for(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(collect, "_POLL_INTERVAL", 0.01)
    looks = iter(range(10))
    asked = AccountQuery(witness=lambda ids: dict.fromkeys(ids, int(next(looks) > 5)), accepted=["1"], wait=30)
    assert wait_for_account(Journals(()), asked).endings["1"].fate is Outcome.DONE


def test_a_witness_that_comes_back_is_waited_for(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(collect, "_POLL_INTERVAL", 0.01)
    looks, away = iter(range(10)), (1, 2)

    def ask(ids: Collection[str]) -> Mapping[str, int]:
        if (number := next(looks)) in away:
            raise StoreUnavailable("away")
        return dict.fromkeys(ids, int(number > 3))

    assert (
        wait_for_account(Journals(()), AccountQuery(witness=ask, accepted=["1"], wait=30)).endings["1"].fate
        is Outcome.DONE
    )
    looks, away = iter(range(10)), (0,)
    with pytest.raises(StoreUnavailable, match="away"):
        wait_for_account(Journals(()), AccountQuery(witness=ask, accepted=["1"], wait=30))


def test_a_run_says_which_witness_does_not_know_a_request(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The application answers with the id of the last task."""
    monkeypatch.setattr(collect, "_POLL_INTERVAL", 0.01)
    (tmp_path / "journal").mkdir()
    lines = [
        compose("7.a", number, number, kind, task, "first", "", "first", "do", "")
        for number, (task, kind) in enumerate(product(("first", "last"), ("started", "finished")), 1)
    ]
    other = [compose("8.a", 1, 1, "finished", "other", "other", "", "other", "do", "")]  # shows that mails are read
    (tmp_path / "journal" / "host.1.tsv").write_bytes(b"".join(lines + other))
    (tmp_path / "rows").write_text("first\n")
    (tmp_path / "mails").write_text("other\n")
    witnesses = "".join(f"[[witness]]\nname = '{name}'\nfile = '{name}'\n" for name in ("rows", "mails"))
    text = f"[put]\ncommand = 'echo {{id}}'\n[app]\nbroker = ''\njournals = 'journal'\n{witnesses}"
    ApplicationEvidence(described(tmp_path, text), Settings()).gather(
        tmp_path, ["last"], settle=SettleLimits(0), console=Console(quiet=True)
    )
    lost = records.DECODER.decode((tmp_path / "reconciliation.json").read_text())["lost"]
    assert [(sample["id"], sample["witness"]) for sample in lost["samples"]] == [("last", "mails")]


def test_a_load_that_is_broken_off_leaves_none_of_its_programs(tmp_path: Path) -> None:
    def pressed_twice(_records: list[Record]) -> None:
        if len(list(tmp_path.glob("pid-*"))) == 3:
            raise KeyboardInterrupt

    system = described(tmp_path, "[put]\ncommand = 'touch pid-$$; exec sleep 60 # {id}'")
    with pytest.raises(KeyboardInterrupt):
        LoadGenerator(system, ClosedModel(3, 1, 0), timeout=60).run(pressed_twice)
    for path in tmp_path.glob("pid-*"):
        assert not psutil.pid_exists(int(path.name.removeprefix("pid-")))


def test_without_any_journal_no_request_is_called_lost(tmp_path: Path) -> None:
    """Whoever forgot to start the application with them, or named another folder, would hear of lost data."""
    evidence = ApplicationEvidence(described(tmp_path, "[put]\ncommand = 'echo {id}'\n[app]\nbroker = ''"), Settings())
    with pytest.raises(ConfigurationError, match="no hay ningún diario"):
        evidence.gather(tmp_path, ["1"], settle=SettleLimits(0), console=Console(quiet=True))


def described(tmp_path: Path, put: str) -> System:
    path = tmp_path / "experiment.toml"
    path.write_text(f'name = "shop"\n{put}\n')
    return read_system(path, {}.get)


def load(system: System) -> list[Record]:
    made: list[Record] = []
    LoadGenerator(system, ClosedModel(4, 3, 0), timeout=20).run(made.extend)
    return made


def test_a_program_makes_each_request_with_an_id_of_ours(tmp_path: Path) -> None:
    system = described(tmp_path, '[put]\ncommand = "echo {id} >> made"')
    made = load(system)
    assert {record.outcome for record in made} == {records.RequestOutcome.ACCEPTED}
    assert sorted(str(record.id) for record in made) == sorted((tmp_path / "made").read_text().split())
    record, _said = send_one_request(described(tmp_path, '[put]\ncommand = "echo {id}; exit 3"'))
    assert (record.outcome, record.code) == (records.RequestOutcome.REFUSED, 3)
    record, _said = send_one_request(described(tmp_path, '[put]\ncommand = "sleep 60 # {id}"'), timeout=0.2)
    assert record.outcome is records.RequestOutcome.UNKNOWN


def test_a_task_is_a_message_whose_id_and_request_are_the_same(tmp_path: Path, broker_url: str) -> None:
    put = f'[app]\nbroker = "{broker_url}"\n[put]\ntask = "shop.place"\nargs = ["{{id}}"]\nqueue = "orders"'
    made = load(described(tmp_path, put))
    assert {(record.outcome, record.code) for record in made} == {(records.RequestOutcome.ACCEPTED, None)}
    sent = [json.loads(each)["headers"] for each in store.connect(broker_url).lrange("orders", 0, -1)]  # type: ignore[union-attr]
    ids = {record.id for record in made}
    assert {each["id"] for each in sent} == {each["accounting_request"] for each in sent} == ids
    assert len(ids) == 12
    nobody = described(tmp_path, put.replace(broker_url, f"redis://127.0.0.1:{free_port()}/0"))
    assert send_one_request(nobody)[0].outcome is records.RequestOutcome.FAILED


class Silent(Handler):
    """Accepts, and gives every other one an id."""

    numbers = count(1)
    done: Path

    def do_GET(self) -> None:
        number = next(self.numbers)
        with self.done.open("a") as ids:
            ids.write(f"{number}\n")
        self.answer(202, {"id": number} if number % 2 else {})


def test_requests_without_an_id_refute_nothing_and_that_is_said(tmp_path: Path) -> None:
    Silent.done = tmp_path / "ids"
    with serving(handler=Silent) as server:
        text = f'[put]\nurl = "{server.url}"\n[request]\nid = {{ json = "/id" }}\n[[witness]]\nfile = "ids"'
        order = RunSpec(described(tmp_path, text), ClosedModel(20, 20, 0), timeout=20, settle=0)
        done = PreparedRun(order, Settings(var_dir=tmp_path), Console(quiet=True)).carry_out(
            records.make_folder(tmp_path / "runs", "sin-id", datetime.now(UTC))
        )
    assert (done.summary["service"]["good"], done.summary["service"]["total"]) == (200, 400)
    service, lost = done.summary["requirements"]
    assert (service["verdict"], lost["verdict"]) == ("inconclusive", "inconclusive")
    assert "de 200 no se sabe cómo terminaron" in service["reason"]
    warnings = "\n".join(done.summary["run"]["warnings"])
    assert "sin un id donde lo dice [request.id]: 200 de 400 respuestas aceptadas" in warnings
