"""The verdict on the values that a system records agrees with its own record."""

import json
import sqlite3
from contextlib import closing
from dataclasses import replace
from itertools import count

import pytest
from jsonschema import Draft202012Validator

from comun.errors import ConfigurationError
from comun.installation import ROOT
from experimento.comparison.repetition import compare_runs
from experimento.comparison.two_runs import Change
from experimento.judgement.measures import measure_run
from experimento.reports.formats import FORMATS
from experimento.runs.logged_values import LOGGED_VALUES, read_logged_values, write_logged_values
from experimento.runs.records import UnreadableRun
from experimento.sources.values import read_times, read_yes_or_no
from experimento.stats.requirements import parse_requirement
from experimento.system.evidence.measure_watch import open_measure
from experimento.system.file.measure_table import Measure
from experimento.system.reading import parse_system
from tests.support.made_run import make_run
from tests.support.recording_system import SOURCES, RecordingSystem, draw_recording_system, judge, make_measure
from tests.support.seeds import read_seeds
from tests.support.simulated_commands import simulate_commands

MEASURE = "[[measure]]\nname = 'own'\nlog = 'a.log'\nline = '(?P<value>.+)'\n"


@pytest.mark.parametrize("is_sound", [True, False])
def test_no_verdict_contradicts_a_drawn_system(is_sound, tmp_path):
    verdicts = []
    for seed in read_seeds("1-6"):
        system = draw_recording_system(seed, is_sound=is_sound)
        verdicts.append(judge(system.run(tmp_path / str(seed)))["verdict"])

        assert verdicts[-1] != ("met" if sum(system.truth) < 0.95 * system.size else "not_met"), seed
    assert ("met" if is_sound else "not_met") in verdicts


@pytest.mark.parametrize("source", SOURCES)
def test_only_new_entries_count_and_equal_ones_count_each(source, tmp_path):
    system = RecordingSystem(is_time=False, source=source, size=80, bad_share=0.3, mishap="renamed")

    (figures,) = judge(system.run(tmp_path))["measures"]

    assert (figures["count"], figures["yes"], figures["doubts"]) == (80, sum(system.truth), [])


@pytest.mark.parametrize(
    ("system", "advice"),
    [
        (RecordingSystem(spelling="thousands", bad_share=0.3), 'decimal = ","'),  # 1,250 is slow, and 1.25 is not
        (RecordingSystem(spelling="thousands with a point", bad_share=0.3), 'decimal = ","'),
        (RecordingSystem(mishap="unreadable", bad_share=0.3), "«None»"),
        (RecordingSystem(mishap="emptied", bad_share=1, bad_from=0.6), "se vació"),
        (RecordingSystem(mishap="buffered", size=450, earlier=0), "PYTHONUNBUFFERED=1"),
        (RecordingSystem(source="followed", mishap="late history"), "--tail 0"),
        (RecordingSystem(size=0), "no dio ningún valor nuevo; su última línea: 100 INFO"),
        (RecordingSystem(size=30), "hacen falta unos 74 valores"),
    ],
)
def test_a_doubt_that_could_change_the_verdict_is_named(system, advice, tmp_path):
    (result,) = judge(system.run(tmp_path))["requirements"]

    assert (result["verdict"], advice in result["reason"]) == ("inconclusive", True), result["reason"]


def test_a_doubt_that_changes_nothing_leaves_the_verdict_and_is_quoted(tmp_path):
    summary = judge(RecordingSystem(mishap="unreadable", bad_share=0.01).run(tmp_path))

    assert summary["verdict"] == "met"
    assert "«None»" in FORMATS["text"](summary)


@pytest.mark.parametrize(
    ("texts", "mark", "milliseconds", "ambiguous"),
    [
        (["12.5", "1e-3", "0", "7"], "", [12.5, 0.001, 0, 7], []),
        (["12,5", "1,250"], "", [12.5, 1.25], []),  # one value shows the decimal mark of the others
        (["12.5", "1,250", "1,250,000"], "", [12.5, 1250, 1_250_000], []),
        (["1.250", "12.345"], "", [1.25, 12.345], ["1.250", "12.345"]),  # `%.3f`, or thousands in Spanish
        (["1.250", "0.345"], "", [1.25, 0.345], []),
        (["1.250", "12.345"], ".", [1.25, 12.345], []),
        (["1.250", "12.345"], ",", [1250, 12345], []),
        (["1,250"], "", [1.25], ["1,250"]),
        (["950", "1.250"], "", [950, 1.25], ["1.250"]),
        (["950", "1,250"], ".", [950, 1250], []),
        (["950", "1,250"], ",", [950, 1.25], []),
        (["1.2s", "800µs", "0:00:01.250000", '"12.5",', "3."], "", [1200, 0.8, 1250, 12.5, 3], []),
        (["1m28.115s", "PT0.022S", "PT1M2S", "28000ns"], "", [88_115, 22, 62_000, 0.028], []),
        (["", "null", "-1", "nan", "inf", "1e999", "12 kg", "1.2.3"], "", [None] * 8, []),
    ],
)
def test_times_are_read_as_programs_log_them(texts, mark, milliseconds, ambiguous):
    times = read_times(texts, "ms", mark)

    assert list(times.microseconds.values()) == [value and pytest.approx(1_000 * value) for value in milliseconds]
    assert times.ambiguous == set(ambiguous)


def test_a_yes_or_a_no_is_read_in_both_languages():
    texts = ["true", "1", "sí", "si\u0301", '"Yes",', "OK", "False", "0", "no", "FAIL", "2", "", "None"]

    assert list(map(read_yes_or_no, texts)) == [1] * 6 + [0] * 4 + [None] * 3


