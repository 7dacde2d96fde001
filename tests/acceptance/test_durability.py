"""A check that got 200 has exactly one answer line after a power cut, and after its store has forgotten it."""

import itertools
import json
import os
import random
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import psutil
import pytest
import requests

from comun import store
from comun.ledger_format import ANSWERS, LEDGER, LOGS
from comun.messages import Status
from comun.store.intake_files import read_saved_ids
from experimento.exits import Exit
from experimento.runs.trails import read_ledger_trails
from experimento.supervision.broker import find_binary, prepare
from experimento.supervision.probes import Probes
from tests.support.broker_process import BrokerProcess
from tests.support.power_cut import Disk
from tests.support.waiting import free_port, wait_until

QUICK = {"MONITOR_RESEND_GRACE": "0.5"}
REPAIRED = "los archivos del broker estaban dañados"


class PlainRedis:
    """The README's `redis-server`, which saves only on request and when it stops."""

    def __init__(self, folder):
        self._port = free_port()
        self._folder = folder
        self.url = f"redis://127.0.0.1:{self._port}/0"
        self.client = store.connect(self.url, timeout=20)
        self.start()

    def start(self):
        options = ("--bind", "127.0.0.1", "--port", str(self._port), "--dir", self._folder, "--save", "")
        self._process = subprocess.Popen([find_binary(), *options], stdout=subprocess.DEVNULL)
        wait_until(Probes(self.url, "").broker_answers, 20)

    def kill(self):
        self._process.kill()
        self._process.wait()

    def kill_and_start(self):
        self.kill()
        self.start()


@pytest.fixture
def plain_redis(tmp_path):
    server = PlainRedis(tmp_path)
    yield server
    server.kill()


def ask(suite):
    response = requests.get(f"{suite.url}/status", timeout=60)
    assert response.status_code == 200, response.text
    return response.json()["id"]


@contextmanager
def loading(*suites):
    """Yield the growing list of the ids that got 200."""
    accepted = []
    stop = threading.Event()

    def keep_asking(suite):
        while not stop.wait(0.01):
            with suppress(AssertionError, requests.RequestException):
                accepted.append(ask(suite))

    with ThreadPoolExecutor(4 * len(suites)) as clients:
        for suite in suites * 4:
            clients.submit(keep_asking, suite)
        try:
            yield accepted
        finally:
            stop.set()


def wait_for_more(accepted, count):
    wanted = len(accepted) + count
    wait_until(lambda: len(accepted) >= wanted, 120, step=0.001)


def kill_at_once(suite):
    processes = [psutil.Process(pid) for pid in (suite.process.pid, *suite.processes())]
    for number in (signal.SIGSTOP, signal.SIGKILL):
        for process in processes:
            with suppress(psutil.NoSuchProcess):
                process.send_signal(number)
    suite.process.wait()
    wait_until(lambda: not suite.processes(), 30)


def read_answers(suite):
    paths = [*sorted(suite.logs_dir.glob(f"{ANSWERS}.0*")), suite.logs_dir / ANSWERS]
    return [line for path in paths for line in path.read_text().splitlines()]


def assert_each_has_one_line(suite, accepted, *other_apis):
    """Wait until no API keeps a check, and compare the clients' ids with the ledger, the files and the panel."""
    url = suite.board().store
    wait_until(lambda: not any(read_saved_ids(api.var_dir, url) for api in (suite, *other_apis)), 120, step=0.2)
    wait_until(lambda: suite.outbox_size() == 0, 120)

    trails = read_ledger_trails(suite.logs_dir, accepted)
    answered = {
        check_id for check_id, trail in trails.items() if trail.status in (Status.AVAILABLE, Status.UNAVAILABLE)
    }
    assert set(accepted) - answered == set()
    verified = suite.run("verify", "--format", "json")
    report = json.loads(verified.stdout)
    assert (verified.returncode, report["in_flight"]) == (Exit.MET, 0), report
    assert len(read_answers(suite)) == report["checks"]

    totals = {name: int(count) for name, count in suite.store().hgetall(store.TOTALS).items()}
    ended = totals.get("available", 0) + totals.get("unavailable", 0)
    assert totals.get("accepted", 0) == ended <= report["checks"]
    return ended


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(2, 8))])
def test_power_cuts_under_load_lose_and_repeat_nothing(launch_suite, tmp_path, seed):
    draw = random.Random(seed)
    disk = Disk(tmp_path)
    folders = {"VAR_DIR": str(disk.path / "var"), "LOGS_DIR": str(disk.path)}
    variables = {**disk.environment, **folders, **QUICK, "LOGS_MAX_SIZE": "100kB"}
    survivors = [
        {},
        {"keeps_unsynced": lambda path: path.name in (LOGS, ANSWERS)},  # lines that the ledger does not know
        {"ends_in_zeros": lambda path: True},
        {"keeps_unsynced": lambda path: draw.random() < 0.5, "ends_in_zeros": lambda path: draw.random() < 0.5},
    ]
    accepted = []
    for what_survives in survivors:
        suite = launch_suite(**variables).wait_ready(timeout=120)
        with loading(suite) as new_ids:
            wait_for_more(new_ids, draw.randint(20, 400))
            kill_at_once(suite)
        accepted += new_ids
        disk.roll_back(**what_survives)
    assert_each_has_one_line(launch_suite(**variables).wait_ready(timeout=120), accepted)


