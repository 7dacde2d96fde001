"""Alert channels that fail, are mended, are added or are removed."""

import random

import pytest

from comun import store
from comun.messaging.queues import RedisQueues
from observatorio.watch.alerts.failures import DeliveryFailed
from observatorio.watch.targets.journal import Journal
from observatorio.watch.targets.notify import Notifier
from observatorio.watch.watcher import Watcher
from tests.integration.observatorio.counters.test_target_figures import Suite


class Operator:
    """A monitor that is restarted with other channels, and what each channel has received."""

    def __init__(self, url):
        self.url = url
        self.suite = Suite(url)
        self.received = {"webhook": [], "command": []}
        self.rejects = lambda _channel, _alert: False
        self.refusal = DeliveryFailed("HTTP 404")

    def restart(self, *channels, webhook="http://127.0.0.1:1/one"):
        suite = self.suite
        settings = Suite(self.url, alert_webhook=webhook).settings
        suite.store.delete(store.WATCHER)
        suite.watcher = Watcher(
            settings, suite.store, RedisQueues(suite.store), suite.figures, channels, targets=suite.targets
        )
        suite.watcher.lease.renew()
        self.notifiers = [self._make_notifier(channel) for channel in channels]
        self.poll()

    def _make_notifier(self, channel):
        def deliver(alert):
            if self.rejects(channel, alert):
                raise self.refusal
            self.received[channel].append(alert)

        watcher = self.suite.watcher
        return Notifier(channel, deliver, Journal(self.suite.store), watcher.lease, watcher.has_checked_channels)

    def poll(self):
        for _round in range(3):
            for notifier in self.notifiers:
                notifier.look()
            self.suite.look()

    def answer(self, target, letters):
        self.suite.answer(target, letters)
        self.poll()

    def list_titles(self, channel):
        return [alert["message"].partition("\n")[0] for alert in self.received[channel]]


@pytest.fixture
def operator(broker_url, monkeypatch):
    monkeypatch.setattr("comun.store.lease.DURATION", 600_000)
    monkeypatch.setattr("observatorio.watch.targets.notify.FIRST_PAUSE", 0)
    monkeypatch.setattr("observatorio.watch.targets.notify.LONGEST_PAUSE", 0)
    monkeypatch.setattr("observatorio.watch.targets.notify.ATTEMPTS", 5)
    return Operator(broker_url)


def test_an_added_channel_hears_of_an_open_incident_before_its_recovery(operator):
    operator.restart()
    operator.answer("db", "AuuuAA")
    operator.answer("api", "Auuu")
    operator.suite.answer("api", "AA")  # the first poll closes the incident
    operator.restart("webhook")
    assert operator.list_titles("webhook") == ["Caído: api", "Recuperado: api"]


def test_only_a_new_destination_is_told_again(operator):
    operator.restart("webhook")
    operator.answer("api", "Auuu")
    operator.restart("webhook")
    operator.suite.store.delete(store.CHANNELS)  # as an earlier release leaves the store
    operator.restart("webhook", webhook="http://127.0.0.1:1/one")
    operator.restart("command")
    assert operator.received["command"] == operator.received["webhook"]
    operator.answer("db", "Auuu")
    operator.restart("webhook")
    assert operator.list_titles("webhook") == ["Caído: api", "Caído: db"]
    operator.restart("webhook", webhook="http://127.0.0.1:1/two")
    assert operator.list_titles("webhook") == ["Caído: api", "Caído: db"] * 2


@pytest.mark.parametrize("path", ["one", "two"])
def test_a_failing_channel_is_named_once_and_catches_up_when_it_is_mended(operator, path):
    operator.rejects = lambda channel, _alert: channel == "webhook"
    operator.restart("webhook", "command")
    operator.answer("api", "Auuu")
    operator.restart("webhook", "command")
    assert operator.list_titles("command") == ["Caído: api", "Falla un canal de alertas"]
    notice = operator.received["command"][-1]
    assert notice["cause"]["detail"] == "webhook: HTTP 404"
    metric = ("suite_alert_channel_failing_since_timestamp_seconds", "webhook", "HTTP 404")
    assert operator.suite.metrics()[metric] == pytest.approx(notice["since"], abs=1e-3)
    problem = operator.suite.get("/api/state", "State")["problems"][-1]
    assert problem.startswith("El canal de alertas «webhook» no entrega nada desde 20")

    operator.rejects = lambda _channel, _alert: False
    operator.restart("webhook", "command", webhook=f"http://127.0.0.1:1/{path}")
    assert operator.list_titles("webhook") == ["Caído: api"]
    assert operator.list_titles("command")[2:] == ["El canal de alertas ya no falla"]
    assert metric not in operator.suite.metrics()


@pytest.mark.parametrize(("seconds", "notices"), [(60, []), (61, ["Falla un canal de alertas"])])
def test_the_other_channels_hear_at_once_of_a_wait_of_over_a_minute(operator, seconds, notices):
    operator.rejects = lambda channel, _alert: channel == "webhook"
    operator.refusal = DeliveryFailed("HTTP 429", retry_after=seconds)
    operator.restart("webhook", "command")
    operator.answer("api", "Auuu")
    assert operator.list_titles("command") == ["Caído: api", *notices]

    operator.rejects = lambda _channel, _alert: False
    operator.restart("webhook", "command")  # which ends the wait
    assert operator.list_titles("webhook") == ["Caído: api"]


def test_a_removed_channel_no_longer_counts_as_failing(operator):
    operator.rejects = lambda channel, _alert: channel == "webhook"
    operator.restart("webhook", "command")
    operator.answer("api", "Auuu")
    assert operator.suite.store.exists(store.CHANNEL_FAILURES)
    operator.restart("command")
    assert not operator.suite.store.exists(store.CHANNEL_FAILURES)
    assert operator.list_titles("command")[2:] == ["El canal de alertas que fallaba ya no está configurado"]


def test_an_alert_that_a_working_channel_rejects_blocks_no_other(operator):
    operator.rejects = lambda _channel, alert: alert["target"] == "api"
    operator.restart("webhook")
    operator.answer("api", "Auuu")
    operator.answer("db", "Auuu")
    assert operator.list_titles("webhook") == ["Caído: db"]
    assert not operator.suite.store.exists(store.CHANNEL_FAILURES)


@pytest.mark.parametrize("seed", range(3))
def test_after_any_outages_a_channel_knows_the_true_state_and_has_no_alert_twice(operator, seed):
    rng = random.Random(seed)
    truth = {"api": "unavailable", "db": "unavailable"}
    operator.restart()
    operator.answer(list(truth), "Auuu")
    for _step in range(12):
        operator.rejects = rng.choice([lambda _channel, _alert: True, lambda _channel, _alert: False])
        if not operator.notifiers or rng.random() < 0.2:
            operator.restart("webhook")
        target = rng.choice(list(truth))
        truth[target] = rng.choice(["available", "unavailable"])
        operator.answer(target, "AA" if truth[target] == "available" else "uuu")
    operator.rejects = lambda _channel, _alert: False
    operator.poll()
    received = operator.received["webhook"]
    assert {alert["target"]: alert["status"] for alert in received} == truth
    assert len({(alert["target"], alert["since"]) for alert in received}) == len(received)
