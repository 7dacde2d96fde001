"""The result of `diagnose`, as stored in `diagnosis.json`, and the verdict on each risk. Durations are in seconds."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum

from celery_proof.diagnosis.patch import Patch
from celery_proof.diagnosis.source import SourceExcerpt
from celery_proof.proof.model.harm import Harm
from celery_proof.proof.model.points import CrashPoint, RequestEffect
from celery_proof.proof.model.row import CrashOutcome, CrashRow
from celery_proof.proof.model.severity import UNRATED, Rating, Severity
from celery_proof.proof.observe.damage import DamagedRequest
from celery_proof.proof.under_load import Proof, summarize_crashes
from experimento.causes.catalogue import Diagnosis, Remedy
from experimento.causes.findings import OUTCOMES, RETRIED, Finding
from experimento.causes.model import Fact
from experimento.causes.trials import Trial
from experimento.exits import Exit

VERSION = 1
ENDED_EARLY = ("interrupted", "proof_aborted", "application_broken", "no_work")  # notes
UNCRASHED = ("not_crashed", "not_planned")  # the notes that list tasks
NO_WEB_ERRORS = frozenset({"unmarked_web", "no_web_errors"})  # in `unexamined`
ENDED_UNCOMMITTED = "ended_uncommitted"  # in `unexamined`: only ended processes published a task before its commit
EARLY_WRITES = "early_writes"  # in `unexamined`: every write came before its task's first lookup
# Their row may have a result: an accepted repeat, or a request that ended well.
_DOUBTS_OF_DECIDED_ROWS = (Diagnosis.OTHER_CONTENT, Diagnosis.ONLY_READS)
# The code of a finding's fact, and that of the setting behind it.
_RISK_BY_EVIDENCE = {"no_sweep": "never_restored", "still_running": "long_run", "still_prefetched": "long_wait"}


@dataclass(frozen=True, slots=True)
class Risk:
    """A way to lose, delay or repeat tasks that the recorded settings allow."""

    diagnosis: Diagnosis
    remedy: Remedy
    fact: Fact  # the setting that implies it; its cause has the sentence of each code
    tasks: tuple[str, ...] = ()  # empty if it concerns no task in particular
    is_tradeoff: bool = False  # every choice of this setting has a cost; it counts only if a fault demonstrates it
    rating: Rating = UNRATED  # apart from the harms that demonstrate it
    is_outside_request: bool = False  # only tasks that the proof's request does not run give it that severity
    low_tasks: Mapping[str, Rating] = field(default_factory=dict)  # of a high risk: those for which alone it is low

    @property
    def worst_tasks(self) -> list[str]:
        """The tasks that give it its severity."""
        return [task for task in self.tasks if task not in self.low_tasks]

    def keep_tasks(self, tasks: Sequence[str]) -> Risk:
        """Return the risk of only some of its tasks. It is low if none of them makes it high."""
        low_tasks = {task: rating for task, rating in self.low_tasks.items() if task in tasks}
        narrowed = replace(self, tasks=tuple(tasks), low_tasks=low_tasks)
        if narrowed.worst_tasks or not tasks:
            return narrowed
        return replace(narrowed, rating=low_tasks[tasks[0]], low_tasks={}, is_outside_request=False)


@dataclass(frozen=True, slots=True)
class Acceptance:
    """An `[[accept]]` table of the experiment file, and what it covered."""

    task: str = ""
    outcome: str = ""
    reason: str = ""
    effects: tuple[str, ...] = ()
    is_known: bool = True  # a worker has the task, or it is a `[[process]]`
    risks: tuple[Diagnosis, ...] = ()  # those of the settings that no longer count for the task
    count: int = 0  # of the crashed requests that it covered
    causes: tuple[Diagnosis, ...] = ()  # of their harm
    has_occurred: bool = False  # the task had this outcome, covered or not
    before: tuple[str, ...] = ()
    changes: tuple[str, ...] = ()
    errors: tuple[str, ...] = ()  # the effects that fail; a table without them is about crashes
    kind: str = ""
    severity: str = ""
    risk: str = ""
    tasks: tuple[str, ...] = ()
    detail: str = ""
    overlaps: bool = False  # it is about overlaps, and neither crashes nor errors
    faults: tuple[str, ...] = ()  # how its `errors` fail; in any way if it has none

    @property
    def is_exact(self) -> bool:
        """Whether it has a key that `accept` writes. It then stands alone, and covers only what it lists."""
        return bool(self.kind or self.severity or self.risk)

    @property
    def named_tasks(self) -> tuple[str, ...]:
        return (self.task, *self.tasks) if self.task else self.tasks

    def matches_fault(self, harm: Harm) -> bool:
        """Return whether it is about a harm's kind of fault: a crash, an error or an overlap."""
        if self.faults and {harm.trigger.fault, harm.trigger.fault_code}.isdisjoint(self.faults):
            return False
        return bool(self.errors) == harm.is_error and self.overlaps == harm.is_overlap

    @property
    def gaps(self) -> tuple[str, ...]:
        """The effects at which its faults come. A table that names any adds up with no other."""
        return self.errors or self.before


