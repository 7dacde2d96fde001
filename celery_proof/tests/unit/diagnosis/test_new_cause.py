"""A new cause is one module and one row of the catalogue, and one rule if `diagnose` is to predict it."""

import json
import shutil
import subprocess
import sys
from pathlib import Path

from experimento import causes

MODULE = """
from experimento.causes.model import Advice, Cause, Fact
from experimento.causes.trials import Trial
from experimento.account.outcomes import Outcome

FULL_DISK = Cause(
    "full_disk", "full disk", "faq.html", [Advice("free_space", "Free some space.", "Old files go.")], Trial.CHILD_KILL,
    evidence={"no_space": "`{task}` found no space."}, settings={"local_results": "Results fill {node}."},
)

@FULL_DISK.detects(Outcome.FAILED)
def detect(context, ending, task):
    return FULL_DISK.blame(Fact.of("no_space", task=task.name)) if "Errno 28" in task.why else None
"""
PROGRAM = """
import json, sys
from pathlib import Path
import experimento
folder = Path(sys.argv[1])
experimento.__path__.insert(0, str(folder))
from experimento.causes.findings import describe_finding, to_document
from experimento.causes.full_disk import FULL_DISK
from experimento.causes.model import Fact
from experimento.causes.trials import Trial
from celery_proof.diagnosis import history
from celery_proof.diagnosis import model
from celery_proof.diagnosis.report import render
from celery_proof.diagnosis import risks as predictions
from celery_proof.diagnosis.deployment import Deployment, Expected, Prediction
from celery_proof.diagnosis.predictions import predicts
from celery_proof.proof.under_load import Proof
from tests.unit.experimento.account.test_diagnosis import failed, only, received, started, worker

@predicts(FULL_DISK)
def predict(deployment):
    return [Prediction(Fact.of_worker("local_results", worker), worker) for worker in deployment.workers]

finding = only([received(), started(), failed("OSError: [Errno 28]")], [worker()])
risks = predictions.list_risks(Deployment([worker()], Expected(10), True))
proof = Proof(Trial.CHILD_KILL, "worker-kill-child", counts={"accepted": 1}, diagnoses=(to_document(finding),))
history.write_report(folder, model.DiagnosisReport("app", "e.toml", 0, {}, {}, tuple(risks), (), (proof,), True))
report = history.read_report(folder)
verdict = model.judge_risks(report)[0]
print(json.dumps([describe_finding(finding)["text"], verdict.state.value, render.render_page(report, None)]))
"""


def test_a_new_cause_is_detected_predicted_proved_stored_and_reported(tmp_path):
    package = shutil.copytree(Path(causes.__file__).parent, tmp_path / "causes")
    (package / "full_disk.py").write_text(MODULE)
    table = (package / "catalogue.py").read_text("utf-8")
    table = table.replace(
        "from enum import Enum\n", "from enum import Enum\nfrom experimento.causes import full_disk\n"
    )
    table = table.replace("    UNDECIDED = ", "    FULL_DISK = full_disk.FULL_DISK\n    UNDECIDED = ")
    (package / "catalogue.py").write_text(table, "utf-8")

    output = subprocess.check_output([sys.executable, "-c", PROGRAM, tmp_path], cwd=Path(causes.__file__).parents[2])

    texts, state, page = json.loads(output)
    assert texts["headline"].endswith("`work`: full disk")
    assert (texts["evidence"], texts["remedy"], texts["price"]) == (
        "`work` found no space.",
        "Free some space.",
        "Old files go.",
    )
    assert state == "demonstrated"
    assert "Results fill w1.1@vm." in page