def test_a_power_cut_keeps_the_history_of_the_embedded_broker(launch_suite, tmp_path):
    disk = Disk(tmp_path)
    variables = {**disk.environment, "VAR_DIR": str(disk.path / "var"), "LOGS_DIR": str(disk.path)}
    suite = launch_suite(**variables).wait_ready(timeout=120)
    accepted = [ask(suite) for _ in range(40)]
    assert_each_has_one_line(suite, accepted)
    suite.store().set("last-write", "after the checks")
    copies = disk.environment["POWER_CUT_COPIES"]
    wait_until(lambda: subprocess.call(["grep", "-rqs", "--exclude=*.partial", "after the checks", copies]) == 0, 30)
    kill_at_once(suite)
    disk.roll_back()
    assert assert_each_has_one_line(launch_suite(**variables).wait_ready(timeout=120), accepted) == 40


def find_newest_file(var_dir):
    """Return the append-only file that the embedded broker writes to."""
    folder = var_dir / "broker"
    return max(folder.glob("appendonlydir/*.incr.aof"), default=folder / "appendonly.aof")


@pytest.mark.parametrize(
    "damage",
    [
        pytest.param(lambda content: content + bytes(600), id="zeros at the end"),
        pytest.param(lambda content: content[:200] + bytes(600) + content[800:], id="zeros that only the server finds"),
    ],
)
def test_up_repairs_the_brokers_files_and_answers_the_checks_that_waited(launch_suite, tmp_path, damage):
    variables = {"VAR_DIR": str(tmp_path / "var"), "LOGS_DIR": str(tmp_path), **QUICK}
    suite = launch_suite(**variables).wait_ready()
    for name in ("platform", "logs"):
        psutil.Process(suite.pid(name)).suspend()
    accepted = [ask(suite) for _ in range(30)]
    kill_at_once(suite)
    newest = find_newest_file(suite.var_dir)
    damaged = damage(newest.read_bytes())
    newest.write_bytes(damaged)

    suite = launch_suite(**variables).wait_ready()
    assert_each_has_one_line(suite, accepted)
    assert suite.output().count(REPAIRED) == 1
    assert (suite.var_dir / "broker" / "damaged-1" / newest.name).read_bytes() == damaged
    assert suite.interrupt() == Exit.MET
    assert REPAIRED not in launch_suite(**variables).wait_ready().output()


