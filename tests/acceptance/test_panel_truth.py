"""The panel of a real, Spanish suite in an English browser, against what its files and processes really did."""

import json
import re
import signal
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path

import psutil
import pytest
import requests
from playwright.sync_api import Locator, Page, expect

from comun.store import timeline
from experimento.supervision.policy import HANG_TIMEOUT
from tests.acceptance.conftest import ROOT, Suite, launching
from tests.acceptance.test_panel import TEXTS, Visit, browser, fits, serious_faults, visit
from tests.support import forks
from tests.support.waiting import wait_until
from tests.support.words import english, spanish

__all__ = ("browser", "visit")  # fixtures
TARGETS = '[[target]]\nname = "web"\nurl = "bernoulli?p=1"\ninterval = "1h"\n'
SERVICES = '[services.auditor]\ncommand = ["python", "-c", "import time; time.sleep(3600)"]\n'


@pytest.fixture(scope="module")
def suite(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Suite]:
    folder = tmp_path_factory.mktemp("truth")
    (folder / "targets.toml").write_text(TARGETS)
    (folder / "services.toml").write_text(SERVICES)
    options = ("--targets", str(folder / "targets.toml"), "--services", str(folder / "services.toml"))
    with launching(folder) as launch:
        yield launch(options=options, LANGUAGE="es", RECEPTOR_AVAILABILITY="1").wait_ready()


def open_panel(visit: Visit, suite: Suite, query: str = "", **context: object) -> Page:
    return visit.open(f"{suite.url}/{query}", wait_for="#targets tr", **{"locale": "en-GB", **context})


@contextmanager
def paused(pid: int) -> Iterator[None]:
    """Stop a process and its children, unless the supervisor kills them meanwhile."""
    family = [psutil.Process(pid), *psutil.Process(pid).children()]
    for process in family:
        process.suspend()
    try:
        yield
    finally:
        for process in family:
            if process.is_running():
                process.resume()


def read_log(suite: Suite) -> list[str]:
    return suite.read(suite.logs_dir / "logs.txt").splitlines()


def test_lines_are_shown_only_once_the_file_has_them(suite: Suite, visit: Visit) -> None:
    page = open_panel(visit, suite, reduced_motion="reduce", timezone_id="Asia/Kolkata")
    page.locator("#ask-target").select_option("default")
    requests.get(f"{suite.url}/status?target=web&wait=30", timeout=60).raise_for_status()
    wait_until(lambda: suite.outbox_size() == 0, 30)
    before = read_log(suite)
    expect(page.locator("#logs li")).to_have_text(before[-20:])  # a named target's lines too

    with paused(suite.pid("logs")):
        page.get_by_role("button", name="Check status").click()
        expect(page.locator("#station-logs .arrived")).to_have_text("waiting to be written")
        page.locator("#show-trail").click()
        expect(page.locator("#trail-waiting")).to_be_visible()
        expect(page.locator("#trail-lines li")).to_have_count(0)
        assert page.locator("#logs li").all_text_contents() == read_log(suite)[-20:] == before[-20:]

    expect(page.locator("#trail-lines li")).to_have_count(5)
    assert page.locator("#trail-lines li").all_text_contents() == read_log(suite)[len(before) :]
    expect(page.locator("#station-logs .arrived")).to_have_text("recorded")
    expect(page.locator("#trail-zone")).to_have_text("UTC+05:30")
    offset = re.sub(r"(\d\d)$", r":\1", time.strftime("%z")).replace("-", "−").replace("+00:00", "")
    expect(page.locator("#trail-lines-zone")).to_have_text(f"(server time, UTC{offset})")


def expect_pause(page: Page, who: str, start: float, end: float) -> None:
    """Expect one event, to within the second between two heartbeats and the rounding of its figures."""
    event = page.locator("#events li", has_text=f"{who} did not respond for")
    expect(event).to_have_count(1)
    told = re.match(r"([\d:]+)–.* for (\d+)", event.inner_text())
    assert told
    assert told[1] in {f"{datetime.fromtimestamp(start + shift, UTC):%H:%M:%S}" for shift in range(-2, 3)}
    assert int(told[2]) == pytest.approx(end - start, abs=2.5)


def test_a_pause_is_an_event_with_its_start_and_length(suite: Suite, visit: Visit) -> None:
    page = open_panel(visit, suite, timezone_id="UTC")
    start = time.time()
    with paused(suite.pid("callcenter")), paused(suite.pid("monitor")), paused(suite.pid("auditor")):
        for _second in range(6):
            requests.get(f"{suite.url}/status", timeout=60).raise_for_status()
            time.sleep(1)
    end = time.time()
    page.locator("#all-events").dispatch_event("click")
    for who in ("The call-center receptor", "The monitor worker", "The service “auditor”"):
        expect_pause(page, who, start, end)

    start = time.time()
    with paused(suite.pid("api")):  # each of its processes reports it
        time.sleep(4)
    expect_pause(page, "The monitor's API", start, time.time())


