"""Find out whether a fault added `No disponible` answers. Such a request is served, but its client notices the fault.

The receptor gives some of those answers anyway. So their share under the fault is compared with the *baseline*: the
answers that arrived before the first injection, or the receptor's setting if those are few and nothing else decides the
answers. `judging.py` applies the result to the requirement `masked`.
"""

from typing import NamedTuple

import numpy as np

from comun.i18n.figures import count, percent
from comun.i18n.language import _
from comun.messages import Status
from experimento.judgement.masking import list_active_faults, select_requests
from experimento.judgement.measures import Measures
from experimento.judgement.models import UnavailableAnswers
from experimento.runs.events import EventKind
from experimento.runs.latency import END_TO_END
from experimento.runs.models import RunPlan
from experimento.runs.run_folder import Run
from experimento.stats.intervals import (
    MIN_EFFECTIVE_SIZE,
    Flags,
    ShareSample,
    binomial_p_value,
    bound_rise,
    rise_p_value,
)
from experimento.stats.verdict import estimate_rate

# With this many answers, a rise from 10 % to 20 % over 500 requests is seen in nine runs of ten.
SHORTEST_BASELINE = 600
PLANNED_BASELINE = 720  # a load may be slower than planned
# Together, these blame a fault that changes no answer in less than one run of 1,000.
_ALPHA = 0.0007
_AFTERMATH_ALPHA = 0.0001
_KNOWN_SIZE = 1e6  # a known share is weighed as a sample whose margin is negligible
_ONSET = 500_000  # microseconds between the receptor's polls for a new model
_OUTAGE_STREAK = 30  # so many `No disponible` in a row are no chance
_LARGE_RISE = 0.25  # a pass that could not exclude this much would say nothing
_WORKER_FILES = ("monitor/tasks.py", "monitor/answers.py", "monitor/resend.py")  # `GET /status/<id>` uses none of them
_FAULTS_OF_ANSWERS = ("receptor-down", "receptor-hanging", "receptor-malformed")


class AnswerComparison(NamedTuple):
    """What a run shows about the answers under its faults."""

    shares: UnavailableAnswers | None  # None if they cannot be compared
    doubt: str = ""  # why a rise could have gone unseen


class _Baseline(NamedTuple):
    unavailable: Flags
    effect: float  # answers that are worth one independent answer; above 1 if the receptor fails in streaks
    known_share: float | None = None  # of `No disponible`; it replaces the sample

    @property
    def usual(self) -> ShareSample:
        if self.known_share is None:
            return self.weigh(self.unavailable)
        return ShareSample(self.known_share * _KNOWN_SIZE, _KNOWN_SIZE)

    def weigh(self, unavailable: Flags) -> ShareSample:
        return ShareSample(int(unavailable.sum()) / self.effect, len(unavailable) / self.effect)

    def compute_p_value(self, unavailable: Flags) -> float:
        return rise_p_value(self.usual, self.weigh(unavailable))


def compare_answers(run: Run, measures: Measures) -> AnswerComparison | None:
    """Compare the share of `No disponible` under the faults with the baseline's.

    Returns None if that would say nothing about the fault, as for a system without the suite's receptor.
    """
    if doubt := explain_unknown_answers(run):
        return AnswerComparison(None, doubt)
    if not are_answers_comparable(run):
        return None
    is_during = select_requests(run, measures).during
    is_before = _flag_answered_before_faults(run, measures) & ~is_during
    is_timely = measures.served & measures.answered  # any other request counts against `masked` anyway
    before = ~measures.available[is_timely & is_before]
    during = ~measures.available[is_timely & is_during]
    if not len(during):
        return None
    later = _sort_by_time_since_fault(measures, is_timely & ~is_before & ~is_during, is_during)
    if run.plan.get("receptor_has_outages"):  # a later outage may be its own
        later = later[:0]

    baseline = _choose_baseline(run.plan, before)
    has_unavailable = during.any() or later.any()
    doubt = _explain_weak_baseline(baseline, len(during)) if has_unavailable else ""
    if not len(before) and baseline.known_share is None:
        return AnswerComparison(None, doubt)
    shares = _measure_worst_rise(baseline, during, later)
    if shares["has_risen"] and _is_fault_of_answers(run):
        in_effect = _drop_late_onset(baseline, during, _flag_onset(run, measures)[is_timely & is_during])
        shares = {**_measure_worst_rise(baseline, in_effect, later), "has_risen": True}
    # A circuit that opens by chance just before the injection stays open during the fault, which is not its cause.
    was_already_down = before[-_OUTAGE_STREAK:].sum() == _OUTAGE_STREAK
    if shares["has_risen"] and was_already_down:
        return AnswerComparison(None, _explain_streaks(baseline))
    # A limiter that refuses the end of each second makes streaks, among which even a large rise looks like chance.
    could_hide_large_rise = baseline.effect > 1 and shares["most_added"] > _LARGE_RISE
    if could_hide_large_rise and has_unavailable and not doubt:
        doubt = _explain_streaks(baseline)
    return AnswerComparison(shares, doubt)


