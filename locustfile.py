"""Generate load with Locust, from several processes or machines. Each worker writes the experiment's records.

    locust -f locustfile.py --headless -H http://127.0.0.1:5000 -u 1000 -r 200 -t 30s
    locust -f locustfile.py --headless -H http://127.0.0.1:5000 -u 1000 -r 200 -t 30s --master --expect-workers 2
    locust -f locustfile.py --worker        (twice; on another machine with --master-host)

When the test ends, the master judges the records in its run folder and exits with the experiment's exit code. If
workers ran on other machines, copy their records into that folder and run `python -m experimento report` to merge and
judge them all.
"""

import os
import socket
from datetime import datetime
from pathlib import Path
from typing import Any, TextIO

from comun import dependencies

dependencies.refuse_old_python()

import click
import gevent
import geventhttpclient.client
from gevent.pool import Group
from geventhttpclient.client import HTTPClientPool
from locust import FastHttpUser, between, events, task
from locust.argument_parser import LocustArgumentParser
from locust.contrib.fasthttp import LocustBadStatusCode
from locust.env import Environment
from locust.rpc import Message
from locust.runners import MasterRunner, WorkerRunner

from comun import files
from comun.clock import Clock
from comun.config.settings import Settings, apply_env_files
from comun.descriptors import raise_socket_limit
from comun.errors import AccessDenied
from comun.i18n import language
from comun.i18n.language import _
from experimento.exits import Exit
from experimento.output.progress import make_console
from experimento.reports.judge_folder import judge_folder
from experimento.reports.run_report import print_report
from experimento.runs import records
from experimento.runs.models import RunPlan
from experimento.runs.records import RUNS, Record, RequestOutcome
from experimento.system.evidence.interface import make_evidence
from experimento.system.reading import System
from experimento.system.request.answers import Answer, read_answer
from experimento.system.suite import load_suite_system
from experimento.workload.client import classify_error
from experimento.workload.run import choose_settle_limits, reconcile_run

language.start([])  # use the environment's language; the imports below translate texts at import time


TIMEOUT = 10.0  # seconds


class Recorder:
    """Writes this process's request records as they are produced. Does nothing until a test starts."""

    def __init__(self) -> None:
        self.clock = Clock()
        self.under_way = Group()
        self._file: TextIO | None = None
        self._started = 0
        self.system: System | None = None
        self.headers: dict[str, str] = {}

    def start(self, folder: Path, *, writes: bool) -> None:
        """Start a test. With `writes`, this process makes requests and opens a records file of its own."""
        self._started = self.clock.now()
        if writes:
            folder.mkdir(parents=True, exist_ok=True)
            path = folder / f"records-{socket.gethostname()}-{os.getpid()}.jsonl"
            self._file = files.open_text(path, "a", buffering=1)

    def add(self, record: Record) -> None:
        """Append one record to the file."""
        if self._file is not None:
            records.write_records(self._file, [record])

    def end(self, host: str, users: int) -> RunPlan:
        """Wait for the outstanding requests, close the file and return the run's metadata."""
        self.under_way.join(TIMEOUT)
        if self._file is not None:
            self._file.close()
            self._file = None
        return {
            "version": records.VERSION,
            "model": "locust",
            "threads": users,
            "url": self.system.shown_url if self.system else None,
            "timeout": TIMEOUT,
            "started": self._started,
            "ended": self.clock.now(),
            "interrupted": False,
            "warnings": [],
        }


recorder = Recorder()


# Disable the silent retry on a broken connection: one record would cover two requests (decision 0017).
geventhttpclient.client._may_retry_after_send_error = lambda _method: False


class Client(FastHttpUser):
    """A simulated user that makes requests, pausing about a second after each response."""

    wait_time = between(0.5, 1.5)  # the jitter spreads out users that start together
    # Users share a connection pool, so that thousands of them stay within the file descriptor limit.
    client_pool = HTTPClientPool(
        concurrency=raise_socket_limit(), connection_timeout=TIMEOUT, network_timeout=TIMEOUT, insecure=True
    )

    @task
    def ask(self) -> None:
        """Make one request in a separate greenlet, so that it is recorded even if Locust kills this user."""
        recorder.under_way.spawn(self._ask).join()

    def _ask(self) -> None:
        intended = recorder.clock.now()
        headers = recorder.headers
        assert recorder.system  # noqa: S101 - a test has begun
        url = recorder.system.tables.put.url  # not Locust's host plus a path: the host may end in a slash
        with self.client.get(url, name="/status", headers=headers, catch_response=True, allow_redirects=False) as got:
            outcome, check_id, code, reached, reason = read(got)
            got.success() if outcome is RequestOutcome.ACCEPTED else got.failure(reason)
        sent = intended if reached else None
        recorder.add(Record(check_id, intended, sent, recorder.clock.now(), outcome, code, reason))


