"""`[request] count_by`: the value of a response, its counts by period, and their reports."""

import csv
from dataclasses import replace
from pathlib import Path

import pytest

from comun.errors import ConfigurationError
from experimento.faults.plan import FaultLoad
from experimento.faults.report import document as fault_report
from experimento.faults.report.fault_run import FaultRun
from experimento.faults.report.json_row import serialise_fault_run
from experimento.faults.report.outcome import measure_result
from experimento.judgement.fault_signs import list_signs
from experimento.judgement.measures import measure_run
from experimento.judgement.summary import summarize
from experimento.judgement.value_counts import MOST_LISTED, count_values
from experimento.reports.formats import render
from experimento.reports.judge_folder import judge_folder
from experimento.runs.events import Event, EventKind
from experimento.runs.records import FAULT_TIMES, NoValue, Record, RequestOutcome, write_document
from experimento.runs.run_folder import Run
from experimento.system.reading import parse_system
from experimento.system.request.answers import Answer
from experimento.system.request.counted_value import MOST_STORED, ValueReader
from tests.support.made_run import START, write_run
from tests.support.suite_faults import FAULTS

SECOND = 1_000_000
SERVED = Record("id", START, START, START + 1_000, RequestOutcome.ACCEPTED, 200)
FAULT = FAULTS["platform-kill"]


def read_value(body, pointer="/by", **answer_fields):
    record = ValueReader(pointer).add_value(SERVED, Answer(200, body.encode(), **answer_fields))
    assert Record.from_line(record.to_line()) == record
    return record.value, record.no_value


def make_run(values, **plan):
    """Return a run with one request a second, whose responses have these values."""
    times = (START + number * SECOND for number in range(len(values)))
    records = [
        SERVED._replace(id=str(at), intended=at, sent=at, done=at + 1_000, value=value)
        for at, value in zip(times, values, strict=True)
    ]
    return Run("run", records, plan={"experiment": "shop", "count_by": "/by", **plan})


def add_fault(run, injected, undone):
    times = {EventKind.INJECTED: injected, EventKind.UNDONE: undone}
    return replace(run, events=[Event(kind, FAULT.name, START + second * SECOND) for kind, second in times.items()])


def count_by_period(counts):
    return {row["value"]: [tally["count"] for tally in row["periods"].values()] for row in counts["rows"]}


@pytest.mark.parametrize(
    ("spelling", "value"),
    [
        ("1", "1"),
        ('"1"', "1"),  # the same value as the number
        ("1.0", "1.0"),
        ('"007"', "007"),
        ("true", "true"),
        ("null", "null"),  # a value, unlike a missing field
        ('""', ""),
        (r'"a\u001b[2J\n\ud800"', r"a\x1b[2J\n\ud800"),
        (f'"{"x" * 100}"', "x" * 60 + "… (+40)"),
        (f'"{"x" * 45} redis://u:correct-horse@db"', "x" * 45 + " redis://***… (+12)"),  # masked before the cut
    ],
)
def test_a_value_is_kept_as_short_and_harmless_text(spelling, value):
    assert read_value(f'{{"by": {spelling}}}') == (value, None)


@pytest.mark.parametrize(
    ("body", "fields", "reason"),
    [
        ('{"by": {"password": "x"}}', {}, NoValue.NOT_SCALAR),
        ('{"by": [1]}', {}, NoValue.NOT_SCALAR),
        ("null", {}, NoValue.ABSENT),
        ("", {}, NoValue.NOT_JSON),
        ('{"by": "a', {"unread": "too long"}, NoValue.UNREAD),
    ],
)
def test_a_response_without_a_value_records_why(body, fields, reason):
    assert read_value(body, **fields) == (None, reason)


@pytest.mark.parametrize(
    ("body", "pointer"), [('{"accessToken": "abc"}', "/accessToken"), ('{"pin": [1234]}', "/pin/0")]
)
def test_the_value_of_a_credential_is_masked(body, pointer):
    assert read_value(body, pointer) == ("***", None)


def test_a_run_stores_a_limited_number_of_values():
    reader = ValueReader("/0")
    numbers = [*range(MOST_STORED + 1), 0]
    *_first, one_too_many, repeated = (reader.add_value(SERVED, Answer(200, b"[%d]" % number)) for number in numbers)
    assert (one_too_many.value, one_too_many.no_value, repeated.value) == (None, NoValue.OTHER, "0")


