"""A real system's own values are judged by each command, and the counts are those of its own record."""

import json
import sqlite3
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from experimento.exits import Exit
from tests.support.faulty_system import Terminal
from tests.support.manual import Page

PUT = 'put.url = "http://127.0.0.1:PORT/price"\nload = { rate = "100/s", duration = "2s" }\n'
LINE = r"line = 'fallback in (?P<value>\S+) ms'"
SOURCES = {
    "log": f"log = 'gateway.log'\n{LINE}",
    "listing": f"command = 'cat gateway.log'\n{LINE}",
    "followed": f"command = 'tail -n 0 -f gateway.log'\n{LINE}",
    "sql": "sql = 'SELECT *, ms AS Value FROM fallback'\ndatabase = 'sqlite:///gateway.db'",
}
REQUIRE = 'require.that = ["fallback_p95<100ms"]\n'
FILE = ("--experiment", "experiment.toml")


def describe_measure(source: str = "log") -> str:
    return f"[[measure]]\nname = 'fallback'\nunit = 'ms'\ndecimal = '.'\n{SOURCES[source]}\n"


class Gateway(ThreadingHTTPServer):
    """It records a time for each request: a slow one while the file `slow` exists."""

    request_queue_size = 256

    def __init__(self, folder: Path, port: int = 0) -> None:
        super().__init__(("127.0.0.1", port), Handler)
        self.folder = folder
        self.times = []
        self.lock = threading.Lock()
        self.database = sqlite3.connect(folder / "gateway.db", isolation_level=None, check_same_thread=False)
        self.database.executescript(
            "PRAGMA synchronous = OFF; CREATE TABLE fallback (id INTEGER PRIMARY KEY, ms REAL, seen DEFAULT 0);"
            "INSERT INTO fallback (ms) VALUES (5000)"
        )
        (folder / "gateway.log").write_text("fallback in 5000 ms\n" * 50)
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def __exit__(self, *exception):
        self.shutdown()
        self.server_close()
        self.database.close()

    def record(self) -> None:
        with self.lock, (self.folder / "gateway.log").open("a") as log:
            self.times.append((250.125 if (self.folder / "slow").exists() else 12.125) + len(self.times) % 7)
            log.write(f"fallback in {self.times[-1]} ms\n")
            self.database.execute("UPDATE fallback SET seen = 1 WHERE NOT seen")
            self.database.execute("INSERT INTO fallback (ms) VALUES (?)", self.times[-1:])

    def describe(self, text: str) -> Terminal:
        self.times.clear()
        (self.folder / "experiment.toml").write_text(text.replace("PORT", str(self.server_port)))
        return Terminal(self.folder)


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.record()
        self.send_response(200)
        self.end_headers()

    def log_message(self, *_args):
        pass


@pytest.fixture
def gateway(tmp_path):
    with Gateway(tmp_path) as server:
        yield server


def find_run(folder: Path) -> Path:
    return max(folder.glob("runs/**/summary.json"), key=lambda path: path.stat().st_mtime).parent.resolve()


def read_figures(folder: Path):
    (figures,) = json.loads((find_run(folder) / "summary.json").read_text())["measures"]
    return figures


@pytest.mark.parametrize("source", SOURCES)
def test_a_load_counts_each_new_value_once(gateway, source):
    done = gateway.describe(PUT + REQUIRE + describe_measure(source)).experimento("load", *FILE)

    figures = read_figures(gateway.folder)
    assert done.returncode == Exit.MET, done.stdout
    assert (figures["count"] + figures["unknown"], figures["percentiles"]["max"]) == (200, 1_000 * max(gateway.times))
    assert figures["unknown"] == 0 or source == "listing"  # whose first reading may have had several


