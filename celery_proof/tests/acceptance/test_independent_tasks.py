"""`diagnose --prove` on a request that publishes several independent tasks. The application's rows are the truth."""

import re
import shlex
import subprocess
import sys

import pytest

from celery_proof.diagnosis.model import UNCRASHED
from celery_proof.tests.support.crashed import EARLY, LATE, crashed_app, list_outcomes, live_only
from experimento.causes.catalogue import Diagnosis
from experimento.exits import Exit
from tests.support import forks
from tests.support.waiting import free_port, is_listening, wait_until

pytestmark = pytest.mark.early
SOUND = LATE | {"broker_transport_options": {"visibility_timeout": 200}}


@pytest.fixture
def app(tmp_path, request):
    with crashed_app(tmp_path) as deployment:
        deployment.use_recording(request).start_redis("--appendonly", "yes")
        yield deployment


def open_shop(app, tasks, *settings, **options):
    """Deploy the shop, whose request publishes `shop.idle` and these tasks. `witnessed` get a witness each."""
    start_shop(app, tasks, *settings, **options)
    app.effects = [name for name in tasks if name not in ("reminder", "once")]


@live_only
def start_shop(app, tasks, config=EARLY, pool="threads", *, witnessed=(), tables="", **options):
    for name in witnessed:
        query = f"SELECT request FROM log WHERE kind = 'effect' AND name = '{name}'"  # noqa: S608
        tables += f'[[witness]]\nname = "{name}"\nsql = "{query}"\ndatabase = "sqlite:///app.db"\n'
    app.deploy(config=config, pool=pool, witness="", tables=tables, **options)
    port, file = free_port(), app.folder / "experiment.toml"
    app.run(forks.make_start(f"-m celery_proof.tests.support.crash_app {port}"))
    wait_until(lambda: is_listening(port), 60)
    put = f'[put]\nurl = "http://127.0.0.1:{port}/{{id}}/{",".join(tasks)}"\nmethod = "POST"\n'
    file.write_text(re.sub(r"\[put\]\n(\w+ = .*\n)+", put, file.read_text()))


def list_uncrashed(report):
    return [note.values["tasks"] for note in report.notes if note.code in UNCRASHED]


def list_wrong_rows(app, report):
    """The application cannot show that `shop.idle` was lost, since it has no effect."""
    return [row for row in app.list_wrong_rows(report) if (row[0].task, row[1]) != ("shop.idle", "lost")]


def check(app):
    done = forks.run(app.make_command("check"), cwd=app.folder, env=app.environment)
    assert done.returncode == Exit.MET, done.stdout + done.stderr
    return " ".join(done.stdout.split())


def test_every_task_is_crashed_also_one_that_is_published_after_the_response(app):
    open_shop(app, ["mail", "late"])
    done, report = app.prove()
    assert (done.returncode, list_wrong_rows(app, report)) == (Exit.NOT_MET, []), done.stdout + done.stderr
    outcomes = list_outcomes(report)
    for task in ("shop.idle", "shop.mail", "shop.late"):
        steps = ("reserved", "started", "finished", "stored")
        assert [outcomes[f"{task} {step} worker_kill"] for step in steps] == ["held", "lost", "once", "once"]
    losses = [finding for row in report.crashes for finding in row.findings if finding.outcome == "lost"]
    assert {(finding.diagnosis, finding.task) for finding in losses} == {
        (Diagnosis.EARLY_ACK, task) for task in ("shop.idle", "shop.mail", "shop.late")
    }
    assert list_uncrashed(report) == []


def test_a_repeat_is_harmless_only_if_a_witness_sees_that_task(app):
    open_shop(app, ["mail", "invoice"], SOUND, witnessed=["invoice"], IDEMPOTENT="1")
    done, report = app.prove("--task", "mail", "--task", "shop.invoice")
    assert (done.returncode, list_wrong_rows(app, report)) == (Exit.INCONCLUSIVE, []), done.stdout + done.stderr
    repeats = {row.point.task: row.is_counted for row in report.crashes if row.point.step == "finished"}
    assert repeats == {"shop.mail": False, "shop.invoice": True}
    assert list_uncrashed(report) == ["`shop.idle`"]


