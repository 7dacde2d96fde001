"""Run `python …` as a fork of a process that has already imported the commands and Celery.

Imports are most of what a short command costs. A fork has its own process, arguments, environment, working directory,
streams and exit code. Use `subprocess` where the start of the interpreter is what the test checks, or where something
must find the process by its command line or environment: the system shows those of the fork server.
"""

import atexit
import multiprocessing.process
import os
import runpy
import signal
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import ExitStack, chdir, suppress
from multiprocessing import get_context
from multiprocessing.reduction import DupFd
from pathlib import Path

from comun.i18n import language

ROOT = Path(__file__).resolve().parents[2]
ROLES = {"log_manager", "monitor", "plataforma_de_mensajes", "receptor_de_callcenter"}  # their launchers load settings
TRANSLATED = {"click", "comun", "experimento"}  # preloaded in Spanish
_CONTEXT = get_context("forkserver")
_CONTEXT.set_forkserver_preload(["tests.support.preloaded"])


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


class Fork:
    """A running `python -m MODULE …`, `python -c CODE …` or `python SCRIPT …`, with the methods of `Popen`.

    A stream is an open file or a descriptor. By default stderr is stdout, and the others are the null device.
    """

    def __new__(cls, argv, *, stdin=None, stdout=None, stderr=None, **options):
        """Start a real interpreter for a test on a simulated host: a fork would stay in the server's network."""
        if _read_network_namespace() == _SERVER_NAMESPACE:
            return super().__new__(cls)
        null = subprocess.DEVNULL
        return subprocess.Popen(
            argv, stdin=stdin or null, stdout=stdout or null, stderr=stderr or stdout or null, **options
        )

    def __init__(self, argv, *, cwd=None, env=None, stdin=None, stdout=None, stderr=None, start_new_session=False):
        assert str(argv[0]) == sys.executable, argv
        self.args = [str(word) for word in argv]
        environment = {name: str(value) for name, value in (os.environ if env is None else env).items()}
        directory = Path(cwd or ".").resolve()
        with (
            Path(os.devnull).open("r+") as null,
            chdir(ROOT),
        ):  # the server starts with the first fork
            streams = [_Stream(stream) for stream in (stdin or null, stdout or null, stderr or stdout or null)]
            arguments = (self.args[1:], directory, environment, streams, start_new_session)
            self._process = _CONTEXT.Process(target=_interpret, args=arguments, name="MainProcess")
            self._process.start()
        self.pid = self._process.pid

    def poll(self):
        return self._process.exitcode

    returncode = property(poll)

    def wait(self, timeout=None):
        self._process.join(timeout)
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


class _Stream:
    """Arrives in the fork as a copy of the stream's descriptor."""

    def __init__(self, stream):
        self._descriptor = stream if isinstance(stream, int) else stream.fileno()

    def __reduce__(self):
        return _detach, (DupFd(self._descriptor),)


def _detach(duplicate):
    return duplicate.detach()


def _interpret(words, directory, environment, descriptors, start_new_session):
    """In the fork: do what the interpreter does at its start, run the program, and do what it does at its end."""
    if start_new_session:
        os.setsid()
    os.environ.clear()
    os.environ.update(environment)
    os.chdir(directory)
    time.tzset()
    tempfile.tempdir = None
    sys.dont_write_bytecode = bool(environment.get("PYTHONDONTWRITEBYTECODE"))
    multiprocessing.process._parent_process = None  # or the monitor takes this process for one of granian's workers
    _open_streams(descriptors)

    stale = ROLES if language.choose(list(words), environment) == "es" else ROLES | TRANSLATED
    for name in [name for name in sys.modules if name.partition(".")[0] in stale]:
        del sys.modules[name]
    first = directory if words[0] in ("-m", "-c") else Path(words[0]).resolve().parent
    sys.path[:0] = [str(first), *filter(None, environment.get("PYTHONPATH", "").split(os.pathsep))]
    sys.modules.pop("sitecustomize", None)  # the machine's own Python may have one
    with suppress(ImportError):
        import sitecustomize  # noqa: F401

    try:
        _run_program(words)
    finally:
        threading._shutdown()  # waits for the program's threads
        atexit._run_exitfuncs()  # clears a worker's heartbeat and saves coverage


def _open_streams(descriptors):
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        os.dup2(descriptors[number], number)
        os.close(descriptors[number])
        errors = "backslashreplace" if name == "stderr" else "strict"
        stream = os.fdopen(number, "w" if number else "r", buffering=1, encoding="utf-8", errors=errors, closefd=False)
        setattr(sys, name, stream)
        setattr(sys, f"__{name}__", stream)


def _run_program(words):
    match words:
        case ["-m", module, *arguments]:
            sys.argv = [module, *arguments]
            runpy.run_module(module, run_name="__main__", alter_sys=True)
        case ["-c", code, *arguments]:
            sys.argv = ["-c", *arguments]
            exec(code, {"__name__": "__main__"})  # noqa: S102 the test's own code
        case _:
            sys.argv = words
            runpy.run_path(words[0], run_name="__main__")
