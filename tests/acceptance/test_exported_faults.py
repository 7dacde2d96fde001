"""The fault file that each release exported runs unchanged on today's code."""

import json

import pytest

from tests.support.edited_project import copied
from tests.support.releases import FIXTURES, RELEASES, drop_identical

FAULT_FILES = drop_identical(FIXTURES / release / "programs" / "platform-kill.json" for release in RELEASES[1:])


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    with copied(tmp_path_factory.mktemp("released")) as project:
        project.env["PYTHONPATH"] = str(project.folder)  # for `chaos`, which does not search the working directory
        project.up()
        yield project


@pytest.mark.parametrize("program", FAULT_FILES, ids=lambda path: path.parents[1].name)
def test_the_released_fault_file_kills_the_platform_and_loses_nothing(project, program):
    document = program.read_text().replace("/srv/suite", str(project.folder))
    (project.folder / "fault.json").write_text(document)
    before = project.processes()["platform"].pid
    done = project.run("chaos --no-version-check --settings none.yaml run fault.json")
    journal = json.loads(project.read("journal.json"))
    assert journal["status"] == "completed", done.stdout + done.stderr
    assert {step["status"] for step in journal["run"]} == {"succeeded"}
    assert project.processes()["platform"].pid != before
    summary = json.loads(project.read("runs/faults-platform-kill/latest/summary.json"))
    assert summary["accounting"]["lost"]["count"] == 0
