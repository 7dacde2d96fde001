"""Every verdict on a stored run says if its responses were partly read, and how to have them read whole."""

from dataclasses import replace

import pytest

from experimento.capacity import report as capacity_report
from experimento.capacity.search import Capacity, LoadProbe
from experimento.faults.report import document as fault_report
from experimento.faults.report.json_row import serialise_fault_run
from experimento.faults.report.verdict_text import describe_verdict
from experimento.reports.formats import FORMATS, render
from experimento.reports.judge_folder import judge_folder
from experimento.workload.run import FinishedRun
from observatorio.panel import runs
from tests.support.made_run import make_run, write_run
from tests.unit.experimento.faults.test_fault_verdicts import HEALTHY, played

NOTE = "(respuestas leídas en parte)"
ADVICE = "read_whole = true"


def leave_one_early(run):
    return replace(run, records=[run.records[0]._replace(partly_read=True), *run.records[1:]])


@pytest.fixture(scope="module")
def summary(tmp_path_factory):
    return judge_folder(write_run(leave_one_early(make_run(500)), tmp_path_factory.mktemp("runs") / "video"), ())


@pytest.mark.parametrize("form", FORMATS)
def test_every_format_of_a_stored_run_has_the_note_and_the_advice(summary, form):
    report = " ".join(render(summary, form).split())
    note = {"csv": "partly_read,1", "json": '"partly_read": 1', "junit": "se leyó en parte"}.get(form, f"Cumple {NOTE}")
    assert note in report
    assert ADVICE in report


def test_the_panel_marks_the_run(summary, tmp_path):
    assert runs._describe_load_run(tmp_path, summary)["partly_read"]


def test_a_capacity_has_the_note_and_the_advice(summary, tmp_path):
    done = [FinishedRun(tmp_path, None, summary)]
    capacity = Capacity((LoadProbe(8, met=True),))
    assert ADVICE in capacity_report.summarize_search(capacity, "rate", done)[1]
    assert f"8 peticiones por segundo {NOTE}" in capacity_report.render_page("video", done, capacity, None, "rate")
    assert capacity_report.serialise_search(done, capacity, None, "rate")["partly_read"] == 1


def test_a_fault_has_the_note_and_the_advice():
    fault_run = played(leave_one_early(HEALTHY))
    assert describe_verdict(fault_run) == f"cumple {NOTE}"
    assert fault_report.build_answer([fault_run]).headline == f"Cumple {NOTE}"
    assert ADVICE in "".join(fault_report.list_requirement_lines(fault_run))
    assert serialise_fault_run(fault_run)["partly_read"] == 1
