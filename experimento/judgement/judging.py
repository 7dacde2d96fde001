"""Judge each requirement against a run's evidence, and explain the verdict."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from math import ceil, inf
from typing import Any, NamedTuple, cast

import numpy as np
from numpy.typing import NDArray

from comun.config.durations import spoken
from comun.i18n.figures import count, percent
from comun.i18n.language import N_, _, ngettext
from experimento.judgement.detection_verdicts import judge_detection
from experimento.judgement.masking import estimate_masked_share, explain_masking_doubt, select_requests
from experimento.judgement.measures import (
    Measures,
    compute_share_by_time,
    compute_time_weights,
    count_as_served,
    count_unknown_outcomes,
    discount_client_limits,
    flag_untimed,
)
from experimento.judgement.models import Accounting, RequirementResult
from experimento.judgement.requirements import COMPLIES, MetricKind, Requirement, make_result
from experimento.judgement.wording import describe_interval, describe_served_counts, explain_small_sample
from experimento.runs.latency import GET
from experimento.runs.models import RunPlan
from experimento.runs.run_folder import FINDINGS, Run
from experimento.stats.formatting import format_duration
from experimento.stats.intervals import ALPHA, Flags, Floats, binomial_p_value, longest_failure_run
from experimento.stats.outage import count_affected_requests, read_declared_outage
from experimento.stats.sequential import bound_outage_requests, make_ordered_test
from experimento.stats.time_claim import add_time_claim
from experimento.stats.verdict import (
    Judgement,
    Verdict,
    compare_with_target,
    find_unproven_outage,
    judge_rate,
    mark_refuting,
)

Item = RequirementResult

_UNRECONCILED = N_("la ejecución no se pudo conciliar: no se sabe cómo terminó cada consulta")
_UNTIMED = N_("se sabe que las peticiones terminaron, pero no cuándo")
_END = 2**63  # microseconds; later than any intended time


class OutageAssumption(NamedTuple):
    """The outage size that a run's verdicts must hold against, and the pace that converts it to time."""

    outage: int  # requests that the longest declared outage can hit; 1 if none is declared
    pace: float  # mean microseconds between requests


def judge_requirements(
    run: Run, measures: Measures, accounting: Accounting | None, requirements: Sequence[Requirement]
) -> list[Item]:
    """Judge every requirement, and downgrade to INCONCLUSIVE the verdicts that missing evidence could change."""
    request_requirements = [requirement for requirement in requirements if not requirement.of_monitor]
    judged = iter(_judge_requests(run, measures, accounting, request_requirements))
    items = [
        judge_detection(requirement, run.observations) if requirement.of_monitor else next(judged)
        for requirement in requirements
    ]
    for item in items:
        item["groups_time"] = item["groups"] and item.get("groups_time")
    return cast("list[Item]", mark_refuting([dict(item) for item in items]))


def _judge_requests(
    run: Run, measures: Measures, accounting: Accounting | None, requirements: Sequence[Requirement]
) -> list[Item]:
    times = measures.clock
    pace = int(times[-1] - times[0]) / (len(times) - 1) if len(times) > 1 else 0.0
    assumption = OutageAssumption(count_affected_requests(read_declared_outage(run.plan), times), pace)
    items = [
        _judge_count(requirement, accounting)
        if requirement.kind is MetricKind.COUNT
        else _judge_requirement(run, measures, requirement, assumption)
        for requirement in requirements
    ]
    if unknown := count_unknown_outcomes(run, measures):
        best_case = count_as_served(measures, unknown)
        items = [
            _downgrade_if_outcomes_unknown(item, _judge_requirement(run, best_case, requirement, assumption), unknown)
            if requirement.kind is not MetricKind.COUNT
            else item
            for item, requirement in zip(items, requirements, strict=True)
        ]
    if discounted := discount_client_limits(run, measures):
        best_case, cause = count_as_served(discounted[0], unknown), discounted[1]
        items = [
            _downgrade_if_client_limited(item, _judge_requirement(run, best_case, requirement, assumption), cause)
            if requirement.kind is not MetricKind.COUNT and item["verdict"] != Verdict.MET
            else item
            for item, requirement in zip(items, requirements, strict=True)
        ]
    if run.plan.get("abandoned"):
        items = [_downgrade_if_aborted(item) for item in items]
    if run.missing_records:
        items = [_downgrade_unproven(item, _("faltan registros de peticiones")) for item in items]
    elif run.expects_reconciliation and not run.reconciled:
        items = [item if item["subject"] == GET else _downgrade_unproven(item, _(_UNRECONCILED)) for item in items]
    return items


