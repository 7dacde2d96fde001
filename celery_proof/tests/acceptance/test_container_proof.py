"""`diagnose --prove` and `faults run` through a table's commands. The containers are namespaces of another user."""

import json
import os
import subprocess
import sys

import pytest
import redis

from celery_proof.tests.support.composed import composed_app, list_commands
from celery_proof.tests.support.crashed import LATE, _format_table, list_outcomes
from experimento.causes.catalogue import Diagnosis
from experimento.exits import Exit
from experimento.faults.inject.sandbox import compile_library
from experimento.supervision import rollback
from tests.support import compose, forks
from tests.support.waiting import wait_until


@pytest.fixture
def app(tmp_path):
    with composed_app(tmp_path) as deployment:
        yield deployment


def run(app, *words):
    return forks.run(app.make_command(*words), cwd=app.folder, env=app.environment, timeout=600)


def list_causes(report, step):
    return [finding.diagnosis for row in report.crashes if row.point.step == step for finding in row.findings]


def test_a_container_of_another_user_has_the_rows_of_a_local_worker(app):
    app.start_redis_container()
    app.deploy_container(wrapper="{}; true", grace=2)
    assert run(app, "check").returncode == Exit.MET
    done, report = app.prove()
    assert (done.returncode, app.list_wrong_rows(report)) == (Exit.NOT_MET, []), done.stdout + done.stderr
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
    assert list_causes(report, "started") == [Diagnosis.KILLED_CHILD, Diagnosis.EARLY_ACK]
    assert list_causes(report, "running") == [Diagnosis.SIGNAL_SWALLOWED]
    assert "PID" not in done.stdout.splitlines()[-1]
    assert [worker.can_pause for worker in app.list_workers()] == [False]
    assert not list(app.folder.glob("journal/pause*"))


@pytest.mark.slow
@pytest.mark.parametrize(("grace", "outcome", "causes"), [(3, "lost", [Diagnosis.GRACE_EXCEEDED]), (60, "once", [])])
def test_a_deploy_has_the_grace_period_of_the_engine(app, grace, outcome, causes):
    app.start_redis()
    app.deploy_container("slow", grace=grace)
    done, report = app.prove()
    assert app.list_wrong_rows(report) == [], done.stdout + done.stderr
    assert (list_outcomes(report)["single running deploy"], list_causes(report, "running")) == (outcome, causes)
    assert ("El plazo de gracia es de 3 s" in " ".join(done.stdout.split())) == bool(causes)


@pytest.mark.slow
@pytest.mark.parametrize(("pool", "seconds"), [("prefork", -3), ("prefork", 3), ("threads", 0), ("solo", 0)])
def test_every_row_is_right_although_the_containers_clock_differs(app, pool, seconds):
    (app.folder / "clock").write_text(str(seconds))
    clock = f"LD_PRELOAD={compile_library('wall_clock', app.folder)} WALL_CLOCK=clock"
    app.start_redis_container("--appendonly", "yes", has_exec=False)
    app.deploy_container("chain" if seconds else "single", pool, wrapper=f"exec env {clock} {{}}", config=LATE)
    done, report = app.prove()
    assert len(report.crashes) > 5, done.stdout + done.stderr
    assert app.list_wrong_rows(report) == [], done.stdout + done.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fault", "wrapper", "cause"),
    [
        ("worker-kill", "", "early_ack"),
        ("worker-kill-busy", "", "early_ack"),
        ("worker-kill-child", "", "killed_child"),
        ("worker-deploy", "", "grace_exceeded"),
        ("worker-deploy", "{}; true", "signal_swallowed"),
    ],
)
def test_a_fault_under_load_names_its_cause_and_leaves_the_container_running(app, fault, wrapper, cause):
    app.start_redis()
    app.deploy_container("slow", wrapper=wrapper, grace=2, witness="")
    done = run(app, "faults", "run", fault, "--rate", "20/min", "--duration", "12", "--settle", "20s")
    (summary,) = app.folder.glob("runs/**/summary.json")
    causes = {finding["diagnosis"] for finding in json.loads(summary.read_text())["accounting"]["diagnoses"]}
    assert cause in causes, done.stdout + done.stderr
    assert len(app.list_workers()) == 1


def test_a_recreated_containers_old_settings_do_not_count(app):
    app.start_redis("--appendonly", "yes")
    app.deploy_container()
    assert run(app, "check").returncode == Exit.MET
    run(app, "diagnose")
    assert Diagnosis.EARLY_ACK in {risk.diagnosis for risk in app.read_report().risks}
    app.run(list_commands("worker")["kill"])  # by its user, so it records no end
    app.deploy_container(config=LATE)
    run(app, "diagnose")
    assert Diagnosis.EARLY_ACK not in {risk.diagnosis for risk in app.read_report().risks}
    app.run(list_commands("worker")["stop"])
    run(app, "diagnose")
    assert Diagnosis.EARLY_ACK not in {risk.diagnosis for risk in app.read_report().risks}
    assert "container_down" in {note.code for note in app.read_report().notes}


