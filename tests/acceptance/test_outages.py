"""Processes of a real suite are paused and killed, and the panel and the report show the same outages."""

import os
import re
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path

import psutil
import pytest
from playwright.sync_api import Page, expect

from experimento.runs import events, records
from experimento.runs.events import OUTAGE_KINDS
from tests.acceptance.conftest import ROOT, Suite
from tests.acceptance.test_panel import Visit, browser, fits, visit
from tests.acceptance.test_panel_truth import SERVICES, open_panel, paused
from tests.support.waiting import wait_until

__all__ = ("browser", "visit")  # fixtures
RECEPTOR = "The call-center receptor"
OUTAGE = re.compile(r"([\d:]+)–([\d:]+) (.*?([\d.]+)\ss.*)")  # start, end, sentence, and the seconds in that


@pytest.fixture
def suite(start_suite: Callable[..., Suite], tmp_path: Path) -> Suite:
    (tmp_path / "services.toml").write_text(SERVICES)
    return start_suite(options=("--services", str(tmp_path / "services.toml")))


@contextmanager
def loading(suite: Suite, runs: Path) -> Iterator[None]:
    """Send a light load, and wait for its English report without waiting for the checks in flight."""
    words = ["--rate", "2/s", "--duration", "10min", "--settle", "1s", "--runs", str(runs)]
    environment = suite.env | {"LANGUAGE": "en"}
    with subprocess.Popen(suite.command("load", *words), env=environment, cwd=ROOT, stdout=subprocess.DEVNULL) as load:
        try:
            wait_until(lambda: any(path.stat().st_size for path in runs.glob("*/records.jsonl")), 60)
            yield
        finally:
            load.send_signal(signal.SIGINT)


def open_report(visit: Visit, runs: Path) -> Page:
    report = records.find_folder(runs / "latest") / "report.html"
    return visit.open(report.as_uri(), wait_for="#events", width=375, timezone_id="UTC")


def keep_down(suite: Suite, name: str, seconds: float) -> tuple[float, float]:
    """Kill a process, and stop its replacement before it is ready. Return when it died and when it was back."""
    old_pid = suite.pid(name)
    start = time.time()
    os.kill(old_pid, signal.SIGKILL)
    new_pid = wait_until(lambda: (pid := suite.pid(name)) != old_pid and pid, 30, step=0.005)
    with paused(new_pid):
        time.sleep(seconds)
    wait_until(lambda: suite.ready_pid(name), 60)
    return start, time.time()


def format_nearby_times(moment: float) -> set[str]:
    return {f"{datetime.fromtimestamp(moment + shift, UTC):%H:%M:%S}" for shift in range(-2, 3)}


def expect_outages(panel: Page, report: Page, sentence: str, spans: list[tuple[float, float]]) -> None:
    """Expect the panel to show these spans, and the report to show the very same words and times."""
    rows = panel.locator("#events li", has_text=sentence)
    expect(rows).to_have_count(len(spans))
    for row, (start, end) in zip(rows.all_text_contents(), reversed(spans), strict=True):
        shown = OUTAGE.fullmatch(row)
        assert shown, row
        assert shown[1] in format_nearby_times(start)
        assert shown[2] in format_nearby_times(end)
        assert float(shown[4]) == pytest.approx(end - start, abs=2.5)
        expect(report.locator("#events li", has_text=shown[3])).to_contain_text(f"{shown[1]}–{shown[2]}")


def test_seven_pauses_and_a_kill_are_on_the_panel_and_in_the_report(suite: Suite, visit: Visit, tmp_path: Path) -> None:
    panel = open_panel(visit, suite, timezone_id="UTC", width=375)
    pauses = []
    with loading(suite, tmp_path / "runs"):
        for _turn in range(7):
            start = time.time()
            with paused(suite.pid("callcenter")):
                time.sleep(3)
            pauses.append((start, time.time()))
            time.sleep(1)  # the next pause begins as the next beat does
        service_down = keep_down(suite, "auditor", 0)
        worker_down = keep_down(suite, "monitor", 6)  # while it is down, nothing but the supervisor can record that

    report = open_report(visit, tmp_path / "runs")
    panel.locator("#all-events").click()
    expect_outages(panel, report, f"{RECEPTOR} did not respond for", pauses)
    expect_outages(panel, report, "The service “auditor” ended (signal SIGKILL) and was back", [service_down])
    expect_outages(panel, report, "The monitor worker ended (signal SIGKILL) and was back", [worker_down])
    expect(report.locator("#events")).not_to_contain_text("“monitor”")  # no second wording of its exit
    assert fits(panel, "html")
    assert fits(report, "html")


@pytest.mark.parametrize(("name", "who"), [("api", "The monitor's API"), ("broker", "The broker")])
def test_a_kill_of_what_serves_the_panel_is_one_event(suite: Suite, visit: Visit, name: str, who: str) -> None:
    panel = open_panel(visit, suite)
    old_pid = suite.pid(name)
    os.kill(old_pid, signal.SIGKILL)
    expect(panel.locator("#events")).to_contain_text(f"{who} ended (signal SIGKILL) and was back")
    time.sleep(7)  # the monitor would take that long to report a restart of its own
    expect(panel.locator("#events li", has_text=who)).to_have_count(1)


def test_a_run_inside_outages_reports_them_and_the_panel_shows_them_until_they_end(
    suite: Suite, visit: Visit, tmp_path: Path
) -> None:
    panel = open_panel(visit, suite)
    listed = panel.locator("#events li")
    with paused(suite.pid("auditor")):
        expect(listed).to_contain_text(["The service “auditor” stopped responding and was not back"])
        api = psutil.Process(suite.pid("api"))
        family = [api, *api.children()]
        try:
            with loading(suite, tmp_path / "runs"):
                time.sleep(5)  # a witness must have been beating for that long
                for process in family:
                    process.suspend()
                time.sleep(4)
        finally:
            for process in family:
                process.resume()

    folder = records.find_folder(tmp_path / "runs" / "latest")
    outages = {event.name: event for event in events.read_events(folder) if event.kind in OUTAGE_KINDS}
    assert {name: outage.is_open for name, outage in outages.items()} == {"auditor": True, "api": True}
    assert outages["auditor"].at < records.read_plan(folder)["started"]
    reported = open_report(visit, tmp_path / "runs").locator("#events")
    expect(reported).to_contain_text("The service “auditor” stopped responding and was not back")
    expect(reported).to_contain_text("The monitor's API stopped responding and was not back")
    expect(listed).to_contain_text(["The monitor's API did not respond for", "“auditor” did not respond for"])
    expect(listed).to_have_count(2)
