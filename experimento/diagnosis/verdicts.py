"""Decide for each risk whether the faults demonstrated it."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from enum import Enum

from experimento.diagnosis.model import Proof, Report, Risk, Trial
from experimento.exits import Exit
from experimento.findings.catalogue import Diagnosis
from experimento.findings.finding import OUTCOMES, Finding

TRIALS = {  # the fault that would show a cause; the baseline for those that are not listed
    Diagnosis.EARLY_ACK: Trial.WORKER_KILL,
    Diagnosis.HELD: Trial.WORKER_KILL,
    Diagnosis.POP_GAP: Trial.WORKER_KILL,
    Diagnosis.KILLED_CHILD: Trial.CHILD_KILL,
    Diagnosis.BROKER_RESTART: Trial.BROKER_KILL,
}


class State(Enum):
    """The evidence for a risk."""

    DEMONSTRATED = "demonstrated"  # a fault produced a finding with this cause
    UNDECIDED = "undecided"  # its fault ran, but the fate or cause of some requests is unknown
    UNTRIED = "untried"  # `--prove` could not inject its fault
    PREDICTED = "predicted"  # `--prove` was not used
    NOT_SEEN = "not_seen"  # its fault ran, and every request is accounted for


@dataclass(frozen=True, slots=True)
class Verdict:
    """A risk with its evidence. `risk` is None for a finding that no setting predicted."""

    diagnosis: Diagnosis
    state: State
    risk: Risk | None = None
    findings: Sequence[tuple[Proof, Finding]] = ()

    @property
    def counts(self) -> bool:
        """Whether it calls for a change. A trade-off does only once it is demonstrated."""
        if self.risk is None:  # requests of unknown fate are missing evidence, not harm
            return any(finding.outcome != "incomplete" for _proof, finding in self.findings)
        return self.state is State.DEMONSTRATED or not self.risk.is_tradeoff


def trial_of(diagnosis: Diagnosis) -> Trial:
    return TRIALS.get(diagnosis, Trial.BASELINE)


def verdicts_of(report: Report) -> list[Verdict]:
    """Return a verdict for each risk and for each unpredicted cause, the demonstrated ones first."""
    left = [(proof, finding) for proof in report.proofs for finding in proof.findings]
    left.sort(key=lambda pair: OUTCOMES.index(pair[1].outcome))
    verdicts = []
    for risk in report.risks:
        own = [pair for pair in left if _shows(pair[1], risk)]
        left = [pair for pair in left if pair not in own]
        state = tested_state(report, risk.diagnosis) if report.is_proved else State.PREDICTED
        verdicts.append(Verdict(risk.diagnosis, State.DEMONSTRATED if own else state, risk, own))
    verdicts += _unpredicted(left)
    return sorted(verdicts, key=lambda verdict: (not verdict.counts, list(State).index(verdict.state)))


def exit_of(report: Report) -> Exit:
    """Return NOT_MET while a risk remains. MET after `--prove` also needs every fault to have been decided."""
    verdicts = verdicts_of(report)
    if any(verdict.counts for verdict in verdicts):
        return Exit.NOT_MET
    is_undecided = any(proof.error or _is_undecided(proof) for proof in report.proofs)
    return Exit.INCONCLUSIVE if is_undecided or report.notes else Exit.MET


def _shows(finding: Finding, risk: Risk) -> bool:
    return finding.diagnosis is risk.diagnosis and (not risk.tasks or finding.task in risk.tasks)


def tested_state(report: Report, diagnosis: Diagnosis) -> State:
    """Return the state of a cause for which no fault produced a finding."""
    proofs = [proof for proof in report.proofs if proof.trial is trial_of(diagnosis) and not proof.error]
    if not proofs:
        return State.UNTRIED
    return State.UNDECIDED if any(_is_undecided(proof, diagnosis) for proof in proofs) else State.NOT_SEEN


def _is_undecided(proof: Proof, diagnosis: Diagnosis | None = None) -> bool:
    """Return whether a fault left requests unexplained, that might be due to `diagnosis` if it is given."""
    findings = proof.findings
    explained = sum(finding.count for finding in findings if finding.outcome == "under_way")
    if proof.is_partial or proof.counts.get("unknown") or not proof.counts.get("accepted"):
        return True
    return proof.counts.get("pending", 0) > explained or any(
        finding.diagnosis is Diagnosis.UNDECIDED and (diagnosis is None or diagnosis in finding.candidates)
        for finding in findings
    )


def _unpredicted(findings: Sequence[tuple[Proof, Finding]]) -> Iterator[Verdict]:
    for diagnosis in dict.fromkeys(finding.diagnosis for _proof, finding in findings):
        state = State.UNDECIDED if diagnosis is Diagnosis.UNDECIDED else State.DEMONSTRATED
        yield Verdict(diagnosis, state, None, [pair for pair in findings if pair[1].diagnosis is diagnosis])
