"""The availability test when one of the six terminals is missing, stops half-way, or has another broker or folder."""

import json
import os
import re
import shlex
import signal
import time
from contextlib import contextmanager
from pathlib import Path

import pytest
import requests

from comun import store
from comun.store import heartbeat
from experimento.exits import Exit
from experimento.supervision.broker import find_binary
from tests.support.terminals import IN_FOLDERS, ROOT, Terminals
from tests.support.waiting import free_port, wait_until

ANSWERING = ("platform", "callcenter", "monitor")
LOAD = ("--threads", "10", "--requests", "40", "--pause", "0")


class Classroom(Terminals):
    """Six terminals around a plain Redis, which a test can open one by one."""

    def __init__(self, directory):
        super().__init__(directory)
        self.directory = directory
        self.url = f"http://127.0.0.1:{self.port}"
        self.broker_port = free_port()
        self.other_broker = f"redis://127.0.0.1:{self.broker_port}/1"
        self.env |= {"BROKER_URL": f"redis://127.0.0.1:{self.broker_port}/0", "MONITOR_PORT": str(self.port)}

    def open(self, *names, folder=None, **variables):
        for name in names:
            if name == "broker":
                self.spawn(name, str(find_binary()), "--bind", "127.0.0.1", "--port", str(self.broker_port))
            elif name == "api":
                self.type(name, "flask", "run", f"--port={self.port}", folder=folder or ROOT / "monitor", **variables)
            else:
                own_folder, app = IN_FOLDERS[name]
                words = ("celery", "-A", app, "worker", "-l", "info", "--pool=solo", "-Q", name)
                self.type(name, *words, folder=folder or own_folder, **variables)
        for name in names:
            wait_until(lambda name=name: re.search(r"Ready to accept|Running on| ready\.", self.output(name)), 90)

    def open_all(self, but="", deadline=60):
        self.env["CHECK_DEADLINE"] = str(deadline)
        self.open("broker")
        self.open(*(name for name in ("api", *IN_FOLDERS) if name != but))

    def run_test(self, *options, **variables):
        done = self.run("test_monitor", *LOAD, *options, "--runs", str(self.directory / "runs"), **variables)
        return done.returncode, done.stdout or done.stderr

    def run_test_and_stop(self, name, *options):
        """Kill a terminal's process once the load has its first answer on file."""
        words = ("--threads", "10", "--requests", "60", "--pause", "100ms", *options)
        self.type("test", "test_monitor", *words, "--runs", str(self.directory / "runs"))
        wait_until(self.count_answers, 90)
        self.kill(name)
        return self.wait("test"), self.output("test")

    def end(self):
        for name in list(self._started):  # without its broker, a worker cannot shut down gracefully
            self.kill(name)

    def count_answers(self):
        path = self.directory / "call_center_status.txt"
        return path.read_text().count("\n") if path.exists() else 0

    def read_summary(self):
        return json.loads((self.directory / "runs" / "latest" / "summary.json").read_text())

    def read_status(self):
        done = self.run("experimento", "status")
        return done.stdout + done.stderr

    def read_panel_problems(self):
        return requests.get(f"{self.url}/api/state", timeout=60).json()["problems"]


@pytest.fixture
def room(tmp_path):
    classroom = Classroom(tmp_path)
    yield classroom
    classroom.end()


def list_blamed_queues(output):
    return re.findall(r"La cola «(\w+)» no tiene consumidor", output.rpartition("Veredicto:")[2])


def test_without_workers_the_test_is_not_met_and_the_commands_that_it_prints_cure_it(room):
    room.open("broker", "api", CHECK_DEADLINE="1")
    wait_until(lambda: list_blamed_queues(room.read_status()) == [*ANSWERING, "logs"], 60)  # before any request
    code, output = room.run_test()
    assert code == Exit.NOT_MET, output
    assert "Porcentaje de disponibilidad: 100.0%\nEl sistema no cumple con" in output  # accepted, but unanswered
    assert "\nVeredicto: No cumple\n" in output
    assert list_blamed_queues(output) == [*ANSWERING, "logs"]
    assert "capacity" not in output

    problems = room.read_summary()["problems"]
    assert room.read_panel_problems() == problems
    assert room.read_status().splitlines()[-len(problems) :] == problems
    report = room.run("experimento", "report", str(room.directory / "runs" / "latest"), LANGUAGE="en")
    assert "The queue “platform” has no consumer" in report.stdout

    for command in re.findall("Arránquelo con: (.*)", output):
        _program, *words = shlex.split(command)
        room.type(words[-1], "celery", *words)
    wait_until(lambda: room.count_answers() == 400, 90)
    wait_until(lambda: not room.read_panel_problems(), 30)


