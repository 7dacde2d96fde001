"""Account for every request of a run: its outcome at the client and the final state of its check."""

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from math import inf

from comun.i18n.figures import count
from comun.i18n.language import N_, _, get_text, ngettext
from comun.messages import Hop, Status
from comun.text import clean
from experimento.causes.findings import describe_finding, from_documents
from experimento.judgement.models import (
    Accounting,
    FindingSample,
    FindingSummary,
    Reasons,
    Requests,
    RequirementResult,
    TrailSample,
)
from experimento.judgement.requirements import decide_count, make_result
from experimento.judgement.unmeasured import FILE_FINDINGS, drop_unsupported_zeros, get_measured_count, mark_unmeasured
from experimento.runs.latency import END_TO_END, PERCENTILES
from experimento.runs.legacy_messages import translate_stored, translate_stored_reason
from experimento.runs.models import FindingKind, Sample, StoredFinding
from experimento.runs.records import GATEWAY_ERRORS, Record, RequestOutcome
from experimento.runs.run_folder import ENDS, FINDINGS, Run
from experimento.stats.metrics import MetricKind
from experimento.stats.requirements import Requirement
from experimento.stats.verdict import Verdict

SHOWN = 10  # reasons
_NUMBER = re.compile(r"\d+(?:[.,]\d+)*")


def group_reasons(records: Iterable[Record], shown: int = SHOWN) -> Reasons:
    """Count unaccepted requests by reason: the `shown` most frequent reasons, and totals for the rest.

    Reasons that differ only in their numbers are merged, with ranges: `hay 10–300 consultas`.
    """
    no_reason = _("sin motivo anotado")
    counts = Counter(
        (record.code, record.reason or no_reason) for record in records if record.outcome is not RequestOutcome.ACCEPTED
    )
    groups: dict[tuple[object, ...], Counter[str]] = {}
    for (code, reason), times in counts.items():
        groups.setdefault((code, *_NUMBER.split(reason)), Counter())[reason] += times
    ranked = [(list(texts), texts.total()) for texts in groups.values()]
    ranked.sort(key=lambda group: -group[1])
    rest = ranked[shown:]
    return {
        "reasons": [
            {"reason": clean(_translate_reason(_merge_numbers(texts))), "count": times}
            for texts, times in ranked[:shown]
        ],
        "more_reasons": {"reasons": len(rest), "count": sum(times for _texts, times in rest)},
    }


def _merge_numbers(reasons: Sequence[str]) -> str:
    if len(reasons) == 1:
        return reasons[0]
    columns = zip(*map(_NUMBER.findall, reasons), strict=True)
    return _NUMBER.sub(lambda _match: _format_range(set(next(columns))), reasons[0])


def _format_range(numbers: set[str]) -> str:
    if len(numbers) == 1:
        return numbers.pop()
    try:
        ordered = sorted(numbers, key=lambda number: (float(number), number))
    except ValueError:  # such as IP addresses
        return "…"
    return f"{ordered[0]}–{ordered[-1]}"


def _translate_reason(reason: str) -> str:
    """Translate a reason, or what follows its status code: the monitor refuses `GET /status` in Spanish."""
    has_status = reason.partition(": ")[0].isdigit()
    return translate_stored_reason(reason) if has_status else translate_stored(reason)


_ENDS_UNSEEN = N_("un testigo de efectos no ve cómo terminó cada tarea; hacen falta diarios o un backend de resultados")
_BLIND_SPOTS = {
    "lost": N_("se perdió alguna tarea que no lleva el id de su petición; véase «diagnose --prove»"),
    "duplicated": N_(
        "ningún testigo mostraría un efecto repetido; hace falta uno que conserve una línea o una fila por cada "
        'efecto, sin clave única en el id, DISTINCT ni un filtro por estado, como sql = "SELECT order_id FROM '
        'shipments WHERE order_id IN :ids"'
    ),
    "unexpected": N_(
        "no se sabe si las rechazadas tuvieron efecto; hacen falta diarios y ningún otro cliente, o que la petición "
        "lleve su id y --settle cubra su plazo"
    ),
    "altered": N_("una sola fuente no puede contradecirse; hacen falta diarios y un testigo"),
    "unanswered": _ENDS_UNSEEN,
    "in_flight": _ENDS_UNSEEN,
}
_SAMPLES = 20  # maximum samples per kind of finding
_WRITTEN = (Status.AVAILABLE.text, Status.UNAVAILABLE.text)  # quoted from log files, so never translated
_RANKS = {name: PERCENTILES[name] for name in ("p50", "p90", "p99")}