def test_a_pause_that_ends_in_a_restart_keeps_its_start_and_length(suite: Suite, visit: Visit) -> None:
    page = open_panel(visit, suite, timezone_id="UTC")
    pid = suite.pid("platform")
    start = time.time()
    with paused(pid):
        requests.get(f"{suite.url}/status", timeout=60).raise_for_status()
        wait_until(lambda: not psutil.pid_exists(pid), 6 * HANG_TIMEOUT)
    end = time.time()
    expect(page.locator("#events")).to_contain_text("The message platform ended (signal SIGKILL) and was back")
    expect_pause(page, "The message platform", start, end)
    wait_until(lambda: suite.ready_pid("platform"), 30)


def test_every_event_can_be_read(suite: Suite, visit: Visit) -> None:
    names = [f"fault-{number:02d}" for number in range(30)]  # more than /api/state has
    for name in names:
        timeline.record_fault(suite.store(), time.time(), begins=name)
    page = open_panel(visit, suite, width=375)
    expect(page.locator("#events li")).to_have_count(6)
    page.locator("#all-events").click()
    expect(page.locator("#events li", has_text="fault-")).to_contain_text(names[::-1])
    expect(page.locator("#all-events")).to_be_focused()
    assert fits(page, "html")


@pytest.mark.parametrize(
    ("query", "language"), [("?utm_source=x", "es"), ("?lang=EN", "en"), ("?lang=fr&a=1&a=2", "es")]
)
def test_any_link_to_the_panel_opens_it(suite: Suite, visit: Visit, query: str, language: str) -> None:
    page = open_panel(visit, suite, query, locale="es-CO")
    expect(page.locator("html")).to_have_attribute("lang", language)
    page.locator("footer a").last.click()
    expect(page.locator("svg")).to_contain_text({"es": "disponibilidad", "en": "availability"}[language])


@pytest.mark.parametrize("mistake", ['intervall = "1s"', 'failures = "many"', "timeout = 30s"])
def test_a_mistake_in_the_targets_file_is_told_in_the_readers_language(
    suite: Suite, visit: Visit, mistake: str
) -> None:
    file = suite.logs_dir.parent / "targets.toml"
    in_english = open_panel(visit, suite).locator("#notices")
    in_spanish = open_panel(visit, suite, locale="es-CO").locator("#notices")
    file.write_text(f"{TARGETS}{mistake}\n")
    try:
        expect(in_english).to_contain_text("line 5")
        expect(in_spanish).to_contain_text("línea 5")
        assert spanish([in_english.inner_text()]) == []
        assert english([in_spanish.inner_text().replace(str(file), "")]) == []
    finally:
        file.write_text(TARGETS)
    expect(in_english).to_be_hidden()


def test_a_search_finds_the_call_center_by_its_title(suite: Suite) -> None:
    for text in ("call", "Call center", "call-center", "default"):
        answer = requests.get(f"{suite.url}/api/targets?q={text}", headers={"Accept-Language": "en"}, timeout=60)
        assert [row["name"] for row in answer.json()["items"]] == ["default"]


def find_run(page: Page, name: str) -> Locator:
    return page.locator("#runs tr", has=page.locator("th", has_text=re.compile(f"^{name}")))


def test_a_spanish_run_has_an_english_report_with_the_same_verdict(suite: Suite, visit: Visit) -> None:
    script = [sys.executable, "test_monitor.py", "--threads", "5", "--requests", "2"]
    forks.run(script, env=suite.env, cwd=ROOT)
    folder = (Path(suite.env["RUNS_DIR"]) / "latest").resolve()
    assert suite.run("report", "--require", "p50<0.001ms").returncode == 1
    stored = {path: path.read_bytes() for path in folder.iterdir()}
    assert b'<html lang="es">' in stored[folder / "report.html"]

    page = open_panel(visit, suite)
    page.locator("#runs tr").first.get_by_role("link", name="Report").click()
    expect(page.locator("html")).to_have_attribute("lang", "en")
    expect(page.get_by_role("heading", level=1)).to_contain_text("Not met")
    assert spanish([text for text in page.evaluate(TEXTS) if "Disponible" not in text and folder.name != text]) == []
    assert {path: path.read_bytes() for path in folder.iterdir()} == stored


def test_a_comparison_gives_both_verdicts_and_a_plain_sentence(suite: Suite, visit: Visit) -> None:
    for name, threads, requirement in (("one", 5, "lost==0"), ("two", 5, "lost==0"), ("slow", 6, "p50<0.001ms")):
        suite.run("load", "--threads", str(threads), "--requests", "2", "--name", name, "--require", requirement)
    page = open_panel(visit, suite, width=375)
    result = page.locator("#comparison-result")

    for name in ("one", "two"):
        find_run(page, name).get_by_role("checkbox").check()
    page.locator("#compare").click()
    expect(result).to_contain_text("Both have the verdict “Met”. Too little data to tell: Service availability")
    expect(result).to_contain_text("requests: use --requests")
    page.go_back()
    expect(page.locator("#comparison")).to_be_hidden()

    find_run(page, "slow").get_by_role("checkbox").check()
    page.locator("#compare").click()
    expect(result).to_contain_text("The verdict is “Met” in A, and “Not met” in B. Their figures are not compared")
    expect(page.locator("#comparison-warnings")).to_contain_text("5 ≠ 6")
    expect(page.locator("#comparison")).not_to_contain_text("--anyway")
    page.get_by_role("button", name="Compare anyway").click()
    expect(result).to_contain_text("The verdict is “Met” in A, and “Not met” in B. Too little data to tell")
    expect(result).to_be_focused()
    assert serious_faults(page) == []


