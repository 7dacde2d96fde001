"""Real processes end, stop, drain or carry on around an injection."""

import signal
import subprocess
import sys
import threading
from contextlib import ExitStack
from dataclasses import replace
from urllib.parse import urlsplit

import psutil
import pytest

from comun.clock import Clock
from comun.errors import SuiteError
from experimento.faults.observers import sign_watch
from experimento.faults.plan import Span
from experimento.faults.target import ApplicationTarget
from experimento.processes.machine import list_listeners, list_ports
from experimento.system.reading import read_system
from tests.support.raw_server import answering, response
from tests.support.waiting import free_port, wait_until

SERVER = """
import os, signal, socket, sys, time
if port := int(sys.argv[1]):
    server = socket.create_server(("127.0.0.1", port))
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1})  # a handler can miss one that comes as a sleep begins
children = int(sys.argv[2])
if children and all(os.fork() for _ in range(children)):
    time.sleep(600)
os.write(1, b"%d\\n" % os.getpid())  # in one piece, since the children share the pipe
signal.alarm(600)
signal.sigwait({signal.SIGUSR1})
server.close()
time.sleep(600)
"""
PROCESS = "[[process]]\nname = 'app'\npid_file = 'app.pid'\n"
MONITOR = "[monitor]\nlog = 'monitor.log'\ndown = 'DOWN'\n"
now = Clock().now


class Machine:
    """The servers of one test. The watch is shown only their ports, since other tests' servers come and go."""

    def __init__(self, folder, stack):
        self.folder = folder
        self.ports = set()
        self._stack = stack

    def start(self, port=None, *, children=0):
        """Return the started process, which `app.pid` names, and those that serve."""
        self.ports.add(port := free_port() if port is None else port)
        argv = [sys.executable, "-S", "-c", SERVER, str(port), str(children)]
        top = self._stack.enter_context(subprocess.Popen(argv, stdout=subprocess.PIPE))
        self._stack.callback(top.kill)
        servers = [psutil.Process(int(top.stdout.readline())) for _ in range(children or 1)]
        for server in servers:
            self._stack.callback(lambda server=server: server.is_running() and server.kill())
        (self.folder / "app.pid").write_text(str(top.pid))
        top.port = port
        return top, servers

    def watch(self, tables="", key="", *, lasts=0.01, recovers=0.1):
        path = self.folder / "experiment.toml"
        fault = f"[[fault]]\nname = 'crash'\ninject = 'true'\nundo = 'true'\n{key}\n"
        path.write_text(f"name = 'shop'\n[put]\nurl = 'http://127.0.0.1:1/'\n{fault}{tables}")
        target = ApplicationTarget(None, path, read_system(path, {}.get))
        definition = replace(target.find_fault("crash"), lasts=lasts, recovers=recovers)
        watch = target.watch_signs(definition, now, reads_monitor=True)
        self._stack.callback(watch.close)
        return watch

    def inject(self, watch, at_once=bool, later=bool, *, is_seen_by_clients=False):
        """Return the codes of the signs so far, and keep the command's times and the fault's beginning."""

        def run_command():
            start = now()
            at_once()
            self.command = Span(start, now())
            return self.command

        watch.before_injection()
        self.beginning = watch.time_injection(run_command, lambda: is_seen_by_clients)
        later()
        watch.before_undo()
        return [sign["code"] for sign in watch.signs]


@pytest.fixture
def machine(tmp_path, monkeypatch):
    with ExitStack() as stack:
        machine = Machine(tmp_path, stack)
        monkeypatch.setattr(
            sign_watch,
            "list_listeners",
            lambda: {port: pids for port, pids in list_listeners().items() if port in machine.ports},
        )
        yield machine


def kill(process):
    process.kill()
    wait_until(lambda: sign_watch.read_status(psutil.Process(process.pid)) == psutil.STATUS_ZOMBIE, 5)


def suspend(process):
    process.send_signal(signal.SIGSTOP)
    wait_until(lambda: psutil.Process(process.pid).status() == psutil.STATUS_STOPPED, 5)


def close_port(process):
    process.send_signal(signal.SIGUSR1)
    wait_until(lambda: not list_ports([psutil.Process(process.pid)]), 5)


class Drain:
    """End a process some time after `start`, and note when."""

    def __init__(self, process):
        self._process = process
        self.start = threading.Timer(0.4, self._end).start

    def _end(self):
        self.last_working = now()
        kill(self._process)
        self.broken = now()


def test_a_server_that_carries_on_is_no_sign(machine):
    machine.start()
    assert machine.inject(machine.watch()) == []


@pytest.mark.parametrize(("moment", "code"), [("at_once", "closed"), ("later", "closed_late")])
def test_the_end_of_a_server_that_the_file_does_not_name_is_only_noted(machine, moment, code):
    top, _servers = machine.start()
    watch = machine.watch()
    machine.inject(watch, **{moment: lambda: kill(top)})
    assert watch.signs == [{"injection": 0, "code": code, "detail": str(top.port)}]
    assert machine.beginning == machine.command


