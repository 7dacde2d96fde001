"""Ordinary systems without a defect are met, with only the keys that their experiment files must have.

A change of a default that fails here would fail a user's sound system too.
"""

import json
import re
import shlex
import shutil
import subprocess
import sys

import pytest

from experimento.exits import Exit
from tests.support import forks, sound_service
from tests.support.faulty_system import Terminal
from tests.support.servers import redis_server
from tests.support.tls import certificate
from tests.support.waiting import consecutive_ports, free_port, is_listening, missing, running_for, wait_until

PYTHON = shlex.quote(sys.executable)
LOAD = "load --rate 50/s --duration 8s"  # enough requests for the default requirements
SLOW_LOAD = "load --rate 10/s --duration 8s --require service>=95%"
CLOSED_LOAD = "load --threads 20 --requests 20 --pause 100ms"
FAULT = "faults run broken --rate 25/s --require masked>=95%"
PROCESS = '[[process]]\nname = "first"\npid_file = "first.pid"\n'
ID = '[request]\nid = { json = "/id" }\n'
LOG_WITNESS = 'file = "done.log"'


class Site:
    """A user's folder, with the processes that run in it."""

    def __init__(self, folder):
        self.folder = folder
        self.terminal = Terminal(folder, BROKER_URL="redis://127.0.0.1:1/0")
        self._processes = []

    def start(self, port, *argv):
        null = subprocess.DEVNULL
        self._processes.append(subprocess.Popen(list(map(str, argv)), cwd=self.folder, stdout=null, stderr=null))
        wait_until(lambda: is_listening(port), 20)
        return port

    def start_service(self, options=""):
        port = free_port()
        return self.start(port, sys.executable, sound_service.__file__, port, *options.split())

    def start_balancer(self, mode, replicas):
        if shutil.which("haproxy") is None:
            missing("haproxy is not installed: apt-get install haproxy")
        port = free_port()
        lines = ["defaults", f"mode {mode}", "timeout connect 1s", "timeout client 30s", "timeout server 30s"]
        lines += ["retries 3", "option redispatch 1", "listen service", f"bind 127.0.0.1:{port}", "balance roundrobin"]
        lines += ["retry-on all-retryable-errors"] * (mode == "http")
        lines += [f"server {replica} 127.0.0.1:{replica} check inter 200ms" for replica in replicas]
        (self.folder / "haproxy.cfg").write_text("\n".join(lines) + "\n")
        return self.start(port, "haproxy", "-db", "-f", "haproxy.cfg")

    def run(self, command, experiment):
        (self.folder / "experiment.toml").write_text(experiment)
        return self.terminal.experimento("--lang", "en", *command.split(), "--experiment", "experiment.toml")

    def close(self):
        for process in running_for(self.folder):
            process.kill()
        for process in self._processes:
            process.kill()
            process.wait()


@pytest.fixture
def site(tmp_path):
    site = Site(tmp_path)
    yield site
    site.close()


def format_put(port, scheme="http"):
    return f'[put]\nmethod = "POST"\nurl = "{scheme}://127.0.0.1:{port}/jobs"\n'


def format_fault(inject, undo):
    return f'[[fault]]\nname = "broken"\ninject = {json.dumps(inject)}\nundo = {json.dumps(undo)}\n'


def format_crash(port):
    restart = f"{PYTHON} {shlex.quote(sound_service.__file__)} {port} --name first >/dev/null 2>&1 &"
    return format_fault("kill -9 $(cat first.pid)", restart) + f'confirm_url = "tcp://127.0.0.1:{port}"\n'


def assert_met(done):
    assert done.returncode == Exit.MET, done.stdout + done.stderr


SERVERS = {
    "keep_alive": ("", LOAD),
    "keep_alive_closed_load": ("", CLOSED_LOAD),
    "keep_alive_rare_requests": ("", "load --rate 2/s --duration 16s --require service>=50%"),
    "slow": ("--delay 2", LOAD),
    "slow_poisson": ("--delay 2", "load --rate 60/s --duration 8s --arrivals poisson"),
    "single_threaded_http_1_0": ("--single-threaded --protocol HTTP/1.0", LOAD),
    "single_threaded_http_1_0_closed_load": ("--single-threaded --protocol HTTP/1.0", CLOSED_LOAD),
    # While a client keeps one connection open, this server answers no other.
    "single_threaded_keep_alive": ("--single-threaded", LOAD),
    "single_threaded_keep_alive_slow_load": ("--single-threaded --delay 0.02", SLOW_LOAD),
}