def account_for_requests(run: Run) -> Requests:
    """Count the intended requests by outcome, and group the unaccepted ones by reason."""
    outcomes = Counter(record.outcome for record in run.records)
    reasons = group_reasons(run.records)
    requests: Requests = {
        "intended": len(run.records),
        "accepted": outcomes[RequestOutcome.ACCEPTED],
        "refused": outcomes[RequestOutcome.REFUSED],
        "failed": outcomes[RequestOutcome.FAILED],
        "unknown": outcomes[RequestOutcome.UNKNOWN],
        "reasons": reasons["reasons"],
        "more_reasons": reasons["more_reasons"],
    }
    if unjudged := sum(record.client_limit and record.outcome is RequestOutcome.UNKNOWN for record in run.records):
        requests["unjudged"] = unjudged
    if partly_read := sum(bool(record.partly_read) for record in run.records):
        requests["partly_read"] = partly_read
    return requests


def note_allowances(accounting: Accounting, results: Sequence[RequirementResult]) -> None:
    """Note the findings that a met requirement allows, as `lost<=40` allows 12 lost requests."""
    met_subjects = {result["subject"] for result in results if result["verdict"] == Verdict.MET}
    if allowed := [name for name in FINDINGS if accounting[name]["count"] and name in met_subjects]:
        accounting["allowed"] = [*allowed]


def count_unallowed(accounting: Accounting, name: FindingKind) -> int:
    """Return the count of a kind of finding; 0 if a met requirement allows it, or it was not measured."""
    return 0 if name in accounting.get("allowed", ()) else accounting[name]["count"] or 0


def is_broken(accounting: Accounting, *, is_application: bool) -> bool:
    """Return whether the counts do not add up, or have a finding that no met requirement allows."""
    # An application's work on refused requests leaves the account of the accepted ones intact.
    names = [name for name in FINDINGS if not (is_application and name == "unexpected")]
    return not accounting["balanced"] or any(count_unallowed(accounting, name) for name in names)


def account_for_checks(run: Run) -> Accounting | None:
    """Summarise the reconciliation, adding each sample's trail. Return None if the run has none."""
    reconciliation = run.reconciliation
    if reconciliation is None:
        return None
    counts = {name: int(reconciliation.get(name) or 0) for name in ENDS}
    accepted = int(reconciliation.get("accepted") or 0)
    findings = {name: _summarize_findings(run, reconciliation.get(name) or {}) for name in FINDINGS}
    balanced = accepted == sum(counts.values())
    findings["lost"]["count"] = max(findings["lost"]["count"] or 0, counts["lost_checks"])
    is_application = "experiment" in run.plan
    unknown = counts["cut"] + sum(record.outcome is RequestOutcome.ACCEPTED and not record.id for record in run.records)
    partial = bool(reconciliation.get("partial"))
    accounting: Accounting = {
        "accepted": accepted,
        "available": counts["available"],
        "unavailable": counts["unavailable"],
        "unanswered": counts["unanswered"],
        "in_flight": counts["in_flight"],
        "lost_checks": counts["lost_checks"],
        "cut": counts["cut"],
        "lost": findings["lost"],
        "duplicated": findings["duplicated"],
        "unexpected": findings["unexpected"],
        "altered": findings["altered"],
        "balanced": balanced,
        "clean": False,
        "unknown": unknown,
        "partial": partial,
        "complete": not (unknown or partial or counts["in_flight"]),
    }
    accounting["clean"] = not is_broken(accounting, is_application=is_application)
    # Earlier releases did not look for refused requests.
    refused = sum(record.outcome is RequestOutcome.REFUSED for record in run.records) if is_application else 0
    unchecked = reconciliation.get("unchecked", {"unexpected": refused})
    if any(unchecked.values()):
        accounting["unchecked"] = {
            name: number for name, number in unchecked.items() if number and name in _BLIND_SPOTS
        }
    if reconciliation.get("from_monitor"):
        accounting["from_monitor"] = True
    drop_unsupported_zeros(accounting)
    if "diagnoses" in reconciliation:
        accounting["diagnoses"] = [describe_finding(finding) for finding in from_documents(reconciliation["diagnoses"])]
    return accounting


def explain_unreconciled(run: Run, requirement: Requirement | None = None) -> str:
    """Explain why the final states of a run's accepted requests are unknown, and what a `requirement` would need."""
    if "experiment" in run.plan and not run.expects_reconciliation:
        if requirement and requirement.kind is MetricKind.TIME and requirement.subject != END_TO_END:
            return _("no se puede comprobar sin diarios ([app]), que registran cuándo termina cada tarea")
        if requirement and requirement.subject in ("altered", "unanswered", "in_flight"):
            return _("no se puede comprobar: {why}", why=_(_BLIND_SPOTS[requirement.subject]))
        return _("no se puede comprobar sin diarios ([app]) ni testigos ([[witness]])")
    return _("la ejecución no se pudo conciliar: no se sabe cómo terminó cada consulta")


