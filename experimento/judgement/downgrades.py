"""Correct a sample's verdict for what the sample hides, such as unknown outcomes, a closed load or an aborted run."""

import numpy as np

from comun.i18n.figures import count, percent
from comun.i18n.language import _
from comun.stats.intervals import ALPHA, exact
from experimento.judgement.accounting import explain_unreconciled
from experimento.judgement.added_answers import AnswerComparison, discount_added_answers
from experimento.judgement.explanation import (
    OutageAssumption,
    explain_added_answers,
    explain_plain_failure,
    explain_possible_rise,
    explain_wide_miss,
)
from experimento.judgement.masking import select_requests
from experimento.judgement.measures import (
    Measures,
    compute_share_by_time,
    flag_within_limit,
    is_closed_model,
    sample_worse_new_connections,
)
from experimento.judgement.models import RequirementResult as Item
from experimento.judgement.requirements import make_result
from experimento.judgement.unmeasured import mark_unmeasured
from experimento.judgement.witness_times import explain_coarse_times
from experimento.runs.models import RunPlan
from experimento.runs.run_folder import Run
from experimento.stats.intervals import Flags, binomial_p_value, is_clustered
from experimento.stats.metrics import Metric, MetricKind
from experimento.stats.requirements import Requirement
from experimento.stats.verdict import Verdict, count_spent_budgets, exceeds_wide_margin, is_plain_failure

# Fewer requests that opened a connection refute nothing. A load replaces so many in one second, unless it has paused
# for a server with one thread, and then it may have caused their failures itself.
_FEWEST_NEW_CONNECTIONS = 20


def downgrade_if_incomplete(item: Item, run: Run) -> Item:
    """Downgrade a MET if the load was aborted, or if its records or its reconciliation are missing."""
    if run.plan.get("abandoned"):
        item = downgrade_unproven(item, _("la carga no ha llegado a su final, y faltan las peticiones en curso"))
    if run.missing_records:
        return downgrade_unproven(item, _("faltan registros de peticiones"))
    if run.expects_reconciliation and not run.reconciled and item["subject"] != Metric.GET:
        return downgrade_unproven(item, explain_unreconciled(run))
    return item


def downgrade_if_outcomes_unknown(item: Item, best_case: Item, unknown: int) -> Item:
    """Downgrade a NOT_MET that depends on requests with unknown outcomes. `best_case` counts those as served."""
    is_doubted = item["verdict"] == Verdict.NOT_MET and best_case["verdict"] != Verdict.NOT_MET
    if not (is_doubted or _is_undecidable(item, best_case)):
        return item
    return withhold_verdict(
        item, _("{reason}; de {n} no se sabe cómo terminaron", reason=drop_refutation(item), n=count(unknown))
    )


def downgrade_if_coarsely_timed(item: Item, best_case: Item, run: Run) -> Item:
    """Downgrade a NOT_MET that does not hold if each request ended as early as the witnesses allow."""
    if item["verdict"] == best_case["verdict"] == Verdict.NOT_MET:
        return {**item, "chance": best_case["chance"]}  # it decides whether one of several requirements fails the run
    if item["verdict"] != Verdict.NOT_MET and not _is_undecidable(item, best_case):
        return item
    if best_case.get("spent", 0) > 1:  # it misses the target too, so the readings are not what leaves it open
        return best_case
    result = withhold_verdict(item, f"{drop_refutation(item)}; {explain_coarse_times(run)}")
    mark_unmeasured(result, "observed")
    return result


def _is_undecidable(item: Item, best_case: Item) -> bool:
    """Return whether the target lies between a result and its best case, where it stays in a run of any length."""
    return item["verdict"] == Verdict.INCONCLUSIVE and best_case.get("spent", 0) <= 1 < item.get("spent", 0)


