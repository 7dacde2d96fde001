"""A witness that cannot be read, or may be the wrong one, leaves requests unknown and names the cause."""

import json
import pickle
import sqlite3
import sys
import time
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path

import pytest
from celery import Celery
from click.testing import CliRunner
from rich.console import Console

from comun import store
from comun.config.settings import Settings
from comun.errors import ConfigurationError
from comun.installation import install_command
from experimento.account import collect
from experimento.account.evidence import TaskState
from experimento.account.outcomes import Account, Ending, Outcome
from experimento.account.witnesses.result_backend import ResultBackends, make_folder_reader
from experimento.cli import check
from experimento.exits import Exit
from experimento.journal.reader import Journals
from experimento.journal.tasks import Stage
from experimento.runs import records, run_folder
from experimento.runs.settling import SettleLimits
from experimento.sources.sql import SqlWitness
from experimento.system.evidence.application import ApplicationEvidence
from experimento.system.reading import read_system
from experimento.workload.load import ClosedModel
from experimento.workload.run import PreparedRun, RunSpec
from tests.support.accounted import environment, worker
from tests.support.evidence import DONE, FAILED, declare, run_account, write_experiment, write_journal
from tests.support.servers import redis_server
from tests.support.stub import Handler, serving
from tests.support.waiting import wait_until

ALL_UNKNOWN = (Exit.INCONCLUSIVE, {"incomplete": 2})
ONE_UNKNOWN = (Exit.INCONCLUSIVE, {"done": 1, "incomplete": 1})
ONE_LOST = (Exit.BROKEN, {"done": 1, "lost": 1})


@pytest.fixture(scope="module")
def port(tmp_path_factory):
    with redis_server(tmp_path_factory.mktemp("redis")) as port:
        yield port


@pytest.fixture
def server(port):
    url = f"redis://127.0.0.1:{port}"
    store.command(url, "FLUSHALL")
    declare(url)
    return url


@pytest.fixture
def accounted(server, tmp_path, monkeypatch):
    """Account, with one witness, for the requests `a` and `b/1`, which the journal shows as finished."""
    monkeypatch.setattr(collect, "_POLL_INTERVAL", 0.01)
    write_journal(tmp_path, **{"a": DONE, "b/1": DONE})

    def run(witness, *words, cause=""):
        text = f"[app]\nbroker = '{server}'\n" + (f"[[witness]]\n{witness}" if witness else "")
        code, output, fates = run_account(tmp_path, "--experiment", write_experiment(tmp_path, text), *words)
        assert cause in output
        return code, fates

    return run


def load(folder, text, requests=3, settle=0):
    order = RunSpec(
        read_system(write_experiment(folder, text), {}.get), ClosedModel(1, requests, 0), timeout=20, settle=settle
    )
    run = PreparedRun(order, Settings(var_dir=folder), Console(quiet=True))
    return run.carry_out(records.make_folder(folder / "runs", "shop", datetime.now(UTC)))


@pytest.mark.parametrize(
    ("content", "expected", "cause"),
    [
        (None, ALL_UNKNOWN, "effects no existe"),
        ("", ALL_UNKNOWN, "no conoce ninguna de las peticiones"),
        ("A\nB/1\n", ALL_UNKNOWN, "solo otros ids como «A»"),  # another form of the id
        ("\ufeffa\n", ONE_LOST, "el testigo no la conoce"),  # it knows `a`: this is the right file
    ],
)
def test_a_file_proves_a_loss_only_if_it_knows_another_request(content, expected, cause, accounted, tmp_path):
    if content is not None:
        (tmp_path / "effects").write_text(content)
    assert accounted("file = 'effects'", cause=cause) == expected


def test_a_file_that_was_rotated_meanwhile_proves_no_loss(accounted, tmp_path):
    (tmp_path / "effects.1").write_text("b/1\n")
    (tmp_path / "effects").write_text("a\n")
    assert accounted("file = 'effects'", cause="se rotó") == ONE_UNKNOWN


def test_one_reliable_witness_proves_a_loss_beside_a_doubtful_one(accounted):
    both = "file = 'missing'\n[[witness]]\ncommand = 'echo a'"
    assert accounted(both) == (Exit.BROKEN, {"lost": 1, "incomplete": 1})


