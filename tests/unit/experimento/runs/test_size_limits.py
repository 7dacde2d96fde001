"""A stored file that exceeds its limit or the memory is refused by name, and is neither overwritten nor ignored."""

import os
import random
import shutil
import subprocess
import sys

import pytest

from celery_proof.diagnosis import history
from celery_proof.diagnosis.stored_proof import read_proof
from comun import files
from comun.inputs.text_reader import GIB, MIB, TooLarge
from comun.installation import ROOT
from experimento.journal import worker_records
from experimento.journal.effects import EffectTail
from experimento.reports.judge_folder import judge_folder
from experimento.runs.events import EventKind
from experimento.runs.records import UnreadableRun
from experimento.supervision import broker, last_run
from experimento.supervision.event_log import EventLog
from tests.support.made_run import make_run, write_run

PROOF = ROOT / "tests/fixtures/b4398b67/replay"
# Runs a command with 100 MB more than its modules take.
CAPPED = """
import resource, sys, psutil
from experimento.__main__ import run
import celery_proof.cli.diagnose_application
resource.setrlimit(resource.RLIMIT_AS, (psutil.Process().memory_info().vms + 10**8,) * 2)
sys.exit(run())
"""


def enlarge(path, size):
    path.touch()
    os.truncate(path, size)  # sparse
    return files.read_signature(path)


@pytest.mark.parametrize("seed", range(5))
def test_a_file_is_read_up_to_its_limit(tmp_path, seed):
    rng = random.Random(seed)
    content = rng.randbytes(rng.randrange(2, 300_000))
    path = tmp_path / "file"
    path.write_bytes(content)
    assert files.read_bytes(path, len(content)) == content
    with pytest.raises(TooLarge):
        files.read_bytes(path, len(content) - 1)


@pytest.mark.parametrize(
    ("name", "limit"),
    [
        *((f"{name}.json", 128 * MIB) for name in ("run", "reconciliation", "summary")),
        *((f"{name}.json", 128 * MIB) for name in ("detection", "injection", "incidents")),
        *((f"{name}.jsonl", 8 * GIB) for name in ("records", "records-2", "trails", "events")),
    ],
)
def test_a_run_with_a_file_over_its_limit_is_not_judged(tmp_path, name, limit):
    folder = write_run(make_run(5), tmp_path / "run")
    signature = enlarge(folder / name, limit + 1)
    with pytest.raises(UnreadableRun, match=f"{name}: supera el límite"):
        judge_folder(folder, ())
    assert files.read_signature(folder / name) == signature


@pytest.mark.parametrize(
    ("name", "limit", "read"),
    [
        ("evidence.json", 128 * MIB, lambda folder: read_proof(folder, history.read_report(PROOF))),
        ("diagnosis.json", 256 * MIB, history.read_report),
        ("a.worker.json", 16 * MIB, lambda folder: worker_records.read_workers([folder])),
        ("a.beat.json", 16 * MIB, lambda folder: worker_records.read_beats([folder])),
        ("a.publisher.json", 16 * MIB, lambda folder: worker_records.read_publishers([folder])),
        ("a.effects.jsonl", 8 * GIB, lambda folder: EffectTail([folder], from_start=True).read()),
        ("broker.json", 128 * MIB, broker.prepare),  # it would get a new password
    ],
)
def test_a_file_over_its_limit_is_not_taken_for_a_missing_one(tmp_path, name, limit, read):
    signature = enlarge(tmp_path / name, limit + 1)
    with pytest.raises(TooLarge, match=f"{name}: supera el límite"):
        read(tmp_path)
    assert files.read_signature(tmp_path / name) == signature


def test_an_older_diagnosis_does_not_stand_in_for_one_that_is_too_large(tmp_path, capsys):
    older = history.read_report(shutil.copytree(PROOF, tmp_path / "old"))
    path = shutil.copytree(PROOF, tmp_path / "new") / history.DOCUMENT
    enlarge(path, GIB)
    os.utime(path, (older.time + 1,) * 2)
    assert history.find_latest_folder(tmp_path) == path.parent
    history.find_earlier_report(tmp_path, older)
    assert "diagnosis.json:" in capsys.readouterr().err


def test_a_state_file_that_is_too_large_is_set_aside(tmp_path, caplog):
    for size in (17 * MIB, 18 * MIB):
        enlarge(tmp_path / last_run.FILE, size)
        assert last_run.read(tmp_path) is None
    assert sorted(path.stat().st_size for path in tmp_path.glob("*.ajeno-*")) == [17 * MIB, 18 * MIB]
    assert "last-run.json.ajeno-2" in caplog.text


def test_the_supervisor_outlives_an_event_log_that_is_too_large(tmp_path):
    enlarge(tmp_path / "events.jsonl", GIB)
    messages = []
    EventLog(tmp_path, messages.append).note(EventKind.LOST, "broker")
    assert "supera el límite de 128 MiB" in messages[0]
    assert (tmp_path / "events.jsonl").stat().st_size >= GIB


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
