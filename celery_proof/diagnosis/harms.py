"""Read the harms that a diagnosis stores."""

from collections.abc import Iterator
from dataclasses import replace

from celery_proof.diagnosis.model import DiagnosisReport
from celery_proof.proof.judge.stored_harms import list_row_harms
from celery_proof.proof.model.harm import Harm
from celery_proof.proof.model.points import BASELINE
from celery_proof.proof.under_load import Proof
from experimento.causes.findings import RETRIED


def list_harms(report: DiagnosisReport) -> Iterator[Harm]:
    """Yield the harms that are not accepted, in the order of the request."""
    for row in report.crashes:
        yield from list_row_harms(row, report.request_effects)
    for proof in report.proofs:
        yield from list_load_harms(proof)


def list_accepted_harms(report: DiagnosisReport) -> Iterator[Harm]:
    """Yield the harms that an `[[accept]]` table covers."""
    for row in report.crashes:
        yield from list_row_harms(replace(row, diagnoses=row.accepted), report.request_effects)


def list_load_harms(proof: Proof) -> list[Harm]:
    trigger = replace(BASELINE, trial=proof.trial)  # it hit any task, at any step
    return [Harm.from_finding(finding, trigger) for finding in proof.findings if finding.outcome != RETRIED]
