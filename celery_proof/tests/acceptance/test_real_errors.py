"""Whole proofs of the tasks of `jobs_app`, checked against their rows, their keys and the sinks."""

import json
import os
import sqlite3
from contextlib import closing

import pytest
import redis

from celery_proof.tests.support.crashed import crashed_app
from experimento.exits import Exit
from tests.support import forks
from tests.support.effects_bench import open_bench
from tests.support.waiting import wait_until

MODULE = "celery_proof.tests.support.jobs_app"
EXPERIMENT = """
name = "jobs"
[app]
broker = "{broker}"
journals = "journal"
lost_work = "note"
[put]
task = "{task}"
args = ["{{id}}"]
[require]
deadline = "5s"
[[process]]
name = "worker"
pid_file = "worker.pid"
start = {start}
"""
slow = pytest.mark.slow
recorded = pytest.mark.recorded


class Jobs:
    """The running application, and the result of its latest proof."""

    def __init__(self, app, sinks):
        self.app = app
        self.sinks = sinks
        worker = f"-m celery -A {MODULE} worker -c 2 --without-mingle --without-gossip >>log 2>&1"
        self._start = (
            "export CELERY_LOADER=celery_accounting.loader:Loader CELERY_ACCOUNTING_PAUSES=1 "
            f"API={sinks.constants['URL']} SMTP={sinks.constants['SMTP'][1]}; {forks.make_start(worker, 'worker.pid')}"
        )
        app.received = {"calls": sinks.calls, "mails": sinks.mails}
        if not app.is_replay:
            app.start_redis("--appendonly", "yes", "--appendfsync", "always")
            app.run(self._start)
            wait_until(app.list_workers, 60, step=0.1)

    def prove(self, task, option="--errors", *more_options):
        self._task = f"{MODULE}.{task}"
        text = EXPERIMENT.format(broker=self.app.broker, task=self._task, start=json.dumps(self._start))
        (self.app.folder / "experiment.toml").write_text(text)
        return self._keep_result(*self.app.diagnose(option, *more_options, language="en"))

    def accept(self, **keys):
        """Add a table to the file, and return the exit code of the stored proof."""
        lines = [
            f"{key} = {json.dumps(value)}" for key, value in (keys | {"task": self._task, "reason": "rare"}).items()
        ]
        with (self.app.folder / "experiment.toml").open("a") as file:
            print("[[accept]]", *lines, sep="\n", file=file)
        proof = max(self.app.folder.glob("runs/*/evidence.json"), key=os.path.getmtime)
        argv = self.app.make_command("--lang", "en", "diagnose", "--replay", proof)
        return self._keep_result(forks.run(argv, cwd=self.app.folder, env=self.app.environment), self.app.read_report())

    def find_row(self, kind, fault, *, is_permanent=False):
        points = {
            (row.point.effect.kind, row.point.fault, row.point.is_permanent): row for row in self.report.error_rows
        }
        return points[kind, fault, is_permanent]

    def read_state(self, row):
        with closing(sqlite3.connect(self.app.folder / "app.db")) as database:
            return database.execute("SELECT state FROM jobs WHERE id = ?", [row.request]).fetchone()[0]

    def count_messages(self, row):
        return sum(row.request in path for _method, path in self.sinks.calls) + self.sinks.mails.count(row.request)

    def _keep_result(self, done, report):
        print(done.stdout, done.stderr)  # noqa: T201 - shown if the test fails
        self.text = " ".join(done.stdout.split())
        self.report = report
        return done.returncode


@pytest.fixture(scope="module")
def sinks(tmp_path_factory):
    with open_bench(tmp_path_factory.mktemp("sinks")) as sinks:
        yield sinks


@pytest.fixture
def jobs(tmp_path, sinks, request):
    with crashed_app(tmp_path) as app:
        yield Jobs(app.use_recording(request), sinks)


def test_a_retry_of_connection_errors_bills_twice_after_a_hang_up(jobs):
    assert jobs.prove("bill") == Exit.NOT_MET

    for row in jobs.report.error_rows:
        assert (row.error.outcome == "repeated") == (jobs.count_messages(row) > 1) == (row.point.fault == "hang_up")


@pytest.mark.parametrize(
    "task", [pytest.param("bill_as_advised", marks=recorded("bill_as_advised")), "mail_as_advised"]
)
def test_the_advised_retry_repeats_nothing_after_a_timeout_or_a_hang_up(jobs, task):
    assert jobs.prove(task) == Exit.MET

    assert {row.point.fault for row in jobs.report.error_rows} >= {"answer_lost", "hang_up"}
    assert max(map(jobs.count_messages, jobs.report.error_rows)) == 1
    if task == "mail_as_advised":
        assert jobs.count_messages(jobs.find_row("mail", "refused")) == 1


