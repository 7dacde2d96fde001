"""Judge each requirement against a run's evidence, and explain the verdict."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import NamedTuple, assert_never, cast

import numpy as np
from numpy.typing import NDArray

from comun.i18n.figures import count, percent
from comun.i18n.language import N_, _, ngettext
from comun.stats.intervals import ALPHA
from experimento.judgement.accounting import explain_unreconciled, judge_count
from experimento.judgement.added_answers import compare_answers, explain_unknown_answers
from experimento.judgement.detection_verdicts import judge_detection
from experimento.judgement.downgrades import (
    downgrade_if_client_limited,
    downgrade_if_coarsely_timed,
    downgrade_if_incomplete,
    downgrade_if_outcomes_unknown,
    downgrade_unproven,
    drop_advice,
    drop_refutation,
    refute_if_below_target,
    weigh_added_answers,
    weigh_closed_load,
    weigh_new_connections,
    withhold_verdict,
)
from experimento.judgement.explanation import (
    OutageAssumption,
    explain_judgement,
    explain_plain_failure,
    explain_renewals,
)
from experimento.judgement.fault_signs import advise_confirmation, flag_timed, list_signs
from experimento.judgement.logged_values import judge_logged_values
from experimento.judgement.masking import (
    InjectionTimes,
    Masking,
    begin_at_earliest,
    begin_at_latest,
    estimate_masked_share,
    explain_masking_doubt,
    select_requests,
)
from experimento.judgement.measures import (
    Measures,
    compute_share_by_time,
    count_as_served,
    count_unknown_outcomes,
    discount_client_limits,
    flag_untimed,
    flag_within_limit,
    measure_run_progress,
)
from experimento.judgement.models import Accounting
from experimento.judgement.models import RequirementResult as Item
from experimento.judgement.own_masking import judge_own_masking
from experimento.judgement.requirements import decide_count, make_result
from experimento.judgement.time_without_service_verdict import judge_time_without_service
from experimento.judgement.witness_times import assume_earliest_ends, describe_resolution, flag_borderline
from experimento.judgement.wording import describe_interval, describe_served_counts
from experimento.runs.models import RunPlan
from experimento.runs.run_folder import Run
from experimento.stats.formatting import format_duration
from experimento.stats.intervals import Flags, Floats, binomial_p_value, longest_failure_run
from experimento.stats.metrics import Metric, MetricKind, Source, find_metric
from experimento.stats.outage import count_affected_requests, read_declared_outage
from experimento.stats.requirements import Requirement
from experimento.stats.sequential import bound_outage_requests, make_ordered_test
from experimento.stats.time_claim import add_time_claim
from experimento.stats.verdict import (
    Judgement,
    Verdict,
    compare_with_target,
    count_spent_budgets,
    find_unproven_outage,
    is_plain_failure,
    judge_rate,
    mark_refuting,
)

_SampleJudge = Callable[[Run, Measures, Requirement, OutageAssumption], Item]

_UNTIMED = N_("se sabe que las peticiones terminaron, pero no cuándo")
_UNSUPPORTED = N_(
    "la prueba secuencial decidió «{verdict}» tras {n} peticiones, pero la ejecución entera no la sostiene: {reason}"
)
_CONTRADICTED = N_(
    "la prueba secuencial decidió «{verdict}» tras {n} peticiones, pero la ejecución entera la contradice: {reason}"
)
_END = 2**63  # microseconds; later than any intended time


class RunEvidence(NamedTuple):
    """What the judges of one run's requirements share."""

    run: Run
    measures: Measures
    accounting: Accounting | None
    earliest: Measures  # with each request's work ending as early as its witnesses allow
    best_case: Measures  # also with the requests served whose end is unknown, or that a client limit ended
    client_limit: str  # says which limit of the load generator ended requests; "" if none did
    unknown: int  # requests whose outcome is unknown
    assumption: OutageAssumption
    tested: int  # requirements that rest on a sample


