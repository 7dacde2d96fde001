"""Set aside the harm that the experiment file's `[[accept]]` tables cover, and find the tables that would cover more.

An accepted finding moves from its row's `diagnoses` to its `accepted`, so no verdict counts it.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

from celery_accounting.effects.record import EffectKind
from experimento.account.outcomes import Outcome
from experimento.causes.catalogue import Diagnosis
from experimento.causes.findings import Finding, to_document
from experimento.causes.model import Fact
from experimento.causes.trials import Trial
from experimento.diagnosis.model import Acceptance, DiagnosisReport, choose_risk
from experimento.proof.points import CrashOutcome, CrashRow, Deviation, EffectDifference, name_effect

_LOST = Outcome.LOST.value
_FAILED = Outcome.FAILED.value
_TWICE = Outcome.EFFECT_TWICE.value
_DROPPED = (  # Celery gave up the task with its process. It records that as a failure if the worker survives
    Diagnosis.EARLY_ACK,
    Diagnosis.KILLED_CHILD,
    Diagnosis.POOL_SIGNALLED,
    Diagnosis.COLD_SHUTDOWN,
)
_IN_CODE = (
    Diagnosis.NOT_IDEMPOTENT,
    Diagnosis.HALF_DONE,
    Diagnosis.SPLIT_REQUEST,
    Diagnosis.PUBLISHED_TWICE,
    Diagnosis.RETRIED_TWICE,
    Diagnosis.TASK_ERROR,
    Diagnosis.STEP_UNSENT,
    Diagnosis.NOT_PUBLISHED,
    Diagnosis.NO_EFFECT,
)


class Harm(NamedTuple):
    """A finding as a table has to name it."""

    finding: Finding
    task: str
    effects: frozenset[tuple[str, str]] = frozenset()  # the kind and target of those that are missing or repeated
    lines: frozenset[tuple[str, str, str]] = frozenset()  # those with their line, if each line has to be accepted

    @property
    def subject(self) -> tuple[str, bool]:
        """Its task, and whether it is a repeat."""
        return self.task, self.finding.outcome == _TWICE

    def concerns(self, table: Acceptance) -> bool:
        is_dropped = self.finding.outcome == _FAILED and self.finding.diagnosis in _DROPPED
        return table.task == self.task and table.outcome in (self.finding.outcome, _LOST if is_dropped else "")


class Offer(NamedTuple):
    """The table that would accept an outcome. `is_correction`: the file has one, which does not cover it."""

    task: str
    outcome: str
    effects: tuple[str, ...]
    is_correction: bool


def apply_acceptances(report: DiagnosisReport) -> DiagnosisReport:
    """Return the report without the findings that its `acceptances` cover."""
    if not (tables := report.acceptances):
        return report
    harms = list(_list_all_harms(report))
    needed = _count_needed_items(harms)
    is_single = {
        table: sum(
            {
                effect: needed[harm.subject][effect]
                for harm in harms
                if harm.concerns(table)
                for effect in harm.effects
            }.values()
        )
        < 2
        for table in tables
    }
    covered: dict[Acceptance, list[Finding]] = defaultdict(list)

    def set_aside(own_harms: Sequence[Harm]) -> tuple[list[Finding], list[Mapping[str, Any]]]:
        findings = []
        documents = list[Mapping[str, Any]]()
        for harm in own_harms:
            risk = choose_risk(harm.finding, report.risks)
            if (risk is None or risk.is_tradeoff) and (
                cover := _find_cover(harm, tables, is_single, needed[harm.subject])
            ):
                for table in cover:
                    covered[table].append(harm.finding)
                findings.append(harm.finding)
                reasons = "; ".join(dict.fromkeys(table.reason for table in cover))
                documents.append({**to_document(harm.finding), "reason": reasons})
        return findings, documents

    rows = []
    proofs = []
    for row in report.crashes:
        findings, documents = set_aside(_list_row_harms(row))
        rest = [finding for finding in row.findings if finding not in findings]
        rest += _list_hidden_doubts(row, findings) if findings else ()
        rows.append(replace(row, diagnoses=tuple(map(to_document, rest)), accepted=(*documents,)) if findings else row)
    for proof in report.proofs:
        findings, _documents = set_aside(_list_load_harms(proof.trial, proof.findings))
        rest = [finding for finding in proof.findings if finding not in findings]
        proofs.append(replace(proof, diagnoses=tuple(map(to_document, rest))) if findings else proof)
    acceptances = tuple(
        replace(
            table,
            count=sum(finding.count for finding in covered[table]),
            causes=tuple(dict.fromkeys(finding.diagnosis for finding in covered[table])),
            has_occurred=any(harm.concerns(table) for harm in harms),
        )
        for table in tables
    )
    return replace(report, crashes=tuple(rows), proofs=tuple(proofs), acceptances=acceptances)


def list_offers(report: DiagnosisReport) -> list[Offer]:
    """Return a table for each harm that is left, if its cause is in the code or the file has tried to accept it."""
    effects: dict[tuple[str, str, bool], Counter[str]] = defaultdict(Counter)
    harms = list(_list_all_harms(report))
    needed = _count_needed_items([*harms, *(harm for row in report.crashes for harm in _list_accepted_harms(row))])
    for harm in harms:
        tried = next((table for table in report.acceptances if harm.concerns(table)), None)
        risk = choose_risk(harm.finding, report.risks)
        if harm.task and (risk is None or risk.is_tradeoff) and (tried or harm.finding.diagnosis in _IN_CODE):
            names = Counter({name_effect(*effect): needed[harm.subject][effect] for effect in harm.effects})
            is_bare = harm.finding.outcome == _TWICE and not names  # a table that lists effects would not cover it
            effects[harm.task, tried.outcome if tried else harm.finding.outcome, is_bare] |= names
    written: dict[tuple[str, str], Counter[str]] = {}
    for table in report.acceptances:  # tables add up, so a new one has only what they lack
        written.setdefault((table.task, table.outcome), Counter()).update(table.effects)
    return [
        Offer(task, outcome, tuple(sorted(lacking.elements())), (task, outcome) in written)
        for (task, outcome, _is_bare), names in effects.items()
        for lacking in [names - written.get((task, outcome), Counter()) or names]
    ]


def _count_needed_items(harms: Sequence[Harm]) -> dict[tuple[str, bool], Counter[tuple[str, str]]]:
    """Return how often the tables of each subject have to list an effect. Otherwise one mail would stand for all."""
    needed: dict[tuple[str, bool], Counter[tuple[str, str]]] = defaultdict(Counter)
    for subject, line in {(harm.subject, line) for harm in harms for line in harm.lines}:
        needed[subject][line[:2]] += 1
    for harm in harms:
        needed[harm.subject] |= Counter(harm.effects)
    return needed


def _list_accepted_harms(row: CrashRow) -> list[Harm]:
    return _list_row_harms(replace(row, diagnoses=row.accepted))


def _find_cover(
    harm: Harm,
    tables: Sequence[Acceptance],
    is_single: Mapping[Acceptance, bool],
    needed: Mapping[tuple[str, str], int],
) -> list[Acceptance]:
    """Return the tables that together cover a harm; none if any of its effects is left."""
    own = [table for table in tables if harm.concerns(table)]
    bare = [table for table in own if not table.effects]
    if not harm.effects:  # a repeat that only a witness saw may be of any effect
        return bare or ([] if harm.finding.outcome == _TWICE else own)
    listing = {
        (kind, target): [
            table for table in own for item in table.effects if item in (kind, " ".join([kind, *target.split()]))
        ]
        for kind, target in sorted(harm.effects)
    }
    if all(len(group) >= needed[effect] for effect, group in listing.items()):
        return list(dict.fromkeys(table for group in listing.values() for table in group))
    return [table for table in bare if is_single[table]]


def _list_all_harms(report: DiagnosisReport) -> Iterator[Harm]:
    for row in report.crashes:
        yield from _list_row_harms(row)
    for proof in report.proofs:
        yield from _list_load_harms(proof.trial, proof.findings)


def _list_load_harms(trial: Trial, findings: Sequence[Finding]) -> list[Harm]:
    """What goes wrong without any fault cannot be accepted, nor can what a crash does to later requests."""
    if not trial.is_fault:
        return []
    own = (finding for finding in findings if finding.diagnosis is not Diagnosis.BREAKS_LATER_REQUESTS)
    harmful = (finding for finding in own if finding.outcome in (_LOST, _FAILED, _TWICE))
    return [Harm(finding, finding.task) for finding in harmful]


def _list_row_harms(row: CrashRow) -> list[Harm]:
    """A repeat belongs to the task that has the effect, and a loss to the crashed task or to an independent one."""
    harms = [
        harm._replace(task=row.point.task) if harm.finding.outcome == _LOST and harm.task not in row.others else harm
        for harm in _list_load_harms(row.point.trial, row.findings)
    ]
    losers = {harm.task for harm in harms if harm.finding.outcome != _TWICE}

    def is_own(harm: Harm, effect: EffectDifference) -> bool:
        if harm.finding.outcome == _TWICE:
            return effect.deviation is Deviation.REPEATED and effect.task == harm.task
        owner = next((task for task in (effect.task, row.point.task) if task in losers), harm.task)
        return effect.deviation is Deviation.MISSING and owner == harm.task

    def add_effects(harm: Harm) -> Harm:
        own = [difference for difference in row.effects if is_own(harm, difference)]
        apart = [
            difference
            for difference in own
            if difference.deviation is Deviation.REPEATED or difference.kind is EffectKind.MAIL
        ]
        return harm._replace(
            effects=frozenset((str(difference.kind), difference.target) for difference in own),
            lines=frozenset(
                (str(difference.kind), difference.target, f"{difference.where} {difference.caller}")
                for difference in apart
            ),
        )

    return [*map(add_effects, harms)]


def _list_hidden_doubts(row: CrashRow, accepted: Sequence[Finding]) -> list[Finding]:
    """Return a finding that keeps a row undecided, if its outcome hid something that no finding accounts for."""
    harms = _list_row_harms(row)
    gone = {harm.task for harm in harms if harm.finding in accepted and harm.finding.outcome != _TWICE}
    named = {effect for harm in harms for effect in harm.effects}

    def is_open(effect: EffectDifference) -> bool:
        if effect.deviation.is_harm:
            return (str(effect.kind), effect.target) not in named
        if effect.deviation is Deviation.ALTERED:  # it has its own finding
            return False
        return not row.is_counted and not (effect.deviation is Deviation.UNSEEN and effect.task in gone)

    unsure = {CrashOutcome.UNKNOWN, *(() if row.is_counted or row.is_compared else [CrashOutcome.RAN_TWICE])}
    subjects = [f"{effect.kind} {effect.target}" for effect in row.effects if is_open(effect)]
    subjects += [task for task, outcome in row.others.items() if outcome in unsure]
    if not subjects:
        return []
    evidence = Fact.of("beside_accepted", subjects=", ".join(dict.fromkeys(subjects)))
    undecided = Diagnosis.UNDECIDED
    return [Finding(undecided, Outcome.INCOMPLETE.value, 1, undecided.remedy, row.point.task, evidence=(evidence,))]
