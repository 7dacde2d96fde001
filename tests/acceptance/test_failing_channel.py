"""A webhook that answers 404, under `up`."""

import re

import requests

from tests.support.waiting import wait_until
from tests.support.watched import serving_world

PRIVATE_PATH = "T0k3nOfTheHook99"


def test_a_failing_webhook_is_named_without_its_secret_until_it_delivers(start_suite, tmp_path):
    with serving_world() as world:
        world.broken |= {"site", "alerts"}
        (tmp_path / "targets.toml").write_text(world.describe("site"))
        suite = start_suite(TARGETS=str(tmp_path / "targets.toml"), ALERT_WEBHOOK=f"{world.url}/alerts/{PRIVATE_PATH}")
        wait_until(lambda: "«webhook» no entrega nada desde" in suite.output(), 60)
        pages = [requests.get(suite.url + path, timeout=60).text for path in ("/api/state", "/metrics")]
        status = suite.run("status", "--check")
        assert status.returncode == 69
        for text in (suite.output(), status.stdout, *pages):
            assert re.search(r'webhook[»"].*HTTP 404', text)
            assert PRIVATE_PATH not in text

        world.broken.remove("alerts")
        wait_until(lambda: "«webhook» vuelve a entregar" in suite.output(), 90)
        assert world.list_alerts("site") == ["unavailable"]
        assert "«webhook»" not in suite.run("status").stdout
        wait_until(lambda: suite.run("status", "--check").returncode == 0, 30)  # although the site is down
