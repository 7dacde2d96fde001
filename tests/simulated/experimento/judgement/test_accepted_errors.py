"""An error that `[request] status` admits is served, and every report counts it."""

from dataclasses import replace

import pytest

from experimento.faults.report.verdict_text import _list_run_caveats
from experimento.judgement.summary import summarize
from experimento.reports import formats
from experimento.reports.run_report import list_brief_lines, render_text
from experimento.stats.requirements import parse_requirement
from tests.support.made_run import make_run


def judge(codes, **options):
    """Judge 500 requests, of which the first accepted ones got these codes."""
    run = make_run(500, experiment="shop", **options)
    changed = [record._replace(code=code) for record, code in zip(run.records, codes, strict=False)]
    return summarize(replace(run, records=changed + run.records[len(codes) :]), [parse_requirement("service>=99%")])


def test_accepted_errors_are_counted_in_every_report_and_change_no_verdict():
    summary = judge([429] * 3 + [503] * 120)
    assert (summary["verdict"], summary["service"]["good"]) == ("met", 500)
    warning = "entre las 500 respuestas aceptadas hay errores, que [request] status admite: 120 × 503, 3 × 429"
    assert warning in render_text(summary)
    assert warning in "\n".join(list_brief_lines(summary))
    assert warning in formats.render(summary, "html")
    assert warning in _list_run_caveats(summary)


@pytest.mark.parametrize(
    ("codes", "options"),
    [
        ([202, 302], {}),
        ([0, 1, None], {}),  # of commands and tasks
        ([], {"fails": lambda number: number < 9}),  # these 503 were refusals
        ([503], {"maintenance": [[0, 1]]}),
    ],
)
def test_other_responses_get_no_such_warning(codes, options):
    assert "[request] status" not in render_text(judge(codes, **options))
