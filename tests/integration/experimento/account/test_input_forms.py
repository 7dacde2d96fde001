"""`account` and its witnesses give one result for every form of a list and every spelling of a UUID."""

import json
import random
import shlex
import sqlite3
import sys
import uuid
from contextlib import closing
from urllib.parse import parse_qs, unquote, urlsplit

import click
import pytest
from click.testing import CliRunner

from celery_accounting.event import compose
from comun import store
from comun.errors import ConfigurationError
from experimento.account import collect
from experimento.account.effects import CombinedWitness
from experimento.account.witnesses.lines import CommandWitness, FileWitness
from experimento.account.witnesses.result_backend import ResultBackends, make_folder_reader
from experimento.cli.account import command
from experimento.exits import Exit
from experimento.journal.reader import Journals
from experimento.sources.redis import RedisWitness
from experimento.sources.sql import SqlWitness
from experimento.sources.url import make_url_witness
from tests.support.stub import Handler, serving

IDS = [str(uuid.UUID(int=random.Random(seed).getrandbits(128), version=4)) for seed in range(3)]
LOST = str(uuid.UUID(int=99, version=4))
SPELLINGS = {
    "canonical": str,
    "upper": str.upper,
    "hex": lambda name: uuid.UUID(name).hex,
    "upper hex": lambda name: uuid.UUID(name).hex.upper(),
    "braces": lambda name: f"{{{name.upper()}}}",
    "urn": lambda name: uuid.UUID(name).urn,
}
STORED = {**SPELLINGS, "bytes": lambda name: uuid.UUID(name).bytes}
LINES = "".join(f"{name}\n" for name in IDS)
LISTS = {
    "utf-8 with a mark": LINES.encode("utf-8-sig"),
    "utf-16": LINES.replace("\n", "\r\n").encode("utf-16"),
    "cp1252": f"petición\n{LINES}".encode("cp1252"),
    "upper": LINES.upper().encode(),
    "csv": LINES.replace("\n", ",shipped\n").encode(),
    "psql": f"   id\n------\n{LINES}(3 rows)\n\n".encode(),
}


@pytest.fixture(autouse=True)
def _no_pause(monkeypatch):
    monkeypatch.setattr(collect, "_POLL_INTERVAL", 0.01)


def journal(ids, name="do"):
    events = [(kind, task) for task in ids for kind in ("published", "received", "started", "finished")]
    return b"".join(
        compose("7.a", number, number, kind, task, task, "", task, name, "celery" if kind[0] in "pr" else "")
        for number, (kind, task) in enumerate(events, 1)
    )


def account(folder, *words, journaled=IDS, witness=""):
    """Return the exit code and the counts that are not zero."""
    (folder / "journal").mkdir(exist_ok=True)
    (folder / "journal" / "host.1.tsv").write_bytes(journal(journaled))
    (folder / "experiment.toml").write_text(
        f"name = 'shop'\n[put]\ncommand = 'echo {{id}}'\n[app]\nbroker = ''\njournals = 'journal'\n{witness}"
    )
    words = ["--experiment", str(folder / "experiment.toml"), "--out", str(folder / "out.json"), *words]
    result = CliRunner().invoke(command, words, standalone_mode=False, catch_exceptions=False)
    counts = json.loads((folder / "out.json").read_text())["fates"]
    return result.return_value, {fate: number for fate, number in counts.items() if number}


def effects(ask, ids):
    return dict(CombinedWitness([("witness", 1, ask)])(ids))


@pytest.mark.parametrize("form", LISTS)
def test_a_list_in_any_form_is_three_requests_that_are_done(tmp_path, form):
    (path := tmp_path / "list").write_bytes(LISTS[form])
    done = Exit.MET, {"done": 3}
    assert account(tmp_path, "--ids", str(path)) == done
    assert account(tmp_path, "--witness", f"cat {path}") == done
    assert account(tmp_path, witness="[[witness]]\nfile = 'list'") == done


