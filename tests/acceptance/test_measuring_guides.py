"""Follow the guides to verdicts, planning, capacity and comparisons on a service whose limits are known."""

import json

import pytest

from experimento.exits import Exit

JUDGED = (Exit.MET, Exit.NOT_MET, Exit.INCONCLUSIVE)  # a saturated machine can delay any request
COUNTER = "The example service"  # the section that starts it
VERDICT = ("^Veredicto|^Verdict", "^Informe|^Report")


def expect(page, code):
    """Return the exit codes to accept. Output for the manual must be what its text describes."""
    return (code,) if page.is_written else JUDGED


def start_counter(page):
    page.project.env["PORT"] = str(page.ports[5300])
    page.start("python examples/counter", ready="http://", terminal="counter")


@pytest.mark.page("verdicts", sections=[COUNTER, "Reading a verdict"], ports=[5300])
def test_one_run_is_judged_against_several_requirements(page):
    start_counter(page)
    assert page.run("load", *expect(page, Exit.MET)).keep(VERDICT).has("✓ service>=95%")
    judged_again = page.run("report", Exit.NOT_MET).keep((VERDICT[0], None))
    assert judged_again.has("≈ service>=99%.* 369 .*✕ p90<20ms.* report runs/")  # it says how to restore the page


@pytest.mark.page("verdicts", sections=["Plan how long a run must be"])
def test_plan_gives_the_size_of_a_run_and_its_command(page):
    sized = page.run("--target").keep(("", "^$"), "load --rate")
    assert sized.has("3.689 .*load --rate 200/s")  # ln(0.025) / ln(0.999), rounded up as for Poisson
    assert page.run("--outage").keep(("", "^$"), "--outage").has("46 min")
    assert page.run("--total").keep(("", "^$")).has(r"99\s?% 369 4 s 3 ")


@pytest.mark.page("verdicts", sections=[COUNTER, "Find the highest load that a service can take"], ports=[5300])
def test_the_search_proves_no_more_than_the_counter_can_serve(page):
    assert page.block("[put]") == page.project.read("examples/counter/experiment.toml")
    start_counter(page)
    page.run("capacity", *expect(page, Exit.MET)).keep(("^(Carga|Load) +Ver", None))
    (path,) = page.project.folder.glob("runs/*-capaci*/capacity.json")
    search = json.loads(path.read_text())
    assert len(search["probes"]) > 1
    assert (search["proven"] or 0) <= 84  # 80 a second, and the queue that 200 ms allow within five seconds


@pytest.mark.page("verdicts", sections=[COUNTER, "Find out whether a change made it slower"], ports=[5300, 5301])
def test_a_slower_version_is_never_called_better(page):
    start_counter(page)
    page.start("SERVICE_TIME", ready="http://", terminal="slower")
    page.run("export")
    page.run("for run", *JUDGED).keep()
    several = page.run("compare runs/before runs/after", *expect(page, Exit.NOT_MET)).keep(*[("", "^$")] * 3)
    assert several.has("Welch")
    assert not several.has("(Mejora|Better): GET /( |$)\\(p50")
    single = page.run("latest", *expect(page, Exit.INCONCLUSIVE)).keep(("Intervalos|Joint", "^$"))
    assert not single.has("Empeora:|Worse:")
