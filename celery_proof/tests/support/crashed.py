"""Deploy `crash_app` as a user would, run `diagnose --prove`, and compare each row with the application's own."""

import json
import os
import shlex
import sqlite3
import subprocess
import sys
import time
from collections import Counter
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from functools import wraps
from pathlib import Path

import psutil

from celery_proof.diagnosis import history
from celery_proof.diagnosis.replay import replay_proof
from celery_proof.diagnosis.stored_proof import EVIDENCE, read_proof
from celery_proof.proof.model.row import CrashOutcome
from celery_proof.tests.support import recordings
from comun.i18n.language import use_language
from comun.shell import start_command
from experimento.journal.worker_records import read_workers
from experimento.supervision.broker import find_binary
from experimento.system.reading import read_system
from tests.support import accounted, forks
from tests.support.waiting import free_port, is_listening, wait_until

EARLY = {}
LATE = {"task_acks_late": True, "task_reject_on_worker_lost": True}
REQUESTS = {  # the first task, its arguments, and the effects of one request
    "single": ("single", [], ["single"]),
    "slow": ("single", [6], ["single"]),
    "retry": ("retrying", [], ["retrying"]),
    "chain": ("start", ["chain"], ["start", "first", "last"]),
    "group": ("start", ["group"], ["start", "part0", "part1"]),
    "chord": ("start", ["chord"], ["start", "part0", "part1", "last"]),
}


def live_only(method):
    """Skip a step of a deployment whose proof is a recording."""

    @wraps(method)
    def call(app, *arguments, **options):
        return None if app.is_replay else method(app, *arguments, **options)

    return call


