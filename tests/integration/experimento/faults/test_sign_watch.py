"""Real processes end, stop or carry on around an injection."""

import signal
import socket
import subprocess
import sys
import threading
from contextlib import ExitStack, closing

import psutil
import pytest

from comun.clock import Clock
from experimento.faults.catalogue import FAULTS
from experimento.faults.observers import sign_watch
from experimento.faults.observers.sign_watch import SignWatch
from experimento.faults.target import ApplicationTarget
from experimento.processes.machine import list_listeners, list_used_ports
from experimento.runs.detection import read_signs
from experimento.system.reading import read_system
from tests.support.waiting import free_port, wait_until

SERVER = """
import os, signal, socket, sys, time
if port := int(sys.argv[1]):
    server = socket.create_server(("127.0.0.1", port))
    signal.signal(signal.SIGUSR1, lambda *_: server.close())
if sys.argv[2:] and os.fork():
    os.wait()
print(os.getpid(), flush=True)
time.sleep(600)
"""


class Machine:
    """The servers of one test. The watch is shown only their ports, since other tests' servers come and go."""

    def __init__(self, folder, stack):
        self.folder = folder
        self.ports = set()
        self._stack = stack

    def start(self, port=None, *, has_reloader=False, cwd=None):
        """Return the started process and the one that serves."""
        self.ports.add(port := free_port() if port is None else port)
        argv = [sys.executable, "-S", "-c", SERVER, str(port), *["reloader"] * has_reloader]
        top = self._stack.enter_context(subprocess.Popen(argv, stdout=subprocess.PIPE, cwd=cwd))
        server = psutil.Process(int(top.stdout.readline()))
        self._stack.callback(lambda: server.is_running() and server.kill())
        self._stack.callback(top.kill)
        top.port = port
        return top, server

    def watch(self, tables=""):
        path = self.folder / "experiment.toml"
        path.write_text(f"name = 'shop'\n[put]\nurl = 'http://127.0.0.1:1/'\n{tables}")
        system = read_system(path, {}.get)
        target = ApplicationTarget(None, path, system)
        monitor = system.tables.monitor and target.open_monitor(FAULTS["api-kill"], Clock().now)
        return self._stack.enter_context(closing(SignWatch(system, Clock().now, monitor)))

    def inject(self, watch, at_once=bool, later=bool, undo=bool):
        """Return the codes of the run's signs."""
        watch.before_injection(self.folder)
        at_once()
        watch.after_injection()
        later()
        watch.before_undo()
        undo()
        watch.after_undo()
        return [sign["code"] for sign in read_signs(self.folder)]


@pytest.fixture
def machine(tmp_path, monkeypatch):
    with ExitStack() as stack:
        machine = Machine(tmp_path, stack)
        monkeypatch.setattr(sign_watch, "_RETURN", 0)
        monkeypatch.setattr(sign_watch, "_AT_ONCE", 0)
        monkeypatch.setattr(sign_watch, "_WITH_INJECT", 0)
        monkeypatch.setattr(
            sign_watch,
            "list_listeners",
            lambda: {p: pids for p, pids in list_listeners().items() if p in machine.ports},
        )
        yield machine


def kill(process):
    process.kill()
    process.wait()


def suspend(process):
    process.send_signal(signal.SIGSTOP)
    wait_until(lambda: process.status() == psutil.STATUS_STOPPED, 5)


def close_port(process):
    process.send_signal(signal.SIGUSR1)
    wait_until(lambda: process.port not in list_listeners(), 5)


def test_a_server_that_carries_on_is_no_sign(machine):
    machine.start()
    assert machine.inject(machine.watch()) == []


def test_each_server_that_ends_at_once_is_a_sign_also_after_a_restart(machine):
    first, _server = machine.start()
    watch = machine.watch()
    machine.inject(watch, lambda: kill(first))
    second, _server = machine.start(first.port)
    assert machine.inject(watch, lambda: kill(second)) == ["ended", "ended"]


@pytest.mark.parametrize(
    ("has_client", "comes_back", "signs"), [(False, False, []), (True, False, ["ended"]), (False, True, ["port"])]
)
def test_a_server_that_ends_just_after_the_injection_needs_a_client_or_a_restart(
    machine, monkeypatch, has_client, comes_back, signs
):
    top, _server = machine.start()

    def end_after_listing():
        ports = list_used_ports()
        kill(top)
        return ports

    monkeypatch.setattr(sign_watch, "list_used_ports", end_after_listing)
    with socket.create_connection(("127.0.0.1", top.port)) if has_client else ExitStack():
        assert machine.inject(machine.watch(), undo=lambda: comes_back and machine.start(top.port)) == signs


def test_a_suspended_server_is_a_sign(machine):
    _top, server = machine.start()
    assert machine.inject(machine.watch(), later=lambda: suspend(server)) == ["stopped"]


