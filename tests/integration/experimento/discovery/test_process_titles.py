"""`init` writes the `start` of a real worker and a real granian whose command lines and environments are erased."""

import importlib.util
import os
import shlex
import signal
import socket
import subprocess
import sys
from contextlib import ExitStack, suppress

import psutil
import pytest

from experimento.journal.worker_records import read_workers
from experimento.processes.pids import find_pids
from experimento.system.reading import read_system
from tests.support import forks
from tests.support.accounted import ROOT
from tests.support.servers import redis_server
from tests.support.waiting import free_port, wait_until

pytestmark = [pytest.mark.extended, pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")]
# What the package does on Linux, for an environment without it. proc(5) lists the addresses as fields 48 to 51.
SETPROCTITLE = """
import ctypes, os
def setproctitle(title):
    os.environ.update(os.environ)  # this copies them elsewhere
    with open("/proc/self/stat") as file:
        start, _, _, end = map(int, file.read().rpartition(")")[2].split()[45:49])
    ctypes.memmove(start, title.encode().ljust(end - start, b"\\0"), end - start)
"""
WITHOUT_COPY = "import ctypes; ctypes.CDLL.memfd_create = lambda *_: -1"  # as on macOS
SHOP = """
import json, os, celery
app = celery.Celery("shop", broker=os.environ["BROKER_URL"])
assert os.environ["SHOP_KEY"] == "canary"

@app.task
def work(): pass

def web(environ, start_response):
    start_response("200 OK", [("Content-Type", "application/json")])
    return [json.dumps({"id": work.delay().id}).encode()]
"""


class Shop:
    def __init__(self, folder, stack):
        self.folder, self.port, self.processes = folder, free_port(), []
        (folder / "shop.py").write_text(SHOP)
        if not importlib.util.find_spec("setproctitle"):
            (folder / "setproctitle.py").write_text(SETPROCTITLE)
        broker_port = free_port()
        stack.enter_context(redis_server(folder, port=broker_port))
        self.terminal = {**os.environ, "PYTHONPATH": f"{ROOT}:{os.environ.get('PYTHONPATH', '')}"}
        self.variables = {
            "CELERY_LOADER": "celery_accounting.loader:Loader",
            "BROKER_URL": f"redis://127.0.0.1:{broker_port}/0",
            "SHOP_KEY": "canary",
        }
        stack.callback(self.stop)

    def start(self, commands, **variables):
        options = {"cwd": self.folder, "env": self.terminal | variables, "start_new_session": True}
        self.processes = [subprocess.Popen(["/bin/sh", "-c", command], **options) for command in commands]
        wait_until(self._is_ready, 15, step=0.1)

    def _is_ready(self):
        with socket.socket() as client:
            is_serving = client.connect_ex(("127.0.0.1", self.port)) == 0
        return is_serving and any(worker.is_alive for worker in read_workers([self.folder]))

    def stop(self):
        for process in self.processes:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()

    def run(self, *words, **variables):
        done = forks.run([sys.executable, "-m", "experimento", *words], cwd=self.folder, env=self.terminal | variables)
        assert done.returncode == 0, done.stdout + done.stderr
        return " ".join((done.stdout + done.stderr).split())

    def discover(self, **variables):
        output = self.run("init", "--force", "--curl", f"curl -X POST http://127.0.0.1:{self.port}/", **variables)
        tables = read_system(self.folder / "experiment.toml", variables.get).tables.process
        return output, [table for table in tables if table.name != "broker"]


@pytest.fixture
def shop(tmp_path):
    with ExitStack() as stack:
        yield Shop(tmp_path, stack)


def test_the_written_commands_start_both_again_and_no_secret_is_recorded(shop):
    (shop.folder / "sitecustomize.py").write_text(WITHOUT_COPY)
    shop.terminal["PYTHONPATH"] += f":{shop.folder}"
    python = f"exec {shlex.quote(sys.executable)} -m"
    worker = f"{python} celery -A shop worker -c 1 --without-mingle --logfile 'the worker.log'"
    shop.start([worker, f"{python} granian --interface wsgi --port {shop.port} shop:web"], **shop.variables)
    assert not any("SHOP_KEY" in psutil.Process(process.pid).environ() for process in shop.processes)

    output, tables = shop.discover()
    assert tables == []
    assert output.count("setproctitle ha borrado el valor de SHOP_KEY.") == 2, output
    assert "exporte esas variables" in output

    output, tables = shop.discover(CELERY_LOADER=shop.variables["CELERY_LOADER"])
    assert (len(tables), output.count("le faltan estas variables: SHOP_KEY.")) == (2, 2), output

    output, tables = shop.discover(SHOP_KEY="canary")
    assert [table.name for table in tables] == ["worker", "web"], output
    assert "arranque la aplicación con CELERY_ACCOUNTING_PAUSES=1" in output
    assert (shop.folder / "experiment.toml").read_text().count("SHOP_KEY=${SHOP_KEY}") == 2
    for path in (shop.folder / "experiment.toml", *shop.folder.glob("celery-accounting/*")):
        assert "canary" not in path.read_text()

    shop.stop()
    (shop.folder / "sitecustomize.py").unlink()
    shop.start([table.start for table in tables])
    assert [find_pids(table, shop.folder)[0] for table in tables] == [process.pid for process in shop.processes]
    shop.run("check", "experiment.toml")

    output, tables = shop.discover()  # now the agent keeps a copy
    assert "setproctitle" not in output
    assert ["canary" in table.start for table in tables] == [True, True]
    assert "canary" not in (shop.folder / "experiment.toml").read_text()
