"""Word the result of a fault in another language than the one that it was measured in."""

from dataclasses import replace
from pathlib import Path

from experimento.faults.runner import FaultRun
from experimento.judgement.summary import summarize
from experimento.reports.judge_folder import read_requirements
from experimento.runs import run_folder
from experimento.runs.legacy_messages import translate_stored


def translate_fault_run(fault_run: FaultRun, folder: Path) -> FaultRun:
    """Return a result with its texts in the current language. `folder` is that of the whole `faults run`."""
    fault = fault_run.fault
    fault = replace(fault, title=translate_stored(fault.title), excuse=translate_stored(fault.excuse))
    fault_run = replace(fault_run, fault=fault, failed=tuple(map(translate_stored, fault_run.failed)))
    if fault_run.result is None:
        return fault_run
    run = run_folder.read_run((folder / fault_run.report).parent)
    summary = summarize(replace(run, fault_times=fault_run.result.times), read_requirements(run))
    return replace(fault_run, run=run, result=replace(fault_run.result, summary=summary))
