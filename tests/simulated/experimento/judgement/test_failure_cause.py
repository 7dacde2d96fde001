"""A failing run gives its cause first, with numbers that agree with a count of its files."""

import json
import random
from collections import Counter
from dataclasses import replace

import pytest

from comun.i18n.language import use_language
from comun.messages import Status
from experimento.reports import formats
from experimento.reports.run_report import list_brief_lines
from experimento.runs.records import RequestOutcome
from experimento.runs.run_folder import add_later_ends, read_run
from experimento.runs.trails import Trail
from experimento.workload.live import LiveStats
from test_monitor import closing_lines
from tests.simulated.experimento.judgement.test_summary import judged
from tests.support.made_run import make_run, reconcile, write_run

SIZE = 300
UNACCEPTED = {
    "refused": (RequestOutcome.REFUSED, 503),
    "error": (RequestOutcome.REFUSED, 500),
    "failed": (RequestOutcome.FAILED, None),
    "unknown": (RequestOutcome.UNKNOWN, None),
}
SENTENCES = {
    "refused": "the service refused {} of 300 requests (why)",
    "error": "{} of 300 requests got an error or a wrong answer (why)",
    "failed": "the connection failed for {} of 300 requests (why)",
    "unknown": "{} of 300 requests timed out (why)",
    "abandoned": "the monitor gave up on {} of 300 checks",
    "pending": "{} of 300 requests had no recorded end",
    "late": "{} of 300 requests took over 30\u202fs",
}


@pytest.fixture(autouse=True)
def english():
    with use_language("en"):
        yield


def make_failing_run(failures, slow_hop=2, **plan):
    """Make a run whose first requests end as `failures` say."""
    run = make_run(SIZE, **plan)
    records, trails = list(run.records), dict(run.trails)
    for index, failure in enumerate(failures):
        record = records[index]
        status, times = trails.pop(record.id)
        if failure in UNACCEPTED:
            outcome, code = UNACCEPTED[failure]
            records[index] = record._replace(id=None, outcome=outcome, code=code, reason="why")
        elif failure == "late":
            trails[record.id] = Trail(status, (*times[:slow_hop], *(time + 31_000_000 for time in times[slow_hop:])))
        else:
            trails[record.id] = Trail(Status.UNANSWERED if failure == "abandoned" else None, (times[0], *[None] * 4))
    return replace(run, records=records, trails=trails, reconciliation=reconcile(trails))


def count_failures(folder):
    trails = {line["id"]: line for line in map(json.loads, (folder / "trails.jsonl").read_text().splitlines())}
    failures = Counter()
    for record in map(json.loads, (folder / "records.jsonl").read_text().splitlines()):
        trail = trails.get(record["id"])
        if trail is None:
            failures["error" if record["code"] == 500 else record["outcome"]] += 1
        elif trail["status"] in (None, 2):
            failures["abandoned" if trail["status"] else "pending"] += 1
        elif trail["trail"][-1] - record["intended"] > 30e6:
            failures["late"] += 1
    return failures


@pytest.mark.parametrize("requirement", ["service>=99%", "end_to_end_p99<30s"])
@pytest.mark.parametrize("main", SENTENCES)
def test_a_mixture_names_its_largest_failure_as_the_files_count_it(main, requirement, tmp_path):
    rng = random.Random(main + requirement)
    mixture = rng.choices([*SENTENCES, *[main] * 4], k=rng.randrange(80, SIZE))
    folder = write_run(make_failing_run(mixture), tmp_path / "run")
    failures = count_failures(folder)
    cause = judged(read_run(folder), requirement)["cause"]
    assert cause.startswith(SENTENCES[main].format(failures[main]))
    assert f"; {failures.total() - failures[main]} more" in cause


@pytest.mark.parametrize(("hop", "queue"), [(1, "platform"), (2, "callcenter"), (3, "platform"), (4, "monitor")])
def test_late_answers_name_their_queue_first_and_nothing_seems_to_deny_them(hop, queue):
    summary = judged(make_failing_run(["late"] * 132, hop, warnings=["a warning"]))
    cause = (
        f"Cause: 132 of 300 requests took over 30\u202fs to be answered; the longest wait was in the queue “{queue}”."
    )
    text, page = (formats.render(summary, form) for form in ("text", "html"))
    assert list_brief_lines(summary)[0] == text.splitlines()[0] == cause
    assert page.index("<h1") < page.index(cause) < page.index("168 of 300 served") < page.index("a warning")
    for report in (text, "\n".join(list_brief_lines(summary)), page):
        assert "Answers after the deadline of 30\u202fs: 132" in report
        assert "Unanswered" not in report
        assert "few independent" not in report