@pytest.mark.parametrize("spelling", SPELLINGS)
def test_journals_ids_and_witness_may_each_spell_a_uuid_differently(tmp_path, spelling):
    (tmp_path / "ids").write_text("\n".join(map(SPELLINGS["braces"], [*IDS, IDS[0], LOST])))
    (tmp_path / "effects").write_text("\n".join(map(SPELLINGS["upper hex"], IDS)))
    words = "--ids", str(tmp_path / "ids"), "--witness", f"cat {tmp_path}/effects"
    assert account(tmp_path, *words, journaled=map(SPELLINGS[spelling], IDS)) == (Exit.BROKEN, {"done": 3, "lost": 1})


def test_the_journals_show_that_a_delimiter_belongs_to_the_id(tmp_path):
    (tmp_path / "ids").write_text("1,2\n3,4\n")
    assert account(tmp_path, "--ids", str(tmp_path / "ids"), journaled=["1,2", "3,4"]) == (Exit.MET, {"done": 2})


def test_two_columns_of_known_ids_are_refused(tmp_path):
    (path := tmp_path / "list").write_text(f"{IDS[0]},{IDS[1]}\n{IDS[1]},{IDS[2]}\n")
    with pytest.raises(click.BadParameter, match="cuál de las columnas 1"):
        account(tmp_path, "--ids", str(path))
    with pytest.raises(ConfigurationError, match="la salida del testigo: no se sabe cuál de las columnas 1"):
        account(tmp_path, "--witness", f"cat {path}")
    assert "cuál de las columnas" in FileWitness(path)([LOST]).doubt  # no loss, and a later effect may show the column


@pytest.mark.parametrize("column", ["id", "id COLLATE NOCASE"])
@pytest.mark.parametrize("spelling", STORED)
def test_sql_finds_a_uuid_in_any_spelling_and_counts_each_row_once(tmp_path, spelling, column):
    many = [str(uuid.UUID(int=number * 7**40, version=4)) for number in range(1, 700)]
    with closing(sqlite3.connect(tmp_path / "shop")) as database, database:
        database.execute(f"CREATE TABLE shipped ({column})")
        rows = [*map(STORED[spelling], [*many, many[0]]), many[1].upper(), None]
        database.executemany("INSERT INTO shipped VALUES (?)", zip(rows))
    for query in ("SELECT id FROM shipped WHERE id IN :ids", "SELECT id FROM shipped"):
        found = effects(SqlWitness("sqlite:///shop", query, tmp_path), [*many, LOST])
        assert found == {**dict.fromkeys(many, 1), many[0]: 2, many[1]: 2}


def test_an_id_is_a_parameter_and_never_sql(tmp_path):
    odd = ["o'brien", "') OR 1=1 --", ":ids", "%s"]
    with closing(sqlite3.connect(tmp_path / "shop")) as database, database:
        database.execute("CREATE TABLE shipped (id)")
        database.executemany("INSERT INTO shipped VALUES (?)", [("other",), (odd[0],)])
    assert SqlWitness("sqlite:///shop", "SELECT id FROM shipped WHERE id IN :ids", tmp_path)(odd) == {odd[0]: 1}


def test_redis_finds_a_uuid_in_any_spelling(broker_url):
    client = store.connect(broker_url)
    for name, spell in STORED.items():
        stored = [value if isinstance(value := spell(each), bytes) else value.encode() for each in IDS]
        client.mset({f"{name}:".encode() + value: "" for value in stored})
        client.rpush(name, *stored)
        for key in (f"{name}:{{id}}", name):
            assert effects(RedisWitness(broker_url, key), [*IDS, LOST]) == dict.fromkeys(IDS, 1), key


def test_a_result_backend_finds_a_uuid_in_any_spelling(tmp_path):
    (tmp_path / f"celery-task-meta-{IDS[0]}").write_text('{"status": "SUCCESS"}')
    asked = [IDS[0].upper(), LOST]
    assert list(ResultBackends([("files", make_folder_reader(tmp_path))])(asked, with_children=True)) == asked[:1]


def orders(known, otherwise=lambda _name: 404):
    class Orders(Handler):
        def do_GET(self):
            url = urlsplit(self.path)
            name = parse_qs(url.query)["id"][0] if url.query else unquote(url.path.removeprefix("/orders/"))
            self.answer(200 if name in known or name == "/" else otherwise(name), {})

    return serving(handler=Orders)


