"""Group the risks and harms of a diagnosis into one finding for each thing to fix, and put the worst first."""

from collections import defaultdict
from collections.abc import Hashable, Iterable, Sequence
from dataclasses import dataclass, replace
from enum import IntEnum, auto
from itertools import takewhile
from typing import NamedTuple

from celery_accounting.effects.record import EffectKind
from experimento.causes.catalogue import Diagnosis
from experimento.causes.trials import Trial
from experimento.diagnosis.acceptance import Coverage, Offer
from experimento.diagnosis.harms import list_harms
from experimento.diagnosis.model import DiagnosisReport, RiskState, RiskVerdict, choose_risk, select_reported_verdicts
from experimento.proof.judge.grouping import list_code_keys, list_lock_keys, separate_harms
from experimento.proof.model.harm import Harm, HarmKind
from experimento.proof.model.mechanism import Mechanism
from experimento.proof.model.points import EffectDifference, RequestEffect, is_payment, list_lines, name_effect
from experimento.proof.model.severity import UNRATED, Damage, Occasion, Rating, Severity

_COSTLIEST_FIRST = (EffectKind.HTTP, EffectKind.MAIL, EffectKind.PUBLISH, EffectKind.SQL, EffectKind.REDIS)
_UNACKNOWLEDGED = (Diagnosis.EARLY_ACK, Diagnosis.KILLED_CHILD)  # one change of the settings removes both


class Priority(IntEnum):
    """The order of the findings of one severity, the worst first."""

    FAILS_WITHOUT_CRASH = auto()  # requests of the proof went wrong by themselves
    NEEDS_NO_CRASH = auto()  # such as a task that was seen to be published before its commit
    ERROR_REPEATS_CHARGE = auto()  # these three take a single error, which is more common than a crash
    ERROR_LOSES_WORK = auto()
    ERROR_REPEATS_WORK = auto()
    BREAKS_LATER_REQUESTS = auto()
    REPEATS_BATCH = auto()  # the settings that end a loss would make this more common
    LOSES_WORK = auto()
    REPEATS_WORK = auto()
    NEEDS_OUTAGE = auto()  # a database, the broker or the disk has to be down, which is rarer than a worker's death
    NEEDS_LOST_ANSWER = auto()  # a call has to take effect and still fail, which is rarer than a plain failure
    DELAYS_WORK = auto()
    PREDICTED = auto()  # the settings allow harm, and no crash showed it
    ONLY_IN_RECORDS = auto()  # every effect happened, but Celery did not record a success
    UNDECIDED = auto()


@dataclass(frozen=True, slots=True)
class RankedFinding:
    """One thing to fix."""

    verdicts: Sequence[RiskVerdict]  # usually one
    harms: Sequence[Harm] = ()  # none if only the settings or the records show it
    offers: Sequence[Offer] = ()  # the tables that accept it
    lock: RequestEffect | None = None  # the key in Redis that stops a second run

    @property
    def rating(self) -> Rating:
        """The rating of its worst harm, unless a risk of the settings is worse or is its whole cause."""
        risks = [verdict.risk for verdict in self.verdicts if verdict.risk and not verdict.risk.is_tradeoff]
        ratings = [risk.rating for risk in risks if risk.diagnosis.cause.is_observed]
        ratings += [self.main_harm.rating] if self.main_harm else []
        ratings += [risk.rating for risk in risks]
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
    def priority(self) -> Priority:
        priorities = [_rate_harm(harm) for harm in self.worst_harms]
        if any(verdict.diagnosis.cause.is_observed and verdict.counts for verdict in self.verdicts):
            priorities.append(Priority.NEEDS_NO_CRASH)
        return min(priorities, default=Priority.PREDICTED)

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
        return min(self.harms, key=_rank_harm, default=None)

    @property
    def paths(self) -> list[list[str]]:
        """The calls to look at, the most telling first, each as its lines from the outside in. A setting has none."""
        paths = [list_lines(self.lock)] if self.lock else []
        paths += [[harm.failed_handler] for harm in self.harms if harm.failed_handler]
        harms = sorted(self.harms, key=_rank_harm)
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
    pieces = []
    for harm in harms:
        verdict = _find_verdict(harm, verdicts, report)
        outcome = "" if verdict.diagnosis.cause.is_observed else coverage.choose_offered_outcome(harm)
        keys = list_code_keys(harm, harms, outcome) if outcome else {_identify_setting(verdict)}
        pieces.append(_Piece(verdict, harm, keys | list_lock_keys(harm)))

    for verdict in verdicts:
        if not verdict.findings:
            pieces.append(_Piece(verdict, None, {_identify_setting(verdict) if report.is_proved else id(verdict)}))
    findings = [_merge_pieces(group, coverage, report) for group in _connect(pieces)]
    failing_tasks = {harm.finding.task for harm in harms if not harm.trial.is_fault}
    return sorted(findings, key=lambda finding: (not _may_explain(finding, failing_tasks), _make_sort_key(finding)))


def list_leftovers(report: DiagnosisReport) -> list[RequestEffect]:
    """Return one stray file for each line that left any. They come after all the findings, and fail nothing."""
    files_by_site = {file.site: file for row in report.crashes for file in row.leftovers}
    return list(files_by_site.values())


def list_places(report: DiagnosisReport) -> list[str]:
    """Return every `file:line` whose source a report may show."""
    places = []
    for finding in rank_findings(report):
        places += finding.places
        places += [line for effect in finding.effects for line in list_lines(effect)]
    return list(dict.fromkeys(places))


