"""An `inject` that breaks nothing, on a Flask server under its reloader."""

import json
import re
import subprocess
import sys
from contextlib import suppress
from unittest.mock import ANY

import psutil
import pytest
import requests

from experimento.exits import Exit
from experimento.runs.detection import read_signs
from tests.acceptance.conftest import ROOT
from tests.integration.experimento.discovery.test_init_curl import experimento
from tests.support.faulty_system import Terminal
from tests.support.raw_server import answering, response
from tests.support.waiting import free_port, wait_until

SERVER = "import flask\napp = flask.Flask(__name__)\napp.get('/')(lambda: 'ok')\napp.run(port={port}, debug=True)\n"
RECIPE = re.search(r"`(kill -9 .*?)` and `python (.*?)`", (ROOT / "docs" / "tutorial-student.md").read_text())
KILL = RECIPE[1]
START = f"'{sys.executable}' {RECIPE[2]}"


def is_up(url):
    with suppress(requests.ConnectionError):
        return requests.get(url, timeout=30).ok
    return False


@pytest.fixture
def payments(tmp_path):
    port = free_port()
    url = f"http://127.0.0.1:{port}/"
    (tmp_path / "payments.py").write_text(SERVER.format(port=port))
    try:
        subprocess.run(["/bin/sh", "-c", START], cwd=tmp_path, check=True)
        wait_until(lambda: is_up(url), 60)
        yield url
    finally:
        for process in psutil.process_iter():
            with suppress(psutil.Error):
                if process.cwd() == str(tmp_path) and "payments.py" in " ".join(process.cmdline()):
                    process.kill()


def run_fault(folder, url, *options, **keys):
    """Run a fault beside a monitor that always says "up"."""
    fault = "".join(f"{key} = {json.dumps(value)}\n" for key, value in {"name": "crash", "lasts": "2s", **keys}.items())
    with answering(response(b"up")) as monitor:
        tables = (
            f"[put]\nurl = '{url}'\n[monitor]\nurl = '{monitor.url}'\nperiod = 0.1\ntimeout = 1\n[[fault]]\n{fault}"
        )
        (folder / "experiment.toml").write_text(f"name = 'homework'\n{tables}")
        words = ("--experiment", str(folder / "experiment.toml"), "--rate", "30/s", "--require", "masked>=50%")
        code, output = experimento(folder, "faults", "run", "crash", *words, "--repeat", "2", *options)
    return code, " ".join(output.rpartition("Veredicto:")[2].split())


def test_the_tutorials_recipe_kills_and_restarts_a_server_under_a_reloader(tmp_path, payments):
    code, answer = run_fault(tmp_path, payments, inject=KILL, undo=START, confirm_url=payments)
    assert code == Exit.NOT_MET, answer
    assert "se inyectó 2 veces" in answer
    assert "los clientes notan el fallo" in answer
    assert is_up(payments)
    (plan,) = (json.loads(path.read_text()) for path in tmp_path.rglob("crash/2*/run.json"))
    assert plan["fault"] == {"name": "crash", "action": "command", "arguments": {}, "lasts": 2, "is_repeated": True}
    assert {"key": "fault.inject", "item": "crash", "value": KILL, "digest": ANY} in plan["experiment_file"]
    assert "payments.py" in plan["system_files"]["digests"]


def test_the_run_stops_at_the_first_injection_that_kills_only_the_reloader(tmp_path, payments):
    keys = {"inject": "kill -9 $(cat payments.pid); echo inject >> steps", "undo": "echo undo >> steps"}
    code, answer = run_fault(tmp_path, payments, **keys, confirm_url=payments.replace("http", "tcp"), recovers=2)
    assert code == Exit.UNAVAILABLE
    assert "no rompió nada" in answer
    assert (tmp_path / "steps").read_text().split() == ["inject", "undo"]


@pytest.mark.parametrize(
    ("command", "error", "was_injected"),
    [("false", "falla antes de «inject»", False), ("test ! -e broken", "el fallo sigue activo", True)],
)
def test_a_component_must_work_before_the_fault_and_after_it(tmp_path, payments, command, error, was_injected):
    code, answer = run_fault(
        tmp_path, payments, inject="touch broken", undo="true", confirm_command=command, recovers=1
    )
    assert (code, (tmp_path / "broken").exists()) == (Exit.UNAVAILABLE, was_injected)
    assert error in answer


@pytest.mark.parametrize(
    ("options", "keys", "exit_code", "masking"),
    [
        (["--require", "misses==0"], {}, Exit.INCONCLUSIVE, "no concluyente"),
        ([], {}, Exit.INCONCLUSIVE, "no concluyente"),
        (["--require", "misses==0"], {"confirm_command": "test ! -e broken"}, Exit.NOT_MET, "cumple"),
    ],
)
def test_a_fault_that_nothing_showed_decides_nothing(tmp_path, payments, *, options, keys, exit_code, masking):
    code, answer = run_fault(tmp_path, payments, *options, inject="touch broken", undo="rm broken", **keys)
    assert code == exit_code, answer
    assert f"masked>=50%: {masking}" in answer
    assert bool(re.search("nada mostró que «inject» rompiera algo: .*confirm_url =", answer)) is not bool(keys)
    assert ("eso demuestra" in answer) is bool(keys)
    page = next(tmp_path.glob("runs/*/faults.html")).read_text()
    marks = re.findall(r'<rect class="injected" [^>]* y="(-\d+)" [^>]* height="(\d+)"', page)
    assert [int(y) + int(height) < 0 for y, height in marks] == [True, True]  # above the requests


