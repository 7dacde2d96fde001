"""`init --task` and whole proofs of `reminders_app`, checked against its rows and its mail server."""

import json
import sqlite3
import sys
from collections import Counter
from contextlib import closing

import pytest

from celery_proof.diagnosis.harms import list_harms
from celery_proof.tests.support.reminders import PREPARE, reminders
from experimento.exits import Exit
from tests.support import forks


def run(app, *words):
    return forks.run([sys.executable, "-m", "experimento", *words], cwd=app.folder, env=app.environment, timeout=600)


def write_file(app, task, *options):
    done = run(app, "init", "--force", "--task", f"reminders.{task}", "--prepare", PREPARE, *options)
    assert done.returncode == Exit.MET, done.stderr
    return (app.folder / "experiment.toml").read_text()


def read_rows(app):
    with closing(sqlite3.connect(app.folder / "app.db")) as database:
        return dict(database.execute("SELECT id, is_sent FROM reminders"))


def check_mails(app, report, mails):
    """Check that the report has one trial for each reminder that was lost, and for each that was sent twice."""
    received = Counter(int(key) for (key,) in mails)
    real_counts = [received[key] for key in read_rows(app) if received[key] != 1]
    reported_counts = [effect.count for row in report.crashes for effect in row.effects if effect.kind == "mail"]
    assert sorted(reported_counts) == sorted(real_counts)


def list_causes(report):
    return {finding.diagnosis.value for row in report.crashes for finding in row.findings}


@pytest.mark.extended
def test_a_task_is_proved_by_its_name_and_the_next_tick_repeats_its_mail(tmp_path):
    with reminders(tmp_path) as (app, mails):
        assert "«reminders.send_then_mark»" in run(app, "init", "--task", "send_than_mark").stderr
        assert 'every = "300s"' in write_file(app, "send_then_mark")
        assert run(app, "check", "experiment.toml").returncode == Exit.MET
        assert "in_worker" in run(app, "load", "--experiment", "experiment.toml").stderr
        assert not read_rows(app)

        done = run(app, "diagnose", "--errors", "--experiment", "experiment.toml")
        report = app.read_report()
        assert list_causes(report) == {"retry_repeats"}
        check_mails(app, report, mails)
        app.check_replay()
    assert "El siguiente tic hace el mismo trabajo." in done.stdout
    assert "1 de 15 tareas examinadas" in done.stdout
    assert "init --task reminders.fan_out" in next(tmp_path.glob("runs/*/diagnosis.html")).read_text()
    (early_ack,) = (risk for risk in report.risks if risk.diagnosis.value == "early_ack")
    assert "reminders.send_then_mark" not in early_ack.tasks
    records = [*tmp_path.glob("journal/*.*"), *tmp_path.glob("runs/*/*.json"), tmp_path / "experiment.toml"]
    assert not any(b"the-scheduled-argument" in path.read_bytes() for path in records)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("task", "options", "pool", "causes"),
    [
        ("mark_then_send", [], "solo", {"half_done", "stuck_after_error"}),
        ("fan_out", [], "prefork", {"not_idempotent", "retry_repeats", "held_until_visibility_timeout"}),
        ("mark_and_count", [], "gevent", set()),
        ("mark_under_lock", [], "prefork", {"stale_lock"}),
        ("mark_under_lock", ["--args", "[60]"], "threads", set()),  # it expires before the next tick
        ("mark_under_forgiving_lock", [], "prefork", set()),
        ("mark_once", [], "prefork", {"stale_lock"}),
    ],
)
def test_only_what_the_next_tick_leaves_or_repeats_is_harm(tmp_path, task, options, pool, causes):
    with reminders(tmp_path, pool) as (app, mails):
        write_file(app, task, *options)
        done, report = app.diagnose("--prove")
        assert list_causes(report) == causes, done.stdout
        assert not report.notes
        assert not any(row.is_undecided for row in report.crashes), done.stdout
        assert all(read_rows(app).values())
        if mails:
            check_mails(app, report, mails)


@pytest.mark.slow
def test_the_remedy_for_a_periodic_mail_allows_for_its_claim_and_its_next_tick(tmp_path):
    def list_remedies(task, *options):
        write_file(app, task, *options)
        run(app, "diagnose", "--errors", "--experiment", "experiment.toml")
        rows = [row for row in app.read_report().error_rows if row.point.effect.kind == "mail"]
        assert rows
        return {finding.remedy.value for row in rows for finding in row.findings}

    with reminders(tmp_path) as (app, _mails):
        assert list_remedies("retry_then_mark") == {"choose_mail"}
        assert list_remedies("claim_and_swallow") == {"record_failure"}
        assert list_remedies("claim_and_swallow", "--args", "[true]") == set()


@pytest.mark.slow
def test_the_mails_of_a_row_that_an_earlier_fault_left_are_not_blamed_on_later_ones(tmp_path):
    with reminders(tmp_path) as (app, _mails):
        write_file(app, "send_for_ever")
        done, report = app.diagnose("--prove")
    assert "cada tic retoma el trabajo" in done.stdout
    assert not any(row.findings for row in report.crashes if row.point.trial == "broker_kill"), done.stdout


@pytest.mark.slow
def test_a_rows_stale_lock_stays_a_finding_although_it_hinders_a_second_try(tmp_path):
    with reminders(tmp_path) as (app, _mails):
        write_file(app, "fan_out_under_locks")
        done, report = app.diagnose("--prove")
    assert "stale_lock" in list_causes(report), done.stdout