@dataclass(frozen=True, slots=True)
class StoppedProcess:
    """A `[[process]]` that ran before a proof, and not after it."""

    name: str
    why: str  # empty if it is unknown
    start: str  # as the experiment file spells it, without secrets; empty if a supervisor starts it


@dataclass(frozen=True, slots=True)
class DiagnosisReport:
    """One run of `diagnose`."""

    name: str
    file: str  # the experiment file's absolute path
    time: float  # epoch seconds
    versions: Mapping[str, str]
    settings: Mapping[str, str]  # as Celery or Redis names and spells them
    risks: tuple[Risk, ...]
    notes: tuple[Fact, ...] = ()  # limits of the evidence; `risk_text.NOTES` has the sentences
    proofs: tuple[Proof, ...] = ()
    is_proved: bool = False  # made with `--prove` or `--errors`
    version: int = VERSION
    patch: Patch = field(default_factory=Patch)
    unexamined: tuple[Fact, ...] = ()  # `patch_text.SENTENCES` has the sentences
    names: Mapping[str, str] = field(default_factory=dict)  # the application's spelling of settings, where it differs
    crashes: tuple[CrashRow, ...] = ()  # also the injected errors
    acceptances: tuple[Acceptance, ...] = ()
    effects: int = 0  # that the agent recorded in one request
    request_effects: tuple[RequestEffect, ...] = ()  # the same effects in order, to draw the request
    sources: tuple[SourceExcerpt, ...] = ()  # the application's code around the lines of the findings
    unmatched: tuple[Fact, ...] = ()  # the file's entries that match nothing; `unmatched.SENTENCES` has the sentences
    with_errors: bool = False  # its proof was asked to make effects fail
    is_errors_only: bool = False  # made with `--errors` or `--overlaps`, and without `--prove`
    hanging_calls: tuple[RequestEffect, ...] = ()  # the calls with no timeout, in tasks with no time limit
    equal_calls: tuple[RequestEffect, ...] = ()  # those that copies of one task repeat without any fault
    replay_of: str = ""  # after `--replay`, the folder of the proof, relative to this diagnosis's
    proved_at: float = 0.0  # and the time of that proof
    is_high_only: bool = False  # made with `--severity high`
    omitted_trials: int = 0  # those that it left out, because they can give no high finding
    bookkeeping: tuple[str, ...] = ()  # the entries of `ignore_effects` for the effects that look like it
    assumptions: tuple[Fact, ...] = ()  # what the proof measured or guessed
    with_overlaps: bool = False
    registered_tasks: tuple[str, ...] = ()  # all that the workers have, apart from Celery's own
    entry_point: str = ""  # a checksum of the route, task or command of `[put]`; empty in earlier releases
    has_unsafe_agent: bool = False  # only in a stored diagnosis: its agent was too old to remove keys from Redis
    suite_version: str = ""  # of the suite whose rules judged it; empty in earlier releases
    stopped_processes: tuple[StoppedProcess, ...] = ()
    unreached_points: tuple[CrashPoint, ...] | None = None  # the planned trials without a row; None in earlier releases
    brief_tasks: tuple[str, ...] = ()  # those that would get omitted trials if they were in `long_tasks`
    damaged_requests: tuple[DamagedRequest, ...] = ()
    scheduled_tasks: Mapping[str, str] = field(default_factory=dict)  # by id, those that the proof did not wait for
    is_masked: bool = True  # absent in earlier releases, whose errors and excerpts hold values

    @property
    def with_crashes(self) -> bool:
        return self.is_proved and not self.is_errors_only

    @property
    def crash_rows(self) -> list[CrashRow]:
        """The crashes, and the request without a fault."""
        return [row for row in self.crashes if not (row.point.fault or row.point.rival)]

    @property
    def error_rows(self) -> list[CrashRow]:
        return [row for row in self.crashes if row.point.fault]

    @property
    def overlap_rows(self) -> list[CrashRow]:
        return [row for row in self.crashes if row.point.rival]

    def has_other_request(self, other: DiagnosisReport) -> bool:
        """Return whether `[put]` is known to have changed between two reports."""
        return bool(self.entry_point and other.entry_point) and self.entry_point != other.entry_point

    def list_examined_tasks(self, other: DiagnosisReport) -> set[str]:
        """Return the tasks and web servers for which this proof can speak in a comparison with another."""
        tasks = {row.point.task for row in self.crashes}
        if self.omitted_trials:  # it ran these, and may have found all their faults rare
            tasks |= {effect.task for effect in self.request_effects}
        if self.has_other_request(other):  # a web server has one name for all its views
            tasks -= {row.point.task for row in other.crashes if row.point.trial.hits_web}
        return tasks

    def has_tried_all(self, table: Acceptance) -> bool:
        """Return whether the proof made every fault that a table could cover."""
        if self.is_partial or self.omitted_trials:
            return False
        if table.overlaps:
            return bool(self.overlap_rows)
        if not table.errors:
            return len(self.crash_rows) > 1
        has_omissions = any(fact.code in (*NO_WEB_ERRORS, "uninjectable", "forestalled") for fact in self.unexamined)
        tried_tasks = {row.point.task for row in self.error_rows}
        return table.task in tried_tasks if has_omissions else bool(tried_tasks)

    @property
    def accepted_causes(self) -> set[Diagnosis]:
        """The causes of the accepted risks and of the accepted harm."""
        return {cause for table in self.acceptances for cause in (*table.risks, *table.causes)}

    @property
    def all_proofs(self) -> list[Proof]:
        """The crashes, summed up by fault, and the faults that ran under load."""
        return [*summarize_crashes(self.crashes), *self.proofs]

    def has_note(self, *codes: str) -> bool:
        return any(note.code in codes for note in self.notes)

    @property
    def lacks_work(self) -> bool:
        return self.has_note("no_work")

    @property
    def has_proved_nothing(self) -> bool:
        """Whether its proof could not begin, or the task that it was to prove had nothing to do."""
        return self.has_note("no_work", "not_begun")

    @property
    def is_interrupted(self) -> bool:
        return self.has_note("interrupted")

    @property
    def is_partial(self) -> bool:
        """Whether its proof ended early, or left out a task."""
        return self.has_note(*ENDED_EARLY, *UNCRASHED)


