"""`python -m experimento.faults.engine FOLDER LOCK PID`: run the experiment that is planned in FOLDER.

It has a process of its own, because killing that is the most reliable way to stop it. Its parent, PID, then undoes the
fault. LOCK is the descriptor of the system's lock, which both hold.
"""

import os
import sys
import threading
import traceback
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import psutil

from comun import files
from comun.config.settings import isolate_environment
from comun.i18n import language
from comun.secrets import mask
from comun.shell import kill_descendants
from experimento.faults.plan import OUTCOME, PLAN, EngineResult, ExperimentPlan
from experimento.faults.procedure import run_experiment
from experimento.faults.target import find_configured_target
from experimento.output.echo_masking import mask_echoes
from experimento.runs import records
from experimento.runs.validation import make_adapter


def main(folder: Path) -> None:
    isolate_environment()
    plan = make_adapter(ExperimentPlan).validate_python(files.read_json(folder / PLAN))
    try:
        result = EngineResult(run_experiment(find_configured_target(), plan))
    except Exception as exc:  # noqa: BLE001 - whatever went wrong, the report names it
        sys.stderr.write(mask_echoes(mask(traceback.format_exc())))
        errors = (str(exc) or type(exc).__name__, *getattr(exc, "__notes__", ()))
        result = EngineResult(errors=tuple(mask_echoes(mask(error)) for error in errors))
    records.write_document(folder / OUTCOME, asdict(result))


def _exit_after(parent: int) -> None:
    """End this process, its load and its commands when the parent dies. The next run undoes the fault."""
    with suppress(psutil.NoSuchProcess):
        psutil.Process(parent).wait()
    kill_descendants(os.getpid(), with_root=False)
    os._exit(1)


if __name__ == "__main__":
    language.start(sys.argv)
    if sys.platform == "win32":  # no lock is inherited there, and no signal tells of the parent's death
        threading.Thread(target=_exit_after, args=(int(sys.argv[3]),), name="parent", daemon=True).start()
    else:
        os.set_inheritable(int(sys.argv[2]), False)  # a worker that a fault starts again would keep the lock
    main(Path(sys.argv[1]))
