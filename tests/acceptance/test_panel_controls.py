"""The panel's controls: their size on a phone, and where the focus goes when a dialog closes."""

import random
import time
from typing import Any

import pytest
from playwright.sync_api import Page, expect

from tests.acceptance.test_panel import Visit, browser, disclose, stub, visit
from tests.support.panel_stub import PanelStub, make_check, make_current, make_target
from tests.support.waiting import wait_until

__all__ = ("browser", "stub", "visit")  # fixtures
SMALL_CONTROLS = """[...document.querySelectorAll('a[href], button, input, select, summary')]
    .filter((control) => control.checkVisibility())
    .map((control) => [control.outerHTML.slice(0, 90), control.getBoundingClientRect()])
    .filter(([, { width, height }]) => width < 24 || height < 24)
    .map(([html, { width, height }]) => `${width} x ${height} ${html}`)"""


@pytest.mark.parametrize("locale", ["es-CO", "en-US"])
def test_every_control_is_large_enough_for_a_finger(stub: PanelStub, visit: Visit, locale: str) -> None:
    stub.targets = [*stub.targets, *(make_target(name, time.time()) for name in "abcdefghijklmn")]
    stub.current = make_current()
    page = visit.open(stub.url, width=375, locale=locale, has_touch=True, is_mobile=True)
    page.wait_for_selector("#runs input")
    disclose(page)
    assert page.evaluate(SMALL_CONTROLS) == []

    page.locator("#targets button").first.tap()
    page.locator("#target summary").tap()
    page.locator("#target-checks button").first.tap()
    assert page.evaluate(SMALL_CONTROLS) == []

    page = visit.open(stub.url, width=375, locale=locale)
    mark_two_runs(page)
    page.locator("#compare").click()
    page.wait_for_selector("#comparison-figures")
    assert page.evaluate(SMALL_CONTROLS) == []

    stub.runs = []
    stub.current = None
    page = visit.open(stub.url, width=375, locale=locale, wait_for="a[href='#start']")
    assert page.evaluate(SMALL_CONTROLS) == []


def mark_two_runs(page: Page) -> None:
    for place in range(2):
        page.locator("#runs input").nth(place).check()


def wait_for_dialogs(page: Page, ids: list[str] | None) -> None:
    """Wait until the browser has gone back to the history entry of these dialogs, which may move the focus."""
    wait_until(lambda: page.evaluate("history.state") == ids, 10)


def add_checks(stub: PanelStub, number: int) -> dict[str, Any]:
    """Let checks arrive, and return the newest."""
    checks = [make_check(time.time() - age / 100, random.Random(age)) for age in range(number)]
    stub.change(checks=[*checks, *stub.state["checks"]][:20])
    return checks[0]


@pytest.mark.parametrize(
    ("width", "arrivals"),
    [
        (1440, 25),  # its row has left the list
        (375, 12),  # its row is still there, but a phone shows only ten
    ],
)
@pytest.mark.parametrize("way_out", ["Escape", "Enter", "Back"])
def test_the_focus_returns_to_the_list_when_the_check_of_a_trail_has_left_it(
    stub: PanelStub, visit: Visit, width: int, arrivals: int, way_out: str
) -> None:
    page = visit.open(stub.url, width=width)
    page.locator("#checks button").first.press("Enter")
    expect(page.locator("#trail")).to_be_visible()
    newest = add_checks(stub, arrivals)
    expect(page.locator("#checks tr").first).to_have_attribute("data-id", newest["id"])
    if way_out == "Back":
        page.go_back()
    else:
        page.keyboard.press(way_out)
    wait_for_dialogs(page, None)
    expect(page.locator("#checks button").first).to_be_focused()


def test_the_focus_returns_through_nested_dialogs_to_the_list_that_a_target_has_left(
    stub: PanelStub, visit: Visit
) -> None:
    others = [*stub.targets, make_target("stays", time.time())]
    stub.targets = [*others, make_target("leaves", time.time())]
    page = visit.open(stub.url)
    page.locator("#targets [data-id='leaves'] button").press("Enter")
    page.locator("#target summary").press("Enter")
    page.locator("#target-checks button").first.press("Enter")
    stub.targets = others
    stub.change()
    expect(page.locator("#targets [data-id='leaves']")).to_have_count(0)
    page.keyboard.press("Escape")
    wait_for_dialogs(page, ["target"])
    expect(page.locator("#target-checks :focus")).to_have_count(1)
    page.keyboard.press("Escape")
    wait_for_dialogs(page, None)
    expect(page.locator("#targets button").first).to_be_focused()


def test_a_dialog_that_a_link_opened_leaves_the_focus_on_the_content(stub: PanelStub, visit: Visit) -> None:
    page = visit.open(f"{stub.url}#target=default", wait_for="#target-body")
    page.keyboard.press("Escape")
    wait_for_dialogs(page, None)
    expect(page.locator("#main")).to_be_focused()


def test_the_focus_stays_among_the_runs_when_those_of_a_comparison_are_gone(stub: PanelStub, visit: Visit) -> None:
    page = visit.open(stub.url)
    mark_two_runs(page)
    page.locator("#compare").press("Enter")
    page.wait_for_selector("#comparison-figures")
    stub.runs = []
    expect(page.locator("#compare")).to_be_disabled()
    page.keyboard.press("Escape")
    expect(page.locator("#start :focus")).to_have_count(1)
