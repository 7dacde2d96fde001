"""`diagnose --prove` on real workers. The application's own database is the truth for every row."""

import json
import signal
import subprocess
import sys
from itertools import product
from xml.etree import ElementTree as ET

import psutil
import pytest
import redis

from celery_proof.diagnosis import history
from celery_proof.tests.support.crashed import EARLY, LATE, crashed_app, list_outcomes
from experimento.causes.catalogue import Diagnosis
from experimento.exits import Exit
from tests.support import forks
from tests.support.packaging import share_celery
from tests.support.rabbitmq import virtual_host
from tests.support.waiting import wait_until

SOUND = LATE | {"broker_transport_options": {"visibility_timeout": 200}}


@pytest.fixture
def app(tmp_path):
    with crashed_app(tmp_path) as deployment:
        yield deployment


@pytest.fixture(scope="module")
def rabbit_url():
    with virtual_host() as url:
        yield url


@pytest.fixture(scope="module")
def old_python():
    return share_celery("5.2")


def list_causes(report, step):
    return [finding.diagnosis for row in report.crashes if row.point.step == step for finding in row.findings]


def test_each_crash_of_a_task_with_celerys_defaults_has_its_outcome_and_cause(app):
    app.start_redis(is_named=True)
    app.deploy(wrap="exec sh -c '{}; true'", process={"wrapper": "^sh -c"}, RAISING_HOOK="1")
    done, report = app.prove()
    assert done.returncode == Exit.NOT_MET, done.stdout + done.stderr
    assert list_outcomes(report) == {
        "none baseline": "once",
        "single queued broker_kill": "lost",
        "single reserved worker_kill": "held",
        "single started child_kill": "failed",
        "single started worker_kill": "lost",
        "single finished child_kill": "failed",
        "single finished worker_kill": "once",
        "single stored child_kill": "once",
        "single stored worker_kill": "once",
        "single running deploy": "lost",
    }
    assert list_causes(report, "queued") == [Diagnosis.BROKER_RESTART]
    assert list_causes(report, "started") == [Diagnosis.KILLED_CHILD, Diagnosis.EARLY_ACK]
    assert list_causes(report, "running") == [Diagnosis.SIGNAL_SWALLOWED]
    assert "[9/9]" in done.stdout
    assert "retenida 1 h" in done.stdout
    assert [worker.can_pause for worker in app.list_workers()] == [False]
    assert not list(app.folder.glob("journal/pause*"))
    (folder,) = app.folder.glob(f"runs/*/{history.PAGE}")
    page = folder.read_text("utf-8")
    assert all(text in page for text in ('href="#early_ack"', 'id="early_ack"'))
    cases = {case.get("name"): case for case in ET.parse(folder.with_name(history.JUNIT)).iter("testcase")}  # noqa: S314
    assert cases["single · empezada · trabajador"].find("failure").get("message") == "perdida"
    assert cases["single · resultado guardado · trabajador"].find("failure") is None


def test_late_acknowledgement_repeats_an_insert_and_another_clients_message_stays_held(app):
    app.start_redis("--appendonly", "yes")
    client = redis.Redis.from_url(app.redis)
    foreign = {"headers": {"id": "foreign"}, "properties": {"delivery_info": {}}}
    client.hset("unacked", "tag", json.dumps([foreign, "", app.folder.name]))
    client.zadd("unacked_index", {"tag": client.time()[0]})
    app.deploy(config=LATE, pool="threads")
    done, report = app.prove()
    assert (done.returncode, app.list_wrong_rows(report)) == (Exit.NOT_MET, []), done.stdout + done.stderr
    assert list_outcomes(report)["single finished worker_kill"] == "effect_twice held"
    assert Diagnosis.NOT_IDEMPOTENT in list_causes(report, "finished")
    assert client.hkeys("unacked") == [b"tag"]


