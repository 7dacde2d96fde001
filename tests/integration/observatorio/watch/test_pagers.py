"""Incidents in on-call services, against a local server that keeps them as each service's API describes."""

import json
import threading
from dataclasses import replace
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, unquote, urlsplit

import pytest
import requests
from apprise.plugins.base import NotifyBase

from comun import store
from comun.causes import Cause, Code
from comun.config.settings import Settings
from comun.messages import Status
from observatorio.watch.alerts.channels import channels
from observatorio.watch.alerts.failures import FAILURES, describe
from observatorio.watch.alerts.pagers import KEY_ATTRIBUTES
from observatorio.watch.alerts.stoppage import Stoppage, build_alert
from observatorio.watch.targets import alerts
from observatorio.watch.targets.state import Flip, TargetState, apply_flip
from tests.support.histories import Followed
from tests.support.inboxes import Sender

UUID = "5b1c0000-0000-4000-8000-000000000000"
SERVICES = {  # URL, the field with the key, and the field and value that close an incident
    "pagerduty": ("pagerduty://routing@key", "dedup_key", "event_action", "resolve"),
    "opsgenie": ("opsgenie://key/@ana/@luis", "alias", None, None),
    "jira": ("jira://key", "alias", None, None),
    "splunk": ("victorops://routing@key", "entity_id", "message_type", "RECOVERY"),
    "pagertree": ("pagertree://int_0123456789", "id", "event_type", "resolve"),
    "signl4": ("signl4://secret", "X-S4-ExternalID", "X-S4-Status", "resolved"),
    "firehydrant": (f"firehydrant://{'a' * 40}", "idempotency_key", "status", "CLOSED"),
    "goalert": (f"goalert://127.0.0.1/{UUID}", "dedup", "action", "close"),
    "ilert": (f"ilert://il1api{'a' * 40}", "alertKey", "eventType", "RESOLVE"),
    "incidentio": (f"incidentio://01{'A' * 24}/token", "deduplication_key", "status", "resolved"),
    "squadcast": (f"squadcast://{'a' * 40}", "event_id", "status", "resolve"),
    "opsimate": ("opsimate://key@127.0.0.1", "id", "status", "resolved"),
}
T = 1_795_431_073_500_001  # microseconds


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        pager, url = self.server, urlsplit(self.path)
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        _url, key, field, closing = SERVICES[pager.service]
        pager.bodies.append(body)
        if pager.status < 300 and url.path.endswith("/close"):
            if parse_qs(url.query) == {"identifierType": ["alias"]} and self.headers["Authorization"] == "GenieKey key":
                pager.open.pop(unquote(url.path.split("/")[-2]), None)
        elif pager.status < 300 and field and body.get(field) == closing:
            pager.open.pop(body[key], None)
        elif pager.status < 300:
            pager.open.setdefault(body.get(key, len(pager.bodies)), body)
        reply = b'{"requestId": "1"}'
        self.send_response(pager.status)
        self.send_header("Content-Length", str(len(reply)))
        self.end_headers()
        self.wfile.write(reply)

    def log_message(self, *args):
        pass


@pytest.fixture(params=SERVICES)
def pager(request, monkeypatch):
    """A server that gets every request, whatever its host. `open` holds its incidents by key."""
    send = requests.Session.request
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:

        def send_locally(session, method, url, **options):
            local = urlsplit(url)._replace(scheme="http", netloc=f"127.0.0.1:{server.server_port}")
            return send(session, method, local.geturl(), **options)

        monkeypatch.setenv("no_proxy", "127.0.0.1")
        monkeypatch.setattr(requests.Session, "request", send_locally)
        monkeypatch.setattr(NotifyBase, "request_rate_per_sec", 0)
        server.service, server.open, server.bodies = request.param, {}, []
        server.status = 202 if request.param in ("pagerduty", "opsgenie", "jira") else 200
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


def deliver(pager, alert, query=""):
    """Deliver an alert as it comes from the queue, through a new channel, as after a restart."""
    (send,) = channels(Settings(alert_urls=SERVICES[pager.service][0] + query)).values()
    send(json.loads(json.dumps(alert)))


def make_alerts(name, at=T):
    """Return an incident's alerts: down, reminder, recovery and removal."""
    down = Flip(at, Status.AVAILABLE, Status.UNAVAILABLE, Cause(Code.REFUSED))
    up = Flip(at + 9_000_000, Status.UNAVAILABLE, Status.AVAILABLE)
    state = apply_flip(TargetState(Status.UNAVAILABLE, at), name, down, at / 1e6 + 1)
    return (
        alerts.build_flip_alert(down, name, state.incident),
        alerts.build_reminder(replace(state, cause=Cause(Code.TIMEOUT)), name),
        alerts.build_flip_alert(up, name, apply_flip(state, name, up, at / 1e6 + 10).incident),
        alerts.build_removal_alert(state.incident, at / 1e6 + 10),
    )


def test_every_service_with_a_key_is_tried():
    assert {name.removeprefix("Notify").lower() for name in KEY_ATTRIBUTES} == set(SERVICES)