@pytest.mark.parametrize(("options", "command"), SERVERS.values(), ids=SERVERS)
def test_a_server(site, options, command):
    assert_met(site.run(command, format_put(site.start_service(options))))


def test_a_server_with_tls(site):
    certificate_file, key_file = certificate(site.folder)
    port = site.start_service(f"--tls {certificate_file.name} {key_file.name}")
    site.terminal.env["SSL_CERT_FILE"] = str(certificate_file)
    assert_met(site.run(LOAD, format_put(port, "https")))


@pytest.mark.parametrize(
    ("options", "command"),
    [
        pytest.param("--login token --session 600", LOAD, id="lasting_token"),
        pytest.param("--login token", LOAD, id="expiring_token"),
        pytest.param("--login cookie", CLOSED_LOAD, id="expiring_cookie"),
    ],
)
def test_a_login(site, options, command):
    port = site.start_service(options)
    experiment = f'[[setup]]\nmethod = "POST"\nurl = "http://127.0.0.1:{port}/login"\n'
    if "token" in options:
        experiment += 'capture = { token = { json = "/token" } }\n'
        experiment += format_put(port) + 'headers = { Authorization = "Bearer {token}" }\n'
    else:
        experiment += format_put(port)
    assert_met(site.run(command, experiment))


@pytest.mark.parametrize("mode", ["tcp", "http"])
def test_a_balancer(site, mode):
    replicas = [site.start_service(f"--name {name}") for name in ("first", "second")]
    assert_met(site.run(LOAD, format_put(site.start_balancer(mode, replicas))))


QUEUES = {
    "file": ("--record file", LOG_WITNESS),
    "buffered_log": ("--record buffered", LOG_WITNESS),
    "slow_work": ("--record file --work-after 5", LOG_WITNESS),
    "command": ("--record file", 'command = "cat done.log"'),
    "sql": ("--record sql", 'sql = "SELECT id FROM done WHERE id IN :ids"\ndatabase = "sqlite:///jobs.sqlite3"'),
    "url": ("", 'url = "http://127.0.0.1:PORT/jobs/{id}"\nwhere = { "/state" = "done" }'),
    "url_of_a_single_threaded_server": (
        "--single-threaded --protocol HTTP/1.0",
        'url = "http://127.0.0.1:PORT/jobs/{id}"\nwhere = { "/state" = "done" }',
    ),
}


@pytest.mark.parametrize(("options", "witness"), QUEUES.values(), ids=QUEUES)
def test_a_queue(site, options, witness):
    port = site.start_service(options)
    assert_met(site.run(LOAD, f"{format_put(port)}{ID}[[witness]]\n{witness.replace('PORT', str(port))}\n"))


@pytest.mark.parametrize("name", ["file", "sql"])
def test_a_queue_that_must_repeat_nothing(site, name):
    options, witness = QUEUES[name]
    experiment = f"{format_put(site.start_service(options))}{ID}[[witness]]\n{witness}\n"
    assert_met(site.run(f"{SLOW_LOAD} --require duplicated==0 --require lost==0", experiment))


def test_a_queue_with_a_redis_witness(site):
    with redis_server(site.folder) as store_port:
        store = f"redis://127.0.0.1:{store_port}/0"
        port = site.start_service(f"--record redis --redis {store}")
        assert_met(site.run(LOAD, f'{format_put(port)}{ID}[[witness]]\nredis = "{store}"\nkey = "done"\n'))