def test_a_pipeline_that_hides_its_failure_loses_nothing(accounted):
    assert accounted("command = 'cat missing | sort'", cause="no conoce ninguna") == ALL_UNKNOWN


def test_a_missing_database_is_named_and_not_created(accounted, tmp_path):
    with pytest.raises(ConfigurationError, match=r"no existe: .*shop\.sqlite3"):
        accounted("sql = 'SELECT 1'\ndatabase = 'sqlite:///shop.sqlite3'")
    assert not (tmp_path / "shop.sqlite3").exists()


@pytest.mark.parametrize(
    ("scheme", "module", "package"),
    [("postgresql+psycopg2", "psycopg2", "psycopg2-binary"), ("mysql+pymysql", "pymysql", "pymysql")],
)
def test_a_missing_sql_driver_is_named_with_its_install_command(scheme, module, package, monkeypatch):
    monkeypatch.setitem(sys.modules, module, None)
    with pytest.raises(ConfigurationError) as caught:
        SqlWitness(f"{scheme}://ana:hidden@127.0.0.1:1/shop", "SELECT 1", Path())(["a"])
    assert install_command(package) in str(caught.value)


@pytest.mark.parametrize(("key", "write"), [("done:{id}", ("SET", "done:a", "1")), ("done", ("RPUSH", "done", "a"))])
def test_a_key_witness_on_the_wrong_database_is_named(key, write, accounted, server):
    store.command(f"{server}/2", *write)
    cause = f"ninguna clave «{key}» en la base de datos 1"
    assert accounted(f"redis = '{server}/1'\nkey = '{key}'", cause=cause) == ALL_UNKNOWN
    assert accounted(f"redis = '{server}/2'\nkey = '{key}'") == ONE_LOST
    assert accounted(f"redis = 'redis://127.0.0.1:1/2;{server}/2'\nkey = '{key}'") == ONE_LOST  # kombu's spelling


def test_the_other_requests_of_the_journal_vouch_for_a_key_witness(accounted, server, tmp_path):
    store.command(server, "SET", "done:a", "1")
    (tmp_path / "ids").write_text("b/1\n")
    assert accounted(f"redis = '{server}'\nkey = 'done:{{id}}'", "--ids", tmp_path / "ids") == (
        Exit.BROKEN,
        {"lost": 1},
    )


@pytest.mark.parametrize(("seconds", "expected"), [("30", ONE_UNKNOWN), ("86400", ONE_LOST)])
def test_a_key_that_may_have_expired_proves_no_loss(seconds, expected, accounted, server):
    store.command(server, "SET", "done:a", "1", "EX", seconds)
    assert accounted(f"redis = '{server}'\nkey = 'done:{{id}}'") == expected


class Orders(Handler):
    """Answers as the first part of the path says; `a` is shipped wherever the witness may see it."""

    def do_GET(self):
        _root, way, order = self.path.split("/")
        is_known = (self.headers["Authorization"], self.headers["X-Shop"]) == ("Bearer key", "7")
        if way == "private":
            self.answer((200 if order in ("a", "b%2F1") else 404) if is_known else 401, {})
        elif way == "page":
            self.answer(200, "<html>Sign in</html>", "text/html")
        elif way == "login":
            self.send_response(302)
            self.send_header("Location", "/page/login")
            self.send_header("Content-Length", "0")
            self.end_headers()
        else:
            self.answer(200 if order == "a" else int(way), {"state": "shipped"})


@pytest.mark.parametrize(
    ("way", "more", "expected", "cause"),
    [
        ("private", "", ALL_UNKNOWN, "responde 401"),
        ("private", "token = 'key'\nheaders = { X-Shop = '7' }", (Exit.MET, {"done": 2}), ""),
        ("403", "", ONE_UNKNOWN, "responde 403"),
        ("429", "", ONE_UNKNOWN, "responde 429"),
        ("503", "", ONE_UNKNOWN, "responde 503"),
        ("404", "", ONE_LOST, ""),
        ("login", "", ALL_UNKNOWN, "redirige"),
        ("page", "", ALL_UNKNOWN, "confirma cualquier id"),  # else both would be done
        ("page", "where = { '/state' = 'shipped' }", ALL_UNKNOWN, "no con JSON"),
        ("200", "where = { '/status' = 'shipped' }", ALL_UNKNOWN, "revise «url» y «where»"),
    ],
)
def test_a_url_witness_says_yes_no_or_nothing(way, more, expected, cause, accounted):
    with serving(handler=Orders) as web:
        url = web.url.replace("/status", f"/{way}/{{id}}")
        assert accounted(f"url = '{url}'\n{more}", cause=cause) == expected


