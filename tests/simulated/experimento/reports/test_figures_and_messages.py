"""Every figure lies inside its own interval, and composed messages are short and true."""

import random
import re
from dataclasses import replace
from math import inf, isnan

import pytest

from comun.i18n import language
from experimento.capacity.report import summarize_search
from experimento.capacity.search import Capacity, LoadProbe, SearchEnd
from experimento.comparison.two_runs import compare_two_runs
from experimento.faults.plan import FaultLoad
from experimento.faults.report import document as fault_report
from experimento.faults.report.fault_run import FaultRun
from experimento.faults.report.outcome import measure_result
from experimento.faults.report.rerun import choose_deciding_options
from experimento.faults.report.verdict_text import count_deciding_repetitions
from experimento.judgement.measures import measure_run
from experimento.judgement.wording import format_sentences
from experimento.reports import formats
from experimento.reports.run_report import list_brief_lines
from experimento.runs.events import Event, EventKind
from experimento.runs.records import RequestOutcome
from tests.simulated.experimento.judgement.test_summary import judged
from tests.support.made_run import START, make_run
from tests.support.simulated_monitor import SECOND, SimulatedMonitor
from tests.support.suite_faults import FAULTS

FAULT = FAULTS["api-kill"]
UNJUDGED = {"outcome": RequestOutcome.UNKNOWN, "code": 301, "client_limit": True}
FAILURES = [
    {},  # refused
    UNJUDGED,
    {"outcome": RequestOutcome.UNKNOWN, "code": None},
    {"outcome": RequestOutcome.FAILED, "code": None, "client_limit": True},
]


def draw_run(rng):
    size = rng.choice([1, 5, 40, 300, 1_000])
    outage = range(rng.randrange(size), rng.randrange(size + 1))
    noise = rng.choice([0, 0, 0.01, 0.3, 1])
    run = make_run(
        size,
        seed=rng.random(),
        fails=lambda number: number in outage or rng.random() < noise,
        gap=rng.choice([1_000, 50_000, SECOND]),
        model=rng.choice(["open", "open", "closed"]),
        outage=rng.choice([None, None, "5", "1s"]),
        maintenance=rng.choice([(), (), [(0.1, 0.2)]]),
    )
    kinds = rng.sample(FAILURES, rng.randint(1, 2))
    records = [record if record.id else record._replace(**rng.choice(kinds)) for record in run.records]
    return replace(run, records=records, events=[Event(EventKind.INJECTED, "x", START + 20_000)])


def assert_inside(figure, bounds):
    if figure is not None:
        high = inf if bounds["high"] is None else bounds["high"]
        assert (bounds["low"] or 0) - 1e-9 <= figure <= high + 1e-9, bounds


def play_fault(run):
    result = measure_result(FAULT, run, START + 20_000, START + SECOND, unknown=0, steady=True)
    return FaultRun(FAULT, run, result)


@pytest.mark.extended
@pytest.mark.parametrize("seed", range(60))
def test_every_figure_of_a_load_lies_inside_its_interval(seed):
    run = draw_run(random.Random(seed))
    summary = judged(run, "service>=99%", "reported>=80%", "masked>=90%")
    for share in filter(None, map(summary.get, ("service", "reported", "masked"))):
        assert_inside(share["ratio"], share)
    for result in summary["requirements"]:
        assert_inside(result["observed"], result)
    timeline = summary["timeline"]
    assert (timeline["ratio"] is None) == (summary["service"]["good"] is None)
    for ratio, low, high in zip(*(timeline[name] or () for name in ("ratio", "low", "high")), strict=True):
        assert low <= ratio <= high
    if proven := summary["downtime"]["proven"]:
        assert_inside(summary["service"]["by_time"], proven)
        assert_inside(proven["mtbf"], {"low": proven["mtbf_low"], "high": proven["mtbf_high"]})
    text = formats.render(summary, "text") + " ".join(fault_report.build_row(play_fault(run)))
    for numbers in re.findall(r"([\d,]+)\s% [\[(]([\d,]+)\s%(?:; |–)([\d,]+)\s%", text):
        figure, low, high = (float(number.replace(",", ".")) for number in numbers)
        assert low <= figure <= high


@pytest.mark.parametrize("seed", range(20))
def test_every_difference_between_two_runs_lies_inside_its_interval(seed):
    rng = random.Random(seed)
    for figure in compare_two_runs(measure_run(draw_run(rng)), measure_run(draw_run(rng))):
        if not isnan(change := figure.after - figure.before):
            assert_inside(change, figure.difference._asdict())


@pytest.mark.parametrize("seed", range(20))
def test_detection_intervals_hold_their_figure_and_start_at_a_measured_time(seed):
    rng = random.Random(seed)
    monitor = SimulatedMonitor(
        command=rng.choice([0, 300_000]),
        ignores=rng.sample(range(2, 20), rng.choice([0, 4])),
        unreadable=rng.sample(range(2, 20), rng.choice([0, 4])),
        glitches=rng.sample(range(2, 20), rng.choice([0, 2])),
    )
    observations = monitor.observe(rng.choice([3, 8, 20]), seed=seed, poll=100_000)
    detection = judged(replace(make_run(50), observations=observations), "detection_p90<5s")["detection"]
    assert_inside(detection["misses"]["ratio"], detection["misses"])
    assert_inside(detection["false_alarms"]["per_hour"], detection["false_alarms"])
    for times in (detection["failures"], detection["recoveries"]):
        for percentile in times["percentiles"].values():
            assert_inside(percentile["value"], percentile)
            assert not percentile["low"] or percentile["low"] >= times["shortest"]  # 0: too few to bound it


