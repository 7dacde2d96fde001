"""Detection experiments as a user runs them: on a monitor with a known period, on the example, and on the suite."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import threading
import time
from html import unescape
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from experimento.exits import Exit
from tests.support.faulty_system import CHAOS, ROOT, Service, Terminal
from tests.support.waiting import consecutive_ports, wait_until

PERIOD, THRESHOLD = 200_000, 3  # microseconds, and consecutive failed polls
DRIFT = 50_000  # microseconds by which the observer's monotonic clock may differ from the wall clock
FAULT = "[[fault]]\nname = 'crash'\ninject = 'touch broken'\nundo = 'rm -f broken'\n"
LOG = """
[monitor]
log = 'monitor.log'
down = '{component} DOWN'
up = '{component} UP'
period = '200ms'
timeout = '60s'
"""


class PollingMonitor(threading.Thread):
    """Looks for the file `broken`, pausing PERIOD between polls, and keeps the times of its polls and reports."""

    def __init__(self, folder: Path) -> None:
        super().__init__(daemon=True)
        self.folder, self.stop = folder, threading.Event()
        self.polls: list[int] = []
        self.reports: list[tuple[int, int]] = []  # before and after writing each DOWN line
        self.write("UP")
        self.start()

    def write(self, state: str) -> None:
        log = self.folder / "monitor.log"
        if state == "UP" and log.exists():
            log.rename(log.with_suffix(f".{len(self.reports)}"))
        with log.open("a") as file:
            file.write(f"crash {state}\n")

    def run(self) -> None:
        failures = 0
        while not self.stop.wait(PERIOD / 1e6):
            self.polls.append(time.time_ns() // 1000)
            before, failures = failures, failures + 1 if (self.folder / "broken").exists() else 0
            if failures == THRESHOLD:
                self.write("DOWN")
                self.reports.append((self.polls[-1], time.time_ns() // 1000))
            elif before >= THRESHOLD and not failures:
                self.write("UP")


@pytest.fixture
def terminal(tmp_path):
    (tmp_path / "home").mkdir()
    return Terminal(tmp_path / "home", PATH=f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}")


@pytest.fixture
def service(tmp_path):
    running = Service(tmp_path / "shop")
    running.monitor = PollingMonitor(running.folder)
    yield running
    running.monitor.stop.set()
    running.stop()


def describe(service, tables):
    """Write an experiment file with a plain GET: no ids, witnesses or processes."""
    path = service.folder / "experiment.toml"
    path.write_text(
        f"name = 'shop'\n[put]\nurl = 'http://127.0.0.1:{service.server_port}/'\n[load]\nrate = 2\n{tables}"
    )
    return path


def read(path):
    return json.loads(path.read_text())


def test_measured_detection_times_agree_with_the_period_and_threshold(terminal, service):
    options = ("--repeat", 8, "--seed", 5, "--require", "detection_p50<60s", "--require", "misses==0")
    done = terminal.experimento("faults", "run", "crash", "--experiment", describe(service, FAULT + LOG), *options)
    assert done.returncode == Exit.MET, done.stdout
    assert "Fallos no detectados: 0 de 8\n" in done.stdout
    assert "✓ misses==0: cumple · observado: 0" in done.stdout
    (folder,) = terminal.runs.iterdir()
    (row,) = read(folder / "faults.json")["faults"]
    run = (folder / row["report"]).parent
    repetitions, monitor = read(run / "detection.json")["repetitions"], service.monitor
    assert len(repetitions) == len(monitor.reports) == 8
    for repetition, (polled, written) in zip(repetitions, monitor.reports, strict=True):
        failure = repetition["failure"]
        assert failure["at"] - failure["start"] >= (THRESHOLD - 1) * PERIOD - DRIFT
        # The report comes from the poll that the threshold predicts, and lies between the observer's two readings.
        assert polled <= [at for at in monitor.polls if at > failure["end"] + DRIFT][THRESHOLD - 1]
        assert failure["after"] - DRIFT <= written
        assert polled <= failure["at"] + DRIFT
    summary = read(run / "summary.json")
    assert (row["detection"], row["requirements"]) == (summary["detection"], summary["requirements"])
    assert (summary["detection"]["seed"], summary["detection"]["false_alarms"]["count"]) == (5, 0)
    assert summary["run"]["plan"]["planned"] == summary["requests"]["intended"]
    assert f'<a href="{row["report"]}"' in (folder / "faults.html").read_text()
    assert not (service.folder / "broken").exists()
    again = terminal.experimento("report", run, "--require", "detection_p95<60s")
    assert (again.returncode, "hacen falta 72 repeticiones" in again.stdout) == (Exit.INCONCLUSIVE, True)


def test_a_log_that_is_still_missing_after_one_fault_is_named(terminal, service):
    file = describe(service, FAULT + LOG.replace("monitor.log", "other.log").replace("60s", "1s"))
    done = terminal.experimento("faults", "run", "crash", "--experiment", file, "--require", "misses==0")
    assert done.returncode == Exit.INCONCLUSIVE, done.stdout
    assert "other.log" in done.stdout
    assert len(service.monitor.reports) == 1


def test_a_failed_injection_is_reported_and_undone(terminal, service):
    file = describe(service, FAULT.replace("touch broken", "touch broken; echo no such service; exit 1") + LOG)
    done = terminal.experimento("faults", "run", "crash", "--experiment", file, "--repeat", 2)
    assert (done.returncode, "no such service" in done.stdout) == (Exit.UNAVAILABLE, True), done.stdout
    assert not (service.folder / "broken").exists()


def test_an_interrupted_experiment_runs_the_undo_command(terminal, service):
    file = describe(service, FAULT + LOG.replace("DOWN", "NEVER"))
    words = [sys.executable, "-m", "experimento", "faults", "run", "crash", "--experiment", file]
    with subprocess.Popen(words, cwd=terminal.folder, env=terminal.env, stdout=subprocess.DEVNULL) as process:
        wait_until((service.folder / "broken").exists, 60)
        process.send_signal(signal.SIGTERM)
    assert process.returncode == Exit.INTERRUPTED
    wait_until(lambda: not (service.folder / "broken").exists(), 10)


def test_chaos_run_repeats_the_fault(terminal, service):
    file = describe(service, FAULT + LOG)
    shown = terminal.experimento(
        "faults", "show", "crash", "--experiment", file, "--repeat", 2, "--require", "misses==0"
    )
    (terminal.folder / "crash.json").write_text(shown.stdout)
    done = terminal.run(CHAOS, "--no-version-check", "run", "crash.json", HOME=str(terminal.folder))
    assert (done.returncode, "Tiempo de detección" in done.stdout) == (0, True), done.stdout


class Gateway(ThreadingHTTPServer):
    """A cache of 1.5 s before a replica that is down while the file `broken` exists, and for 2.6 s after that.

    /failover has a second replica. /monitor shows the file at once, and so reports "up" early. /echo quotes its URL.
    """

    def __init__(self, folder):
        super().__init__(("127.0.0.1", 0), GatewayHandler)
        self.folder, self.cached, self.ready, self.failures = folder, 0.0, 0.0, []

    def answer(self, path):
        now, is_broken = time.monotonic(), (self.folder / "broken").exists()
        self.ready = now + 2.6 if is_broken else self.ready
        if path == "/monitor":
            return 200, {"crash": "down" if is_broken else "up"}
        if path.startswith("/echo"):
            return 500, {"detail": f"{'no ' * 40}{path}"}
        if now > self.cached + 1.5 and (now >= self.ready or path == "/failover"):
            self.cached = now
        if now > self.cached + 1.5:
            self.failures.append(now)
            return 503, {}
        return 200, {}


class GatewayHandler(BaseHTTPRequestHandler):
    def do_GET(self):
        status, document = self.server.answer(self.path)
        self.send_response_only(status)
        self.end_headers()
        self.wfile.write(json.dumps(document).encode())


@pytest.fixture
def gateway(tmp_path):
    with Gateway(tmp_path) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        yield server
        server.shutdown()


def describe_gateway(gateway, path, tables):
    url, file = f"http://127.0.0.1:{gateway.server_port}", gateway.folder / "experiment.toml"
    file.write_text(f"name = 'cache'\n[put]\nurl = '{url}{path}'\n[load]\nrate = 20\n{tables.replace('URL', url)}")
    return file


@pytest.mark.parametrize(("path", "options", "code"), [("/cache", (), Exit.NOT_MET), ("/failover", ("--repeat", 1), 0)])
def test_failover_counts_as_masking_and_a_cache_does_not(terminal, gateway, path, options, code):
    monitor = "[monitor]\nurl = 'URL/monitor'\nwhere = { '/crash' = 'down' }\nperiod = '0.1s'\n"
    file = describe_gateway(gateway, path, f"{FAULT}{monitor}[require]\nthat = ['misses==0', 'masked>=95%']")
    done = terminal.experimento("faults", "run", "crash", "--experiment", file, *options)
    assert done.returncode == code, done.stdout
    (folder,) = terminal.runs.iterdir()
    (row,) = read(folder / "faults.json")["faults"]
    assert row["masked"]["total"] - row["masked"]["good"] == len(gateway.failures)
    assert len(row["detection"]["repetitions"]) < 5  # of the 20 that the cache's run plans
    assert ("✕ masked>=95%: no cumple" if code else "✓ masked>=95%: cumple") in done.stdout
    assert ("≈ se hicieron" in done.stdout) == bool(code)  # why the other requirement is undecided
    assert done.stdout.splitlines()[-1].startswith("Siguiente paso: ")
    answer = unescape((folder / "faults.html").read_text()).partition("<body>")[2].partition("</section>")[0]
    assert ("los clientes notan el fallo" if code else "de las peticiones no lo nota") in answer


def test_a_secret_that_a_monitor_or_a_command_repeats_is_in_no_output(terminal, gateway):
    terminal.env |= {"ADMIN_TOKEN": "canary-admin-0123456789", "MONITOR_KEY": "canary-monitor-0123456789"}
    tables = FAULT.replace("touch broken", "echo refused for ${ADMIN_TOKEN} >&2; exit 3")
    file = describe_gateway(
        gateway, "/", tables + "[monitor]\nurl = 'URL/echo/${MONITOR_KEY}'\ndown = 'DOWN'\nperiod = 0.1"
    )
    runs = [
        terminal.experimento("check", file),
        terminal.experimento("faults", "run", "crash", "--experiment", file, "--repeat", 1),
        terminal.experimento("faults", "run", "crash", "--experiment", file, "--duration", 10, "--require", "lost==0"),
    ]
    assert ["HTTP 500" in runs[0].stdout, "HTTP 500" in runs[1].stdout, "refused for" in runs[2].stdout] == [True] * 3
    assert not [done.args for done in runs if "canary" in done.stdout]
    assert not [path for path in gateway.folder.rglob("*") if path.is_file() and b"canary" in path.read_bytes()]


@pytest.mark.parametrize("exit_code", [0, 3])
def test_a_plain_word_of_any_command_is_in_no_file_of_a_run_and_on_no_page(terminal, gateway, exit_code):
    (gateway.folder / "admin.sh").write_text(f'echo "refused for $*" >&2\n[ "$2" != stop ] || exit {exit_code}\n')
    tables = """