def test_check_names_the_cause_of_a_silent_witness(tmp_path, monkeypatch):
    monkeypatch.setattr(collect, "_POLL_INTERVAL", 0.01)
    with serving(handler=Orders) as web:
        file = write_experiment(tmp_path, f"[[witness]]\nurl = '{web.url.replace('/status', '/private/{id}')}'")
        output = CliRunner().invoke(check.command, [str(file), "--wait", "0"]).output
    assert "responde 401" in output
    assert "perdida" not in output


@pytest.mark.parametrize(
    ("witness", "cause"), [("file = 'missing'", "missing no existe"), ("command = 'exit 5'", "terminó con el código 5")]
)
def test_a_load_with_an_unreadable_witness_is_inconclusive(witness, cause, tmp_path, monkeypatch):
    monkeypatch.setattr(collect, "_POLL_INTERVAL", 0.01)
    done = load(tmp_path, f"[[witness]]\n{witness}")
    reconciliation = records.DECODER.decode((done.folder / run_folder.RECONCILIATION).read_text())
    assert (done.exit, reconciliation["cut"], reconciliation["lost"]["count"]) == (Exit.INCONCLUSIVE, 3, 0)
    assert cause in reconciliation["notes"][0]


def test_tasks_put_under_a_forgotten_prefix_are_unknown_and_no_outage(server, tmp_path, monkeypatch):
    monkeypatch.setattr(collect, "_POLL_INTERVAL", 0.01)
    declare(f"{server}/1", global_keyprefix="shop:")
    write_journal(tmp_path, earlier=DONE)
    text = f"[put]\ntask = 'shop.pay'\n[app]\nbroker = '{server}/1'\n[require]\ndeadline = '1ms'"
    done = load(tmp_path, text, requests=40)
    assert (done.exit, done.summary["accounting"]["cut"]) == (Exit.INCONCLUSIVE, 40)
    assert "bajo el prefijo «shop:»" in " ".join(done.summary["run"]["warnings"])


def test_a_run_says_why_requests_are_unknown(server, tmp_path, monkeypatch):
    monkeypatch.setattr(collect, "_POLL_INTERVAL", 0.01)
    write_journal(tmp_path, good=DONE, waits=DONE[:1])
    evidence = ApplicationEvidence(
        read_system(write_experiment(tmp_path, f"[app]\nbroker = '{server}/1'"), {}.get), Settings()
    )
    evidence.gather(tmp_path, ["good", "waits"], settle=SettleLimits(0), console=Console(quiet=True))
    cause, requests = records.DECODER.decode((tmp_path / run_folder.RECONCILIATION).read_text())["notes"]
    assert "en la base de datos 0, no en la 1" in cause
    assert requests.startswith("1 sin saberse: shop.pay: ")


@pytest.mark.parametrize("doubtful_tasks", [[None, "ship"], ["charge", "ship"]], ids=["once", "at two tasks"])
def test_a_request_that_is_caught_between_two_processes_is_polled_again(doubtful_tasks, monkeypatch):
    endings = [
        Ending(Outcome.LOST, Stage.HANDED_OVER, task) if task else Ending(Outcome.UNDER_WAY, Stage.RUNNING, "charge")
        for task in doubtful_tasks
    ]
    snapshots = iter(Account({"a": ending}, {}, 0) for ending in [*endings, Ending(Outcome.DONE, task="ship")])
    monkeypatch.setattr(collect, "_POLL_INTERVAL", 0.01)
    monkeypatch.setattr(collect, "take_account", lambda *_arguments: next(snapshots))
    assert collect.wait_for_account(Journals(()), collect.AccountQuery(wait=300)).endings["a"].fate is Outcome.DONE