def test_report_and_compare_treat_it_like_a_latency(gateway):
    terminal = gateway.describe(PUT + REQUIRE + describe_measure())
    (gateway.folder / "slow").touch()
    slow = terminal.experimento("load", *FILE)
    before = find_run(gateway.folder)
    (gateway.folder / "slow").unlink()
    terminal.experimento("load", *FILE)

    compared = terminal.experimento("compare", before, find_run(gateway.folder), "--anyway")
    lenient = terminal.experimento("report", before, "--require", "fallback_p95<1s", "--format", "csv")

    assert (slow.returncode, compared.returncode, lenient.returncode) == (Exit.NOT_MET, Exit.INCONCLUSIVE, Exit.MET)
    assert "(0 de 200) antes y 100 % (200 de 200) después" in " ".join(compared.stdout.split()), compared.stdout
    assert "measure,fallback,count,200" in lenient.stdout


def test_faults_run_judges_the_whole_run(gateway):
    fault = "[[fault]]\nname = 'slow'\ninject = 'touch slow'\nundo = 'rm slow'\nconfirm_command = 'test ! -e slow'\n"
    text = PUT.replace("2s", "10s") + REQUIRE + describe_measure() + fault

    done = gateway.describe(text).experimento("faults", "run", "slow", *FILE)

    assert (done.returncode, read_figures(gateway.folder)["count"]) == (Exit.NOT_MET, 1_000), done.stdout
    assert "El propio sistema informó" in (find_run(gateway.folder).parents[1] / "faults.html").read_text()


def test_without_put_a_load_only_reads_a_real_buffered_or_unbuffered_log(tmp_path):
    program = "import time\nwhile True:\n print('fallback in 12.5 ms', 'x' * 200); time.sleep(0.002)"
    (tmp_path / "experiment.toml").write_text(REQUIRE + describe_measure())
    environment = {name: value for name, value in Terminal(tmp_path).env.items() if name != "PYTHONUNBUFFERED"}
    for options, code in ((["-u"], Exit.MET), ([], Exit.INCONCLUSIVE)):
        with (
            (tmp_path / "gateway.log").open("w") as log,
            subprocess.Popen([sys.executable, *options, "-c", program], stdout=log, env=environment) as system,
        ):
            try:
                done = Terminal(tmp_path).experimento("load", *FILE, "--duration", "3s")
            finally:
                system.kill()

        assert done.returncode == code, done.stdout
    assert "PYTHONUNBUFFERED=1" in done.stdout


@pytest.mark.parametrize(
    ("text", "options", "message"),
    [
        (PUT + REQUIRE + describe_measure("sql").replace("Value", "ms"), (), "una columna «value»"),
        (PUT + REQUIRE + describe_measure("listing").replace("cat", "no-such-program"), (), "[[measure]] fallback"),
        (describe_measure(), (), "fallback_p95<100ms"),
        (REQUIRE + describe_measure(), ("--rate", "5/s"), "--rate habla de peticiones"),
    ],
)
def test_what_cannot_be_read_is_refused_before_any_request(gateway, text, options, message):
    done = gateway.describe(text).experimento("load", *FILE, *options)

    assert (done.returncode, gateway.times) == (Exit.USAGE, []), done.stdout
    assert message in " ".join(done.stdout.split())


@pytest.mark.parametrize(("mark", "verdict"), [("", Exit.INCONCLUSIVE), ("decimal = ','", Exit.NOT_MET)])
def test_values_that_may_all_be_thousands_are_not_met_by_a_guess(gateway, mark, verdict):
    """The gateway logs `12.125`, which is 12 s to a program that formats numbers in Spanish."""
    terminal = gateway.describe(PUT + REQUIRE + describe_measure().replace("decimal = '.'", mark))

    done = terminal.experimento("load", *FILE)

    assert done.returncode == verdict, done.stdout
    assert ('decimal = "."' in done.stdout) == (not mark)


@pytest.mark.page("tutorial-student", sections=["It records a value"], ports=[8000])
def test_the_tutorials_file_judges_a_gateway(page: Page):
    with Gateway(page.directory, page.ports[8000]):
        page.save("experiment.toml", "[[measure]]")
        checked = page.project.run("python -m experimento check experiment.toml")
        done = page.project.run("python -m experimento load --experiment experiment.toml")

    assert (checked.returncode, done.returncode) == (Exit.MET, Exit.MET), done.stdout + done.stderr
    assert "12.125" in checked.stdout
