"""Run `python …` as a fork of a process that has already imported the commands, or an application's libraries.

Imports are most of what a short process costs. A fork has its own process, arguments, environment, working directory,
streams and exit code. Use `subprocess` where the test is about the start of the interpreter, the order of imports, or
a process's parent.
"""

import os
import re
import shlex
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import weakref
from contextlib import ExitStack, suppress
from multiprocessing.connection import wait
from pathlib import Path

from comun.i18n import language
from tests.support import fork_server
from tests.support.preloaded import PROFILES

ROOT = Path(__file__).resolve().parents[2]
_COMMAND = re.compile(r"^python (?=test_monitor\.py|-m experimento (?!up|broker|init))", re.MULTILINE)


class _Servers:
    """The fork servers of this process. They end with it, when their standard input closes."""

    def __init__(self):
        self._lock = threading.Lock()
        self._processes = []
        self._environment = dict(os.environ)  # before any test patches it
        self._folder = None

    def start(self):
        """Start them if they are not running, and return the folder of their sockets."""
        with self._lock:
            if not self._folder:
                # A socket's path may have only about 100 characters.
                self._folder = tempfile.TemporaryDirectory(prefix="suite-forks-", dir="/tmp")
                self._processes = list(map(self._start_server, PROFILES))
        return self._folder.name

    def _start_server(self, profile):
        with socket.create_server(f"{self._folder.name}/{profile}", family=socket.AF_UNIX) as listener:
            argv = [sys.executable, fork_server.__file__, "serve", str(listener.fileno()), profile]
            options = {"cwd": ROOT, "env": self._environment, "pass_fds": [listener.fileno()]}
            return subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, **options)


_SERVERS = _Servers()


def _read_network_namespace():
    with suppress(OSError):  # only Linux has them
        return Path("/proc/thread-self/ns/net").readlink()


_SERVER_NAMESPACE = _read_network_namespace()


def run(argv, *, input=None, stdin=None, stderr=None, check=False, timeout=400, **options):  # noqa: A002
    """Like `subprocess.run` with `capture_output` and `text`. `stderr` may be `subprocess.STDOUT`."""
    with ExitStack() as stack:
        source, out, err = (stack.enter_context(tempfile.TemporaryFile("w+", encoding="utf-8")) for _ in range(3))
        source.write(input or "")
        source.seek(0)
        errors = out if stderr == subprocess.STDOUT else err
        process = Fork(argv, stdin=stdin or source, stdout=out, stderr=errors, **options)
        try:
            code = process.wait(timeout)
        finally:
            process.kill()
        out.seek(0)
        err.seek(0)
        result = subprocess.CompletedProcess(argv, code, out.read(), err.read())
    assert code == 0 or not check, result.stdout + result.stderr
    return result


def make_start(arguments, pid_file=os.devnull):
    """Return a shell command like `echo $$ > PID_FILE; exec python ARGUMENTS`, for an application's process.

    On Linux it starts a fork that shows its own command line and environment. The fork is no child of the shell.
    """
    if not fork_server.can_show_command():
        return f"echo $$ > {pid_file}; exec {shlex.quote(sys.executable)} {arguments}"
    return f"exec {_spell_launcher('application', pid_file)} {arguments}"


def fork_commands(script):
    """Return a shell script in which the suite's short commands find their libraries loaded, but not their own code."""
    if not fork_server.can_show_command():
        return script
    return _COMMAND.sub(lambda _python: f"{_spell_launcher('copy', os.devnull)} ", script)


def _spell_launcher(profile, pid_file):
    return shlex.join([sys.executable, "-IS", fork_server.__file__, "launch", _SERVERS.start(), profile, pid_file])


def start_application(argv, *, env, **options):
    """Like `Popen`, for a process that may record its effects. It is a fork if that makes no difference."""
    is_own_python = str(argv[0]) == sys.executable
    if profile := is_own_python and fork_server.choose_profile(list(map(str, argv)), env):
        return Fork(argv, env=env, profile=profile, **options)
    return subprocess.Popen(argv, env=env, **options)


class Fork:
    """A running `python -m MODULE …`, `python -c CODE …` or `python SCRIPT …`, with the methods of `Popen`.

    A stream is an open file or a descriptor. By default stderr is stdout, and the others are the null device.
    The system shows the command line and the environment of its server.
    """

    def __new__(cls, argv, *, stdin=None, stdout=None, stderr=None, profile="", **options):
        """Start a real interpreter for a test on a simulated host: a fork would stay in the server's network."""
        if _read_network_namespace() == _SERVER_NAMESPACE:
            return super().__new__(cls)
        null = subprocess.DEVNULL
        return subprocess.Popen(
            argv, stdin=stdin or null, stdout=stdout or null, stderr=stderr or stdout or null, **options
        )

    def __init__(
        self, argv, *, cwd=None, env=None, stdin=None, stdout=None, stderr=None, start_new_session=False, profile=""
    ):
        assert str(argv[0]) == sys.executable, argv
        self.args = [str(word) for word in argv]
        environment = {name: str(value) for name, value in (os.environ if env is None else env).items()}
        profile = profile or language.choose(self.args[1:], environment)
        self._code = None
        self._lock = threading.Lock()
        with Path(os.devnull).open("r+") as null:
            streams = (stdin or null, stdout or null, stderr or stdout or null)
            self.pid, self._connection = fork_server.request_fork(
                f"{_SERVERS.start()}/{profile}",
                [stream if isinstance(stream, int) else stream.fileno() for stream in streams],
                words=self.args[1:],
                directory=str(Path(cwd or ".").resolve()),
                environment=environment,
                has_session=start_new_session,
            )
        weakref.finalize(self, self._connection.close)

    def poll(self):
        with self._lock:
            if self._code is None and wait([self._connection], 0):
                self._code = fork_server.read_number(self._connection)
        return self._code

    returncode = property(poll)

    def wait(self, timeout=None):
        wait([self._connection], timeout)
        if self.returncode is None:
            raise subprocess.TimeoutExpired(self.args, timeout)
        return self.returncode

    def send_signal(self, number):
        if self.returncode is None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def terminate(self):
        self.send_signal(signal.SIGTERM)

    def kill(self):
        self.send_signal(signal.SIGKILL)
