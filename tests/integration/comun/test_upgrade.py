"""Data that earlier releases wrote (tests/fixtures) opens whole, and data of a newer format is refused."""

import base64
import json
import os
import sys

import pytest

from celery_accounting.delays import read_delays
from celery_accounting.effects.record import RUN_BOUNDARY
from comun import store
from comun.checks import Check
from comun.config.settings import Settings
from comun.errors import StoreUnavailable
from comun.formats import NewerFormat
from comun.ids import new_id
from comun.installation import ROOT
from comun.messages import Status
from comun.messaging import legacy_unacked
from comun.messaging.dead_letters import DeadLetters
from comun.messaging.envelope import unwrap
from comun.store import requirements as store_requirements
from comun.store.outbox import Outbox
from experimento.exits import Exit
from experimento.journal.effects import EffectTail
from experimento.journal.worker_records import read_beats, read_publishers, read_workers
from experimento.supervision import last_run
from observatorio.counters import call_center
from observatorio.panel import history
from observatorio.watch import targets_file
from observatorio.watch.alerts.channels import channels
from observatorio.watch.alerts.watchdog import Watchdog
from tests.support import forks, releases
from tests.support.inboxes import Sender, serving_inboxes
from tests.support.monitor import Monitor
from tests.support.releases import FIRST, FIXTURES, RELEASES, SECOND, WITH_ALERTS, WITH_WORKER_SETTINGS
from tests.support.targets_file import read_targets
from tests.support.waiting import wait_until
from tests.support.workers import APPS, workers

pytestmark = pytest.mark.extended
each_release = pytest.mark.parametrize("release", RELEASES)


@pytest.fixture
def data(release, tmp_path, broker_url):
    """The release's files; its keys are in the broker."""
    releases.fill_broker(release, broker_url)
    return releases.copy(release, tmp_path)


@pytest.fixture
def run(data, broker_url):
    folders = {"VAR_DIR": str(data / "var"), "LOGS_DIR": str(data / "logs")}
    environment = os.environ | folders | {"BROKER_URL": broker_url, "TZ": "UTC", "COLUMNS": "200"}

    def run(*words, code=0):
        argv = [sys.executable, "-m", "experimento", *map(str, words)]
        done = forks.run(argv, cwd=ROOT, env=environment)
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout + done.stderr

    return run


@each_release
def test_the_workers_finish_pending_checks_and_messages_once(release, data, run, broker_url, monkeypatch):
    monkeypatch.setenv("TZ", "UTC")
    expected, logs = releases.document(release, "expected.json"), data / "logs" / "logs.txt"
    before = logs.read_bytes()
    answers = len((data / "logs" / "call_center_status.txt").read_text().splitlines())
    client = store.connect(broker_url)
    assert sorted(Outbox(client).all_ids()) == sorted(expected["pending"])
    for tag in client.zrange(store.UNACKED_INDEX, 0, -1):  # taken long ago, whatever today's date is
        client.zadd(store.UNACKED_INDEX, {tag: 0})

    def is_finished():
        return not Outbox(client).size() and logs.read_text().count("Facturas - línea") >= 3

    settings = Settings(broker_url=broker_url, logs_dir=data / "logs", resend_grace=0.5)
    with workers(settings, *APPS, output=data):
        wait_until(is_finished, timeout=90)
    assert logs.read_bytes().startswith(before)
    assert [logs.read_text().count(f"Facturas - línea {number}\n") for number in range(3)] == [1, 1, 1]
    report = json.loads(run("verify", "--format", "json"))
    assert report["clean"]
    assert report["checks"] == report["available"] + report["unavailable"] == answers + len(expected["pending"])
    assert DeadLetters(client).count() == 3


@pytest.mark.parametrize("release", [FIRST])
def test_unacknowledged_messages_of_another_application_stay(data, broker_url):
    client = store.connect(broker_url)
    ours, queued = client.hlen("unacked"), client.llen("logs")
    foreign = {"a": json.dumps([{"headers": {"task": "shop.ship"}}, "", "logs"]), "b": "no JSON"}
    client.hset("unacked", mapping=foreign)
    for _ in range(2):
        legacy_unacked.requeue(client)
    assert ours > 0
    assert (client.hgetall("unacked"), client.llen("logs")) == (foreign, queued + ours)