def withhold_verdict(item: Item, reason: str) -> Item:
    """Make a result inconclusive for a reason that more requests would not remove."""
    return {**drop_advice(item), "verdict": Verdict.INCONCLUSIVE.value, "reason": reason, "groups": None}


def drop_refutation(item: Item) -> str:
    """Return the reason of a result that is being downgraded, without its argument for NOT_MET."""
    return item.get("counts", item["reason"]) if item["verdict"] == Verdict.NOT_MET else item["reason"]


def drop_advice(item: Item) -> Item:
    result = item.copy()
    result.pop("advice", None)
    result.pop("needed", None)
    return {**result, "more": None}


def downgrade_if_client_limited(item: Item, best_case: Item, cause: str) -> Item:
    """Downgrade a NOT_MET that depends on the load generator's limits, and name them if they affect the verdict."""
    reason = f"{drop_refutation(item)}; {cause}"
    if _is_undecidable(item, best_case):
        return withhold_verdict(item, reason)
    if best_case["verdict"] in (item["verdict"], Verdict.NOT_MET):
        return item
    return {**item, "verdict": Verdict.INCONCLUSIVE.value, "reason": reason}


def weigh_new_connections(item: Item, run: Run, measures: Measures, requirement: Requirement) -> Item:
    """Judge by the requests that opened a connection, if those fared worse than the rest."""
    if item["verdict"] == Verdict.NOT_MET or item["low"] is None or requirement.metric is Metric.REPORTED:
        return item
    is_latency = requirement.kind is MetricKind.TIME
    good = flag_within_limit(requirement, measures) if is_latency else measures.served
    selection = select_requests(run, measures).during if requirement.of_masking else np.ones(len(good), bool)
    sample = sample_worse_new_connections(run, good, selection)
    if sample is None:
        return item

    passed = int(sample.sum())
    reason = _(
        "solo cumplen {good} de las {total} peticiones que estrenaron conexión, como ocurre si falla una réplica o "
        "si el servicio limita las conexiones nuevas",
        good=count(passed),
        total=count(len(sample)),
    )
    # A balancer that goes round gives a bad replica more than its share of them: one in two, if it is one of three.
    failures_allowed = (1 - requirement.share) / requirement.share
    chance = binomial_p_value(passed, len(sample), max(0.0, 1 - failures_allowed))
    if chance <= ALPHA and not is_latency and len(sample) >= _FEWEST_NEW_CONNECTIONS:
        return make_result(requirement, Verdict.NOT_MET, reason, observed=passed / len(sample), chance=chance)
    low = exact(passed, len(sample)).low
    item = {**item, "reason": reason, "low": low}
    return item if low >= requirement.share else withhold_verdict(item, reason)


def downgrade_unproven(item: Item, why: str) -> Item:
    """Turn a MET into INCONCLUSIVE, because evidence that could refute it is missing."""
    if item["verdict"] != Verdict.MET:
        return item
    return _add_doubt(item, why)


def _add_doubt(item: Item, why: str) -> Item:
    return {**item, "verdict": Verdict.INCONCLUSIVE.value, "reason": f"{item['reason']}; {why}", "groups": None}


def refute_if_below_target(item: Item, measures: Measures) -> Item:
    """Decide the service of a suite that has stopped answering. Its outage has no end, so it is no sampling error."""
    if item["verdict"] != Verdict.INCONCLUSIVE or item.get("spent", 0) <= 1:
        return item
    reason = _(
        "{good} de {total} servidas, y la suite ya no puede contestar ninguna",
        good=count(int(measures.served.sum())),
        total=count(len(measures.served)),
    )
    return {**withhold_verdict(item, reason), "verdict": Verdict.NOT_MET.value, "chance": None}