def test_commands_that_name_another_container_leave_everything_running(app):
    app.start_redis_container()
    app.deploy_container(pool="solo", process={"kill": list_commands("broker")["kill"]})
    done, report = app.prove()
    assert "proof_aborted" in {note.code for note in report.notes}, done.stdout + done.stderr
    assert redis.Redis.from_url(app.redis).ping()
    assert [worker.can_pause for worker in app.list_workers()] == [False]
    with (app.folder / "experiment.toml").open("a") as file:
        file.write(_format_table("process", name="mailer", **list_commands("worker")))
    assert "entran en el mismo contenedor" in " ".join(run(app, "check").stdout.split())


def test_the_undo_record_of_a_killed_proof_starts_the_container_without_pauses(app):
    app.start_redis()
    kill = f"{list_commands('worker')['kill']} && touch killed && while [ -e killed ]; do sleep 0.1; done"
    app.deploy_container(pool="solo", process={"kill": kill})
    argv = app.make_command("diagnose", "--prove", "--no-errors")
    with subprocess.Popen(argv, cwd=app.folder, env=app.environment, stdout=subprocess.DEVNULL) as proof:
        try:
            wait_until((app.folder / "killed").exists, 120)
        finally:
            proof.kill()
    (app.folder / "killed").unlink()
    (record,) = app.folder.glob("var/**/undo-*.json")
    assert record.stat().st_mode & 0o077 == 0
    assert rollback.replay(app.folder / "var") == ["Se ha deshecho el fallo «worker-crash»."]
    assert [worker.can_pause for worker in wait_until(app.list_workers, 60)] == [False]


def test_a_redis_container_that_would_forget_its_append_only_file_is_not_killed_and_a_worker_keeps_its_pauses(app):
    app.start_redis_container()
    app.deploy_container(pool="solo", CELERY_ACCOUNTING_PAUSES="1")
    client, before = redis.Redis.from_url(app.redis), app.read_state("broker")
    client.config_set("appendonly", "yes")
    done, report = app.prove()
    (row,) = (row for row in report.crashes if row.point.step == "queued")
    assert (row.outcome, "appendonly yes" in row.why) == ("unknown", True), done.stdout + done.stderr
    assert app.read_state("broker") == before
    assert [worker.can_pause for worker in app.list_workers()] == [True]


INSPECT = """
import datetime, json, psutil, sys
pid = json.load(open("worker.state"))["pid"]
started = datetime.datetime.fromtimestamp(psutil.Process(pid).create_time(), datetime.UTC)
print(pid if "Pid" in sys.argv[3] else "c0ffee" * 10 + " " + json.dumps(started.isoformat()))
"""


@pytest.mark.slow
def test_a_container_that_is_found_by_its_pid_may_run_as_another_user(app, monkeypatch):
    (app.folder / "docker").write_text(f"#!{sys.executable}{INSPECT}")
    (app.folder / "docker").chmod(0o755)
    monkeypatch.setenv("PATH", f"{app.folder}{os.pathsep}{os.environ['PATH']}")
    app.start_redis()
    app.deploy_container(process={"container": "worker", "stop": "", "kill": "", "exec": ""})
    done, report = app.prove()
    assert app.list_wrong_rows(report) == [], done.stdout + done.stderr
    assert list_outcomes(report)["single started worker_kill"] == "lost"
    assert [worker.can_pause for worker in app.list_workers()] == [False]


@pytest.mark.slow
def test_a_container_that_does_not_get_the_pause_variable_is_killed_under_load(app):
    app.start_redis("--appendonly", "yes")
    wrapper = "exec env -u CELERY_ACCOUNTING_PAUSES {}"
    app.deploy_container("slow", "threads", wrapper=wrapper, grace=2, tables='[load]\nsettle = "10s"\n')
    done, report = app.prove("--rate", "15/min", "--duration", "12s")
    assert "CELERY_ACCOUNTING_PAUSES=1" in done.stdout
    assert {proof.fault: (proof.error, proof.counts.get("lost", 0) > 0) for proof in report.proofs} == {
        "nothing": ("", False),
        "worker-kill-busy": ("", True),
        "worker-deploy": ("", True),
    }, done.stdout + done.stderr
    assert compose.find_init(app.read_state())
