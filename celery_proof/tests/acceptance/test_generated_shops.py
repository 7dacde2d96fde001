"""The proof's rows, on applications without a witness, against what their mail, API, files and stores received.

`SEEDS=100-150 pytest -m slow -rP celery_proof/tests/acceptance/test_generated_shops.py` proves other applications.

A test fails if a harm is called safe, a safe row is called harmful, or a row names the wrong line. It also fails if a
bystander's data changed, a harmful gap was not tried, or more than one row in ten is undecided.
"""

import pytest

from celery_proof.tests.support.recordings import save_recording
from celery_proof.tests.support.shops.deployment import dump_truth, running_shop
from celery_proof.tests.support.shops.judge import JudgedRow, list_faults
from celery_proof.tests.support.shops.plan import make_plan
from tests.support.seeds import read_seeds
from tests.support.waiting import wait_until

SAMPLE = [  # test_recorded_trials.py judges others
    30,  # FastAPI and SQLAlchemy on PostgreSQL, safe: an outbox, a flag in a transaction and an idempotency key
]


def prove_shop(folder, seed):
    """Return what is wrong with the proof of one application, and its rows."""
    folder.mkdir(exist_ok=True)
    with running_shop(folder, make_plan(seed)) as shop:
        done, report = shop.prove()
        (folder / "proof.log").write_text(done.stdout + done.stderr)
        assert report, done.stdout + done.stderr
        wait_until(shop.is_idle, 10, step=0.1)
        truths = shop.read_truths()
        save_recording(f"crashes-{seed}", shop, list(map(dump_truth, truths)))
    rows = [JudgedRow(row, truths, shop.source) for row in report.crashes]
    faults = list_faults(rows, report, done.returncode, shop.source)
    print(f"seed {seed}, in {folder}: exit code {done.returncode}", *rows, *faults, sep="\n  ")  # noqa: T201
    return [f"seed {seed}: {fault}" for fault in faults], rows


def check_shops(folder, seeds):
    results = [prove_shop(folder / str(seed), seed) for seed in seeds]
    rows = [judged.row for _faults, rows in results for judged in rows]
    decided = sum(not row.is_undecided for row in rows)
    print(f"{decided} of {len(rows)} rows are decided")  # noqa: T201

    assert [fault for faults, _rows in results for fault in faults] == []
    assert decided >= 0.9 * len(rows)


@pytest.mark.parametrize("seed", SAMPLE)
def test_every_row_of_a_generated_application_is_true(tmp_path, seed):
    check_shops(tmp_path, [seed])


@pytest.mark.slow
@pytest.mark.timeout(0)  # each proof has its own
def test_a_range_of_generated_applications_has_no_false_row_and_nine_in_ten_decided(tmp_path):
    check_shops(tmp_path, read_seeds("0-29"))
