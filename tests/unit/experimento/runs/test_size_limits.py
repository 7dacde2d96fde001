"""A stored file that exceeds its limit or the memory is refused by name, and is neither overwritten nor ignored."""

import os
import random

import pytest

from comun import files
from comun.inputs.text_reader import GIB, MIB, TooLarge
from experimento.journal import worker_records
from experimento.journal.effects import EffectTail
from experimento.reports.judge_folder import judge_folder
from experimento.runs.events import EventKind
from experimento.runs.records import UnreadableRun
from experimento.supervision import broker, last_run
from experimento.supervision.event_log import EventLog
from tests.support.made_run import make_run, write_run


def enlarge(path, size):
    path.touch()
    os.truncate(path, size)  # sparse
    return files.read_signature(path)


def check_refused(path, limit, read):
    signature = enlarge(path, limit + 1)
    with pytest.raises(TooLarge, match=f"{path.name}: supera el límite"):
        read(path.parent)
    assert files.read_signature(path) == signature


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
        ("a.worker.json", 16 * MIB, lambda folder: worker_records.read_workers([folder])),
        ("a.beat.json", 16 * MIB, lambda folder: worker_records.read_beats([folder])),
        ("a.publisher.json", 16 * MIB, lambda folder: worker_records.read_publishers([folder])),
        ("a.effects.jsonl", 8 * GIB, lambda folder: EffectTail([folder], from_start=True).read()),
        ("broker.json", 128 * MIB, broker.prepare),  # it would get a new password
    ],
)
def test_a_file_over_its_limit_is_not_taken_for_a_missing_one(tmp_path, name, limit, read):
    check_refused(tmp_path / name, limit, read)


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