@pytest.mark.parametrize("seen_before", [DONE[:3], ()], ids=["running", "not journaled yet"])
def test_a_request_that_ends_while_a_slow_witness_answers_has_its_times(seen_before, server, tmp_path, monkeypatch):
    class Slow(Handler):
        def do_GET(self):
            journal.write_bytes(whole)
            self.answer(200, {})

    monkeypatch.setattr(collect, "_POLL_INTERVAL", 0.01)
    monkeypatch.setattr(collect, "is_running", lambda _process: True)
    journal = write_journal(tmp_path, old=DONE, a=DONE) / "host.1.tsv"
    whole = journal.read_bytes()
    journal.write_bytes(b"".join(whole.splitlines(keepends=True)[: len(DONE) + len(seen_before)]))
    with serving(handler=Slow) as web:
        text = f"[app]\nbroker = '{server}'\n[[witness]]\nurl = '{web.url}/{{id}}'"
        evidence = ApplicationEvidence(read_system(write_experiment(tmp_path, text), {}.get), Settings())
        assert evidence.account(["a"], 30).tasks["a"].ended > 0


def test_the_command_line_adds_to_and_overrides_an_experiment_file(accounted, server, tmp_path):
    assert accounted("") == (Exit.MET, {"done": 2})
    assert accounted("", "--witness", "echo a") == ONE_LOST
    assert accounted("command = 'echo a; echo b/1'", "--witness", "echo a") == ONE_LOST
    (tmp_path / "other").mkdir()
    other = write_journal(tmp_path / "other", good=DONE, sent=DONE[:1], running=DONE[:3])
    assert accounted("", other)[1] == {"done": 1, "lost": 1, "under_way": 1}
    assert accounted("", other, "--prefix", "x:", cause="sin el prefijo «x:»")[0] == Exit.INCONCLUSIVE
    assert accounted("", other, "--broker", f"{server}/4", cause="no en la 4")[0] == Exit.INCONCLUSIVE
    written = time.monotonic()
    wait_until(lambda: time.monotonic() > written + 1, timeout=5)
    assert accounted("", other, "--longest", "1s")[1] == {"done": 1, "lost": 2}


def test_a_file_without_an_application_is_accounted_by_its_witnesses(tmp_path):
    file = write_experiment(tmp_path, "[[witness]]\ncommand = 'echo a'")
    with pytest.raises(ConfigurationError, match="--ids"):
        run_account(tmp_path, "--experiment", file)
    (tmp_path / "ids").write_text("a\n")
    assert run_account(tmp_path, "--experiment", file, "--ids", tmp_path / "ids")[::2] == (Exit.MET, {"done": 1})


def test_journals_that_know_none_of_the_ids_prove_no_loss(accounted, tmp_path):
    (tmp_path / "ids").write_text("17\n18\n")
    assert accounted("", "--ids", tmp_path / "ids", cause="ningún diario conoce") == ALL_UNKNOWN


def test_an_id_whose_name_is_written_later_is_waited_for(tmp_path):
    query = "known_as = { sql = 'SELECT * FROM names', database = 'sqlite:///names' }"
    evidence = ApplicationEvidence(read_system(write_experiment(tmp_path, f"[request]\n{query}"), {}.get), Settings())
    with closing(sqlite3.connect(tmp_path / "names", isolation_level=None)) as database:
        database.execute("CREATE TABLE names AS SELECT 1 AS own, NULL AS theirs")
        assert evidence.known_as(["1"]) == {"1": "1"}

        def write_after_the_first_query():
            database.execute("UPDATE names SET theirs = 'task'")
            return False

        assert evidence.known_as(["1"], 30, write_after_the_first_query) == {"1": "task"}


def backend(url, **options):
    app = Celery(backend=url, set_as_current=False)
    app.conf.result_backend_transport_options = options
    return app.backend


