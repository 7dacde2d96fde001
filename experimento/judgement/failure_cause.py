"""Say in one sentence, with its numbers, why a run missed its requirements."""

from collections import Counter
from collections.abc import Sequence
from enum import StrEnum
from http import HTTPStatus
from itertools import compress

import numpy as np

from comun.i18n.figures import count
from comun.i18n.language import N_, _, ngettext
from comun.messages import Route, Status
from comun.text import clean
from experimento.exits import Exit
from experimento.judgement.accounting import group_reasons
from experimento.judgement.circumstances import may_limit_new_connections
from experimento.judgement.detection_verdicts import explain_silence
from experimento.judgement.explanation import explain_added_answers
from experimento.judgement.masking import select_requests
from experimento.judgement.measures import (
    Measures,
    flag_late,
    flag_untimed,
    flag_within_limit,
    sample_worse_new_connections,
)
from experimento.judgement.models import Accounting, Summary
from experimento.judgement.unmeasured import get_measured_count
from experimento.judgement.wording import describe_silence, get_stage_title
from experimento.runs.latency import END_TO_END, GET
from experimento.runs.legacy_messages import MAX_MESSAGE_LENGTH
from experimento.runs.records import Record, RequestOutcome
from experimento.runs.run_folder import FINDINGS, Run
from experimento.stats.formatting import format_duration
from experimento.stats.intervals import Flags
from experimento.stats.metrics import Metric, MetricKind, Source
from experimento.stats.requirements import Requirement
from experimento.stats.verdict import Verdict


class RequestFailure(StrEnum):
    """The ways in which a request fails. Each value is the sentence that counts them."""

    REFUSED = N_("el servicio rechazó {n} de {total} peticiones")
    ERROR = N_("el servicio dio un error o una respuesta incorrecta a {n} de {total} peticiones")
    NO_CONNECTION = N_("la conexión falló en {n} de {total} peticiones")
    TIMEOUT = N_("la espera se agotó en {n} de {total} peticiones")
    CLIENT_LIMIT = N_("el cliente no pudo juzgar {n} de {total} peticiones")
    ABANDONED = N_("el monitor abandonó {n} de {total} consultas por falta de respuesta")
    TASK_FAILED = N_("alguna tarea falló en {n} de {total} peticiones")
    UNFINISHED = N_("el servicio aceptó, sin que conste su final, {n} de {total} peticiones")
    LATE = N_("la respuesta tardó más de {time} en {n} de {total} peticiones")
    SLOW_HOP = N_("el salto «{hop}» tardó más de {time} en {n} de {total} peticiones")


_REFUSALS = (HTTPStatus.TOO_MANY_REQUESTS, HTTPStatus.SERVICE_UNAVAILABLE)
_UNACCEPTED = (RequestFailure.REFUSED, RequestFailure.ERROR, RequestFailure.NO_CONNECTION, RequestFailure.TIMEOUT)
_QUEUE_BY_HOP = {route.hop.name.lower(): route.queue for route in Route if route.hop}


def explain_failure(run: Run, measures: Measures, requirements: Sequence[Requirement], summary: Summary) -> str:
    """Return the main cause of a run's failure; "" if it passed, or only lacks requests."""
    accounting = summary["accounting"]
    if accounting and summary["exit"] == Exit.BROKEN:
        cause = _describe_counts(accounting, FINDINGS)
    elif requirement := _choose_requirement(requirements, summary):
        cause = _explain_requirement(run, measures, requirement, summary)
    else:
        return ""
    if cause and (silent := (run.reconciliation or {}).get("silent_witness")):
        cause += f"; {describe_silence(silent['name'], silent['last_entry'])}"
    if cause and (problems := summary.get("problems")):
        failing_part = problems[0].partition(". ")[0].removesuffix(".")  # its cure follows the verdict
        cause = f"{failing_part}; {cause}"
    return clean(cause, MAX_MESSAGE_LENGTH)


