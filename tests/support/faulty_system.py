"""Small systems to inject faults into: an HTTP service with a witness file, and a Celery application."""

import os
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import psutil

from tests.support import forks
from tests.support.waiting import wait_until

ROOT = Path(__file__).resolve().parents[2]
CHAOS = Path(sys.executable).with_name("chaos")

CELERY_APP = """
import os, time
import celery_accounting
from celery import Celery

celery_accounting.install(folder="journals")
app = Celery("shop", broker=os.environ["SHOP_BROKER"])

@app.task(name="work")
def work(seconds):
    time.sleep(seconds)
"""


class Terminal:
    """Runs commands as a user would, in a folder that is not the checkout."""

    def __init__(self, folder: Path, **variables: str) -> None:
        self.folder, self.var_dir, self.runs = folder, folder / "var", folder / "runs"
        kept = {name: value for name, value in os.environ.items() if name not in ("EXPERIMENT", "BROKER_URL")}
        # PYTHONPATH stands for the .pth file that `make` writes into the checkout's venv.
        own = {"PYTHONPATH": str(ROOT), "VAR_DIR": str(self.var_dir), "RUNS_DIR": str(self.runs)}
        self.env = kept | own | variables

    def run(self, *words: object, cwd: Path | None = None, **variables: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            list(map(str, words)), cwd=cwd or self.folder, env=self.env | variables, stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False,
        )  # fmt: skip

    def experimento(self, *words: object) -> subprocess.CompletedProcess[str]:
        return self.fork("-m", "experimento", *words)

    def fork(self, *words: object, cwd: Path | None = None, **variables: str) -> subprocess.CompletedProcess[str]:
        """Like `run`, for the arguments of `python`."""
        argv = [sys.executable, *words]
        return forks.run(argv, cwd=cwd or self.folder, env=self.env | variables, stderr=subprocess.STDOUT)


class Service(ThreadingHTTPServer):
    """Accepts `GET /ID`, and appends the id to `effects.txt`. Its "worker" is a process that only sleeps."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        self.folder = folder
        effects = folder / "effects.txt"
        effects.touch()

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                with effects.open("a") as file:
                    file.write(self.path[1:] + "\n")
                self.send_response(200)
                self.send_header("Content-Length", "0")
                self.end_headers()

            def log_message(self, *_args: object) -> None:
                pass

        super().__init__(("127.0.0.1", 0), Handler)
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()
        (folder / "worker.sh").write_text("echo $$ > worker.new; mv worker.new worker.pid; exec sleep 600\n")
        self._first = subprocess.Popen(["sh", "worker.sh"], cwd=folder)
        wait_until((folder / "worker.pid").exists, timeout=30)

    def describe(self, tables: str) -> Path:
        """Write its experiment file, with these further tables."""
        path = self.folder / "experiment.toml"
        path.write_text(
            f"name = 'shop'\n[put]\nurl = 'http://127.0.0.1:{self.server_port}/{{id}}'\n"
            "[[witness]]\nfile = 'effects.txt'\n"
            f"[[process]]\nname = 'worker'\npid_file = 'worker.pid'\nstart = 'sh worker.sh'\n{tables}"
        )
        return path

    def stop(self) -> None:
        self.shutdown()
        self.server_close()
        self._first.kill()
        self._first.wait()
        kill_recorded(self.folder / "worker.pid")


def kill_recorded(pid_file: Path) -> None:
    """Kill the process that a fault started again."""
    try:
        psutil.Process(int(pid_file.read_text())).kill()
    except (FileNotFoundError, psutil.NoSuchProcess):
        return