[[fault]]
name = 'crash'
inject = 'touch broken; sh admin.sh trompeta stop api -p girasol'
undo = 'rm -f broken; SEED=violeta sh admin.sh "mi clarinete" start api'
confirm_command = 'sh admin.sh --user=amapola; test ! -e broken'
lasts = 0.5
[monitor]
command = 'sh admin.sh mandolina 2>&1'
down = 'DOWN'
"""
    file = describe_gateway(gateway, "/", tables)
    options = ("--experiment", file, "--duration", 4, "--require", "lost==0")
    for side in ("before", "after"):
        terminal.experimento("faults", "run", "crash", *options, "--runs", terminal.folder / "runs" / side)
    sides = [next((terminal.folder / "runs" / side).iterdir()) for side in ("before", "after")]
    terminal.experimento("compare", *sides)

    files = [path for path in (terminal.folder / "runs").rglob("*") if path.is_file()]
    stored = "".join(path.read_text("utf-8", "replace") for path in files)
    assert "sh admin.sh *** stop api -p ***" in stored
    assert ("refused for *** stop api -p ***" in stored) is bool(exit_code)
    assert not re.findall("trompeta|girasol|violeta|clarinete|amapola|mandolina", stored)


@pytest.fixture
def replicas(terminal):
    """The example's folder, with its services running."""
    folder = shutil.copytree(ROOT / "examples" / "replicas", terminal.folder / "replicas")
    terminal.env["PORT"] = str(consecutive_ports(5)[0])
    try:
        assert terminal.run("python", folder / "replicas.py", "start").returncode == 0
        yield folder
    finally:
        terminal.run("python", folder / "replicas.py", "stop")


