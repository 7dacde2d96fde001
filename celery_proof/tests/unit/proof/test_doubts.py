"""A doubt hides no loss, and a loss hides no doubt."""

import pytest

from celery_accounting.faults import Fault
from celery_proof.proof.judge.verdict import judge_trial
from celery_proof.tests.support.trials import call, make_trial, update
from experimento.causes.trials import Trial

POST = call("http", "POST crm.test/items", line=1, content=["items", "7"])
MAIL = call("mail", "smtp", line=2)
CHILD = call("process", "ffmpeg", line=3, extra_faults=[Fault.REFUSED])
DONE = update("jobs", "state", 0, 5, line=4)


@pytest.mark.parametrize("trial", [Trial.CHILD_KILL, Trial.TASK_ERROR])
def test_an_empty_body_has_its_own_finding_beside_a_missing_mail(trial):
    row = judge_trial(*make_trial([MAIL, POST], [POST._replace(content=["items"])], trial))

    assert [[row.effects[index].kind for index in harm["effects"]] for harm in row.diagnoses] == [["mail"], ["http"]]
    assert row.findings[1].diagnosis.value == "other_content"


def test_the_words_of_a_missing_call_are_no_other_content():
    second = POST._replace(content=["items", "8"], item="second")
    row = judge_trial(*make_trial([POST, second], [POST]))
    assert [effect.deviation for effect in row.effects] == ["missing"]


def test_a_write_that_is_refused_after_a_child_process_loses_its_work():
    row = judge_trial(*make_trial([CHILD, DONE], [CHILD], Trial.TASK_ERROR, failure="OperationalError"))

    assert (row.outcome, row.error.outcome) == ("lost", "half_done")
    assert [harm["leaves"] for harm in row.diagnoses] == ["loss"]


def test_a_child_process_that_ran_twice_stays_undecided():
    assert judge_trial(*make_trial([CHILD, DONE], [CHILD, CHILD, DONE], Trial.TASK_ERROR)).outcome == "unknown"