class RiskState(Enum):
    """The evidence for a risk."""

    DEMONSTRATED = "demonstrated"  # a fault produced a finding with this cause
    OBSERVED = "observed"  # it was recorded as it happened, without any fault
    UNDECIDED = "undecided"  # its fault ran, but the outcome or cause of some requests is unknown
    UNTRIED = "untried"  # `--prove` could not inject its fault
    PREDICTED = "predicted"  # `--prove` was not used
    NOT_SEEN = "not_seen"  # its fault ran, and every request is accounted for

    @property
    def is_seen(self) -> bool:
        return self in (RiskState.DEMONSTRATED, RiskState.OBSERVED)


@dataclass(frozen=True, slots=True)
class RiskVerdict:
    """A risk with its evidence. `risk` is None for a finding that no setting predicted."""

    diagnosis: Diagnosis
    state: RiskState
    risk: Risk | None = None
    findings: Sequence[tuple[Proof, Finding]] = ()

    @property
    def title(self) -> str:
        is_error = bool(self.findings) and all(proof.trial.spec.is_error for proof, _finding in self.findings)
        return self.diagnosis.choose_title(is_error=is_error)

    @property
    def counts(self) -> bool:
        """Whether the risk calls for a change. A trade-off counts only once it has been demonstrated."""
        if self.risk is None:  # requests of unknown outcome are missing evidence, not harm
            return any(finding.outcome != "incomplete" for _proof, finding in self.findings)
        return self.state is RiskState.DEMONSTRATED or not self.risk.is_tradeoff