def test_a_server_that_restarts_in_the_middle_of_the_fault_is_not_noted(machine):
    top, _servers = machine.start()
    assert machine.inject(machine.watch(), later=lambda: (kill(top), machine.start(top.port))) == []


@pytest.mark.parametrize(("action", "code"), [(kill, "ended"), (suspend, "stopped")])
def test_a_process_of_the_file_is_a_sign_also_after_a_restart(machine, action, code):
    first, _servers = machine.start(0)
    watch = machine.watch(PROCESS)
    machine.inject(watch, lambda: action(first))
    second, _servers = machine.start(0)
    watch.wait_for_repair()
    assert machine.inject(watch, lambda: action(second)) == [code, code]


def test_a_reloader_whose_child_still_serves_is_no_sign(machine):
    top, _servers = machine.start(children=1)
    assert machine.inject(machine.watch(PROCESS), lambda: kill(top)) == ["held_longer"]


@pytest.mark.parametrize(("part", "signs"), [("main", ["held_longer"]), ("child", ["ended"])])
def test_one_worker_of_a_server_is_a_sign_only_if_the_file_names_its_children(machine, part, signs):
    _top, workers = machine.start(children=2)
    assert machine.inject(machine.watch(f"{PROCESS}part = '{part}'"), lambda: kill(workers[0])) == signs


@pytest.mark.parametrize("evidence", ["process", "key"])
def test_a_fault_begins_when_its_component_has_drained(machine, evidence):
    top, _servers = machine.start()
    tables, key = (PROCESS, "") if evidence == "process" else ("", f"confirm_url = 'tcp://127.0.0.1:{top.port}'")
    drain = Drain(top)
    machine.inject(machine.watch(tables, key, recovers=60), drain.start)
    wait_until(lambda: hasattr(drain, "broken"), 5)
    assert machine.beginning.start == machine.command.start
    assert machine.beginning.last_working < drain.broken
    assert machine.beginning.end > machine.beginning.last_working > machine.command.start


def test_a_fault_is_not_certain_before_its_inject_returns(machine):
    """Under `docker compose stop`, a server closes its port at once, and serves its open connections until the end."""
    top, _servers = machine.start()
    watch = machine.watch(key=f"confirm_url = 'tcp://127.0.0.1:{top.port}'")
    machine.inject(watch, lambda: (close_port(top), wait_until(lambda: watch.signs, 30)))
    assert machine.beginning.end == machine.command.end


def test_a_server_that_has_closed_its_port_may_still_serve_until_it_exits(machine):
    top, _servers = machine.start()
    drain = Drain(top)
    signs = machine.inject(machine.watch(PROCESS, recovers=60), lambda: (close_port(top), drain.start()))
    assert signs == ["ended", "closed"]
    assert machine.beginning.last_working < machine.command.end


def test_a_server_of_the_file_that_only_closes_its_port_is_a_sign_in_the_end(machine):
    top, _servers = machine.start()
    assert machine.inject(machine.watch(PROCESS), lambda: close_port(top)) == ["port", "closed"]


def test_a_fault_that_clients_have_seen_does_not_wait_for_a_process(machine):
    machine.start()
    assert machine.inject(machine.watch(PROCESS, recovers=600), is_seen_by_clients=True) == []


def test_only_the_first_injection_waits_in_vain_for_a_process(machine):
    machine.start()
    watch = machine.watch(PROCESS)
    machine.inject(watch)
    assert machine.inject(watch) == ["held_longer"]


@pytest.mark.parametrize(
    ("before", "during", "signs"), [("", "DOWN\n", ["alarm"]), ("", "", []), ("DOWN\n",) * 2 + ([],)]
)
def test_an_alarm_is_a_sign_unless_the_monitor_gives_them_without_a_fault(machine, before, during, signs):
    log = machine.folder / "monitor.log"
    log.write_text("DOWN\n")  # of an earlier run
    watch = machine.watch(MONITOR)
    with log.open("a", buffering=1) as file:
        file.write(before)
        assert machine.inject(watch, later=lambda: file.write(during)) == signs


@pytest.mark.parametrize(
    ("line", "error"), [("", "no rompió nada"), ("DOWN\n", "sí avisó del fallo.* Quite esa clave")]
)
def test_a_key_that_goes_on_working_refuses_the_fault_and_heeds_the_monitor(machine, line, error):
    log = machine.folder / "monitor.log"
    log.touch()
    watch = machine.watch(MONITOR, "confirm_command = 'true'")
    with pytest.raises(SuiteError, match=error):
        machine.inject(watch, lambda: log.write_text(line))


@pytest.mark.parametrize(("status", "is_offered"), [(404, True), (401, True), (503, False)])
def test_a_server_that_refuses_the_keys_path_is_offered_its_tcp_form(machine, status, is_offered):
    with answering(response(b"", status=status)) as server:
        failure = machine.watch(key=f"confirm_url = '{server.url}'").confirmation.find_failure()
        assert (f'confirm_url = "tcp://127.0.0.1:{urlsplit(server.url).port}"' in failure) is is_offered
    assert failure.startswith(f"HTTP {status}")