@pytest.mark.parametrize("queue", ANSWERING)
def test_a_worker_that_is_missing_or_has_another_broker_is_named(room, queue):
    room.open_all(but=queue, deadline=1)
    results = [room.run_test()]
    room.open(queue, BROKER_URL=room.other_broker)
    results.append(room.run_test())
    for code, output in results:
        assert (code, list_blamed_queues(output)) == (Exit.NOT_MET, [queue]), output
        assert "el mismo BROKER_URL" in output
    assert room.read_summary()["service"]["good"] == room.count_answers() == 0


@pytest.mark.parametrize("queue", ANSWERING)
def test_a_worker_that_stops_half_way_is_named(room, queue):
    room.open_all(deadline=1)
    code, output = room.run_test_and_stop(queue)
    assert (code, list_blamed_queues(output)) == (Exit.NOT_MET, [queue]), output
    assert room.read_summary()["accounting"]["in_flight"] == 600 - room.count_answers()
    assert list_blamed_queues(room.run("experimento", "verify").stdout) == [queue]


@pytest.mark.parametrize(
    ("queue", "folder"),
    [("platform", "monitor"), ("callcenter", "plataforma_de_mensajes"), ("monitor", "receptor_de_callcenter")],
)
def test_a_worker_that_was_started_in_the_folder_of_another_is_named(room, queue, folder):
    room.open_all(but=queue, deadline=1)
    room.open(queue, folder=ROOT / folder)
    code, output = room.run_test()
    assert (code, list_blamed_queues(output)) == (Exit.NOT_MET, [queue]), output
    assert f"PID {room.get_pid(queue)} toma mensajes de la cola «{queue}», pero no tiene sus tareas" in output


def test_answered_checks_meet_the_requirement_without_the_log_manager_which_is_named(room):
    room.open_all(but="logs")
    results = [room.run_test()]
    room.open("logs", BROKER_URL=room.other_broker)
    results.append(room.run_test())
    for code, output in results:
        assert (code, list_blamed_queues(output)) == (Exit.MET, ["logs"]), output
        assert "Conciliación:" not in output


def test_a_log_manager_that_stops_half_way_is_named(room):
    room.open_all()
    code, output = room.run_test_and_stop("logs")
    assert (code, list_blamed_queues(output)) == (Exit.MET, ["logs"]), output
    assert room.read_summary()["service"]["good"] == 600 > room.count_answers()


def test_a_test_with_another_folder_or_broker_reads_the_answers_from_the_monitor(room):
    room.open_all()
    unreachable = f"redis://127.0.0.1:{free_port()}/0"
    settings = [
        {"LOGS_DIR": str(room.directory / "other")},
        {"BROKER_URL": room.other_broker},
        {"BROKER_URL": unreachable},
    ]
    for number, variables in enumerate(settings, 1):
        code, output = room.run_test(**variables)
        assert (code, list_blamed_queues(output)) == (Exit.MET, []), output
        assert "\nVeredicto: Cumple\n" in output
        assert "las respuestas se leyeron del monitor" in output
        wait_until(lambda number=number: room.count_answers() == 400 * number, 60)
        lines = (room.directory / "call_center_status.txt").read_text().splitlines()
        assert room.read_summary()["accounting"]["available"] == lines[-400:].count("Disponible :)")

    # The log manager moves to another folder, and leaves an old ledger in this one.
    room.stop("logs")
    (room.directory / "other").mkdir(exist_ok=True)
    room.open("logs", LOGS_DIR=str(room.directory / "other"))
    code, output = room.run_test()
    assert (code, room.read_summary()["service"]["basis"]) == (Exit.MET, "answered"), output


def test_an_api_that_is_missing_stops_half_way_or_has_another_broker_is_named(room):
    cure = f"flask --app monitor.app run --port={room.port}\n"
    room.open_all(but="api", deadline=1)
    room.type("wrong-folder", "flask", "run", f"--port={room.port}", folder=ROOT / "plataforma_de_mensajes")
    assert room.wait("wrong-folder") != 0
    code, output = room.run_test()
    assert (code, cure in output) == (Exit.UNAVAILABLE, True), output
    assert cure in room.read_status()

    room.open("api")
    code, output = room.run_test_and_stop("api")
    assert (code, cure in output) == (Exit.NOT_MET, True), output

    room.open("api", BROKER_URL=room.other_broker)
    code, output = room.run_test()
    assert code == Exit.NOT_MET, output
    for text in (output, room.read_status()):
        assert "usa otro broker que los trabajadores" in text


def test_a_broker_that_stops_half_way_or_is_missing_is_named(room):
    room.open_all(deadline=1)
    halfway = room.run_test_and_stop("broker", "--requests", "8", "--pause", "500ms", "--timeout", "1s")
    done = room.run("test_monitor", "--requests", "1", "--runs", str(room.directory / "runs"))
    for code, output in (halfway, (done.returncode, done.stdout)):
        assert (code, list_blamed_queues(output)) == (Exit.NOT_MET, []), output
        assert "La API del monitor no llega a su broker" in output
    assert "La API del monitor no llega a su broker" in room.read_status()