def test_a_backlog_counts_its_unfinished_and_its_late_requests():
    assert judged(make_failing_run(["late"] * 50 + ["pending"] * 70))["cause"].split("; ") == [
        "70 of 300 requests had no recorded end after being accepted",
        "the longest wait was in the queue “callcenter”",
        "50 of 300 requests took over 30\u202fs to be answered",
    ]


def test_checks_that_end_during_the_reconciliation_count_as_their_trails_say():
    earlier, later = (make_failing_run(["pending"] * number) for number in (70, 45))
    add_later_ends(earlier.reconciliation, later.trails)
    summary = judged(replace(later, reconciliation=earlier.reconciliation))
    assert summary["cause"].startswith("45 of 300")
    assert summary["accounting"] == judged(later)["accounting"]


def test_another_system_has_its_own_hops_and_tasks():
    plan = {"experiment": "shop", "hops": ["order", "reserve", "charge", "pack", "mail"]}
    assert judged(make_failing_run(["late"] * 90, **plan))["cause"].endswith("the slowest hop was “charge”")
    assert judged(make_failing_run(["abandoned"] * 90, **plan))["cause"] == "a task failed in 90 of 300 requests"


def test_the_cause_is_that_of_the_requirement_that_failed():
    run = make_run(SIZE)
    unavailable = sum(trail.status == Status.UNAVAILABLE for trail in run.trails.values())
    slow = sum(record.done - record.intended >= 2_000 for record in run.records)
    slow_hops = sum(trail.times[2] - trail.times[1] >= 1_000 for trail in run.trails.values())
    for requirement, cause in {
        "reported>=99%": f"the receptor said “Unavailable :(” in {unavailable} of 300 answers",
        "p99<2ms": f"{slow} of 300 requests took over 2\u202fms to be answered",
        "answered_p99<1ms": f"the hop “answered” took over 1\u202fms in {slow_hops} of 300 requests",
    }.items():
        assert judged(run, "service>=90%", requirement)["cause"] == cause


def test_losses_and_duplicates_come_before_other_failures():
    run = make_failing_run(["refused"] * 100)
    summary = judged(replace(run, reconciliation=reconcile(run.trails, lost=2, duplicated=5)))
    assert summary["cause"] == "reconciling 200 accepted requests gives 5 duplicates, 2 losses"


def test_a_failing_part_of_the_suite_opens_the_cause():
    run = make_failing_run(["pending"] * SIZE, problems=["The queue has no consumer. Start it with: celery"])
    assert judged(run)["cause"].startswith("The queue has no consumer; 300 of 300 requests")


@pytest.mark.parametrize("size", [0, 10, 1_000])
def test_a_run_that_passes_or_is_only_short_has_no_cause(size):
    assert "cause" not in judged(make_run(size, fails=lambda number: number == 500))


@pytest.mark.parametrize(
    ("detail", "shown"),
    [
        ("hay {} consultas en curso, el máximo es 10", "10–109 checks are in flight, and the maximum is 10"),
        ("el broker no confirmó la escritura a tiempo", "the broker did not confirm the write in time"),
        ("el reloj de esta máquina marca 1970-01-01: hay que corregirlo", "this machine's clock says 1970-01-01"),
    ],
)
def test_the_monitors_refusals_keep_their_numbers_and_are_translated(detail, shown):
    run = make_run(100, fails=lambda number: True)
    records = [row._replace(reason=f"503: {detail.format(number)}") for number, row in enumerate(run.records, 10)]
    assert f"(503: {shown}" in judged(replace(run, records=records))["cause"]


@pytest.mark.parametrize(("good", "total", "shown"), [(943, 1_500, "62.87%"), (296, 299, "98.99%"), (1, 3, "33.33%")])
def test_the_served_share_is_rounded_as_in_the_seven_lines(good, total, shown):
    run = make_run(total, fails=lambda number: number >= good)
    summary = judged(run)
    progress = LiveStats(0)
    progress.add(run.records, 1_000_000)
    assert f"Porcentaje de disponibilidad: {shown}" in closing_lines(1, total, run.records)
    assert f"Service availability: {shown}" in "\n".join(list_brief_lines(summary))
    assert f'"figure">{shown}' in formats.render(summary, "html")
    assert progress.text().startswith(shown)
