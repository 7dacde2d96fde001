"""What the rules and the policies of the judge get, and what a policy returns."""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import cast

from celery_accounting.effects.record import Action, Effect, EffectKind
from celery_proof.proof.compare.claims import Claims
from celery_proof.proof.model.declarations import Declarations
from celery_proof.proof.model.evidence import Evidence
from celery_proof.proof.model.harm import Harm, HarmKind
from celery_proof.proof.model.points import CrashPoint, Deviation, EffectDifference, NextEffect, name_effect
from celery_proof.proof.model.recording import WEB, OwnedEffect, Owner, Recording, Site
from celery_proof.proof.model.row import ExcusedEffect
from celery_proof.proof.model.severity import UNRATED, Rating


@dataclass(frozen=True, slots=True)
class Handling:
    """What a task or a view did about an injected error. It is empty after a crash."""

    left: Sequence[OwnedEffect] = ()  # its usual effects that happened, and were not undone
    held_claims: Sequence[OwnedEffect] = ()  # those of them that it usually undoes or replaces, such as `processing`
    effects: Sequence[Effect] = ()  # all that its handlers did
    records: Sequence[Effect] = ()  # those of them that store the failure
    compensated: Collection[str] = ()  # the lines that differ only if the handlers' effects are left out
    is_marked_failed: bool = False  # a handler replaced a state that the usual work sets, in any task
    opening_claim: OwnedEffect | None = None  # what it stored before the error and any other work, as a claim does
    has_started_over: bool = False  # the failed run went back to an earlier line

    @property
    def calls(self) -> list[Effect]:
        """What its handlers did outside its stores, such as an alert or a refund."""
        return [effect for effect in self.effects if not effect.kind.is_store]


