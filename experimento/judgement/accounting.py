"""Account for every request of a run: its outcome at the client and the final state of its check."""

import re
from collections import Counter
from collections.abc import Iterable

from comun.i18n.language import _, get_text
from comun.messages import Hop, Status
from comun.text import clean
from experimento.causes.findings import describe_finding, from_documents
from experimento.judgement.models import Accounting, FindingSample, FindingSummary, Reasons, Requests, TrailSample
from experimento.runs.latency import PERCENTILES
from experimento.runs.legacy_messages import translate_stored
from experimento.runs.models import Sample, StoredFinding
from experimento.runs.records import Record, RequestOutcome
from experimento.runs.run_folder import ENDS, FINDINGS, Run

SHOWN = 10  # reasons
_NUMBER = re.compile(r"\d+(?:[.,]\d+)*")


def group_reasons(records: Iterable[Record], shown: int = SHOWN) -> Reasons:
    """Count unaccepted requests by reason: the `shown` most frequent reasons, and totals for the rest.

    Reasons that differ only in their numbers are merged, with `…` for each number. The status code is kept.
    """
    no_reason = _("sin motivo anotado")
    counts = Counter(
        (record.code, record.reason or no_reason) for record in records if record.outcome is not RequestOutcome.ACCEPTED
    )
    groups: dict[tuple[int | None, str], Counter[str]] = {}
    for (code, reason), count in counts.items():
        groups.setdefault((code, _elide_numbers(code, reason)), Counter())[reason] += count
    ranked = [
        (next(iter(texts)) if len(texts) == 1 else pattern, texts.total()) for (_code, pattern), texts in groups.items()
    ]
    ranked.sort(key=lambda group: -group[1])
    rest = ranked[shown:]
    return {
        "reasons": [{"reason": clean(translate_stored(reason)), "count": count} for reason, count in ranked[:shown]],
        "more_reasons": {"reasons": len(rest), "count": sum(count for _reason, count in rest)},
    }


def _elide_numbers(code: int | None, reason: str) -> str:
    head = f"{code}: " if reason.startswith(f"{code}: ") else ""
    return head + _NUMBER.sub("…", reason.removeprefix(head))


_SAMPLES = 20  # maximum samples per kind of finding
_WRITTEN = (Status.AVAILABLE.text, Status.UNAVAILABLE.text)  # quoted from log files, so never translated
_RANKS = {name: PERCENTILES[name] for name in ("p50", "p90", "p99")}


def account_for_requests(run: Run) -> Requests:
    """Count the intended requests by outcome, and group the unaccepted ones by reason."""
    outcomes = Counter(record.outcome for record in run.records)
    return {
        "intended": len(run.records),
        "accepted": outcomes[RequestOutcome.ACCEPTED],
        "refused": outcomes[RequestOutcome.REFUSED],
        "failed": outcomes[RequestOutcome.FAILED],
        "unknown": outcomes[RequestOutcome.UNKNOWN],
        **group_reasons(run.records),
    }


def account_for_checks(run: Run) -> Accounting | None:
    """Summarise the reconciliation, adding each sample's trail. Return None if the run has none."""
    reconciliation = run.reconciliation
    if reconciliation is None:
        return None
    counts = {name: int(reconciliation.get(name) or 0) for name in ENDS}
    accepted = int(reconciliation.get("accepted") or 0)
    findings = {name: _summarize_findings(run, reconciliation.get(name) or {}) for name in FINDINGS}
    balanced = accepted == sum(counts.values())
    findings["lost"]["count"] = max(findings["lost"]["count"], counts["lost_checks"])
    clean = balanced and not any(finding["count"] for finding in findings.values())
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
        "clean": clean,
        "unknown": unknown,
        "partial": partial,
        "complete": not (unknown or partial or counts["in_flight"]),
    }
    if "diagnoses" in reconciliation:
        accounting["diagnoses"] = [describe_finding(finding) for finding in from_documents(reconciliation["diagnoses"])]
    return accounting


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