def judge_risks(report: DiagnosisReport) -> list[RiskVerdict]:
    """Return a verdict for each risk and for each unpredicted cause, the demonstrated ones first."""
    unmatched = [(proof, finding) for proof in report.all_proofs for finding in _list_findings(proof)]
    unmatched.sort(key=lambda pair: OUTCOMES.index(pair[1].outcome))
    verdicts = []
    for risk in report.risks:
        matches = [pair for pair in unmatched if choose_risk(pair[1], report.risks) is risk]
        unmatched = [pair for pair in unmatched if pair not in matches]
        state = judge_untriggered_cause(report, risk.diagnosis) if report.with_crashes else RiskState.PREDICTED
        is_left_out = report.omitted_trials or _is_unawaited_eta(risk, report)
        if is_left_out and state in (RiskState.UNTRIED, RiskState.NOT_SEEN):
            state = RiskState.PREDICTED
        state = RiskState.OBSERVED if risk.diagnosis.cause.is_observed else state
        verdicts.append(RiskVerdict(risk.diagnosis, RiskState.DEMONSTRATED if matches else state, risk, matches))
    verdicts += _judge_unpredicted(unmatched)
    return sorted(verdicts, key=lambda verdict: (not verdict.counts, list(RiskState).index(verdict.state)))


def _is_unawaited_eta(risk: Risk, report: DiagnosisReport) -> bool:
    """Return whether a risk is about an ETA for which the proof did not wait, so that it could not have seen it."""
    is_scheduled = not set(risk.tasks).isdisjoint(report.scheduled_tasks.values())
    return risk.diagnosis is Diagnosis.ETA_BEYOND_TIMEOUT and is_scheduled


def select_reported_verdicts(report: DiagnosisReport) -> list[RiskVerdict]:
    """Return the verdicts that call for a change or for more evidence. The others are only limits."""
    return [verdict for verdict in judge_risks(report) if verdict.counts or not verdict.risk]


def drop_tolerated(report: DiagnosisReport) -> DiagnosisReport:
    """Return what decides the exit code. With `--severity high`, no low risk, harm or doubt does."""
    if not report.is_high_only:
        return report
    risks = [risk for risk in report.risks if risk.rating.severity is Severity.HIGH]
    return replace(report, risks=tuple(risks), crashes=tuple(map(_drop_low_results, report.crashes)))


def _drop_low_results(row: CrashRow) -> CrashRow:
    row = replace(row, diagnoses=tuple(harm for harm in row.diagnoses if harm.get("severity") != Severity.LOW))
    if {finding.outcome for finding in row.findings} == {"incomplete"}:  # a low harm may have given the outcome
        return replace(row, outcome=CrashOutcome.UNKNOWN)
    if row.is_undecided and row.doubt_rating.severity is Severity.LOW:
        return replace(row, outcome=CrashOutcome.NOTED)
    return row