def explain_unknown_answers(run: Run) -> str:
    """Return why the run does not show which answers its clients got; "" if it does.

    An edited `GET /status/<id>` is asked only after the load, and much faster. If it keeps the last good answer for
    3 s, it then seems to hide a fault of 5 s.
    """
    edited_files = set(run.plan.get("edited_files", ())).difference(_WORKER_FILES)
    is_api_edited = any(name.startswith("monitor/") for name in edited_files)
    altered = (run.reconciliation or {}).get("altered", {}).get("count")
    if not (is_api_edited and altered):
        return ""
    return _(
        "la API está editada y GET /status/<id> no coincide con los dos archivos, así que no se sabe qué dijo durante "
        "la carga; cambie las respuestas solo en una tarea, antes de store_answers"
    )


def discount_added_answers(served_share: float, shares: UnavailableAnswers) -> float:
    """Return the share that noticed nothing: 50 % if all are served, but `No disponible` rises from 10 % to 60 %."""
    added_share = max(0.0, shares["during"] - shares["usual"])
    return served_share * (1 - added_share)


def are_answers_comparable(run: Run) -> bool:
    """Return whether a rise of `No disponible` can be blamed on the run's fault."""
    if "experiment" in run.plan or not run.reconciled:
        return False
    if not run.plan.get("receptor_has_outages"):
        return True
    # `outages` and `schedule` go down by themselves, which may happen just while the platform is killed.
    return _is_fault_of_answers(run)


def _choose_baseline(plan: RunPlan, before: Flags) -> _Baseline:
    """Return the answers before the fault, or the receptor's setting if they are too few and agree with it.

    They may disagree although no edit was recorded: a worker that was started by hand can run other code.
    """
    availability = _read_known_availability(plan)
    if availability is not None and len(before) < SHORTEST_BASELINE:
        unavailable = int(before.sum())
        p_too_many = binomial_p_value(len(before) - unavailable, len(before), availability)
        p_too_few = binomial_p_value(unavailable, len(before), 1 - availability)
        if min(p_too_many, p_too_few) > _ALPHA:
            return _Baseline(before, 1.0, 1 - availability)
    return _Baseline(before, estimate_rate(~before).effect)


def _read_known_availability(plan: RunPlan) -> float | None:
    """Return the setting of a receptor that draws each answer by itself, if the shipped code passes it on."""
    is_edited = plan.get("edited_files") or plan.get("made_with", {}).get("edits")
    return None if is_edited or plan.get("receptor_has_outages") else plan.get("receptor_availability")


def _is_fault_of_answers(run: Run) -> bool:
    injected = {event.name for event in run.events if event.kind is EventKind.INJECTED}
    return not injected.isdisjoint(_FAULTS_OF_ANSWERS)


def _flag_onset(run: Run, measures: Measures) -> Flags:
    """Flag the requests that the receptor may have answered before it learnt of its fault."""
    is_onset = np.zeros(len(measures.intended), bool)
    for fault in list_active_faults(run):
        is_onset |= (measures.done >= fault.started) & (measures.intended < fault.injected + _ONSET)
    return is_onset


def _drop_late_onset(baseline: _Baseline, during: Flags, is_onset: Flags) -> Flags:
    """Leave out a fault's first answers if they are clearly better: a dead receptor would seem 5 % available."""
    in_effect = during[~is_onset]
    began_late = rise_p_value(baseline.weigh(during[is_onset]), baseline.weigh(in_effect)) <= _ALPHA
    return in_effect if began_late else during


