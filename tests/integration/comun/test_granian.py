"""What granian, which serves the API, does with the suite's application."""

import os
import signal
import subprocess
import sys
from pathlib import Path

from comun.config.env_files import SKIP_FILES
from comun.installation import ROOT
from tests.support.waiting import is_gone, wait_until

# As granian does it: the parent catches SIGTERM, and a process of its own imports the application before it has a
# handler that does anything.
PARENT = """
import multiprocessing, os, signal, time
import comun.signals
comun.signals.EXIT_TIMEOUT = 1
def work():
    import monitor.app
    {then}
signal.signal(signal.SIGTERM, lambda *_: None)
process = multiprocessing.get_context("fork").Process(target=work)
process.start()
process.join()
print(process.exitcode)
"""


def parent(directory: Path, then: str) -> subprocess.Popen[str]:
    """Start a server whose process does something once it has the application."""
    argv = [sys.executable, "-c", PARENT.format(then=then)]
    env = {"LOGS_DIR": str(directory), "VAR_DIR": str(directory), "BROKER_URL": os.environ["BROKER_URL"]}
    return subprocess.Popen(argv, cwd=ROOT, env=env | SKIP_FILES, stdout=subprocess.PIPE, text=True)


def test_a_process_that_does_not_serve_yet_ends_when_it_is_told_to(tmp_path: Path) -> None:
    said, _ = parent(tmp_path, "os.kill(os.getpid(), signal.SIGTERM)").communicate(timeout=400)
    assert said.strip() == str(-signal.SIGTERM)


def test_one_that_hears_no_signal_ends_after_its_parent_all_the_same(tmp_path: Path) -> None:
    """Granian forgets one that comes just before it serves, and nobody is left who would kill it."""
    server = parent(
        tmp_path, "signal.signal(signal.SIGTERM, signal.SIG_IGN); print(os.getpid(), flush=True); time.sleep(999)"
    )
    assert server.stdout
    pid = int(server.stdout.readline())
    server.kill()
    server.wait()
    wait_until(lambda: is_gone(pid), timeout=20)
