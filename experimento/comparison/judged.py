"""Judge the runs of a comparison for its page: each as its own report does, and also by the others' requirements."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from statistics import fmean

from comun.i18n.language import _
from comun.stats.intervals import ALPHA
from experimento.comparison.differences import Differences, compare_experiments
from experimento.comparison.sides import ComparedRun, RunComparison, StoredFault
from experimento.comparison.two_runs import Figure
from experimento.exits import Exit
from experimento.judgement.fault_signs import excuse_doubtful_misses, is_unseen, list_signs
from experimento.judgement.masking import INSTANT, list_active_faults
from experimento.judgement.measures import Measures
from experimento.judgement.models import RequirementResult, Summary
from experimento.judgement.summary import summarize
from experimento.judgement.wording import HEADLINES
from experimento.reports.judge_folder import read_requirements
from experimento.reports.run_report import get_headline
from experimento.reports.timeline_plot import FaultSpan
from experimento.runs.run_folder import Run
from experimento.stats.intervals import Flags, ShareSample, bound_rise
from experimento.stats.metrics import Benefit, MetricKind
from experimento.stats.requirements import Requirement

_WORST_FIRST = (Exit.BROKEN, Exit.NOT_MET, Exit.INCONCLUSIVE, Exit.MET)
_SIMILAR = 1.2  # the most by which one time may exceed another of the same test
_HOLD_JITTER = 100_000  # microseconds
_BUILT_IN_FAULT = re.compile(r"nothing|broker-\w+|.+-(?:kill|pause|restart|deploy|deploy-all)")
_NOTABLE_FALL = 0.01  # of the share of good requests


@dataclass(frozen=True)
class JudgedRun:
    """A run with its verdicts."""

    run: Run
    fault: StoredFault | None
    measures: Measures
    summary: Summary  # by its own requirements
    results: Mapping[str, RequirementResult]  # by their text, with those that only other runs were given

    @property
    def exit(self) -> Exit:
        """Its verdict. A fault's conditions, such as the time to recover, can make it worse."""
        codes = {self.summary["exit"]}
        if self.fault:
            codes.add(self.fault["exit"])
        return next(code for code in _WORST_FIRST if code in codes)

    @property
    def verdict(self) -> str:
        """The headline of its own report, to go inside a sentence."""
        headline = get_headline(self.summary) if self.exit == self.summary["exit"] else _(HEADLINES[self.exit])
        return headline[0].lower() + headline[1:]

    @property
    def fault_span(self) -> FaultSpan | None:
        if self.fault and self.fault.keys() >= {"injected", "undone"}:
            return self.fault["injected"], self.fault["undone"]
        return None

    @cached_property
    def holds(self) -> list[int]:
        """The microseconds for which the tool kept each injection; 0 for one that has no duration, such as a kill."""
        faults = list_active_faults(self.run)
        are_instant = (self.run.injections and fault.real_undo - fault.injected < INSTANT for fault in faults)
        return [
            0 if is_instant else fault.undoing - fault.injected
            for fault, is_instant in zip(faults, are_instant, strict=True)
        ]

    @property
    def is_unconfirmed(self) -> bool:
        """Whether nothing showed that its `inject` broke anything. The oldest runs have only their fault's name."""
        if "fault_signs" in self.summary:
            return not self.summary["fault_signs"]
        if self.fault is None or "experiment" not in self.run.plan:
            return False
        if "is_unconfirmed" in self.fault:
            return self.fault["is_unconfirmed"]
        is_command = not _BUILT_IN_FAULT.fullmatch(self.fault["fault"])
        return is_command and is_unseen(list_signs(replace(self.run, signs=[]), self.measures))

    @property
    def is_cut_short(self) -> bool:
        return bool(self.summary["run"]["interrupted"] or self.run.plan.get("abandoned"))

    @property
    def requests(self) -> int:
        return len(self.measures.intended)

    @property
    def unanswered(self) -> int:
        return int((~self.measures.answered).sum())

    @property
    def is_measured(self) -> bool:
        return self.requests > 0 and not self.measures.is_unjudged


Side = Sequence[JudgedRun]