@pytest.mark.parametrize("variable", [pytest.param("SILENT_WEB", marks=pytest.mark.recorded("silent_web")), "UNLINKED"])
def test_a_second_effect_is_blamed_on_the_task_that_had_it(app, variable):
    open_shop(app, ["mail"], SOUND, witnessed=["mail"], **{variable: "1"})
    done, report = app.prove("--task", "mail")
    assert (done.returncode, list_wrong_rows(app, report)) == (Exit.NOT_MET, []), done.stdout + done.stderr
    findings = {(finding.diagnosis, finding.task) for row in report.crashes for finding in row.findings}
    assert findings == {(Diagnosis.NOT_IDEMPOTENT, "shop.mail")}


def test_a_witness_may_know_an_effect_by_the_id_of_an_independent_task(app):
    query = "SELECT task.name FROM log task JOIN log effect USING (request) WHERE task.name IN :ids "
    query += "AND task.kind = 'task' AND effect.kind = 'effect' GROUP BY task.name, effect.rowid"
    open_shop(app, ["mail"], SOUND, tables=f'[[witness]]\nsql = "{query}"\ndatabase = "sqlite:///app.db"\n')
    assert "la conoce solo por el id de una de esas tareas" in check(app)
    done, report = app.prove("--task", "mail")
    assert list_wrong_rows(app, report) == [], done.stdout + done.stderr
    assert list_outcomes(report)["shop.mail finished worker_kill"] == "effect_twice held"


def test_a_second_call_of_one_task_is_crashed_too(app):
    open_shop(app, ["mail", "copy"], SOUND, witnessed=["mail", "copy"], IDEMPOTENT="1")
    done, report = app.prove("--task", "mail")
    assert (done.returncode, list_wrong_rows(app, report)) == (Exit.NOT_MET, []), done.stdout + done.stderr
    repeats = {row.point.call: row.outcome for row in report.crashes if row.point.step == "finished"}
    assert repeats == {1: "ran_twice", 2: "effect_twice"}
    assert "shop.mail (llamada 2)" in done.stdout


def test_a_chords_member_that_had_stored_its_result_is_not_lost(app):
    open_shop(app, ["thumbs"], SOUND, "prefork", backend=True, witnessed=["mail"], IDEMPOTENT="1")
    app.effects = ["mail"]
    done, report = app.prove("--task", "part")
    assert list_outcomes(report)["part published child_kill"] in ("once", "ran_twice"), done.stdout + done.stderr
    assert "lost" not in {row.outcome for row in report.crashes}


def test_another_clients_steady_task_is_not_crashed(app):
    open_shop(app, ["mail"])
    code = "import time\nfrom celery_proof.tests.support.crash_app import first\n"
    code += "while True:\n    first.delay()\n    time.sleep(0.9)"
    app.run(shlex.join(["exec", sys.executable, "-c", code]))
    wait_until(lambda: "first" in "".join(path.read_text() for path in app.folder.glob("journal/*.tsv")), 60)
    errors = (app.prove("--task", "none")[0].stderr for _try in range(3))  # one may fall within a request by chance
    assert any("Tiene: shop.idle, shop.mail." in " ".join(error.split()) for error in errors)


def test_a_kill_that_also_loses_another_task_names_it(app):
    open_shop(app, ["mail", "follower"], witnessed=["mail", "follower"])
    done, report = app.prove("--task", "mail")
    assert list_wrong_rows(app, report) == [], done.stdout + done.stderr
    (row,) = (row for row in report.crashes if row.point.step == "reserved")
    assert (row.outcome, row.others) == ("lost", {"shop.follower": "lost"})
    assert (Diagnosis.EARLY_ACK, "shop.follower") in {(finding.diagnosis, finding.task) for finding in row.findings}
    assert "shop.follower: perdida" in done.stdout


