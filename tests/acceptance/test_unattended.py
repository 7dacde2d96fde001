"""A monitor that is left alone: edits, crashes and restarts, judged by what a server of the test saw."""

import os
import random
import re
import signal
import sys
import threading
import time
from contextlib import contextmanager

import pytest
import requests

from experimento.supervision.broker import prepare
from observatorio.watch.alerts import refusal
from tests.acceptance.conftest import ROOT
from tests.support import forks
from tests.support.broker_process import BrokerProcess
from tests.support.waiting import wait_until
from tests.support.watched import serving_world

PATIENCE = 40  # seconds for any one condition, on an idle machine
DOWN_AND_UP = ["unavailable", "available"]
TYPO = '[[target]]\nname = "new"\nurl = "tcp://127.0.0.1:1"\nintervall = 3\n'


class Operator:
    """A suite that watches the world, and what its operator can do to it."""

    def __init__(self, launch, world, file):
        self._launch, self.world, self.file = launch, world, file

    def start(self, text, **variables):
        self.file.write_text(text)
        self._variables = {"TARGETS": str(self.file), "ALERT_WEBHOOK": f"{self.world.url}/alerts", **variables}
        self.suite = self._launch(**self._variables).wait_ready(timeout=PATIENCE)
        self.url = self.suite.url
        self._variables |= {name: self.suite.env[name] for name in ("VAR_DIR", "LOGS_DIR", "MONITOR_PORT")}

    def start_again(self):
        self.suite = self._launch(**self._variables).wait_ready(timeout=PATIENCE)

    def crash(self):
        self.suite.process.kill()
        self.suite.process.wait()
        wait_until(lambda: not self.suite.processes(), PATIENCE)

    def edit(self, text, reaction="Archivo de destinos aplicado"):
        before = self.suite.output().count(reaction)
        self.file.write_text(text)
        wait_until(lambda: self.suite.output().count(reaction) > before, PATIENCE)

    def kill(self, name):
        pid = self.suite.pid(name)
        os.kill(pid, signal.SIGKILL)
        wait_until(lambda: self.suite.ready_pid(name) not in (None, pid), PATIENCE)

    @contextmanager
    def frozen(self, name):
        pid = self.suite.pid(name)
        os.kill(pid, signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(pid, signal.SIGCONT)

    def get(self, path):
        def read():
            try:
                response = requests.get(self.url + path, timeout=30)
            except requests.RequestException:
                return None
            return response.json() if response.ok else None

        return wait_until(read, PATIENCE, step=0.2)

    def call(self, path):
        try:
            return requests.post(f"{self.url}/heartbeat/{path}", timeout=30).status_code
        except requests.RequestException:
            return None

    def wait_for_status(self, text):
        wait_until(lambda: text in self.suite.run("status").stdout, PATIENCE, step=1)

    def wait_for_state(self, name, state):
        wait_until(lambda: self.get(f"/api/targets/{name}")["state"] == state, PATIENCE, step=0.3)

    def wait_for_checks(self, path, number=3):
        wanted = len(self.world.requests[path]) + number
        wait_until(lambda: len(self.world.requests[path]) >= wanted, PATIENCE)

    def wait_for_alerts(self, target, statuses):
        wait_until(lambda: len(self.world.list_alerts(target)) >= len(statuses), PATIENCE)
        assert self.world.list_alerts(target) == statuses


@pytest.fixture
def world():
    with serving_world() as served:
        yield served


@pytest.fixture
def operator(world, launch_suite, tmp_path):
    return Operator(launch_suite, world, tmp_path / "targets.toml")


def test_edits_are_applied_without_a_restart_and_a_typo_blinds_nothing(operator, world):
    world.broken = {"old", "gone"}
    operator.start(world.describe("web", "old") + world.describe("gone"))
    for name in ("web", "gone"):
        operator.wait_for_alerts(name, ["unavailable"])
    wait_until(lambda: "no disponibles: web, gone" in operator.suite.output(), PATIENCE)
    operator.wait_for_status("web: código de estado inesperado (HTTP 500)")

    job = '[[target]]\nname = "job"\nheartbeat = "1h"\ninterval = "500ms"\ntoken = "the-token-of-the-job"\n'
    valid = world.describe("web", "new") + job
    operator.edit(valid)
    operator.wait_for_alerts("web", DOWN_AND_UP)
    operator.wait_for_alerts("gone", ["unavailable", "removed"])
    addresses = [alert["address"] for alert in world.alerts if alert["target"] == "web"]
    assert addresses == [f"{world.url}/old", f"{world.url}/new"]
    assert operator.get("/api/targets/web")["address"] == f"{world.url}/new"
    assert (operator.call("job"), operator.call("the-token-of-the-job/job/3")) == (401, 200)
    operator.wait_for_alerts("job", ["unavailable"])
    assert {process.restarts for process in operator.suite.board().processes.values()} == {0}
    check_id = operator.get("/status?target=job&wait=30")["id"]
    wait_until(
        lambda: '"target": "job"' in operator.suite.run("trail", check_id, "--format", "json").stdout, PATIENCE, step=1
    )

    operator.edit(valid + TYPO, "¿será «interval»?")
    wait_until(lambda: "intervall" in "".join(operator.get("/api/state")["targets"]["notices"]), PATIENCE)
    operator.wait_for_status("intervall")
    operator.kill("callcenter")
    world.broken.add("new")
    operator.wait_for_alerts("web", [*DOWN_AND_UP, "unavailable"])

    operator.edit(valid)
    wait_until(lambda: not operator.get("/api/state")["targets"]["notices"], PATIENCE)
    assert operator.suite.interrupt() == 0
    assert not list(operator.suite.var_dir.glob("targets*"))


def test_a_suite_that_crashed_starts_with_the_last_valid_file_and_one_that_was_stopped_does_not(operator, world):
    operator.start(world.describe("web"))
    operator.edit(TYPO, "¿será «interval»?")
    operator.crash()
    operator.start_again()
    assert "sigue en vigor su última versión válida" in operator.suite.output()
    operator.wait_for_checks("web")
    assert operator.suite.interrupt() == 0
    with pytest.raises(AssertionError, match="intervall"):
        operator.start_again()


def test_a_worker_with_another_file_is_reported(operator, world, tmp_path):
    operator.start(world.describe("web"))
    (other := tmp_path / "other.toml").write_text(world.describe("web", "elsewhere"))
    argv = [sys.executable, "-m", "celery", "-A", "receptor_de_callcenter.app.celery", "worker", "-Psolo", "-Qunused"]
    with (tmp_path / "worker.txt").open("wb") as output:
        env = operator.suite.env | {"TARGETS": str(other)}
        worker = forks.Fork(argv, env=env, cwd=ROOT, stdout=output, stderr=output)
    try:
        wait_until(lambda: "versiones distintas" in operator.suite.output(), PATIENCE)
        operator.wait_for_status(f":{worker.pid} (")
        wait_until(lambda: "distintas" in "".join(operator.get("/api/state")["targets"]["notices"]), PATIENCE)
    finally:
        worker.kill()
        worker.wait()


def test_a_frozen_broker_gives_one_alert_and_one_recovery_and_stops_the_pings(operator, world):
    ping = {"ALERT_PING_URL": f"{world.url}/ping", "ALERT_PING_INTERVAL": "1s"}
    operator.start(world.describe("a") + world.describe("b"), ALERT_STOPPED_AFTER="12s", **ping)
    operator.wait_for_checks("ping")
    with operator.frozen("broker"):
        status = operator.suite.run("status", "--check")
        operator.wait_for_alerts(None, ["unavailable"])
    assert status.returncode == 69
    assert re.search(r"broker\W+bloqueado", status.stdout)
    operator.wait_for_alerts(None, DOWN_AND_UP)
    operator.wait_for_checks("ping", 1)
    stopped, resumed = world.alerts
    assert stopped["cause"]["code"] == "broker"
    assert not [at for at in world.requests["ping"] if stopped["detected"] < at < resumed["since"]]


@pytest.mark.slow
def test_a_receptor_in_a_crash_loop_gives_one_alert_and_one_recovery(operator, world, tmp_path):
    (tmp_path / "fatal.py").write_text("import os\ndef check(_id): os._exit(3)")
    operator.start(world.describe("web"), PYTHONPATH=str(tmp_path))
    operator.edit(
        world.describe("web") + '[[target]]\nname = "fatal"\nurl = "python:fatal:check"\ninterval = "500ms"\n'
    )
    operator.wait_for_alerts(None, ["unavailable"])
    operator.edit(world.describe("web"))
    operator.wait_for_alerts(None, DOWN_AND_UP)
    assert len(world.alerts) == 2


@pytest.mark.slow
def test_a_monitor_worker_started_by_hand_alerts_when_checks_do_not_come_back(world, tmp_path, request):
    broker = BrokerProcess(prepare(tmp_path))
    request.addfinalizer(broker.kill)
    broker.start()
    (file := tmp_path / "targets.toml").write_text(world.describe("a") + world.describe("b"))
    env = os.environ | {"BROKER_URL": broker.url, "TARGETS": str(file), "VAR_DIR": str(tmp_path / "var")}
    env |= {"ALERT_WEBHOOK": f"{world.url}/alerts", "ALERT_PING_URL": f"{world.url}/ping"}
    argv = [sys.executable, "-m", "celery", "-A", "monitor.app.celery", "worker", "-Psolo", "-Qmonitor"]
    with (tmp_path / "worker.txt").open("wb") as output:
        worker = forks.Fork(argv, env=env, cwd=ROOT, stdout=output, stderr=output)
    try:
        wait_until(lambda: world.alerts, PATIENCE)
    finally:
        worker.kill()
        worker.wait()
    assert ([alert["cause"]["code"] for alert in world.alerts], world.requests["ping"]) == (["no_answers"], [])


def test_maintenance_by_command_holds_back_the_alert_until_it_ends(operator, world):
    operator.start(world.describe("web") + world.describe("other"))
    operator.wait_for_state("web", "up")
    assert "¿será «web»?" in operator.suite.run("maintenance", "start", "wep").stderr
    assert "web: en mantenimiento hasta" in operator.suite.run("maintenance", "start", "web", "--for", "1h").stdout
    world.broken = {"web", "other"}
    operator.wait_for_alerts("other", ["unavailable"])
    wait_until(lambda: operator.get("/api/targets/web")["failing"] >= 4, PATIENCE, step=0.3)
    assert (world.list_alerts("web"), operator.get("/api/budget?target=web")["windows"][0]["spent"]) == ([], 0)
    assert operator.suite.run("maintenance", "stop").returncode == 0
    operator.wait_for_alerts("web", ["unavailable"])


def test_a_restart_alerts_on_a_dead_job_and_not_on_a_healthy_one_whose_call_was_lost(operator, world):
    table = '[[target]]\nname = "{}"\nheartbeat = "{}"\ngrace = "{}"\ninterval = "500ms"\n'
    operator.start(table.format("healthy", "15s", "7s") + table.format("dead", "1s", "25s"))
    results, has_ended = [], threading.Event()

    def run_job():
        while not results or not has_ended.wait(15):
            results.append(operator.call("healthy"))

    threading.Thread(target=run_job, daemon=True).start()
    try:
        wait_until(lambda: operator.call("dead") == 200, PATIENCE)
        called = time.time()
        wait_until(lambda: time.time() > called + 12, PATIENCE)  # well into the dead job's grace
        operator.suite.interrupt()
        wait_until(lambda: None in results, PATIENCE)
        operator.start_again()
        operator.wait_for_alerts("dead", ["unavailable"])
        wait_until(lambda: results[-1] == 200, PATIENCE)
    finally:
        has_ended.set()
    assert world.list_alerts("healthy") == []
    assert operator.get("/api/targets/dead")["cause"]["code"] == "heartbeat"


class Play:
    """Plays outages of targets, each with a disturbance of the suite, and keeps the truth."""

    def __init__(self, operator, seed):
        self.operator, self.world, self.rng = operator, operator.world, random.Random(seed)
        self.paths = {name: name for name in ("a", "b", "c", "healthy", "hidden")}
        self.outages = []  # (target, start, end, seconds in which the suite was stopped)
        self.hidden = []  # (start, end) of outages that fell within a freeze of the broker
        self.stopped = 0.0

    @property
    def text(self):
        return "".join(self.world.describe(name, path) for name, path in self.paths.items())

    def run(self, disturbance):
        name = self.rng.choice("abc")
        before, stopped, is_early = self.world.list_alerts(name), self.stopped, self.rng.random() < 0.5
        start = time.time()
        self.world.broken.add(self.paths[name])
        if is_early:  # the disturbance races with the detection
            self.disturb(disturbance)
        self.operator.wait_for_alerts(name, [*before, "unavailable"])
        if not is_early:
            self.disturb(disturbance)
        self.operator.wait_for_checks(self.paths[name])
        end = time.time()
        self.world.broken.clear()
        self.operator.wait_for_alerts(name, [*before, *DOWN_AND_UP])
        self.outages.append((name, start, end, 0.0 if is_early else self.stopped - stopped))

    def disturb(self, kind):
        operator = self.operator
        if kind in ("restart", "crash"):
            operator.suite.interrupt() if kind == "restart" else operator.crash()
            start = time.time()
            wait_until(lambda: time.time() > start + 4, PATIENCE)
            self.stopped += time.time() - start
            operator.start_again()
        elif kind == "edit":
            self.paths["healthy"] = f"healthy-{self.rng.getrandbits(32)}"
            operator.edit(self.text)
            operator.wait_for_checks(self.paths["healthy"], 1)
        elif kind == "typo":
            operator.edit(self.text + TYPO, "¿será «interval»?")
            operator.kill(self.rng.choice(["callcenter", "monitor", "api"]))
            operator.edit(self.text)
        elif kind == "freeze":
            wait_until(lambda: len(self.world.list_alerts(None)) % 2 == 0, PATIENCE)
            before = self.world.list_alerts(None)
            with operator.frozen("broker"):
                frozen_at = time.time()
                wait_until(lambda: time.time() > frozen_at + 5, PATIENCE)
                self.world.broken.add("hidden")
                start = time.time()
                operator.wait_for_alerts(None, [*before, "unavailable"])
                self.hidden.append((start, time.time()))
                self.world.broken.remove("hidden")
            operator.wait_for_alerts(None, [*before, *DOWN_AND_UP])
        else:
            operator.kill(kind)


DISTURBANCES = ("restart", "crash", "edit", "typo", "freeze", "callcenter", "monitor", "platform", "logs", "broker")


@pytest.mark.parametrize(
    ("seed", "disturbances"),
    [
        (1, ("restart", "edit", "callcenter", "broker")),
        *(pytest.param(seed, DISTURBANCES * 2, marks=pytest.mark.slow) for seed in (2, 3)),
    ],
)
def test_alerts_incidents_and_observed_time_agree_with_the_truth(operator, world, seed, disturbances):
    play = Play(operator, seed)
    operator.start(play.text, CHECK_DEADLINE="15s")
    for name in play.paths:
        operator.wait_for_state(name, "up")
    for disturbance in play.rng.sample(disturbances, len(disturbances)):
        play.run(disturbance)

    assert world.list_alerts("healthy") == []
    wait_until(lambda: len(world.list_alerts(None)) % 2 == 0, PATIENCE)
    stoppages = [alert for alert in world.alerts if alert["target"] is None]
    assert world.list_alerts(None) == DOWN_AND_UP * (len(stoppages) // 2)
    covered = [(alert["first_failure"], alert["since"]) for alert in stoppages[1::2]]
    assert all(any(first < start and end < last for first, last in covered) for start, end in play.hidden)

    incidents = sorted(operator.get("/api/incidents")["incidents"], key=lambda incident: incident["first_failure"])
    assert [incident["target"] for incident in incidents] == [name for name, *_times in play.outages]
    for incident, (_name, start, end, stopped) in zip(incidents, play.outages, strict=True):
        assert start < incident["first_failure"] < end < incident["recovered"]
        assert stopped <= incident["unobserved"] <= incident["duration"]
    durations = [alert["duration"] for alert in world.alerts if alert["target"] and alert["resolved"]]
    assert durations == pytest.approx([incident["duration"] for incident in incidents])
    history = "/api/history?target=healthy&window=1h"  # it counts a second once CHECK_DEADLINE has passed
    wait_until(lambda: operator.get(history)["unknown_seconds"] >= play.stopped - 1, PATIENCE, step=1)


def test_a_file_that_stays_invalid_is_alerted_and_so_is_its_repair(operator, world):
    operator.start(world.describe("web"))
    operator.edit(TYPO, "¿será «interval»?")
    wait_until(lambda: world.alerts, refusal.DELAY + PATIENCE)
    operator.edit(world.describe("web"))
    operator.wait_for_alerts(None, DOWN_AND_UP)
    assert {alert["cause"]["code"] for alert in world.alerts} == {"targets_file"}
