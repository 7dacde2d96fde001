"""`python -m experimento.faults.engine EXPERIMENT JOURNAL [HISTORY LOCK]`: run an experiment with Chaos Toolkit.

It runs in a separate process because Chaos Toolkit installs its own signal handlers, and because killing it is the most
reliable way to stop it. The parent then undoes the fault (`experimento.supervision.rollback`).
A parent that holds the lock of the folder HISTORY passes its descriptor as LOCK.
"""

import json
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from chaoslib.experiment import run_experiment

from comun import files
from comun.config.settings import isolate_environment
from comun.i18n import language
from comun.secrets import mask
from experimento.supervision.fault_events import adopt_lock


def main(experiment: Path, journal: Path) -> None:
    isolate_environment()
    result = run_experiment(files.read_json(experiment), settings={})
    for run in (*result.get("run", ()), *result.get("rollbacks", ())):
        if "exception" in run:
            run["exception"] = [mask(line) for line in run["exception"]]
    files.replace(journal, json.dumps(result, default=str))


if __name__ == "__main__":
    language.start(sys.argv)
    if sys.argv[3:]:
        adopt_lock(Path(sys.argv[3]), int(sys.argv[4]))
    main(Path(sys.argv[1]), Path(sys.argv[2]))