def judge_requirements(
    run: Run, measures: Measures, accounting: Accounting | None, requirements: Sequence[Requirement]
) -> list[Item]:
    """Judge every requirement, and downgrade to INCONCLUSIVE the verdicts that missing evidence could change."""
    evidence = _gather_evidence(run, measures, accounting, requirements)
    items = []
    for requirement in requirements:
        item = _judge_requirement(evidence, requirement)
        items.append(item if requirement.of_monitor else downgrade_if_incomplete(item, run))
    renewals = explain_renewals(run.plan)
    resolution = describe_resolution(measures)
    borderline = int(flag_borderline(run, measures).sum())
    for item in items:
        metric = find_metric(item["subject"])
        item["groups_time"] = item["groups"] and item.get("groups_time")
        if item["verdict"] != Verdict.NOT_MET:
            item.pop("plain", None)
            item.pop("wide", None)
        item.pop("counts", None)
        if renewals and metric in (Metric.GET, Metric.END_TO_END):
            item["reason"] += f"; {renewals}"
        if borderline and metric is Metric.SERVICE:
            item["reason"] += "; " + _("otras que quizá terminaron a tiempo: {n}", n=count(borderline))
        if resolution and (metric.counts_requests or metric in (Metric.SERVICE, Metric.END_TO_END)):
            item["reason"] += f"; {resolution}"
        if "advice" in item:
            item["reason"] += f"; {item['advice']}"
    return cast("list[Item]", mark_refuting([dict(item) for item in items]))


def _gather_evidence(
    run: Run, measures: Measures, accounting: Accounting | None, requirements: Sequence[Requirement]
) -> RunEvidence:
    times = measures.clock
    pace = int(times[-1] - times[0]) / (len(times) - 1) if len(times) > 1 else 0.0
    outage = count_affected_requests(read_declared_outage(run.plan), times)
    assumption = OutageAssumption(outage, pace, measure_run_progress(run, measures))
    earliest = assume_earliest_ends(run, measures)
    unknown = count_unknown_outcomes(run, measures)
    discounted, client_limit = discount_client_limits(run, earliest) or (earliest, "")
    best_case = count_as_served(discounted, unknown)
    tested = sum(requirement.kind is not MetricKind.COUNT and not requirement.of_outage for requirement in requirements)
    return RunEvidence(run, measures, accounting, earliest, best_case, client_limit, unknown, assumption, tested)


def _judge_requirement(evidence: RunEvidence, requirement: Requirement) -> Item:  # noqa: PLR0911 one for each judge
    """Call the judge of the requirement's metric. mypy fails here if a metric has none."""
    match metric := requirement.metric:
        case Metric.SERVICE:
            return _judge_sample(evidence, requirement, _judge_service)
        case Metric.REPORTED:
            return _judge_sample(evidence, requirement, _judge_reported)
        case Metric.MASKED if evidence.run.request_faults:
            return _judge_sample(evidence, requirement, judge_own_masking)
        case Metric.MASKED:
            signs = list_signs(evidence.run, evidence.measures)
            return _judge_sample(evidence, requirement, partial(_judge_masked, signs=signs))
        case Metric.GET | Metric.HOP | Metric.END_TO_END:
            return _judge_sample(evidence, requirement, _judge_percentile)
        case Metric.LOGGED_TIME | Metric.LOGGED_SHARE:
            return judge_logged_values(evidence.run, requirement, evidence.assumption)
        case Metric.FAILED:
            return _judge_failed(evidence, requirement)
        case (
            Metric.LOST | Metric.DUPLICATED | Metric.UNEXPECTED | Metric.ALTERED | Metric.UNANSWERED | Metric.IN_FLIGHT
        ):
            return judge_count(requirement, evidence.run, evidence.accounting)
        case Metric.TIME_WITHOUT_SERVICE:
            return judge_time_without_service(requirement, evidence.run, evidence.measures)
        case Metric.DETECTION | Metric.RECOVERY_DETECTION | Metric.MISSES | Metric.FALSE_ALARMS:
            return judge_detection(requirement, evidence.run.detection, evidence.tested)
        case _:
            assert_never(metric)


def _judge_sample(evidence: RunEvidence, requirement: Requirement, judge: _SampleJudge) -> Item:
    """Judge a share or a percentile, and again under each doubt about the requests that could change its verdict."""
    run = evidence.run
    if why := _explain_missing_evidence(run, requirement):
        return make_result(requirement, Verdict.INCONCLUSIVE, why)

    def judge_with(measures: Measures) -> Item:
        return judge(run, measures, requirement, evidence.assumption)

    item = judge_with(evidence.measures)
    if run.ends:
        item = downgrade_if_coarsely_timed(item, judge_with(evidence.earliest), run)
    if unknown := evidence.unknown:
        item = downgrade_if_outcomes_unknown(item, judge_with(count_as_served(evidence.earliest, unknown)), unknown)
    if evidence.client_limit and item["verdict"] != Verdict.MET:
        item = downgrade_if_client_limited(item, judge_with(evidence.best_case), evidence.client_limit)
    return weigh_new_connections(item, run, evidence.earliest, requirement)


