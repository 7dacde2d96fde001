"""Real services whose answers and logs can be read in two ways get no false verdict, and the advice decides."""

import json
import re
import sys
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count

import pytest

from experimento.exits import Exit
from tests.support.faulty_system import Terminal

pytestmark = pytest.mark.extended
LOAD = ("load", "--experiment", "experiment.toml", "--threads", "2", "--requests", "30", "--pause", "0")
OWN_FAULTS = ("faults", "run", "errs", "--experiment", "experiment.toml", "--duration", "3s")


@contextmanager
def serving(answer):
    """`answer` takes the path, and returns a status and a JSON body."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            status, document = answer(self.path)
            body = json.dumps(document).encode()
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def do_POST(self):
            self.do_GET()

        def log_message(self, *_arguments):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


@pytest.fixture
def run(tmp_path):
    def run_file(text, *words):
        (tmp_path / "experiment.toml").write_text(f'name = "shop"\n{text}\n', encoding="utf-8")
        done = Terminal(tmp_path).experimento(*words)
        return done.returncode, " ".join(done.stdout.split())

    return run_file


def fail_every_third(sound, failure):
    numbers = count()
    return lambda _path: (200, sound if next(numbers) % 3 else failure)


def test_a_graphql_error_is_not_served_and_the_cause_quotes_it(run):
    failure = {"data": None, "errors": [{"message": "database is busy"}]}
    with serving(fail_every_third({"data": {"order": 7}}, failure)) as url:
        text = f'[put]\nurl = "{url}"\nmethod = "POST"\nbody = {{ query = "{{ order }}" }}'
        code, output = run(text, *LOAD, "--require", "service>=90%")

    assert code == Exit.NOT_MET, output
    assert re.search(r"Causa: .* 20 de 60 .*database is busy", output)


def test_a_mark_is_inconclusive_only_where_it_matters_and_each_advised_line_decides(run):
    with serving(fail_every_third({"ok": True}, {"ok": False, "error": "no replica"})) as url:
        text = f'[put]\nurl = "{url}"\n[request]\n'
        code, output = run(text, *LOAD, "--require", "service>=90%")
        assert code == Exit.INCONCLUSIVE, output
        assert "20 respuestas aceptadas señalan un error" in output
        refusing, accepting = re.search(r"\[request\] (where = \{.+?\}).+?(where = \{\})", output).groups()

        assert run(text + refusing, *LOAD, "--require", "service>=90%")[0] == Exit.NOT_MET
        assert run(text + accepting, *LOAD, "--require", "service>=90%")[0] == Exit.MET
        assert run(text, *LOAD, "--require", "service>=30%")[0] == Exit.MET


def test_a_marked_request_without_work_is_not_called_lost(run, tmp_path):
    numbers = count()

    def answer(path):
        if next(numbers) % 3 == 1:
            return 200, {"ok": False}
        with (tmp_path / "done.txt").open("a") as file:
            file.write(path[1:] + "\n")
        return 200, {"ok": True}

    with serving(answer) as url:
        text = f'[put]\nurl = "{url}/{{id}}"\n[[witness]]\nfile = "done.txt"\n[request]\n'
        options = (*LOAD, "--settle", "4s", "--require", "lost==0")
        code, output = run(text, *options)
        assert code == Exit.INCONCLUSIVE, output
        assert run(text + 'where = { "/ok" = true }', *options)[0] == Exit.MET
        assert run(text + "where = {}", *options)[0] == Exit.BROKEN


class Queue:
    """Accepts numbered jobs, and shows each one's `state`. An unknown job has the state `unknown`, or is a 404."""

    def __init__(self, state, unknown=None):
        self.state, self.unknown, self.numbers, self.jobs = state, unknown, count(1), set()

    def __call__(self, path):
        if path == "/jobs":
            self.jobs.add(job := str(next(self.numbers)))
            return 202, {"id": job}
        job = path.rpartition("/")[2]
        if job in self.jobs:
            return 200, {"state": self.state}
        return (200, {"state": self.unknown}) if self.unknown and job.isdigit() else (404, {})