@pytest.mark.parametrize(
    ("options", "tables"),
    [
        pytest.param("--delay 2", "", id="slow"),
        pytest.param("--delay 0.05 --clerks 4", "", id="half_busy"),
        pytest.param("--record file --work-after 2", f"{ID}[[witness]]\n{LOG_WITNESS}\n", id="slow_work"),
        pytest.param("--record buffered", f"{ID}[[witness]]\n{LOG_WITNESS}\n", id="buffered_log"),
    ],
)
def test_the_capacity_reaches_a_load_that_the_service_can_take(site, options, tables):
    command = "capacity --by rate --start 40 --highest 40 --duration 5s --require service>=95%"
    done = site.run(command, format_put(site.start_service(options)) + tables)
    assert_met(done)
    assert re.search(r"^Capacity: \D*40 requests", done.stdout, re.MULTILINE), done.stdout


def start_gateway(site):
    """Return the ports of a gateway and of its first replica."""
    first, second = (site.start_service(f"--name {name}") for name in ("first", "second"))
    return site.start_service(f"--upstream {first} {second}"), first


def test_a_failover_from_a_killed_replica(site):
    gateway, first = start_gateway(site)
    assert_met(site.run(FAULT, format_put(gateway) + format_crash(first)))


def test_a_brief_failover_is_repeated_until_it_is_proved(site):
    gateway, first = start_gateway(site)
    done = site.run(FAULT, format_put(gateway) + format_crash(first) + 'lasts = "1s"\nrecovers = "8s"\n')
    assert_met(done)
    assert re.search(r"was injected [2-9] times", done.stdout), done.stdout


def test_a_failover_from_a_killed_replica_behind_a_balancer(site):
    first, second = (site.start_service(f"--name {name}") for name in ("first", "second"))
    assert_met(site.run(FAULT, format_put(site.start_balancer("http", [first, second])) + format_crash(first)))


def test_a_failover_from_a_paused_replica(site):
    gateway, _first = start_gateway(site)
    fault = format_fault("kill -STOP $(cat first.pid)", "kill -CONT $(cat first.pid)")
    assert_met(site.run(FAULT, format_put(gateway) + fault + PROCESS))


def test_a_failover_from_a_process_of_the_file(site):
    gateway, _first = start_gateway(site)
    assert_met(site.run(FAULT.replace("broken", "first-pause"), format_put(gateway) + PROCESS))


def test_a_failover_that_the_answers_show(site):
    gateway, _first = start_gateway(site)
    request = '[request]\ncount_by = "/replica"\n'
    assert_met(site.run(FAULT, format_put(gateway) + request + format_fault("touch off.flag", "rm -f off.flag")))


@pytest.mark.parametrize("switch", ["flag_file", "remote_switch"])
def test_a_failover_that_nothing_shows_is_not_refuted(site, switch):
    gateway, _first = start_gateway(site)
    post = f"{PYTHON} -c \"import urllib.request as http; http.urlopen('http://127.0.0.1:{gateway}/{{}}', b'')\""
    commands = ("touch off.flag", "rm -f off.flag") if switch == "flag_file" else map(post.format, ("off", "on"))

    done = site.run(FAULT, format_put(gateway) + format_fault(*commands))

    assert done.returncode in (Exit.MET, Exit.INCONCLUSIVE), done.stdout
    if done.returncode == Exit.INCONCLUSIVE:
        assert "confirm_url" in done.stdout


MONITORS = {
    "url": 'url = "http://127.0.0.1:PORT/monitor"\nwhere = { "/replica-1" = "down" }',
    "log": 'log = "monitor.log"\ndown = "replica-1 is DOWN"\nup = "replica-1 is UP"',
}


@pytest.mark.parametrize("monitor", MONITORS.values(), ids=MONITORS)
def test_a_monitor(site, monitor):
    shutil.copy(forks.ROOT / "examples/replicas/replicas.py", site.folder)
    port, *_others = consecutive_ports(5)
    site.terminal.env["PORT"] = str(port)
    assert_met(site.terminal.run(sys.executable, "replicas.py", "start"))
    experiment = format_fault(f"{PYTHON} replicas.py stop replica-1", f"{PYTHON} replicas.py start replica-1")
    experiment += f"[monitor]\n{monitor.replace('PORT', str(port))}\n"
    assert_met(site.run("faults run broken --repeat 3", experiment))
