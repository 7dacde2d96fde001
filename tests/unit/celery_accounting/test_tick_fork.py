"""A pool process that is forked while the worker publishes a tick."""

import os
import subprocess
import sys

import pytest

SCRIPT = """
import os, pathlib, sys, threading, time, types
from celery_accounting import ticks

library_lock = threading.Lock()
has_begun = threading.Event()

def publish(_app, _request):
    with library_lock:
        has_begun.set()
        time.sleep(0.3)

ticks._publish_tick = publish
ticks.TICKS.listen(types.SimpleNamespace(folder=pathlib.Path(sys.argv[1])))
ticks.TICKS._on_worker_ready(types.SimpleNamespace(app=None))
threading.Thread(target=ticks.TICKS._serve, args=(None, {"id": "1"})).start()
has_begun.wait()
if not os.fork():
    os._exit(library_lock.locked())
sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
"""


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
def test_it_inherits_no_lock_from_that_publication(tmp_path):
    assert subprocess.run([sys.executable, "-c", SCRIPT, tmp_path], timeout=60, check=False).returncode == 0