def test_tasks_that_cannot_be_crashed_are_listed_and_prevent_exit_code_zero(app):
    tables = '[require]\ndeadline = "4s"\n[[hop]]\ntask = "shop.invoice"\noptional = true\n'
    open_shop(app, ["reminder", "once"], SOUND, tables=tables + '[[hop]]\ntask = "shop.idle"\n')
    done, report = app.prove()
    assert list_uncrashed(report) == ["`shop.invoice`, `shop.once`"], done.stdout + done.stderr
    assert "`[require] deadline`: `shop.reminder`" in " ".join(done.stdout.split())
    assert {row.point.task for row in report.crashes} == {"", "shop.idle"}
    assert done.returncode == Exit.NOT_MET  # the reminder outlasts the visibility timeout, which only it shows
    assert Diagnosis.ETA_BEYOND_TIMEOUT in {risk.diagnosis for risk in report.risks if not risk.is_tradeoff}


def test_a_sound_application_passes_once_its_task_without_effects_is_ignored(app):
    open_shop(app, ["mail"], SOUND, witnessed=["mail"], IDEMPOTENT="1", UNLINKED="1")
    file = app.folder / "experiment.toml"
    file.write_text(file.read_text().replace("[app]\n", '[app]\nignore = ["shop.idle"]\n'))
    assert "tareas sin el id de la petición: shop.mail." in check(app)
    done, report = app.prove()
    assert (done.returncode, app.list_wrong_rows(report)) == (Exit.MET, []), done.stdout + done.stderr
    assert "`[app] ignore`: `shop.idle`" in done.stdout


def test_an_unknown_task_is_refused_before_any_restart(app):
    open_shop(app, ["mail"])
    (before,) = app.list_workers()
    done, _report = app.prove("--task", "mial")
    assert (done.returncode, app.list_workers()) == (Exit.USAGE, [before])
    assert "shop.idle, shop.mail" in done.stderr


def test_a_killed_proof_keeps_its_rows_and_the_next_one_puts_the_worker_back(app):
    open_shop(app, ["mail"])
    argv = app.make_command("diagnose", "--prove", "--no-errors")
    with subprocess.Popen(argv, cwd=app.folder, env=app.environment, stdout=subprocess.PIPE, text=True) as proof:
        assert any(line.startswith("[2/") for line in proof.stdout)
        wait_until(lambda: len(app.read_report().crashes) == 3, 30)
        proof.kill()
    report = app.read_report()
    assert report.is_interrupted
    assert list_outcomes(report)["shop.idle reserved worker_kill"] == "held"
    assert list_uncrashed(report) != []
    done, report = app.prove("--task", "mail")
    assert ("Se ha deshecho" in done.stdout, len(report.crashes)) == (True, 6), done.stdout + done.stderr
    assert [worker.can_pause for worker in app.list_workers()] == [False]
    assert not list(app.folder.glob("var/**/undo-*.json"))


def test_lost_zero_is_not_met_when_a_fault_under_load_loses_an_independent_task(app):
    open_shop(app, ["follower"])  # without the mail it never ends, so the kill finds it running
    argv = app.make_command("faults", "run", "worker-kill", "--rate", "1/s", "--duration", "6s", "--settle", "3s")
    file = app.folder / "experiment.toml"
    file.write_text(file.read_text().replace("-c 2", "-c 20"))
    done = forks.run(argv, cwd=app.folder, env=app.environment)
    output = " ".join(done.stdout.split())
    assert "se publicó shop.follower sin el id de ninguna petición" in output, done.stdout + done.stderr
    assert "lost==0: cumple" not in output
    # If the kill also catches the task that has the request's id, that loss is counted and reported instead.
    assert "se perdió alguna tarea que no lleva el id" in output or "hay peticiones perdidas" in output


def test_the_next_proof_disables_the_pauses_left_by_a_proof_killed_during_worker_startup(app):
    wrap = 'test -z "$CELERY_ACCOUNTING_PAUSES" || (sleep 0.3; touch starting); exec {}'
    open_shop(app, ["mail"], wrap=wrap)
    argv = app.make_command("diagnose", "--prove", "--no-errors")
    with subprocess.Popen(argv, cwd=app.folder, env=app.environment, stdout=subprocess.DEVNULL) as proof:
        wait_until((app.folder / "starting").exists, 60)
        proof.kill()
    done, _report = app.prove("--task", "none")
    assert [worker.can_pause for worker in app.list_workers()] == [False], done.stdout + done.stderr
