"""Group the risks and harms of a diagnosis into one finding for each thing to fix, and put the worst first."""

from collections import defaultdict
from collections.abc import Hashable, Iterable, Sequence
from dataclasses import dataclass, replace
from itertools import takewhile
from typing import NamedTuple

from celery_accounting.effects.record import EffectKind
from experimento.causes.catalogue import Diagnosis
from experimento.causes.trials import Trial
from experimento.diagnosis.acceptance import Coverage, Offer
from experimento.diagnosis.harms import list_harms
from experimento.diagnosis.model import (
    DiagnosisReport,
    Risk,
    RiskState,
    RiskVerdict,
    choose_risk,
    select_reported_verdicts,
)
from experimento.proof.judge.grouping import list_code_keys, list_lock_keys, separate_harms
from experimento.proof.judge.order import rank_effects, rank_harm, rank_rating
from experimento.proof.model.harm import Harm, HarmKind
from experimento.proof.model.mechanism import Mechanism
from experimento.proof.model.points import EffectDifference, RequestEffect, list_lines, name_effect
from experimento.proof.model.severity import UNRATED, Rating, Severity

_UNACKNOWLEDGED = (Diagnosis.EARLY_ACK, Diagnosis.KILLED_CHILD)  # one change of the settings removes both


@dataclass(frozen=True, slots=True)
class RankedFinding:
    """One thing to fix."""

    verdicts: Sequence[RiskVerdict]  # usually one
    harms: Sequence[Harm] = ()  # none if only the settings or the records show it
    offers: Sequence[Offer] = ()  # the tables that accept it
    lock: RequestEffect | None = None  # the key in Redis that stops a second run

    @property
    def risks(self) -> list[Risk]:
        """Its risks of the settings, apart from trade-offs."""
        return [verdict.risk for verdict in self.verdicts if verdict.risk and not verdict.risk.is_tradeoff]

    @property
    def rating(self) -> Rating:
        """The rating of its worst harm, unless a risk of the settings is worse or is its whole cause."""
        ratings = [risk.rating for risk in self.risks if risk.diagnosis.cause.is_observed]
        ratings += [self.main_harm.rating] if self.main_harm else []
        ratings += [risk.rating for risk in self.risks]
        return min(ratings, key=lambda rating: rating.severity is Severity.LOW, default=UNRATED)

    @property
    def severity(self) -> Severity:
        return self.rating.severity

    @property
    def worst_harms(self) -> list[Harm]:
        """The harms that have its severity."""
        severity = self.severity
        return [harm for harm in self.harms if harm.severity is severity]

    @property
    def is_shown(self) -> bool:
        """Whether the proof saw it happen with its severity. Otherwise it is only predicted, or undecided."""
        is_observed = any(risk.diagnosis.cause.is_observed for risk in self.risks)
        return is_observed or any(harm.kind is not HarmKind.UNDECIDED for harm in self.worst_harms)

    @property
    def is_demonstrated(self) -> bool:
        return self.is_shown and self.state.is_seen

    @property
    def is_undecided(self) -> bool:
        """Whether a fault neither showed it nor ruled it out. If it is not demonstrated either, it is predicted."""
        has_result = bool(self.worst_harms) or self.state is RiskState.UNDECIDED
        return has_result and not self.is_demonstrated

    @property
    def is_outside_request(self) -> bool:
        """Whether it is only a prediction about tasks that the request does not run."""
        worst_risks = [risk for risk in self.risks if risk.rating.severity is self.severity]
        return not self.harms and all(risk.is_outside_request for risk in worst_risks)

    @property
    def state(self) -> RiskState:
        return min((verdict.state for verdict in self.verdicts), key=list(RiskState).index)

    @property
    def effects(self) -> list[EffectDifference]:
        """Each effect that its crashes lost, repeated or left in doubt, once."""
        distinct: dict[EffectDifference, EffectDifference] = {}
        for harm in self.harms:
            for effect in harm.effects:
                key = replace(effect, count=0, expected=0, changed=())
                first = distinct.get(key, effect)
                distinct[key] = replace(first, changed=tuple(dict.fromkeys(first.changed + effect.changed)))
        return list(distinct.values())

    @property
    def main_harm(self) -> Harm | None:
        """The harm whose story and remedy are shown: the likeliest of the worst."""
        return min(self.harms, key=rank_harm, default=None)

    @property
    def paths(self) -> list[list[str]]:
        """The calls to look at, the most telling first, each as its lines from the outside in. A setting has none."""
        paths = [list_lines(self.lock)] if self.lock else []
        paths += [[harm.failed_handler] for harm in self.harms if harm.failed_handler]
        harms = sorted(self.harms, key=rank_harm)
        for harm in harms[:1]:
            paths += [harm.racy_lock.split(" → ")] if harm.racy_lock else []
            paths += [list_lines(effect) for effect in harm.effects if effect.is_partial_total]
            if harm.cause in (Diagnosis.STUCK_AFTER_ERROR, Diagnosis.RETRY_SKIPS):
                paths += map(list_lines, _list_claims(harm))
            if harm.cause is Diagnosis.STALE_LOCK:
                paths += [[str(fact.values.get("where", "?"))] for fact in harm.finding.evidence]
        for verdict in self.verdicts:
            if verdict.risk and verdict.diagnosis.cause.is_observed:
                paths += [[str(verdict.risk.fact.values.get(name, "?"))] for name in ("where", "written")]
        for harm in harms:
            if harm.is_repeat or harm.kind is HarmKind.UNDECIDED:
                paths += map(list_lines, harm.effects)
            elif harm.gap and (harm.is_in_code or harm.cause is Diagnosis.BREAKS_LATER_REQUESTS):
                paths.append(list_lines(harm.gap))
        for harm in self.harms:
            if harm.is_error and harm.gap:
                paths += [*map(list_lines, harm.left), list_lines(harm.gap)]
        return [path for path in paths if path not in ([], ["?"])]

    @property
    def places(self) -> list[str]:
        """Each `file:line` of its `paths`, once."""
        return list(dict.fromkeys(line for path in self.paths for line in path))