@pytest.mark.slow
@pytest.mark.parametrize(("witness", "code"), [("sql", Exit.MET), ("backend", Exit.INCONCLUSIVE)])
def test_a_body_that_ran_twice_is_harmless_only_if_a_witness_counts_one_effect(app, witness, code):
    app.start_redis("--appendonly", "yes", is_named=True)
    app.deploy(config=SOUND, backend=True, witness=witness, IDEMPOTENT="1")
    done, report = app.prove()
    assert (done.returncode, app.list_wrong_rows(report)) == (code, []), done.stdout + done.stderr
    assert list_outcomes(report)["single finished worker_kill"] == "ran_twice held"
    assert ("[[witness]]" in done.stdout) == (witness == "backend")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("process", "outcome", "causes"),
    [
        ({"grace": "2s"}, "lost", [Diagnosis.GRACE_EXCEEDED]),
        ({"grace": "60s"}, "once", []),  # the remedy
        ({"grace": "60s", "sigterm": "all"}, "failed", [Diagnosis.POOL_SIGNALLED]),
    ],
)
def test_the_causes_of_a_deploys_harm_are_told_apart(app, process, outcome, causes):
    app.start_redis()
    app.deploy("slow", process=process)
    done, report = app.prove()
    assert app.list_wrong_rows(report) == [], done.stdout + done.stderr
    assert (list_outcomes(report)["single running deploy"], list_causes(report, "running")) == (outcome, causes)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fault", "wrap", "cause"),
    [
        ("worker-deploy", "exec {}", "grace_exceeded"),
        ("worker-deploy", "exec sh -c '{}; true'", "signal_swallowed"),
        ("worker-deploy-all", "exec {}", "pool_signalled"),
    ],
)
def test_a_deploy_under_load_names_its_cause(app, fault, wrap, cause):
    app.start_redis()
    app.deploy("slow", wrap=wrap, process={"grace": "2s", "wrapper": "^sh -c" * ("sh -c" in wrap)}, witness="")
    argv = app.make_command("faults", "run", fault, "--rate", "20/min", "--duration", "12", "--settle", "15s")
    done = forks.run(argv, cwd=app.folder, env=app.environment)
    (summary,) = app.folder.glob("runs/**/summary.json")
    causes = {finding["diagnosis"] for finding in json.loads(summary.read_text())["accounting"]["diagnoses"]}
    assert cause in causes, done.stdout + done.stderr
    assert causes.isdisjoint({"early_ack", "task_error"})
    assert len(app.list_workers()) == 1


def test_a_second_run_that_hits_its_own_unique_key_is_blamed_and_the_worker_keeps_its_environment(app):
    app.start_redis("--appendonly", "yes")
    app.deploy(config=SOUND, process={"wrapper": "^no-such-shell"}, UNIQUE="1", ONLY_IN_WORKER="kept")
    before = psutil.Process(app.list_workers()[0].pid).environ()
    environment = {name: value for name, value in app.environment.items() if name not in ("UNIQUE", "ONLY_IN_WORKER")}
    options = {"cwd": app.folder, "env": environment | {"BROKER_URL": app.redis.replace("/0", "/5")}, "timeout": 1_200}
    assert "no coincide con ningún proceso" in forks.run(app.make_command("check"), **options).stdout
    done, report = forks.run(app.make_command("diagnose", "--prove", "--no-errors"), **options), app.read_report()
    rows = [row for row in report.crashes if row.point.step == "finished"]
    assert [row.outcome for row in rows] == ["failed", "failed"], done.stdout + done.stderr
    assert {(one.diagnosis, one.remedy.value) for row in rows for one in row.findings} == {
        (Diagnosis.NOT_IDEMPOTENT, "accept_repeat")
    }
    assert "IntegrityError" in done.stdout
    assert "wrapper" in next(row.why for row in report.crashes if row.point.step == "running")
    (worker,) = app.list_workers()
    assert psutil.Process(worker.pid).environ() | {"SHLVL": ""} == before | {"SHLVL": ""}


def test_an_old_start_does_not_undo_a_variable_and_a_changed_option_is_reported(app):
    app.start_redis()
    app.deploy(config=LATE, pool="threads", ADDED="a b")
    file, stale = app.folder / "experiment.toml", "cd . && exec env -u ADDED \\\\\\n CONFIG='{}' NEW=1 "
    file.write_text(file.read_text().replace('start = "exec ', f'start = "{stale}').replace("-P threads", "-P solo"))
    done, report = app.prove()
    (worker,) = app.list_workers()
    environment = psutil.Process(worker.pid).environ()
    assert (worker.defaults.acks_late, environment["ADDED"], environment["NEW"]) == (True, "a b", "1"), done.stdout
    assert [note.values for note in report.notes] == [{"settings": "pool"}]


def test_a_task_that_no_witness_sees_is_lost_with_its_broker(app):
    app.start_redis(is_named=True)
    witness = "[[witness]]\nsql = \"SELECT request FROM log WHERE kind = 'effect' AND name = 'first'\"\n"
    app.deploy("chain", pool="threads", witness="", tables=witness + 'database = "sqlite:///app.db"\n')
    done, report = app.prove("--task", "last")
    assert list_outcomes(report)["last queued broker_kill"] == "lost", done.stdout + done.stderr
    assert list_causes(report, "queued") == [Diagnosis.BROKER_RESTART]