@pytest.mark.parametrize(
    ("url", "options"),
    [
        ("{server}/1", {}),
        ("{server}/1", {"global_keyprefix": "shop"}),
        ("db+sqlite:///{folder}/r", {}),
        ("file://{folder}", {}),
    ],
)
def test_a_result_backend_gives_each_tasks_state(url, options, server, tmp_path, monkeypatch):
    monkeypatch.setattr(collect, "_POLL_INTERVAL", 0.01)
    url = url.format(server=server, folder=tmp_path)
    results = backend(url, **options)
    results.mark_as_done("good", 1)
    results.mark_as_failure("bad", ValueError())
    results.mark_as_revoked("revoked")
    (tmp_path / "ids").write_text("good\nbad\nrevoked\nexpired\n")
    prefix = "transport_options = { global_keyprefix = 'shop' }" if options else ""
    file = write_experiment(tmp_path, f"[[witness]]\nresult_backend = '{url}'\n{prefix}")
    code, _output, fates = run_account(tmp_path, "--experiment", file, "--ids", tmp_path / "ids")
    assert (code, fates) == (Exit.INCONCLUSIVE, {"done": 1, "failed": 2, "incomplete": 1})


def test_the_table_of_django_celery_results_is_found(accounted, tmp_path):
    write_journal(tmp_path, a=DONE, b=FAILED)
    with closing(sqlite3.connect(tmp_path / "django")) as database, database:
        database.execute("CREATE TABLE django_celery_results_taskresult (task_id, status)")
        database.execute("INSERT INTO django_celery_results_taskresult VALUES ('a', 'FAILURE'), ('b', 'FAILURE')")
    assert accounted("result_backend = 'db+sqlite:///django'", cause="se contradicen") == (Exit.BROKEN, {"failed": 2})
    with pytest.raises(ConfigurationError, match="no tiene la tabla other"):
        accounted("result_backend = 'db+sqlite:///django'\ntable = 'other'")


def test_an_expired_result_is_no_loss(accounted, server):
    assert accounted("", "--result-backend", server, cause="result_expires") == (Exit.MET, {"done": 2})


def test_a_pickled_result_is_not_loaded(accounted, server):
    store.connect(server).set("celery-task-meta-a", pickle.dumps({"status": "FAILURE"}))
    assert accounted(f"result_backend = '{server}'", cause="no son JSON") == (Exit.MET, {"done": 2})


@pytest.mark.parametrize(
    ("last", "state"), [("SUCCESS", TaskState.SUCCEEDED), ("FAILURE", TaskState.FAILED), (None, TaskState.UNFINISHED)]
)
def test_without_journals_a_result_counts_with_the_tasks_that_it_sent(last, state, tmp_path):
    app = Celery(set_as_current=False)
    group = app.GroupResult("group", [app.AsyncResult("last")]).as_tuple()
    stored = {"first": ("SUCCESS", [app.AsyncResult("next").as_tuple()]), "next": ("SUCCESS", [group])}
    for name, (status, children) in (stored | ({"last": (last, [])} if last else {})).items():
        (tmp_path / f"celery-task-meta-{name}").write_text(json.dumps({"status": status, "children": children}))
    assert ResultBackends([("files", make_folder_reader(tmp_path))])(["first"], with_children=True) == {"first": state}


RAISING = """
import os
from celery import Celery

app = Celery("shop", broker=os.environ["BROKER_URL"], backend=os.environ["BROKER_URL"])


@app.task(name="shop.pay")
def pay():
    raise ValueError
"""


@pytest.mark.extended
def test_a_load_whose_tasks_all_raise_has_36_failed_although_each_has_a_result_key(server, tmp_path):
    (tmp_path / "shop.py").write_text(RAISING)
    variables = environment(tmp_path, BROKER_URL=server, CELERY_LOADER="celery_accounting.loader:Loader")
    text = (
        f"[put]\ntask = 'shop.pay'\n[app]\nbroker = '{server}'\njournals = 'journal'\n"
        f"[[witness]]\nredis = '{server}'\nkey = 'celery-task-meta-{{id}}'"
    )
    with worker("shop", variables, "-P", "solo", output=tmp_path / "worker.txt"):
        wait_until(lambda: "ready." in (tmp_path / "worker.txt").read_text(), timeout=60)
        done = load(tmp_path, text, requests=36, settle=90)
    accounting = done.summary["accounting"]
    assert (accounting["available"], accounting["unanswered"], done.exit) == (0, 36, Exit.NOT_MET)
    assert not any("falta la publicación" in warning for warning in done.summary["run"]["warnings"])