def _downgrade_if_outcomes_unknown(item: Item, best_case: Item, unknown: int) -> Item:
    """Downgrade a NOT_MET that depends on requests with unknown outcomes. `best_case` counts those as served."""
    if item["verdict"] != Verdict.NOT_MET or best_case["verdict"] == Verdict.NOT_MET:
        return item
    reason = _("{reason}; de {n} no se sabe cómo terminaron", reason=item["reason"], n=count(unknown))
    return {**item, "verdict": Verdict.INCONCLUSIVE.value, "reason": reason, "groups": None}


def _downgrade_if_client_limited(item: Item, best_case: Item, cause: str) -> Item:
    """Downgrade a NOT_MET that depends on the load generator's limits, and name them if they affect the verdict."""
    if best_case["verdict"] in (item["verdict"], Verdict.NOT_MET):
        return item
    return {**item, "verdict": Verdict.INCONCLUSIVE.value, "reason": f"{item['reason']}; {cause}"}


def _downgrade_if_aborted(item: Item) -> Item:
    """Downgrade the MET of an aborted load: its requests in flight, which may have hung, left no record."""
    if item["verdict"] != Verdict.MET:
        return item
    reason = _("{reason}; la carga no ha llegado a su final, y faltan las peticiones en curso", reason=item["reason"])
    return {**item, "verdict": Verdict.INCONCLUSIVE.value, "reason": reason, "groups": None}


def _downgrade_unproven(item: Item, why: str) -> Item:
    """Turn a MET into INCONCLUSIVE, because evidence that could refute it is missing."""
    if item["verdict"] != Verdict.MET:
        return item
    return {**item, "verdict": Verdict.INCONCLUSIVE.value, "reason": f"{item['reason']}; {why}", "groups": None}


def _judge_requirement(run: Run, measures: Measures, requirement: Requirement, assumption: OutageAssumption) -> Item:
    if requirement.needs_fault:
        return _judge_masked(run, measures, requirement, assumption)
    if not run.reconciled and requirement.subject not in ("service", GET):
        return make_result(requirement, Verdict.INCONCLUSIVE, _(_UNRECONCILED))
    if requirement.kind is MetricKind.TIME and requirement.subject != GET and not run.timed_hops:
        return make_result(requirement, Verdict.INCONCLUSIVE, _(_UNTIMED))
    if requirement.kind is MetricKind.TIME:
        item = _downgrade_if_closed_load(_judge_latency(requirement, measures, assumption), run.plan)
        return _attach_time_claim(
            item, measures.clock, _flag_within_limit(requirement, measures), run.plan, assumption.pace
        )
    if requirement.subject == "reported":
        available = measures.available[measures.answered]
        item = _judge_share(requirement, available, assumption)
        return _attach_time_claim(item, measures.clock[measures.answered], available, run.plan, assumption.pace)
    item = _judge_share(requirement, measures.served, assumption)
    if run.plan.get("sequential"):
        is_complete = len(run.records) >= (run.plan.get("planned") or 0)
        item = _judge_sequential(requirement, measures, run.plan, item, is_complete=is_complete)
    item = _downgrade_if_closed_load(
        {**item, "by_time": compute_share_by_time(measures.clock, measures.served)}, run.plan
    )
    return _attach_time_claim(item, measures.clock, measures.served, run.plan, assumption.pace)


def _judge_masked(run: Run, measures: Measures, requirement: Requirement, assumption: OutageAssumption) -> Item:
    """Judge the share served while a fault was active. Failures outside the faults count against it too."""
    requests = select_requests(run, measures)
    if not requests.during.any():
        return make_result(requirement, Verdict.INCONCLUSIVE, _("ninguna petición coincidió con un fallo inyectado"))
    served, spans = measures.served[requests.counted], compute_time_weights(measures.clock)[requests.counted]
    by_time = min(1.0, float(np.average(served, weights=spans))) if spans.any() else None
    share = estimate_masked_share(served, assumption.outage)
    reason = describe_served_counts(share.good, share.total, int(requests.stray.sum()))
    figures = {"observed": share.ratio, "effect": share.effect, "by_time": by_time, **share.interval._asdict()}

    def chance(selection: Flags) -> float:
        return binomial_p_value(int(measures.served[selection].sum()), int(selection.sum()), requirement.value)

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
        why = _("no se sabe si las fallidas fuera del fallo se deben a él")
        return make_result(requirement, Verdict.INCONCLUSIVE, f"{reason}; {why}", **figures, chance=p_value)
    judgement = judge_rate(served, requirement.value, strict=requirement.strict, outage=assumption.outage)
    item = _downgrade_if_closed_load(
        {**_explain_judgement(requirement, judgement, reason, assumption), "by_time": by_time}, run.plan
    )
    doubt = explain_masking_doubt(run, measures, requirement.value)
    return _downgrade_unproven(item, doubt) if doubt else item