def choose_exit_code(report: DiagnosisReport) -> Exit:
    """Return NOT_MET while a risk remains. MET after `--prove` also needs every fault to have been decided."""
    if report.has_proved_nothing:
        return Exit.INCONCLUSIVE
    report = drop_tolerated(report)
    verdicts = judge_risks(report)
    if any(verdict.counts for verdict in verdicts):
        return Exit.NOT_MET
    is_undecided = any(proof.error or _is_undecided(proof) for proof in report.all_proofs)
    return Exit.INCONCLUSIVE if is_undecided or report.notes or report.stopped_processes else Exit.MET


def choose_command_exit_code(report: DiagnosisReport) -> Exit:
    """Return the exit code of the `diagnose` that made the report."""
    return Exit.INTERRUPTED if report.is_interrupted else choose_exit_code(report)


def choose_risk(finding: Finding, risks: Sequence[Risk]) -> Risk | None:
    """Return the risk that a finding demonstrates, or None.

    If several match, prefer one that is not a trade-off, and then one that the finding's evidence points to.
    A message that no worker returns shows that the pool never restores any, rather than that the timeout is long.
    """
    candidates = (risk for risk in risks if _demonstrates(finding, risk))
    shown = {_RISK_BY_EVIDENCE.get(fact.code, fact.code) for fact in finding.evidence}
    return min(candidates, key=lambda risk: (risk.is_tradeoff, risk.fact.code not in shown), default=None)


def _demonstrates(finding: Finding, risk: Risk) -> bool:
    """Return whether a finding has a risk's cause. For an observed risk, a candidate cause is enough."""
    causes = (finding.diagnosis, *(finding.candidates if risk.diagnosis.cause.is_observed else ()))
    return risk.diagnosis in causes and (not risk.tasks or finding.task in risk.tasks)


def _list_findings(proof: Proof) -> list[Finding]:
    """Return a proof's findings, except those about requests that succeeded after a retry."""
    return [finding for finding in proof.findings if finding.outcome != RETRIED]


def judge_untriggered_cause(report: DiagnosisReport, diagnosis: Diagnosis) -> RiskState:
    """Return the state of a cause for which no fault produced a finding."""
    trials = [diagnosis.cause.trial]
    if diagnosis.cause.trial.spec.is_error:  # a view has the same causes as a task
        trials = [trial for trial in Trial if trial.spec.is_error]
    proofs = [proof for proof in report.all_proofs if proof.trial in trials and not proof.error]
    if not proofs:
        return RiskState.UNTRIED
    return RiskState.UNDECIDED if any(_is_undecided(proof, diagnosis) for proof in proofs) else RiskState.NOT_SEEN


def _is_undecided(proof: Proof, diagnosis: Diagnosis | None = None) -> bool:
    """Return whether a fault left requests unexplained. With `diagnosis`, ignore findings that rule that cause out."""
    findings = _list_findings(proof)
    explained = proof.accepted_delays + sum(finding.count for finding in findings if finding.outcome == "under_way")
    if proof.is_partial or proof.counts.get("unknown") or not proof.counts.get("accepted"):
        return True
    if diagnosis is None and any(finding.diagnosis in _DOUBTS_OF_DECIDED_ROWS for finding in findings):
        return True
    return proof.counts.get("pending", 0) > explained or any(
        finding.diagnosis is Diagnosis.UNDECIDED and (diagnosis is None or diagnosis in finding.candidates)
        for finding in findings
    )


def _judge_unpredicted(findings: Sequence[tuple[Proof, Finding]]) -> Iterator[RiskVerdict]:
    for diagnosis in dict.fromkeys(finding.diagnosis for _proof, finding in findings):
        is_undecided = diagnosis in (Diagnosis.UNDECIDED, Diagnosis.UNCOUNTED_REPEAT, *_DOUBTS_OF_DECIDED_ROWS)
        state = RiskState.UNDECIDED if is_undecided else RiskState.DEMONSTRATED
        yield RiskVerdict(diagnosis, state, None, [pair for pair in findings if pair[1].diagnosis is diagnosis])