class CrashedApp:
    """One deployment. Every process of it has its folder in the environment, by which `close` finds them."""

    def __init__(self, folder, broker=""):
        self.folder, self._port = folder, free_port()
        self.redis = f"redis://127.0.0.1:{self._port}/0"
        self.broker, self._variables, self.effects = broker or self.redis, {}, []
        self._commands, self._broker_table = [], ""
        self._recording = ""
        self.is_replay = False
        self.received = {}  # the lists in which its sinks keep what they got; a recording has them too
        with closing(sqlite3.connect(folder / "app.db")) as database:
            database.execute("CREATE TABLE log (request, kind, name)")

    @property
    def environment(self):
        own = {"FOLDER": str(self.folder), "BROKER": self.broker, "BROKER_URL": self.broker, **self._variables}
        folders = {"VAR_DIR": str(self.folder / "var"), "RUNS_DIR": str(self.folder / "runs")}
        return accounted.environment(self.folder, **own, **folders)

    def use_recording(self, request):
        """Follow the test's mark `recorded(NAME)`, if it has one."""
        mark = request.node.get_closest_marker("recorded")
        self._recording = f"variants/{mark.args[0]}" if mark else ""
        self.is_replay = recordings.is_replay(request)
        if self.is_replay:
            (self.folder / "experiment.toml").touch()  # the test may edit it before the proof
        return self

    @live_only
    def start_redis(self, *options, is_named=False):
        """Start Redis. With `is_named`, the experiment file has it as its `broker` process."""
        words = [find_binary(), "--port", self._port, "--bind", "127.0.0.1", "--save", "", *options]
        start = f"echo $$ > broker.pid; exec {shlex.join(map(str, words))}"
        self.run(start)
        wait_until(lambda: is_listening(self._port), 30)
        if is_named:
            self._broker_table = _format_table("process", name="broker", pid_file="broker.pid", start=start)

    def deploy(
        self, request="single", config=EARLY, pool="prefork", *, python=sys.executable, backend=False,
        witness="sql", wrap="", process=(), tables="", **variables,
    ):  # fmt: skip
        """Start a worker and write the experiment file. `process` overrides keys of the worker's table.

        The worker is a fork, unless `wrap` gives the shell command around its interpreter, such as `exec {}`.
        """
        task, arguments, self.effects = REQUESTS[request]
        queue = {"task_default_queue": self.folder.name}  # a RabbitMQ may be shared
        self._variables = {"CONFIG": json.dumps(config | queue), "BACKEND": self.redis * backend, **variables}
        self._variables["CELERY_ACCOUNTING_EFFECTS"] = "0"  # or the agent would see the application's log of bodies
        words = [
            "-m",
            "celery",
            "-A",
            "celery_proof.tests.support.crash_app",
            "worker",
            "-l",
            "info",
            "-P",
            pool,
            "-c",
            "2",
        ]
        worker = f"{shlex.join(words)} --without-mingle --without-gossip --pidfile worker.pid >>worker.log 2>&1"
        if wrap or python != sys.executable:
            start = (wrap or "exec {}").format(f"{shlex.quote(python)} {worker}")
        else:
            start = forks.make_start(worker)
        self.run(start)
        wait_until(self.list_workers, 60, step=0.1)
        text = f'name = "app"\n[app]\nbroker = "{self.broker}"\njournals = "journal"\n'
        text += f'[put]\ntask = "{task}"\nargs = {json.dumps(arguments)}\nqueue = "{self.folder.name}"\n'
        for name in self.effects if witness == "sql" else ():
            query = f"SELECT request FROM log WHERE kind = 'effect' AND name = '{name}'"  # noqa: S608
            text += _format_table("witness", name=name, sql=query, database="sqlite:///app.db")
        text += _format_table("witness", result_backend=self.redis) if witness == "backend" else ""
        keys = {"name": "worker", "pid_file": "worker.pid", "start": start} | dict(process)
        (self.folder / "experiment.toml").write_text(
            text + _format_table("process", **keys) + self._broker_table + tables
        )

    def run(self, command):
        self._commands.append(start_command(command, self.folder, detached=True, env=self.environment))

    def list_workers(self):
        return [worker for worker in read_workers([self.folder / "journal"]) if worker.is_alive]

    def make_command(self, *words):
        return [sys.executable, "-m", "experimento", *words, "--experiment", "experiment.toml"]

    def prove(self, *options):
        """Run the crashes. A test that also wants the errors passes `--errors`."""
        return self.diagnose("--prove", "--no-errors", *options)

    def diagnose(self, *options, language="es"):
        """Run a proof, or replay its recording. Return the finished command and the diagnosis that it stored."""
        if self.is_replay:
            options = ("--replay", self._restore_recording())
        argv = self.make_command("--lang", language, "diagnose", *options)
        done = forks.run(argv, cwd=self.folder, env=self.environment, timeout=1_200)
        assert "Pydantic" not in done.stderr  # its warning about a field of another type
        with use_language(language):
            self.check_replay()
        if self._recording and not self.is_replay:
            truth = {"files": recordings.dump_files(self.folder), "received": self.received}
            recordings.save_recording(self._recording, self, truth)
        return done, self.read_report()

    def _restore_recording(self):
        """Put back what the recorded proof left in the application and its sinks. Return that proof's folder."""
        (self.folder / "runs").mkdir()
        recording = recordings.load_recording(self._recording, self.folder / "runs" / "recorded")
        (recording.folder / "experiment.toml").replace(self.folder / "experiment.toml")
        recordings.restore_files(recording.truth["files"], self.folder)
        for name, messages in recording.truth["received"].items():
            self.received[name][:] = messages
        return recording.folder

    def check_replay(self):
        """Check that the stored evidence of the latest proof gives its diagnosis again."""
        folder = history.find_latest_folder(self.folder / "runs")
        if not (folder and (folder / EVIDENCE).exists()):
            return
        report = history.read_report(folder)
        assert folder.name.startswith(time.strftime("%Y%m%d-%H%M%S", time.localtime(report.time)))
        system = read_system(Path(report.file), self.environment.get)
        replayed = replay_proof(report, read_proof(folder, report), system)
        assert json.loads(history.render_json(replace(replayed, proved_at=0))) == json.loads(
            history.render_json(report)
        )

    def read_report(self):
        stored = [history.read_report(path.parent) for path in self.folder.glob(f"runs/*/{history.DOCUMENT}")]
        return max(stored, key=lambda report: report.time, default=None)

    def read_truth(self, request):
        """Return the outcomes that the application's own rows allow for a request."""
        with closing(sqlite3.connect(self.folder / "app.db")) as database:
            rows = Counter(database.execute("SELECT kind, name FROM log WHERE request = ?", (request,)))
            failed_tasks = [task for (task,) in database.execute("SELECT request FROM log WHERE kind = 'failure'")]
        effects = [rows["effect", name] for name in self.effects]
        reported = {CrashOutcome.FAILED} if any(rows["task", task] for task in failed_tasks) else set()
        if min(effects) == 0:
            return {CrashOutcome.LOST, CrashOutcome.FAILED}
        if max(effects) > 1:
            return {CrashOutcome.EFFECT_TWICE}
        if any(times > 1 for (kind, _name), times in rows.items() if kind == "body"):
            return {CrashOutcome.RAN_TWICE}
        return {CrashOutcome.ONCE, CrashOutcome.HELD, *reported}

    def list_wrong_rows(self, report):
        return [
            (row.point, row.outcome, row.why, truth)
            for row in report.crashes
            if row.outcome not in (truth := self.read_truth(row.request))
        ]

    def close(self):
        for process in psutil.process_iter():
            with suppress(psutil.Error):
                is_own = process.environ().get("FOLDER") == str(self.folder) or process.pid in self._read_pids()
                if is_own and process.pid != os.getpid():
                    process.kill()
        for command in self._commands:
            with suppress(subprocess.TimeoutExpired):
                command.wait(10)

    def _read_pids(self):
        """Redis overwrites its environment with its title."""
        with suppress(OSError, ValueError):
            return [int((self.folder / "broker.pid").read_text())]
        return []


@contextmanager
def crashed_app(folder, broker=""):
    """Yield a deployment without any process yet."""
    app = CrashedApp(folder, broker)
    try:
        yield app
    finally:
        app.close()


def list_outcomes(report):
    """Return each row as `task step victim`, with its outcome and whether its message was held."""
    return {
        f"{row.point.task}{'+' * (row.point.attempt - 1)} {row.point.step} {row.point.trial.value}".strip(): (
            row.outcome.value + (" held" if row.held and row.outcome is not CrashOutcome.HELD else "")
        )
        for row in report.crashes
    }


def _format_table(table, **keys):
    return f"[[{table}]]\n" + "".join(f"{key} = {json.dumps(value)}\n" for key, value in keys.items() if value)