@pytest.mark.parametrize("comes_back", [True, False])
def test_a_server_that_ends_later_is_a_sign_only_if_the_undo_brings_it_back(machine, comes_back):
    top, _server = machine.start()
    signs = machine.inject(
        machine.watch(), later=lambda: kill(top), undo=lambda: comes_back and machine.start(top.port)
    )
    assert signs == ["port"] * comes_back


def test_where_servers_end_by_themselves_one_more_is_no_sign(machine):
    (one, _server), (other, _server) = machine.start(), machine.start()
    watch = machine.watch()
    kill(one)
    assert machine.inject(watch, lambda: kill(other)) == []


def test_a_server_that_restarts_in_the_middle_of_the_fault_is_no_sign(machine):
    top, _server = machine.start()
    assert machine.inject(machine.watch(), later=lambda: (kill(top), machine.start(top.port))) == []


@pytest.mark.parametrize(("moment", "signs"), [("at_once", ["port"]), ("later", [])])
def test_where_servers_come_and_go_one_must_end_at_once_and_return(machine, moment, signs):
    top, _server = machine.start()
    watch = machine.watch()
    machine.start()
    assert machine.inject(watch, **{moment: lambda: kill(top)}, undo=lambda: machine.start(top.port)) == signs


def test_strangers_that_end_cast_no_doubt_on_a_server_of_the_experiments_folder(machine):
    (stranger, _server), (own, _server) = machine.start(), machine.start(cwd=machine.folder)
    watch = machine.watch()
    kill(stranger)
    assert machine.inject(watch, lambda: kill(own)) == ["ended"]


def test_a_slow_end_is_timed(machine):
    top, _server = machine.start()
    watch = machine.watch()
    machine.inject(watch, later=lambda: (kill(top), wait_until(watch.get_delay, 5)))
    assert watch.get_delay() > 0


def test_a_slow_end_is_known_to_an_alarm_that_comes_before_the_next_poll(machine, monkeypatch):
    monkeypatch.setattr(sign_watch, "_POLL", 600)
    top, _server = machine.start()
    watch = machine.watch()
    machine.inject(watch)
    assert watch.get_delay() == 0
    kill(top)
    assert watch.get_delay() > 0


def test_the_end_of_a_server_that_has_closed_its_port_is_awaited(machine, monkeypatch):
    top, _server = machine.start()
    watch = machine.watch()
    machine.inject(watch)

    def list_nothing_and_end():
        threading.Timer(0.1, top.kill).start()
        return {}

    monkeypatch.setattr(sign_watch, "_AT_ONCE", 60)
    monkeypatch.setattr(sign_watch, "list_listeners", list_nothing_and_end)
    assert watch.get_delay() > 0


def test_a_closed_port_stands_for_a_slow_end_until_the_server_exits(machine, monkeypatch):
    monkeypatch.setattr(sign_watch, "_POLL", 600)
    top, _server = machine.start()
    watch = machine.watch()
    machine.inject(watch)
    close_port(top)
    closed = watch.get_delay()
    assert closed > 0
    assert watch.get_delay() == closed
    kill(top)
    assert watch.get_delay() > closed


def test_a_port_that_closes_is_noticed_before_any_alarm(machine, monkeypatch):
    top, _server = machine.start()
    watch = machine.watch()
    machine.inject(watch)
    is_listed = threading.Event()

    def list_nothing_once():
        was_listed = is_listed.is_set()
        is_listed.set()
        return list_listeners() if was_listed else {}

    monkeypatch.setattr(sign_watch, "list_listeners", list_nothing_once)
    assert is_listed.wait(30)
    wait_until(watch.get_delay, 5)
    assert top.poll() is None


def test_a_server_that_started_during_the_run_is_no_sign(machine):
    watch = machine.watch()
    top, _server = machine.start()
    assert machine.inject(watch, lambda: kill(top)) == []


@pytest.mark.parametrize(("has_reloader", "port", "signs"), [(True, None, []), (False, 0, ["ended"])])
def test_a_process_of_the_file_is_a_sign_unless_its_child_still_serves(machine, has_reloader, port, signs):
    top, _server = machine.start(port, has_reloader=has_reloader)
    (machine.folder / "app.pid").write_text(str(top.pid))
    watch = machine.watch("[[process]]\nname = 'app'\npid_file = 'app.pid'")
    assert machine.inject(watch, lambda: kill(top)) == signs


@pytest.mark.parametrize(
    ("before", "during", "signs"), [("", "DOWN\n", ["alarm"]), ("", "", []), ("DOWN\n",) * 2 + ([],)]
)
def test_an_alarm_is_a_sign_unless_the_monitor_gives_them_without_a_fault(machine, before, during, signs):
    log = machine.folder / "monitor.log"
    log.write_text("DOWN\n")  # of an earlier run
    watch = machine.watch("[monitor]\nlog = 'monitor.log'\ndown = 'DOWN'")
    with log.open("a", buffering=1) as file:
        file.write(before)
        assert machine.inject(watch, later=lambda: file.write(during)) == signs