def test_a_unit_after_the_group_is_not_ignored(tmp_path):
    table = Measure(name="own", log="a.log", line=r"v=(?P<value>[\d.]+)", unit="ms")
    with open_measure(table, tmp_path, count().__next__) as reader:
        (tmp_path / "a.log").write_text("v=52.0ms\nv=2.5s\nv=3 s,\nv=4 s=1\nv=5 so\n")
        reader.poll()

        assert reader.collect(50)["values"] == [52e3, 2.5e6, 3e6, 4e3, 5e3]


@pytest.mark.parametrize(
    ("columns", "values", "doubtful"),
    [("id", [2e5, 3e3, 4e3], {}), ("id AS job", [0, 0, 2e5, 3e3, 4e3], {"changed": [0, 1, 2]})],
)
def test_a_row_counts_once_with_its_last_value(columns, values, doubtful, tmp_path):
    query = f"SELECT {columns}, ms AS value FROM job"  # noqa: S608
    table = Measure(name="own", sql=query, database="sqlite:///a.db", unit="ms")
    changes = (
        "INSERT INTO job VALUES (1, 0), (2, 0)",
        "UPDATE job SET ms = 200 WHERE id = 1",
        "UPDATE job SET ms = 3 WHERE id = 2; INSERT INTO job VALUES (3, 4); DELETE FROM job WHERE id = 1",
    )
    with closing(sqlite3.connect(tmp_path / "a.db")) as database, simulate_commands({}):
        database.executescript("CREATE TABLE job (id, ms); INSERT INTO job VALUES (0, 9)")
        with open_measure(table, tmp_path, count().__next__) as reader:
            for change in changes:
                database.executescript(change)
                reader.poll()
            measure = reader.collect(50)

    assert (measure["values"], measure["doubtful"], measure["gaps"]) == (values, doubtful, [])


def test_a_limit_in_the_other_direction_gets_no_suggestion():
    with pytest.raises(ConfigurationError) as error:
        parse_requirement("error<5%", measures={"error": ""})

    assert "error>=" not in str(error.value)


def test_values_beyond_the_limit_are_a_gap(tmp_path):
    table = RecordingSystem().table
    with open_measure(table, tmp_path, iter(range(100)).__next__, room=2) as reader:
        (tmp_path / table.log).write_text("value 1 end\n" * 3)
        reader.read_until(50)
        measure = reader.collect(50)

    assert (measure["values"], measure["gaps"][0]["detail"]) == ([1_000] * 2, "da más de 2 valores, que es el límite")


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (MEASURE.replace("own", "service"), "ya es el nombre"),
        (MEASURE + MEASURE, "ya es el nombre"),
        ("put.url = 'http://a/{id}'\n" + MEASURE + "[[hop]]\ntask = 'shop.own'", "ya es el nombre"),
        (MEASURE.replace("own", "Own2"), "minúsculas"),
        (MEASURE.replace("?P<value>", ""), "un grupo «value»"),
        (MEASURE + "unit = 'kg'", "unidad de tiempo"),
        (MEASURE + "[require]\nthat = ['own_p95<1s']", 'unit = "ms"'),
        (MEASURE + "unit = 's'\n[require]\nthat = ['own<1s']", "own_p95<1s"),
        (MEASURE + "[require]\nthat = ['onw>=99%', 'own>=99%']", "métrica desconocida"),
        (MEASURE + "[require]\nthat = ['service>=99%']", "no tiene \\[put\\]"),
    ],
)
def test_a_file_that_cannot_be_judged_is_refused(text, message, tmp_path):
    with pytest.raises(ConfigurationError, match=message):
        parse_system(text, tmp_path / "experiment.toml", {}.get, needs_load=False)


def test_a_name_may_have_underscores():
    units = {"switch_time": "ms", "vote_is_right": ""}

    assert parse_requirement("switch_time_p99.9<1s", measures=units).subject == "switch_time"
    assert parse_requirement("vote_is_right>=99%", measures=units).is_logged


@pytest.mark.parametrize("damage", [{"at": []}, {"ambiguous": [2]}, {"doubtful": {"history": [-1]}}, {"values": ["a"]}])
def test_a_damaged_file_is_refused_by_name(damage, tmp_path):
    write_logged_values(tmp_path, [make_measure("own", "ms", [1, 2]) | damage])

    with pytest.raises(UnreadableRun, match=LOGGED_VALUES):
        read_logged_values(tmp_path)


@pytest.mark.parametrize("is_time", [True, False])
def test_the_summary_fits_its_schema_and_the_page_names_its_source(is_time, tmp_path):
    summary = judge(RecordingSystem(is_time=is_time, size=600, bad_share=0.2).run(tmp_path))
    page = FORMATS["html"](summary)

    Draft202012Validator(json.loads((ROOT / "docs/schemas/summary-1.json").read_text())).validate(summary)
    assert "El propio sistema informó estos valores (el registro system.log)" in page
    assert page.count('<circle class="late"') > 10
    assert 'class="limit"' in page


def test_repeated_runs_call_a_faster_time_and_more_yes_better():
    def measure(seed, time, yes):
        times = make_measure("own", "ms", [time + seed + number for number in range(300)])
        answers = make_measure("vote", "", [int(number < yes + seed) for number in range(300)])
        return measure_run(replace(make_run(100), logged={"own": times, "vote": answers}))

    figures = compare_runs(
        [measure(seed, 9_000, 150) for seed in (1, 2, 3)], [measure(seed, 900, 290) for seed in (1, 2, 3)]
    )

    changes = {(figure.subject, figure.rank): figure.change for figure in figures if figure.change.is_real}
    keys = [("measure.vote.yes", None), *(("measure.own", rank) for rank in ("p50", "p95", "p99"))]
    assert changes == dict.fromkeys(keys, Change.BETTER)
