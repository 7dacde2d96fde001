"""`capacity`, with no option but the experiment file, finds the capacity of real servers."""

import json
import os
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from tests.support.limited_services import Clerks, make_accepting, make_queueing, serving

pytestmark = pytest.mark.extended

ROOT = Path(__file__).parents[4]
CAPACITIES = {"queueing": 40, "refusing": 60, "slow": 50, "accepting": 30, "one_thread": 10}
WITNESS = "[request]\nid.json = '/id'\n[[witness]]\nfile = 'done.log'\n"


@contextmanager
def serving_with_one_thread(seconds):
    class Slow(BaseHTTPRequestHandler):
        def do_GET(self):
            time.sleep(seconds)
            self.wfile.write(b"HTTP/1.0 200 OK\r\nContent-Length: 0\r\n\r\n")

    class Server(HTTPServer):
        request_queue_size = 2_048

        def handle_error(self, request, client_address):
            """Ignore the clients that gave up."""

    with Server(("127.0.0.1", 0), Slow) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/"
        finally:
            server.shutdown()


@pytest.fixture(scope="module")
def searches(tmp_path_factory):
    """Start all the searches at once, since they mostly wait. Yield the process and the folder of each."""
    folders = {name: tmp_path_factory.mktemp(name) for name in CAPACITIES}
    servers = {
        "queueing": serving(make_queueing(Clerks(2, 0.05))),
        "refusing": serving(make_queueing(Clerks(3, 0.05), longest_wait=0.2)),
        "slow": serving(make_queueing(Clerks(100, 2.0))),
        "accepting": serving(make_accepting(Clerks(3, 0.1), folders["accepting"] / "done.log")),
        "one_thread": serving_with_one_thread(0.1),
    }
    with ExitStack() as stack:
        started = {}
        for name, folder in folders.items():
            url = stack.enter_context(servers[name])
            text = f"name = 'a'\n[put]\nurl = '{url}'\n{WITNESS if name == 'accepting' else ''}"
            (folder / "a.toml").write_text(f"{text}[require]\nthat = ['service>=95%']\n", "utf-8")
            command = [sys.executable, "-m", "experimento", "capacity", "--experiment", "a.toml"]
            environment = {**os.environ, "PYTHONPATH": str(ROOT)}
            output = stack.enter_context((folder / "output.txt").open("wb"))
            process = stack.enter_context(
                subprocess.Popen(command, cwd=folder, env=environment, stdout=output, stderr=subprocess.STDOUT)
            )
            stack.callback(process.kill)
            started[name] = process, folder
        yield started


@pytest.mark.timeout(900)
@pytest.mark.parametrize("name", CAPACITIES)
def test_the_capacity_is_within_fifteen_per_cent_of_the_truth(searches, name):
    process, folder = searches[name]
    code = process.wait()
    output = (folder / "output.txt").read_text("utf-8")
    assert code == 0, output
    (path,) = folder.glob("runs/*/capacity.json")
    result = json.loads(path.read_text("utf-8"))
    assert (result["unit"], result["proven"]) == ("rate", pytest.approx(CAPACITIES[name], rel=0.15)), output
    assert max(probe["served"] for probe in result["probes"]) <= 1.15 * CAPACITIES[name], output