def _attach_time_claim(item: Item, times: NDArray[np.int64], good: Flags, plan: RunPlan, pace: float) -> Item:
    return cast("Item", add_time_claim(dict(item), times, good, plan, pace))


def is_closed_model(plan: RunPlan) -> bool:
    """Return whether the load is a closed model, in which each user waits for a response, as in Locust."""
    return plan.get("model") in ("closed", "locust")


def _downgrade_if_closed_load(item: Item, plan: RunPlan) -> Item:
    """Downgrade the MET of a closed load if the share weighted by time misses the target.

    Waiting users send fewer requests, so the share of requests understates outages, while the ASR asks for "99 % of the
    time". The share by time has no confidence interval, so it cannot give NOT_MET either.
    """
    by_time = item["by_time"]
    if not is_closed_model(plan) or by_time is None:
        return item
    if item["verdict"] != Verdict.MET or by_time >= item["target"]:
        return item
    reason = _(
        "{reason}; por tiempo es solo el {share}: las llegadas abiertas (--rate) lo aclaran",
        reason=item["reason"],
        share=percent(by_time),
    )
    return {**item, "verdict": Verdict.INCONCLUSIVE.value, "reason": reason, "groups": None}


def _judge_count(requirement: Requirement, accounting: Accounting | None) -> Item:
    if accounting is None:
        return make_result(requirement, Verdict.INCONCLUSIVE, _(_UNRECONCILED))
    name = requirement.subject
    counts: Mapping[str, Any] = accounting
    observed = counts[name]["count"] if name in FINDINGS else counts[name]
    # A request with an unknown end may add to any count; one in flight may still be lost or go unanswered.
    undetermined = accounting["unknown"] + (accounting["in_flight"] if name in ("lost", "unanswered") else 0)
    upper_bound = inf if accounting["partial"] else observed + undetermined
    complies = COMPLIES[requirement.operator]
    may_comply = complies(observed, requirement.value) or observed < requirement.value <= upper_bound
    if may_comply and not (complies(observed, requirement.value) and complies(upper_bound, requirement.value)):
        reason = (
            _("{n} comprobadas; de {open} no se sabe cómo terminan", n=count(observed), open=count(undetermined))
            if undetermined
            else _("{n} comprobadas, pero las pruebas están incompletas", n=count(observed))
        )
        return make_result(requirement, Verdict.INCONCLUSIVE, reason, observed=observed)
    reason = _("{n}, comprobado id por id", n=count(observed)) if observed else _("ninguna, comprobado id por id")
    return make_result(requirement, Verdict.MET if may_comply else Verdict.NOT_MET, reason, observed=observed)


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
            item |= {"verdict": Verdict.INCONCLUSIVE.value, "groups": None, "more": None, "chance": 1.0}
    reason = _("{reason}; de {n} no se sabe cuándo terminaron", reason=item["reason"], n=count(int(unknown.sum())))
    return {**item, "reason": reason, "observed": _compute_percentile(times[~unknown], requirement.share)}


def _compute_percentile(times: Floats, share: float) -> float | None:
    """Return a percentile of latencies; None if it falls on a request without an answer."""
    value = float(np.quantile(np.nan_to_num(times, nan=np.inf, posinf=np.inf), share, method="inverted_cdf"))
    return value if np.isfinite(value) else None


def _flag_within_limit(requirement: Requirement, measures: Measures) -> Flags:
    times = measures.stages[requirement.subject]  # NaN (no answer) is never within the limit
    return times < requirement.value if requirement.strict else times <= requirement.value


def _judge_time(requirement: Requirement, measures: Measures, assumption: OutageAssumption) -> Item:
    """Judge a percentile as a share: p99 < 500 ms says that at least 99 % of the requests take less than 500 ms.

    Every intended request counts; one without an answer took longer than any limit.
    """
    times = np.nan_to_num(measures.stages[requirement.subject], nan=np.inf)
    within = _flag_within_limit(requirement, measures)
    judgement = judge_rate(within, requirement.share, outage=assumption.outage)
    reason = _(
        "{good} de {total} dentro de {time}", **_format_counts(judgement), time=format_duration(requirement.value)
    )
    item = _explain_judgement(requirement, judgement, reason, assumption)
    item["by_time"] = compute_share_by_time(measures.clock, within)
    if len(times):
        item["observed"] = _compute_percentile(times, requirement.share)
    return item


