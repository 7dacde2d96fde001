"""`--connections` chooses how an open load connects. The truth is each server's own log."""

import itertools
import json
import shutil
import socket
import ssl
import subprocess
import threading
import time
from contextlib import contextmanager
from http.server import HTTPServer

import pytest

from experimento.__main__ import run
from experimento.cli import capacity, faults, load
from experimento.exits import Exit
from tests.support.raw_server import answering, response
from tests.support.stub import Handler, serving
from tests.support.tls import certificate
from tests.support.waiting import free_port, missing, wait_until

KEEP = "--connections keep"


@pytest.fixture
def experiment(tmp_path):
    return Experiment(tmp_path)


class Experiment:
    """An experiment file, and the commands that use it."""

    def __init__(self, folder):
        self.file = folder / "experiment.toml"
        self.out = folder / "runs"

    def describe(self, url, more=""):
        self.file.write_text(f"name = 'a'\n[put]\nurl = '{url}'\n{more}", "utf-8")

    def run(self, command, options):
        return invoke(command, *options.split(), "--experiment", str(self.file), "--runs", str(self.out))

    def read(self, name):
        (path,) = {path.resolve() for path in self.out.rglob(name)}
        return json.loads(path.read_text("utf-8"))


def invoke(command, *words):
    return run(lambda **options: command.main(list(words), **options))


def list_hints(output):
    return [line for line in output.splitlines() if "Aviso" in line and KEEP in line]


def make_logging_handler(log):
    """Return a sound handler that logs the client's port and the status of each response."""

    class Logging(Handler):
        def do_GET(self):
            self.send_response(200)
            self.send_header("Content-Length", "0")
            self.end_headers()

        def log_request(self, code="-", size="-"):
            log.append((self.client_address[1], int(code)))

    return Logging


def count_served(log):
    return sum(code == 200 for _port, code in log)


def count_connections(log):
    return len({port for port, _code in log})


def load_server_that_leaves_the_body_unread(experiment, options, load_table=""):
    log = []

    class Careless(make_logging_handler(log)):
        def do_POST(self):
            self.do_GET()

    with serving("ok", Careless) as server:
        experiment.describe(server.url, f"method = 'POST'\nbody = 'a b '\n[load]\n{load_table}")
        return experiment.run(load.command, f"--duration 1s --require service>=80% {options}"), log


@pytest.mark.parametrize(("options", "load_table"), [(KEEP, "rate = '20/s'"), ("--rate 20/s", "connections = 'Keep'")])
def test_keep_finds_a_service_that_fails_on_reused_connections(experiment, capsys, options, load_table):
    code, log = load_server_that_leaves_the_body_unread(experiment, options, load_table)
    assert code == Exit.NOT_MET
    assert experiment.read("summary.json")["requests"]["accepted"] == count_served(log) < len(log)
    assert experiment.read("run.json")["connection_mode"] == "keep"
    output = capsys.readouterr().out
    assert KEEP in output
    assert not list_hints(output)


@pytest.mark.parametrize(("options", "load_table"), [("", ""), ("--connections replace", "connections = 'keep'")])
def test_replace_finds_a_service_that_fails_on_reused_connections(experiment, capsys, options, load_table):
    code, log = load_server_that_leaves_the_body_unread(experiment, f"--rate 20/s {options}", load_table)
    assert code == Exit.NOT_MET
    assert experiment.read("summary.json")["requests"]["accepted"] == count_served(log) < len(log)
    assert experiment.read("run.json")["connection_mode"] == "replace"
    assert not list_hints(capsys.readouterr().out)


@pytest.mark.extended
@pytest.mark.parametrize(
    ("options", "seconds", "failure"),
    [
        ("--rate 1/s --duration 12s", 0, response(status=500)),  # longer than any connection stays in a pool
        ("--rate 1/s --duration 12s", 0, b""),  # it looks like the race with a keep-alive timeout
        (f"--rate 1/s --duration 12s {KEEP}", 0, b""),
        ("--rate 10/s --duration 4s --arrivals poisson", 0, b""),
        ("--rate 20/s --duration 4s", 1, response(status=500)),  # twenty connections are open at once
    ],
)
def test_a_failure_on_each_reused_connection_is_found_at_any_rate(experiment, options, seconds, failure):
    def reply(request):
        time.sleep(seconds)
        return response() if request.idle is None else failure

    with answering(reply) as server:
        experiment.describe(server.url)
        assert experiment.run(load.command, options) == Exit.NOT_MET
    assert sum(request.idle is not None for request in server.received) > len(server.received) / 3