def read(got: Any) -> tuple[RequestOutcome, str | None, int | None, bool, str | None]:
    """Return a response's outcome, check id, HTTP status, whether it may have reached the service, and failure reason.

    A connect timeout cannot be distinguished from a read timeout here, so after either the check may exist.
    """
    error = got.request_meta["exception"]
    if error is None or isinstance(error, LocustBadStatusCode):
        assert recorder.system  # noqa: S101 - a test has begun
        answer = Answer(got.status_code, got.content or b"")
        outcome, check_id, reason = read_answer(answer, recorder.system.tables.request)
        return outcome, check_id, got.status_code, True, reason
    reached = not isinstance(error, ConnectionRefusedError | socket.gaierror)
    outcome, reason = classify_error(error, TIMEOUT, reached=reached)
    return outcome, None, None, reached, reason


@events.init_command_line_parser.add_listener
def add_options(parser: LocustArgumentParser, **__: Any) -> None:
    """Add the `--run-folder` option, which the master passes on to its workers."""
    parser.add_argument(
        "--run-folder",
        env_var="LOCUST_RUN_FOLDER",
        default="",
        help=_("Carpeta en que cada proceso escribe sus registros; por omisión, una nueva en runs/."),
    )


@events.init.add_listener
def prepare(**__: Any) -> None:
    """Refresh gevent's cached clock, which is stale after the imports and is used to time `--run-time`."""
    gevent.sleep(0)


@events.test_start.add_listener
def start(environment: Environment, **__: Any) -> None:
    """Create the run folder (master or standalone process) and open the records file (any process with users)."""
    apply_env_files()
    options = environment.parsed_options
    if not options.run_folder:
        options.run_folder = str(records.make_folder(RUNS, "locust", datetime.now().astimezone()).resolve())
    recorder.start(Path(options.run_folder), writes=not isinstance(environment.runner, MasterRunner))
    recorder.system = load_suite_system(Settings.load(), environment.host or "")
    token = recorder.system.tables.put.token
    recorder.headers = {"Authorization": f"Bearer {token}"} if token else {}


@events.test_stop.add_listener
def stop(environment: Environment, **__: Any) -> None:
    """Close the records file. The master or standalone process then reconciles and judges the run."""
    runner = environment.runner
    options = environment.parsed_options
    if isinstance(runner, MasterRunner):
        stop_workers(runner)
    plan = recorder.end(environment.host, runner.target_user_count)
    if isinstance(runner, WorkerRunner):
        return
    folder = Path(options.run_folder)
    options.run_folder = ""  # the next test started from the web UI gets a new folder
    try:
        settings = Settings.load()
        system = load_suite_system(settings, environment.host)
        evidence = make_evidence(system, settings)
        settle = choose_settle_limits(system, settings)
        completed = records.read_records(folder)  # of every worker
        reconcile_run(folder, plan, completed, evidence, make_console(), settle=settle)
        summary = judge_folder(folder, ())
    except AccessDenied as exc:
        click.echo(str(exc), err=True)
        environment.process_exit_code = int(Exit.DENIED)
        return
    print_report(summary)
    click.echo()
    click.echo(_("Informe: {path}", path=folder / "report.html"))
    environment.process_exit_code = int(Exit(summary["exit"]))


def stop_workers(runner: MasterRunner) -> None:
    """Stop the workers and wait until each has closed its records file.

    In headless mode, Locust stops its workers only after the `test_stop` event, and does not wait for them.
    """
    for client in runner.clients.all:
        runner.server.send_to_client(Message("stop", None, client.id))
    with gevent.Timeout(TIMEOUT + 5, False):
        while runner.user_count:
            gevent.sleep(0.1)


@events.quitting.add_listener
def end(environment: Environment, **__: Any) -> None:
    """Judge a test ended by Ctrl-C or SIGTERM now, because Locust reads the exit code before it stops the runner."""
    if environment.runner and not isinstance(environment.runner, WorkerRunner):
        environment.runner.stop()