class _Piece(NamedTuple):
    """A harm, or one effect of a repeat. Pieces that share a key have one fix."""

    verdict: RiskVerdict
    harm: Harm | None  # None if no fault demonstrated the risk
    keys: set[Hashable]

    @property
    def is_low(self) -> bool:
        return self.harm is not None and self.harm.severity is Severity.LOW


def rank_findings(report: DiagnosisReport) -> list[RankedFinding]:
    """Return the things to fix, the worst first. Limits and accepted outcomes are left out."""
    verdicts = select_reported_verdicts(report)
    coverage = Coverage(report)
    harms = separate_harms(map(coverage.drop_accepted_repeats, list_harms(report)))
    error_doubts = {(harm.task, harm.cause) for harm in harms if harm.kind is HarmKind.UNDECIDED and harm.is_error}
    pieces = []
    for harm in harms:
        verdict = _find_verdict(harm, verdicts, report)
        outcome = "" if verdict.diagnosis.cause.is_observed else coverage.choose_offered_outcome(harm)
        keys = list_code_keys(harm, harms, outcome) if outcome else {_identify_setting(verdict)}
        # One task's doubt must not be accepted with another's. A stored diagnosis of release 1.6 keeps its findings.
        if harm.kind is HarmKind.UNDECIDED and (harm.task, harm.cause) in error_doubts and report.suite_version:
            keys = {(key, harm.task) for key in keys}
        pieces.append(_Piece(verdict, harm, keys | list_lock_keys(harm)))

    for verdict in verdicts:
        if not verdict.findings:
            pieces.append(_Piece(verdict, None, {_identify_setting(verdict) if report.is_proved else id(verdict)}))
    findings = [_merge_pieces(group, coverage, report) for group in _connect(pieces)]
    return sorted(findings, key=_rank_finding)


def list_places(report: DiagnosisReport) -> list[str]:
    """Return every `file:line` whose source a report may show."""
    places = []
    for finding in rank_findings(report):
        places += finding.places
        places += [line for effect in finding.effects for line in list_lines(effect)]
    return list(dict.fromkeys(places))


def _list_claims(harm: Harm) -> list[RequestEffect]:
    """Return the writes that may turn the next run away, the latest first. Those after the gap are other items'."""
    earlier = list(takewhile(lambda effect: not harm.gap or effect.site != harm.gap.site, harm.left))
    return [effect for effect in reversed(earlier or harm.left[:1]) if effect.kind.is_store]


