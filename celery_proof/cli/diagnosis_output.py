"""Replay, save and print a diagnosis."""

import os
import time
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from pathlib import Path

from celery_proof.diagnosis import history
from celery_proof.diagnosis.model import DiagnosisReport, choose_command_exit_code
from celery_proof.diagnosis.replay import NeedsNewTrials, choose_severity, find_proof, replay_proof
from celery_proof.diagnosis.report import render
from celery_proof.diagnosis.report.junit_cases import render_junit
from celery_proof.diagnosis.stored_proof import read_proof
from celery_proof.proof.model.severity import Severity
from comun import files
from comun.config.settings import Settings
from comun.i18n.language import _
from comun.text import clean
from experimento.exits import Exit
from experimento.output.terminal import echo, make_screen, shorten_path
from experimento.runs import records
from experimento.system.reading import System, read_system
from experimento.system.suite import make_variable_lookup


def run_replay(
    system: System | None, source: Path, before: Path | None, out: Path, *, severity: str | None = None
) -> Exit:
    """Judge a stored proof again, into a folder of its own. Without a `system`, read the file that it was made with."""
    try:
        source, original = find_proof(source)
        original = choose_severity(original, Severity(severity)) if severity else original
        system = system or read_system(Path(original.file), make_variable_lookup(Settings.load()))
        report = replay_proof(original, read_proof(source, original), system)
    except NeedsNewTrials as exc:
        echo(clean(str(exc), 1_000))
        echo(_("Hacen falta ensayos nuevos: repita «diagnose» con --prove o --errors. No se ejecutó ningún código."))
        return Exit.INCONCLUSIVE
    earlier = history.read_report(before) if before else None
    report = replace(report, time=time.time())
    folder = make_diagnosis_folder(out, report)
    link = source.resolve().as_posix()
    with suppress(ValueError):  # it is on another drive
        link = Path(os.path.relpath(link, folder)).as_posix()
    proofs = [replace(proof, report=proof.report and f"{link}/{proof.report}") for proof in report.proofs]
    report = replace(report, replay_of=link, proofs=tuple(proofs))
    save_diagnosis(report, earlier, folder)
    print_diagnosis(report, earlier, folder)
    return choose_command_exit_code(report)


def make_diagnosis_folder(out: Path, report: DiagnosisReport) -> Path:
    """Create a folder that is named after the time by which other reports refer to this one."""
    began = datetime.fromtimestamp(report.time).astimezone()
    return records.make_folder(out.resolve(), _("diagnostico"), began, is_run=False)


def save_diagnosis(report: DiagnosisReport, earlier: DiagnosisReport | None, folder: Path) -> None:
    history.write_report(folder, report)
    files.replace(folder / history.PAGE, render.render_page(report, earlier))
    files.replace(folder / history.JUNIT, render_junit(report))


def print_diagnosis(report: DiagnosisReport, earlier: DiagnosisReport | None, folder: Path) -> None:
    render.print_text(make_screen(), report, earlier)
    echo(_("Informe: {path}", path=shorten_path(folder / history.PAGE)))
