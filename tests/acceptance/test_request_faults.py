"""A real gateway's own faults are judged by its replies, and the counts are those of its own record."""

import json
import random
import shutil
import sys
import threading
from collections import Counter
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from experimento.exits import Exit
from tests.support.faulty_system import Terminal
from tests.support.manual import Page

PUT = 'put.url = "http://127.0.0.1:PORT/price?rid={id}"\nload = { rate = "100/s", duration = "4s" }\n'
LOGGED = r"""fault = [{ name = "error", log = "replica.log", line = 'error (?P<id>\S+)' }]""" + "\n"
UNSERVED = 'fault = [{ name = "error", unserved = true }]\n'
MONITOR = r"""monitor = { log = "errors.log", down = 'ERROR (?P<id>\S+)' }""" + "\n"
MASKED = 'require.that = ["masked>=90%"]\n'
RUN = ("faults", "run", "error", "--experiment", "experiment.toml")


class Gateway(ThreadingHTTPServer):
    """Its replica errs in 30 % of its attempts. It logs those, and the errors that it gives to a client."""

    request_queue_size = 256

    def __init__(self, folder: Path, port: int = 0) -> None:
        super().__init__(("127.0.0.1", port), Handler)
        self.folder = folder
        self.attempts = 20
        self.logs_every = 1  # of the errors that it gives
        self.record = Counter()
        self.draw = random.Random(1)
        self.lock = threading.Lock()
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def __exit__(self, *exception):
        self.shutdown()
        self.server_close()

    def answer(self, name: str) -> int:
        errors = next((attempt for attempt in range(self.attempts) if self.draw.random() >= 0.3), self.attempts)
        has_failed = errors == self.attempts
        self.record.update(requests=1, faults=errors, met=bool(errors), reached=has_failed)
        self.log("replica.log", f"error {name}\n" * errors)
        if has_failed and self.record["reached"] % self.logs_every == 0:
            self.record["alarms"] += 1
            self.log("errors.log", f"ERROR {name}\n")
        return 502 if has_failed else 200

    def log(self, name: str, text: str) -> None:
        with (self.folder / name).open("a") as file:
            file.write(text)

    def describe(self, text: str) -> Terminal:
        self.record.clear()
        (self.folder / "experiment.toml").write_text(text.replace("PORT", str(self.server_port)))
        return Terminal(self.folder)


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        with self.server.lock:
            status = self.server.answer(self.path.partition("rid=")[2])
        self.send_response(status)
        self.end_headers()

    def log_message(self, *_args):
        pass


@pytest.fixture
def gateway(tmp_path):
    with Gateway(tmp_path) as server:
        yield server


def find_summary(folder: Path) -> Path:
    return max(folder.glob("runs/**/summary.json"), key=lambda path: path.stat().st_mtime)


def read_summary(folder: Path):
    return json.loads(find_summary(folder).read_text())


def assert_counts_are_recorded(gateway):
    counts = read_summary(gateway.folder)["own_faults"]
    names = ("requests", "faults", "met", "reached")
    assert [counts[name] for name in names] == [gateway.record[name] for name in names]


def test_retries_mask_the_faults_and_compare_says_so(gateway):
    runs = []
    for gateway.attempts, code in ((1, Exit.NOT_MET), (20, Exit.MET)):
        terminal = gateway.describe(PUT + LOGGED + MASKED)
        done = terminal.experimento(*RUN)
        runs.append(find_summary(gateway.folder).parent)

        assert done.returncode == code, done.stdout
        assert_counts_are_recorded(gateway)
        sentence = "{faults} fallos en {met} peticiones; {reached} llegaron a un cliente".format_map(gateway.record)
        assert sentence in (runs[-1].parents[1] / "faults.html").read_text()
        again = terminal.experimento("report", runs[-1])
        assert (again.returncode, sentence in " ".join(again.stdout.split())) == (code, True), again.stdout

    compared = terminal.experimento("compare", *(run.parents[1] for run in runs), "--changed", "code")
    assert "De las peticiones con fallo, las servidas fueron 0" in " ".join(compared.stdout.split()), compared.stdout