@pytest.mark.parametrize("refused", [0, 10])
def test_a_response_that_could_not_be_judged_is_no_missing_answer(refused):
    run = make_run(400, fails=lambda _number: True, model="open")
    records = run.records[:refused] + [record._replace(**UNJUDGED) for record in run.records[refused:]]
    text = formats.render(judged(replace(run, records=records)), "text")
    assert f"sin juzgar por un límite del cliente {400 - refused}" in text
    assert re.findall(r"sin respuesta a tiempo (\d+)", text) == ["0"]
    assert "ningún corte" not in text


@pytest.mark.parametrize("code", language.LANGUAGES)
def test_an_inconclusive_fault_is_explained_in_short_sentences(code):
    observations = SimulatedMonitor(command=300_000).observe(6, poll=100_000)
    run = replace(make_run(50, requirements=["detection_p50<3.1s", "misses<5%"]), observations=observations)
    with language.use_language(code):
        fault_run = play_fault(run)
        text = "\n".join(fault_report.list_requirement_lines(fault_run))
    assert max(len(sentence.split(" ")) for sentence in re.split(r"\. |\n *", text)) <= 25
    assert count_deciding_repetitions([fault_run]) == 72


def test_a_line_of_a_monitor_is_not_split_into_sentences():
    quotation = "last line: state=down; code=7"
    assert "state=down; code=7. Then" in format_sentences(f"{'word ' * 20}{quotation}; then this", [quotation])


def test_a_clean_pass_opens_with_one_caveat_and_folds_the_rest():
    page = formats.render(judged(make_run(model="closed"), "service>=99%", "p95<1s"), "html")
    opening, _tag, folded = page.partition('class="verdict"')[2].partition("</details>")[0].partition("<details")
    assert opening.count("Supone que nunca") == folded.count("Supone que nunca") == 1
    assert "Aviso" not in opening
    assert folded.count("experimento load --rate") == 2


def test_a_search_in_which_no_load_passed_guesses_no_capacity():
    search = Capacity((LoadProbe(20, False), LoadProbe(2, False)), end=SearchEnd.PROBES)
    assert summarize_search(search, "rate")[-1].startswith("Se acabaron las pruebas. Repita")


@pytest.mark.parametrize("requirement", ["service>=99%", "service>=90%", "masked>=99%"])
@pytest.mark.parametrize("size", [20, 400])
@pytest.mark.parametrize("cause", ["witness", "client"])
def test_unknown_outcomes_show_no_refutation_and_no_outage(cause, size, requirement):
    run = make_run(size, model="open", fails=lambda _number: cause == "client")
    run = replace(run, events=[Event(EventKind.INJECTED, "x", START)])
    if cause == "client":
        run = replace(run, records=[record._replace(**UNJUDGED) for record in run.records])
    else:
        run = replace(run, trails={}, reconciliation={"accepted": size, "cut": size})
    summary = judged(run, requirement, "lost==0")
    assert summary["verdict"] == "inconclusive"
    assert not re.search("no cumple|lejos|confianza", summary["requirements"][0]["reason"])
    assert not re.search("un corte de|0 comprobadas", formats.render(summary, "text"))


@pytest.mark.parametrize("failed", [range(60, 90), [*range(30, 45), *range(120, 135)]])
def test_whole_and_brief_reasons_are_short_sentences(failed):
    summary = judged(make_run(200, fails=lambda number: number in failed), "p95<500ms")
    (whole,) = re.findall(r"≈ p95<500ms: no concluyente · .*\n +(.*)", formats.render(summary, "text"))
    (brief,) = re.findall(r"≈ p95<500ms: no concluyente \((.*)\)\n", "\n".join(list_brief_lines(summary)))
    for reason in (whole, brief):
        assert max(len(sentence.split(" ")) for sentence in reason.split(". ")) <= 20
        assert reason.count("equivale") <= 1


def test_a_missing_lower_bound_is_no_figure():
    run = replace(make_run(50), observations=SimulatedMonitor().observe(3, poll=100_000))
    text = formats.render(judged(run, "detection_p95<5s"), "text")
    assert "Detección, p95: 2,60\u202fs; el valor real puede ser mayor" in text
    assert "entre 0\u202fs" not in text


def test_a_gap_that_explains_a_requirement_is_said_once():
    summary = judged(make_run(50, fails=lambda _number: True), "lost==0")
    assert " ".join(list_brief_lines(summary)).count("no se aceptó ninguna petición") == 1


def test_checks_without_a_known_answer_are_accepted_and_not_served():
    summary = judged(replace(make_run(400), trails={}, reconciliation=None), "service>=99%")
    assert summary["requirements"][0]["reason"].startswith("400 de 400 aceptadas")


@pytest.mark.parametrize("requirement", ["service>=99%", "p99<1s", "masked>=99%"])
def test_the_options_advised_after_a_short_fault_decide_it(requirement):
    def play(rate, seconds):
        run = make_run(rate * seconds, gap=SECOND // rate, model="open", requirements=[requirement])
        injected = START + round(FaultLoad(seconds=seconds).before * SECOND)
        events = [Event(EventKind.INJECTED, "x", injected), Event(EventKind.UNDONE, "x", injected + SECOND)]
        return play_fault(replace(run, events=events))

    options = choose_deciding_options([play(10, 4)], FaultLoad(seconds=4, rate=10))
    rerun = play(int(options.get("--rate", 10)), int(options["--duration"].removesuffix("s")))
    assert rerun.result.summary["verdict"] == "met"
