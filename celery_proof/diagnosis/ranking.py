"""Group the risks and harms of a diagnosis into one finding for each thing to fix, and put the worst first.

The proof has already judged and rated each trial. This module decides which results share a number in the report, and
`report.findings_text` then puts them into words. `accept NUMBER` uses the same order.

- A *harm* is one thing that one fault did, such as a second charge. A *doubt* is a harm of the kind `UNDECIDED`.
- A harm's *gap* is the effect that failed, or that the crash came just before.
- A *risk* is what the settings allow, such as a loss through early acknowledgement. It is a *trade-off* if every value
  of that setting has a cost. It is *observed* if it was recorded without a fault, like a publication before its commit.
- A *verdict* is one cause, with its risk if it has one, and with the state of its evidence.
- A *finding* has all the harms and verdicts that one change would end.
"""

from collections import defaultdict
from collections.abc import Hashable, Iterable, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from celery_accounting.effects.record import EffectKind
from celery_proof.diagnosis.acceptance import Coverage, Offer
from celery_proof.diagnosis.harms import list_harms
from celery_proof.diagnosis.model import (
    DiagnosisReport,
    Risk,
    RiskState,
    RiskVerdict,
    choose_risk,
    select_reported_verdicts,
)
from celery_proof.proof.judge.grouping import list_code_keys, list_lock_keys, separate_harms
from celery_proof.proof.judge.order import rank_effects, rank_harm, rank_rating
from celery_proof.proof.model.harm import Harm, HarmKind
from celery_proof.proof.model.mechanism import Mechanism
from celery_proof.proof.model.points import EffectDifference, RequestEffect, list_lines, name_effect
from celery_proof.proof.model.severity import UNRATED, Rating, Severity
from experimento.causes.catalogue import Diagnosis
from experimento.causes.model import Fact
from experimento.causes.trials import Trial

_UNACKNOWLEDGED = (Diagnosis.EARLY_ACK, Diagnosis.KILLED_CHILD)  # one change of the settings removes both
_UNKNOWN_LINE = "?"


def rank_findings(report: DiagnosisReport) -> list[RankedFinding]:
    """Return the things to fix, the worst first. Limits and accepted outcomes are left out.

    Three crashes that each repeat the same charge are one finding. A mail that they also repeat is another.
    """
    verdicts = select_reported_verdicts(report)
    coverage = Coverage(report)  # what the `[[accept]]` tables cover
    pieces = _list_harm_pieces(report, verdicts, coverage) + _list_risk_pieces(report, verdicts)
    findings = [_merge_pieces(group, coverage, report) for group in _group_pieces(pieces)]
    return sorted(findings, key=_rank_finding)


def list_places(report: DiagnosisReport) -> list[str]:
    """Return every `file:line` whose source a report may show."""
    places = []
    for finding in rank_findings(report):
        places += finding.places
        places += [line for effect in finding.effects for line in list_lines(effect)]
    return list(dict.fromkeys(places))