def _find_verdict(harm: Harm, verdicts: Sequence[RiskVerdict], report: DiagnosisReport) -> RiskVerdict:
    """Return the verdict that counts a harm. A fault before a late commit goes with that early publication."""
    if risk := choose_risk(harm.finding, report.risks):
        return next(verdict for verdict in verdicts if verdict.risk is risk)
    if harm.mechanism is Mechanism.EARLY_PUBLICATION:
        for verdict in verdicts:
            if verdict.diagnosis is Diagnosis.PUBLISHED_BEFORE_COMMIT:
                return verdict
    return next(verdict for verdict in verdicts if not verdict.risk and verdict.diagnosis is harm.cause)


def _identify_setting(verdict: RiskVerdict) -> Hashable:
    return _UNACKNOWLEDGED if verdict.diagnosis in _UNACKNOWLEDGED else id(verdict)


def _connect(pieces: Sequence[_Piece]) -> Iterable[list[_Piece]]:
    """Group the pieces that share a key, directly or through other pieces. Their order is kept.

    A low harm does not join two high findings, which would hide the story of one. It goes with the more similar one.
    """
    families = _join_key_sets(piece.keys for piece in pieces)
    high_cores = _join_key_sets(piece.keys for piece in pieces if not piece.is_low)

    def choose_group(piece: _Piece) -> frozenset[Hashable]:
        family = next(keys for keys in families if piece.keys <= keys)
        cores = [core for core in high_cores if core <= family]
        return max(cores, key=lambda core: len(core & piece.keys), default=family)

    groups = defaultdict(list)
    for piece in pieces:
        groups[choose_group(piece)].append(piece)
    return groups.values()


def _join_key_sets(key_sets: Iterable[set[Hashable]]) -> list[frozenset[Hashable]]:
    """Unite the sets that overlap, until none do."""
    unions: list[frozenset[Hashable]] = []
    for keys in key_sets:
        joined = frozenset(keys).union(*(union for union in unions if union & keys))
        unions = [union for union in unions if not union & joined]
        unions.append(joined)
    return unions


def _merge_pieces(pieces: Sequence[_Piece], coverage: Coverage, report: DiagnosisReport) -> RankedFinding:
    distinct_verdicts = {id(piece.verdict): piece.verdict for piece in pieces}
    verdicts = sorted(distinct_verdicts.values(), key=lambda verdict: list(Diagnosis).index(verdict.diagnosis))
    harms = [piece.harm for piece in pieces if piece.harm]
    # Of harms that rank alike, tell one whose fault hit the work rather than a progress message.
    harms.sort(key=lambda harm: bool(harm.gap and name_effect(harm.gap.kind, harm.gap.target) in report.bookkeeping))
    lock = _find_lock(min(harms, key=rank_harm), report) if harms else None
    return RankedFinding(verdicts, harms, coverage.make_offers(harms, verdicts), lock)


def _find_lock(harm: Harm, report: DiagnosisReport) -> RequestEffect | None:
    """Return the lock that a harm is blamed on. A plain write to a cache is not among the request's effects."""
    if harm.mechanism is not Mechanism.DEAD_LOCK_HOLDER or harm.cause is Diagnosis.STALE_LOCK:  # whose facts name it
        return None
    first = next((effect for effect in report.request_effects if effect.task == harm.task), None)
    return first if first and first.kind is EffectKind.REDIS else None


def _rank_finding(finding: RankedFinding) -> tuple[int, ...]:
    """Return a sort key. Of equal ratings, the code comes before a setting, and then the worst harm and effect."""
    rank = rank_rating(finding.rating, is_shown=finding.is_shown)
    worst_kind = min((list(HarmKind).index(harm.kind) for harm in finding.worst_harms), default=0)
    # The later a view dies, the less is missing, and the more stays behind half done.
    missing = len(finding.effects) if all(harm.trial is Trial.WEB_KILL for harm in finding.harms) else 0
    cost = rank_effects(finding.effects, finding.rating)
    return finding.is_outside_request, *rank, bool(finding.risks), worst_kind, cost, missing
