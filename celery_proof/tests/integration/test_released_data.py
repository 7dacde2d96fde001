"""The effects and diagnoses that earlier releases wrote (tests/fixtures) open whole."""

from xml.etree import ElementTree as ET

import pytest

from celery_proof.diagnosis.source import read_excerpts
from experimento.exits import Exit
from experimento.journal.effects import EffectTail
from experimento.system.reading import read_system
from tests.integration.comun.test_upgrade import data, run
from tests.support import releases
from tests.support.releases import RELEASES

__all__ = ["data", "run"]  # fixtures
pytestmark = pytest.mark.extended


@pytest.mark.parametrize("release", RELEASES[5:])
def test_the_rows_and_the_source_line_of_an_effect_are_read(release, tmp_path):
    folder = releases.copy(release, tmp_path) / "errors"
    tail = EffectTail([folder], from_start=True)
    writes = [effect for entry in tail.read() for effect in entry.operation.effects if effect.changes]
    assert not tail.is_damaged
    assert {(write.where, change.table) for write in writes for change in write.changes} == {("billing.py:9", "charge")}

    (folder / "billing.py.txt").rename(folder / "billing.py")
    (folder / "experiment.toml").write_text('name = "billing"\n[app]\njournals = "."\n[put]\ncommand = "echo {id}"\n')
    (excerpt,) = read_excerpts(read_system(folder / "experiment.toml", {}.get), ["billing.py:9"])
    assert excerpt.lines[9 - excerpt.first_line].strip() == 'database.execute("***")'


@pytest.mark.parametrize("release", RELEASES[5:])
def test_a_diagnosis_with_errors_gives_the_junit_cases_of_its_release(data, run):
    def list_cases(path):
        cases = ET.parse(path).iter("testcase")  # noqa: S314
        return [(case.get("name"), [failure.get("message") for failure in case.iter("failure")]) for case in cases]

    run("report", data / "errors", "--out", data / "now.xml", code=Exit.NOT_MET)
    assert list_cases(data / "now.xml") == list_cases(data / "errors" / "junit.xml")
    assert ("un reintento repite un efecto", ["Demostrado"]) in list_cases(data / "now.xml")