@dataclass(frozen=True, slots=True)
class RankedFinding:
    """One thing to fix."""

    verdicts: Sequence[RiskVerdict]  # usually one
    harms: Sequence[Harm] = ()  # none if only the settings or the records show it
    offers: Sequence[Offer] = ()  # the `[[accept]]` tables that would accept it
    lock: RequestEffect | None = None  # the key in Redis that stops a second run

    @property
    def main_verdict(self) -> RiskVerdict:
        """The verdict whose risk the report explains: the first in the catalogue of causes."""
        return self.verdicts[0]

    @property
    def main_harm(self) -> Harm | None:
        """The harm whose story and remedy are shown: the likeliest of the worst."""
        return min(self.harms, key=rank_harm, default=None)

    @property
    def risks(self) -> list[Risk]:
        """Its risks of the settings, apart from trade-offs."""
        return [verdict.risk for verdict in self.verdicts if verdict.risk and not verdict.risk.is_tradeoff]

    @property
    def rating(self) -> Rating:
        """Its severity with the reasons: the first high one of these candidates, or else the first of them."""
        # An observed risk is the whole cause of its harms. Any other risk decides only if it is worse than they are.
        candidates = [risk.rating for risk in self.risks if risk.diagnosis.cause.is_observed]
        if harm := self.main_harm:
            candidates.append(harm.rating)
        candidates += [risk.rating for risk in self.risks]
        for rating in candidates:
            if rating.severity is Severity.HIGH:
                return rating
        return candidates[0] if candidates else UNRATED

    @property
    def severity(self) -> Severity:
        return self.rating.severity

    @property
    def worst_harms(self) -> list[Harm]:
        """The harms that have its severity. There are none if its harms are low, and only a risk makes it high."""
        severity = self.severity
        return [harm for harm in self.harms if harm.severity is severity]

    @property
    def worst_risks(self) -> list[Risk]:
        """The risks that have its severity."""
        severity = self.severity
        return [risk for risk in self.risks if risk.rating.severity is severity]

    @property
    def worst_tasks(self) -> list[str]:
        """The tasks for which a risk has its severity."""
        return list(dict.fromkeys(task for risk in self.worst_risks for task in risk.worst_tasks))

    @property
    def state(self) -> RiskState:
        """The strongest evidence among its verdicts. `RiskState` lists the strongest first."""
        return min((verdict.state for verdict in self.verdicts), key=list(RiskState).index)

    @property
    def is_shown(self) -> bool:
        """Whether the proof saw it happen with its severity. Otherwise it is only predicted, or undecided."""
        is_observed = any(risk.diagnosis.cause.is_observed for risk in self.risks)
        return is_observed or any(harm.kind is not HarmKind.UNDECIDED for harm in self.worst_harms)

    @property
    def is_demonstrated(self) -> bool:
        """Whether the proof saw it happen with its severity, and also established its cause."""
        return self.is_shown and self.state.is_seen

    @property
    def is_undecided(self) -> bool:
        """Whether a fault neither showed it nor ruled it out. If it is not demonstrated either, it is predicted."""
        has_result = bool(self.worst_harms) or self.state is RiskState.UNDECIDED
        return has_result and not self.is_demonstrated

    @property
    def is_outside_request(self) -> bool:
        """Whether it is only a prediction about tasks that the request does not run."""
        return not self.harms and all(risk.is_outside_request for risk in self.worst_risks)

    @property
    def effects(self) -> list[EffectDifference]:
        """Each effect that its faults lost, repeated or left in doubt, once.

        If two trials repeat the same write, it keeps the counts of the first, and the changed columns of both.
        """
        merged: dict[EffectDifference, EffectDifference] = {}
        for harm in self.harms:
            for effect in harm.effects:
                identity = replace(effect, count=0, expected=0, changed=())
                earlier = merged.get(identity, effect)
                columns = dict.fromkeys(earlier.changed + effect.changed)
                merged[identity] = replace(earlier, changed=tuple(columns))
        return list(merged.values())

    @property
    def paths(self) -> list[list[str]]:
        """The calls to look at, the likeliest to need the fix first. A setting has none.

        A *path* is one call's source lines from the task inwards, such as `["tasks.py:9", "mail.py:51"]`.
        """
        # First the code that causes the harm.
        paths = [list_lines(self.lock)] if self.lock else []
        paths += [[harm.failed_handler] for harm in self.harms if harm.failed_handler]
        if main_harm := self.main_harm:
            paths += _list_cause_paths(main_harm)
        for verdict in self.verdicts:
            if verdict.risk and verdict.diagnosis.cause.is_observed:  # an early publication, and its uncommitted write
                paths += [_read_path(verdict.risk.fact, "where"), _read_path(verdict.risk.fact, "written")]

        # Then the code that suffers it.
        for harm in sorted(self.harms, key=rank_harm):
            paths += _list_damage_paths(harm)

        # Last, what each error left behind, and the call that failed.
        for harm in self.harms:
            if harm.is_error and harm.gap:
                paths += map(list_lines, harm.left)
                paths.append(list_lines(harm.gap))
        return [path for path in paths if path not in ([], [_UNKNOWN_LINE])]

    @property
    def places(self) -> list[str]:
        """Each `file:line` of its `paths`, once."""
        return list(dict.fromkeys(line for path in self.paths for line in path))


class _Piece(NamedTuple):
    """A part of a finding: a harm, or a risk that no fault demonstrated. Pieces that share a key have one fix."""

    verdict: RiskVerdict
    harm: Harm | None
    keys: set[Hashable]  # each stands for something to change, such as a setting, a task's mail or a lock

    @property
    def is_low(self) -> bool:
        return self.harm is not None and self.harm.severity is Severity.LOW