@pytest.mark.parametrize("pattern", ["*.base.rdb", "*"])
def test_checks_that_waited_in_a_truncated_snapshot_are_answered(launch_suite, tmp_path, pattern):
    variables = {"VAR_DIR": str(tmp_path / "var"), "LOGS_DIR": str(tmp_path), **QUICK}
    suite = launch_suite(**variables).wait_ready()
    for name in ("platform", "logs"):
        psutil.Process(suite.pid(name)).suspend()
    accepted = [ask(suite) for _ in range(15)]
    client = suite.store()
    client.bgrewriteaof()
    wait_until(lambda: not client.info("persistence")["aof_rewrite_in_progress"], 30)
    accepted += [ask(suite) for _ in range(15)]
    kill_at_once(suite)
    for path in [*suite.var_dir.glob(f"broker/appendonlydir/{pattern}")] or [find_newest_file(suite.var_dir)]:
        os.truncate(path, path.stat().st_size // 2)

    suite = launch_suite(**variables).wait_ready()
    assert_each_has_one_line(suite, accepted)
    assert suite.output().count(REPAIRED) == 1


def test_a_broker_that_dies_under_up_is_repaired_before_its_restart(launch_suite):
    suite = launch_suite(**QUICK).wait_ready()
    accepted = [ask(suite) for _ in range(10)]
    broker = psutil.Process(suite.pid("broker"))
    broker.suspend()
    wait_until(lambda: broker.status() == psutil.STATUS_STOPPED, 20)
    with find_newest_file(suite.var_dir).open("ab") as file:
        file.write(bytes(600))
    broker.kill()

    wait_until(lambda: "«broker» vuelve a estar listo" in suite.output(), 60)
    assert_each_has_one_line(suite, [*accepted, ask(suite)])
    assert suite.output().count(REPAIRED) == 1


def test_the_broker_command_repairs_a_file_that_was_cut_between_two_lines_of_a_command(tmp_path):
    server = BrokerProcess(prepare(tmp_path))
    server.start()
    server.client.set("whole", "yes")
    server.client.set("cut", "yes")
    server.kill()
    newest = find_newest_file(tmp_path)
    newest.write_bytes(newest.read_bytes().removesuffix(b"yes\r\n"))

    console = tmp_path / "console.txt"
    argv = [sys.executable, "-m", "experimento", "broker"]
    variables = {"VAR_DIR": str(tmp_path), "BROKER_URL": server.url}
    with console.open("wb") as output, subprocess.Popen(argv, env=os.environ | variables, stdout=output) as command:
        try:
            wait_until(lambda: "El broker está listo" in console.read_text(), 60)
            assert server.client.mget("whole", "cut") == ["yes", None]
        finally:
            command.terminate()
    assert console.read_text().count(REPAIRED) == 1


def test_two_apis_lose_nothing_however_a_plain_redis_forgets(plain_redis, launch_suite):
    variables = {"BROKER_URL": plain_redis.url, **QUICK}
    suite = launch_suite(**variables)
    second_api = launch_suite(options=["api"], **variables)
    with loading(suite.wait_ready(), second_api.wait_ready()) as accepted:
        # The second kill brings back the snapshot.
        for step in (plain_redis.kill_and_start, plain_redis.client.save, plain_redis.kill_and_start):
            wait_for_more(accepted, 150)
            step()
        wait_for_more(accepted, 150)
        plain_redis.client.flushall()
        wait_for_more(accepted, 50)
    assert_each_has_one_line(suite, accepted, second_api)


def test_a_full_redis_that_evicts_the_outbox_loses_no_check(plain_redis, launch_suite):
    suite = launch_suite(BROKER_URL=plain_redis.url, **QUICK).wait_ready()
    platform = psutil.Process(suite.pid("platform"))
    platform.suspend()
    accepted = [ask(suite) for _ in range(30)]
    client = plain_redis.client
    client.config_set("maxmemory-policy", "allkeys-lru")
    client.config_set("maxmemory", client.info("memory")["used_memory"] + 1_000_000)
    fillers = itertools.count()

    def fill_until_only_the_outbox_is_gone():
        pipe = client.pipeline(transaction=False)
        for _ in range(20):
            pipe.set(f"filler:{next(fillers)}", "x" * 20_000)
            pipe.hlen(store.INTAKE_GROUPS)  # keeps the markers among the recently used keys
        return not pipe.exists(store.OUTBOX).execute(raise_on_error=False)[-1]

    wait_until(fill_until_only_the_outbox_is_gone, 60, step=0)
    client.config_set("maxmemory", 0)
    with suppress(psutil.NoSuchProcess):  # `up` replaces a worker that hangs
        platform.resume()
    wait_until(lambda: not read_saved_ids(suite.var_dir, plain_redis.url), 120, step=0.2)
    assert len(read_answers(suite)) == 30
    verified = suite.run("verify", "--format", "json")
    assert (verified.returncode, json.loads(verified.stdout)["checks"]) == (Exit.MET, len(accepted))


@pytest.mark.slow
def test_verify_knows_of_a_dead_api_that_the_store_has_forgotten(plain_redis, launch_suite, tmp_path):
    suite = launch_suite(BROKER_URL=plain_redis.url, **QUICK).wait_ready()
    second_api = launch_suite(options=["api"], BROKER_URL=plain_redis.url, **QUICK).wait_ready()
    assert_each_has_one_line(suite, [ask(second_api)], second_api)
    wait_until(lambda: list(suite.var_dir.glob("intake/*.peer")), 30)
    for name in ("platform", "logs"):
        psutil.Process(suite.pid(name)).suspend()
    for _ in range(5):
        ask(second_api)
    kill_at_once(second_api)
    kill_at_once(suite)
    plain_redis.kill_and_start()

    verified = suite.run("verify", "--format", "json", MONITOR_ACCEPT_TIMEOUT="0.1")
    assert (verified.returncode, json.loads(verified.stdout)["lost_checks"]) == (Exit.BROKEN, 5)
    (second_api.var_dir / "intake").rename(tmp_path / "on-another-machine")
    notes = json.loads(suite.run("verify", "--format", "json").stdout)["notes"]
    assert str(second_api.var_dir) in notes[-1]


@pytest.mark.slow
def test_an_api_that_stops_before_the_other_roles_keeps_no_check_that_they_then_answer(plain_redis, launch_suite):
    suite = launch_suite(BROKER_URL=plain_redis.url, **QUICK).wait_ready()
    second_api = launch_suite(options=["api"], BROKER_URL=plain_redis.url, **QUICK).wait_ready()
    with loading(second_api) as accepted:
        wait_for_more(accepted, 100)
        assert second_api.interrupt() == Exit.MET
    assert read_saved_ids(second_api.var_dir, plain_redis.url) == []
    assert_each_has_one_line(suite, accepted, second_api)


def test_status_names_a_folder_that_takes_no_check_until_it_does(launch_suite):
    suite = launch_suite().wait_ready()
    folder = suite.var_dir / "intake"
    ask(suite)
    folder.rename(folder.with_name("moved"))
    folder.touch()
    assert requests.get(f"{suite.url}/status", timeout=60).status_code == 503

    wait_until(lambda: "La API responde 503" in suite.run("status").stdout, 60)
    assert suite.run("status", "--check").returncode == Exit.UNAVAILABLE
    folder.unlink()
    wait_until(lambda: suite.run("status", "--check").returncode == Exit.MET, 60)


def test_verify_reports_what_the_store_forgot_until_the_api_starts(plain_redis, launch_suite, tmp_path):
    variables = {"BROKER_URL": plain_redis.url, "VAR_DIR": str(tmp_path / "var"), "LOGS_DIR": str(tmp_path), **QUICK}
    suite = launch_suite(**variables).wait_ready()
    accepted = [ask(suite)]
    assert_each_has_one_line(suite, accepted)
    for name in ("platform", "logs"):
        psutil.Process(suite.pid(name)).suspend()
    accepted += [ask(suite) for _ in range(30)]
    kill_at_once(suite)
    plain_redis.kill_and_start()

    verified = suite.run("verify", "--format", "json", MONITOR_ACCEPT_TIMEOUT="0.1")
    assert (verified.returncode, json.loads(verified.stdout)["lost_checks"]) == (Exit.BROKEN, 30)
    elsewhere = suite.run("verify", "--format", "json", VAR_DIR=str(tmp_path / "other"))
    assert "archivo de consultas aceptadas" in json.loads(elsewhere.stdout)["notes"][-1]
    assert_each_has_one_line(launch_suite(**variables).wait_ready(), accepted)


def test_after_a_clean_stop_no_old_check_comes_back(plain_redis, launch_suite, tmp_path):
    variables = {"BROKER_URL": plain_redis.url, "VAR_DIR": str(tmp_path / "var"), "LOGS_DIR": str(tmp_path), **QUICK}
    suite = launch_suite(**variables).wait_ready()
    with loading(suite) as accepted:
        wait_for_more(accepted, 100)
        assert suite.interrupt() == Exit.MET
    assert read_saved_ids(suite.var_dir, plain_redis.url) == []
    plain_redis.kill_and_start()
    for name in (LOGS, ANSWERS, LEDGER):
        (tmp_path / name).unlink()

    suite = launch_suite(**variables).wait_ready()
    assert assert_each_has_one_line(suite, [ask(suite)]) == len(read_answers(suite)) == 1
