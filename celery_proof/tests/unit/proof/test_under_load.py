"""The summary of a kill under load."""

from types import SimpleNamespace

import pytest

from celery_proof.diagnosis.report.render import render_text
from celery_proof.proof.under_load import summarize_proof
from celery_proof.tests.unit.diagnosis.test_errors import judge_errors
from comun import files
from experimento.causes.trials import Trial
from experimento.judgement.summary import summarize
from tests.support.made_run import make_run


@pytest.mark.parametrize(("is_partial", "unharmed"), [(False, {"lost": 0, "duplicated": 0}), (True, {})])
def test_a_count_that_was_not_measured_is_not_zero(tmp_path, monkeypatch, is_partial, unharmed):
    run = make_run(10)
    run.reconciliation["partial"] = is_partial
    monkeypatch.setattr(files, "read_path", lambda _path: tmp_path)
    result = SimpleNamespace(summary=summarize(run, []))
    played = SimpleNamespace(run=run, result=result, fault=SimpleNamespace(name="worker-kill-busy"))

    proof = summarize_proof(Trial.WORKER_KILL, played, tmp_path)

    assert {name: proof.counts[name] for name in ("lost", "duplicated") if name in proof.counts} == unharmed
    lines = render_text(judge_errors([], proofs=(proof,)), None).splitlines()
    (row,) = [line for line in lines if line.startswith("worker-kill-busy")]
    assert row.endswith("—" if is_partial else "0")
