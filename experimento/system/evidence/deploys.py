"""Remember how a deploy fault went, so that the load's findings name it. The journals cannot show a wrapper."""

import json
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from comun import files
from experimento.account.outcomes import Account, Outcome
from experimento.causes.catalogue import DIAGNOSES, Diagnosis
from experimento.causes.deploy import Deploy
from experimento.causes.findings import Finding

_FILE = "deploy.json"  # in an experiment file's fault history; only the last deploy is kept
_CUT_SHORT = (Diagnosis.EARLY_ACK, Diagnosis.KILLED_CHILD, Diagnosis.HELD, Diagnosis.GRACE_EXCEEDED)


def record_deploy(history: Path, deploy: Deploy) -> None:
    """Raises OSError."""
    files.replace(history / _FILE, json.dumps(deploy._asdict()))


def blame_deploy(history: Path, account: Account, findings: Iterable[Finding]) -> Iterator[Finding]:
    """Yield the findings. Those about tasks that died with a deployed worker get the deploy's cause."""
    deploy = Deploy((), 0.0, to_all=False, was_killed=False)
    with suppress(OSError, ValueError, TypeError):
        deploy = Deploy(**files.read_json(history / _FILE))
    workers = {worker.key: worker for worker in account.workers if worker.key in deploy.workers}
    for finding in findings:
        requests = finding.requests if workers and finding.diagnosis in _CUT_SHORT else ()
        tasks = (account.tasks.get(account.endings[request].task) for request in requests)
        worker = next((workers[task.receiver] for task in tasks if task and task.receiver in workers), None)
        was_interrupted = finding.outcome != Outcome.UNDER_WAY.value
        if worker and (case := deploy.blame(worker, was_interrupted=was_interrupted)):
            cause = DIAGNOSES[case.cause.code]
            evidence = case.evidence if was_interrupted else (*case.evidence, *finding.evidence)
            yield replace(finding, diagnosis=cause, remedy=cause.remedy, evidence=evidence)
        else:
            yield finding
