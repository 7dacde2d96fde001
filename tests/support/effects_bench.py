"""Run code in a worker or a web process that records effects, beside servers that know what really happened."""

import email
import json
import os
import signal
import subprocess
import sys
import textwrap
import threading
import uuid
from contextlib import ExitStack, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count
from pathlib import Path

import redis
from aiosmtpd.controller import Controller
from celery import Celery

from celery_accounting import faults, pause
from celery_accounting.effects import record
from experimento.journal.effects import add_file_parts
from tests.support import accounted, forks
from tests.support.servers import redis_server
from tests.support.waiting import free_port, wait_until

START = (accounted.ROOT / "celery_accounting" / "start_celery_accounting.pth").read_text()


class _HttpSink(BaseHTTPRequestHandler):
    """Answers with the status after `/status/`, and hangs up on `/reset`. It also takes S3's uploads."""

    protocol_version = "HTTP/1.1"

    def _answer(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.calls.append((self.command, self.path))
        if self.path == "/reset":
            self.close_connection = True
            return
        body = b"{}" if self.path.startswith("/json/") else b""
        if self.command == "POST" and "?upload" in self.path:
            body = f"<Result><UploadId>{uuid.uuid4().hex}</UploadId></Result>".encode()
        self.send_response(int(self.path[8:11]) if self.path.startswith("/status/") else 200)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("ETag", "1")
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_POST = do_PUT = do_PATCH = do_DELETE = _answer

    def handle(self):
        with suppress(ConnectionError):  # some clients do not wait for the answer
            super().handle()

    def log_message(self, *_arguments):
        pass


class _MailSink:
    def __init__(self):
        self.subjects = []

    async def handle_DATA(self, _server, _session, envelope):
        subject = email.message_from_bytes(envelope.content)["Subject"]
        if subject == "spam":
            return "554 Refused"
        self.subjects.append(subject)
        return "250 OK"


class Bench:
    """A folder with its servers and a lease."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self.folder, self.journal, self._stack, self._numbers = folder, folder / "journal", stack, count()
        self.journal.mkdir()
        self._mail = _MailSink()
        mail = Controller(self._mail, hostname="127.0.0.1", port=free_port())
        mail.start()
        stack.callback(mail.stop)
        self._http = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), _HttpSink))
        self._http.calls, self._http.daemon_threads = [], True
        threading.Thread(target=self._http.serve_forever, args=(0.05,), daemon=True).start()
        stack.callback(self._http.shutdown)
        port = free_port()
        stack.enter_context(redis_server(folder, port=port))
        self.redis = stack.enter_context(redis.Redis("127.0.0.1", port, db=2))
        self.constants = {
            "URL": f"http://127.0.0.1:{self._http.server_port}",
            "HTTP": ("127.0.0.1", self._http.server_port),
            "SMTP": ("127.0.0.1", mail.port),
            "REDIS": f"redis://127.0.0.1:{port}/2",
            "CLOSED": free_port(),
        }
        self.variables = accounted.environment(
            folder,
            BROKER_URL=f"redis://127.0.0.1:{port}/0",
            RESULT_URL=f"redis://127.0.0.1:{port}/1",
            CELERY_LOADER="celery_accounting.loader:Loader",
            CELERY_ACCOUNTING_PAUSES="1",
            NO_PROXY="127.0.0.1",
        )
        self.client = stack.enter_context(
            Celery(broker=self.variables["BROKER_URL"], backend=self.variables["RESULT_URL"], set_as_current=False)
        )
        # What the wheel's file does, for an environment that was made without it.
        (folder / "sitecustomize.py").write_text(START)
        self.lease = self.journal / pause.LEASE
        self.lease.write_text(uuid.uuid4().hex)
        stopped = threading.Event()
        threading.Thread(target=self._renew_lease, args=(stopped,), daemon=True).start()
        stack.callback(stopped.set)

    @property
    def mails(self):
        return self._mail.subjects

    @property
    def calls(self):
        return self._http.calls

    def start_worker(
        self, *options, app="tests.support.effects_app", python=sys.executable, is_cold=False, **variables
    ):
        argv = [python, "-m", "celery", "-A", app, "worker", "--without-mingle", *options]
        return self.start(argv, is_cold=is_cold, **variables)

    def start(self, argv, *, is_cold=True, **variables):
        """Start a process. With `is_cold`, it is a new interpreter that imports its own libraries."""
        start = subprocess.Popen if is_cold else forks.start_application
        with (self.folder / "output").open("ab") as output:
            process = start(
                argv,
                env=self.variables | variables,
                cwd=self.folder,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
        self._stack.callback(_stop, process)
        return process

    def write(self, body, setup=""):
        """Write a module whose function `run` has this body from line 2 on, and return its name."""
        name = f"case{next(self._numbers)}"
        constants = "".join(f"{key} = {value!r}\n" for key, value in self.constants.items())
        source = f"def run():\n{textwrap.indent(textwrap.dedent(body).strip(), '    ')}\n{constants}"
        (self.folder / f"{name}.py").write_text(source + textwrap.dedent(setup))
        return name

    def send(self, module, **options):
        return self.client.send_task("execute", [module], **options)

    def finish(self, sent):
        """Wait for a task, and return its result and its effects."""
        answer = sent.get(timeout=60, interval=0.01)
        assert "error" not in answer, answer["error"]
        wait_until(lambda: any(e.task == sent.id and e.kind == "finished" for e in accounted.events(self.journal)), 20)
        return answer["result"], self.read_effects(sent.id)

    def run(self, body, setup=""):
        """Run a body as a task, and return its effects."""
        return self.finish(self.send(self.write(body, setup)))[1]

    def start_web(self, body, setup="", **variables):
        """Run a body outside any task, in a new process."""
        module = self.write(body, setup)
        (self.folder / "serve.py").write_text("import importlib, sys\nimportlib.import_module(sys.argv[1]).run()\n")
        return self.start([sys.executable, "serve.py", module], **variables)

    def run_web(self, body, setup="", **variables):
        """Run a body outside any task, and return the operations of its process that ended."""
        process = self.start_web(body, setup, **variables)
        assert process.wait(60) == 0, (self.folder / "output").read_text()
        return [one for one in self.read() if one.has_ended and one.process.startswith(f"{process.pid}.")]

    def read(self):
        return [operation for operation in self._read_records() if operation.number != record.RUN_BOUNDARY]

    def read_ended_task(self, task):
        """Return the operations of a task with one run, whose writes to files have their parts."""
        run_end = self.wait_for_run_end(task)
        operations = [operation for operation in self.read() if operation.task == task]
        add_file_parts(operations, run_end)
        return operations

    def wait_for_run_end(self, task):
        def list_ends():
            boundaries = [one for one in self._read_records() if one.number == record.RUN_BOUNDARY]
            return [boundary for boundary in boundaries if boundary.task == task and boundary.has_ended]

        wait_until(list_ends, 60, step=0.005)
        (run_end,) = list_ends()
        return run_end

    def _read_records(self):
        paths = self.journal.glob(f"*{record.SUFFIX}")
        return [record.parse(line) for path in paths for line in path.read_bytes().split(b"\n")[:-1]]

    def read_effects(self, task):
        return [effect for one in self.read() if one.task == task and one.has_ended for effect in one.effects]

    def request_fault(self, task, site, fault="refused", *, occurrence=1, is_permanent=False, polling_tasks=()):
        """Ask for a fault in place of any earlier one, and return its token."""
        for path in self.journal.glob("pause-fault.*"):
            path.unlink(missing_ok=True)
        request = faults.FaultRequest(uuid.uuid4().hex, task, site, occurrence, fault, is_permanent, polling_tasks)
        pause.get_path(self.journal, faults.FAULT, "request").write_text(json.dumps(request._asdict()))
        return request.token

    def read_fault_log(self):
        path = pause.get_path(self.journal, faults.FAULT, "log")
        return [faults.parse_event(line) for line in path.read_bytes().splitlines()] if path.exists() else []

    def _renew_lease(self, stopped):
        while not stopped.wait(0.5):
            with suppress(FileNotFoundError):
                os.utime(self.lease)


def _stop(process):
    """Kill it with its children: a pool that is stopped just as a task ends may take 30 s to exit."""
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


@contextmanager
def open_bench(folder):
    with ExitStack() as stack:
        yield Bench(folder, stack)


def summarise(effects):
    """Return a text such as `sql add, mail add`."""
    return ", ".join(f"{effect.kind} {effect.action}" for effect in effects)


def is_harmless(repeat, earlier):
    """Return whether a repeated SET writes only values that were written before."""
    written = {(field, digest) for effect in earlier for field, digests in effect.values.items() for digest in digests}
    is_known = all(any((field, digest) in written for digest in digests) for field, digests in repeat.values.items())
    return repeat.action == "set" and is_known