@pytest.mark.parametrize("tactic", ["vote", "failover"])
def test_in_the_example_only_voting_masks_a_wrong_answer(terminal, replicas, tactic):
    terminal.env["TACTIC"] = tactic
    options = (
        "--experiment",
        replicas / "experiment.toml",
        "--rate",
        10,
        "--duration",
        "18s",  # a busy machine is slow to confirm the fault, whose 5 s count from then
        "--require",
        "masked>=50%",
    )
    done = terminal.experimento("faults", "run", "wrong-answer", *options)
    (folder,) = terminal.runs.iterdir()
    summary = read(folder / "wrong-answer" / "latest" / "summary.json")
    reasons = " ".join(each["reason"] for each in summary["requests"]["reasons"])
    assert done.returncode == (Exit.MET if tactic == "vote" else Exit.NOT_MET), done.stdout
    assert all(part in (folder / "faults.html").read_text() for part in (f"/{tactic} · 10 ", "componente: replica-1"))
    assert ("respuesta incorrecta" in reasons) == (tactic == "failover"), done.stdout
    assert (summary["masked"]["ratio"] > 0.5) == (tactic == "vote")
    answers = {row["value"]: row["periods"]["during"] for row in summary["count_by"]["rows"]}
    assert any(tally["unserved"] for tally in answers.values()) == (tactic == "failover")
    assert (list(answers) == ["replica-1"]) == (tactic == "failover")