def rank_effect(effect: EffectDifference) -> int:
    """Return a sort key. What has reached other people is the hardest to undo, above all if it moves money."""
    if is_payment(effect.kind, effect.target):
        return -1
    return _COSTLIEST_FIRST.index(effect.kind) if effect.kind in _COSTLIEST_FIRST else len(_COSTLIEST_FIRST)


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
    lock = _find_lock(min(harms, key=_rank_harm), report) if harms else None
    return RankedFinding(verdicts, harms, coverage.make_offers(harms, verdicts), lock)


def _find_lock(harm: Harm, report: DiagnosisReport) -> RequestEffect | None:
    """Return the lock that a harm is blamed on. A plain write to a cache is not among the request's effects."""
    if harm.mechanism is not Mechanism.DEAD_LOCK_HOLDER or harm.cause is Diagnosis.STALE_LOCK:  # whose facts name it
        return None
    first = next((effect for effect in report.request_effects if effect.task == harm.task), None)
    return first if first and first.kind is EffectKind.REDIS else None


def _rank_harm(harm: Harm) -> tuple[int, ...]:
    """Return a sort key within a finding. A spare file comes before the column that stores its name."""
    is_low = harm.severity is Severity.LOW
    occasion = list(Occasion).index(harm.rating.occasion)
    damage = list(Damage).index(harm.rating.damage)
    repeats_file = harm.is_repeat and any(effect.kind is EffectKind.FILE for effect in harm.effects)
    race_cost = min(map(rank_effect, harm.effects), default=0) if harm.is_overlap else 0
    is_plain_bug = bool(harm.failed_handler) or harm.restarts_batch
    is_narrow = bool(harm.racy_lock)  # an atomic lock would not end a race that needs only one hold
    return is_low, not is_plain_bug, is_narrow, occasion, damage, _rate_harm(harm), race_cost, not repeats_file


def _rate_harm(harm: Harm) -> Priority:
    if harm.kind is HarmKind.UNDECIDED:
        return Priority.UNDECIDED
    if not harm.trial.is_fault:
        return Priority.FAILS_WITHOUT_CRASH
    if priority := _rate_rare_error(harm):
        return priority
    if harm.is_error and harm.row and (harm.kind is HarmKind.HALF_DONE or not harm.trigger.is_permanent):
        return _rate_single_error(harm)
    return _rate_damage(harm)


def _rate_rare_error(harm: Harm) -> Priority | None:
    """A retry sends a webhook again because its answer timed out. With a payment, that keeps its usual rank."""
    if harm.rating.damage.is_always_high:
        return None
    if harm.rating.occasion is Occasion.OUTAGE:
        return Priority.NEEDS_OUTAGE
    is_lost_answer = harm.rating.occasion is Occasion.OUTSIDE_CALL and harm.trigger.lets_effect_happen
    return Priority.NEEDS_LOST_ANSWER if is_lost_answer else None


def _rate_single_error(harm: Harm) -> Priority:
    if not harm.is_repeat:
        return Priority.ERROR_LOSES_WORK
    is_charge = any(is_payment(effect.kind, effect.target) for effect in harm.effects)
    return Priority.ERROR_REPEATS_CHARGE if is_charge else Priority.ERROR_REPEATS_WORK


def _rate_damage(harm: Harm) -> Priority:
    if harm.cause is Diagnosis.BREAKS_LATER_REQUESTS or (harm.cause is Diagnosis.STALE_LOCK and harm.effects):
        return Priority.BREAKS_LATER_REQUESTS
    if harm.is_loss:
        return Priority.ONLY_IN_RECORDS if harm.row and harm.row.is_only_in_records else Priority.LOSES_WORK
    if harm.restarts_batch:
        return Priority.REPEATS_BATCH
    return Priority.REPEATS_WORK if harm.is_repeat else Priority.DELAYS_WORK


def _may_explain(finding: RankedFinding, failing_tasks: set[str]) -> bool:
    """Return whether a task that fails by itself is published before its commit. Its error may be of any class."""
    risks = [verdict.risk for verdict in finding.verdicts if verdict.diagnosis is Diagnosis.PUBLISHED_BEFORE_COMMIT]
    return any(risk and failing_tasks.intersection(risk.tasks) for risk in risks)


def _make_sort_key(finding: RankedFinding) -> tuple[int, ...]:
    """Within a priority, put first what an ordinary deploy causes, and last what the client gets an error for."""
    needs_kill = all(harm.trial is not Trial.DEPLOY for harm in finding.harms)
    is_client_told = all(map(_is_seen_by_client, finding.harms))
    is_plain_bug = any(harm.failed_handler or harm.has_expired_mark or harm.restarts_batch for harm in finding.harms)
    cost = min(map(rank_effect, finding.effects), default=0)
    if is_client_told:  # the later the crash, the less is missing, and the more stays behind half done
        cost = len(finding.effects)
    is_low = finding.severity is Severity.LOW
    rarity = list(Occasion).index(finding.rating.occasion)
    is_easy_to_repair = all(map(_can_be_run_again, finding.worst_harms))
    loses_nothing = not any(harm.is_loss for harm in finding.worst_harms)
    urgency = (is_low, finding.priority, needs_kill, is_client_told, not is_plain_bug, is_easy_to_repair)
    return *urgency, loses_nothing, rarity, cost, -len(finding.harms)


def _is_seen_by_client(harm: Harm) -> bool:
    return harm.trial.hits_web and not harm.is_published_twice and harm.kind is not HarmKind.SWALLOWED


def _can_be_run_again(harm: Harm) -> bool:
    """Return whether Celery shows a task's failure, and neither a mark nor a payment stands in a second run's way."""
    has_failed_visibly = harm.kind is HarmKind.HALF_DONE and harm.error is not None and bool(harm.error.failure)
    return has_failed_visibly and harm.rating.damage is Damage.LOSS