def test_a_pause_during_a_run_is_not_denied_by_the_panel_the_page_or_the_terminal(suite, visit):
    load = ("load", "--threads", "20", "--requests", "20", "--pause", "0.2")
    runs = Path(suite.env["RUNS_DIR"])
    suite.run(*load, "--name", "calm")
    with ThreadPoolExecutor(1) as pool:
        pool.submit(suite.run, *load, "--name", "paused")
        wait_until(lambda: any(path.stat().st_size for path in runs.glob("*-paused/records.jsonl")), 60)
        with paused(suite.pid("callcenter")):
            time.sleep(3)  # the length of the fault
    (before,), (after,) = (runs.glob(f"*-{name}") for name in ("calm", "paused"))
    done = suite.run("compare", str(before), str(after), "--lang", "en")
    conclusion = " ".join(done.stdout.splitlines()[-1].split())

    assert done.returncode == 2
    assert re.search(r"B is slower in [^;]*End to end|End to end, p99 \(rose from", conclusion), conclusion
    page = open_panel(visit, suite)
    for name in ("calm", "paused"):
        find_run(page, name).get_by_role("checkbox").check()
    page.locator("#compare").click()
    expect(page.locator("#comparison-result")).to_contain_text(conclusion)
    page.goto((after / "compare.html").as_uri())
    expect(page.locator("main")).to_contain_text(conclusion)


def test_a_spanish_fault_run_has_english_pages(suite: Suite, visit: Visit) -> None:
    load = ("--threads", "2", "--requests", "6")
    done = suite.run("faults", "run", "platform-kill", "--here", *load)
    assert done.returncode in (0, 1, 2), done.stderr
    page = open_panel(visit, suite)
    page.locator("#runs tr", has_text="platform-kill").get_by_role("link", name="Report").click()
    page.wait_for_url("**/faults.html?lang=en")
    expect(page.locator("html")).to_have_attribute("lang", "en")
    assert spanish([text for text in page.evaluate(TEXTS) if "Disponible" not in text]) == []
    page.locator('a[href*="report.html"]').first.click()
    page.wait_for_url("**/report.html?lang=en")
    expect(page.locator("html")).to_have_attribute("lang", "en")


def start_long_run(page: Page, name: str) -> None:
    page.get_by_label("Threads").fill("5")
    page.get_by_label("Requests per thread").fill("100")
    page.get_by_label("Name", exact=True).fill(name)
    page.get_by_role("button", name="Start run").dblclick()
    expect(page.locator("#current-text")).to_contain_text(re.compile(r": [1-9]\d+ of 500"))
    expect(page.locator("#run-refusal")).to_be_hidden()
    expect(page.locator("#current-text")).to_be_focused()


def assert_interrupted_with_report(suite: Suite, name: str) -> None:
    (folder,) = Path(suite.env["RUNS_DIR"]).glob(f"*-{name}")
    summary = json.loads((folder / "summary.json").read_text("utf-8"))
    assert summary["run"]["interrupted"]
    assert summary["requests"]["intended"] == (folder / "records.jsonl").read_bytes().count(b"\n")
    assert (folder / "report.html").is_file()


def test_restarting_the_api_interrupts_a_run_which_keeps_its_report(suite: Suite, visit: Visit) -> None:
    page = open_panel(visit, suite)
    page.get_by_label("Name", exact=True).fill("two words")
    page.get_by_role("button", name="Start run").click()
    expect(page.locator("#run-refusal")).to_contain_text("1 to 64 letters")
    start_long_run(page, "restarted")
    assert suite.run("restart", "api").returncode == 0
    expect(find_run(page, "restarted")).to_contain_text("interrupted")
    assert_interrupted_with_report(suite, "restarted")


@pytest.mark.parametrize("ending", [signal.SIGTERM, signal.SIGINT], ids=["stop", "ctrl-c"])
def test_stopping_the_suite_interrupts_a_run_which_keeps_its_report(
    start_suite: Callable[..., Suite], visit: Visit, ending: signal.Signals
) -> None:
    suite = start_suite()
    start_long_run(open_panel(visit, suite), "stopped")
    if ending is signal.SIGTERM:
        suite.run("stop")
    else:
        suite.interrupt()
    assert suite.process.wait(60) == 0
    assert suite.processes() == []
    assert_interrupted_with_report(suite, "stopped")
