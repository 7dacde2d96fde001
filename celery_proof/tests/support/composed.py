"""Deploy `crash_app` with its worker, or its Redis too, in the containers of the stand-in for Compose."""

import json
import os
import shlex
import shutil
import subprocess
import sys
from contextlib import contextmanager

import redis

from celery_proof.tests.support.crashed import CrashedApp, _format_table
from experimento.journal.worker_records import read_workers
from experimento.supervision.broker import find_binary
from experimento.system.reading import read_system
from tests.support import accounted, compose
from tests.support.waiting import missing, wait_until

COMPOSE = shlex.join([sys.executable, "-IS", compose.__file__])
USER = 54_321  # nobody's on this machine


def list_commands(service):
    """Return the keys of a service's `[[process]]`."""
    return {key: f"{COMPOSE} {'up' if key == 'start' else key} {service}" for key in ("stop", "kill", "start", "exec")}


class ComposedApp(CrashedApp):
    """The containers run as another user, who owns the journals and the database."""

    def __init__(self, folder):
        super().__init__(folder)
        self._services = {}
        for path in (folder, folder / "app.db"):
            os.chown(path, USER, USER)

    def add_service(self, name, command, grace=10):
        self._services[name] = {"command": command, "grace": grace}

    def run(self, command):
        volumes = [str(self.folder), str(accounted.ROOT), sys.base_prefix, sys.prefix]
        for name, service in self._services.items():
            keys = {"user": USER, "volumes": list(dict.fromkeys(volumes)), "passed": ["CELERY_ACCOUNTING_PAUSES"]}
            variables = {key: value for key, value in self.environment.items() if not key.startswith("COVERAGE")}
            if name in command.split():
                (self.folder / f"{name}.json").write_text(json.dumps(service | keys | {"environment": variables}))
        super().run(command)
        assert COMPOSE not in command or self._commands[-1].wait(60) == 0

    def start_redis_container(self, *options, has_exec=True):
        words = [find_binary(), "--port", self._port, "--bind", "127.0.0.1", "--save", "", *options]
        self.add_service("broker", [*map(str, words)])
        self.run(list_commands("broker")["start"])
        wait_until(self._answers, 30)
        keys = list_commands("broker") | ({} if has_exec else {"exec": ""})
        self._broker_table = _format_table("process", name="broker", **keys)

    def deploy_container(self, request="single", pool="prefork", *, wrapper="", grace=10, process=(), **options):
        """Start a worker. With `wrapper`, such as `{}; true`, its PID 1 is a shell that runs that."""
        words = [
            sys.executable,
            "-m",
            "celery",
            "-A",
            "celery_proof.tests.support.crash_app",
            "worker",
            "-P",
            pool,
            "-c",
            "2",
        ]
        words += ["--without-mingle", "--without-gossip"]
        self.add_service("worker", ["sh", "-c", wrapper.format(shlex.join(words))] if wrapper else words, grace)
        keys = list_commands("worker") | {"pid_file": ""} | dict(process)
        self.deploy(request, pool=pool, wrap=list_commands("worker")["start"], process=keys, **options)

    def read_system(self):
        return read_system(self.folder / "experiment.toml", lambda _name: None)

    def read_state(self, name="worker"):
        return compose.read_state(self.folder, name)

    def list_workers(self):
        """Return the worker that started in the running container, by the stand-in's own state."""
        state = self.read_state()
        workers = read_workers([self.folder / "journal"]) if compose.find_init(state) else []
        return [one for one in workers if int(one.process.split(".")[1].split("-")[0]) >= int(state["start"])]

    def close(self):
        for name in self._services:
            compose.stop(self.read_state(name), (9, 30))
        super().close()

    def _answers(self):
        try:
            return redis.Redis.from_url(self.redis).ping()
        except redis.ConnectionError:
            return False


@contextmanager
def composed_app(folder):
    """Yield a deployment without any container yet."""
    has_tools = sys.platform == "linux" and all(map(shutil.which, ("unshare", "nsenter", "setpriv", "pgrep")))
    argv = ["unshare", "--pid", "--uts", "--fork", "--mount-proc", "true"]
    if not has_tools or subprocess.run(argv, capture_output=True, check=False).returncode:
        missing("containers need root and util-linux")
    app = ComposedApp(folder)
    try:
        yield app
    finally:
        app.close()
