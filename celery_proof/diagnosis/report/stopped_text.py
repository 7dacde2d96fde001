"""Report the processes that a proof has left stopped."""

from collections.abc import Iterator

from celery_proof.diagnosis.model import DiagnosisReport, StoppedProcess
from celery_proof.diagnosis.report.risk_text import format_task_names, quote
from comun.i18n.language import _
from comun.text import clean, escape_lines
from experimento.causes.model import Fact
from experimento.output import junit
from experimento.output.command_masking import mask_command
from experimento.output.document import Block, Code, Paragraph, Section, Tone


def build_stopped_processes(report: DiagnosisReport) -> Iterator[Section]:
    for process in report.stopped_processes:
        blocks: list[Block] = [Paragraph([quote(_explain(process)), quote(_advise(process))])]
        if process.start:
            blocks.append(Code(escape_lines(mask_command(process.start))))
        yield Section(quote(_make_title(process)), blocks, Tone.BROKEN)


def list_stopped_cases(report: DiagnosisReport) -> Iterator[junit.Case]:
    for process in report.stopped_processes:
        details = "\n".join([_explain(process), _advise(process), mask_command(process.start)])
        yield junit.Case(_make_title(process), "error", _explain(process), details.strip())


def advise_starting(report: DiagnosisReport) -> str:
    """Return the first of the next steps; "" if everything runs. In a terminal, the report's top may scroll away."""
    names = format_task_names([process.name for process in report.stopped_processes])
    return _("Arranque {names}: vea el principio de este informe.", names=names) if names else ""


def only_repeats_stop(note: Fact, report: DiagnosisReport) -> bool:
    """Return whether a note says no more than why these processes did not start."""
    reasons = [process.why for process in report.stopped_processes if process.why]
    rest = str(note.values.get("why", ""))
    for reason in reasons:
        rest = rest.replace(reason, "")
    return note.code == "proof_aborted" and bool(reasons) and not rest.strip()


def _make_title(process: StoppedProcess) -> str:
    return _("La prueba dejó parado `{name}`", name=clean(process.name, 200))


def _explain(process: StoppedProcess) -> str:
    return process.why or _(
        "«{name}» ya no está en marcha: revise su registro y arránquelo de nuevo.", name=process.name
    )


def _advise(process: StoppedProcess) -> str:
    if not process.start:
        return _("Su `[[process]]` no tiene `start`, así que debía arrancarlo su supervisor.")
    return _("Corrija la causa, y arránquelo. Este es su `start`, que se ejecuta en la carpeta del archivo:")
