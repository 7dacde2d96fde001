"""Run a rebuilt bug in either form, with its worker, web server and beat, and prove it."""

import json
import shlex
import shutil
import subprocess
import sys
from contextlib import ExitStack, contextmanager

import psutil

from celery_proof.diagnosis import history
from celery_proof.tests.support.crashed import CrashedApp
from celery_proof.tests.support.shops.sinks import Sinks
from tests.support import forks
from tests.support.postgres import create_database
from tests.support.waiting import free_port, wait_until

_KIT = shlex.join([sys.executable, "-c", "from celery_proof.tests.support.bugs.kit import main; main()"])
_CELERY = f"{shlex.quote(sys.executable)} -m celery -A bug"
_WORKER = f"exec {_CELERY} worker -l info -c 2 --without-mingle --without-gossip --pidfile worker.pid >>log 2>&1"


class RebuiltBug(CrashedApp):
    def __init__(self, folder, sinks):
        super().__init__(folder)
        self.sinks, self.web_port = sinks, free_port()

    def start(self, *, is_fixed):
        """Start one form on an empty database and broker. The experiment file is the same for both."""
        self.close()
        for name in ("journal", "appendonlydir", "files"):
            shutil.rmtree(self.folder / name, ignore_errors=True)
        for path in (*self.folder.glob("*.pid"), *self.folder.glob("celerybeat-schedule*")):
            path.unlink()
        (self.folder / "files").mkdir()
        self._variables = {
            "FIXED": str(int(is_fixed)),
            "SMTP": str(self.sinks.smtp_port),
            "API": str(self.sinks.api_port),
            "POSTGRESQL": create_database(),
            "CELERY_LOADER": "celery_accounting.loader:Loader",
            "CELERY_ACCOUNTING_PAUSES": "1",
            "CELERY_SKIP_CHECKS": "1",  # a periodic task has no URLs
        }
        self.start_redis("--appendonly", "yes", "--appendfsync", "always", "--logfile", "redis.log")
        case = json.loads(self.run_kit("set-up"))
        self.tick = case["tick"]
        self.run(_WORKER)
        trigger = self._describe_tick() if self.tick else self._start_web()
        wait_until(lambda: any(worker.queues for worker in self.list_workers()), 60, step=0.1)
        if case["has_beat"]:
            self.run(f"exec {_CELERY} beat >>log 2>&1")
        (self.folder / "experiment.toml").write_text(
            f'name = "bug"\n[app]\nbroker = "{self.broker}"\njournals = "journal"\nlost_work = "note"\n{trigger}'
            f'[[process]]\nname = "worker"\npid_file = "worker.pid"\nstart = {json.dumps(_WORKER)}\n'
        )

    def run_kit(self, action):
        return subprocess.check_output([*shlex.split(_KIT), action], cwd=self.folder, env=self.environment, text=True)

    def _describe_tick(self):
        task, interval = self.tick
        prepare = json.dumps(f"{_KIT} prepare")
        return f'[put]\ntask = "{task}"\nin_worker = true\nevery = "{interval}"\nprepare = {prepare}\n'

    def _start_web(self):
        start = f"echo $$ > web.pid; exec {_KIT} {self.web_port} >>log 2>&1"
        self.run(start)
        wait_until(lambda: self.web_port in _list_listening_ports(), 60, step=0.1)
        return (
            f'[put]\nmethod = "POST"\nurl = "http://127.0.0.1:{self.web_port}/?id={{id}}"\n[request]\nstatus = [202]\n'
            f'[[process]]\nname = "web"\npid_file = "web.pid"\nstart = {json.dumps(start)}\n'
        )

    def call(self, *words):
        """Run a command of the suite, keep its output and its latest report, and return its exit code."""
        argv = self.make_command("--lang", "en", *words)
        done = forks.run(argv, cwd=self.folder, env=self.environment, timeout=1_800)
        self.output = done.stdout + done.stderr
        self.report = self.read_report()
        self.last_run = history.find_latest_folder(self.folder / "runs")
        return done.returncode


def _list_listening_ports():
    return {socket.laddr.port for socket in psutil.net_connections("tcp") if socket.status == psutil.CONN_LISTEN}


@contextmanager
def deploy_bug(folder, source):
    """Yield the deployment of a case's file, without any process of its own yet."""
    shutil.copy(source, folder / "bug.py")
    with ExitStack() as stack:
        bug = RebuiltBug(folder, Sinks(stack))
        stack.callback(bug.close)
        yield bug