@pytest.mark.parametrize(
    ("queue", "where", "code", "words"),
    [
        (Queue("PENDING", "PENDING"), "", Exit.INCONCLUSIVE, 'where = { "/state" = "SUCCESS" }'),
        (Queue("PENDING", "PENDING"), "where = {}", Exit.INCONCLUSIVE, "confirm"),
        (Queue("queued"), "", Exit.INCONCLUSIVE, 'where = { "/state" = "done" }'),
        (Queue("queued"), "where = {}", Exit.MET, "comprobado id por id"),
        (Queue("shipped"), "", Exit.MET, "comprobado id por id"),
        (Queue("SUCCESS", "PENDING"), 'where = { "/state" = "SUCCESS" }', Exit.MET, "comprobado id por id"),
    ],
)
def test_a_url_witness_proves_only_what_it_tells_from_unfinished_and_unknown_jobs(run, queue, where, code, words):
    with serving(queue) as url:
        text = f'[put]\nurl = "{url}/jobs"\n[request.id]\njson = "/id"\n[[witness]]\nurl = "{url}/jobs/{{id}}"\n{where}'
        result = run(text, *LOAD, "--settle", "1s", "--require", "lost==0")

    assert result[0] == code, result[1]
    assert words in result[1]


@pytest.mark.parametrize("command", ["echo done 7 1>&2", "(echo done 7 1>&2) | grep done"])
def test_a_witness_that_prints_only_on_stderr_gets_the_advice(run, command):
    with serving(lambda _path: (200, {})) as url:
        text = f'[put]\nurl = "{url}/{{id}}"\n[[witness]]\ncommand = "{command}"'
        code, output = run(text, *LOAD, "--settle", "1s", "--require", "lost==0")

    assert code == Exit.INCONCLUSIVE
    assert "2>&1" in output


def test_losses_after_a_witness_fell_silent_say_so(run, tmp_path):
    numbers = count()

    def answer(path):
        if next(numbers) < 10:
            with (tmp_path / "done.txt").open("a") as file:
                file.write(path[1:] + "\n")
        return 200, {}

    with serving(answer) as url:
        text = f'[put]\nurl = "{url}/{{id}}"\n[[witness]]\nfile = "done.txt"'
        code, output = run(text, *LOAD[:3], "--rate", "10/s", "--duration", "3s", "--settle", "5s")

    assert code == Exit.BROKEN, output
    assert re.search(r"Causa: .*enmudeció a las \d\d:\d\d:\d\d UTC", output)


def describe_own_faults(program, tmp_path):
    """Return a file whose faults a Python program prints, while it writes their alarms to `voter.log`."""
    (tmp_path / "engine.py").write_text(program, encoding="utf-8")
    return f"""
[[fault]]
name = "errs"
command = '"{sys.executable}" -u engine.py'
line = '(?P<id>\\d+) errs'
[monitor]
log = "voter.log"
down = 'alarm (?P<id>\\d+)'
[require]
that = ["misses<10%"]
"""


def test_misses_after_the_monitor_fell_silent_say_so(run, tmp_path):
    program = """
import itertools, time
start = time.time()
for number in itertools.count():
    print(number, "errs")
    if time.time() < start + 3.5:
        print("alarm", number, file=open("voter.log", "a"), flush=True)
    time.sleep(0.05)
"""
    code, output = run(describe_own_faults(program, tmp_path), *OWN_FAULTS[:-1], "5s")

    assert code == Exit.NOT_MET, output
    assert re.search(r"«\[monitor\]» enmudeció a las \d\d:\d\d:\d\d UTC", output)


@pytest.mark.parametrize("line", ["y", "7 errs"])
def test_a_flood_ends_the_run_by_name(run, tmp_path, line):
    program = f"import sys\nwhile True: sys.stdout.write('{line}\\n' * 100_000)"
    code, output = run(describe_own_faults(program, tmp_path), *OWN_FAULTS)

    assert code == Exit.UNAVAILABLE, output
    assert re.search(r"python\S*» da demasiadas líneas", output)
