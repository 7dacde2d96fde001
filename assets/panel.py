"""Screenshots of the panel in both languages. The English ones are named `NAME.en.png`."""

import threading
from pathlib import Path

import requests
from playwright.sync_api import expect

from assets.pictures import Camera, picture
from assets.stage import Suite, suite
from tests.support.stub import serving

SUFFIXES = {"es": "", "en": ".en"}
WIDTH = 1320
TARGETS = """
[[target]]
name = "orders"
url = "{orders}"
interval = "1s"

[[target]]
name = "payments"
url = "{payments}"
interval = "1s"

[[target]]
name = "backup"
heartbeat = "5m"
interval = "1s"
"""


def after_a_run(pictures: Camera, running: Suite) -> None:
    """Capture the panel with the call center alone, and the trail of one check."""
    for language, suffix in SUFFIXES.items():
        with pictures.page(f"{running.url}/?lang={language}", width=WIDTH, height=1_000) as page:
            page.locator("#ask").click()
            page.locator("#show-trail").wait_for()
            page.screenshot(path=picture(f"panel{suffix}"), full_page=True)
            page.locator("#show-trail").click()
            expect(page.locator("#trail-lines li")).to_have_count(5)
            page.locator("#trail").screenshot(path=picture(f"trail{suffix}"))


def with_targets(pictures: Camera, folder: Path) -> None:
    """Capture two services and a heartbeat. One service has failed and recovered, and is failing again."""
    broken = threading.Event()
    with serving() as orders, serving(lambda _number: "error:500" if broken.is_set() else "ok") as payments:
        folder.mkdir()
        file = folder / "targets.toml"
        file.write_text(TARGETS.format(orders=orders.url, payments=payments.url))
        with suite(folder, TARGETS=str(file)) as running:
            requests.post(f"{running.url}/heartbeat/backup", timeout=30).raise_for_status()
            running.check()
            with pictures.page(running.url) as page:
                answers = page.locator('#targets [data-id="payments"] .strip i')
                for count, change in ((8, broken.set), (15, broken.clear), (23, broken.set)):
                    answers.nth(count).wait_for()
                    change()
                answers.nth(29).wait_for()
            _capture_targets(pictures, running)


def _capture_targets(pictures: Camera, running: Suite) -> None:
    for language, suffix in SUFFIXES.items():
        with pictures.page(f"{running.url}/?lang={language}", width=WIDTH, height=1_700) as page:
            page.locator("#reliability").wait_for()
            page.locator("#last-run-note").wait_for()
            bottom = page.locator(".lists").evaluate("lists => lists.getBoundingClientRect().top")
            page.screenshot(
                path=picture(f"panel_targets{suffix}"), clip={"x": 0, "y": 0, "width": WIDTH, "height": bottom}
            )
