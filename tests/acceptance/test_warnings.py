"""Outages that are easy to miss, behind a warning or between good checks, and the alerts that they raise."""

import re
import ssl
import threading
import time
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import cycle

import requests
import trustme

from tests.support.waiting import wait_until
from tests.support.watched import serving_world

TARGET = '[[target]]\nname = "{}"\nurl = "{}"\ninterval = "300ms"\ntimeout = "20s"\n{}\n'


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        status = self.server.status
        if self.path == "/flaky":
            status = next(self.server.turns)
            self.server.served.append(status)
        time.sleep(self.server.delay)  # the site's slowness
        self.send_response(status)
        self.send_header("Content-Length", "0")
        self.end_headers()


@contextmanager
def serve_site(*, certificate=None, delay=0.0):
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.status, server.delay = 200, delay
        server.turns, server.served = cycle([200, 503]), []
        if certificate:
            context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
            certificate.configure_cert(context)
            server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        yield server
        server.shutdown()


def test_each_outage_behind_an_expiring_certificate_or_a_slow_answer_is_alerted_once(launch_suite, tmp_path):
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    expiring = authority.issue_cert("127.0.0.1", not_after=datetime.now(UTC) + timedelta(days=5))

    with serving_world() as world, serve_site(delay=0.05) as slow:

        def list_alerts(name):
            return [(alert["kind"], alert["cause"]["code"]) for alert in world.alerts if alert["target"] == name]

        def count_failures(name):
            return requests.get(f"{suite.url}/api/targets/{name}", timeout=60).json()["failing"]

        with serve_site(certificate=expiring) as site:
            text = TARGET.format("site", f"https://127.0.0.1:{site.server_port}/", 'certificate_valid_for = "14d"')
            text += TARGET.format("slow", f"http://127.0.0.1:{slow.server_port}/", 'max_latency = "10ms"')
            (tmp_path / "targets.toml").write_text(text)
            variables = {"TARGETS": str(tmp_path / "targets.toml"), "SSL_CERT_FILE": str(tmp_path / "ca.pem")}
            suite = launch_suite(ALERT_WEBHOOK=f"{world.url}/alerts", **variables).wait_ready()
            wait_until(lambda: list_alerts("site") and list_alerts("slow"), 60)
        slow.status = 503
        wait_until(lambda: len(list_alerts("site")) == len(list_alerts("slow")) == 2, 60)

        suite.run("restart", "monitor")
        failures = count_failures("site")
        wait_until(lambda: count_failures("site") > failures + 6, 60)
        incidents = requests.get(f"{suite.url}/api/incidents", timeout=60).json()["incidents"]
        metrics = requests.get(f"{suite.url}/metrics", timeout=60).text

        for count, status in enumerate([200, 503], 3):
            slow.status = status
            wait_until(lambda count=count: len(list_alerts("slow")) == count, 60)

        (tmp_path / "targets.toml").write_text(text.replace('"10ms"', '"19s"').replace("300ms", "301ms"))
        wait_until(lambda: requests.get(f"{suite.url}/api/targets/slow", timeout=60).json()["interval"] > 0.3, 60)
        failures = count_failures("slow")
        wait_until(lambda: count_failures("slow") > failures + 6, 60)  # the receptor has read the edit too
        slow.status = 200
        wait_until(lambda: list_alerts("slow")[-1][0] == "flip", 60)

    assert list_alerts("site") == [("flip", "certificate"), ("reminder", "refused")]
    assert list_alerts("slow") == [
        *(("flip", "latency"), ("reminder", "status"), ("reminder", "latency"), ("reminder", "status")),
        ("flip", "latency"),
    ]
    opening, escalation, relief, relapse, recovery = (alert for alert in world.alerts if alert["target"] == "slow")
    assert "escalated" not in opening
    assert opening["first_failure"] == escalation["first_failure"] < escalation["escalated"] == relief["escalated"]
    assert relief["escalated"] < relief["recovered"] < relapse["escalated"] == recovery["escalated"]
    assert relief["message"].startswith("Recuperado, con un aviso: slow")
    assert not relief["resolved"]
    assert escalation["message"].startswith("Caído, y ya no es solo un aviso: slow")
    assert sorted(incident["cause"]["code"] for incident in incidents) == ["certificate", "latency"]
    assert 'suite_target_escalation_timestamp_seconds{cause="refused",target="site"}' in metrics


def test_an_outage_that_opens_the_incident_recovers_and_returns_as_a_new_alert(launch_suite, tmp_path):
    with serving_world() as world, serve_site(delay=0.05) as site:
        site.status = 503
        address = f"http://127.0.0.1:{site.server_port}/"
        (tmp_path / "targets.toml").write_text(TARGET.format("site", address, 'max_latency = "10ms"'))
        suite = launch_suite(ALERT_WEBHOOK=f"{world.url}/alerts", TARGETS=str(tmp_path / "targets.toml")).wait_ready()
        for count, (status, causes) in enumerate([(503, {"status"}), (200, {"latency"}), (503, {"latency", "status"})]):
            site.status = status
            wait_until(lambda count=count: len(world.alerts) > count, 60)
            wait_until(lambda causes=causes: list_paged_causes(suite) == causes, 60)

    titles = [alert["message"].partition(":")[0] for alert in world.alerts]
    assert titles == ["Caído", "Recuperado, con un aviso", "Caído, y ya no es solo un aviso"]


def list_paged_causes(suite):
    """Prometheus has one `SuiteTargetDown` for each."""
    metrics = requests.get(f"{suite.url}/metrics", timeout=60).text
    return set(re.findall(r'_timestamp_seconds\{cause="(\w+)",target="site"', metrics))


def test_a_site_that_fails_every_second_check_is_one_incident_through_a_restart(launch_suite, tmp_path):
    with serving_world() as world, serve_site() as site:
        (tmp_path / "targets.toml").write_text(TARGET.format("site", f"http://127.0.0.1:{site.server_port}/flaky", ""))
        variables = {"ALERT_WEBHOOK": f"{world.url}/alerts", "TARGETS": str(tmp_path / "targets.toml")}
        suite = launch_suite(**variables).wait_ready()
        wait_until(lambda: world.list_alerts("site"), 60)
        assert site.served.count(503) >= 5

        assert suite.interrupt() == 0
        suite = launch_suite(**variables, VAR_DIR=str(suite.var_dir), LOGS_DIR=str(suite.logs_dir)).wait_ready()
        served = len(site.served)
        wait_until(lambda: len(site.served) > served + 25, 60)
        row = requests.get(f"{suite.url}/api/targets/site", headers={"Accept-Language": "en"}, timeout=60).json()
        assert world.list_alerts("site") == ["unavailable"]

        site.turns = cycle([200])
        wait_until(lambda: len(world.list_alerts("site")) == 2, 60)
        assert site.served[-20:].count(503) <= 1

    assert world.list_alerts("site") == ["unavailable", "available"]
    assert "(HTTP 503); fallaron 5 de las últimas " in world.alerts[0]["message"]
    assert row["state"] == "down"
    assert row["cause"]["text"].startswith("unexpected status code (HTTP 503); 10 of the last ")
