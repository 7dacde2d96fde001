"""The watchdog over a real store: who sends, what outlasts a restart, and the ping."""

import os
import threading
import time

from comun import store
from comun.config.settings import Settings
from comun.store import monitoring
from observatorio.watch.alerts.channels import channels
from observatorio.watch.alerts.watchdog import Watchdog, ping
from tests.support.inboxes import serving_inboxes
from tests.support.waiting import wait_until
from tests.support.watched import serving_world


def make_watchdog(url, alerts, state_file=None):
    return Watchdog(Settings(broker_url=url), {"test": alerts.append}, bool, state_file)


def keep_reporting(client, alerts, number):
    def has_alerts():
        monitoring.publish_report(client, monitoring.MonitoringReport(time.time()))
        return len(alerts) >= number

    wait_until(has_alerts, 30, step=0.2)


def test_of_two_watchdogs_one_alerts_and_a_users_service_is_no_cause(broker_url, monkeypatch):
    monkeypatch.setattr("observatorio.watch.alerts.watchdog.LEASE", 600)
    alerts, client = [], store.connect(broker_url)
    watchdogs = [make_watchdog(broker_url, alerts) for _ in range(2)]
    client.set(store.GIVEN_UP, "mailer,callcenter-2")
    for watchdog in watchdogs:
        watchdog.poll()
    wait_until(lambda: alerts, 10)
    assert [alert["cause"]["detail"] for alert in alerts] == ["callcenter-2"]


def test_a_crash_of_the_whole_suite_is_alerted_at_the_next_start_and_a_graceful_stop_is_not(broker_url, tmp_path):
    alerts, file, crashed_at = [], tmp_path / "watchdog.json", int(time.time()) - 600
    file.write_text("null")
    os.utime(file, (crashed_at, crashed_at))
    first, second = make_watchdog(broker_url, alerts, file), make_watchdog(broker_url, alerts, file)
    first.start()
    wait_until(lambda: alerts, 10)
    wait_until(lambda: (informed := file.with_suffix(".informed")).exists() and informed.read_text() != "[]", 10)
    first.stop()  # with the alert still open
    second.start()
    try:
        keep_reporting(store.connect(broker_url), alerts, 2)
        wait_until(lambda: file.read_text() == "null", 10)  # the delivery has been recorded too
    finally:
        second.stop()
    assert [(alert["status"], alert["first_failure"]) for alert in alerts] == [
        ("unavailable", crashed_at),
        ("available", crashed_at),
    ]
    assert not file.exists()


def test_a_recovery_that_a_restart_interrupts_is_sent_by_the_next_worker(broker_url, tmp_path):
    alerts, attempts, client, released = [], [], store.connect(broker_url), threading.Event()

    def hang_on_recovery(alert):
        attempts.append(alert)
        if alert["resolved"]:
            released.wait(60)

    file = tmp_path / "var" / "watchdog.json"
    file.parent.mkdir()
    file.write_text('["broker", "", 1790000000.25, 1790000060.0]')
    first, second = (
        Watchdog(Settings(broker_url=broker_url), {"test": deliver}, bool, file, is_supervisor=False)
        for deliver in (hang_on_recovery, alerts.append)
    )
    try:
        first.start()
        keep_reporting(client, attempts, 1)
        first.stop()
        second.start()
        keep_reporting(client, alerts, 1)
        wait_until(lambda: file.read_text() == "null", 10)
    finally:
        released.set()
        first.stop()
        second.stop()
    assert [(alert["status"], alert["first_failure"]) for alert in alerts] == [("available", 1_790_000_000.25)]


def test_a_channel_that_is_added_during_an_interruption_hears_of_it_before_its_end(broker_url, tmp_path):
    alerts, file = [], tmp_path / "watchdog.json"
    file.write_text('["broker", "", 1790000000.25, 1790000060.0]')
    without_channel = Watchdog(Settings(broker_url=broker_url), {}, bool, file)
    without_channel.start()
    without_channel.stop()
    with_channel = make_watchdog(broker_url, alerts, file)
    with_channel.start()
    try:
        keep_reporting(store.connect(broker_url), alerts, 2)
    finally:
        with_channel.stop()
    assert [alert["status"] for alert in alerts] == ["unavailable", "available"]


def test_a_failed_ping_is_described_without_its_url(monkeypatch):
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    with serving_world() as world:
        world.broken.add("secret")
        assert [ping(f"{world.url}/{path}") for path in ("fine", "secret")] == ["", "HTTP 500"]
        assert ping(world.url.replace("//", "//ana:word@") + "/fine") == ""


def test_a_restart_sends_a_recovery_only_to_the_recipient_who_lacks_it(broker_url, tmp_path, monkeypatch):
    file, client = tmp_path / "watchdog.json", store.connect(broker_url)
    file.write_text('["broker", "", 1790000000.25, 1790000060.0]')
    with serving_inboxes(monkeypatch) as inboxes:
        settings = Settings(broker_url=broker_url, alert_urls="tgram://123456789:token/1001/1002")
        first, second = (Watchdog(settings, channels(settings), bool, file) for _start in range(2))
        inboxes.faults["1002"] = "gone"
        earlier_threads = set(threading.enumerate())
        try:
            first.start()
            keep_reporting(client, inboxes.texts["1001"], 1)
            first.stop()
            for thread in set(threading.enumerate()) - earlier_threads:
                if thread.name.startswith("watchdog"):
                    thread.join(60)
            inboxes.faults.clear()
            second.start()
            keep_reporting(client, inboxes.texts["1002"], 1)
            wait_until(lambda: not list(tmp_path.glob("*.pending")), 30)
        finally:
            first.stop()
            second.stop()
    assert len(inboxes.texts["1001"]) == len(inboxes.texts["1002"]) == 1
