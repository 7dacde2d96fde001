"""Channels whose recipients fail one by one. The truth is each recipient's inbox, under the real Apprise."""

import json
import os
import random
from collections import Counter
from copy import deepcopy

import pytest
from click.testing import CliRunner

from comun import store
from comun.alerts.failed_start import alert_failed_start
from comun.alerts.health import read_failures
from comun.alerts.stoppage import Stoppage, build_alert
from comun.config.settings import Settings
from experimento.cli import send_alert
from experimento.exits import Exit
from tests.support.inboxes import ChatHandler, Sender, make_alert, serving_inboxes
from tests.support.seeds import read_seeds

HOUR = 3_600
MOST_COPIES = 6  # for a recipient who takes an alert without confirming it
MAILS = ("a@example.com", "b@example.com", "c@example.com")
PHONES = ("+15551230001", "+15551230002", "+15551230003")
SERVICES = {  # the URL, and its recipients
    "to": ("{mail}?from=m@example.com&to={0},{1},{2}", MAILS),
    "path": ("{mail}/{0}/{1}/{2}?from=m@example.com", MAILS),
    "cc": ("{mail}?from=m@example.com&to={0},{1}&cc={2},{0}", MAILS),
    "bcc": ("{mail}?from=m@example.com&to={0}&bcc={1}&cc={2}", MAILS),
    "telegram": ("tgram://123456789:SECRETsecret/{0}/{1}/{2}?retry=2", ("1001", "-1002", "1003")),
    "slack": ("slack://T0SECRET1/B0SECRET2/SECRETsecret/{0}/{1}/{2}", ("#dev", "#ops", "#web")),
    "slack-bot": ("slack://xoxb-1234-1234-SECRET/{0}/{1}/{2}", ("#dev", "#ops", "#web")),
    "ntfy": ("ntfy://127.0.0.1/{0}/{1}/{2}?mode=private", ("SECRETm", "SECRETz", "SECRETa")),
    "twilio": (f"twilio://AC{'a' * 32}:SECRET@15551239999/{{0}}/{{1}}/{{2}}", PHONES),
    "signal": ("signal://127.0.0.1/15551239999/{0}/{1}/{2}", PHONES),
}
HOOKS = [{"alert_webhook": "http://127.0.0.1/hook"}, {"alert_urls": f"discord://{'1' * 18}/{'SECRET' * 11}"}]


@pytest.fixture
def inboxes(monkeypatch):
    with serving_inboxes(monkeypatch) as inboxes:
        yield inboxes


def make_url(service, inboxes):
    template, recipients = SERVICES[service]
    return template.format(*recipients, mail=inboxes.mail_url)


@pytest.mark.parametrize("fault", ["gone", "limited"])
@pytest.mark.parametrize("service", SERVICES)
def test_a_failing_recipient_is_named_and_costs_the_others_nothing(broker_url, inboxes, service, fault):
    first, failing, last = SERVICES[service][1]
    inboxes.faults[failing] = fault
    sender = Sender(broker_url, alert_urls=make_url(service, inboxes))
    sender.send(make_alert(1), make_alert(2, status="available"))
    assert inboxes.list_numbers(first) == inboxes.list_numbers(last) == [1, 2]

    sender.restart()
    sender.wait(60, step=30)
    problem = read_failures(sender.client)[sender.name].describe()
    assert "solo en parte" in problem
    assert f": {'#2' if service == 'ntfy' else failing}: " in problem
    assert "SECRET" not in f"{problem}{sender.log}{sender.client.hgetall(store.DEFERRED_ALERTS + sender.name)}"

    inboxes.faults.clear()
    sender.wait(60, step=30)
    assert list(map(inboxes.list_numbers, (first, failing, last))) == [[1, 2], [2], [1, 2]]
    assert not read_failures(sender.client)


def test_only_the_blind_copy_shows_its_address(broker_url, inboxes):
    Sender(broker_url, alert_urls=make_url("bcc", inboxes)).send(make_alert(1))
    assert [mail["Cc"] for mail in inboxes.mails] == [MAILS[2]] * 3
    assert sum(MAILS[1] in str(mail) for mail in inboxes.mails) == 1