def test_the_monitor_of_the_example_detects_a_paused_replica(terminal, replicas):
    options = ("--experiment", replicas / "experiment.toml", "--rate", 10, "--repeat", 2, "--require", "misses==0")
    advice = terminal.experimento("check", options[1]).stdout.splitlines()[-1]
    assert advice.endswith(f"faults run crash wrong-answer two-crashes --experiment {options[1]}")
    done = terminal.experimento("faults", "run", "replica-1-pause", *options)
    (folder,) = terminal.runs.iterdir()
    (row,) = read(folder / "faults.json")["faults"]
    assert row["detection"]["failures"]["seen"] == row["detection"]["recoveries"]["seen"] == 2, done.stdout
    for period in ("before", "during", "after"):
        assert sum(entry["periods"][period]["count"] for entry in row["count_by"]["rows"]) == row[period]["total"]
    assert row["count_by"] == read(folder / "replica-1-pause" / "latest" / "summary.json")["count_by"]


def test_the_suites_monitor_detects_the_receptors_outages_and_the_report_has_its_incidents(terminal):
    options = ("--rate", 30, "--repeat", 2, "--require", "misses==0")
    done = terminal.experimento("faults", "run", "receptor-down", *options)
    (folder,) = terminal.runs.iterdir()
    summary = read(folder / "receptor-down" / "latest" / "summary.json")
    assert summary["requirements"][0]["verdict"] == "met", done.stdout
    incidents = [entry for entry in summary["incidents"]["list"] if entry["source"] == "monitor"]
    for incident, repetition in zip(incidents, summary["detection"]["repetitions"], strict=True):
        assert incident["detected"] <= repetition["injected"] + repetition["detection"] + DRIFT
        assert incident["cause"] == "fallo simulado"
