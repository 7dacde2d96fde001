"""The run of a file without `[put]`. It has no requests, and only watches the system."""

import time
from collections.abc import Sequence
from contextlib import closing
from datetime import datetime
from math import ceil
from pathlib import Path
from typing import cast

from comun import files
from comun.config.settings import Settings
from comun.i18n.figures import count
from comun.i18n.language import _
from experimento.interrupt import Interrupt
from experimento.output.progress import ProgressBar, make_console
from experimento.runs import records
from experimento.runs.models import RunPlan
from experimento.supervision import provenance
from experimento.system.evidence.measure_watch import MeasureWatch
from experimento.system.own_files import digest_files, leave_out_written
from experimento.system.reading import System
from experimento.workload.load import MonotonicClock

_TICK = 0.05  # seconds


class UnloadedRun:
    """A run that counts as interrupted until it is finished."""

    def __init__(self, system: System, settings: Settings, requirements: Sequence[str], out: Path, name: str) -> None:
        """Start reading the system's measures, and create the run below `out`. Raises SuiteError or OSError."""
        self._system = system
        self._settings = settings
        self._now = MonotonicClock().now
        system_files = digest_files(system, settings)
        self.measures = MeasureWatch(system, self._now)
        try:
            self.folder = records.make_folder(out, name, datetime.now().astimezone())
            plan: RunPlan = {
                "version": records.VERSION,
                "no_load": True,
                "experiment": system.tables.name,
                **cast("RunPlan", system.describe_hypothesis() | system.describe_measures()),
                "system_options": system.list_options(),
                "hops": [],
                "requirements": list(requirements),
                "made_with": provenance.describe_load_generator(),
                "experiment_file": system.list_entries(settings.var_dir),
                "system_files": system_files,
                "started": self._now(),
                "evidence": False,
                "interrupted": True,
            }
            files.replace(self.folder / records.RECORDS, "")
            records.write_document(self.folder / records.PLAN, plan)
        except BaseException:
            self.close()
            raise

    def finish(self, **fields: object) -> None:
        """Store the measures, and add the run's end and these `fields` to its plan. Raises SuiteError or OSError."""
        ending = {"ended": self._now(), "interrupted": False, **fields}
        self.measures.store(self.folder)
        self.close()
        plan = records.read_plan(self.folder)
        plan["system_files"] = leave_out_written(plan["system_files"], digest_files(self._system, self._settings))
        records.write_document(self.folder / records.PLAN, {**plan, **ending})

    def close(self) -> None:
        self.measures.close()


def watch_measures(run: UnloadedRun, seconds: float, outage: str | None) -> None:
    """Read a run's measures for so long, or until Ctrl-C, and finish it. Raises SuiteError or OSError."""
    started = time.monotonic()
    with closing(run):
        with Interrupt() as interrupt, ProgressBar(make_console(), _("Segundos"), ceil(seconds)) as bar:
            while (elapsed := time.monotonic() - started) < seconds and not interrupt.asked:
                bar.update(int(elapsed), _("valores: {n}", n=count(run.measures.count_entries())))
                time.sleep(min(_TICK, seconds - elapsed))
        run.finish(interrupted=interrupt.asked, duration=seconds, outage=outage)