def _list_harm_pieces(report: DiagnosisReport, verdicts: Sequence[RiskVerdict], coverage: Coverage) -> list[_Piece]:
    """Return a piece for each harm that is not accepted. Each repeated effect counts as a harm of its own."""
    harms = separate_harms(map(coverage.drop_accepted_repeats, list_harms(report)))
    error_doubts = set()
    if report.suite_version:  # a stored diagnosis of release 1.6 has no version, and keeps its findings
        error_doubts = {(harm.task, harm.cause) for harm in harms if harm.kind is HarmKind.UNDECIDED and harm.is_error}

    pieces = []
    for harm in harms:
        verdict = _find_verdict(harm, verdicts, report)
        # A harm that is accepted by its outcome, like a second charge, is grouped by its place in the code.
        # Any other is grouped by its cause.
        outcome = "" if verdict.diagnosis.cause.is_observed else coverage.choose_offered_outcome(harm)
        keys = list_code_keys(harm, harms, outcome) if outcome else {_identify_cause(verdict)}
        # Accepting a doubt about an error in `charge` must not also accept one in `ship`.
        if harm.kind is HarmKind.UNDECIDED and (harm.task, harm.cause) in error_doubts:
            keys = {(key, harm.task) for key in keys}
        pieces.append(_Piece(verdict, harm, keys | list_lock_keys(harm)))
    return pieces


def _list_risk_pieces(report: DiagnosisReport, verdicts: Sequence[RiskVerdict]) -> list[_Piece]:
    """Return a piece for each risk that no fault demonstrated. Without a proof, each stays a finding of its own."""
    pieces = []
    for verdict in verdicts:
        if not verdict.findings:
            key = _identify_cause(verdict) if report.is_proved else id(verdict)
            pieces.append(_Piece(verdict, harm=None, keys={key}))
    return pieces


def _find_verdict(harm: Harm, verdicts: Sequence[RiskVerdict], report: DiagnosisReport) -> RiskVerdict:
    """Return the verdict of the risk that predicted a harm, or else the verdict of the harm's own cause.

    A view publishes `charge`, and dies before it commits the order. That harm goes with the early publication.
    """
    if risk := choose_risk(harm.finding, report.risks):
        return next(verdict for verdict in verdicts if verdict.risk is risk)
    if harm.mechanism is Mechanism.EARLY_PUBLICATION:
        for verdict in verdicts:
            if verdict.diagnosis is Diagnosis.PUBLISHED_BEFORE_COMMIT:
                return verdict
    return next(verdict for verdict in verdicts if not verdict.risk and verdict.diagnosis is harm.cause)


def _identify_cause(verdict: RiskVerdict) -> Hashable:
    """Return a key that only this verdict has. Early acknowledgement and a killed pool process share theirs."""
    return _UNACKNOWLEDGED if verdict.diagnosis in _UNACKNOWLEDGED else id(verdict)


def _group_pieces(pieces: Sequence[_Piece]) -> Iterable[list[_Piece]]:
    """Return the groups of pieces that share a key, directly or through other pieces. Their order is kept.

    A low harm may share keys with both a lost charge and a lost mail that are high. It does not unite them, which
    would hide the story of one. It joins the one with which it shares more keys.
    """
    linked_key_sets = _join_key_sets(piece.keys for piece in pieces)
    high_key_sets = _join_key_sets(piece.keys for piece in pieces if not piece.is_low)

    def choose_group(piece: _Piece) -> frozenset[Hashable]:
        linked_keys = next(keys for keys in linked_key_sets if piece.keys.issubset(keys))
        high_groups = [keys for keys in high_key_sets if keys.issubset(linked_keys)]
        if not high_groups:  # all the linked pieces are low, so they stay together
            return linked_keys
        return max(high_groups, key=lambda keys: len(keys & piece.keys))

    groups = defaultdict(list)
    for piece in pieces:
        groups[choose_group(piece)].append(piece)
    return groups.values()


def _join_key_sets(key_sets: Iterable[set[Hashable]]) -> list[frozenset[Hashable]]:
    """Return the unions of the sets that overlap: {a, b}, {b, c} and {d} give {a, b, c} and {d}."""
    unions: list[frozenset[Hashable]] = []
    for keys in key_sets:
        overlapping = [union for union in unions if union & keys]
        separate = [union for union in unions if not union & keys]
        unions = [*separate, frozenset(keys).union(*overlapping)]
    return unions