@each_release
def test_dead_letters_are_listed_with_the_fields_of_both_releases(release, run, broker_url):
    listed = json.loads(run("dead-letters", "--format", "json"))
    for letter, released in zip(listed, releases.document(release, "expected.json")["dead_letters"], strict=True):
        assert letter.items() >= released.items()
        assert letter.keys() == {"at", "reason", "queue", "task", "id", "bytes", "entry", "body", "content_type"}
    bodies = {letter["id"]: (letter["content_type"], base64.b64decode(letter["body"])) for letter in listed}
    assert bodies[""] == ("application/octet-stream", b"\xff no es un mensaje")
    assert bodies["unknown-task"][0] == "application/json"
    assert json.loads(bodies["unknown-task"][1])[0] == ["A-1"]
    assert "Mensajes inválidos: 3" in run("dead-letters")
    assert Monitor(broker_url).app.test_client().get("/api/state").json["dead_letters"] == 3


@each_release
def test_dead_letters_are_replayed_as_the_messages_they_were(run, broker_url):
    assert "Reenviados: 3 de 3" in run("dead-letters", "--resend")
    client = store.connect(broker_url)
    messages = [unwrap(entry.encode(), "platform", "tag") for entry in client.lrange("platform", 0, 1)]
    assert {(each["headers"]["task"], each["headers"]["id"], *each["body"][0]) for each in messages} == {
        ("invoice.print", "unknown-task", "A-1"),
        ("platform_request", "bad-batch", "no es un lote"),
    }
    assert DeadLetters(client).count() == 0


@pytest.mark.parametrize("release", [FIRST])
def test_dead_letters_are_dropped(run, broker_url):
    assert run("dead-letters", "--drop") == "Eliminados: 3.\n"
    assert DeadLetters(store.connect(broker_url)).count() == 0


def latency_of_a_day(broker_url, now):
    """Return the percentiles of `/api/history?window=24h` at a given time."""
    counters, plan = call_center.CounterStore(store.connect(broker_url)), history.plan_history(now - 86_400, now, now)
    sketches = counters.sketches(plan.sketched)
    return history.build_history(plan, counters.chunks(plan.chunks), [], None, sketches=sketches)["latency_ms"]


@each_release
def test_the_latency_history_has_the_percentiles_that_the_release_showed(release, data, broker_url):
    released = releases.document(release, "expected.json")["history"]
    assert latency_of_a_day(broker_url, released["to"] + 7_200) == pytest.approx(released["latency_ms"], rel=0.021)


@pytest.mark.parametrize("release", [FIRST])
def test_one_slow_check_after_the_upgrade_does_not_become_the_median(release, data, broker_url):
    released = releases.document(release, "expected.json")["history"]
    start = released["to"] * 1_000_000
    slow = Check(new_id(start, 0), Status.AVAILABLE, (*[start] * 4, start + 35_000_000))
    for command in call_center.count_ended([slow], 0, 30):
        if command[0] != "EXPIREAT":  # the fixture's date may be long past
            store.connect(broker_url).execute_command(*command)
    found = latency_of_a_day(broker_url, released["to"] + 60)
    assert found["p50"] == pytest.approx(released["latency_ms"]["p50"], rel=0.2)
    assert found["p99"] == pytest.approx(35_000, rel=0.02)


@pytest.mark.parametrize("release", RELEASES[1:])
def test_the_journal_and_the_experiment_file_give_the_same_account(release, data, run):
    (requests,) = data.glob("runs/*-carga/records.jsonl")
    ids = [json.loads(line)["id"] for line in requests.read_text().splitlines()]
    (data / "shop.py").write_text(f"print(*{ids}, sep='\\n')")  # the file's witness
    if release == SECOND:  # its `load` kept no journal, so only its run's records show who published the first tasks
        run("account", "--experiment", data / "experiment.toml", code=Exit.INCONCLUSIVE)
    run("account", "--experiment", data / "experiment.toml", "--out", data / "now.json", "--runs", data / "runs")
    now, released = json.loads((data / "now.json").read_text()), releases.document(release, "account.json")
    assert (now["requests"], now["fates"]["done"]) == (released["requests"], released["fates"]["done"]) == (3, 3)
    assert {task["name"]: task["finished"] for task in now["tasks"]} == {
        task["name"]: task["finished"] for task in released["tasks"]
    }


@pytest.mark.parametrize("release", WITH_WORKER_SETTINGS)
def test_the_settings_of_a_worker_are_read(release):
    (worker,) = read_workers([FIXTURES / release / "celery-accounting"])
    assert worker.stopped > worker.started


@pytest.mark.parametrize("release", RELEASES[3:])
def test_the_publications_of_beat_are_read(release):
    (beat,) = read_beats([FIXTURES / release / "beat"])
    first, previous, last = beat.sent["shop.tick"]
    assert 0 < first <= previous <= last


