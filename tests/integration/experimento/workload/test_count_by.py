"""A load with `[request] count_by` counts what a real server answered, and its stored run gives the same counts."""

import json
import sys
from collections import Counter
from http.server import BaseHTTPRequestHandler, HTTPServer
from itertools import cycle
from threading import Thread

import pytest

from tests.support import forks

SECRET = "k9-Zq81-canary"  # noqa: S105 - made up
REPLIES = {  # by the row that must count it; None closes the connection
    "a": (200, '{"by": "a", "data": {"replica": 1}}'),
    "b": (503, '{"by": "b"}'),
    "with ***": (200, json.dumps({"by": f"with {SECRET}"})),
    "#2 with ***": (200, '{"by": "with ***"}'),
    "r" * 60 + "… (+1)": (200, json.dumps({"by": "r" * 60 + "1"})),
    "#2 " + "r" * 60 + "… (+1)": (200, json.dumps({"by": "r" * 60 + "2"})),
    "absent": (200, "{}"),
    "not_json": (502, "<h1>Bad gateway</h1>"),
    "no_response": None,
}


@pytest.fixture
def server():
    """Yield the URL of a server that gives each reply in turn, and its own count of them."""
    sent = Counter()
    turns = cycle(REPLIES.items())

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            row, reply = next(turns)
            sent[row] += 1
            if reply:
                self.send_response_only(reply[0])
                self.end_headers()
                self.wfile.write(reply[1].encode())

    with HTTPServer(("127.0.0.1", 0), Handler) as httpd:
        Thread(target=httpd.serve_forever, args=(0.01,), daemon=True).start()
        yield f"http://127.0.0.1:{httpd.server_port}/", sent
        httpd.shutdown()


def run_command(*words):
    return forks.run([sys.executable, "-m", "experimento", *map(str, words)]).stdout


def test_the_counts_are_the_servers_own_and_no_file_has_the_secret(server, tmp_path):
    url, sent = server
    file = tmp_path / "experiment.toml"
    file.write_text(
        f'name = "shop"\n[put]\nurl = "{url}"\nmethod = "POST"\ntoken = "{SECRET}"\n[request]\ncount_by = "/by"\n'
    )
    runs = tmp_path / "runs"
    output = run_command("load", "--experiment", file, "--runs", runs, "--threads", 1, "--requests", 20, "--pause", 0)
    counts = json.loads((runs / "latest" / "summary.json").read_text())["count_by"]
    assert {row["value"] or row["no_value"]: row["whole"]["count"] for row in counts["rows"]} == sent
    assert "b 3 (3 sin servir)" in " ".join(output.split())
    assert json.loads(run_command("report", runs / "latest", "--format", "json"))["count_by"] == counts
    assert not [path for path in (runs / "latest").iterdir() if SECRET in path.read_text()]


@pytest.mark.parametrize(
    ("pointer", "advice"),
    [
        ("data.replica", "como /data/replica"),
        ("$.data[0].replica", "como /data/0/replica"),
        ("/data.replica", "(sin ese campo). Pruebe con /data/replica"),
        ("/data", "(un objeto o una lista). Pruebe con /data/replica"),
    ],
)
def test_check_corrects_a_pointer_that_matches_nothing(server, tmp_path, pointer, advice):
    file = tmp_path / "experiment.toml"
    file.write_text(f'name = "shop"\n[put]\nurl = "{server[0]}"\nmethod = "POST"\n[request]\ncount_by = "{pointer}"\n')
    done = forks.run([sys.executable, "-m", "experimento", "check", str(file)])
    assert advice in " ".join((done.stdout + done.stderr).split())
