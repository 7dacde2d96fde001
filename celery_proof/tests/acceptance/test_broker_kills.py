"""Kill the broker while each task of a request is queued, and compare the rows with the mails and calls."""

from collections import Counter

import pytest

from celery_proof.tests.support.races.cases import Case
from celery_proof.tests.support.races.deployment import DURABLE, deploy_races, prove_variant
from celery_proof.tests.support.recordings import mark_recorded

SOURCE = """
@app.task(name="{name}")
def order(job):
    post(job, "call")
    notify.apply_async([job], countdown={countdown})

@app.task(name="notify")
def notify(job):
    send_mail(job)
"""
BROKERS = {  # Redis's options, the second task's countdown, and the severity of a loss
    "durable": (DURABLE, None, None),
    "volatile": ((), None, "low"),
    "volatile_countdown": ((), 1, "high"),
}


@pytest.fixture
def races(tmp_path, name):
    options, countdown, _severity = BROKERS[name]
    with deploy_races(tmp_path, [SOURCE.format(name=name, countdown=countdown)], redis_options=options) as races:
        races.allow_kills()
        yield races


@pytest.mark.parametrize("name", mark_recorded(BROKERS))  # test_crash_proof.py kills a broker live
def test_a_queued_task_is_lost_only_if_the_broker_forgets_it(request, name):
    _options, _countdown, severity = BROKERS[name]
    result = prove_variant(request, "broker", Case(name, "none"), "--prove", "--no-errors")

    rows = [row for row in result.report.crashes if row.point.trial.value == "broker_kill"]
    assert [row.point.task for row in rows] == [name, "notify"]
    for row in rows:
        work = Counter(result.truth["work"][row.request])
        missing = {effect.kind for effect in row.effects if effect.deviation == "missing"}
        assert (work["call"], work["mail"]) == ("http" not in missing, "mail" not in missing)
        assert row.outcome == ("once" if work["mail"] else "lost")
        harms = [(harm["diagnosis"], harm["severity"]) for harm in row.diagnoses]
        assert harms == ([("broker_restart", severity)] if severity else [])