def _choose_requirement(requirements: Sequence[Requirement], summary: Summary) -> Requirement | None:
    """Return a requirement that fails the run or, failing that, one whose measured share is below its target.

    `service` comes first, since a request that is not served also misses every latency.
    """
    unmet = [
        (requirement, result)
        for requirement, result in zip(requirements, summary["requirements"], strict=True)
        if result["verdict"] != Verdict.MET
    ]
    missed = [requirement for requirement, result in unmet if result["refutes"]]
    if not missed:
        missed = [requirement for requirement, result in unmet if result.get("spent", 0) > 1]
    return min(missed, key=lambda requirement: requirement.metric is not Metric.SERVICE, default=None)


def _explain_requirement(run: Run, measures: Measures, requirement: Requirement, summary: Summary) -> str:
    if requirement.of_outage or not requirement.needs_requests:
        reason = next(result["reason"] for result in summary["requirements"] if result["text"] == requirement.text)
        record = run.detection if requirement.metric in (Metric.MISSES, Metric.DETECTION) else None
        silence = explain_silence(record, record.failures) if record else ""
        return "; ".join(filter(None, (f"{requirement.text}: {reason.partition('; ')[0]}", silence)))
    is_end_count = requirement.kind is MetricKind.COUNT and requirement.metric.spec.source is Source.ENDS
    if is_end_count and summary["accounting"]:
        return _describe_counts(summary["accounting"], [requirement.subject])
    counted = np.ones_like(measures.served)
    if requirement.kind is MetricKind.TIME:
        failed = ~flag_within_limit(requirement, measures) & ~flag_untimed(measures, requirement.subject)
        return _explain_requests(run, measures, failed, len(counted), (requirement.subject, requirement.value))
    if requirement.metric is Metric.REPORTED:
        return _(
            "el receptor dijo «No disponible :(» en {n} de {total} respuestas",
            n=count(int((measures.answered & ~measures.available).sum())),
            total=count(int(measures.answered.sum())),
        )
    if requirement.of_masking:
        return _explain_unmasked(run, measures, summary)
    return _explain_unserved(run, measures, counted)


def _explain_unmasked(run: Run, measures: Measures, summary: Summary) -> str:
    """Say how clients noticed a fault: by worse answers, by not being served, or both."""
    causes = []
    shares = summary.get("masked", {}).get("unavailable")
    if shares and shares["has_risen"]:
        causes.append(explain_added_answers(shares))
    if unserved := _explain_unserved(run, measures, select_requests(run, measures).counted):
        causes.append(unserved)
    return "; ".join(causes)


def _explain_unserved(run: Run, measures: Measures, counted: Flags) -> str:
    failed = counted & ~measures.served
    return _explain_requests(run, measures, failed, int(counted.sum()), (END_TO_END, run.deadline * 1e6))


def _describe_counts(accounting: Accounting, names: Sequence[str]) -> str:
    """Describe those of the named counts that are not zero, the largest first."""
    counts = Counter({name: get_measured_count(accounting, name) or 0 for name in names})
    total = count(accounting["accepted"])
    if parts := [_describe_count(name, number) for name, number in counts.most_common() if number]:
        return _("la conciliación de {total} peticiones aceptadas da {parts}", total=total, parts=", ".join(parts))
    if accounting["balanced"]:
        return ""
    return _("los estados finales no suman las {total} peticiones aceptadas", total=total)


def _describe_count(name: str, number: int) -> str:
    shown = count(number)
    return {
        "lost": ngettext("{n} pérdida", "{n} pérdidas", number, n=shown),
        "duplicated": ngettext("{n} duplicado", "{n} duplicados", number, n=shown),
        "unexpected": ngettext("{n} registro inesperado", "{n} registros inesperados", number, n=shown),
        "altered": ngettext("{n} registro alterado", "{n} registros alterados", number, n=shown),
        "unanswered": ngettext("{n} que falló", "{n} que fallaron", number, n=shown),
        "in_flight": _("{n} en curso", n=shown),
    }[name]