def _merge_pieces(pieces: Sequence[_Piece], coverage: Coverage, report: DiagnosisReport) -> RankedFinding:
    """Return the finding that a group of pieces makes, with the tables that would accept it."""
    distinct_verdicts = {id(piece.verdict): piece.verdict for piece in pieces}
    verdicts = sorted(distinct_verdicts.values(), key=lambda verdict: list(Diagnosis).index(verdict.diagnosis))
    harms = [piece.harm for piece in pieces if piece.harm]
    # Of harms that rank alike, the first gives the story. So put last those whose fault hit a progress message.
    harms.sort(key=lambda harm: _hits_bookkeeping(harm, report))
    main_harm = min(harms, key=rank_harm, default=None)
    lock = _find_lock(main_harm, report) if main_harm else None
    return RankedFinding(verdicts, harms, coverage.make_offers(harms, verdicts), lock)


def _hits_bookkeeping(harm: Harm, report: DiagnosisReport) -> bool:
    if not harm.gap:
        return False
    return name_effect(harm.gap.kind, harm.gap.target) in report.bookkeeping


def _find_lock(harm: Harm, report: DiagnosisReport) -> RequestEffect | None:
    """Return the lock that a dead task still holds, if the harm is blamed on one: its first effect, if in Redis.

    That effect is no plain write to a cache, since those are not among the request's effects.
    """
    if harm.mechanism is not Mechanism.DEAD_LOCK_HOLDER:
        return None
    if harm.cause is Diagnosis.STALE_LOCK:  # its evidence already names the lock
        return None
    first_effect = next((effect for effect in report.request_effects if effect.task == harm.task), None)
    if first_effect and first_effect.kind is EffectKind.REDIS:
        return first_effect
    return None


def _rank_finding(finding: RankedFinding) -> tuple[int, ...]:
    """Return a sort key that puts the worst finding first. Each item breaks the ties of those above it."""
    worst_kind = min((list(HarmKind).index(harm.kind) for harm in finding.worst_harms), default=0)
    has_only_web_crashes = all(harm.trial is Trial.WEB_KILL for harm in finding.harms)
    missing_after_web_crash = len(finding.effects) if has_only_web_crashes else 0
    return (
        finding.is_outside_request,  # predictions for other tasks come last
        *rank_rating(finding.rating, is_shown=finding.is_shown),  # severity, evidence, occasion and damage
        bool(finding.risks),  # the code before a setting
        worst_kind,  # a loss before a delay
        rank_effects(finding.effects, finding.rating),  # a charge before a mail, and a mail before a row
        missing_after_web_crash,  # the later a view dies, the less is missing, and the more stays half done
    )


def _list_cause_paths(harm: Harm) -> list[list[str]]:
    """Return the calls that cause a harm: a lock with a race, a partial total, a claim, or a lock that stays."""
    paths = []
    if harm.racy_lock:
        paths.append(harm.racy_lock.split(" → "))
    paths += [list_lines(effect) for effect in harm.effects if effect.is_partial_total]
    if harm.cause in (Diagnosis.STUCK_AFTER_ERROR, Diagnosis.RETRY_SKIPS):
        paths += map(list_lines, _list_claims(harm))
    if harm.cause is Diagnosis.STALE_LOCK:
        paths += [_read_path(fact, "where") for fact in harm.finding.evidence]
    return paths


def _list_damage_paths(harm: Harm) -> list[list[str]]:
    """Return the source lines that the report shows for what a harm did.

    For a second charge or a doubt, that is the call itself. For lost work, it is the call at which the code stopped.
    A loss that a setting causes has no line to show.
    """
    if harm.is_repeat or harm.kind is HarmKind.UNDECIDED:
        return [list_lines(effect) for effect in harm.effects]
    is_code_to_blame = harm.is_in_code or harm.cause is Diagnosis.BREAKS_LATER_REQUESTS
    if harm.gap and is_code_to_blame:
        return [list_lines(harm.gap)]
    return []


def _list_claims(harm: Harm) -> list[RequestEffect]:
    """Return the writes that may turn the next run away, such as `state = 'processing'`, the latest first."""
    candidates = []
    for effect in harm.left:
        if harm.gap and effect.site == harm.gap.site:
            break  # from the failed call on, what is left belongs to other items of a batch
        candidates.append(effect)
    if not candidates:  # the failed call came first, so it may be the claim itself
        candidates = list(harm.left[:1])
    return [effect for effect in reversed(candidates) if effect.kind.is_store]


def _read_path(fact: Fact, name: str) -> list[str]:
    """Return the `file:line` that a fact holds under a name, as a path of one line."""
    return [str(fact.values.get(name, _UNKNOWN_LINE))]
