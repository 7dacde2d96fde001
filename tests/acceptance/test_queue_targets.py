"""A queue target under `up`, from the table that `init` prints to the alert."""

import json
import random
import re
import time
from contextlib import closing

import pytest
import redis
import requests

from experimento.discovery.queue_targets import describe_queue_targets
from tests.support.raw_server import answering, response
from tests.support.servers import redis_server
from tests.support.waiting import wait_until
from tests.support.watched_queue import Application

PASSWORD = "broker-canary"  # noqa: S105 made up


@pytest.fixture
def app(tmp_path):
    folder = tmp_path / "shop"
    folder.mkdir()
    with (
        redis_server(folder, "--requirepass", PASSWORD) as port,
        closing(Application(f"redis://:{PASSWORD}@127.0.0.1:{port}/0", folder)) as application,
    ):
        yield application


def start_watching(launch_suite, app, hook, keys=""):
    file = app.folder / "experiment.toml"
    file.write_text(f'name = "shop"\n[app]\nbroker = "{app.url}"\n[put]\ntask = "shop.work"\n')
    _advice, _blank, tables = wait_until(lambda: describe_queue_targets(file), 20).partition("\n\n")
    (app.folder / "targets.toml").write_text(tables + keys)
    variables = {"TARGETS": str(app.folder / "targets.toml"), "APP_BROKER_URL": app.url, "ALERT_WEBHOOK": hook.url}
    return launch_suite(**variables).wait_ready()


def read_row(suite):
    return requests.get(f"{suite.url}/api/targets", timeout=60).json()["items"][0]


def test_a_queue_that_loses_its_worker_is_alerted_and_measured_and_left_clean(launch_suite, app):
    worker = app.start_worker()
    with answering(response()) as hook:
        suite = start_watching(launch_suite, app, hook, 'interval = "500ms"\ntimeout = "20s"\n')
        wait_until(lambda: read_row(suite)["state"] == "up", 30, step=0.3)
        worker.terminate()
        worker.wait(60)
        app.send(0, 0)
        wait_until(lambda: any(b"no_consumer" in alert.body for alert in hook.received), 40)
        row = wait_until(lambda: (row := read_row(suite))["queue"]["length"] == 3 and row, 10, step=0.3)
        assert (row["name"], row["kind"]) == (f"shop-{app.queue}", "queue")
        metrics = requests.get(f"{suite.url}/metrics", timeout=60).text
        assert re.search(r"^suite_target_queue_length\{.*\} 3\.0$", metrics, re.MULTILINE)
        assert suite.interrupt() == 0
    client = redis.Redis.from_url(app.url)
    assert [json.loads(message)["headers"]["task"] for message in client.lrange(app.queue, 0, -1)] == ["shop.work"] * 2
    files = [path.read_bytes() for path in suite.var_dir.rglob("*") if path.is_file()]
    outputs = [*files, *(alert.body for alert in hook.received), (json.dumps(row) + metrics + suite.output()).encode()]
    assert not any(b"canary" in output for output in outputs)


def test_the_api_and_the_log_say_why_a_queue_gets_no_probe(launch_suite, app):
    app.start_worker(task_default_rate_limit="100/s")
    with answering(response()) as hook:
        suite = start_watching(launch_suite, app, hook, 'interval = "500ms"\ntimeout = "20s"\n')
        reason = wait_until(lambda: read_row(suite).get("queue", {}).get("no_probe"), 30, step=0.3)
        assert (reason["code"], read_row(suite)["state"]) == ("rate_limit", "up")
        wait_until(lambda: reason["text"] in (suite.var_dir / "logs" / "callcenter.log").read_text(), 10)
    assert "availability.probe" not in (app.folder / "one.log").read_text()


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_a_healthy_application_under_bursts_gets_no_alert_in_ten_minutes(launch_suite, app):
    rng = random.Random(50)
    for name in ("one", "two"):
        app.start_worker(name=name)
    with answering(response()) as hook:
        suite = start_watching(launch_suite, app, hook, 'interval = "2s"\n')
        deadline, longest = time.monotonic() + 600, 0.0
        while time.monotonic() < deadline:
            app.send(*rng.choice([[0.3] * 200, [45], [0] * 1_000, [20, 20, 20], []]))
            for _poll in range(rng.randrange(10, 25)):
                time.sleep(2)  # the run is defined by its length
                longest = max(longest, read_row(suite).get("queue", {}).get("wait_ms", 0))
        assert (hook.received, read_row(suite)["availability"]) == ([], 1.0)
    assert longest > 15_000