@pytest.mark.parametrize("url", [SERVICES["twilio"][0].format(*PHONES), HOOKS[1]["alert_urls"]])
def test_only_the_missing_part_of_a_split_message_is_sent_again(broker_url, inboxes, url):
    sender = Sender(broker_url, alert_urls=f"{url}?overflow=split")
    words = [f"w{number}w" for number in range(70 if "twilio" in url else 900)]
    inboxes.find_fault = lambda recipient, text: "busy" if recipient != PHONES[0] and words[40] in text else None
    sender.send({**make_alert(1), "address": " ".join(words)})
    sender.restart()
    sender.wait(5)
    inboxes.find_fault = lambda _recipient, _text: None
    sender.wait(30)
    assert sender.log
    assert inboxes.texts
    for parts in inboxes.texts.values():
        assert len(parts) > 1
        assert {"".join(parts).count(word) for word in words} == {1}


@pytest.mark.parametrize("settings", [*HOOKS, "to", "slack-bot", "twilio"], ids=str)
def test_a_permanent_refusal_is_tried_rarely_and_catches_up(broker_url, inboxes, settings):
    recipient = "hook"
    if isinstance(settings, str):
        recipient = SERVICES[settings][1][0]
        settings = {"alert_urls": make_url(settings, inboxes)}
    inboxes.faults[recipient] = "gone"
    sender = Sender(broker_url, **settings)
    sender.send(*(make_alert(number, f"site{number}") for number in range(4)))
    sender.wait(HOUR, step=60)
    inboxes.attempts.clear()
    sender.wait(2 * HOUR, step=60)
    assert inboxes.attempts == {recipient: 4}
    inboxes.faults.clear()
    sender.wait(HOUR // 2, step=60)
    assert sorted(inboxes.list_numbers(recipient)) == [0, 1, 2, 3]


def test_a_dead_address_does_not_slow_the_retry_of_another(broker_url, inboxes):
    sender = Sender(broker_url, alert_urls=make_url("to", inboxes))
    inboxes.faults[MAILS[0]] = "gone"
    sender.send(make_alert(1))
    sender.wait(HOUR, step=60)
    inboxes.faults[MAILS[1]] = "busy"
    sender.send(make_alert(2, "db"))
    del inboxes.faults[MAILS[1]]
    sender.wait(1)
    assert inboxes.list_numbers(MAILS[1]) == [1, 2]


@pytest.mark.parametrize(("fault", "delay"), [("limited", 0), ("busy", 15), ("losing", 15)])
def test_a_burst_of_alerts_waits_only_once_for_a_slow_or_limited_recipient(broker_url, inboxes, fault, delay):
    first, failing, last = SERVICES["ntfy"][1]
    sender = Sender(broker_url, alert_urls=make_url("ntfy", inboxes))

    def fail_slowly(recipient, _text):
        if recipient != failing:
            return None
        sender.now += delay
        return fault

    inboxes.find_fault = fail_slowly
    sender.send(*(make_alert(number, f"site{number}") for number in range(5)))
    assert inboxes.list_numbers(first) == inboxes.list_numbers(last) == [0, 1, 2, 3, 4]
    assert inboxes.attempts[failing] == 1

    inboxes.find_fault = lambda _recipient, _text: None
    sender.wait(60, step=30)
    assert sorted(inboxes.list_numbers(failing)) == [0, 1, 2, 3, 4]


def test_a_restart_during_one_recipients_turn_sends_the_others_no_copy(broker_url, inboxes, tmp_path):
    file = tmp_path / "pending"
    sender = Sender(broker_url, file, alert_urls=make_url("twilio", inboxes))
    snapshots = []  # what a kill would leave, just before each message arrives
    inboxes.find_fault = lambda _recipient, _text: snapshots.append((file.read_bytes(), deepcopy(inboxes.texts)))
    sender.send(make_alert(1), make_alert(2, status="available"))
    assert len(snapshots) == 6

    for stored, inboxes.texts in list(snapshots):
        file.write_bytes(stored)
        sender.restart()
        sender.wait(1)
        assert list(map(inboxes.list_numbers, PHONES)) == [[1, 2]] * 3


def test_an_attempt_that_could_not_begin_is_not_counted_as_a_copy(broker_url, inboxes, monkeypatch):
    sender = Sender(broker_url, alert_urls=make_url("to", inboxes))
    with monkeypatch.context() as exiting:
        exiting.setattr("concurrent.futures.thread._shutdown", True)
        sender.send(make_alert(1))
        sender.wait(300, step=30)
    assert not inboxes.mails
    sender.wait(30)
    assert list(map(inboxes.list_numbers, MAILS)) == [[1]] * 3


def test_a_long_rate_limit_is_reported_instead_of_slept_through(broker_url, inboxes, monkeypatch):
    def refuse(handler, *_args, **_options):
        handler.wfile.write(b"HTTP/1.1 429 Wait\r\nRetry-After: 3000\r\nContent-Length: 0\r\n\r\n")

    monkeypatch.setattr(ChatHandler, "answer", refuse)
    sender = Sender(broker_url, **HOOKS[1])
    sender.send(make_alert(1))
    sender.wait(60, step=30)
    assert inboxes.attempts == {"hook": 1}
    assert [line.rpartition("failed=")[2] for line in sender.log] == ["HTTP 429"] * 3


def test_a_rate_limit_with_the_services_own_code_is_respected(broker_url, inboxes):
    inboxes.faults["topic"] = "limited"
    sender = Sender(broker_url, alert_urls="ntfy://127.0.0.1/topic?mode=private")
    sender.send(make_alert(1), make_alert(2))
    inboxes.faults.clear()
    sender.wait(29)
    assert inboxes.attempts["topic"] == 1
    sender.wait(1)
    assert inboxes.list_numbers("topic") == [1, 2]


@pytest.mark.parametrize(
    ("settings", "faults", "reader"),
    [
        (HOOKS[0], {"hook": "silent"}, "hook"),
        (HOOKS[1], {"hook": "silent"}, "hook"),
        ({"alert_urls": "json://127.0.0.1/hook?rto=0.05"}, {"hook": "hanging"}, "hook"),
        # one request for all, and one error
        ({"alert_urls": SERVICES["signal"][0].format(*PHONES) + "?batch=yes"}, {PHONES[1]: "gone"}, PHONES[0]),
    ],
)
def test_attempts_that_may_have_arrived_are_limited(broker_url, inboxes, settings, faults, reader):
    inboxes.faults |= faults
    sender = Sender(broker_url, **settings)
    sender.send(make_alert(1))
    for _day in range(3):
        sender.wait(24 * HOUR, step=HOUR)
        sender.restart()
    assert len(sender.log) == MOST_COPIES - 1  # the last is kept until the channel works
    assert len(inboxes.texts[reader]) < MOST_COPIES


def test_a_new_webhook_gets_what_the_old_one_never_confirmed(broker_url, inboxes):
    inboxes.faults["hook"] = "silent"
    sender = Sender(broker_url, **HOOKS[0])
    sender.send(make_alert(1))
    sender.wait(24 * HOUR, step=HOUR)
    inboxes.faults.clear()
    inboxes.texts.clear()
    sender.settings = Settings(alert_webhook="http://127.0.0.1/new")
    sender.restart()
    sender.wait(5)
    assert inboxes.list_numbers("hook") == [1]


@pytest.mark.parametrize(
    "url", ["ntfy://127.0.0.1:1/a/b?mode=private", "mailto://127.0.0.1:1/a@b.es/c@b.es?from=m@b.es"]
)
def test_an_alert_that_reached_nobody_is_never_given_up(broker_url, monkeypatch, url):
    monkeypatch.setenv("SSL_CERT_FILE", os.devnull)
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    monkeypatch.setattr("apprise.plugins.base.NotifyBase.request_rate_per_sec", 0)
    sender = Sender(broker_url, alert_urls=url)
    sender.send(make_alert(1))
    sender.wait(25 * 30, step=30)
    assert len(sender.log) == 26


def test_the_pending_alerts_of_the_last_release_arrive_once(broker_url, inboxes):
    inboxes.faults[MAILS[1]] = "gone"
    sender = Sender(broker_url, alert_urls=make_url("to", inboxes))
    notice = build_alert(Stoppage("channel", "webhook: serial3x", 1.7e9, 1.7e9))
    deferred = {"db": json.dumps(make_alert(2, "db")), "1700000000.0": json.dumps(notice)}
    sender.client.hset(f"suite:deferred-alerts:{sender.name}", mapping=deferred)
    sender.client.lpush(f"suite:alerts:{sender.name}", json.dumps(make_alert(1)))
    sender.wait(10)
    inboxes.faults.clear()
    sender.restart()
    sender.wait(10)
    assert [sorted(inboxes.list_numbers(address)) for address in MAILS] == [[1, 2, 3]] * 3


def test_a_crash_loop_alerts_each_working_recipient_once(inboxes, monkeypatch, tmp_path):
    inboxes.faults[MAILS[1]] = "busy"
    monkeypatch.setenv("VAR_DIR", str(tmp_path))
    monkeypatch.setenv("ALERT_URLS", make_url("to", inboxes))
    for _start in range(3):
        alert_failed_start(tmp_path / "state", "serial1x", print, attempts=2)
    assert list(map(inboxes.list_numbers, MAILS)) == [[1], [], [1]]


def test_the_test_command_names_the_failing_recipient(inboxes):
    inboxes.faults[MAILS[1]] = "gone"
    result = CliRunner().invoke(send_alert.command, env={"ALERT_URLS": make_url("cc", inboxes)}, standalone_mode=False)
    assert result.return_value is Exit.UNAVAILABLE
    assert result.output.endswith("(b@example.com: SMTP 550)\n")
    assert [len(inboxes.texts[address]) for address in MAILS] == [1, 0, 1]


@pytest.mark.parametrize("seed", read_seeds("0-9"))
def test_under_any_faults_copies_are_bounded_and_the_last_state_arrives(broker_url, inboxes, tmp_path, seed):
    rng = random.Random(seed)
    service = list(SERVICES)[seed % len(SERVICES)]
    recipients = SERVICES[service][1]
    sender = Sender(broker_url, rng.choice([None, tmp_path / "pending"]), alert_urls=make_url(service, inboxes))
    unreliable = rng.sample(recipients, rng.choice([1, 2, 3]))
    ever_silent = set()
    sent = {"api": [], "db": [], "web": []}  # the numbers of each target's alerts
    for number in range(20):
        for recipient in unreliable:
            if rng.random() < 0.3:
                inboxes.faults[recipient] = rng.choice([None, "gone", "gone", "busy", "limited", "silent"])
        ever_silent |= {recipient for recipient, fault in inboxes.faults.items() if fault == "silent"}
        target = rng.choice(list(sent))
        sent[target].append(number)
        sender.send(make_alert(number, target, "unavailable" if len(sent[target]) % 2 else "available"))
        for recipient in set(recipients) - set(unreliable):
            assert inboxes.list_numbers(recipient) == list(range(number + 1))  # once, and at once
        if rng.random() < 0.3:
            sender.restart()
        step = rng.choice([1, 30, HOUR])
        sender.wait(step * rng.randrange(4), step)

    inboxes.faults.clear()
    sender.wait(2 * HOUR, step=300)
    for recipient in recipients:
        received = inboxes.list_numbers(recipient)
        assert max(Counter(received).values()) <= (MOST_COPIES if recipient in ever_silent else 1)
        for numbers in sent.values():
            own = [number for number in received if number in numbers]
            assert own == sorted(own)
            assert own[-1:] == numbers[-1:]