def _judge_share(requirement: Requirement, succeeded: Flags, assumption: OutageAssumption) -> Item:
    judgement = judge_rate(succeeded, requirement.value, strict=requirement.strict, outage=assumption.outage)
    counted = _format_counts(judgement)
    if requirement.subject == "reported":
        return _explain_judgement(requirement, judgement, _("{good} de {total} respuestas", **counted), assumption)
    return _explain_judgement(requirement, judgement, _("{good} de {total} servidas", **counted), assumption)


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
    if verdict := test.update(ended, before=_END):
        unproven_size = find_unproven_outage(measures.served, requirement.value, bound_outage_requests(plan))
        unbounded = verdict is Verdict.MET and (item["low"] is None or unproven_size is not None)
        if unbounded or (verdict is Verdict.MET) != ((item["observed"] or 0.0) >= requirement.value):
            reason = _explain_downgrade(unbounded, verdict=verdict.text, n=count(test.judged), reason=item["reason"])
            return {**item, "verdict": Verdict.INCONCLUSIVE.value, "reason": reason, "groups": None}
        reason = _("decidido por la prueba secuencial tras {n} peticiones", n=count(test.judged))
        longest = max(item["groups"] or 0, bound_outage_requests(plan), longest_failure_run(~measures.served))
        return {
            **item,
            "verdict": verdict.value,
            "reason": reason,
            "decided_after": test.judged,
            "more": None,
            "groups": longest if verdict is Verdict.MET else item["groups"],
        }
    if is_complete:
        return item  # not stopped early: the other half of the 5 % error rate is for this final test
    reason = _("la ejecución terminó antes de que la prueba secuencial decidiera")
    return {**item, "verdict": Verdict.INCONCLUSIVE.value, "reason": reason, "groups": None}


def _explain_downgrade(unbounded: bool, **values: str) -> str:
    if unbounded:
        return _(
            "la prueba secuencial decidió «{verdict}» tras {n} peticiones, pero la ejecución entera no la sostiene: "
            "{reason}",
            **values,
        )
    return _(
        "la prueba secuencial decidió «{verdict}» tras {n} peticiones, pero la ejecución entera la contradice: "
        "{reason}",
        **values,
    )


def _format_counts(judgement: Judgement) -> dict[str, str]:
    return {"good": count(judgement.estimate.good), "total": count(judgement.estimate.total)}


def _explain_judgement(
    requirement: Requirement, judgement: Judgement, reason: str, assumption: OutageAssumption
) -> Item:
    estimate = judgement.estimate
    if judgement.needed is None:  # otherwise the advice on the outage replaces the interval
        low, high = estimate.interval
        reason += f"; {describe_interval(low, high) if estimate.bounded else explain_small_sample(estimate.worth)}"
    if estimate.effect > 1 and estimate.effect != judgement.outage:
        effective_size = count(estimate.total / estimate.effect)
        if requirement.kind is MetricKind.SHARE:
            clustering = _(
                "los fallos llegan en grupos: la muestra equivale a unas {n} independientes", n=effective_size
            )
        else:
            clustering = _(
                "las que tardan más llegan en grupos: la muestra equivale a unas {n} independientes", n=effective_size
            )
        reason += f"; {clustering}"
    if judgement.verdict is Verdict.INCONCLUSIVE:
        reason += f"; {_advise_sample_size(judgement, assumption)}"
    return make_result(
        requirement,
        judgement.verdict,
        reason,
        observed=estimate.ratio,
        low=estimate.interval.low if estimate.bounded else None,
        high=estimate.interval.high if estimate.bounded else None,
        effect=estimate.effect,
        chance=judgement.chance,
        more=judgement.needed - estimate.total if judgement.needed else judgement.more,
        groups=judgement.groups,
    )


def _advise_sample_size(judgement: Judgement, assumption: OutageAssumption) -> str:
    if judgement.needed is not None:
        values = {
            "outage": count(judgement.outage),
            "n": count(judgement.needed),
            "time": spoken(ceil(judgement.needed * assumption.pace / 1e6)),
        }
        if judgement.outage > assumption.outage:
            return _(
                "hubo un corte de {outage} peticiones: frente a cortes así hacen falta al menos {n}, {time} a este "
                "ritmo",
                **values,
            )
        return _("frente a cortes de hasta {outage} peticiones hacen falta al menos {n}, {time} a este ritmo", **values)
    if judgement.more is None:
        return _("está tan cerca del límite que más peticiones no lo decidirían")
    return ngettext(
        "una petición más probablemente lo decidiría",
        "unas {n} peticiones más probablemente lo decidirían",
        judgement.more,
        n=count(judgement.more),
    )
