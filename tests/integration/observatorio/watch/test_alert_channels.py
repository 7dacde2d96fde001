"""Alert delivery through Apprise, against local servers that stand in for each service."""

import io
import json
import logging
import re
import socket
import ssl
import threading
from contextlib import ExitStack, contextmanager
from email import message_from_bytes, policy
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
import trustme
from aiosmtpd.controller import Controller
from aiosmtpd.handlers import Sink
from apprise.plugins.discord import NotifyDiscord
from apprise.plugins.slack import NotifySlack
from apprise.plugins.telegram import NotifyTelegram
from click.testing import CliRunner

from comun.config.parsers import split_urls
from comun.config.settings import Settings
from comun.errors import ConfigurationError
from comun.log_lines import install_record_factory
from experimento.cli import send_alert
from experimento.exits import Exit
from observatorio.watch.alerts.channels import channels
from observatorio.watch.alerts.failures import FAILURES, describe, read_retry_after
from tests.support.tls import certificate

DOWN = {
    "kind": "flip",
    "status": "unavailable",
    "since": 1_795_431_073.5,
    "text": "El destino «pagos» está caído",
    "target": "pagos",
    "cause": {"code": "status", "detail": "HTTP 500", "text": "código de estado inesperado (HTTP 500)"},
    "first_failure": 1_795_431_073.5,
    "detected": 1_795_431_094.1,
}
SERVICES = {
    "slack": "slack://T0SECRET1/B0SECRET2/SECRETsecretSECRETsecret",
    "discord": f"discord://{'1' * 18}/{'SECRET' * 11}",
    "teams": "workflows://127.0.0.1:{tls_port}/SECRETflow/SECRETsignature",
    "telegram": "tgram://123456789:SECRETsecretSECRET/1234",
    "ntfy": "ntfy://127.0.0.1:{port}/SECRETtopic?mode=private",
}


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        self.server.bodies.append(self.rfile.read(int(self.headers["Content-Length"])).decode())
        reply = b"ok" if self.path.startswith("/slack") else b'{"ok": true}'
        self.send_response(self.server.status)
        self.send_header("Content-Length", str(len(reply)))
        self.end_headers()
        self.wfile.write(reply)

    def log_message(self, *args):
        pass


@contextmanager
def serving(context=None):
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.bodies, server.status = [], 200
        if context:
            server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture
def server(monkeypatch):
    """A server that receives the requests for Slack, Discord and Telegram, whose addresses are fixed in Apprise."""
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    with serving() as local:
        base = f"http://127.0.0.1:{local.server_port}"
        monkeypatch.setattr(NotifySlack, "webhook_url", f"{base}/slack")
        monkeypatch.setattr(NotifyDiscord, "notify_url", f"{base}/discord")
        monkeypatch.setattr(NotifyTelegram, "notify_url", f"{base}/bot")
        yield local


@pytest.fixture(params=SERVICES)
def service(request, server, monkeypatch, tmp_path):
    """Yield a service's URL and the server that receives its requests. Teams requires TLS."""
    if request.param != "teams":
        yield SERVICES[request.param].format(port=server.server_port), server
        return
    authority, context = trustme.CA(), ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    monkeypatch.setenv("REQUESTS_CA_BUNDLE", str(tmp_path / "ca.pem"))
    with serving(context) as secure:
        yield SERVICES["teams"].format(tls_port=secure.server_port), secure


@pytest.fixture
def log():
    """The output of the root logger. `caplog` also captures loggers that do not propagate."""
    handler = logging.StreamHandler(io.StringIO())
    logging.getLogger().addHandler(handler)
    yield handler.stream
    logging.getLogger().removeHandler(handler)


def only_channel(**settings):
    ((name, deliver),) = channels(Settings(**settings)).items()
    return name, deliver


def failure_of(deliver):
    with pytest.raises(FAILURES) as caught:
        deliver(DOWN)
    return describe(caught.value)


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


def test_each_service_receives_the_title_and_the_cause(service):
    url, receiver = service
    _name, deliver = only_channel(alert_urls=url)
    deliver(DOWN)
    (body,) = receiver.bodies
    received = json.dumps(json.loads(body), ensure_ascii=False).replace("\\", "")  # Teams gets escaped Markdown
    assert "Causa: código de estado inesperado (HTTP 500)" in received
    assert "Caído: pagos" in received


@pytest.mark.parametrize(
    ("alert", "title", "labels"),
    [
        (DOWN, "Down: pagos", ["Cause", "First failure", "Detected"]),
        ({**DOWN, "kind": "reminder"}, "Still down: pagos", ["Cause", "First failure", "Detected"]),
        ({**DOWN, "status": "available"}, "Recovered: pagos", ["Cause", "First failure", "Recovered"]),
        # as queued by an earlier release
        (dict(list(DOWN.items())[:4]), "Down: Call-center receptor", ["First failure"]),
    ],
)
def test_a_message_is_in_the_language_of_the_environment(server, monkeypatch, alert, title, labels):
    monkeypatch.setenv("LANGUAGE", "en")
    only_channel(alert_urls=SERVICES["ntfy"].format(port=server.server_port))[1](alert)
    message = json.loads(server.bodies[0])
    assert message["title"] == title
    assert [line.partition(":")[0] for line in message["message"].splitlines()] == labels


