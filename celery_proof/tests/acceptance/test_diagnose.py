"""`diagnose` on a real application: the risks, their proof, and the comparison after the advised change."""

import json
import os
import re
import signal
import sys
from contextlib import suppress

import pytest
from click.testing import CliRunner

from celery_proof.cli import diagnose as diagnose_cli
from celery_proof.cli import diagnose_application
from celery_proof.diagnosis import history
from celery_proof.diagnosis.model import RiskState, judge_risks
from experimento.causes.catalogue import Diagnosis
from experimento.exits import Exit
from experimento.journal.worker_records import read_workers
from tests.support import forks
from tests.support.flawed import APP, flawed
from tests.support.waiting import wait_until

DEFAULTS = {"task_acks_late": False, "task_reject_on_worker_lost": False}
FILE = """
name = "app"
[app]
broker = "{url}"
journals = "journal"
[put]
task = "work"
kwargs = {{ seconds = 0.3 }}
[load]
settle = "{settle}s"
[[process]]
name = "worker"
pid_file = "worker.pid"
start = {start}
"""


@pytest.fixture
def app(tmp_path, monkeypatch):
    with flawed(tmp_path, redis_options=("--appendonly", "yes"), **DEFAULTS) as deployment:
        monkeypatch.setenv("BROKER_URL", deployment.url)  # the `celery` command prefers it to the configuration
        try:
            yield deployment
        finally:
            stop_workers(deployment)


def stop_workers(app):
    """Kill the workers, also those that a fault restarted."""
    with suppress(OSError, ValueError):
        os.killpg(int((app.folder / "worker.pid").read_text()), signal.SIGKILL)
    wait_until(lambda: not any(worker.is_alive for worker in read_workers([app.journal])), 30)


def deploy(app, settle):
    """Start a worker that records no effects, so that only a witness could count them."""
    (app.folder / "worker.pid").write_text(str(app.start_worker(CELERY_ACCOUNTING_EFFECTS="0").pid))
    start = json.dumps(forks.make_start(f"-m celery -A {APP} worker -c 2 --without-mingle", "worker.pid"))
    (app.folder / "experiment.toml").write_text(FILE.format(url=app.url, settle=settle, start=start))


def diagnose(app, *options):
    """Return the finished command and the diagnosis that it stored."""
    argv = [sys.executable, "-m", "experimento", "diagnose", "--experiment", "experiment.toml", *options]
    environment = app.environment(VAR_DIR=str(app.folder / "var"), RUNS_DIR=str(app.folder / "runs"))
    done = forks.run(argv, cwd=app.folder, env=environment)
    stored = [history.read_report(path.parent) for path in app.folder.glob(f"runs/*/{history.DOCUMENT}")]
    return done, max(stored, key=lambda report: report.time, default=None)


def states(report):
    return {verdict.diagnosis: verdict.state for verdict in judge_risks(report) if verdict.counts}


def test_without_prove_the_risks_are_listed_and_the_application_is_left_alone(app):
    deploy(app, settle=5)
    done, report = diagnose(app)
    assert done.returncode == Exit.NOT_MET, done.stderr
    assert states(report) == dict.fromkeys(
        (Diagnosis.EARLY_ACK, Diagnosis.KILLED_CHILD, Diagnosis.HELD), RiskState.PREDICTED
    )
    assert "Active `task_acks_late` y `task_reject_on_worker_lost`" in done.stdout
    assert [worker.is_alive for worker in read_workers([app.journal])] == [True]
    assert not app.events("received")
    assert not app.client.exists("celery")


def test_journals_without_settings_are_a_configuration_error(app):
    (app.folder / "experiment.toml").write_text(FILE.format(url=app.url, settle=5, start='"true"'))
    done, report = diagnose(app, "--prove")
    assert (done.returncode, report) == (Exit.USAGE, None)
    assert "ningún trabajador ha registrado sus ajustes" in done.stderr


def test_a_process_that_the_faults_left_dead_is_named(app, monkeypatch):
    deploy(app, settle=5)
    monkeypatch.chdir(app.folder)
    monkeypatch.setattr(diagnose_application, "run_proof", lambda *_arguments: stop_workers(app))
    options = ["--experiment", "experiment.toml", "--prove", "--runs", str(app.folder / "runs")]
    assert "«worker» ya no está en marcha" in CliRunner().invoke(diagnose_cli.command, options).output