def judge_count(requirement: Requirement, run: Run, accounting: Accounting | None) -> RequirementResult:
    """Judge a count such as `lost==0`."""
    if accounting is None:
        return make_result(requirement, Verdict.INCONCLUSIVE, explain_unreconciled(run, requirement))
    name = requirement.subject
    measured = get_measured_count(accounting, name)
    observed = measured or 0  # a lower bound
    if accounting.get("from_monitor") and name in FILE_FINDINGS and not observed:
        return make_result(requirement, Verdict.INCONCLUSIVE, _("no se puede comprobar sin el libro de registro"))
    # A request with an unknown end may add to any count; one in flight may still be lost or go unanswered.
    in_flight = accounting["in_flight"] or 0
    undetermined = accounting["unknown"] + (in_flight if name in ("lost", "unanswered") else 0)
    unchecked = accounting.get("unchecked", {}).get(name, 0)
    is_vacuous = name != "unexpected" and all(record.outcome is not RequestOutcome.ACCEPTED for record in run.records)
    upper_bound = inf if accounting["partial"] or is_vacuous else observed + undetermined + unchecked
    verdict = decide_count(requirement, observed, upper_bound)
    if verdict is not Verdict.INCONCLUSIVE:
        reason = _("{n}, comprobado id por id", n=count(observed)) if observed else _("ninguna, comprobado id por id")
    elif unchecked:
        reason = explain_unchecked(name, unchecked)
    elif undetermined:
        reason = _("{n} hasta ahora; de {open} no se sabe cómo terminan", n=count(observed), open=count(undetermined))
    elif is_vacuous:
        reason = _("no se aceptó ninguna petición")
    else:
        reason = _("{n} hasta ahora, pero las pruebas están incompletas", n=count(observed))
    if name == "unexpected" and "experiment" in run.plan and (skipped := sum(map(_may_be_accepted, run.records))):
        reason += "; " + ngettext(
            "no se cuenta {n} petición con 502, 504 o sin respuesta, que la aplicación pudo aceptar",
            "no se cuentan {n} peticiones con 502, 504 o sin respuesta, que la aplicación pudo aceptar",
            skipped,
            n=count(skipped),
        )
    result = make_result(requirement, verdict, reason, observed=observed)
    if measured is None:
        mark_unmeasured(result, "observed")
    return result


def _may_be_accepted(record: Record) -> bool:
    is_gateway_error = record.outcome is RequestOutcome.REFUSED and record.code in GATEWAY_ERRORS
    return is_gateway_error or record.outcome is RequestOutcome.UNKNOWN


def explain_unchecked(name: str, number: int) -> str:
    """Explain why the sources could not show whether this many requests belong to a count."""
    return ngettext(
        "no se puede comprobar en {n} petición: {why}",
        "no se puede comprobar en {n} peticiones: {why}",
        number,
        n=count(number),
        why=_(_BLIND_SPOTS[name]),
    )


def _summarize_findings(run: Run, finding: StoredFinding) -> FindingSummary:
    samples = finding.get("samples") or []
    return {
        "count": int(finding.get("count") or 0),
        "samples": [_summarize_sample(run, sample) for sample in samples[:_SAMPLES]],
    }


def _summarize_sample(run: Run, sample: Sample) -> FindingSample:
    check_id = sample.get("id")
    hop = int(sample.get("hop") or 0)
    return {
        "id": check_id,
        "hop": _name_hop(run, hop),
        "detail": translate_stored(get_text(sample.get("detail") or ""), _WRITTEN),
        "witness": str(sample.get("witness") or ""),
        "trail": _get_trail_times(run, check_id),
    }


def _name_hop(run: Run, number: int) -> str | None:
    """Return the name of a hop, numbered from 1, or None if it is unknown."""
    names = dict(enumerate(run.hops, 1)) | ({} if "hops" in run.plan else {int(Hop.ABANDONED): "abandoned"})
    return names.get(number)


def sample_trails(run: Run, stuck: int = 5) -> list[TrailSample]:
    """Pick example trails: checks at some end-to-end percentiles, and up to `stuck` that never completed.

    Percentiles are over all counted requests, so one that falls on an unanswered request has no example. `max` is the
    slowest completed check.
    """
    requests = run.counted
    traced = [(record, trail) for record in requests if (trail := run.trails.get(record.id or ""))]
    completed = [(times[-1] - record.intended, record, trail) for record, trail in traced if (times := trail.complete)]
    completed.sort(key=lambda item: item[0])
    positions = {rank: max(0, -(-len(requests) * share // 1000) - 1) for rank, share in _RANKS.items()}
    positions["max"] = max(0, len(completed) - 1)
    examples = [(rank, *completed[position][1:]) for rank, position in positions.items() if position < len(completed)]
    incomplete = [(None, record, trail) for record, trail in traced if None in trail.times and any(trail.times)]
    return [
        {
            "id": record.id,
            "rank": rank,
            "status": Status.IN_FLIGHT.name.lower() if trail.status is None else Status(trail.status).name.lower(),
            "intended": record.intended,
            "trail": list(trail.times),
        }
        for rank, record, trail in (*examples, *incomplete[:stuck])
    ]


def _get_trail_times(run: Run, check_id: str | None) -> list[int | None]:
    trail = run.trails.get(check_id or "")
    return list(trail.times) if trail else []