def test_killing_only_the_reloader_is_no_sign_and_stops_the_repetitions(tmp_path, payments):
    inject = "kill -9 $(cat payments.pid) || true"
    code, answer = run_fault(tmp_path, payments, "--repeat", "20", inject=inject, undo="true", lasts="1s")
    assert code == Exit.INCONCLUSIVE, answer
    (summary,) = tmp_path.rglob("crash/2*/summary.json")
    assert {sign["code"] for sign in read_signs(summary.parent)} <= {"closed", "closed_late"}
    # Another test's load may delay a request. The count of three then restarts.
    has_stray_sign = bool(json.loads(summary.read_text())["fault_signs"])
    repetitions = "[3-9]" if has_stray_sign else "3"
    assert re.search(f"se hicieron {repetitions} de 20 repeticiones: nada mostró", answer), answer
    assert is_up(payments)


SLOW_STOP = """
import http.server, os, signal, sys, threading
signal.signal(signal.SIGTERM, lambda *_: threading.Timer(2, os._exit, [0]).start())
http.server.HTTPServer(("127.0.0.1", int(sys.argv[1])), http.server.SimpleHTTPRequestHandler).serve_forever()
"""


@pytest.mark.parametrize("key", ["confirm_url = '{url}'", "[[process]]\nname = 'web'\npid_file = 'web.pid'"])
def test_a_graceful_shutdown_does_not_count_against_the_monitor(tmp_path, key):
    port = free_port()
    url = f"http://127.0.0.1:{port}/"
    with subprocess.Popen([sys.executable, "-c", SLOW_STOP, str(port)], cwd=tmp_path) as server:
        try:
            wait_until(lambda: is_up(url), 60)
            (tmp_path / "web.pid").write_text(str(server.pid))
            (tmp_path / "monitor.py").write_text(
                "import socket, time\nwhile True:\n    time.sleep(0.1)\n"
                f"    print('DOWN' if socket.socket().connect_ex(('127.0.0.1', {port})) else 'UP', flush=True)\n"
            )
            (tmp_path / "slow.py").write_text(SLOW_STOP)
            undo = f"'{sys.executable}' slow.py {port} >/dev/null 2>&1 & echo $! > web.pid"
            (tmp_path / "experiment.toml").write_text(
                f"[monitor]\ncommand = \"'{sys.executable}' monitor.py\"\ndown = 'DOWN'\nup = 'UP'\nperiod = 0.1\n"
                f"[[fault]]\nname = 'stop'\ninject = 'kill $(cat web.pid)'\nundo = {json.dumps(undo)}\n"
                + key.format(url=url)
            )
            words = ("--experiment", str(tmp_path / "experiment.toml"), "--require", "detection_p95<1500ms")
            code, output = experimento(tmp_path, "faults", "run", "stop", *words, "--repeat", "2")
        finally:
            server.kill()
            with suppress(psutil.Error):
                psutil.Process(int((tmp_path / "web.pid").read_text())).kill()

    assert code == Exit.INCONCLUSIVE, output
    (path,) = tmp_path.rglob("stop/2*/detection.json")
    for failure in (repetition["failure"] for repetition in json.loads(path.read_text())["repetitions"]):
        assert failure["start"] < failure["last_working"] < failure["at"]
        assert failure["end"] >= failure["start"] + 2_000_000  # a lower bound that the server sets


def test_an_interrupt_during_a_drain_undoes_the_fault_only_once_the_server_has_stopped(tmp_path):
    """An earlier `undo` would find the port taken, and the server would then stay down."""
    (tmp_path / "up").touch()
    (tmp_path / "experiment.toml").write_text(
        "[put]\ncommand = 'true'\n[load]\nrate = '2/s'\nduration = '4s'\n"
        "[[fault]]\nname = 'stop'\ninject = 'true'\nundo = 'touch up undone'\nconfirm_command = 'test -e up'\n"
    )
    terminal = Terminal(tmp_path)
    words = [sys.executable, "-m", "experimento", "faults", "run", "stop", "--experiment", "experiment.toml"]
    with subprocess.Popen(words, cwd=tmp_path, env=terminal.env, stdout=subprocess.PIPE, text=True) as command:
        try:
            wait_until(lambda: any(terminal.runs.glob("*/stop/*/draining")), 120)
            command.terminate()
            assert any("termine de pararse" in line for line in command.stdout)
            assert not (tmp_path / "undone").exists()
            (tmp_path / "up").unlink()
            assert command.wait(60) == Exit.INTERRUPTED
        finally:
            command.kill()
    assert (tmp_path / "up").exists()