def test_the_options_and_the_file_choose_between_crashes_and_errors(app, monkeypatch):
    deploy(app, settle=5)
    monkeypatch.chdir(app.folder)
    requests = []
    monkeypatch.setattr(diagnose_application, "run_proof", lambda _system, request, *_rest: requests.append(request))
    file = app.folder / "experiment.toml"
    original = file.read_text()

    def run(key, options):
        requests.clear()
        file.write_text(original.replace("[app]", f"[app]\n{key}"))
        words = ["--experiment", str(file), "--runs", str(app.folder / "runs"), *options.split()]
        return CliRunner().invoke(diagnose_cli.command, words).output

    for key, options, with_crashes, with_errors in [
        ("", "--prove", True, True),
        ("errors = false", "--prove", True, False),
        ("errors = false", "--prove --severity high", True, False),
        ("errors = false", "--prove --errors", True, True),
        ("", "--errors --task work", False, True),
        ("errors = true", "--prove", True, True),
        ("errors = true", "--prove --no-errors", True, False),
    ]:
        output = run(key, options)
        assert [(request.with_crashes, request.with_errors) for request in requests] == [(with_crashes, with_errors)]
        assert ("Añada `--errors`" in output) is not with_errors
        assert ("Las caídas de los procesos" in output) is not with_crashes
    assert "3 riesgos" in run("errors = true", "")
    assert not requests
    assert "--task requiere --prove, --errors u --overlaps" in run("errors = true", "--task work")
    assert "--rate requiere --prove" in run("", "--errors --rate 2/s")


def test_a_table_for_errors_accepts_no_risk_of_the_settings(app):
    deploy(app, settle=5)
    with (app.folder / "experiment.toml").open("a") as file:
        file.write('[[accept]]\ntask = "work"\noutcome = "lost"\nerrors = ["*"]\nreason = "optional"\n')
    _done, report = diagnose(app)
    assert [(table.errors, table.risks) for table in report.acceptances] == [(("*",), ())]
    assert any(risk.diagnosis is Diagnosis.EARLY_ACK and "work" in risk.tasks for risk in report.risks)


def test_the_losses_are_demonstrated_and_the_advised_change_removes_them(app):
    deploy(app, settle=20)
    done, before = diagnose(app, "--prove", "--no-errors")
    assert done.returncode == Exit.NOT_MET, done.stdout + done.stderr
    assert states(before)[Diagnosis.EARLY_ACK] is RiskState.DEMONSTRATED, done.stdout
    assert states(before)[Diagnosis.KILLED_CHILD] is RiskState.DEMONSTRATED, done.stdout

    assert f"«kill {(app.folder / 'worker.pid').read_text().strip()}»" in done.stdout
    wait_until(lambda: any(worker.is_alive for worker in read_workers([app.journal])), 60)
    stop_workers(app)
    app.client.flushall()  # the messages that the first kill left unacknowledged
    app.config = {"broker_transport_options": {"visibility_timeout": 15}}
    deploy(app, settle=120)
    done, after = diagnose(app, "--prove", "--no-errors", "--duration", "10")
    # No setting saves a message that Celery has popped from Redis and not yet recorded. A kill under load may hit one.
    losses = [finding for proof in after.proofs for finding in proof.findings if finding.outcome == "lost"]
    assert all("pop_gap" in [fact.code for fact in loss.evidence] for loss in losses), done.stdout
    assert states(after).keys() == {loss.diagnosis for loss in losses}, done.stdout + done.stderr
    assert done.returncode == (Exit.NOT_MET if losses else Exit.INCONCLUSIVE)
    assert {row.outcome.value for row in after.crashes} == {"once", "held", "ran_twice"}
    assert "[[witness]]" in done.stdout  # only one could tell whether a second run repeats the effect
    assert [proof.counts["done"] for proof in after.proofs] == [20, 20, 20 - len(losses), 20]
    page = re.sub(r"<td [^>]*>", "<td>", max(app.folder.glob(f"runs/*/{history.PAGE}")).read_text("utf-8"))
    assert '<th scope="row">task_acks_late</th><td>False</td><td>True</td>' in page
    assert "<td>Demostrado</td><td>Sin riesgo</td>" in page
    assert "<td>empezada</td><td>trabajador</td><td>perdida</td><td>retenida 15 s</td>" in page
