"""Compare the CPU of `load` with that of Locust and, optionally, of another checkout's `load`.

Each runs as a whole command with its HTML report, without pauses, against an nginx that answers at once.
"""

import resource
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from benchmarks.scenarios import Plan, Say
from benchmarks.stand import BenchmarkFailed, Stand, free_port, is_listening, prepare_interpreter
from comun.installation import ROOT

_PACE = 12_500  # requests for each second of the plan
_LIMIT = 600  # timeout of one load, in seconds
_NGINX = """
daemon off; master_process off; pid nginx.pid;
events {{ worker_connections 60000; }}
http {{
    access_log access.log; keepalive_requests 100000000;
    client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
    server {{ listen 127.0.0.1:{port}; default_type application/json; return 200 '{{"ok": true}}'; }}
}}
"""
_LOCUSTFILE = """
import gevent, itertools
from locust import FastHttpUser, task

numbers = itertools.count(1)

class User(FastHttpUser):
    @task
    def get(self):
        self.client.get("/")
        if next(numbers) == {requests}:
            gevent.spawn(self.environment.runner.quit)
"""


@dataclass(frozen=True)
class Driven:
    """The result of one load from one generator."""

    round: int
    generator: str
    users: int
    requests: int  # by nginx's log
    seconds: float  # of the whole command
    cpu: float  # seconds


def in_turn(users: Sequence[int], beside: Path | None, plan: Plan, say: Say) -> Iterator[Driven]:
    """In each round, run the same load with every generator, each on a fresh stand."""
    checkouts = {"load": ROOT, "locust": None} | ({"beside": beside.resolve()} if beside else {})
    for number in range(1, plan.rounds + 1):
        for count in users:
            for name, checkout in checkouts.items():
                say(f"Ronda {number} de {plan.rounds}, usuarios: {count}, generador: {name}…")
                with Stand(name) as stand:
                    url = _start_nginx(stand)
                    command = _write_load(stand, checkout, url, count, max(1, plan.seconds * _PACE // count))
                    seconds, cpu = _time_command(stand, command, checkout or ROOT)
                    requests = (stand.directory / "access.log").read_bytes().count(b"\n")
                yield Driven(number, name, count, requests, seconds, cpu)


def _start_nginx(stand: Stand) -> str:
    if shutil.which("nginx") is None:
        raise BenchmarkFailed("Falta nginx. En Debian o Ubuntu: sudo apt install nginx · en macOS: brew install nginx")
    port = free_port()
    (stand.directory / "nginx.conf").write_text(_NGINX.format(port=port))
    stand.spawn("nginx", "nginx", "-p", str(stand.directory), "-c", "nginx.conf", "-e", "stderr")
    stand.wait_for(lambda: is_listening(port), "nginx", limit=10)
    return f"http://127.0.0.1:{port}"


def _write_load(stand: Stand, checkout: Path | None, url: str, users: int, requests_per_user: int) -> list[str]:
    """Write the file of a checkout's load, or of Locust's if there is no checkout. Return the command."""
    if checkout is None:
        (stand.directory / "locustfile.py").write_text(_LOCUSTFILE.format(requests=users * requests_per_user))
        options = f"--headless --only-summary --html report.html --host {url} --users {users} --spawn-rate {users}"
        return [sys.executable, "-m", "locust", *options.split()]
    (stand.directory / "experiment.toml").write_text(f'name = "nginx"\n[put]\nurl = "{url}/"\n')
    options = f"--experiment experiment.toml --threads {users} --requests {requests_per_user} --pause 0"
    return [prepare_interpreter(checkout), "-m", "experimento", "load", *options.split()]


def _time_command(stand: Stand, command: Sequence[str], checkout: Path) -> tuple[float, float]:
    """Return a command's duration and its CPU time, in seconds."""
    environment = stand.environment({"PYTHONPATH": str(checkout), "PYTHONDONTWRITEBYTECODE": ""})
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    started = time.monotonic()
    done = subprocess.run(
        command, env=environment, cwd=stand.directory, capture_output=True, text=True, check=False, timeout=_LIMIT
    )
    seconds = time.monotonic() - started
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    if done.returncode:
        raise BenchmarkFailed(f"{stand.contestant} terminó con {done.returncode}:\n{done.stdout}{done.stderr}")
    return seconds, after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
