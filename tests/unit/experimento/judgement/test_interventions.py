"""A verdict says what the tools did to the system, where that could hide a failure."""

from dataclasses import replace

import pytest

from comun.store.receptor_choice import BEAT_FIELD, Choice, find_replaced_components
from experimento.capacity.report import WarmUp, render_page, summarize_search
from experimento.capacity.search import Capacity, LoadProbe
from experimento.exits import Exit
from experimento.faults.report import document as fault_report
from experimento.judgement.summary import summarize
from experimento.output import terminal
from experimento.reports.formats import render
from experimento.reports.judge_folder import judge_folder, read_requirements
from experimento.reports.run_report import list_brief_lines
from experimento.runs.events import Event, EventKind
from experimento.workload.run import FinishedRun
from tests.simulated.experimento.comparison.test_before_after_page import show
from tests.support.made_run import START, make_run, write_run
from tests.support.simulated_monitor import SECOND, SimulatedMonitor
from tests.unit.experimento.faults.test_fault_verdicts import HEALTHY, played

NOT_CALLED = "no se llamó a python:failover"
REPLACED = replace(HEALTHY, plan={**HEALTHY.plan, "replaced_receptors": ["python:failover"]})
NOW = 1_795_000_000.0
FUNCTION = Choice("", "python:failover", None, NOW - 60, "python:failover", selected=False)
SIMULATED = Choice("bernoulli", "bernoulli", 0.9, NOW - 60, "bernoulli", selected=False)
SELECTED = SIMULATED._replace(selected=True)


def judge(run):
    return summarize(run, read_requirements(run))


def add_events(run, *lines):
    """Add events such as "ended platform". What follows " by " is the detail."""
    words = (line.split(" ", 1) for line in lines)
    events = []
    for number, (kind, text) in enumerate(words):
        name, _separator, detail = text.partition(" by ")
        events.append(Event(EventKind(kind), name, START + 7_000_000 + number, detail=detail))
    return replace(run, events=events)


@pytest.mark.parametrize(
    ("own", "active", "replaced", "expected"),
    [
        (FUNCTION, SELECTED, "", {"python:failover": NOW}),  # the worker has yet to notice
        (FUNCTION, FUNCTION, str(NOW - 9), {"python:failover": NOW - 9}),  # the fault is over
        (FUNCTION, FUNCTION, "", {}),
        (FUNCTION, None, "nan", {}),
        (SIMULATED, SELECTED, str(NOW), {}),  # nothing of the user's
    ],
)
def test_a_heartbeat_tells_when_a_component_was_replaced(own, active, replaced, expected):
    beat = {"role": "callcenter", "host": "h", "beat": NOW, BEAT_FIELD: own.encode(), "replaced": replaced}
    assert find_replaced_components(active, [beat], NOW) == expected


@pytest.mark.parametrize("form", ["text", "markdown", "html", "json"])
def test_the_report_of_a_stored_run_names_the_function_and_the_place_for_a_failover(form, tmp_path):
    summary = judge_folder(write_run(REPLACED, tmp_path / "run"), ())
    report = " ".join(render(summary, form).replace("\\", "").split())
    assert "python:failover" in report
    assert "receptor_de_callcenter/tasks.py" in report
    assert summary["exit"] == Exit.MET


def test_a_fault_names_the_function_once_beside_its_verdict():
    fault_run = played(REPLACED, "receptor-down")
    assert "".join(fault_report.list_requirement_lines(fault_run)).count(NOT_CALLED) == 1
    assert NOT_CALLED in fault_report.render_markdown([fault_run]).replace("\\", "")
    assert fault_run.exit is Exit.MET


def test_the_comparison_names_the_function_before_its_figures(tmp_path):
    opening, _figures = show(tmp_path, HEALTHY, REPLACED).split("Requisito o cifra", 1)
    assert f"Después: {NOT_CALLED}" in opening
    assert f"Antes: {NOT_CALLED}" not in opening


@pytest.mark.parametrize(
    ("events", "expected"),
    [
        ([], []),
        (["injected platform-kill", "ended platform", "undone platform-kill", "started platform"], []),
        (["injected replica-1-kill", "undone replica-1-kill", "ended replica-1"], []),  # noticed after the undo
        (["injected api-kill", "ended api (uno de sus procesos)", "undone api-kill"], []),
        (["stopped platform", "started platform"], []),  # a reload
        (["ended logs", "started logs", "ended logs"], ["«logs» terminó 2 veces"]),
        (["injected broker-kill", "ended broker", "ended monitor"], ["«monitor» terminó 1 vez"]),
        (["injected logs-kill", "ended logs", "undone logs-kill", "ended logs"], ["«logs» terminó 1 vez"]),
        (["injected logs-pause", "killed logs", "ended logs"], ["«logs» terminó 1 vez"]),
        (["injected worker-kill", "started worker by worker-kill"], ["el experimento arrancó «worker»"]),
    ],
)
def test_a_restart_that_no_fault_explains_is_named_beside_the_verdict(events, expected):
    run = add_events(HEALTHY, *events)
    for lines in (list_brief_lines(judge(run)), fault_report.list_requirement_lines(played(run))):
        warnings = [line for line in lines if "Aviso" in line]
        assert len(warnings) == len(expected)
        assert all(text in warning for text, warning in zip(expected, warnings, strict=True))


def test_a_met_fault_shows_the_error_of_a_task_whose_checks_were_sent_again():
    error = "El receptor falla en tasks.py:21: KeyError"
    fault_run = played(replace(HEALTHY, plan={**HEALTHY.plan, "problems": [error]}))
    assert fault_run.exit is Exit.MET
    assert error in "".join(fault_report.list_requirement_lines(fault_run))


@pytest.mark.parametrize(("hold", "is_named"), [(0, True), (5 * SECOND, False)])
def test_a_repeated_fault_says_that_it_was_undone_at_the_monitors_report(hold, is_named):
    observations = SimulatedMonitor().observe(2, poll=50_000, hold=hold)
    answer = fault_report.build_answer([played(replace(HEALTHY, observations=observations))])
    assert ("se deshizo al avisar el monitor" in terminal.render([answer])) is is_named


def finish(run, folder):
    return FinishedRun(folder, None, judge(run))


@pytest.mark.parametrize(
    ("warm_up_load", "fails", "is_named"),
    [
        (8, lambda number: number % 4 == 0, True),  # it fails only while it is cold
        (50, lambda number: number % 4 == 0, False),  # the search began above the capacity
        (8, lambda _number: False, False),
    ],
)
def test_a_capacity_names_a_warm_up_that_failed_within_it(warm_up_load, fails, is_named, tmp_path):
    warm_up = WarmUp(warm_up_load, finish(make_run(400, fails=fails), tmp_path))
    capacity = Capacity((LoadProbe(8, met=True),))
    page = render_page("cold", [finish(HEALTHY, tmp_path)], capacity, None, "rate", warm_up=warm_up)
    assert ("no cumplió: 300 de 400 servidas" in page) is is_named
    assert ("calentamiento" in page) is is_named


def test_a_capacity_names_an_outvoted_probe_and_a_restart(tmp_path):
    capacity = Capacity((LoadProbe(8, met=False), LoadProbe(9, met=True), LoadProbe(9, met=True)))
    runs = [add_events(HEALTHY, "ended platform"), add_events(REPLACED, "ended platform"), HEALTHY]
    text = "\n".join(summarize_search(capacity, "rate", [finish(run, tmp_path) for run in runs]))
    assert "que no se cumpliera con 8." in text
    assert "«platform» terminó 2 veces" in text
    assert NOT_CALLED in text
