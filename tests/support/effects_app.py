"""An application whose only task runs the function `run` of a module that a test has written."""

import importlib
import os
import sys
import traceback
from pathlib import Path

from celery import Celery, signals

app = Celery("effects_app", broker=os.environ["BROKER_URL"], backend=os.environ["RESULT_URL"])
app.conf.worker_send_task_events = True


@app.task(name="execute")
def execute(module):
    """Return the function's result, or its traceback."""
    importlib.invalidate_caches()
    try:
        return {"result": importlib.import_module(module).run()}
    except Exception:  # noqa: BLE001 - the test shows it
        return {"error": traceback.format_exc()}


@app.task(name="follow")
def follow(*_arguments):
    """A task to publish."""


@signals.task_postrun.connect
def run_handler(args, **_others):
    if args and (handler := getattr(sys.modules.get(str(args[0])), "after_run", None)):
        handler()


@signals.task_received.connect
def touch_liveness_file(**_others):
    Path("alive").write_text("")
