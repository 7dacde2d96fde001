"""A real suite monitors two local services and a heartbeat; the panel and the webhook report one service's outage."""

import json
import threading
import time
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import requests
from playwright.sync_api import expect

from tests.acceptance.conftest import Suite
from tests.acceptance.test_panel import Visit, browser, serious_faults, visit
from tests.support.stub import Handler, serving
from tests.support.waiting import wait_until

__all__ = ("browser", "visit")  # fixtures
TARGETS = """
[[target]]
name = "orders"
url = "{orders}"
interval = "1s"
timeout = "20s"

[[target]]
name = "payments"
url = "{payments}"
interval = "1s"
timeout = "20s"

[[target]]
name = "backup"
heartbeat = "1h"
interval = "1s"
"""
CAUSE = "unexpected status code (HTTP 500)"


def make_webhook(alerts: list[dict[str, Any]]) -> type[Handler]:
    class Webhook(Handler):
        def do_POST(self) -> None:
            alerts.append(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
            self.answer(200, {})

    return Webhook


def test_a_broken_and_repaired_service_is_named_with_its_cause_and_times_and_alerted(
    start_suite: Callable[..., Suite], visit: Visit, tmp_path: Path
) -> None:
    broken, alerts = threading.Event(), list[dict[str, Any]]()
    with (
        serving() as orders,
        serving(lambda _number: "error:500" if broken.is_set() else "ok") as payments,
        serving(handler=make_webhook(alerts)) as webhook,
    ):
        file = tmp_path / "targets.toml"
        file.write_text(TARGETS.format(orders=orders.url, payments=payments.url))
        suite = start_suite(TARGETS=str(file), ALERT_WEBHOOK=webhook.url)
        requests.post(f"{suite.url}/heartbeat/backup", timeout=60).raise_for_status()
        page = visit.open(suite.url, wait_for="#targets tr", locale="en-GB", timezone_id="UTC")
        rows = {name: page.locator(f'#targets [data-id="{name}"]') for name in ("orders", "payments", "backup")}
        for row in rows.values():
            expect(row).to_contain_text("Available :)")

        broken_at = time.time()
        broken.set()
        expect(page.locator("#down")).to_have_text("payments is unavailable now")
        expect(page.locator("#targets tr").first).to_contain_text(f"Unavailable :( {CAUSE}")
        incident_row = page.locator("#incidents tr").filter(has_text="payments")
        expect(incident_row).to_contain_text("Still open")
        wait_until(lambda: alerts, 90)
        assert serious_faults(page) == []

        repaired_at = time.time()
        broken.clear()
        expect(rows["payments"]).to_contain_text("Available :)")
        expect(incident_row).to_contain_text("lasted")
        expect(page.locator("#down")).to_be_hidden()
        wait_until(lambda: alerts[-1]["status"] == "available", 90)

        (incident,) = requests.get(f"{suite.url}/api/incidents?target=payments", timeout=60).json()["incidents"]
        first, detected, recovered = (incident[name] for name in ("first_failure", "detected", "recovered"))
        assert first < detected < recovered
        assert broken_at < detected < repaired_at
        shown = [f"{datetime.fromtimestamp(at, UTC):%H:%M:%S.%f}"[:-5] for at in (first, detected, recovered)]
        expect(incident_row.locator("time")).to_contain_text(shown)
        expect(incident_row).to_contain_text(CAUSE)
        expect(page.locator("#incident-legend")).to_be_visible()
        assert {alert["target"] for alert in alerts} == {"payments"}
        assert (alerts[0]["kind"], alerts[0]["status"]) == ("flip", "unavailable")
        assert "HTTP 500" in alerts[0]["text"]

        rows["payments"].get_by_role("button").click()
        expect(page.locator("#target-reliability")).to_contain_text("MTTR")
        expect(page.locator("#target-windows strong").first).not_to_have_text("100.00%")
        page.get_by_role("button", name="Check now").click()
        page.locator("#target-trail").click()
        expect(page.locator("#trail-target")).to_have_text("payments")
        expect(page.locator("#trail-lines li")).to_have_count(5)
        lines = page.locator("#trail-lines li").all_text_contents()
        wait_until(lambda: set(lines) <= set(suite.read(suite.logs_dir / "logs.txt").splitlines()), 90)