def test_checks_that_both_the_broker_and_the_api_lost_are_not_met_by_acceptance(room):
    room.open("broker", "api")
    room.type("test", "test_monitor", *LOAD, "--runs", str(room.directory / "runs"))
    wait_until(lambda: "no tiene consumidor" in room.output("test"), 90)
    room.kill("broker")
    for path in Path(room.env["VAR_DIR"], "intake").glob("*.sqlite3*"):
        path.unlink(missing_ok=True)
    room.open("broker")
    assert room.wait("test") == Exit.INCONCLUSIVE, room.output("test")
    assert "Desconocidas para el monitor 400" in room.output("test")
    assert "ya no conoce 400 de las consultas que aceptó" in room.output("test")


def test_status_names_a_suspended_api_and_the_folder_of_the_log_manager(room):
    folder = room.directory / "other"
    folder.mkdir()
    room.simulate("")  # real interpreters, whose environment another process can read
    room.open("broker", "api")
    room.open("logs", folder=folder, LOGS_DIR=".", PYTHONPATH=str(ROOT))
    os.kill(room.get_pid("api"), signal.SIGSTOP)
    status = room.read_status()
    assert "reanúdela en su terminal con: fg" in status
    assert f"Archivos: {folder}\n" in status


def test_results_that_the_monitor_trimmed_are_no_loss(room):
    room.env["MONITOR_RESULTS_KEPT"] = "100"
    room.open_all()
    code, output = room.run_test("--pause", "150ms", LOGS_DIR=str(room.directory / "other"))
    assert (code, "Cumple (solo la aceptación" in output) == (Exit.MET, True), output


def test_a_second_log_manager_in_another_folder_is_refused_and_loses_nothing(room):
    room.open_all(but="logs")
    room.simulate("")
    room.open("logs")
    wait_until(lambda: "│ logs " in room.read_status(), 90, step=1)
    (room.directory / "other").mkdir()
    words = ("celery", "-A", "log_manager.celery", "worker", "--pool=solo", "-Q", "logs")
    room.type("second", *words, LOGS_DIR=str(room.directory / "other"))
    assert room.wait("second") == Exit.USAGE
    assert f"escribe en {room.directory} " in room.output("second")
    code, output = room.run_test("--pause", "50ms")
    assert (code, "Conciliación: perdido 0" in output) == (Exit.MET, True), output


def test_a_check_outlasts_the_broker_with_only_the_api_running(room):
    def start_broker():
        options = ("--port", str(room.broker_port))
        room.spawn("broker", str(find_binary()), "--bind", "127.0.0.1", *options)
        wait_until(lambda: read_state()["broker"]["ok"], 60)

    def read_state():
        return requests.get(f"{room.url}/api/state", timeout=60).json()

    room.open("api")
    start_broker()
    assert requests.get(f"{room.url}/status", timeout=60).ok
    room.kill("broker")
    wait_until(lambda: not read_state()["broker"]["ok"], 60)
    start_broker()
    wait_until(lambda: read_state()["outbox"]["size"] == 1, 60)


@contextmanager
def refusing_writes(client, code, folder):
    """Have a real server run out of memory, or fail to save."""
    if code == "OOM":
        client.config_set("maxmemory", 1)
        yield
        client.config_set("maxmemory", 0)
    else:
        (folder / "dump.rdb").mkdir()
        client.bgsave()
        yield
        client.config_set("stop-writes-on-bgsave-error", "no")


@pytest.mark.parametrize("code", ["MISCONF", "OOM"])
def test_a_broker_that_refuses_writes_is_blamed_and_not_its_workers(room, code):
    room.open_all(deadline=1)
    requests.get(f"{room.url}/status?wait=20", timeout=60)
    client = store.connect(room.env["BROKER_URL"])
    with refusing_writes(client, code, room.directory):
        wait_until(lambda: not heartbeat.read_live_beats(client, time.time()), 60)
        (problem,) = room.read_panel_problems()
        assert f"rechaza las escrituras ({code})" in problem
        stations = requests.get(f"{room.url}/api/state", timeout=60).json()["stations"]
        assert {station["state"] for station in stations if station["id"] != "api"} == {"unknown"}

        status = room.read_status()
        assert len(re.findall(r"a mano +│ no se sabe ", status)) == 5, status
        assert status.splitlines()[-1] == problem
        assert room.run("experimento", "status", "--check").returncode == Exit.UNAVAILABLE

        exit_code, output = room.run_test("--threads", "2", "--requests", "5")
        assert exit_code == Exit.NOT_MET, output
        assert room.read_summary()["problems"] == [problem]
        assert "consumidor" not in status + output
        assert "BROKER_URL" not in status + output
        report = room.run("experimento", "report", str(room.directory / "runs" / "latest"), LANGUAGE="en")
        assert re.search(rf"refuses writes \({code}\).* Redis (cannot|is out)", report.stdout)
    wait_until(lambda: not room.read_panel_problems(), 60)