@dataclass(frozen=True, slots=True)
class JudgedSides:
    """A `RunComparison` with the verdicts on its runs."""

    fault_name: str
    before: Side
    after: Side
    figures: Sequence[Figure]
    requirements: Sequence[Requirement]  # of any run
    differences: Differences
    fault_title: str = ""  # what the fault does, if that is known

    @property
    def sides(self) -> tuple[Side, Side]:
        return self.before, self.after

    @property
    def runs(self) -> Side:
        return [*self.before, *self.after]

    @property
    def has_load(self) -> bool:
        return not any(judged.run.plan.get("no_load") for judged in self.runs)

    @property
    def has_faults(self) -> bool:
        return all(judged.holds for judged in self.runs)

    @property
    def has_other_holds(self) -> bool:
        """Whether the tool kept the faults for different times, as when it undoes each at the monitor's alarm."""
        if not self.has_faults:
            return False
        shorter, longer = sorted(fmean(hold for judged in side for hold in judged.holds) for side in self.sides)
        return longer > _SIMILAR * shorter + _HOLD_JITTER

    @property
    def has_comparable_wholes(self) -> bool:
        """Whether the faults took the same part of every load. One outage weighs less in a longer load."""
        if not self.has_faults:
            return True
        shorter, longer = sorted(
            sum(judged.summary["run"]["seconds"] for judged in side) / sum(len(judged.holds) for judged in side)
            for side in self.sides
        )
        return longer <= _SIMILAR * shorter and not self.has_other_holds

    def has_other_verdict(self, requirement: Requirement) -> bool:
        results = [judged.results.get(requirement.text) for judged in self.runs]
        return len({result["verdict"] for result in results if result}) > 1

    @property
    def has_answers(self) -> bool:
        """Whether every run knows what the suite's receptor answered."""
        return all(judged.summary["reported"] for judged in self.runs)

    @property
    def has_dropped_answers(self) -> bool:
        """Whether missing answers explain a tenth or more of a rise in the reported availability.

        A tactic that forwards only the good answers goes from 450 of 500 to 450 of 450, and helps nobody.
        """
        rise = next((figure.after - figure.before for figure in self.figures if figure.subject == "reported"), 0)
        if rise <= 0:
            return False
        before, after = (sum(run.unanswered for run in side) / sum(run.requests for run in side) for side in self.sides)
        return after - before >= rise / 10

    @property
    def has_other_requirements(self) -> bool:
        return any(len(judged.summary["requirements"]) < len(self.requirements) for judged in self.runs)

    @property
    def has_other_recovery_limits(self) -> bool:
        limits = {judged.fault["recovers"] for judged in self.runs if judged.fault and "recovers" in judged.fault}
        return len(limits) > 1

    @property
    def has_fewer_good_requests(self) -> bool:
        """Whether the good requests clearly fell. A system that is bad with or without a fault still masks it."""
        if not (self.has_comparable_wholes and all(judged.is_measured for judged in self.runs)):
            return False
        before, after = (
            ShareSample(sum(map(self.count_good, side)), sum(judged.requests for judged in side)) for side in self.sides
        )
        return bound_rise(before, after, ALPHA).high < -_NOTABLE_FALL

    def flag_good(self, judged: JudgedRun) -> Flags:
        """Flag the requests that were served and, if the answers are known, were told `Disponible`."""
        served = judged.measures.served
        return served & judged.measures.available if self.has_answers else served

    def count_good(self, judged: JudgedRun) -> int:
        return int(self.flag_good(judged).sum())


def judge_sides(comparison: RunComparison, fault_title: str = "") -> JudgedSides:
    """Judge every run of a comparison. Raises ConfigurationError if a stored requirement is invalid."""
    requirements = {wanted.text: wanted for run in reversed(comparison.runs) for wanted in read_requirements(run)}
    before = [_judge_run(compared, requirements) for compared in comparison.before]
    after = [_judge_run(compared, requirements) for compared in comparison.after]
    differences = compare_experiments([judged.run for judged in before], [judged.run for judged in after])
    return JudgedSides(
        comparison.fault_name, before, after, comparison.figures, [*requirements.values()], differences, fault_title
    )


def pick_worst_run(runs: Side) -> JudgedRun:
    return min(runs, key=lambda judged: _WORST_FIRST.index(judged.exit))


def _judge_run(compared: ComparedRun, requirements: Mapping[str, Requirement]) -> JudgedRun:
    run = compared.run
    measures = compared.measures
    summary = summarize(run, read_requirements(run))
    results = {result["text"]: result for result in summary["requirements"]}
    borrowed = [wanted for text, wanted in requirements.items() if text not in results and _can_judge(wanted, compared)]
    if borrowed:
        results |= {result["text"]: result for result in summarize(run, borrowed)["requirements"]}
    return JudgedRun(excuse_doubtful_misses(run, list_signs(run, measures)), compared.fault, measures, summary, results)


def _can_judge(requirement: Requirement, compared: ComparedRun) -> bool:
    """Return False for a requirement on a hop or a measure that this run does not have."""
    measures = compared.measures
    if requirement.is_logged:
        is_time = requirement.kind is MetricKind.TIME
        return requirement.subject in (measures.logged_times if is_time else measures.logged_answers)
    return requirement.metric.spec.benefit is not Benefit.LATENCY or requirement.subject in measures.stages
