"""Alerts on their way to a webhook and to a command."""

import json
import sys
import threading
from collections.abc import Iterator
from functools import partial
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from types import SimpleNamespace

import pytest

from comun import store
from comun.config.env_files import DONE_VARIABLE
from comun.config.settings import Settings, isolate_environment
from comun.store.lease import Lease
from observatorio.watch.alerts import channels
from observatorio.watch.targets import notify
from observatorio.watch.targets.alerts import Alert
from observatorio.watch.targets.journal import Journal
from tests.support.waiting import wait_until


class Hook(HTTPServer):
    """A webhook that fails as often as it is told to."""

    def __init__(self, failures: int) -> None:
        super().__init__(("127.0.0.1", 0), Answer)
        self.failures = failures
        self.refusal = 500
        self.retry_after = ""
        self.alerts: list[dict[str, object]] = []


class Answer(BaseHTTPRequestHandler):
    server: Hook

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.server.failures -= 1
        if self.server.failures < 0:
            self.server.alerts.append(json.loads(body))  # first, so that whoever has the answer sees it
        self.send_response(self.server.refusal if self.server.failures >= 0 else 204)
        self.send_header("Location", "/otra")
        self.send_header("Retry-After", self.server.retry_after)
        self.end_headers()

    def log_message(self, *args: object) -> None:
        """Say nothing."""


@pytest.fixture
def hook() -> Iterator[Hook]:
    server = Hook(failures=2)
    threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
    yield server
    server.shutdown()
    server.server_close()


@pytest.fixture(autouse=True)
def _long_lease(monkeypatch: pytest.MonkeyPatch) -> None:
    """Renewed once in a test."""
    monkeypatch.setattr("comun.store.lease.DURATION", 600_000)


ALERT: Alert = {"kind": "flip", "status": "unavailable", "since": 1.0, "text": "ñandú"}


def test_a_webhook_that_fails_is_tried_again(broker_url: str, hook: Hook, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("observatorio.watch.targets.notify.FIRST_PAUSE", 0.01)
    settings = Settings(alert_webhook=f"http://127.0.0.1:{hook.server_port}/secreto")
    client = store.connect(broker_url)
    lease, journal = Lease(client, "lease"), Journal(client)
    lease.renew()
    for name, deliver in channels.channels(settings).items():
        journal.write(alerts=[ALERT], channels=[name])
        notify.Notifier(name, deliver, journal, lease).start()
    wait_until(lambda: hook.alerts, 10)
    wait_until(lambda: journal.next_alert("webhook") is None, 10)
    assert hook.alerts == [ALERT]


def test_a_failed_delivery_logs_its_http_status(hook, caplog):
    deliver = channels.channels(Settings(alert_webhook=f"http://127.0.0.1:{hook.server_port}/secreto"))["webhook"]
    assert not channels.deliver_with_retries("webhook", deliver, ALERT, attempts=1)
    assert "channel=webhook attempt=1 failed=HTTP 500" in caplog.text
    assert "secreto" not in caplog.text


def test_a_command_gets_the_alert_on_its_input(tmp_path: Path) -> None:
    script = tmp_path / "guardar.py"
    script.write_text("import sys; open(sys.argv[1], 'w').write(sys.stdin.read())")
    settings = Settings(alert_command=f"'{sys.executable}' {script} '{tmp_path}/con espacio.json'")
    channels.channels(settings)["command"](ALERT)
    assert json.loads((tmp_path / "con espacio.json").read_text()) == ALERT


@pytest.mark.parametrize("command", ["/no/existe", f"'{sys.executable}' -c 1/0", "comillas 'sin cerrar"])
def test_an_alert_that_cannot_be_delivered_is_given_up_in_the_end_without_telling_its_address(
    command: str, caplog: pytest.LogCaptureFixture
) -> None:
    deliver = channels.channels(Settings(alert_command=command))["command"]
    assert not channels.deliver_with_retries("command", deliver, ALERT, attempts=3, first_pause=0)
    assert "given up" in caplog.text
    assert command not in caplog.text


def test_a_command_gets_none_of_the_secrets(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("MONITOR_TOKEN", "0123456789abcdef")
    monkeypatch.setenv("LANG", "C.UTF-8")
    script = tmp_path / "guardar.py"
    script.write_text("import json, os, sys; json.dump(dict(os.environ), open(sys.argv[1], 'w'))")
    channels.run(f"'{sys.executable}' {script} {tmp_path}/entorno.json", ALERT)
    given = json.loads((tmp_path / "entorno.json").read_text())
    assert set(given) - {"LC_CTYPE", "__CF_USER_TEXT_ENCODING"} <= {"PATH", "HOME", "LANG", DONE_VARIABLE}
    assert given["LANG"] == "C.UTF-8"


@pytest.mark.parametrize("code", [301, 302, 304, 307, 400, 500])
def test_only_2xx_delivers_and_no_redirect_is_followed(hook: Hook, monkeypatch: pytest.MonkeyPatch, code: int) -> None:
    monkeypatch.setenv("HTTP_PROXY", "http://127.0.0.1:1")  # is not asked for this machine
    for name in ("NO_PROXY", "no_proxy"):
        monkeypatch.setenv(name, "")
    isolate_environment()  # as every process of the suite does
    hook.failures, hook.refusal = 1, code
    address = f"http://127.0.0.1:{hook.server_port}/"
    with pytest.raises(OSError, match=f"status {code}"):
        channels.post(address, ALERT)
    channels.post(address, ALERT)
    assert hook.alerts == [ALERT]


@pytest.mark.parametrize(
    ("header", "pause"),
    [("120", 120), ("Thu, 01 Jan 1970 00:05:00 GMT", 200), ("0", 1), ("soon", 1), ("-5", 1), ("9" * 400, 3_600)],
)
def test_a_retry_waits_as_long_as_the_webhook_asks(hook, monkeypatch, header, pause):
    pauses = []
    monkeypatch.setattr(channels, "time", SimpleNamespace(sleep=pauses.append, time=lambda: 100))
    hook.failures, hook.refusal, hook.retry_after = 1, 429, header
    deliver = partial(channels.post, f"http://127.0.0.1:{hook.server_port}/")
    assert channels.deliver_with_retries("webhook", deliver, ALERT)
    assert (pauses, hook.alerts) == ([pause], [ALERT])
