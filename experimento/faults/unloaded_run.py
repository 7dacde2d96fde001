"""Create and conclude the run of a file without `[put]`. It has no requests, and so no `load` that would do this."""

from collections.abc import Sequence
from datetime import datetime
from pathlib import Path

from comun import files
from comun.clock import Clock
from comun.config.settings import Settings
from experimento.reports.judge_folder import judge_folder
from experimento.runs import detection, records
from experimento.supervision import provenance
from experimento.system.own_files import digest_files, leave_out_written
from experimento.system.reading import System


def open_run(system: System, settings: Settings, out: Path, requirements: Sequence[str]) -> Path:
    """Create a run below `out`. It counts as interrupted until it is closed. Raises ConfigurationError or OSError."""
    folder = records.make_folder(out, "faults", datetime.now().astimezone())
    plan = {
        "version": records.VERSION,
        "no_load": True,
        "experiment": system.tables.name,
        **system.describe_hypothesis(),
        "system_options": system.list_options(),
        "hops": [],
        "requirements": list(requirements),
        "made_with": provenance.describe_load_generator(),
        "experiment_file": system.list_entries(settings.var_dir),
        "system_files": digest_files(system, settings),
        "started": Clock().now(),
        "evidence": False,
        "interrupted": True,
    }
    files.replace(folder / records.RECORDS, "")
    records.write_document(folder / records.PLAN, plan)
    return folder


def close_run(system: System, settings: Settings, folder: Path) -> None:
    """Record the run's end, and write its summary and report. Raises SuiteError or OSError."""
    plan = records.read_plan(folder)
    plan["system_files"] = leave_out_written(plan["system_files"], digest_files(system, settings))
    records.write_document(folder / records.PLAN, {**plan, "ended": Clock().now(), "interrupted": False})
    (folder / detection.STOP).unlink(missing_ok=True)
    judge_folder(folder, ())
