"""A proof of another request says nothing about the code that it did not run."""

from dataclasses import replace

import pytest

from celery_proof.diagnosis.inspection import identify_entry_point
from celery_proof.diagnosis.model import Risk
from celery_proof.proof.model.row import ErrorOutcome
from celery_proof.tests.unit.diagnosis.test_acceptance import MAIL, PING, SQL
from celery_proof.tests.unit.diagnosis.test_errors import fail, judge_errors
from celery_proof.tests.unit.diagnosis.test_high_findings import render_in_english
from celery_proof.tests.unit.diagnosis.test_ranking import crash, write_body
from celery_proof.tests.unit.diagnosis.test_reports import EARLY
from experimento.causes.catalogue import Diagnosis, Remedy
from experimento.causes.model import Fact
from experimento.system.file.schema import Put


def prove(task, url="", *, harm="", effects=(MAIL, SQL), **fields):
    """Return a proof in which a crash or an error may repeat a mail. Without a URL, it is an earlier release's."""
    body = write_body(task, *effects)
    rows = [crash(body, 1, repeated=body[:1] if harm == "crash" else ()), fail(1, ErrorOutcome.RECOVERED, body=body)]
    if harm == "error":
        rows[1] = fail(1, ErrorOutcome.REPEATED, body=body, repeated=body[:1])
    entry_point = url and identify_entry_point(Put(url=url))
    return replace(judge_errors(rows, **fields), request_effects=tuple(body), entry_point=entry_point)


@pytest.mark.parametrize("harm", ["crash", "error"])
@pytest.mark.parametrize(
    ("earlier", "later", "is_fixed"),
    [
        ("work", "other", False),
        ("work", "work http://shop/orders", True),
        ("work http://shop/orders", "other http://shop/users", False),
        ("work http://shop/orders", "work http://shop/users", True),
        ("web http://shop/orders", "web http://shop/users", False),  # another view
        ("web http://shop/orders/1", "web http://shop:81/orders/2?a=b", True),
    ],
)
def test_only_code_that_was_tried_again_is_fixed(harm, earlier, later, is_fixed):
    text = render_in_english(prove(*later.split()), prove(*earlier.split(), harm=harm))
    assert ("Fixed: " in text) == is_fixed
    assert ("Demonstrated Not tried" in text) != is_fixed


@pytest.mark.parametrize(("url", "is_news"), [("http://shop/orders", True), ("http://shop/users", False)])
def test_only_the_same_request_gains_findings_and_loses_effects(url, is_news):
    before = prove("work", "http://shop/orders", effects=(PING, SQL))
    text = render_in_english(prove("other", url, harm="error"), before)
    assert ("New: " in text) == ("No longer happens" in text) == is_news


def test_a_setting_is_fixed_for_every_task_and_an_early_publication_only_for_a_tried_one():
    assert "Fixed: " in render_in_english(prove("other"), prove("work", risks=(EARLY,)))
    fact = Fact.of("open_transaction", task="work", where="web.py:2", table="orders", written="web.py:1")
    risk = Risk(Diagnosis.PUBLISHED_BEFORE_COMMIT, Remedy("publish_on_commit"), fact, ("work",))
    assert "Fixed: " in render_in_english(prove("work"), prove("work", risks=(risk,)))
    text = render_in_english(prove("other"), prove("work", risks=(risk,)))
    assert "Fixed: " not in text
    assert "Observed Not tried" in text
