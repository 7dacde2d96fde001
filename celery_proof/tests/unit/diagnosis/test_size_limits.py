"""A stored diagnosis that exceeds its limit or the memory is refused by name, and is not ignored."""

import os
import shutil
import subprocess
import sys

import pytest

from celery_proof.diagnosis import history
from celery_proof.diagnosis.stored_proof import read_proof
from comun.inputs.text_reader import GIB, MIB
from comun.installation import ROOT
from tests.unit.experimento.runs.test_size_limits import check_refused, enlarge

PROOF = ROOT / "tests/fixtures/b4398b67/replay"
# Runs a command with 100 MB more than its modules take.
CAPPED = """
import resource, sys, psutil
from experimento.__main__ import run
import celery_proof.cli.diagnose_application
resource.setrlimit(resource.RLIMIT_AS, (psutil.Process().memory_info().vms + 10**8,) * 2)
sys.exit(run())
"""


@pytest.mark.parametrize(
    ("name", "limit", "read"),
    [
        ("evidence.json", 128 * MIB, lambda folder: read_proof(folder, history.read_report(PROOF))),
        ("diagnosis.json", 256 * MIB, history.read_report),
    ],
)
def test_a_file_over_its_limit_is_not_taken_for_a_missing_one(tmp_path, name, limit, read):
    check_refused(tmp_path / name, limit, read)


def test_an_older_diagnosis_does_not_stand_in_for_one_that_is_too_large(tmp_path, capsys):
    older = history.read_report(shutil.copytree(PROOF, tmp_path / "old"))
    path = shutil.copytree(PROOF, tmp_path / "new") / history.DOCUMENT
    enlarge(path, GIB)
    os.utime(path, (older.time + 1,) * 2)
    assert history.find_latest_folder(tmp_path) == path.parent
    history.find_earlier_report(tmp_path, older)
    assert "diagnosis.json:" in capsys.readouterr().err


@pytest.mark.extended
@pytest.mark.skipif(sys.platform != "linux", reason="other systems do not enforce RLIMIT_AS")
@pytest.mark.parametrize("name", ["evidence.json", "diagnosis.json"])
def test_a_file_that_exhausts_the_memory_is_refused(tmp_path, name):
    proof = shutil.copytree(PROOF, tmp_path / "proof")
    (proof / name).write_text("[" + "{}," * 4_000_000 + "{}]")
    words = ["diagnose", "--replay", proof, "--experiment", proof / "experiment.toml", "--runs", tmp_path]
    result = subprocess.run(
        [sys.executable, "-c", CAPPED, *words], cwd=ROOT, capture_output=True, text=True, check=False
    )
    assert result.returncode == 64
    assert result.stderr == f"Configuración: {proof / name}: no hay memoria suficiente para leerlo\n"
