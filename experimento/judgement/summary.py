"""Decide a run's verdict, and collect the figures behind it. The result is `summary.json`, which every report shows.

A load leaves a folder, which is read as a `Run`. It is "Met" if each requirement is met and no evidence is missing.
`judging.py` decides each requirement. `service>=99%` is met only if the whole margin of error is above 99 %: 1,000
served of 1,000 prove that, and 992 of 1,000 are inconclusive.

The schema is published as docs/schemas/summary-1.json. A breaking change requires version 2.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import compress
from math import ceil, inf
from typing import cast

import numpy as np

from comun import formats
from comun.i18n.figures import count
from comun.i18n.language import _, ngettext
from comun.stats.intervals import exact
from comun.text import clean
from experimento.exits import Exit
from experimento.judgement.accounting import (
    account_for_checks,
    account_for_requests,
    explain_unreconciled,
    is_broken,
    note_allowances,
    sample_trails,
)
from experimento.judgement.added_answers import compare_answers
from experimento.judgement.circumstances import describe_events, describe_run
from experimento.judgement.detection import describe_obstacle, explain_early_end, summarize_detection
from experimento.judgement.downgrades import downgrade_unproven, drop_refutation, withhold_verdict
from experimento.judgement.downtime import Outages, find_outages, judge_time
from experimento.judgement.explanation import explain_renewals
from experimento.judgement.failure_cause import explain_failure
from experimento.judgement.fault_signs import (
    UNSEEN,
    advise_confirmation,
    excuse_doubtful_misses,
    explain_unseen,
    has_vague_beginning,
    is_unseen,
    list_signs,
    was_held_longer,
)
from experimento.judgement.incidents import CALL_CENTER, find_incidents
from experimento.judgement.judging import judge_requirements
from experimento.judgement.logged_values import summarize_logged_values
from experimento.judgement.masking import (
    count_noticed_faults,
    estimate_masked_share,
    explain_masking_doubt,
    select_requests,
)
from experimento.judgement.measures import (
    Measures,
    compute_share_by_time,
    count_unknown_outcomes,
    flag_late,
    flag_unjudged,
    flag_untimed,
    has_client_limited,
    is_closed_model,
    is_wholly_unjudged,
    measure_run,
    measure_run_progress,
    sample_worse_new_connections,
)
from experimento.judgement.models import (
    Accounting,
    Downtime,
    MaskedShare,
    ReportedShare,
    RequirementResult,
    ServiceShare,
    Share,
    Summary,
)
from experimento.judgement.own_masking import count_own_faults
from experimento.judgement.readings import judge_both, list_other_readings
from experimento.judgement.time_without_service import summarize_time_without_service
from experimento.judgement.timeline import build_timeline, summarize_latencies, summarize_served_latencies
from experimento.judgement.unmeasured import drop_unmeasured_figures, mark_share_unmeasured
from experimento.judgement.value_counts import count_values
from experimento.judgement.witness_times import assume_earliest_ends, describe_resolution, flag_borderline
from experimento.runs.edits import list_masked_problems
from experimento.runs.events import EventKind
from experimento.runs.latency import END_TO_END
from experimento.runs.legacy_messages import MAX_MESSAGE_LENGTH
from experimento.runs.records import RequestOutcome
from experimento.runs.run_folder import Run
from experimento.stats.intervals import Flags
from experimento.stats.metrics import Metric, find_metric
from experimento.stats.outage import count_affected_requests, read_declared_outage
from experimento.stats.requirements import DEFAULT, Requirement
from experimento.stats.verdict import Estimate, Verdict, estimate_rate, judge_together

VERSION = formats.SUMMARY_VERSION
_EXITS = {Verdict.MET: Exit.MET, Verdict.NOT_MET: Exit.NOT_MET, Verdict.INCONCLUSIVE: Exit.INCONCLUSIVE}
_DEADLINE_MARGIN = 1.2  # of an advised deadline over the slowest work, since the next run will differ
_SELF_CHECK = 0.0005  # for each bound, so that a receptor misses its own setting in one run of a thousand


@dataclass(frozen=True, slots=True)
class _Facts:
    """What is known of a run, and what is asked of it."""

    run: Run
    requirements: Sequence[Requirement]
    measures: Measures  # for each request: whether it was *served* (accepted, and answered in time), and its latency
    accounting: Accounting | None  # the accepted requests, looked up by id in the system's records; None without any
    signs: Sequence[str]  # what showed each injection of a user's command, if no key confirmed it; "" if nothing did

    @property
    def is_of_suite(self) -> bool:
        """Whether the load went to this suite, and not to a system that an experiment file describes."""
        return "experiment" not in self.run.plan

    @property
    def declared_outage(self) -> int:
        """How many requests in a row `--outage` says may fail together; 1 without that option."""
        return count_affected_requests(read_declared_outage(self.run.plan), self.measures.clock)


@dataclass(frozen=True, slots=True)
class _Decision:
    """The verdict on a whole run, and its reasons."""

    verdict: Verdict
    results: list[RequirementResult]
    gaps: list[str]  # a *gap* is missing evidence, such as "it is unknown how 3 accepted requests ended"


def summarize(run: Run, requirements: Sequence[Requirement]) -> Summary:
    """Judge a run and return its summary."""
    facts = _gather_facts(run, requirements)
    decision = _decide_verdict(facts)
    facts = _note_sufficient_deadline(facts, decision)
    if facts.accounting:
        note_allowances(facts.accounting, decision.results)
    for reading in list_other_readings(run):
        decision = _weigh_other_reading(decision, _gather_facts(reading.run, requirements), reading.advice)
    run = facts.run
    summary = _collect_figures(facts, decision)
    _add_notes(summary, facts)
    _add_fault_figures(summary, facts)
    _add_incidents(summary, facts)
    if run.logged:
        summary["measures"] = list(map(summarize_logged_values, run.logged.values()))
    if cause := explain_failure(run, assume_earliest_ends(run, facts.measures), requirements, summary):
        summary["cause"] = cause
    drop_unmeasured_figures(summary, run, facts.measures)
    return summary


def _gather_facts(run: Run, requirements: Sequence[Requirement]) -> _Facts:
    measures = measure_run(run)
    signs = list_signs(run, measures)
    run = excuse_doubtful_misses(run, signs)
    return _Facts(run, requirements, measures, account_for_checks(run), signs)


def _weigh_other_reading(decision: _Decision, other_facts: _Facts, advice: str) -> _Decision:
    """Return the decision that holds under both readings."""
    other = _decide_verdict(other_facts)
    results = [judge_both(*pair, advice) for pair in zip(decision.results, other.results, strict=True)]
    verdict = judge_together([dict(result) for result in results])
    if verdict is not Verdict.MET:
        return _Decision(verdict, results, decision.gaps)
    if other_facts.accounting:
        note_allowances(other_facts.accounting, other.results)
    if decision.verdict is Verdict.MET and _choose_exit(other_facts, other.verdict) is not Exit.MET:
        return _Decision(Verdict.INCONCLUSIVE, results, [advice])  # as for a loss that no requirement is about
    return replace(decision, results=results)


def _decide_verdict(facts: _Facts) -> _Decision:
    """Return "not met" if a requirement is refuted, "met" if all are met without a gap, and else "inconclusive"."""
    results = judge_requirements(facts.run, facts.measures, facts.accounting, facts.requirements)
    results = [_weigh_signs(facts, result) for result in results]
    verdict = judge_together([dict(result) for result in results])
    gaps = _find_gaps(facts.run, facts.accounting) + _find_early_end(facts)
    if is_unseen(facts.signs):
        gaps.append(explain_unseen(facts.run))
    elif not all(facts.signs) and (verdict is not Verdict.MET or gaps):
        gaps.append(_explain_some_unseen(facts))
    if verdict is Verdict.MET:
        gaps += _find_stalled_suite(facts)
        if gaps:
            verdict = Verdict.INCONCLUSIVE  # what is missing might have been a failure
    return _Decision(verdict, results, gaps)


def _note_sufficient_deadline(facts: _Facts, decision: _Decision) -> _Facts:
    """Add to the plan a deadline that all finished work met, if a requirement would fare better than by the default."""
    run = facts.run
    late_times = facts.measures.stages[END_TO_END][flag_late(facts.measures)]
    if not (run.plan.get("is_deadline_default") and late_times.size):
        return facts
    seconds = ceil(_DEADLINE_MARGIN * late_times.max() / 1e6)
    lenient = replace(run, plan={**run.plan, "deadline": seconds, "joined": inf})  # unfinished work gets no more time
    results = _decide_verdict(replace(facts, run=lenient, measures=measure_run(lenient))).results
    pairs = zip(decision.results, results, strict=True)
    if all(after["verdict"] in (before["verdict"], Verdict.NOT_MET) for before, after in pairs):
        return facts
    return replace(facts, run=replace(run, plan={**run.plan, "sufficient_deadline": seconds}))


def _choose_exit(facts: _Facts, verdict: Verdict) -> Exit:
    """Return the exit code. A lost, duplicated or altered request outranks any verdict, unless one allows it."""
    if facts.accounting and is_broken(facts.accounting, is_application=not facts.is_of_suite):
        return Exit.BROKEN
    return _EXITS[verdict]


def _find_gaps(run: Run, accounting: Accounting | None) -> list[str]:
    """Return a message for each piece of evidence that is missing."""
    gaps = _list_missing_evidence(run, accounting)
    if accounting and run.records and not any(record.outcome is RequestOutcome.ACCEPTED for record in run.records):
        gaps.append(_("no se aceptó ninguna petición"))  # so `lost==0` would hold without proving anything
    return gaps


def _list_missing_evidence(run: Run, accounting: Accounting | None) -> list[str]:
    """Return the gaps in the client's records and in the system's. A system that keeps none has no gap there."""
    gaps = []
    if missing := run.missing_records:
        gaps.append(_("faltan los registros de {n} de las peticiones hechas", n=count(missing)))
    if accounting is None:
        if run.expects_reconciliation:
            gaps.append(_("faltan las pruebas de qué fue de las peticiones aceptadas"))
        return gaps
    if unknown := accounting["unknown"]:
        gaps.append(
            ngettext(
                "no se sabe cómo terminó {n} petición aceptada; las cifras la cuentan como no servida",
                "no se sabe cómo terminaron {n} peticiones aceptadas; las cifras las cuentan como no servidas",
                unknown,
                n=count(unknown),
            )
        )
    if accounting["partial"]:
        gaps.append(_("las pruebas de qué fue de las peticiones aceptadas están incompletas"))
    return gaps


def _find_early_end(facts: _Facts) -> list[str]:
    """Return a gap if a repeated fault stopped early, as after 5 of its 20 repetitions, or the system made none."""
    if facts.run.detection is None:
        obstacle = facts.run.request_faults and facts.run.request_faults["obstacle"]
        is_explained = any(requirement.of_masking for requirement in facts.requirements)
        return [describe_obstacle(obstacle)] if obstacle and not is_explained else []
    if any(requirement.of_monitor for requirement in facts.requirements):
        return []  # the result of `misses==0`, for example, already says so
    why = explain_early_end(facts.run.detection)
    return [why] if why else []


def _find_stalled_suite(facts: _Facts) -> list[str]:
    """Return a gap if answers are missing while a part of the suite is not running, as with a forgotten terminal."""
    lacks_answers = facts.accounting is None or facts.accounting["in_flight"]
    if lacks_answers and facts.run.plan.get("stalled"):
        return [_("faltan respuestas, y una parte de la suite no está en marcha")]
    return []


def _weigh_signs(facts: _Facts, result: RequirementResult) -> RequirementResult:
    """Meet nothing under a fault that nothing showed, and name the line that would remove a doubt about its start."""
    run = facts.run
    if is_unseen(facts.signs):
        result = downgrade_unproven(result, _(UNSEEN))
    metric = find_metric(result["subject"])
    if result["verdict"] == Verdict.NOT_MET and not metric.of_monitor and was_held_longer(run):
        why = _("el fallo duró más que «lasts», a la espera de que terminara algún [[process]]")
        withheld = withhold_verdict(result, f"{drop_refutation(result)}; {why}: {advise_confirmation(run)}")
        return {**withheld, "refutes": False}
    is_about_start = metric in (Metric.DETECTION, Metric.MISSES) and result["verdict"] == Verdict.INCONCLUSIVE
    if is_about_start and all(facts.signs) and has_vague_beginning(run):
        return {**result, "reason": f"{result['reason']}; {advise_confirmation(run)}"}
    return result


def _explain_some_unseen(facts: _Facts) -> str:
    unseen = count(list(facts.signs).count(""))
    what = _("nada mostró {n} de las {total} inyecciones", n=unseen, total=count(len(facts.signs)))
    return f"{what}: {advise_confirmation(facts.run)}"


def _collect_figures(facts: _Facts, decision: _Decision) -> Summary:
    """Return the parts of the summary that every run has."""
    run = facts.run
    measures = facts.measures
    served = estimate_rate(measures.served, facts.declared_outage)
    # A request whose result is unknown shows no outage.
    outages = find_outages(measures.clock, measures.served | _flag_undecided(run, measures))
    requests = account_for_requests(run)
    return {
        "version": VERSION,
        "name": clean(run.name),
        "verdict": decision.verdict.value,
        "exit": int(_choose_exit(facts, decision.verdict)),
        "requirements": decision.results,
        "gaps": decision.gaps,
        "run": describe_run(run, measures, facts.accounting, requests.get("partly_read", 0)),
        "requests": requests,
        "service": _summarize_service(facts, served),
        "downtime": _summarize_downtime(facts, outages, served, _choose_time_target(facts, decision)),
        "reported": _summarize_reported(facts),
        "accounting": facts.accounting,
        "latency": summarize_latencies(run, measures),
        "timeline": build_timeline(measures, served.effect),
        "events": describe_events(run, measures, outages),
        "trails": sample_trails(run),
    }


def _flag_undecided(run: Run, measures: Measures) -> Flags:
    """Flag the requests that count as not served, although nothing shows that they failed."""
    return flag_unjudged(run, measures) | flag_borderline(run, measures)


def _summarize_service(facts: _Facts, served: Estimate) -> ServiceShare:
    """Return the share of the requests that were served. An answer of `No disponible` is served too."""
    return {
        "basis": "answered" if facts.run.reconciled else "accepted",
        "deadline": facts.run.deadline,
        "late": int(flag_late(assume_earliest_ends(facts.run, facts.measures)).sum()),
        **_serialise_share(served),
        "by_time": compute_share_by_time(facts.measures.clock, facts.measures.served),
    }


def _choose_time_target(facts: _Facts, decision: _Decision) -> float | None:
    """Return the 0.99 of `service>=99%`, to judge "99 % of the time" too.

    Returns None if any evidence is missing, because that may hide an outage, or look like one.
    """
    run = facts.run
    if decision.gaps or run.plan.get("abandoned") or run.has_error_marks:
        return None
    if count_unknown_outcomes(run, facts.measures) or has_client_limited(run):
        return None
    return next((requirement.value for requirement in facts.requirements if requirement.metric is Metric.SERVICE), None)


def _summarize_downtime(facts: _Facts, outages: Outages, served: Estimate, target: float | None) -> Downtime:
    """Return the totals of the outages and, under "proven", the margin of error of the availability by time."""
    run = facts.run
    measures = facts.measures
    downtime: Downtime = {
        "observed": round(outages.observed),
        "down": round(outages.down),
        "outages": len(outages.lasted),
        "longest": round(outages.longest),
        "proven": None,
    }
    unknown_results = int(_flag_undecided(run, measures).sum())
    if unknown_results:
        downtime["unjudged"] = unknown_results
    # In a closed load each user waits for an answer, and so sends too little during an outage to time it.
    if not outages.observed or is_closed_model(run.plan):
        return downtime
    if sample_worse_new_connections(run, measures.served, np.ones(len(measures.served), bool)) is not None:
        return downtime  # a bad replica got less than its share of the time

    proven = judge_time(outages, served.worth, target, measure_run_progress(run, measures))
    if unknown_results:  # they may hide an outage, so the lower bound counts them as failures
        worst_case = judge_time(find_outages(measures.clock, measures.served), served.worth, target)
        proven["low"] = min(proven["low"], worst_case["low"])
        if proven["verdict"] == Verdict.MET and worst_case["verdict"] != Verdict.MET:
            proven.update({"verdict": Verdict.INCONCLUSIVE, "holds": None})
    downtime["proven"] = proven
    return downtime


def _summarize_reported(facts: _Facts) -> ReportedShare | None:
    """Return the share of `Disponible` among the answers; None if they are unknown, or the system has no receptor.

    It is also compared with the receptor's setting. Finding 70 % where 90 % is set means that something is wrong.
    """
    run = facts.run
    if not run.reconciled or not facts.is_of_suite:
        return None
    share = estimate_rate(facts.measures.available[facts.measures.answered])
    setting = run.plan.get("receptor_availability")
    reported = cast(ReportedShare, {**_serialise_share(share), "setting": setting, "fits": None})
    if setting is None or not share.bounded:  # there is nothing to compare with, or there are too few answers
        return reported

    plausible = exact(share.good, share.total, _SELF_CHECK)
    fits = bool(plausible.low <= setting <= plausible.high)
    edited_files = run.plan.get("edited_files")
    if not fits and edited_files:  # a retry is meant to turn 90 % into 99.9 %
        reported["edited_files"] = [clean(name) for name in edited_files]
    else:
        reported["fits"] = fits
    return reported


def _add_notes(summary: Summary, facts: _Facts) -> None:
    """Add what a reader should know beside the figures. None of it changes the verdict."""
    run = facts.run
    if renewals := explain_renewals(run.plan):
        summary["latency_note"] = renewals
    if resolution := describe_resolution(facts.measures):
        summary["resolution_note"] = resolution
    if served_latencies := summarize_served_latencies(facts.measures, summary["latency"]):
        summary["served_latency"] = served_latencies
    if problems := list_masked_problems(run.plan):
        summary["problems"] = [clean(problem, MAX_MESSAGE_LENGTH) for problem in problems]

    # By default `lost==0` is required too. It is left out for a system without records, and the report must say so.
    default_service, default_lost = DEFAULT
    texts = [requirement.text for requirement in facts.requirements]
    was_lost_left_out = not run.plan.get("requirements") and texts == [default_service]
    has_records = facts.is_of_suite or run.expects_reconciliation
    if was_lost_left_out and not has_records:
        summary["run"]["warnings"].append(f"{default_lost}: {explain_unreconciled(run)}")


def _add_fault_figures(summary: Summary, facts: _Facts) -> None:
    """Add whether clients noticed a fault, how soon the monitor did, and who answered, where the run shows those."""
    if facts.signs:
        summary["fault_signs"] = list(dict.fromkeys(filter(None, facts.signs)))
    if masked := _summarize_masking(facts):
        summary["masked"] = masked
    if facts.run.request_faults:
        summary["own_faults"] = count_own_faults(facts.run, facts.measures, facts.run.request_faults)
    if time_without_service := summarize_time_without_service(facts.run, facts.measures):
        summary["time_without_service"] = time_without_service
    if facts.run.detection and facts.run.observations:  # the fault was repeated
        summary["detection"] = summarize_detection(facts.run.detection, facts.run.observations, facts.requirements)
    if value_counts := count_values(facts.run):
        summary["count_by"] = value_counts


def _summarize_masking(facts: _Facts) -> MaskedShare | None:
    """Return the share of the requests that were served despite a fault; None if none met a fault."""
    run = facts.run
    measures = facts.measures
    is_required = any(requirement.metric is Metric.MASKED for requirement in facts.requirements)
    if facts.is_of_suite and not is_required:  # 100 % served would mislead, if all the answers were `No disponible`
        return None
    requests = select_requests(run, measures)
    if not requests.during.any():
        return None

    estimate = estimate_rate if run.has_own_faults else estimate_masked_share
    masked = cast(MaskedShare, _serialise_share(estimate(measures.served[requests.counted], facts.declared_outage)))
    masked["bounded"] |= not run.has_own_faults  # under an injection, the upper bound holds for any sample size
    if is_wholly_unjudged(run, measures, requests.counted):  # no result is known, so 0 % would be no measurement
        mark_share_unmeasured(masked)
    masked["stray"] = int(requests.stray.sum())  # they failed between two faults, or after the last
    masked["doubt"] = explain_masking_doubt(run, measures) or (_(UNSEEN) if is_unseen(facts.signs) else "")
    if not masked["doubt"] and any(record.success_if for record in compress(run.counted, requests.exposed)):
        masked["doubt"] = _("hay respuestas que señalan un error")
    if answers := compare_answers(run, measures):
        if answers.shares:
            masked["unavailable"] = answers.shares
        elif not masked["doubt"]:
            masked["doubt"] = answers.doubt
    if run.is_repeated and not run.has_own_faults:
        masked["noticed"] = count_noticed_faults(run, measures)
    return masked


def _add_incidents(summary: Summary, facts: _Facts) -> None:
    """Add the periods in which a component was down. One of the call center explains a share below its setting."""
    incidents = find_incidents(facts.run, facts.measures)
    if not incidents:
        return
    summary["incidents"] = incidents
    reported = summary["reported"]
    if not reported or reported["fits"]:
        return
    if not any(incident["target"] == CALL_CENTER for incident in incidents["list"]):
        return

    reported["fits"] = None  # 70 % instead of 90 % is no surprise after `receptor-down`
    # An edit that lowers the share causes incidents too, so it stays the suspect unless they have another cause.
    was_injected = any(event.kind is EventKind.INJECTED for event in facts.run.events)
    if was_injected or facts.run.plan.get("receptor_has_outages"):
        reported.pop("edited_files", None)


def _serialise_share(share: Estimate) -> Share:
    return {
        "good": share.good,
        "total": share.total,
        "ratio": share.ratio,
        "low": share.interval.low,
        "high": share.interval.high,
        "effect": share.effect,
        "bounded": share.bounded,
    }


def has_unknowns(run: Run) -> bool:
    """Return whether the outcome or the time of some request is unknown. `compare` is then inconclusive."""
    if _list_missing_evidence(run, account_for_checks(run)):
        return True
    if has_client_limited(run):  # the load generator itself gave a request up, as when it ran out of sockets
        return True
    if run.plan.get("buffered_witnesses") or run.has_error_marks:
        return True
    measures = measure_run(run)
    has_untimed_answer = flag_untimed(measures, END_TO_END).any()
    has_timed_answer = np.isfinite(measures.stages[END_TO_END]).any()  # without any, no latency is compared
    return bool(has_untimed_answer and has_timed_answer)