@pytest.mark.parametrize("spelling", SPELLINGS)
def test_a_url_finds_a_uuid_in_any_spelling(spelling):
    many = [str(uuid.UUID(int=number * 7**40, version=4)) for number in range(1, 45)]
    spell = SPELLINGS[spelling]
    with orders(set(map(spell, many)), lambda name: 404 if len(name) == len(spell(LOST)) else 422) as server:
        answer = make_url_witness(server.url.replace("/status", "/orders/{id}"), bool)([*many, LOST])
    assert (answer, answer.unanswered) == ({**dict.fromkeys(many, 1), LOST: 0}, {})


def test_a_catch_all_route_confirms_no_other_spelling():
    with orders({IDS[0]}, lambda name: 404 if len(name) == 36 else 200) as server:
        assert make_url_witness(server.url.replace("/status", "/orders/{id}"), bool)([IDS[0], LOST]) == {
            IDS[0]: 1,
            LOST: 0,
        }


@pytest.mark.parametrize("path", ["/orders/{id}", "/orders?id={id}"])
def test_an_id_is_encoded_in_a_url(path):
    known = ["base", "a b+c", "año/1", "50%25", "x&y=1"]
    lost = ["base#2", "base?x", "base&x=1", "base/", "x/../base", "bas%65", ".."]
    with orders(known) as server:
        answer = make_url_witness(server.url.replace("/status", path), bool)(known + lost)
    assert [name for name, times in answer.items() if times] == known


def test_a_command_never_receives_an_id(tmp_path):
    assert CommandWitness("echo {id}", tmp_path)(["$(touch made)"]) == {"{id}": 1}
    assert list(tmp_path.iterdir()) == []


def test_a_command_with_an_endless_line_is_stopped():
    endless = shlex.join([sys.executable, "-c", "while True: print('x' * 65_536, end='')"])
    with pytest.raises(ConfigurationError, match="command: supera el límite de 256 MiB"):
        CommandWitness(endless)(IDS)


def test_a_huge_witness_file_is_refused_by_name(tmp_path):
    with (path := tmp_path / "huge").open("wb") as file:
        file.truncate(3 << 30)  # sparse
    with pytest.raises(ConfigurationError, match="huge: supera el límite de 256 MiB"):
        FileWitness(path)(IDS)
    with pytest.raises(ConfigurationError, match="huge: la línea 1 supera el límite de 16 MiB"):
        FileWitness(path, r"sent (\S+)")(IDS)


def test_a_log_may_be_a_link_in_any_encoding_with_null_bytes(tmp_path):
    (tmp_path / "today").write_bytes(bytes(300) + "enviado año-1\r\n".encode("cp1252") + "enviado año-1\n".encode())
    (tmp_path / "log").symlink_to("today")
    assert FileWitness(tmp_path / "log", r"enviado (\S+)$")([]) == {"año-1": 2}


@pytest.mark.parametrize("ending", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "cp1252"])
def test_a_journal_that_an_editor_saved_is_whole(tmp_path, encoding, ending):
    (tmp_path / "host.1.tsv").write_bytes(journal(IDS, "envío").decode().replace("\n", ending).encode(encoding))
    journals = Journals((tmp_path,))
    journals.read()
    journals.read()
    assert (journals.events, journals.unreadable, journals.gaps(), journals.size()) == (12, 0, [], 0)
    assert {task.name for task in journals.tasks.values()} == {"envío"}


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        (b"2" + compose("7.a", 1, 1_790_000_000_000_000, "published")[1:], "la versión 2 del formato"),
        (b"x\n" * 200_000, "no es un diario"),
    ],
    ids=["later version", "other data"],
)
def test_a_file_that_is_no_journal_of_this_version_is_refused(tmp_path, content, cause):
    (tmp_path / "host.1.tsv").write_bytes(content)
    with pytest.raises(ConfigurationError, match=f"host.1.tsv: .*{cause}"):
        Journals((tmp_path,)).read()