def test_masking_and_a_monitor_are_judged_in_one_run(gateway):
    monitor = MONITOR.replace("errors.log", "replica.log").replace("ERROR", "error")
    done = gateway.describe(PUT + LOGGED + monitor).experimento(
        *RUN, "--require", "masked>=90%", "--require", "misses==0"
    )

    assert done.returncode == Exit.MET, done.stdout
    assert_counts_are_recorded(gateway)


@pytest.mark.parametrize(("logs_every", "code"), [(1, Exit.MET), (2, Exit.NOT_MET)])
def test_each_error_that_a_client_saw_is_one_fault(gateway, logs_every, code):
    gateway.attempts, gateway.logs_every = 1, logs_every

    done = gateway.describe(PUT + UNSERVED + MONITOR).experimento(*RUN)

    assert done.returncode == code, done.stdout
    failures = read_summary(gateway.folder)["detection"]["failures"]
    assert (failures["seen"], failures["seen"] + failures["missed"]) == (
        gateway.record["alarms"],
        gateway.record["reached"],
    )


@pytest.mark.parametrize("tables", [LOGGED + MASKED, UNSERVED + MONITOR], ids=["logged", "unserved"])
def test_an_exported_experiment_gives_the_same_verdict(gateway, tables):
    gateway.attempts = 20 if LOGGED in tables else 1
    terminal = gateway.describe(PUT + tables)
    (gateway.folder / "fault.json").write_text(terminal.experimento("faults", "show", *RUN[2:]).stdout)
    chaos = shutil.which("chaos", path=Path(sys.executable).parent)

    done = terminal.run(chaos, "--no-version-check", "--settings", "none.yaml", "run", "fault.json")

    assert (done.returncode, read_summary(gateway.folder)["verdict"]) == (0, "met"), done.stdout
    assert "no concluyente" not in done.stdout


@pytest.mark.parametrize(
    ("tables", "message"),
    [
        (PUT + LOGGED.replace(r"(?P<id>\S+)", "") + MASKED, r"line = 'error (?P<id>\S+)'"),
        (PUT.replace("{id}", "1") + LOGGED + MASKED, "?rid={id}"),
        (PUT + LOGGED + 'require.that = ["misses==0"]', "[monitor]"),
        (PUT + UNSERVED + MONITOR + MASKED, "todo fallo llega a un cliente"),
        (PUT + UNSERVED, "«unserved» necesita"),
        (UNSERVED + MONITOR, "«unserved» necesita"),
        (PUT + UNSERVED.replace("true", 'true, lasts = "1s"') + MONITOR, "quite «lasts»"),
        (LOGGED, "falta [put]"),
    ],
)
def test_what_cannot_be_judged_is_refused_before_any_request(gateway, tables, message):
    done = gateway.describe(tables).experimento(*RUN)

    assert (done.returncode, gateway.record["requests"]) == (Exit.USAGE, 0), done.stdout
    assert message in " ".join(done.stdout.split())


def test_check_refuses_masking_without_ids(gateway):
    done = gateway.describe(PUT.replace("{id}", "1") + LOGGED + MASKED).experimento("check", "experiment.toml")

    assert (done.returncode, "?rid={id}" in done.stdout) == (Exit.NOT_MET, True), done.stdout


@pytest.mark.page(
    "tutorial-student", sections=["It retries its own errors", "It logs the errors that clients see"], ports=[8000]
)
def test_the_tutorials_files_judge_a_gateway(page: Page):
    command = "python -m experimento faults run error --experiment experiment.toml --duration 10s"
    with Gateway(page.directory, page.ports[8000]) as gateway:
        for part, gateway.attempts, options in (("masked", 20, " --rate 200/s"), ("unserved", 2, "")):
            page.save("experiment.toml", part)
            assert page.project.run("python -m experimento check experiment.toml").returncode == Exit.MET
            done = page.project.run(command + options)
            assert done.returncode == Exit.MET, done.stdout + done.stderr