def test_a_refusal_reports_the_http_status_and_no_secret(service, log, request):
    request.addfinalizer(partial(logging.setLogRecordFactory, logging.getLogRecordFactory()))
    install_record_factory()  # as the monitor does
    url, receiver = service
    receiver.status = 403
    name, deliver = only_channel(alert_urls=url)
    assert failure_of(deliver) == "HTTP 403"
    assert "SECRET" not in name + log.getvalue()


def test_mail_has_the_title_as_its_subject():
    class Mailbox:
        async def handle_DATA(self, _server, _session, envelope):
            mails.append(message_from_bytes(envelope.content, policy=policy.default))
            return "250 OK"

    mails, controller = [], Controller(Mailbox(), hostname="127.0.0.1", port=free_port(), ready_timeout=60)
    controller.start()
    try:
        url = f"mailto://127.0.0.1:{controller.port}?from=monitor@example.com&to=ana@example.com"
        only_channel(alert_urls=url)[1]({**DOWN, "status": "available"})
    finally:
        controller.stop()
    (mail,) = mails
    assert (mail["Subject"], mail["To"]) == ("Recuperado: pagos", "ana@example.com")
    assert "Causa: código de estado inesperado (HTTP 500)" in mail.get_body(("plain",)).get_content()


def test_an_unreachable_service_is_reported_without_its_url():
    why = failure_of(only_channel(alert_urls="ntfy://ana:SECRETword@127.0.0.1:1/SECRETtopic?mode=private")[1])
    assert "onnection" in why
    assert "SECRET" not in why


def test_a_webhook_failure_gives_the_status_or_the_system_error(server):
    server.status = 404
    assert failure_of(only_channel(alert_webhook=f"http://127.0.0.1:{server.server_port}/SECRET")[1]) == "HTTP 404"
    assert failure_of(only_channel(alert_webhook="http://127.0.0.1:1/SECRET")[1]).endswith("en esa dirección")


@pytest.mark.parametrize("url", ["slack://SECRET", "nosuch://SECRET", "https://127.0.0.1:1/SECRET"])
def test_an_invalid_url_is_named_by_its_position(url, log):
    with pytest.raises(ConfigurationError, match="la dirección 2") as caught:
        channels(Settings(alert_urls=f"ntfy://127.0.0.1:1/a {url}"))
    assert "SECRET" not in str(caught.value) + log.getvalue()


@pytest.mark.parametrize("separator", [" ", ",", ", ", " ,", "\n"])
def test_a_comma_inside_a_url_does_not_split_it(separator):
    urls = ["mailto://host?to=a@example.com,b@example.com", "ntfy://host/topic"]
    assert split_urls(separator.join(urls) + separator) == urls


def test_the_urls_are_never_shown():
    assert Settings(alert_urls="slack://SECRET/SECRET/SECRET").shown() == {"ALERT_URLS": "***"}


def test_the_command_tries_every_channel_and_fails_if_one_does(server):
    urls = f"ntfy://127.0.0.1:{server.server_port}/topic?mode=private"
    result = CliRunner().invoke(
        send_alert.command, env={"ALERT_WEBHOOK": "http://127.0.0.1:1/", "ALERT_URLS": urls}, standalone_mode=False
    )
    webhook, ntfy = result.output.splitlines()
    assert result.return_value is Exit.UNAVAILABLE
    assert webhook.startswith("webhook: no se entregó (ConnectionError")
    assert ntfy.endswith(": entregada")
    assert json.loads(server.bodies[0])["title"] == "Alerta de prueba"


def test_the_command_without_a_channel_names_the_settings():
    with pytest.raises(ConfigurationError, match="ALERT_URLS"):
        CliRunner().invoke(send_alert.command, catch_exceptions=False, standalone_mode=False)


def test_a_rate_limit_that_names_no_wait_adds_none(server):
    server.status = 429
    with pytest.raises(FAILURES) as caught:
        only_channel(alert_urls=SERVICES["ntfy"].format(port=server.server_port))[1](DOWN)
    assert read_retry_after(caught.value, 0) == 0


@pytest.mark.parametrize("way", ["starttls", "ssl", "https"])
def test_a_self_signed_certificate_is_named_with_a_variable_that_makes_it_trusted(way, tmp_path, monkeypatch):
    made, key = certificate(tmp_path)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(made, key)
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    with ExitStack() as stack:
        if way == "https":
            port = stack.enter_context(serving(context)).server_port
            settings = Settings(alert_webhook=f"https://127.0.0.1:{port}/")
        else:
            port = free_port()
            tls = {"ssl_context" if way == "ssl" else "tls_context": context}
            relay = Controller(Sink(), "127.0.0.1", port, ready_timeout=60, **tls)
            relay.start()
            stack.callback(relay.stop)
            settings = Settings(alert_urls=f"mailtos://127.0.0.1:{port}?from=a@example.com&to=b@example.com&mode={way}")
        (send,) = channels(settings).values()
        with pytest.raises(FAILURES) as failure:
            send(DOWN)
        advice = re.search(r"certificado del servidor .*self.signed.* ponga en (\w+)", describe(failure.value))
        monkeypatch.setenv(advice[1], str(made))
        send(DOWN)