def _judge_failed(evidence: RunEvidence, requirement: Requirement) -> Item:
    """Judge `failed`. A request whose end is unknown, or that a client limit ended, may or may not have failed."""
    total = len(evidence.measures.served)
    if not total:
        return make_result(requirement, Verdict.INCONCLUSIVE, _("no se hizo ninguna petición"))
    not_served = int((~evidence.measures.served).sum())
    failed = int((~evidence.best_case.served).sum())
    reason = _("peticiones sin servir: {n} de {total}", n=count(failed), total=count(total))
    if not_served > failed:
        reason = _("{reason}; de {n} no se sabe cómo terminaron", reason=reason, n=count(not_served - failed))
    observed = None if not_served and not failed else failed
    return make_result(requirement, decide_count(requirement, failed, not_served), reason, observed=observed)


def _explain_missing_evidence(run: Run, requirement: Requirement) -> str:
    """Return why a run has no data on a share or a latency; "" if it has."""
    if requirement.metric.spec.source is not Source.ENDS:
        return ""
    if requirement.metric is Metric.REPORTED and "experiment" in run.plan:
        return _("no se puede comprobar: solo el receptor de la suite informa de su estado; use service y «where»")
    if not run.reconciled:
        return explain_unreconciled(run, requirement)
    is_untimed = requirement.kind is MetricKind.TIME and not run.has_end_times
    is_absent_hop = requirement.metric is Metric.HOP and requirement.subject not in run.hops
    return _(_UNTIMED) if is_untimed or is_absent_hop else ""


def _judge_percentile(run: Run, measures: Measures, requirement: Requirement, assumption: OutageAssumption) -> Item:
    within = flag_within_limit(requirement, measures)
    possible = within | flag_untimed(measures, requirement.subject)
    item = _judge_latency(requirement, measures, assumption)
    item = weigh_closed_load(item, run.plan, measures, possible, assumption)
    return _attach_time_claim(item, measures.clock, within, run.plan, assumption.pace)


def _judge_service(run: Run, measures: Measures, requirement: Requirement, assumption: OutageAssumption) -> Item:
    is_acceptance_only = not run.reconciled and "experiment" not in run.plan
    item = _judge_share(requirement, measures.served, assumption, is_acceptance_only=is_acceptance_only)
    if run.plan.get("sequential"):
        is_complete = len(run.records) >= (run.plan.get("planned") or 0)
        item = _judge_sequential(requirement, measures, run.plan, item, is_complete=is_complete)
    item["by_time"] = compute_share_by_time(measures.clock, measures.served)
    item = weigh_closed_load(item, run.plan, measures, measures.served, assumption)
    if run.plan.get("stalled"):
        item = refute_if_below_target(item, measures)
    return _attach_time_claim(item, measures.clock, measures.served, run.plan, assumption.pace)


def _judge_reported(run: Run, measures: Measures, requirement: Requirement, assumption: OutageAssumption) -> Item:
    """Judge the share of `Disponible` among the answers. A pass must also hold if each missing answer is a bad one.

    A tactic that forwards only the good answers reports 100 %, while a tenth of its clients get nothing.
    """
    if doubt := explain_unknown_answers(run):
        return make_result(requirement, Verdict.INCONCLUSIVE, doubt)
    available = measures.available[measures.answered]
    item = _judge_share(requirement, available, assumption)
    unanswered = int((measures.accepted & ~measures.answered).sum())
    if unanswered and item["verdict"] != Verdict.NOT_MET:
        worst_case = _judge_share(requirement, (measures.available & measures.answered)[measures.accepted], assumption)
        why = ngettext(
            "{n} consulta aceptada no tiene respuesta, y contándola como mala queda el {share}",
            "{n} consultas aceptadas no tienen respuesta, y contándolas como malas queda el {share}",
            unanswered,
            n=count(unanswered),
            share=percent(worst_case["observed"]),
        )
        if worst_case["verdict"] != Verdict.MET:
            item = withhold_verdict(item, f"{item['counts']}; {why}")
    return _attach_time_claim(item, measures.clock[measures.answered], available, run.plan, assumption.pace)


