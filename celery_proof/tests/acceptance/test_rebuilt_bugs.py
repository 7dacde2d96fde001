"""Prove each rebuilt public bug before and after its real fix. With `RECORD=1`, save both proofs."""

import pytest

from celery_proof.tests.support.bugs.deployment import deploy_bug
from celery_proof.tests.support.recordings import save_recording
from celery_proof.tests.unit.diagnosis.test_public_bugs import BUGS, check_bug
from tests.support.accounted import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.timeout(3_600)]


@pytest.mark.parametrize("name", BUGS)
def test_a_live_proof_finds_the_bug_and_sees_its_fix(name, tmp_path):
    reports = []
    with deploy_bug(tmp_path, ROOT / f"celery_proof/tests/support/bugs/cases/{name}.py") as application:
        for form in ("buggy", "fixed"):
            application.start(is_fixed=form == "fixed")
            application.call("diagnose", "--prove", "--severity", "high")
            print(application.output)  # noqa: T201 - shown if the test fails
            save_recording(f"bugs/{name}-{form}", application, truth=[])
            reports.append(application.report)
    check_bug(BUGS[name], *reports)