@recorded("hook")
def test_the_first_note_names_the_error_that_is_not_retried(jobs):
    assert jobs.prove("hook") == Exit.MET

    assert "not `requests.exceptions.ConnectionError`" in jobs.text.split("Note ·")[1]


def test_a_failing_read_leaves_a_job_busy_and_a_table_for_other_errors_does_not_cover_that(jobs):
    assert jobs.prove("fetch") == Exit.NOT_MET

    row = jobs.find_row("http", "refused")
    assert row.error.outcome == "half_done"
    assert "The task ends with `requests.exceptions.ConnectionError`" in jobs.text
    assert jobs.accept(outcome="lost", effects=["sql jobs"], errors=["sql jobs"]) == Exit.NOT_MET
    assert jobs.accept(outcome="lost", effects=["sql jobs"], errors=["http"]) == Exit.MET


@recorded("encode")
def test_a_failing_child_whose_job_is_marked_failed_is_a_note(jobs):
    assert jobs.prove("encode") == Exit.MET

    for fault, exception in [("refused", "CalledProcessError"), ("timeout", "TimeoutExpired")]:
        row = jobs.find_row("process", fault)
        assert (row.error.outcome, row.error.exception_name, jobs.read_state(row)) == ("recorded", exception, "failed")


def test_an_ignored_exit_code_is_undecided_until_it_is_accepted(jobs):
    assert jobs.prove("run_unchecked") == Exit.INCONCLUSIVE

    assert "unseen child process true" in jobs.text
    assert jobs.accept(kind="undecided", effects=["process true"], errors=["process true"]) == Exit.MET


@pytest.mark.parametrize(
    ("task", "limit", "outcome"),
    [
        ("hard", "hard", "half_done"),
        pytest.param("soft", "soft", "recorded", marks=recorded("soft_limit")),
        pytest.param("hard_and_marked", "hard", "recorded", marks=recorded("hard_limit_marked")),
    ],
)
def test_the_first_time_limit_expires_in_a_call_that_can_outlast_it(jobs, task, limit, outcome):
    assert jobs.prove(task) == (Exit.MET if outcome == "recorded" else Exit.NOT_MET)

    row = jobs.find_row("http", "time_limit")
    assert (row.error.time_limit, row.error.outcome) == (limit, outcome)
    assert (jobs.read_state(row) == "failed") == (outcome == "recorded")
    assert bool(jobs.report.hanging_calls) == (limit == "hard")


@recorded("insist")
def test_the_hard_limit_follows_a_soft_one_that_does_not_end_the_task(jobs):
    jobs.prove("insist")

    assert jobs.find_row("http", "time_limit").error.outcome == "recovered"
    assert jobs.find_row("http", "time_limit", is_permanent=True).error.time_limit == "hard"


@pytest.mark.parametrize(("option", "wait"), [("--errors", "3 min"), pytest.param("--prove", "10 min", marks=slow)])
def test_a_mark_expires_during_the_wait_that_the_proof_skips(jobs, option, wait):
    more_options = ["--no-errors"] if option == "--prove" else []
    assert jobs.prove("credit", option, *more_options) == Exit.NOT_MET

    with redis.Redis.from_url(jobs.app.broker) as store:
        doubled = [row for row in jobs.report.crashes if int(store.get(f"credits:{row.request}") or 0) > 1]
    assert doubled == [row for row in jobs.report.crashes if row.outcome == "effect_twice"]
    assert "outlast_wait" in {finding.remedy.value for row in doubled if row.expired_keys for finding in row.findings}
    assert {effect.target for row in doubled for effect in row.effects} == {"INCRBY credits:*"}
    assert f"`credited:*` expires after 1 min, and the next run comes after {wait}." in jobs.text
    assert "Removed before they expired" in jobs.text


