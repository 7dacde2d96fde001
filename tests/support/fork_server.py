"""A server that imports libraries once and forks a Python program on request, and its client. `forks.py` runs both.

    python fork_server.py serve DESCRIPTOR PROFILE
    python fork_server.py launch SOCKETS PROFILE PID_FILE -m celery …

A request has the program's arguments, folder, environment and streams. The reply has two lines: the fork's PID at
once, and its exit code when it ends. This file imports little, because every launch loads it.
"""

import marshal
import os
import select
import signal
import socket
import sys
from contextlib import suppress

_PR_SET_MM, _PR_SET_MM_MAP = 35, 14
_shown_texts = []  # the kernel reads them for as long as the fork lives


def request_fork(address, descriptors, **request):
    """Ask for a fork. Return its PID, and the connection on which `read_number` gets its exit code."""
    connection = socket.socket(socket.AF_UNIX)
    connection.connect(address)
    body = marshal.dumps(request)
    socket.send_fds(connection, [len(body).to_bytes(4)], descriptors)
    connection.sendall(body)
    return read_number(connection), connection


def read_number(connection):
    line = b""
    while not line.endswith(b"\n"):
        if not (byte := connection.recv(1)):
            raise ConnectionError("the fork server has ended")
        line += byte
    return int(line)


def choose_profile(words, environment):
    """Return the server for an application's process; "" if something must happen before the libraries load."""
    is_green = any(word.endswith(("gevent", "eventlet")) for word in words)
    if is_green or "REMAP_SIGTERM" in environment:
        return ""
    for folder in filter(os.path.isdir, environment.get("PYTHONPATH", "").split(os.pathsep)):
        if any(name.endswith(".dist-info") for name in os.listdir(folder)):  # other versions of the libraries
            return ""
    has_pauses = environment.get("CELERY_ACCOUNTING_PAUSES") == "1"
    return "recording" if has_pauses and environment.get("CELERY_ACCOUNTING_EFFECTS") != "0" else "application"


def launch(sockets, profile, pid_file, *words):
    """Stand in for `python WORDS…` in a shell command: pass signals on to the fork, and exit as it does."""
    if profile == "application":
        profile = choose_profile(words, os.environ)
    if not profile:
        _write_pid(pid_file, os.getpid())
        os.execv(sys.executable, [sys.executable, *words])  # noqa: S606
    request = {"words": words, "directory": os.getcwd(), "environment": dict(os.environ)}
    pid, connection = request_fork(f"{sockets}/{profile}", [0, 1, 2], **request, has_session=True, has_launcher=True)
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda number, _frame: os.kill(pid, number))
    _write_pid(pid_file, pid)
    code = read_number(connection)
    os._exit(code if code >= 0 else 128 - code)


def _write_pid(path, pid):
    with open(path, "w") as file:
        print(pid, file=file)


def serve(descriptor, profile):
    """Serve until standard input closes. Import nothing before the first request, which may never come."""
    listener = socket.socket(fileno=int(descriptor))
    if listener not in select.select([listener, 0], [], [])[0]:
        return
    sys.path[0] = os.getcwd()
    from tests.support import preloaded

    preloaded.load(profile)
    request, descriptors = _Server(listener).fork_on_request()
    _imitate_start(request, descriptors)
    _run_and_exit(request["words"])


class _Server:
    def __init__(self, listener):
        self._listener = listener
        self._clients = {}  # the connection of each fork, by its PID
        self._launchers = {}  # the PID of each fork that dies with its launcher, by that connection
        self._child_exits, self._waker = socket.socketpair()
        self._waker.setblocking(False)
        signal.signal(signal.SIGINT, signal.SIG_IGN)  # pytest still needs its forks' exit codes to clean up
        signal.signal(signal.SIGCHLD, lambda *_signal: None)
        signal.set_wakeup_fd(self._waker.fileno())

    def fork_on_request(self):
        """Return only in a fork, with its request and its streams."""
        while True:
            ready, _, _ = select.select([0, self._listener, self._child_exits, *self._launchers], [], [])
            if 0 in ready:
                os._exit(0)
            for connection in self._launchers.keys() & ready:
                self._kill_fork(self._launchers.pop(connection))
            if self._child_exits in ready:
                self._report_exits()
            if self._listener in ready and (in_fork := self._accept()):
                return in_fork

    def _accept(self):
        connection, _address = self._listener.accept()
        size, descriptors, _flags, _address = socket.recv_fds(connection, 4, 3)
        body = connection.recv(int.from_bytes(size), socket.MSG_WAITALL)
        if body and len(body) == int.from_bytes(size):  # or the client was killed meanwhile
            request = marshal.loads(body)  # noqa: S302 from a socket in a private folder
            if not (pid := os.fork()):
                self._detach_fork(connection, request)
                return request, descriptors
            self._clients[pid] = connection
            if request.get("has_launcher"):
                self._launchers[connection] = pid
        for descriptor in descriptors:
            os.close(descriptor)
        return None

    def _detach_fork(self, connection, request):
        """In the fork: be ready for signals before the client learns the PID."""
        signal.set_wakeup_fd(-1)
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        signal.signal(signal.SIGINT, signal.default_int_handler)
        if request["has_session"]:
            os.setsid()
        if request.get("has_launcher"):
            show_command([sys.executable, *request["words"]], request["environment"])
        connection.sendall(b"%d\n" % os.getpid())
        for inherited in (connection, self._listener, self._child_exits, self._waker, *self._clients.values()):
            inherited.close()

    def _kill_fork(self, pid):
        os.kill(pid, signal.SIGKILL)
        with suppress(ProcessLookupError):  # it had no group yet
            os.killpg(pid, signal.SIGKILL)

    def _report_exits(self):
        self._child_exits.recv(4_096)
        for pid in list(self._clients):
            has_ended, status = os.waitpid(pid, os.WNOHANG)
            if has_ended:
                with self._clients.pop(pid) as connection, suppress(OSError):
                    self._launchers.pop(connection, None)
                    connection.sendall(b"%d\n" % os.waitstatus_to_exitcode(status))


