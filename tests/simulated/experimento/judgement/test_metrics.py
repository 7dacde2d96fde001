"""Every row of the table of metrics goes through parsing, judging, each format of `report`, and `compare`."""

from dataclasses import replace
from functools import cache

import pytest
from markupsafe import escape

from comun.errors import ConfigurationError
from comun.i18n.language import use_language
from experimento.comparison.gains import list_gains
from experimento.comparison.judged import judge_sides
from experimento.comparison.page import render_page
from experimento.comparison.sides import ComparedRun, RunComparison
from experimento.comparison.statements import state_figure
from experimento.comparison.two_runs import compare_two_runs
from experimento.judgement.measures import measure_run
from experimento.reports.formats import FORMATS
from experimento.reports.requirements import spell_requirement
from experimento.stats.metrics import Benefit, Metric, Source
from experimento.stats.requirements import parse_requirement
from tests.support.made_run import make_run, reconcile
from tests.support.recording_system import make_measure
from tests.support.students.stored import load_pair

_PAIR_WITH_FAULT, _PAIR_WITH_MONITOR = 9, 7
UNITS = {"fallback": "ms", "correct": ""}


def add_measures(run, late_every):
    are_good = [bool(number % late_every) for number in range(1, 400)]
    times = make_measure("fallback", "ms", [20_000 if is_good else 200_000 for is_good in are_good])
    answers = make_measure("correct", "", list(map(int, are_good)))
    return replace(run, logged={"fallback": times, "correct": answers}, plan=run.plan | {"measures": UNITS})


@cache
def make_pair(source):
    """Return two runs with this kind of evidence. Without a fault, the first has failures and the second has none."""
    if source in (Source.FAULT, Source.MONITOR):
        return load_pair(_PAIR_WITH_FAULT if source is Source.FAULT else _PAIR_WITH_MONITOR)[0]
    before = make_run(200, fails=lambda number: number % 50 < 10)
    before = replace(before, reconciliation=reconcile(before.trails, lost=1, duplicated=1, unexpected=1, altered=1))
    after = make_run(200, seed=2)
    if source is Source.LOGGED:
        before, after = (add_measures(run, late_every) for run, late_every in ((before, 3), (after, 1_000)))
    figures = compare_two_runs(measure_run(before), measure_run(after))
    return RunComparison("", [ComparedRun(before, None)], [ComparedRun(after, None)], figures)


def judge_pair(metric):
    def require(side):
        plan = {"requirements": [metric.spec.example]}
        return [replace(compared, run=replace(compared.run, plan=compared.run.plan | plan)) for compared in side]

    pair = make_pair(metric.spec.source)
    return judge_sides(replace(pair, before=require(pair.before), after=require(pair.after)))


@pytest.mark.parametrize("language", ["es", "en"])
@pytest.mark.parametrize("metric", Metric)
def test_each_metric_is_parsed_judged_reported_and_compared(metric, language):
    example = metric.spec.example
    with use_language(language):
        requirement = parse_requirement(example, measures=UNITS)
        test = judge_pair(metric)
        reports = {name: render(test.before[0].summary) for name, render in FORMATS.items()}
        page = render_page([test])
        sentence = spell_requirement(requirement)
        gain = list_gains(test)[0]
        figure = state_figure(test, gain)

    assert (requirement.metric, requirement.kind) == (metric, metric.spec.kind)
    assert test.after[0].results[example]["observed"] is not None
    for name, report in reports.items():
        assert requirement.subject.removeprefix("get") in report.replace("\\_", "_"), name
    assert escape(sentence) in page
    assert escape(figure) in page
    assert gain.benefit is (Benefit.MASKING if metric is Metric.MASKED else metric.spec.benefit)


@pytest.mark.parametrize("metric", Metric)
def test_each_synonym_suggests_its_metric(metric):
    limit = metric.spec.example.lstrip("abcdefghijklmnopqrstuvwxyz_0123456789")
    for synonym in metric.spec.synonyms.split():
        with pytest.raises(ConfigurationError) as error:
            parse_requirement(synonym + limit)
        suggestion = str(error.value).partition("Escriba, por ejemplo: ")[2].partition(". ")[0].strip("'\"")
        assert parse_requirement(suggestion).metric is metric


@pytest.mark.parametrize("name", ["lost", "masked", "time_without_service", "detection"])
def test_a_hop_that_is_named_like_a_metric_is_still_a_hop(name):
    assert parse_requirement(f"{name}_p99<1s", hops=[name]).metric is Metric.HOP
