"""Measure how much the recording of effects slows a task that has ten, during a proof.

    python -m celery_proof.benchmarks.effects_cost [--rounds N] [--tasks N]

Two workers take turns. Both have the opt-in and a lease, and one has `CELERY_ACCOUNTING_EFFECTS=0`. The servers are on
this host. In the first row they answer at once, which is the worst case. In the second, the two HTTP calls and the mail
take LATENCY each, as a service on another host does.
"""

import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import click
import numpy as np
from aiosmtpd.controller import Controller
from celery import Celery

from benchmarks.accounting_cost import row, running
from celery_accounting import pause
from celery_accounting.effects.record import RUN_BOUNDARY, SUFFIX, parse
from comun.installation import ROOT
from experimento.supervision import broker as embedded
from experimento.supervision.broker import find_free_port
from experimento.supervision.probes import Probes

EFFECTS = 10
LATENCY = 0.02  # seconds


class _MailSink:
    async def handle_DATA(self, *_arguments: object) -> str:
        time.sleep(_Sink.latency)
        return "250 OK"


class _Sink(BaseHTTPRequestHandler):
    latency = 0.0

    def do_POST(self) -> None:
        time.sleep(self.latency)
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_arguments: object) -> None:
        pass


@click.command(context_settings={"show_default": True})
@click.option("--rounds", default=5, type=click.IntRange(1))
@click.option("--tasks", default=60, type=click.IntRange(1), help="For each worker in a round.")
def main(rounds: int, tasks: int) -> None:
    """Measure and print a table."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # stop the child processes, as on Ctrl-C
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        broker = embedded.prepare(Path(folder), find_free_port())
        server = stack.enter_context(subprocess.Popen(broker.argv, stdout=subprocess.DEVNULL))
        stack.callback(server.terminate)
        mail = Controller(_MailSink(), hostname="127.0.0.1", port=find_free_port())
        mail.start()
        stack.callback(mail.stop)
        http = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), _Sink))
        threading.Thread(target=http.serve_forever, daemon=True).start()
        stack.callback(http.shutdown)
        while not Probes(broker.url, "").broker_answers():
            time.sleep(0.05)
        variables = {"BROKER_URL": broker.tcp_url, "SMTP_PORT": str(mail.port), "HTTP_PORT": str(http.server_port)}
        print("| services answer | without | recorded | ratio (95 %) | an effect |\n| --- | --- | --- | --- | --- |")
        for name, _Sink.latency in (("at once", 0.0), (f"in {LATENCY * 1000:.0f} ms", LATENCY)):
            costs = [one_round(Path(tempfile.mkdtemp(dir=folder)), variables, tasks) for _ in range(rounds)]
            print(row(name, np.array(costs), EFFECTS), flush=True)


def one_round(folder: Path, variables: dict[str, str], tasks: int) -> list[float]:
    """Return the median seconds of the task's body, without and with the recording."""
    lease = folder / pause.LEASE
    lease.write_text("salt")
    common = {
        "PYTHONPATH": str(ROOT),
        "CELERY_LOADER": "celery_accounting.loader:Loader",
        "CELERY_ACCOUNTING_DIR": str(folder),
        "CELERY_ACCOUNTING_PAUSES": "1",
        "PYTHONWARNINGS": "ignore",  # Celery's about root
    }
    url = variables["BROKER_URL"]
    seconds = []
    with ExitStack() as stack, Celery(broker=url, backend=url) as app:
        for side in "01":
            code = (
                f"from celery_proof.benchmarks.effects_tasks import serve; serve({str(folder / side)!r}, 'side{side}')"
            )
            environment = os.environ | variables | common | {"CELERY_ACCOUNTING_EFFECTS": side}
            stack.enter_context(running(code, environment))
        for number in range(tasks + 1):
            if time.time() - lease.stat().st_mtime > 1:
                lease.touch()
            seconds.append([app.send_task("order", [number], queue=f"side{side}").get(60) for side in "01"])
    (path,) = folder.glob(f"*{SUFFIX}")
    records = map(parse, path.read_bytes().splitlines())
    operations = [record for record in records if record.number != RUN_BOUNDARY]  # a run's end repeats its file writes
    recorded = sum(len(operation.effects) for operation in operations if operation.has_ended and operation.task)
    if recorded != EFFECTS * (tasks + 1):
        sys.exit(f"The task does not have {EFFECTS} recorded effects.")
    return list(np.median(seconds[1:], axis=0))  # the first task is for warming up


if __name__ == "__main__":
    main()