@dataclass(frozen=True, slots=True)
class Analysis:
    """A trial's evidence, and how its request compares with the baselines."""

    evidence: Evidence
    effects: Sequence[OwnedEffect] = ()  # the request's own, in order
    baselines: Sequence[Recording] = ()
    ignored_effects: Sequence[str] = ()  # `[app] ignore_effects`
    extra_runs: Counter[str] = field(default_factory=Counter)  # how much more often than usual each task ran
    differences: Sequence[EffectDifference] = ()
    taken_over: Collection[str] = ()  # the names of the tasks whose work other tasks did, or may have done
    handling: Handling = field(default_factory=Handling)
    excused: Sequence[ExcusedEffect] = ()  # the differences that a rule has taken out of `differences`
    excused_names: Collection[str] = ()  # the targets and the `table.column`s whose repeats are all excused
    rerun: Analysis | None = None  # the same request, after its task ran once more
    repeats_in_sequence: bool = False  # a second run repeats some effect even without an overlap
    is_failed_by_sweeper: bool = False  # as in `Share`
    is_closed_by_sweeper: bool = False
    may_claim_lapse: bool = False  # the next tick met a claim that may be gone after a real interval
    declared: Declarations = field(default_factory=Declarations)
    payments: Collection[str] = ()  # as in `UsualRequest`
    bookkeeping: Collection[str] = ()

    def is_bookkeeping(self, effect: Effect) -> bool:
        return name_effect(effect.kind, effect.target) in self.bookkeeping

    def is_payment(self, effect: Effect | EffectDifference) -> bool:
        return name_effect(effect.kind, effect.target) in self.payments

    @property
    def point(self) -> CrashPoint:
        return self.evidence.point

    @property
    def victim(self) -> Owner:
        """The task or the web server that had the fault."""
        return WEB if self.point.trial.hits_web else self.point.task

    @property
    def failed_effect(self) -> NextEffect:
        """The effect that was made to fail. Only an injected error has one."""
        return cast("NextEffect", self.point.effect)

    @property
    def claims(self) -> Claims:
        return Claims(effect for _owner, effect in self.effects)

    @property
    def own_effects(self) -> list[Effect]:
        """The victim's effects, in all its runs."""
        return [effect for owner, effect in self.effects if owner == self.victim]

    @property
    def usual_effects(self) -> list[Effect]:
        """The effects of the last baseline."""
        return [effect for _owner, effect in self.baselines[-1].effects]

    @property
    def usual_own_effects(self) -> list[Effect]:
        """The victim's effects in the last baseline."""
        return [effect for owner, effect in self.baselines[-1].effects if owner == self.victim]

    def select(self, *deviations: Deviation) -> list[EffectDifference]:
        return [difference for difference in self.differences if difference.deviation in deviations]

    @property
    def missing(self) -> list[EffectDifference]:
        return self.select(Deviation.MISSING)

    @property
    def own_missing(self) -> list[EffectDifference]:
        """The missing effects of the victim's own code, without the next steps of a canvas."""
        return [effect for effect in self.missing if effect.task == self.point.task and effect.where]

    @property
    def altered_messages(self) -> list[EffectDifference]:
        """The mails and calls that said something else than usual."""
        return [difference for difference in self.differences if difference.is_uncountable]

    @property
    def unsaved_children(self) -> list[OwnedEffect]:
        """The child processes that a task ran before its write or publication failed, and whose work is now lost."""
        failed = self.failed_effect
        if self.victim is WEB or not (failed.kind.is_store or failed.kind is EffectKind.PUBLISH):
            return []
        children = [effect for effect in self.own_effects if effect.kind is EffectKind.PROCESS]
        work = [child for child in children if child.action is not Action.CACHE and child not in self.handling.effects]
        return [OwnedEffect(self.victim, child) for child in work]

    @property
    def lacks_only_lease_release(self) -> bool:
        """Whether all the work is done but for `SET locked_until = NULL`."""
        absent = map(self.list_usual_effects_of, self.missing)
        return bool(self.missing) and all(map(self.claims.only_releases_lease, absent))

    @property
    def has_failed_in_receiver(self) -> bool:
        """Whether the error hit a receiver of one of Celery's signals."""
        site = self.failed_effect.site
        return any(effect.site == site and effect.is_in_receiver for effect in self.usual_effects)

    @property
    def owes_retry(self) -> bool:
        """Whether one outside error lost a task's work, and `[app] lost_work` makes that a harm."""
        has_lost_work = self.point.loses_accepted_work(lacks_effects=bool(self.missing))
        return has_lost_work and self.evidence.is_single_error and self.declared.is_lost_work_high

    @property
    def lacks_amounts(self) -> bool:
        return any(missing.is_partial_total for missing in self.missing)

    @property
    def has_stranded_items(self) -> bool:
        """Whether a loop over rows recorded the failure of one, and said nothing about others that it left undone."""
        records = self.handling.records
        for missing in self.own_missing:
            if records and all(record.changes and record.target == missing.target for record in records):
                rows = {row.row for usual in self.list_usual_effects_of(missing) for row in usual.changes or ()}
                if sum(record.rows for record in records) < min(len(rows), missing.expected) - missing.count:
                    return True
        return False

    def list_effects_of(self, difference: EffectDifference) -> list[Effect]:
        """Return the request's effects that a difference is about, in order. It has none of a missing one."""
        effects = [effect for _owner, effect in self.effects if effect.where == difference.where]
        effects = [effect for effect in effects if effect.kind is difference.kind]
        if difference.caller:
            effects = [effect for effect in effects if difference.caller in effect.stack]
        # A difference in a trigger's table has another target than its statement.
        return [effect for effect in effects if effect.target == difference.target] or effects

    def list_usual_effects_of(self, difference: EffectDifference) -> list[Effect]:
        """Return the same effects of the last baseline."""
        return replace(self, effects=self.baselines[-1].effects).list_effects_of(difference) if self.baselines else []

    def count_surplus(self) -> Counter[Site]:
        """Count how many more effects each site had than in any baseline."""
        usual_counts = Counter[Site]()
        for baseline in self.baselines:
            usual_counts |= Counter(owned.site for owned in baseline.effects)
        return Counter(owned.site for owned in self.effects) - usual_counts


@dataclass(frozen=True, slots=True)
class TrialVerdict:
    """What a trial did to its request."""

    kind: HarmKind  # the worst; without harms, a note or NONE
    harms: Sequence[Harm] = ()
    effects: Sequence[EffectDifference] = ()  # those of its harms, and those that explain a note or a doubt
    is_counted: bool = False  # the agent or a witness counted the effects, and no doubt remains
    why: str = ""  # why it is undecided
    others: Mapping[str, HarmKind] = field(default_factory=dict)  # the independent tasks that it also hit, by name
    left: Sequence[OwnedEffect] = ()  # what stays of the work that an error left unfinished
    stray_files: Sequence[OwnedEffect] | None = None  # None unless it got no response and left nothing else
    worst_case: TrialVerdict | None = None  # without the rules of `doubts`, if one of them applies
    excused: Sequence[ExcusedEffect] = ()
    doubt_rating: Rating = UNRATED  # as in `CrashRow`
    repeats_in_sequence: bool = False
    was_taken_over: bool = False  # as in `CrashRow`
