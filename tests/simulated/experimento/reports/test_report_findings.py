"""A run's stored findings and the application's versions appear in its reports."""

import json
from dataclasses import replace

import pytest

from experimento.causes.catalogue import Diagnosis, Remedy
from experimento.causes.findings import Finding, to_document
from experimento.causes.model import Fact
from experimento.judgement.summary import summarize
from experimento.reports import formats
from experimento.stats.requirements import parse_requirement
from tests.support.made_run import make_run

FINDING = Finding(
    Diagnosis.EARLY_ACK,
    "lost",
    5,
    Remedy.LATE_ACK_AND_REJECT,
    "work",
    evidence=(Fact("acked_early", {"task": "work"}),),
)


def report(form, versions):
    run = make_run(100)
    plan = {**run.plan, "experiment": "shop", "made_with": {"of": "load", "application": versions}}
    run = replace(run, plan=plan, reconciliation={**run.reconciliation, "diagnoses": [to_document(FINDING)]})
    return formats.render(json.loads(json.dumps(summarize(run, [parse_requirement("lost==0")]))), form)


@pytest.mark.parametrize("form", ["text", "markdown", "html", "junit", "json"])
def test_a_report_has_the_evidence_the_remedy_and_its_price(form):
    text = report(form, {})
    assert all(part in text for part in ("antes de ejecutarse", "task_reject_on_worker_lost", "idempotente"))


@pytest.mark.parametrize("form", ["text", "html"])
def test_a_report_has_the_versions_or_says_that_they_were_not_recorded(form):
    assert "Celery 5.3.6" in report(form, {"celery": "5.3.6"})
    assert "no se registraron los ajustes" in report(form, {})