@pytest.mark.slow
def test_a_cold_shutdown_is_no_error_of_the_task(app):
    app.start_redis()
    app.deploy("slow", {"worker_soft_shutdown_timeout": 1}, REMAP_SIGTERM="SIGQUIT")
    done, report = app.prove()
    assert list_causes(report, "running") == [Diagnosis.COLD_SHUTDOWN], done.stdout + done.stderr


def test_a_proof_that_gives_up_on_a_slow_start_leaves_a_worker_without_pauses(app):
    app.start_redis()
    wrap = 'test -z "$CELERY_ACCOUNTING_PAUSES" || sleep 25; exec {}'
    app.deploy(pool="solo", wrap=wrap, process={"start_timeout": "20s"})
    done, _report = app.prove()
    assert "start_timeout" in done.stdout, done.stdout + done.stderr
    assert [worker.can_pause for worker in wait_until(app.list_workers, 60)] == [False]
    assert not [one for one in psutil.process_iter(["cmdline"]) if one.info["cmdline"] == ["sleep", "25"]]


def test_an_interrupt_leaves_one_worker_that_cannot_be_paused(app):
    app.start_redis()
    app.deploy(pool="solo")
    argv = app.make_command("diagnose", "--prove", "--no-errors")
    with subprocess.Popen(argv, cwd=app.folder, env=app.environment, stdout=subprocess.PIPE, text=True) as proof:
        assert any(line.startswith("[1/") for line in proof.stdout)
        proof.send_signal(signal.SIGTERM)
        output = proof.stdout.read()
    assert proof.returncode == Exit.INTERRUPTED, output
    assert [worker.can_pause for worker in app.list_workers()] == [False]
    assert not list(app.folder.glob("journal/pause*"))
    assert len(app.read_report().crashes) >= 2


@pytest.mark.slow
def test_a_worker_that_cannot_be_paused_is_killed_under_load_and_told_what_to_set(app):
    app.start_redis("--appendonly", "yes")
    app.deploy(config=EARLY, pool="threads", wrap="exec env -u CELERY_ACCOUNTING_PAUSES {}")
    with (app.folder / "experiment.toml").open("a") as file:
        file.write('[load]\nsettle = "5s"\n')
    done, report = app.prove()
    assert "CELERY_ACCOUNTING_PAUSES=1" in done.stdout
    assert [proof.fault for proof in report.proofs] == ["nothing", "worker-kill-busy", "worker-deploy"]
    assert report.crashes == ()
    wait_until(app.list_workers, 60)


POOLS, CANVASES = ("prefork", "solo", "threads", "gevent"), ("chain", "group", "chord", "retry")
GUARANTEES = (("early", ""), ("late", "1"), ("late", ""), ("early", "1"))  # acknowledgement, and idempotence
MATRIX = [  # every combination, each with one of the canvases in turn
    (*combination, CANVASES[(number + number // 4 + number // 16) % 4])
    for number, combination in enumerate(product(("5.7", "5.2"), ("redis", "rabbitmq"), POOLS, GUARANTEES))
]


@pytest.mark.slow
@pytest.mark.timeout(1_800)
@pytest.mark.parametrize("case", MATRIX, ids=lambda case: "-".join((*case[:3], *case[3], case[4])))
def test_every_row_is_right_and_the_same_in_a_second_run(tmp_path, request, case):
    version, broker, pool, (acknowledgement, idempotent), canvas = case
    python = sys.executable if version == "5.7" else str(request.getfixturevalue("old_python"))
    with crashed_app(tmp_path, request.getfixturevalue("rabbit_url") if broker == "rabbitmq" else "") as app:
        app.start_redis()
        config = LATE if acknowledgement == "late" else EARLY
        app.deploy(canvas, config, pool, python=python, backend=canvas == "chord", IDEMPOTENT=idempotent)
        tables = []
        for _run in range(2):
            done, report = app.prove()
            assert app.list_wrong_rows(report) == [], done.stdout + done.stderr
            # Celery 5.2's shutdown races with the messages that a task publishes during it.
            is_stable = {point: version != "5.2" or "deploy" not in point for point in list_outcomes(report)}
            tables.append({point: is_stable[point] and outcome for point, outcome in list_outcomes(report).items()})
        assert Diagnosis.UNDECIDED not in {one.diagnosis for row in report.crashes for one in row.findings}
        assert len(tables[0]) > 10
        assert tables[0] == tables[1]