def _judge_masked(
    run: Run, measures: Measures, requirement: Requirement, assumption: OutageAssumption, signs: Sequence[str]
) -> Item:
    """Judge the share of the clients who did not notice a fault: they were served, and their answer was no worse.

    "Met" must hold for the worst reading of when the faults began, and "not met" for the best.
    """

    def judge_reading(faults: list[InjectionTimes] | None = None) -> Item:
        requests = select_requests(run, measures, faults)
        return _judge_served_during_faults(run, measures, requirement, assumption, requests)

    item = judge_reading()
    if item["verdict"] == Verdict.MET and (any(signs) or not signs):
        timed = flag_timed(run)
        shown = list(map(bool, signs)) or [True] * len(timed)
        if judge_reading(begin_at_latest(run, measures, shown, timed))["verdict"] != Verdict.MET:
            why = _("no se demuestra si cada fallo empezó con su primera petición fallida, y solo cuentan los vistos")
            item = downgrade_unproven(item, f"{why}: {advise_confirmation(run)}")
    elif item["verdict"] == Verdict.NOT_MET:
        best = judge_reading(begin_at_earliest(run, measures))
        item["chance"] = best["chance"]
        if best["verdict"] != Verdict.NOT_MET:
            why = _("no se sabe en qué momento de «inject» empezó el fallo")
            item = withhold_verdict(item, f"{drop_refutation(item)}; {why}: {advise_confirmation(run)}")
    comparison = compare_answers(run, measures)
    return weigh_added_answers(item, requirement, comparison) if comparison else item


def _judge_served_during_faults(
    run: Run, measures: Measures, requirement: Requirement, assumption: OutageAssumption, requests: Masking
) -> Item:
    """Judge the share served while a fault was active. Failures outside the faults count against it too."""
    if not requests.during.any():
        return make_result(requirement, Verdict.INCONCLUSIVE, _("ninguna petición coincidió con un fallo inyectado"))
    served = measures.served[requests.counted]
    by_time = compute_share_by_time(measures.clock, measures.served, requests.counted)
    share = estimate_masked_share(served, assumption.outage)
    reason = describe_served_counts(share.good, share.total, int(requests.stray.sum()))
    figures = {"observed": share.ratio, "effect": share.effect, "by_time": by_time, **share.interval._asdict()}

    def chance(selection: Flags) -> float:
        return binomial_p_value(int(measures.served[selection].sum()), int(selection.sum()), requirement.value)

    failed = float(np.mean(~measures.served[requests.during]))
    is_plain = is_plain_failure(failed, requirement.value, assumption.progress)
    figures |= {"spent": count_spent_budgets(failed, requirement.value), "plain": is_plain, "counts": reason}
    if compare_with_target(share.interval, requirement.value, strict=requirement.strict) is Verdict.NOT_MET:
        # Stray failures may be the service's usual ones. They refute only if they are too many for the whole period.
        p_value = min(chance(requests.during), chance(requests.exposed))
        if p_value <= ALPHA:
            return make_result(
                requirement,
                Verdict.NOT_MET,
                f"{reason}; {describe_interval(*share.interval)}",
                **figures,
                chance=p_value,
            )
        if not is_plain:
            why = _("no se sabe si las no servidas fuera del fallo se deben a él")
            return make_result(requirement, Verdict.INCONCLUSIVE, f"{reason}; {why}", **figures, chance=p_value)
    if is_plain:
        why = explain_plain_failure(count_spent_budgets(failed, requirement.value))
        return make_result(requirement, Verdict.NOT_MET, f"{reason}; {why}", **figures, chance=chance(requests.during))
    # Only the failures during the faults can make a plain failure, and `served` includes the stray ones.
    judgement = judge_rate(served, requirement.value, strict=requirement.strict, outage=assumption.outage, progress=0)
    item = explain_judgement(requirement, judgement, reason, assumption)
    item["by_time"] = by_time
    item = weigh_closed_load(item, run.plan, measures, measures.served, assumption, selection=requests.during)
    doubt = explain_masking_doubt(run, measures)
    return downgrade_unproven(item, doubt) if doubt else item


def _attach_time_claim(item: Item, times: NDArray[np.int64], good: Flags, plan: RunPlan, pace: float) -> Item:
    return cast("Item", add_time_claim(dict(item), times, good, plan, pace))


def _judge_latency(requirement: Requirement, measures: Measures, assumption: OutageAssumption) -> Item:
    """Judge a percentile. Requests that finished at an unknown time count as slow for MET and as fast for NOT_MET."""
    item = _judge_time(requirement, measures, assumption)
    unknown = flag_untimed(measures, requirement.subject)
    if not unknown.any():
        return item
    if unknown.all():
        return make_result(requirement, Verdict.INCONCLUSIVE, _(_UNTIMED))
    times = measures.stages[requirement.subject]
    if item["verdict"] != Verdict.MET:
        best_case = replace(measures, stages={requirement.subject: np.where(unknown, 0.0, times)})
        if _judge_time(requirement, best_case, assumption)["verdict"] != Verdict.NOT_MET:
            item = {**withhold_verdict(item, drop_refutation(item)), "chance": 1.0}
    reason = _("{reason}; de {n} no se sabe cuándo terminaron", reason=item["reason"], n=count(int(unknown.sum())))
    return {**item, "reason": reason, "observed": _compute_percentile(times[~unknown], requirement.share)}


