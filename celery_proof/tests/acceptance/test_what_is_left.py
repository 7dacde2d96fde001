"""The proof ends although a task never does, and judges a task's folder or table by what is left."""

import pytest
import redis

from celery_proof.proof.model.points import Doubt
from celery_proof.proof.model.row import CrashOutcome
from celery_proof.tests.support.races.cases import Case
from celery_proof.tests.support.races.deployment import deploy_races, prove_variant
from celery_proof.tests.support.recordings import mark_recorded
from experimento.exits import Exit

pytestmark = pytest.mark.extended
SHORT_DEADLINE = '[require]\ndeadline = "2s"'
SOURCE = """
import shutil
from datetime import datetime, timedelta
from celery.exceptions import Reject
RETRY = {"autoretry_for": (Exception,), "max_retries": 2}

@app.task(name="loops")
def loops(job):
    if not store.set("totals", "busy", nx=True, ex=3600):
        time.sleep(0.05)
        loops.delay(job)
        return
    send_mail(job)
    store.delete("totals")

@app.task(name="requeues", acks_late=True, reject_on_worker_lost=True)
def requeues(job):
    if not store.set("claim:" + job, "busy", nx=True):
        time.sleep(0.2)
        raise Reject(requeue=True)
    try:
        send_mail(job)
    except OSError:
        raise Reject(requeue=True)
    store.delete("claim:" + job)

def mail_readers(task, job, readers, *, counts_sent, row):
    add = "UPDATE jobs SET points = points + :sent WHERE id = :job"
    for sent, reader in enumerate(readers):
        try:
            send_mail(job)
        except OSError as exc:
            if counts_sent:
                sqlite(add, row, sent=sent)
            raise task.retry(args=[job, readers[sent:]], exc=exc)
    sqlite(add, row, sent=len(readers))

@app.task(name="counts", bind=True)
def counts(self, job, readers=("ana", "bea")):
    mail_readers(self, job, readers, counts_sent=True, row=job)

@app.task(name="forgets", bind=True)
def forgets(self, job, readers=("ana", "bea")):
    mail_readers(self, job, readers, counts_sent=False, row=job)

@app.task(name="shares", bind=True)
def shares(self, job, readers=("ana", "bea")):
    sqlite("INSERT OR IGNORE INTO jobs (id) VALUES ('all')")
    mail_readers(self, job, readers, counts_sent=True, row="all")

@app.task(name="outlasts", bind=True, autoretry_for=(OSError,), max_retries=5, default_retry_delay=3)
def outlasts(self, job):
    sqlite("INSERT OR IGNORE INTO orders (id, state) VALUES (:job, 'new')", job)
    for claimed_at in sqlite("SELECT updated_at FROM orders WHERE id = :job AND state = 'sending'", job):
        if datetime.now() - datetime.fromisoformat(claimed_at) < timedelta(seconds=8):
            raise self.retry()
    sqlite("UPDATE orders SET state = 'sending', updated_at = :now WHERE id = :job", job, now=datetime.now())
    post(job, "call", headers={"Idempotency-Key": job})
    sqlite("UPDATE orders SET state = 'sent' WHERE id = :job", job)

@app.task(name="folder", **RETRY)
def folder(job):
    shutil.rmtree(job, ignore_errors=True)
    Path(job).mkdir()
    Path(job, "index.html").write_text("ready")
    post(job, "call", headers={"Idempotency-Key": job})

@app.task(name="table", **RETRY)
def table(job):
    sqlite("DELETE FROM visits")
    sqlite("INSERT INTO visits (job) VALUES ('first'), (:job)", job)
    post(job, "call", headers={"Idempotency-Key": job})
"""


@pytest.fixture(scope="module")
def races(tmp_path_factory):
    with deploy_races(tmp_path_factory.mktemp("left"), [SOURCE]) as races:
        yield races


@pytest.mark.parametrize("name", mark_recorded(["folder", "table"]))
def test_a_retry_may_clear_what_it_writes_again(request, name):
    result = prove_variant(request, "left", Case(name, "none"), "--errors", "--severity", "high")
    assert result.code == Exit.MET, result.text
    assert any(row.error.skipped_wait for row in result.report.error_rows)


@pytest.mark.parametrize("name", mark_recorded(["counts", "forgets", "shares"]))
def test_a_count_that_a_handler_and_its_retry_share_is_judged_by_its_final_value(request, name):
    result = prove_variant(request, "left", Case(name, "none"), "--errors", "--severity", "high")
    row = next(row for row in result.report.error_rows if row.point.effect.kind == "mail")  # it is refused once
    work = result.truth["work"][row.request]

    assert work["mail"] == 2
    if name == "shares":  # only digests of the amounts are known, and every request leaves another total
        assert [effect.doubt for effect in row.effects] == [Doubt.SPLIT_TOTAL]
    else:
        assert row.outcome is (CrashOutcome.ONCE if work["increment"] == 2 else CrashOutcome.LOST)
        assert (work["increment"] == 2) is (name == "counts")


@pytest.mark.parametrize("name", mark_recorded(["outlasts"]))
def test_hurried_retries_that_would_outlast_a_claim_are_undecided(request, name):
    result = prove_variant(request, "left", Case(name, "none"), "--errors", "--severity", "high")
    assert result.code == Exit.INCONCLUSIVE, result.text
    assert "may have expired during the skipped wait" in result.text


def test_a_task_that_publishes_itself_behind_a_lock_is_stuck_and_blocks_later_requests(races):
    try:
        code = races.diagnose_case(Case("loops", "none"), "--errors", "--severity", "high", app_keys=SHORT_DEADLINE)
    finally:
        with redis.Redis.from_url(races.broker) as store:
            was_locked = store.delete("totals")
    text = " ".join(races.output.split())
    assert (code, was_locked) == (Exit.NOT_MET, 1), text
    assert "stuck, and later requests fail" in text
    assert "1 high finding" in text
    assert "“loops” was still stuck" in text


@pytest.mark.parametrize("options", [("--errors",), ("--prove", "--no-errors")], ids=["error", "crash"])
def test_a_message_that_keeps_returning_is_stuck_and_the_report_says_that_it_still_loops(tmp_path, options):
    app_keys = f'long_tasks = ["requeues"]\n{SHORT_DEADLINE}'
    with deploy_races(tmp_path, [SOURCE]) as races, redis.Redis.from_url(races.broker) as store:
        races.allow_kills()
        code = races.diagnose_case(Case("requeues", "none"), *options, "--severity", "high", app_keys=app_keys)
        claimed_jobs = {key.decode().removeprefix("claim:") for key in store.keys("claim:*")}
    text = " ".join(races.output.split())
    looping_rows = [row for row in races.report.crashes if row.is_looping]
    assert code == Exit.NOT_MET, text
    assert any(row.outcome is CrashOutcome.LOST for row in looping_rows), text
    assert {row.request for row in looping_rows} <= claimed_jobs
    assert "was still looping" in text
