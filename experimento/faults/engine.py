"""`python -m experimento.faults.engine EXPERIMENT JOURNAL [HISTORY LOCK PID]`: run an experiment with Chaos Toolkit.

It runs in a separate process because Chaos Toolkit installs its own signal handlers, and because killing it is the most
reliable way to stop it. The parent then undoes the fault (`experimento.supervision.rollback`).
A parent that holds the lock of the folder HISTORY passes its descriptor as LOCK, and its own PID.
"""

import json
import os
import sys
import threading
from contextlib import suppress
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import psutil
from chaoslib.experiment import run_experiment

from comun import files
from comun.config.settings import isolate_environment
from comun.i18n import language
from comun.secrets import mask
from comun.shell import kill_descendants
from experimento.supervision.fault_events import adopt_lock


def main(experiment: Path, journal: Path) -> None:
    isolate_environment()
    result = run_experiment(files.read_json(experiment), settings={})
    for run in (*result.get("run", ()), *result.get("rollbacks", ())):
        if "exception" in run:
            run["exception"] = [mask(line) for line in run["exception"]]
    files.replace(journal, json.dumps(result, default=str))


def _exit_after(parent: int) -> None:
    """End this process, its load and its commands when the parent dies. The next run undoes the fault."""
    with suppress(psutil.NoSuchProcess):
        psutil.Process(parent).wait()
    kill_descendants(os.getpid(), with_root=False)
    os._exit(1)


if __name__ == "__main__":
    language.start(sys.argv)
    if sys.argv[3:]:
        adopt_lock(Path(sys.argv[3]), int(sys.argv[4]))
    if sys.argv[5:] and sys.platform == "win32":  # Linux sends a signal instead
        threading.Thread(target=_exit_after, args=(int(sys.argv[5]),), name="parent", daemon=True).start()
    main(Path(sys.argv[1]), Path(sys.argv[2]))