def test_a_run_without_the_key_has_no_trace_of_it():
    assert "value" not in SERVED.to_line()
    assert "count_by" not in summarize(Run("run", [SERVED]), [])


@pytest.mark.parametrize(
    ("tables", "error"),
    [
        ('[put]\ncommand = "true"\n[request]\ncount_by = "replica"', "count_by.*como /replica"),
        ('[put]\ncommand = "true"\n[request]\ncount_by = "/a~b"', "count_by.*~0"),
        ('[app]\n[put]\ntask = "t"\n[request]\ncount_by = "/by"', "count_by.*una tarea no tiene"),
    ],
)
def test_a_key_that_cannot_work_is_refused(tables, error):
    with pytest.raises(ConfigurationError, match=error):
        parse_system(f'name = "shop"\n{tables}\n', Path("experiment.toml"), {}.get)


def test_every_request_is_in_one_row_even_with_too_many_values_or_a_maintenance_window():
    run = make_run([*map(str, range(30)), "29", None, None], maintenance=[[0, 5]])
    run.records[-1] = run.records[-1]._replace(outcome=RequestOutcome.FAILED, code=None)
    rows = count_values(run)["rows"]
    counts = {row["value"] or row["no_value"]: row["whole"]["count"] for row in rows}
    assert [counts[name] for name in ("29", "other", "unrecorded", "no_response")] == [2, 30 - MOST_LISTED, 1, 1]
    assert sum(counts.values()) == sum(sum(row["steps"]) for row in rows) == 33


def test_the_periods_are_those_of_the_faults_table_also_in_the_stored_run(tmp_path):
    run = add_fault(make_run(["a"] * 4 + ["b"] * 9 + ["a"] * 7), 4, 10)
    folder = write_run(run, tmp_path / "run")
    assert count_by_period(judge_folder(folder, ())["count_by"]) == {"a": [4, 0, 7], "b": [0, 6, 3]}

    injected, undone = (event.at for event in run.events)
    result = measure_result(FAULT, run, injected, undone, unknown=None, steady=True, back=START + 13 * SECOND)
    assert [phase.service.total for phase in (result.before, result.during, result.after)] == [4, 9, 7]
    assert count_by_period(result.summary["count_by"]) == {"a": [4, 0, 7], "b": [0, 9, 0]}
    fault_run = FaultRun(FAULT, run, result)
    assert "| b | 0 | 9 | 0 | 9 |" in fault_report.render_markdown([fault_run])
    assert fault_report.render_page([fault_run], FaultLoad(), "").count('class="lane"') == 2

    write_document(folder / FAULT_TIMES, result.times)
    assert judge_folder(folder, ())["count_by"] == serialise_fault_run(fault_run)["count_by"]


def test_the_pause_between_two_injections_counts_as_after():
    run = make_run((["a"] * 4 + ["b"] * 6) * 2 + ["a"])
    run = replace(run, events=[*add_fault(run, 4, 10).events, *add_fault(run, 14, 20).events])
    assert count_by_period(count_values(run)) == {"a": [4, 0, 5], "b": [0, 12, 0]}


def test_a_period_without_requests_has_dashes():
    summary = summarize(add_fault(make_run(["a"] * 6), 4, 10), [])
    assert "| a | 4 | 2 | — | 6 |" in render(summary, "markdown")


def test_no_value_becomes_markup_or_a_formula():
    values = ["<img src=x>", "[a](//b)|`c`", "=1+1", "\x1b[31m", "(sin respuesta)", ""]
    summary = summarize(make_run(values, count_by="/<b>"), [])
    assert not [tag for tag in ("<img", "/<b>") for form in ("html", "markdown") if tag in render(summary, form)]
    assert "[a](" not in render(summary, "markdown")
    text = render(summary, "text")
    assert "\x1b" not in text
    assert '\n"(sin respuesta)" ' in text
    assert '\n"" ' in text
    assert ["value", "'=1+1", "count", "1"] in csv.reader(render(summary, "csv").splitlines())


@pytest.mark.parametrize(
    ("during", "has_moved"),
    [("bbbbb", True), ("aabbb", True), ("aaaab", False), ("aaaaa", False)],  # one stray value is no failover
)
def test_answers_that_move_to_a_new_value_show_that_the_fault_acted(during, has_moved):
    run = add_fault(make_run(f"aaaaa{during}aaaaa"), 5, 10)
    assert any(list_signs(replace(run, signs=[]), measure_run(run))) is has_moved