def test_each_incident_is_opened_once_and_closed_by_its_own_end(pager):
    api_down, api_reminder, api_up, _removed = make_alerts("api")
    db_down, _reminder, _up, db_removed = make_alerts("db")
    for alert in (api_down, api_down, db_down, api_reminder):
        deliver(pager, alert)
    api, db = pager.open
    deliver(pager, api_up)
    assert list(pager.open) == [db]
    deliver(pager, db_removed)
    assert not pager.open
    deliver(pager, make_alerts("api", T + 60_000_000)[0])
    deliver(pager, api_up)  # repeated
    assert len(pager.open.keys() - {api}) == 1


def list_open_causes(pager):
    return ["refused" if "rechazada" in json.dumps(body) else "warning" for body in pager.open.values()]


@pytest.mark.parametrize("end", ["recovery", "removal"])
@pytest.mark.parametrize("first_outage", ["ucccRRR", "uRRR"])
def test_each_real_outage_beside_a_warning_is_paged_and_closed(pager, first_outage, end):
    followed = Followed("")

    def go_on(history):
        sent = len(followed.alerts)
        for alert in (*followed.add(history).alerts[sent:], alerts.build_reminder(followed.state, "site")):
            deliver(pager, alert)
        return list_open_causes(pager)

    assert go_on(first_outage)[-1] == "refused"
    first_key = list(pager.open)[-1]
    assert go_on("cc") == ["warning"]
    assert go_on("RRR") == ["warning", "refused"]
    assert first_key not in pager.open

    removal = alerts.build_removal_alert(followed.state.incident, T / 1e6 + 100)
    deliver(pager, followed.add("uu").alerts[-1] if end == "recovery" else removal)
    assert not pager.open


@pytest.mark.parametrize("pager", ["pagerduty"], indirect=True)
@pytest.mark.parametrize("refused", [{1}, {2}, {3}, {1, 2, 3}, {0, 1, 2, 3, 4}])
def test_a_pager_that_refused_some_alerts_of_an_incident_is_left_with_nothing_open(pager, broker_url, refused):
    sender = Sender(broker_url, alert_urls=SERVICES["pagerduty"][0])
    for number, alert in enumerate(Followed("ucccRRRccRRRuu").alerts):
        pager.status = 403 if number in refused else 202
        sender.send(alert)
    pager.status = 202
    sender.wait(7_200, step=60)
    assert not pager.open


def test_an_interruption_of_the_monitoring_is_one_incident(pager):
    partial, total = Stoppage("some_targets", "api, db", T / 1e6, T / 1e6 + 5), Stoppage("broker", "", T / 1e6, T / 1e6)
    for alert in (build_alert(partial), build_alert(total), build_alert(total, "reminder")):
        deliver(pager, alert)
    assert len(pager.open) == 1
    deliver(pager, build_alert(total, resumed=T / 1e6 + 60))
    assert not pager.open


def test_a_test_alert_opens_an_incident_and_closes_it(pager):
    deliver(pager, make_alerts("default")[0])
    before = dict(pager.open)
    deliver(pager, {"kind": "test", "status": "available", "since": T / 1e6 + 5, "text": "prueba", "target": "default"})
    assert (len(pager.bodies), pager.open) == (3, before)


def test_a_refused_recovery_is_not_delivered(pager):
    pager.status = 403
    with pytest.raises(FAILURES) as caught:
        deliver(pager, make_alerts("api")[2])
    assert describe(caught.value) == "HTTP 403"


@pytest.mark.parametrize(
    ("pager", "query"), [("pagerduty", "?dedup=shop/eu"), ("opsgenie", "?alias=shop/eu")], indirect=["pager"]
)
def test_a_key_in_the_url_is_a_prefix(pager, query):
    down, _reminder, up, _removed = make_alerts("api")
    for alert in (down, make_alerts("db")[0], up):
        deliver(pager, alert, query)
    (key,) = pager.open
    assert key.startswith("shop/eu-")


@pytest.mark.parametrize("pager", ["pagerduty"], indirect=True)
def test_an_action_in_the_url_is_kept(pager):
    for alert in make_alerts("api")[:3]:
        deliver(pager, alert, "?action=trigger")
    assert len(pager.open) == 1


@pytest.mark.parametrize("pager", ["opsgenie"], indirect=True)
def test_all_responders_are_in_the_request_that_opens_the_incident(pager):
    deliver(pager, make_alerts("api")[0])
    (incident,) = pager.open.values()
    assert len(incident["responders"]) == 2


@pytest.mark.parametrize("is_from_last_release", [False, True])
def test_a_deferred_recovery_outlasts_the_targets_next_incident(pager, broker_url, is_from_last_release):
    sender = Sender(broker_url, alert_urls=SERVICES[pager.service][0])
    down, _reminder, up, _removed = make_alerts("api")
    sender.send(down)
    (first,) = pager.open
    accepted = pager.status
    pager.status = 403
    if is_from_last_release:
        sender.client.hset(store.DEFERRED_ALERTS + sender.name, "api", json.dumps(up))
    else:
        sender.send(up)
    sender.restart()
    sender.send(make_alerts("api", T + 60_000_000)[0])
    pager.status = accepted
    sender.wait(10)
    (second,) = pager.open
    assert second != first
    assert not sender.backlog.list_deferred()