@pytest.mark.parametrize("release", RELEASES[4:])
def test_effects_publisher_settings_and_the_mark_of_an_ended_worker_are_read(release, tmp_path):
    folder = releases.copy(release, tmp_path) / "proof"
    _begun, ended = EffectTail([folder], from_start=True).read()
    assert [effect.target for effect in ended.operation.effects] == ["shop.tick"]
    (publisher,) = read_publishers([folder])
    assert publisher.serializers == {"shop.tick": "json"}
    assert [worker.is_alive for worker in read_workers([folder])] == [False]
    next(folder.glob("*.ended")).unlink()
    assert [worker.is_alive for worker in read_workers([folder])] == [None]  # it ran on another host


@pytest.mark.parametrize("release", RELEASES[6:])
def test_every_line_of_effects_is_read_with_the_boundaries_of_runs(release):
    folder = FIXTURES / release / "errors"
    operations = [entry.operation for entry in EffectTail([folder], from_start=True, is_whole=True).read()]
    assert len(operations) == len((folder / "host.effects.jsonl").read_bytes().splitlines())
    assert {operation.has_ended for operation in operations if operation.number == RUN_BOUNDARY} == {False, True}


@pytest.mark.parametrize("release", RELEASES[6:])
def test_the_delays_of_tasks_with_a_countdown_are_read(release):
    delays = read_delays(FIXTURES / release / "celery-accounting" / "host.delays")
    assert list(delays.values()) == pytest.approx([1, 1, 1], abs=0.2)


@pytest.mark.parametrize("release", RELEASES[4:])
def test_the_last_run_and_its_targets_are_read(release):
    var_dir = FIXTURES / release / "var"
    assert last_run.read(var_dir).format_command().endswith(" up --targets /srv/suite/targets.toml")
    (accepted,) = var_dir.glob(targets_file.ACCEPTED.format("*"))
    assert read_targets(accepted, {}.get).named("backup")


@pytest.mark.parametrize("release", RELEASES[4:])
def test_an_open_alert_that_monitoring_stopped_is_taken_over(release, data, broker_url):
    state_file = data / "var" / "watchdog.json"
    watchdog = Watchdog(Settings(broker_url=broker_url), {}, bool, state_file)
    watchdog.start()
    watchdog.stop()  # this deletes the file unless an alert is open
    assert json.loads(state_file.read_text()) == releases.document(release, "var/watchdog.json")


@pytest.fixture
def inboxes(monkeypatch):
    with serving_inboxes(monkeypatch) as inboxes:
        yield inboxes


def assert_only_those_who_lacked_it_got(inboxes, words):
    """The recipients are named after what they did when the release sent the alert. Now all of them accept it."""
    assert {recipient: len(texts) for recipient, texts in inboxes.texts.items()} == {"refusing": 1, "silent": 1}
    assert all(words in text for (text,) in inboxes.texts.values()), inboxes.texts


@pytest.mark.parametrize("release", WITH_ALERTS)
def test_a_partly_delivered_alert_in_the_broker_goes_once_to_those_who_lack_it(release, broker_url, inboxes):
    releases.fill_broker(release, broker_url, "alerts/broker.json")
    channel = releases.document(release, "alerts/channel.json")
    sender = Sender(broker_url, alert_urls=channel["url"])
    sender.now = channel["dumped"]
    sender.wait(7_200, step=30)
    assert_only_those_who_lacked_it_got(inboxes, "backup")
    assert not sender.backlog.list_deferred()


@pytest.mark.parametrize("release", WITH_ALERTS)
def test_a_partly_delivered_alert_of_the_watchdog_goes_once_to_those_who_lack_it(release, data, broker_url, inboxes):
    def check_broker():
        raise StoreUnavailable("still away")  # or a recovery could replace the alert

    (backlog,) = data.glob("var/watchdog.*.pending")
    settings = Settings(broker_url=broker_url, alert_urls=releases.document(release, "alerts/channel.json")["url"])
    watchdog = Watchdog(settings, channels(settings), check_broker, data / "var" / "watchdog.json")
    watchdog.start()
    try:
        wait_until(lambda: not backlog.exists(), 60)
    finally:
        watchdog.stop()
    assert_only_those_who_lacked_it_got(inboxes, "broker")


@pytest.mark.parametrize("release", [SECOND])
def test_a_broker_of_a_newer_format_is_refused(run, broker_url):
    store_requirements.check(Settings(broker_url=broker_url))
    store.connect(broker_url).set(store.FORMAT, 99)
    with pytest.raises(NewerFormat, match=r"suite:format.*versión 99"):
        store_requirements.check(Settings(broker_url=broker_url))
    assert "versión 99" in run("dead-letters", "--drop", code=Exit.USAGE)
    assert DeadLetters(store.connect(broker_url)).count() == 3
