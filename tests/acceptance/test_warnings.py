"""A target that is down only for a warning really fails, and each channel says so."""

import ssl
import threading
import time
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import requests
import trustme

from tests.support.waiting import wait_until
from tests.support.watched import serving_world

TARGET = '[[target]]\nname = "{}"\nurl = "{}"\ninterval = "300ms"\ntimeout = "20s"\n{}\n'


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        status = self.server.status
        time.sleep(self.server.delay)  # the site's slowness
        self.send_response(status)
        self.send_header("Content-Length", "0")
        self.end_headers()


@contextmanager
def serve_site(*, certificate=None, delay=0.0):
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.status, server.delay = 200, delay
        if certificate:
            context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
            certificate.configure_cert(context)
            server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        yield server
        server.shutdown()


def test_an_outage_behind_an_expiring_certificate_or_a_slow_answer_is_alerted_once(launch_suite, tmp_path):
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

        (tmp_path / "targets.toml").write_text(text.replace('"10ms"', '"19s"'))
        slow.status = 200
        wait_until(lambda: len(list_alerts("slow")) == 3, 60)

    assert list_alerts("site") == [("flip", "certificate"), ("reminder", "refused")]
    assert list_alerts("slow") == [("flip", "latency"), ("reminder", "status"), ("flip", "latency")]
    opening, escalation, recovery = (alert for alert in world.alerts if alert["target"] == "slow")
    assert "escalated" not in opening
    assert opening["first_failure"] == escalation["first_failure"] < escalation["escalated"] == recovery["escalated"]
    assert escalation["message"].startswith("Caído, y ya no es solo un aviso: slow")
    assert sorted(incident["cause"]["code"] for incident in incidents) == ["certificate", "latency"]
    assert 'suite_target_escalation_timestamp_seconds{cause="refused",target="site"}' in metrics
