"""Word the result of a fault in another language than the one that it was measured in."""

from dataclasses import replace
from pathlib import Path

from comun.i18n.language import Message, _
from experimento.faults.report.fault_run import FaultRun
from experimento.judgement.summary import summarize
from experimento.reports.judge_folder import read_requirements
from experimento.runs import run_folder
from experimento.runs.legacy_messages import translate_stored


def translate_fault_run(fault_run: FaultRun, folder: Path) -> FaultRun:
    """Return a result with its texts in the current language. `folder` is that of the whole `faults run`."""
    fault = replace(fault_run.fault, title=_translate(fault_run.fault.title), excuse=_translate(fault_run.fault.excuse))
    fault_run = replace(fault_run, fault=fault, failed=tuple(map(translate_stored, fault_run.failed)))
    if fault_run.result is None:
        return fault_run
    run = run_folder.read_run((folder / fault_run.report).parent)
    summary = summarize(replace(run, fault_times=fault_run.result.times), read_requirements(run))
    return replace(fault_run, run=run, result=replace(fault_run.result, summary=summary))


def _translate(text: object) -> str:
    """Translate a message from its source. A title such as "kill -9 a {who}" is too short for `translate_stored`."""
    if isinstance(text, Message) and isinstance(text.source, str):
        return _(text.source, **{name: _translate(value) for name, value in text.values.items()})
    return translate_stored(str(text))
