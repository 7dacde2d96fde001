"""No planted secret reaches a journal, a file of a run or a page."""

import pytest

from tests.support import accounted
from tests.support.edited_project import copied
from tests.support.planted_secrets import EXCEPTIONS, Planter
from tests.support.seeds import read_seeds
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.extended, pytest.mark.parametrize("seed", read_seeds("0"))]
TASKS = """
import os, celery, celery_accounting

celery_accounting.install()
app = celery.Celery(broker=os.environ["BROKER_URL"])

@app.task(name="call", autoretry_for=(Exception,), max_retries=1, default_retry_delay=0)
def call(index):
    FAILURES[index]()

@app.task(name="give_up", bind=True)
def give_up(self, secret):
    if self.request.retries:
        raise celery.exceptions.Reject(f"nobody wants {secret}", requeue=False)
    self.retry(exc=PaymentError(f"the bank of {secret} is busy"), countdown=0)
"""
RECEPTOR = """
def is_available(check_id, availability, seed):
    counts = {"answers": 0}
    counts["answers"] += 1
    number, password = ¤, "§"
    raise ValueError(f"card {number} declined for {password}")
"""


def test_a_workers_journal_has_the_words_of_each_error(tmp_path, tcp_url, seed):
    planter = Planter(seed)
    (tmp_path / "shop.py").write_text(planter.write_failing_module() + TASKS, "utf-8")
    variables = accounted.environment(tmp_path, BROKER_URL=tcp_url)
    calls = f"[shop.call.delay(index).id for index in range({len(EXCEPTIONS)})]"
    code = f"import shop\n{calls} + [shop.give_up.delay({planter.make_secret()!r}).id]"

    def read_details(*kinds):
        return {event.task: event.detail for event in accounted.events(tmp_path / "journal") if event.kind in kinds}

    with accounted.worker("shop", variables, output=tmp_path / "worker.log"):
        ids = accounted.produce(code, variables, tmp_path)
        wait_until(lambda: len(read_details("failed", "rejected")) == len(ids), 60)
    assert planter.find_leaks([tmp_path / "journal"]) == {}
    expected = list(EXCEPTIONS.values())
    assert list(map(read_details("retried").get, ids)) == [*expected, "PaymentError: the bank of *** is busy"]
    assert list(map(read_details("failed", "rejected").get, ids)) == [*expected, "Reject: nobody wants ***"]


def test_an_edited_role_leaves_no_secret_in_a_run_or_the_panel(tmp_path, seed):
    planter = Planter(seed)
    with copied(tmp_path) as project:
        project.append("receptor_de_callcenter/tasks.py", planter.write_edit() + planter.plant(RECEPTOR))
        project.up()
        project.run("python -m experimento load --rate 20/s --duration 1s --settle 1s")
        (run,) = (tmp_path / "runs").glob("2*")
        pages = [project.get(path).text for path in ("/", "/api/state", "/health/ready", "/metrics")]
        pages += [project.run(f"python -m experimento {command}").stdout for command in ("dead-letters", "status")]
        pages += [project.run(f"python -m experimento report {run} --format json").stdout]
    assert planter.find_leaks([run]) == {}
    assert planter.find_in("".join(pages)) == []
    assert "ValueError: card *** declined for ***" in (run / "report.html").read_text("utf-8")
    assert r"counts[\"answers\"] += 1" in (run / "run.json").read_text("utf-8")