def weigh_added_answers(item: Item, requirement: Requirement, comparison: AnswerComparison) -> Item:
    """Correct the result of `masked` for the `No disponible` answers that the faults add.

    `masked>=90%` allows ten points. A rise of 15 to 25 points is not met, 5 to 15 is inconclusive, and 2 to 8 is met.
    """
    shares = comparison.shares
    if shares is None:
        return _doubt_answers(item, comparison.doubt)

    if shares["has_risen"]:
        item = {**item, "observed": discount_added_answers(item["observed"] or 0.0, shares)}
    if item["verdict"] == Verdict.NOT_MET and not shares["has_risen"]:
        return item
    best_share = (item["high"] or 1.0) * (1 - shares["added"])
    if shares["added"] and best_share < requirement.value:
        return make_result(requirement, Verdict.NOT_MET, explain_added_answers(shares), observed=item["observed"])

    worst_share = (item["low"] or 0.0) * (1 - shares["most_added"])
    served = item["reason"]
    if shares["has_risen"] and item["verdict"] == Verdict.MET:  # its interval is that of the served share alone
        served = item["counts"]
    item = {**item, "reason": f"{served}; {explain_possible_rise(shares)}"}
    if shares["has_risen"]:
        item = {**item, "low": worst_share, "high": best_share}
    if worst_share >= requirement.value:
        return item
    if shares["has_risen"]:
        why = _(
            "el fallo empeoró las respuestas, pero faltan peticiones para saber si más de lo permitido; aumente --rate "
            "o use --repeat"
        )
        return downgrade_unproven(item, why)
    return _doubt_answers(item, comparison.doubt)


def _doubt_answers(item: Item, doubt: str) -> Item:
    """Withhold a pass of `masked`, and its figure: the served share is 100 % even if every answer is bad."""
    if not doubt or item["verdict"] == Verdict.NOT_MET:
        return item
    doubted = _add_doubt(item, doubt)
    mark_unmeasured(doubted, "observed")
    return doubted


def _measure_outage_share(measures: Measures, good: Flags, selection: Flags | None = None) -> float:
    """Return the share of the time in which at least two consecutive requests failed.

    One request that hangs also holds up its user, but it does not show that the service was down meanwhile.
    """
    is_up = good | np.append(True, good[:-1])[: len(good)]
    share = compute_share_by_time(measures.clock, is_up, selection)
    return 0.0 if share is None else 1 - share


def weigh_closed_load(
    item: Item,
    plan: RunPlan,
    measures: Measures,
    good: Flags,
    assumption: OutageAssumption,
    *,
    selection: Flags | None = None,
) -> Item:
    """Correct the result of a closed load whose share weighted by time misses the target.

    Waiting users send fewer requests, so the share of requests understates outages, while the ASR asks for "99 % of the
    time". The share by time has no confidence interval, so it gives NOT_MET only as a plain failure or a wide miss.
    """
    by_time = item["by_time"]
    target = item["target"]
    if not is_closed_model(plan) or by_time is None or by_time >= target or item["verdict"] == Verdict.NOT_MET:
        return item
    outage_share = _measure_outage_share(measures, good, selection)
    if is_plain_failure(outage_share, target, assumption.progress):
        why = explain_plain_failure(count_spent_budgets(outage_share, target))
        return {**_refute_by_time(item, why), "plain": True}
    # Slow requests take most of a user's time, so two that are adjacent by chance must not count as an outage.
    if exceeds_wide_margin(outage_share, target, assumption.progress) and is_clustered(~good):
        return {**_refute_by_time(item, explain_wide_miss(target)), "wide": True}
    if item.get("spent", 0) > 1:  # more requests may refute it
        return item
    reason = _(
        "{reason}; por tiempo es solo el {share}; una carga abierta lo aclararía",
        reason=item["reason"],
        share=percent(by_time),
    )
    return withhold_verdict(item, reason)


def _refute_by_time(item: Item, why: str) -> Item:
    share = percent(item["by_time"])
    reason = _("{reason}; por tiempo es solo el {share}: {why}", reason=item["reason"], share=share, why=why)
    return {**withhold_verdict(item, reason), "verdict": Verdict.NOT_MET.value}