def _compute_percentile(times: Floats, share: float) -> float | None:
    """Return a percentile of latencies; None if it falls on a request without an answer."""
    value = float(np.quantile(np.nan_to_num(times, nan=np.inf, posinf=np.inf), share, method="inverted_cdf"))
    return value if np.isfinite(value) else None


def _judge_time(requirement: Requirement, measures: Measures, assumption: OutageAssumption) -> Item:
    """Judge a percentile as a share: p99 < 500 ms says that at least 99 % of the requests take less than 500 ms.

    Every intended request counts; one without an answer took longer than any limit.
    """
    times = np.nan_to_num(measures.stages[requirement.subject], nan=np.inf)
    within = flag_within_limit(requirement, measures)
    judgement = judge_rate(within, requirement.share, outage=assumption.outage, progress=assumption.progress)
    reason = _(
        "{good} de {total} dentro de {time}", **_format_counts(judgement), time=format_duration(requirement.value)
    )
    item = explain_judgement(requirement, judgement, reason, assumption)
    item["by_time"] = compute_share_by_time(measures.clock, within)
    if len(times):
        item["observed"] = _compute_percentile(times, requirement.share)
    return item


def _judge_share(
    requirement: Requirement, succeeded: Flags, assumption: OutageAssumption, *, is_acceptance_only: bool = False
) -> Item:
    judgement = judge_rate(
        succeeded, requirement.value, strict=requirement.strict, outage=assumption.outage, progress=assumption.progress
    )
    sentence = N_("{good} de {total} aceptadas") if is_acceptance_only else N_("{good} de {total} servidas")
    if requirement.metric is Metric.REPORTED:
        sentence = N_("{good} de {total} respuestas")
    return explain_judgement(requirement, judgement, _(sentence, **_format_counts(judgement)), assumption)


def _judge_sequential(
    requirement: Requirement, measures: Measures, plan: RunPlan, item: Item, *, is_complete: bool
) -> Item:
    """Judge a run that was allowed to stop early, using the sequential test.

    The test is replayed in order of intended time, as it ran live. Requests in flight at its decision have finished
    since, so the decision is downgraded if the whole run's share lies on the other side of the target. A MET is also
    downgraded if the run has no confidence interval or is too short for its outages.
    """
    test = make_ordered_test(requirement.value, plan)
    ended = zip(measures.intended.tolist(), measures.served.tolist(), strict=True)
    verdict = test.update(ended, before=_END)
    if (item.get("plain") or item.get("wide")) and verdict is not Verdict.NOT_MET:
        return item
    if verdict:
        unproven_size = find_unproven_outage(measures.served, requirement.value, bound_outage_requests(plan))
        unbounded = verdict is Verdict.MET and (item["low"] is None or unproven_size is not None)
        if unbounded or (verdict is Verdict.MET) != ((item["observed"] or 0.0) >= requirement.value):
            sentence = _UNSUPPORTED if unbounded else _CONTRADICTED
            reason = _(sentence, verdict=verdict.text, n=count(test.judged), reason=item["reason"])
            return {**item, "verdict": Verdict.INCONCLUSIVE.value, "reason": reason, "groups": None}
        reason = _("decidido por la prueba secuencial tras {n} peticiones", n=count(test.judged))
        if item.get("plain"):
            reason += f"; {explain_plain_failure(item['spent'])}"
        longest = max(item["groups"] or 0, bound_outage_requests(plan), longest_failure_run(~measures.served))
        return {
            **drop_advice(item),
            "verdict": verdict.value,
            "reason": reason,
            "decided_after": test.judged,
            "groups": longest if verdict is Verdict.MET else item["groups"],
        }
    if is_complete:
        return item  # not stopped early: the other half of the 5 % error rate is for this final test
    return withhold_verdict(item, _("la ejecución terminó antes de que la prueba secuencial decidiera"))


def _format_counts(judgement: Judgement) -> dict[str, str]:
    return {"good": count(judgement.estimate.good), "total": count(judgement.estimate.total)}