def _flag_answered_before_faults(run: Run, measures: Measures) -> Flags:
    first_injection = min((fault.started for fault in list_active_faults(run)), default=0)
    answer_times = np.fmax(measures.done, measures.intended + measures.stages[END_TO_END])
    return np.asarray(answer_times < first_injection)


def _sort_by_time_since_fault(measures: Measures, selection: Flags, is_during: Flags) -> Flags:
    """Return whether each selected answer was `No disponible`, those that followed a fault most closely first."""
    first_during = measures.intended[is_during][0]
    latest_during = np.maximum.accumulate(np.where(is_during, measures.intended, first_during))
    time_since_fault = (measures.intended - latest_during)[selection]
    return np.asarray(~measures.available[selection][np.argsort(time_since_fault, kind="stable")])


def _measure_worst_rise(baseline: _Baseline, during: Flags, later: Flags) -> UnavailableAnswers:
    """Return the rise during the faults, or together with their aftermath if that is no lower.

    A circuit breaker stays open for 10 s after a fault of 5 s, so all 15 s count. But a long, mild aftermath must not
    dilute the fault.
    """
    rise = _measure_rise(baseline, during)
    aftermath = _find_aftermath(baseline, later)
    if not len(aftermath):
        return rise
    if aftermath.mean() >= during.mean():
        rise = _measure_rise(baseline, np.concatenate((during, aftermath)))
        rise["aftermath"] = len(aftermath)
    rise["has_risen"] = True
    return rise


def _find_aftermath(baseline: _Baseline, later: Flags) -> Flags:
    """Return the first of the later answers, up to the end of a rise among them; none if chance explains it."""
    if not len(later):
        return later
    excess = np.cumsum(later - baseline.usual.share)
    standard_scores = excess / np.sqrt(np.arange(1, len(later) + 1))
    aftermath = later[: int(standard_scores.argmax()) + 1]
    alpha = _AFTERMATH_ALPHA / len(later)  # it could have ended at any of them (Bonferroni)
    return aftermath if baseline.compute_p_value(aftermath) <= alpha else later[:0]


def _measure_rise(baseline: _Baseline, unavailable: Flags) -> UnavailableAnswers:
    has_risen = baseline.compute_p_value(unavailable) <= _ALPHA
    bounds = bound_rise(baseline.usual, baseline.weigh(unavailable), _ALPHA)
    shares: UnavailableAnswers = {
        "during": float(unavailable.mean()),
        "usual": baseline.usual.share,
        "added": max(0.0, bounds.low) if has_risen else 0.0,
        "most_added": max(0.0, bounds.high),
        "has_risen": has_risen,
        "baseline": len(baseline.unavailable),
    }
    if baseline.known_share is not None:
        shares["is_usual_known"] = True
    return shares


def _explain_weak_baseline(baseline: _Baseline, answers_during: int) -> str:
    """Return why this baseline could hide a rise; "" if it is good enough."""
    size = len(baseline.unavailable)
    is_sampled = baseline.known_share is None
    if is_sampled and size < SHORTEST_BASELINE:
        return _(
            "respuestas antes del fallo: {n}, y hacen falta {needed} para ver si «{status}» aumenta; alargue la carga",
            n=count(size),
            needed=count(SHORTEST_BASELINE),
            status=_(Status.UNAVAILABLE.text),
        )
    # An earlier test may have left a circuit open, for all of the baseline or for a part of it.
    is_one_streak = is_sampled and size / baseline.effect < MIN_EFFECTIVE_SIZE
    would_miss_outage = baseline.compute_p_value(np.ones(answers_during, bool)) > _ALPHA
    if is_one_streak or would_miss_outage:
        return _explain_streaks(baseline)
    return ""


def _explain_streaks(baseline: _Baseline) -> str:
    return _(
        "antes del fallo ya había rachas largas de «{status}» (el {share}), que ocultarían su efecto; espere a que "
        "el receptor se recupere, revise su táctica o alargue la carga",
        status=_(Status.UNAVAILABLE.text),
        share=percent(baseline.usual.share),
    )
