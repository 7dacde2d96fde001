"""`make test AREA=…` selects the files of one subject."""

import subprocess
import sys

from comun.installation import ROOT
from tests.areas import AREAS


def collect(area, folder):
    argv = [sys.executable, "-m", "pytest", "--collect-only", "-q", f"--area={area}", folder]
    return subprocess.run(argv, cwd=ROOT, capture_output=True, text=True, check=False)


def test_only_the_files_of_the_area_are_collected():
    output = collect("targets", "tests/simulated/observatorio").stdout
    assert "test_alerts.py" in output
    assert "test_buckets.py" not in output


def test_an_unknown_area_is_refused_with_the_known_ones():
    refused = collect("prof", "tests")
    assert refused.returncode
    assert all(area in refused.stderr for area in AREAS)