def test_another_clients_hash_survives_and_tomorrows_run_waits(jobs):
    entries = {f"user{number}".encode(): b"1" for number in range(500)}
    with redis.Redis.from_url(jobs.app.broker) as store:
        store.hset("online", mapping=entries)

        jobs.prove("send_digest", "--errors", "--severity", "high")
        assert not any(field.startswith(b"tomorrow") for field in store.hkeys("online"))
        assert jobs.find_row("http", "refused").error.skipped_wait == 180
        assert "Keys in Redis" not in jobs.text  # the task only writes to the hash

        jobs.prove("greet", "--errors", "--severity", "high")
        assert jobs.find_row("http", "refused").is_undecided
        assert not any(row.is_unexamined for row in jobs.report.crashes)
        assert "`online` expires after 2 min 50 s, and the next run comes after 3 min; it was not safe" in jobs.text
        assert store.hgetall("online").items() >= entries.items()


@pytest.mark.parametrize(
    ("task", "outcome"), [("lease", "lost"), pytest.param("patch", "effect_twice", marks=recorded("patch"))]
)
def test_an_undecided_harm_stays_accepted(jobs, task, outcome):
    assert jobs.prove(task) == Exit.INCONCLUSIVE

    assert jobs.accept(outcome=outcome, effects=["http"], errors=["http"]) == Exit.MET


def test_a_later_task_may_record_the_failure_and_a_broker_outage_is_one_error(jobs):
    jobs.prove("delegate")

    row = jobs.find_row("http", "refused")
    assert (row.error.outcome, json.loads(jobs.read_state(row))["state"]) == ("recorded", "bounced")
    assert jobs.find_row("publish", "refused", is_permanent=True).error.outcome == "half_done"


def test_a_late_receiver_records_a_failure_which_does_not_undo_an_early_publication(jobs):
    jobs.prove("announce")

    row = jobs.find_row("sql", "refused")
    assert (row.error.outcome, jobs.read_state(row), jobs.count_messages(row)) == ("half_done", "failed", 1)
    row = jobs.find_row("publish", "refused", is_permanent=True)
    assert "recorded_failure" in {effect.rule for effect in row.excused}


@slow
def test_a_task_that_schedules_its_next_run_is_neither_awaited_nor_hurried(jobs):
    jobs.prove("remind_daily")

    assert "postponed_tasks" in {fact.code for fact in jobs.report.unexamined}
    assert {row.error.outcome for row in jobs.report.error_rows} == {"swallowed", "recovered"}
    assert max(map(jobs.count_messages, jobs.report.error_rows)) == 1


def test_a_task_that_waits_for_its_lock_to_expire_is_not_stuck(jobs):
    assert jobs.prove("wait_for_lock") == Exit.MET

    assert [jobs.count_messages(row) for row in jobs.report.error_rows if row.error.rerun_at] == [1]


def test_a_task_that_requeues_itself_behind_its_own_lock_is_stuck_and_the_proof_ends(jobs):
    assert jobs.prove("spin", "--errors", "--severity", "high") == Exit.NOT_MET

    assert jobs.find_row("http", "refused").error.outcome == "stuck"


def test_an_error_that_strands_a_claim_is_high_even_in_a_quick_task(jobs):
    assert jobs.prove("import_rows", "--errors", "--severity", "high") == Exit.NOT_MET

    assert "any exception at that point of the task is enough" in jobs.text


@recorded("queue_once")
def test_a_failed_release_of_another_tasks_lock_is_a_note(jobs):
    jobs.prove("queue_once")

    rows = [row for row in jobs.report.error_rows if row.point.effect.target.startswith("DEL ")]
    assert "locked" in {row.error.outcome for row in rows}
    assert not any(row.findings for row in rows)


def test_severity_high_crashes_a_task_only_where_it_spends_its_time(jobs):
    assert jobs.prove("call_then_work", "--prove", "--severity", "high") == Exit.NOT_MET

    calls_by_step = {row.point.step: jobs.count_messages(row) for row in jobs.report.crash_rows if row.was_made}
    assert calls_by_step["finished"] == 2
    assert calls_by_step.keys().isdisjoint(["reserved", "stored"])
    assert jobs.report.error_rows
    assert "high, because an effect is repeated, and a crash anywhere in a long stretch is enough" in jobs.text


@pytest.mark.parametrize(
    ("task", "code"),
    [
        ("mail_to_a_closed_port", "failing_call"),
        ("bill_with_a_fixed_key", "fixed_key"),
        pytest.param("bill_items_with_one_key", "fixed_key", marks=recorded("one_key")),
        pytest.param("find_nothing_to_do", "idle_tasks", marks=recorded("idle")),
    ],
)
def test_a_request_that_never_does_its_work_is_missing_evidence(jobs, task, code):
    assert jobs.prove(task, "--errors", "--severity", "high") == Exit.INCONCLUSIVE

    assert [note.code for note in jobs.report.notes] == [code]