def _explain_requests(run: Run, measures: Measures, failed: Flags, total: int, limit: tuple[str, float]) -> str:
    """Describe the most frequent failure among the `failed` requests. `limit` is a stage and its microseconds."""
    stage, microseconds = limit
    is_slow = failed & np.isfinite(measures.stages[stage])
    if stage != GET:
        is_slow &= measures.answered  # a failed task has times too
    slowness = RequestFailure.LATE if stage in (GET, END_TO_END) else RequestFailure.SLOW_HOP
    groups: dict[RequestFailure, list[Record]] = {}
    for record, slow in compress(zip(run.counted, is_slow, strict=True), failed):
        groups.setdefault(slowness if slow else _classify_unanswered(run, record), []).append(record)
    if not groups:
        return ""
    failure, *other_failures = sorted(groups, key=lambda kind: -len(groups[kind]))

    def describe(kind: RequestFailure) -> str:
        time = format_duration(microseconds)
        sentence = _(kind.value, n=count(len(groups[kind])), total=count(total), time=time, hop=stage)
        return sentence + _quote_main_reason(groups[kind])

    cause = describe(failure)
    if failure is RequestFailure.LATE and stage == END_TO_END and run.timed_hops:
        cause += f"; {_locate_wait(run, measures, is_slow)}"
    elif failure is RequestFailure.UNFINISHED and flag_late(measures).any() and run.timed_hops:
        # An unfinished trail may lack hops that took place, so only the late answers show where the backlog is.
        cause += f"; {_locate_wait(run, measures, flag_late(measures))}"
    if len(other_failures) == 1:
        cause += f"; {describe(other_failures[0])}"
    elif others := sum(len(groups[kind]) for kind in other_failures):
        cause += "; " + _("{n} más incumplen por otros motivos", n=count(others))
    if _is_tied_to_new_connections(run, failed, failure):
        cause += "; " + _("puede que el servicio limite las conexiones nuevas")
    return cause


def _is_tied_to_new_connections(run: Run, failed: Flags, failure: RequestFailure) -> bool:
    """Return whether a limit of new connections, which refuses them or makes them wait, would explain a failure."""
    if failure is RequestFailure.LATE:
        return sample_worse_new_connections(run, ~failed, np.ones_like(failed)) is not None
    return failure in _UNACCEPTED and may_limit_new_connections(run)


def _classify_unanswered(run: Run, record: Record) -> RequestFailure:
    if record.client_limit:
        return RequestFailure.CLIENT_LIMIT
    match record.outcome:
        case RequestOutcome.REFUSED:
            return RequestFailure.REFUSED if record.code in _REFUSALS else RequestFailure.ERROR
        case RequestOutcome.FAILED:
            return RequestFailure.NO_CONNECTION
        case RequestOutcome.UNKNOWN:
            return RequestFailure.TIMEOUT
    trail = run.trails.get(record.id or "")
    if trail is None or trail.status != Status.UNANSWERED:
        return RequestFailure.UNFINISHED
    return RequestFailure.TASK_FAILED if "experiment" in run.plan else RequestFailure.ABANDONED


def _quote_main_reason(records: Sequence[Record]) -> str:
    """Return the most frequent reason in brackets, with its count if there are others; "" for accepted requests."""
    if not (reasons := group_reasons(records, shown=1)["reasons"]):
        return ""
    main = reasons[0]
    times = "" if main["count"] == len(records) else f"{count(main['count'])} × "
    return f" ({times}{main['reason'].removesuffix('.')})"


def _locate_wait(run: Run, measures: Measures, selection: Flags) -> str:
    """Name the queue, or else the hop, in which the selected requests spent the most time."""
    queues = {} if "experiment" in run.plan else _QUEUE_BY_HOP
    time_by_place = Counter[str]()
    for hop in run.timed_hops:  # the platform's two hops share a queue
        if hop in queues:
            place = _("la mayor espera fue en la cola «{queue}»", queue=queues[hop])
        else:
            place = _("el salto más lento fue «{hop}»", hop=get_stage_title(hop) if queues else hop)
        time_by_place[place] += int(measures.stages[hop][selection].sum())
    return time_by_place.most_common(1)[0][0]
