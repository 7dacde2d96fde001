"""The proof ends although a task never does, and judges a task's folder or table by what is left."""

import pytest
import redis

from experimento.exits import Exit
from tests.support.races.cases import Case
from tests.support.races.deployment import deploy_races, prove_variant
from tests.support.recordings import mark_recorded

pytestmark = pytest.mark.extended
SHORT_DEADLINE = '[require]\ndeadline = "2s"'
SOURCE = """
import shutil
RETRY = {"autoretry_for": (Exception,), "max_retries": 2}

@app.task(name="loops")
def loops(job):
    if not store.set("totals", "busy", nx=True, ex=3600):
        time.sleep(0.05)
        loops.delay(job)
        return
    send_mail(job)
    store.delete("totals")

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