@pytest.mark.extended
def test_a_second_request_does_not_race_with_the_keep_alive_timeout(experiment):
    """With a timeout of 1 s and a round trip of 80 ms, a request that is sent from 0.92 s on meets the server's FIN."""

    class Impatient(make_logging_handler([])):
        timeout = 1
        answered = None

        def do_GET(self):
            self.close_connection = bool(self.answered) and time.monotonic() - self.answered > 0.92
            if not self.close_connection:
                super().do_GET()
            self.answered = time.monotonic()

    with serving("ok", Impatient) as server:
        experiment.describe(server.url)
        assert experiment.run(load.command, "--rate 62/min --duration 5s --require failed==0") == Exit.MET


@pytest.mark.parametrize("options", ["", KEEP])
def test_keep_is_not_advised_if_the_server_closes_each_connection(experiment, capsys, options):
    log = []

    class Closing(make_logging_handler(log)):
        protocol_version = "HTTP/1.0"

    with serving("ok", Closing) as server:
        experiment.describe(server.url)
        experiment.run(load.command, f"--rate 20/s --duration 0.3s {options}")
    assert count_connections(log) == len(log)
    assert not list_hints(capsys.readouterr().out)


def make_limiting_handler(log, admitted, refusal):
    """Return a handler that serves only the first `admitted` connections that carry a request."""

    class Limiting(make_logging_handler(log)):
        def do_GET(self):
            ports = list(dict.fromkeys([*(port for port, _code in log), self.client_address[1]]))
            if self.client_address[1] in ports[:admitted]:
                super().do_GET()
            elif refusal == "reset":
                log.append((self.client_address[1], None))
                self.reset()
            else:
                self.error(refusal)

    return Limiting


@pytest.mark.parametrize(("rate", "refusal"), [(20, "reset"), (40, "reset"), (40, "429")])
def test_a_load_whose_new_connections_failed_names_the_option(experiment, capsys, rate, refusal):
    log = []
    with serving("ok", make_limiting_handler(log, 7, refusal)) as server:
        experiment.describe(server.url)
        code = experiment.run(load.command, f"--rate {rate}/s --duration 1s")
    assert code == Exit.NOT_MET
    assert experiment.read("summary.json")["requests"]["accepted"] == count_served(log)
    (hint,) = list_hints(capsys.readouterr().out)
    assert "no admite tantas conexiones nuevas" in hint
    assert "limite las conexiones nuevas" in experiment.read("summary.json")["cause"]


def test_refusals_that_also_hit_a_served_connection_are_not_blamed_on_new_ones(experiment):
    numbers = itertools.count()
    with answering(lambda _request: response(status=503 if next(numbers) % 3 == 2 else 200)) as server:
        experiment.describe(server.url)
        assert experiment.run(load.command, "--rate 40/s --duration 0.5s") == Exit.NOT_MET
    assert "conexiones nuevas" not in json.dumps(experiment.read("summary.json"))


@pytest.mark.parametrize("schedule", ["--rate 50/s --duration 2s", "--replay {times}"])
def test_keep_passes_a_service_that_limits_new_connections(experiment, tmp_path, capsys, schedule):
    times = tmp_path / "times.txt"
    times.write_text("\n".join(str(number / 50) for number in range(100)), "utf-8")
    log = []
    with serving("ok", make_limiting_handler(log, 20, "reset")) as server:
        experiment.describe(server.url)
        code = experiment.run(load.command, f"{schedule.format(times=times)} --require service>=50% {KEEP}")
    assert (code, count_served(log)) == (Exit.MET, 100)
    output = capsys.readouterr().out
    assert not list_hints(output)
    (longer_load,) = (line for line in output.splitlines() if "--outage" in line and " load " in line)
    assert KEEP in longer_load


@contextmanager
def serving_tls_with_one_thread(folder, log):
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(*certificate(folder))

    class Alone(make_logging_handler(log)):
        def handle(self):
            super(Handler, self).handle()

    class SlowToAccept(HTTPServer):
        def get_request(self):
            connection, address = super().get_request()
            time.sleep(0.004)  # further requests come during the handshake, as on a slow machine
            return context.wrap_socket(connection, server_side=True), address

        def handle_error(self, request, client_address):
            """Ignore the clients that gave up."""

    with SlowToAccept(("127.0.0.1", 0), Alone) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield f"https://127.0.0.1:{server.server_port}/"
        finally:
            server.shutdown()


@pytest.mark.extended
@pytest.mark.parametrize(("options", "allowed"), [("", {Exit.MET, Exit.INCONCLUSIVE}), (KEEP, {Exit.MET})])
def test_a_tls_server_with_one_thread_is_not_refuted_by_its_few_new_connections(experiment, tmp_path, options, allowed):
    log = []
    with serving_tls_with_one_thread(tmp_path, log) as url:
        experiment.describe(url, "insecure = true\n")
        code = experiment.run(
            load.command, f"--rate 200/s --duration 10s --timeout 2s --require service>=85% {options}"
        )
    served_share = count_served(log) / 2_000  # a busy machine makes the server fail in truth
    if served_share >= 0.99:
        assert code in allowed
    elif served_share >= 0.85:
        assert code in {Exit.MET, Exit.INCONCLUSIVE}
    else:
        assert code in {Exit.NOT_MET, Exit.INCONCLUSIVE}


