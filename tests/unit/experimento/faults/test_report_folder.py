"""`report` finds the run inside the folders that `faults run` writes."""

from datetime import UTC, datetime

import pytest
from click.testing import CliRunner

from experimento.cli.report import command
from experimento.runs import records
from tests.support.made_run import make_run


def store(fault):
    folder = records.make_folder(fault, "faults", datetime.now(UTC))
    with (folder / "records.jsonl").open("w", encoding="utf-8") as file:
        records.write_records(file, make_run(10).records)
    return folder


@pytest.mark.parametrize("part", ["", "crash", "crash/latest"])
def test_a_single_fault_is_found_from_any_of_its_folders(tmp_path, part):
    folder = store(tmp_path / "crash")
    CliRunner().invoke(command, [str(tmp_path / part)], catch_exceptions=False)
    assert (folder / "summary.json").exists()


def test_several_faults_are_listed_to_choose_from(tmp_path):
    store(tmp_path / "crash")
    store(tmp_path / "pause")
    with pytest.raises(records.UnreadableRun, match=r"elija una: .*crash, .*pause$"):
        CliRunner().invoke(command, [str(tmp_path)], catch_exceptions=False)
