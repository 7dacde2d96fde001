"""Compare the report of a proof with the truth about a generated application."""

from collections.abc import Iterator, Sequence
from itertools import combinations

from celery_proof.diagnosis.model import DiagnosisReport
from celery_proof.proof.model.points import Deviation, EffectDifference
from celery_proof.proof.model.row import CrashOutcome, CrashRow
from celery_proof.proof.wording import format_point
from celery_proof.tests.support.shops.deployment import Truth
from celery_proof.tests.support.shops.plan import UNSEEN, Handover
from celery_proof.tests.support.shops.source import Source
from experimento.causes.trials import Trial

HARMFUL = (CrashOutcome.LOST, CrashOutcome.FAILED, CrashOutcome.EFFECT_TWICE)


def find_truth(row: CrashRow, truths: Sequence[Truth]) -> Truth:
    """Return the row's request. One that got no response has no id, and is found by its time."""
    later = [truth for truth in truths if row.sent_at and truth.time >= row.sent_at]
    return next(iter([truth for truth in truths if truth.ref == row.request] or later), Truth("", 0))


class JudgedRow:
    """A row of the report, and what its request really did."""

    def __init__(self, row: CrashRow, truths: Sequence[Truth], source: Source) -> None:
        self.row, self._source = row, source
        self.truth = find_truth(row, truths)
        effects = self.truth.effects
        # Without a response, no effect is as good as all. A task that finds no order shows that it was published.
        is_void = row.point.trial is Trial.WEB_KILL and not (effects or self.truth.runs["started"])
        self.missing = set() if is_void else {label for label, _item in source.expected - effects}
        self.repeated = {label for label, _item in effects - source.expected}

    def __str__(self) -> str:
        named = [f"{effect.deviation} {effect.kind} {effect.where} ({effect.count})" for effect in self.row.effects]
        return (
            f"{format_point(self.row.point)}: {self.row.outcome} {named} {self.row.why}; in truth {self.truth.ref} "
            f"misses {sorted(self.missing)} and repeats {sorted(self.repeated)}"
        )

    @property
    def harmed(self) -> set[str]:
        return self.missing | self.repeated

    def list_faults(self) -> Iterator[str]:
        if self.row.is_undecided:
            return
        if self.row.outcome not in HARMFUL:
            yield from ["called safe"] * bool(self.harmed)
        elif not self._has_outcome():
            yield "called harmful in the wrong way" if self.harmed else "called harmful"
        named = [effect for effect in self.row.effects if effect.deviation in (Deviation.MISSING, Deviation.REPEATED)]
        yield from (f"wrongly names {effect.where}" for effect in named if not self._is_right(effect))
        is_explained = self.row.outcome is CrashOutcome.FAILED or not self._source.plan.acks_late
        if self.harmed and self.row.outcome in HARMFUL and not named and not is_explained:
            yield "names no line"

    def _has_outcome(self) -> bool:
        """A task that failed or never ended is reported as such, even if it had all its effects."""
        runs = self.truth.runs
        if self.row.outcome is CrashOutcome.EFFECT_TWICE:
            return bool(self.repeated)
        if self.row.outcome is CrashOutcome.FAILED:
            return bool(runs["failed"])
        return bool(self.missing or runs["started"] - runs["succeeded"]) or not self._source.plan.acks_late

    def _is_right(self, effect: EffectDifference) -> bool:
        """Return whether that line has an effect of that kind, which is missing or repeated that often."""
        is_missing = effect.deviation is Deviation.MISSING
        labels = {site.label for site in self._source.sites if effect.where in site.places and site.kind == effect.kind}
        if effect.kind == "publish":
            messages = sum(name in labels for name, _id in self.truth.runs["started"])
            return bool(labels) and (messages == 0 if is_missing else messages > 1)
        if labels - {label for label, _item in self._source.expected} and is_missing:
            return bool(self.missing)  # a timestamp or the outbox's row, which no truth counts, may be lost with others
        wrong = labels & (self.missing if is_missing else self.repeated)
        if is_missing and not effect.count:  # a pipeline's EXPIRE is expected too, and no truth counts it
            return bool(wrong - {label for label, _item in self.truth.effects})
        # One flush of SQLAlchemy's may send several effects to one table.
        groups = (group for size in range(len(wrong)) for group in combinations(wrong, size + 1))
        return any(self._has_true_count(effect, group) for group in groups)

    def _has_true_count(self, effect: EffectDifference, labels: Sequence[str]) -> bool:
        done, expected = (
            sum(times for (label, _item), times in effects.items() if label in labels)
            for effects in (self.truth.effects, self._source.expected)
        )
        # One INSERT of three rows that ran twice is "twice", and the truth has six rows instead of three.
        counts_statements = effect.kind == "sql" and effect.expected == 1 and done == effect.count * expected
        return counts_statements or effect.count - effect.expected == done - expected


def list_faults(rows: Sequence[JudgedRow], report: DiagnosisReport, exit_code: int, source: Source) -> list[str]:
    """Return all that is wrong with a proof."""
    plan = source.plan
    faults = [f"{fault}: {row}" for row in rows for fault in row.list_faults()]
    is_early = plan.handover is Handover.IN_TRANSACTION
    if is_early != any(risk.diagnosis.value == "published_before_commit" for risk in report.risks):
        faults.append(f"the publication before the commit is {'missed' if is_early else 'made up'}")
    if plan.is_unsafe and exit_code == 0:
        faults.append("an unsafe application passes")
    is_clean = not any(row.harmed or row.row.is_undecided or row.row.outcome in HARMFUL for row in rows)
    if is_clean and exit_code and not (plan.is_unsafe or plan.has_unseen_effect):
        faults.append(f"a safe application gets exit code {exit_code}")
    if not (is_early and len(rows) == 1):  # its request may fail without any crash, and then none is made
        faults += _list_untried_gaps(rows, source)
    return faults


def _list_untried_gaps(rows: Sequence[JudgedRow], source: Source) -> Iterator[str]:
    """Yield the places where the plan knows that a crash does harm, and where none did."""
    plan = source.plan
    web_rows = [row for row in rows if row.row.point.trial is Trial.WEB_KILL]
    if plan.has_exposed_view and not any(row.harmed for row in web_rows):
        yield "no crash of the web server hit its gap"
    harmed = {label for row in rows if row not in web_rows for label in row.harmed}
    for block in plan.blocks:
        exposed = block.exposed_labels - {step.label for step in block.steps if step.name in UNSEEN}
        if exposed and not exposed & harmed:
            yield f"no crash hit the gap of {sorted(exposed)}"