@contextmanager
def balancing(folder, replicas):
    """Run HAProxy in TCP mode before some servers, and yield its address."""
    if shutil.which("haproxy") is None:
        missing("haproxy is not installed: apt-get install haproxy")
    port = free_port()
    lines = ["defaults", "mode tcp", "timeout connect 30s", "timeout client 30s", "timeout server 30s"]
    lines += ["listen api", f"bind 127.0.0.1:{port}", "balance roundrobin"]
    lines += [f"server r{number} 127.0.0.1:{replica.server_port}" for number, replica in enumerate(replicas)]
    config = folder / "haproxy.cfg"
    config.write_text("\n".join(lines) + "\n", "utf-8")

    def is_listening():
        with socket.socket() as client:
            return client.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen(["haproxy", "-db", "-f", str(config)]) as haproxy:
        try:
            wait_until(is_listening, 5)
            yield f"http://127.0.0.1:{port}/status"
        finally:
            haproxy.terminate()


@pytest.mark.extended
@pytest.mark.parametrize(("failure", "rate"), [("error:500", 20), ("error:500", 200), ("reset", 200), ("hang", 200)])
def test_a_broken_replica_behind_haproxy_is_caught_by_default(experiment, tmp_path, failure, rate):
    with serving() as first, serving() as second, serving(failure) as broken:
        with balancing(tmp_path, [first, second, broken]) as url:
            experiment.describe(url)
            code = experiment.run(load.command, f"--rate {rate}/s --duration 4s --timeout 2s --require service>=90%")
        assert code == Exit.NOT_MET
        assert experiment.read("summary.json")["requests"]["accepted"] == first.served + second.served
        assert broken.served


@pytest.mark.parametrize(("options", "mode"), [((), "keep"), (("--connections", "replace"), "replace")])
def test_a_load_of_the_suite_replaces_its_connections_only_if_asked(experiment, options, mode):
    ports = set()

    class Suite(Handler):
        def ok(self):
            ports.add(self.client_address[1])
            super().ok()

    with serving("ok", Suite) as suite:
        words = ["--url", suite.url, "--rate", "10/s", "--duration", "1s", "--settle", "0s", *options]
        invoke(load.command, *words, "--runs", str(experiment.out))
    assert experiment.read("run.json")["connection_mode"] == mode
    assert (len(ports) >= 5) == (mode == "replace")


def test_a_closed_load_records_that_it_kept_its_connections_whatever_its_file_says(experiment):
    log = []
    with serving("ok", make_logging_handler(log)) as server:
        experiment.describe(server.url, "[load]\nrate = '5/s'\nconnections = 'replace'\n")
        experiment.run(load.command, "--threads 1 --requests 5 --pause 0.05")
    plan = experiment.read("run.json")
    assert (count_connections(log), plan["connection_mode"], plan["is_connection_mode_chosen"]) == (1, "keep", False)


@pytest.mark.parametrize(
    ("command", "options"),
    [(load.command, ""), (capacity.command, "--by threads"), (faults.command, "run nothing")],
)
def test_replace_is_refused_for_a_closed_load(experiment, capsys, command, options):
    experiment.describe("http://127.0.0.1:1/")
    assert experiment.run(command, f"{options} --connections replace") == Exit.USAGE
    assert "requiere una carga por ritmo" in capsys.readouterr().err


def test_the_option_is_refused_for_a_request_that_is_not_http(experiment, capsys):
    experiment.file.write_text("name = 'a'\n[put]\ncommand = 'true'\n", "utf-8")
    assert experiment.run(load.command, f"--rate 5/s {KEEP}") == Exit.USAGE
    assert "solo vale para una petición HTTP" in capsys.readouterr().err


@pytest.mark.extended
@pytest.mark.parametrize("options", ["", KEEP])
@pytest.mark.parametrize(
    ("command", "words"),
    [
        (capacity.command, "--by rate --start 20 --highest 20 --probes 1 --duration 1s"),
        (faults.command, "run nothing --rate 20/s --duration 10s"),
    ],
)
def test_capacity_and_faults_take_the_option(experiment, command, words, options):
    log = []
    with serving("ok", make_logging_handler(log)) as server:
        experiment.describe(server.url)
        assert experiment.run(command, f"{words} --require service>=80% {options}") == Exit.MET
    has_kept = count_connections(log) < len(log) / 4
    assert has_kept == bool(options)