def can_show_command():
    """Return whether this system has what `show_command` needs. Asking for the size of its argument tells."""
    import ctypes

    size = ctypes.c_uint()
    return sys.platform == "linux" and not _set_memory_map(_PR_SET_MM_MAP + 1, ctypes.byref(size), 0)


def show_command(argv, environment):
    """Make Linux show this command line and environment for this process. A proof restarts it with what it shows."""
    import ctypes

    bounds = []
    for texts in (argv, map("=".join, environment.items())):
        text = ctypes.create_string_buffer(os.fsencode("\0".join(texts)))
        _shown_texts.append(text)
        bounds += [ctypes.addressof(text), ctypes.addressof(text) + len(text)]
    with open("/proc/self/stat") as file:
        fields = dict(enumerate(file.read().rpartition(")")[2].split(), start=3))  # numbered as in proc(5)
    # The rest of `struct prctl_mm_map` stays as it is: code, data, heap and stack; no auxiliary vector, no program.
    segments = [int(fields[number]) for number in (26, 27, 45, 46, 47)]
    find_heap_end = ctypes.CFUNCTYPE(ctypes.c_uint64, ctypes.c_long)(("sbrk", ctypes.CDLL(None)))
    layout = (ctypes.c_uint64 * 13)(*segments, 0, int(fields[28]), *bounds, 0, 0xFFFF_FFFF << 32)
    while layout[5] != find_heap_end(0):  # the call's own allocations may have moved it
        layout[5] = find_heap_end(0)
        if _set_memory_map(_PR_SET_MM_MAP, layout, ctypes.sizeof(layout)):
            raise OSError("prctl(PR_SET_MM_MAP) failed")


def _set_memory_map(operation, argument, size):
    import ctypes

    return ctypes.CDLL(None).prctl(_PR_SET_MM, ctypes.c_long(operation), argument, ctypes.c_long(size), None)


def _imitate_start(request, descriptors):
    """In the fork: do what the interpreter does at its start."""
    import tempfile
    import time

    words, environment = request["words"], request["environment"]
    os.environ.clear()
    os.environ.update(environment)
    os.chdir(request["directory"])
    time.tzset()
    tempfile.tempdir = None
    sys.dont_write_bytecode = bool(environment.get("PYTHONDONTWRITEBYTECODE"))
    sys.orig_argv = [sys.executable, *words]
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        os.dup2(descriptors[number], number)
        os.close(descriptors[number])
        errors = "backslashreplace" if name == "stderr" else "strict"
        stream = os.fdopen(number, "w" if number else "r", buffering=1, encoding="utf-8", errors=errors, closefd=False)
        setattr(sys, name, stream)
        setattr(sys, f"__{name}__", stream)
    first = os.getcwd() if words[0] in ("-m", "-c") else os.path.dirname(os.path.realpath(words[0]))
    sys.path[:0] = [first, *filter(None, environment.get("PYTHONPATH", "").split(os.pathsep))]


def _run_and_exit(words):
    """In the fork: run the program, and end as the interpreter does, but without freeing every object."""
    import atexit
    import threading

    code = 0
    try:
        sys.modules.pop("sitecustomize", None)  # the machine's own Python may have one
        with suppress(ImportError):
            import sitecustomize  # noqa: F401
        _run_program(words)
    except SystemExit as exc:
        code = exc.code or 0
    except BaseException:  # noqa: BLE001 as the interpreter does
        sys.excepthook(*sys.exc_info())
        code = 1
    if not isinstance(code, int):
        print(code, file=sys.stderr)  # noqa: T201
        code = 1
    threading._shutdown()  # waits for the program's threads
    atexit._run_exitfuncs()  # clears a worker's heartbeat and saves coverage
    for stream in (sys.stdout, sys.stderr):
        with suppress(OSError, ValueError):
            stream.flush()
    os._exit(code)


def _run_program(words):
    import runpy

    # The agent would take the frames of this file for the application's, and multiprocessing would run it again.
    globals().update(__name__="fork_server", __file__=None)
    main = sys.modules["__main__"] = type(sys)("__main__")
    if "__mp_main__" in sys.modules:  # multiprocessing's alias; `inspect` fails on a module whose file is None
        sys.modules["__mp_main__"] = main
    match words:
        case ["-m", module, *arguments]:
            sys.argv = [module, *arguments]
            runpy.run_module(module, run_name="__main__", alter_sys=True)
        case ["-c", code, *arguments]:
            sys.argv = ["-c", *arguments]
            exec(code, vars(main))  # noqa: S102 the test's own code
        case [script, *_arguments]:
            sys.argv = list(words)
            runpy.run_path(os.path.abspath(script), run_name="__main__")


if __name__ == "__main__":
    {"serve": serve, "launch": launch}[sys.argv[1]](*sys.argv[2:])