@pytest.mark.slow
def test_a_lock_that_never_expires_ends_the_proof(tmp_path):
    with reminders(tmp_path) as (app, _mails):
        write_file(app, "mark_under_lock", "--args", "[0]")
        _done, report = app.diagnose("--prove")
    assert {"stale_lock", "breaks_later_requests"} <= list_causes(report)


@pytest.mark.slow
def test_a_proof_stops_if_its_task_has_no_work_or_cannot_be_ticked_alone(tmp_path):
    with reminders(tmp_path) as (app, _mails):
        write_file(app, "mark_under_lock", "--prepare", "true")
        done, report = app.diagnose("--prove")
        assert (done.returncode, report.lacks_work) == (Exit.INCONCLUSIVE, True)

        write_file(app, "remind")
        assert "TypeError" in app.diagnose("--prove")[0].stdout

        write_file(app, "mark_quietly", "--prepare", "echo no such table >&2; false")
        done, _report = app.diagnose("--prove")
        assert done.returncode == Exit.INCONCLUSIVE
        assert "no such table" in done.stdout
        assert len(done.stdout.splitlines()) < 20, done.stdout

        write_file(app, "mark_quietly")
        (tmp_path / "often.py").write_text(
            "from celery_proof.tests.support.reminders_app import app\n"
            "app.conf.beat_schedule = {'often': {'task': 'reminders.mark_quietly', 'schedule': 1}}"
        )
        app.run(f"exec {sys.executable} -m celery -A often beat")
        assert "beat u otro proceso" in app.diagnose("--prove")[0].stdout


@pytest.mark.parametrize(
    ("sweep", "option"),
    [
        ("due", "--errors"),  # the sweeper leaves the work to the next tick
        pytest.param("due", "--prove", marks=pytest.mark.slow),
        pytest.param("send", "--prove", marks=pytest.mark.slow),  # it does the work itself
        pytest.param("failed", "--prove", marks=pytest.mark.slow),  # it records the failure
        pytest.param("claimed", "--errors", marks=pytest.mark.slow),  # it changes nothing
        pytest.param("sent", "--errors", marks=pytest.mark.slow),  # it claims a mail that it did not send
    ],
)
def test_a_sweeper_is_followed_on_prepared_rows(tmp_path, sweep, option):
    with reminders(tmp_path, module="celery_proof.tests.support.swept_app", SWEEP=sweep) as (app, mails):
        write_file(app, "claim_and_send", "--every", "5m")
        app.run(f"unset CELERY_LOADER; exec {sys.executable} -m celery -A celery_proof.tests.support.swept_app beat")
        done = run(app, "diagnose", option, "--experiment", "experiment.toml")
        app.check_replay()
    report = app.read_report()
    harms = list(list_harms(report))
    with closing(sqlite3.connect(tmp_path / "app.db")) as database:
        rows = database.execute("SELECT id, state FROM reminders").fetchall()
    unsent_states = {state for key, state in rows if [str(key)] not in mails}
    severities = {severity for state, severity in (("failed", "low"), ("sent", "high")) if state in unsent_states}

    assert any(row.is_undecided for row in report.crashes) is ("claimed" in unsent_states), done.stdout
    assert {harm.severity for harm in harms if harm.is_loss} == severities, done.stdout
    has_second_mail = len({key for (key,) in mails}) < len(mails)
    assert any(harm.is_repeat for harm in harms) is has_second_mail, done.stdout


@pytest.mark.slow
def test_a_command_can_be_the_tick(tmp_path):
    task = "reminders.mark_then_send"
    with reminders(tmp_path) as (app, mails):
        command = f'command = "{sys.executable} -m celery -A celery_proof.tests.support.reminders_app call {task}"'
        text = write_file(app, "mark_then_send").replace(f'task = "{task}"', command).replace("in_worker = true", "")
        (tmp_path / "experiment.toml").write_text(f'{text}\n[request]\nid.task = "{task}"\n')
        done = run(app, "diagnose", "--errors", "--experiment", "experiment.toml")
        assert list_causes(app.read_report()) == {"stuck_after_error"}, done.stdout
        assert "late_sweepers" in {fact.code for fact in app.read_report().unexamined}
        check_mails(app, app.read_report(), mails)


@pytest.mark.extended
def test_a_misspelt_task_in_the_file_is_answered_with_the_nearest(tmp_path):
    with reminders(tmp_path) as (app, _mails):
        text = write_file(app, "send_then_mark").replace("send_then_mark", "send_than_mark")
        (app.folder / "experiment.toml").write_text(text)
        done = run(app, "diagnose", "--errors", "--experiment", "experiment.toml")
    assert "La más parecida es «reminders.send_then_mark»" in " ".join(done.stdout.split())


@pytest.mark.extended
@pytest.mark.parametrize("releases_rest", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_an_error_in_the_first_turn_shows_the_batch_that_it_strands(tmp_path, releases_rest):
    with reminders(tmp_path) as (app, mails):
        options = ("--prepare", f"{PREPARE} && {PREPARE}", "--args", json.dumps([releases_rest]))
        write_file(app, "claim_batch", *options)
        done = run(app, "diagnose", "--errors", "--experiment", "experiment.toml")
        rows = app.read_report().error_rows
        unsent = set(read_rows(app)) - {int(key) for (key,) in mails}

    stranding = [row for row in rows if any(effect.kind == "mail" and effect.count < 2 for effect in row.effects)]
    assert len(stranding) == len(unsent), done.stdout
    assert all(row.findings and row.point.effect.occurrence == 1 for row in stranding), done.stdout
    assert bool(unsent) != releases_rest
