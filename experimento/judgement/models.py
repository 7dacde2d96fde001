"""Typed model of a run's summary, the input of every report. docs/schemas/summary-1.json is its JSON Schema.

The values are plain dicts. Shares range from 0 to 1. Times are microseconds unless a field says otherwise.
"""

from typing import Any, Literal, NotRequired, TypedDict

from experimento.runs.models import Provenance, RunPlan
from experimento.stats.verdict import Verdict

Unmeasured = list[str]  # the figures that are None because they were not measured; see `unmeasured.py`


class RequirementResult(TypedDict):
    """The verdict on one requirement. A figure that does not apply is None."""

    text: str
    kind: str  # a `MetricKind` value
    subject: str
    target: float  # the required share, or the limit of a count
    limit: float | None  # of a latency
    verdict: str  # a `Verdict` value
    reason: str
    observed: float | None  # a share, latency or count, depending on `kind`
    low: float | None  # confidence interval of the share
    high: float | None
    effect: float | None  # design effect: requests per independent observation
    chance: float | None  # p-value
    more: int | None  # further requests that would probably decide; after a flawless run, if none of them fails
    groups: int | None  # a "met" holds against outages of up to this many requests
    decided_after: int | None  # requests after which the sequential test decided
    by_time: float | None  # the share weighted by time
    spent: NotRequired[float]  # the failed share as a multiple of the allowed one
    plain: NotRequired[bool]  # "not met" by the error budget, however the failures cluster
    wide: NotRequired[bool]  # "not met" because this run missed by a wide margin, whatever its interval proves
    unbounded: NotRequired[bool]  # `observed` is None because service was not seen to return
    advice: NotRequired[str]  # what would decide an inconclusive result; `reason` ends with it
    needed: NotRequired[int]  # requests of a new run that would prove it, if this run's single outage does not recur
    counts: NotRequired[str]  # the part of `reason` that holds under any verdict; `judge_requirements` removes it
    unmeasured: NotRequired[Unmeasured]
    # `judge_requirements` adds these two last.
    groups_time: NotRequired[int | None]  # a "met" holds against outages of up to this duration
    refutes: NotRequired[bool]  # it fails the whole run, after the correction for multiple testing


class RunInfo(TypedDict):
    """The timing, load and environment of the run."""

    started: int
    ended: int
    seconds: float
    rate: float | None  # requests per second
    plan: RunPlan  # only the keys that reports show
    sequential: bool
    interrupted: bool
    made_with: Provenance
    warnings: list[str]
    connection_warning: NotRequired[str]  # the one among them that names `--connections`


class Reason(TypedDict):
    """One reason why requests were not accepted."""

    reason: str
    count: int


class MoreReasons(TypedDict):
    """The number of unlisted reasons and of their requests."""

    reasons: int
    count: int


class Reasons(TypedDict):
    """The most frequent reasons why requests were not accepted."""

    reasons: list[Reason]
    more_reasons: MoreReasons


class Requests(Reasons):
    """Intended requests counted by `RequestOutcome`."""

    intended: int
    accepted: int
    refused: int
    failed: int
    unknown: int
    unjudged: NotRequired[int]  # those of `unknown` that a client limit ended, and not the timeout
    partly_read: NotRequired[int]  # those of `accepted` whose response the client left before its end


class Share(TypedDict):
    """An observed proportion with its confidence interval."""

    good: int | None
    total: int
    ratio: float | None
    low: float | None
    high: float | None
    effect: float  # design effect: requests per independent observation
    bounded: bool  # there are enough independent observations for an interval
    unmeasured: NotRequired[Unmeasured]


class ServiceShare(Share):
    """The share of requests that were served."""

    basis: Literal["answered", "accepted"]  # "accepted" if the run was not reconciled
    deadline: float  # seconds
    late: NotRequired[int | None]  # answers that came after the deadline; None if the answers have no times
    by_time: float | None


class UnavailableAnswers(TypedDict):
    """The share of the suite's answers that were `No disponible`."""

    during: float  # the faults
    usual: float  # before the first injection
    is_usual_known: NotRequired[bool]  # `usual` is the simulated receptor's setting instead
    added: float  # the least that the faults added, with 99.9 % confidence
    most_added: float  # the most, likewise
    has_risen: bool  # chance does not explain the difference
    baseline: int  # the number of answers before the first injection
    aftermath: NotRequired[int]  # answers after the faults that `during` includes, because the rise outlasted them


class MaskedShare(Share):
    """The share of requests that were served despite the injected faults."""

    stray: NotRequired[int]  # failures between two faults or after the last; they are part of `total`
    doubt: NotRequired[str]  # why the share proves no masking; empty if it can
    unavailable: NotRequired[UnavailableAnswers]
    noticed: NotRequired[int]  # the repetitions of a fault during which some request was not served


class OwnFaultCounts(TypedDict):
    """The faults that a system made itself, beside its requests. The last three are absent if no id ties them."""

    fault: str
    source: str  # as in `RequestFaults`
    name: str
    watched: int  # the length of the load
    faults: int
    requests: int
    unserved: int
    attributed: NotRequired[int]  # the faults whose request is known
    met: NotRequired[int]  # the requests that met one
    reached: NotRequired[int]  # those of them that were not served


class ServiceGap(TypedDict):
    """The longest outage that followed one injection."""

    start: int  # it began no earlier; the injection, if there was none
    duration: int | None  # 0 if no client noticed; None if service was not seen to return, or `longest` is unmeasured
    is_cut: NotRequired[bool]  # the load ended amid late work; the duration, until that was done, is a lower bound


class TimeWithoutService(TypedDict):
    """How long clients were without service, whoever repaired it."""

    longest: int | None  # None if any gap is unbounded, or if it is unmeasured
    resolution: int  # how far a duration can be off: about the time between two requests
    gaps: list[ServiceGap]  # one for each injection, in time order
    unmeasured: NotRequired[Unmeasured]  # ["longest"] if the work was not timed well enough


class ReportedShare(Share):
    """The share of answers that were `Disponible`."""

    setting: float | None  # the receptor's configured availability
    fits: bool | None  # the setting lies in the 99.9 % interval; None if an outage or an edit explains a difference
    edited_files: NotRequired[list[str]]  # present if they explain the difference from the setting


class TimeAvailability(TypedDict):
    """The confidence interval of time-based availability, with its verdict and the mean times of the outages.

    The keys `mtbf` and `mttr` hold the uptime per outage and the mean outage. MTBF and MTTR are in `Reliability`.
    """

    low: float
    high: float
    target: float | None
    verdict: Verdict | None
    holds: float | None  # a "met" holds against outages of up to this duration
    mtbf: float | None
    mtbf_low: float
    mtbf_high: float | None
    mttr: float | None
    wide: NotRequired[bool]  # as in `RequirementResult`


class Downtime(TypedDict):
    """Totals of the run's outages."""

    observed: int
    down: int | None
    outages: int | None
    longest: int | None
    proven: TimeAvailability | None  # only for an open load
    unjudged: NotRequired[int]  # requests with an unknown result: they are neither served nor part of an outage
    unmeasured: NotRequired[Unmeasured]


class FindingSample(TypedDict):
    """One example of a finding, with the hop timestamps of its check."""

    id: str | None
    hop: str | None
    detail: str
    witness: str
    trail: list[int | None]


class FindingSummary(TypedDict):
    """One kind of disagreement between the witnesses."""

    count: int | None
    samples: list[FindingSample]


class Accounting(TypedDict):
    """Accepted checks counted by final state, and the findings of the reconciliation."""

    accepted: int
    available: int
    unavailable: int
    unanswered: int | None
    in_flight: int | None
    lost_checks: int
    cut: int
    lost: FindingSummary
    duplicated: FindingSummary
    unexpected: FindingSummary
    altered: FindingSummary
    balanced: bool  # the final states add up to `accepted`
    clean: bool  # balanced, and without findings other than an application's work on refused requests
    allowed: NotRequired[list[str]]  # the findings that a met requirement, such as `lost<=40`, allows
    unknown: int  # `cut` plus the accepted requests without an id
    partial: bool  # a source is incomplete in a way that cannot be tied to single requests
    from_monitor: NotRequired[bool]  # the answers come from the monitor's API, and no file was compared
    complete: bool  # nothing is unknown, partial or in flight
    unchecked: NotRequired[dict[str, int]]  # as in `Reconciliation`, without zeros
    unmeasured: NotRequired[Unmeasured]
    diagnoses: NotRequired[list[dict[str, Any]]]  # as `experimento.causes.findings.describe_finding` returns them


# One stage's latency. A percentile is None if it falls on an unanswered request, or if it is unmeasured.
Latency = TypedDict(
    "Latency",
    {
        "count": int,
        "unanswered": float | None,
        "p50": NotRequired[int | None],
        "p90": NotRequired[int | None],
        "p95": NotRequired[int | None],
        "p99": NotRequired[int | None],
        "p99.9": NotRequired[int | None],
        "max": NotRequired[int | None],
        "unmeasured": NotRequired[Unmeasured],
    },
)


class Timeline(TypedDict):
    """Time series with one point per step. `ratio`, `low` and `high` are cumulative."""

    start: int
    step: float  # seconds
    total: list[int]
    good: list[int] | None
    ratio: list[float] | None
    low: list[float] | None
    high: list[float] | None
    latency: dict[str, dict[str, list[int | None]]]  # by stage and percentile
    unavailable: NotRequired[list[int]]  # served requests whose answer was `No disponible`; absent if there are none
    unmeasured: NotRequired[Unmeasured]


class EventEntry(TypedDict):
    """An `events.Event` with its text sanitised."""

    kind: str
    name: str
    at: int
    code: int | None
    detail: str
    until: NotRequired[int]  # the end of a process's outage
    is_open: NotRequired[bool]  # the process was still away then


# One outage, with its requests counted by outcome.
OutageEntry = TypedDict(
    "OutageEntry", {"from": int, "to": int, "requests": int, "refused": int, "failed": int, "unknown": int}
)


class Events(TypedDict):
    """Process events and outages during the run."""

    source: str | None  # "supervisor" or "monitor"
    stretches: list[OutageEntry]
    list: list[EventEntry]


class TrailSample(TypedDict):
    """The hop timestamps of one example check."""

    id: str | None
    rank: str | None  # its end-to-end percentile; None if it never completed
    status: str
    intended: int
    trail: list[int | None]


class IncidentEntry(TypedDict):
    """A failure of a monitored component."""

    target: str
    cause: str
    first_failure: int
    detected: int | None
    recovered: int | None
    source: Literal["monitor", "answers", "fault"]  # the monitor's record, the run's answers or a repeated fault
    unobserved: NotRequired[int | None]  # time of the incident without answers; None if unknown
    uptime_before: NotRequired[int | None]  # observed time since the previous recovery
    removed: NotRequired[bool]  # the target did not recover: it stopped being watched at `recovered`


class Reliability(TypedDict):
    """The mean times of one target's incidents, as `observatorio.watch.incidents.compute_reliability` defines them."""

    target: str
    incidents: int
    mttr: int | None
    mtbf: int | None


class Incidents(TypedDict):
    """The incidents during a run."""

    monitored: bool  # the monitor's reports are known, so an incident without `detected` was not reported
    reliability: list[Reliability]
    list: list[IncidentEntry]


class Tally(TypedDict):
    """A number of requests, and how many of them were not served."""

    count: int
    unserved: int


class ValueRow(TypedDict):
    """The requests whose responses had one value, or lacked one for the same reason."""

    value: str | None
    no_value: str | None  # a `NoValue` value, if `value` is None
    whole: Tally
    periods: NotRequired[dict[str, Tally]]  # "before", "during" and "after"; absent without a fault
    steps: list[int]  # its requests in each equal part of the span
    unserved_steps: list[int]


class ValueCounts(TypedDict):
    """The requests counted by `[request] count_by`. Each request is in exactly one row."""

    pointer: str
    start: int  # the first intended time
    span: int  # from then to the last
    faults: list[list[int]]  # the start of each injection and the end of its undo
    rows: list[ValueRow]


class LoggedFigures(TypedDict):
    """The values that the system recorded for one `[[measure]]`."""

    name: str
    is_time: bool  # otherwise each value is a yes or a no
    source: str  # as in `LoggedMeasure`
    source_name: str
    watched: int
    count: int  # of the certain values, which are those of the figures
    unknown: int  # entries that are unreadable, or that may not be of the run
    doubts: list[str]
    percentiles: NotRequired[dict[str, float]]  # of times; absent without any
    yes: NotRequired[int]  # likewise
    points: list[list[float]]  # of the chart: seconds since the reading began, and a time or a stretch's share of yes


class Summary(TypedDict):
    """`summary.json`: the verdict on a run and every figure behind it."""

    version: int
    name: str
    verdict: str  # a `Verdict` value
    exit: int  # an `Exit` value
    requirements: list[RequirementResult]
    gaps: list[str]  # missing evidence
    run: RunInfo
    requests: Requests
    service: ServiceShare
    downtime: Downtime
    reported: ReportedShare | None  # only for reconciled runs of the suite itself
    accounting: Accounting | None  # None if the run was not reconciled
    latency: dict[str, Latency]  # by stage
    timeline: Timeline
    events: Events
    trails: list[TrailSample]
    cause: NotRequired[str]  # why the run missed its requirements, in one sentence
    served_latency: NotRequired[dict[str, dict[str, int]]]  # of the served requests, by stage, if its p99 is infinite
    latency_note: NotRequired[str]  # what some latencies include, besides the service's own time
    resolution_note: NotRequired[str]  # how precisely the witnesses timed the work
    problems: NotRequired[list[str]]  # parts of the suite that were not running, each with its cure
    masked: NotRequired[MaskedShare]  # absent if no request coincided with a fault
    own_faults: NotRequired[OwnFaultCounts]
    time_without_service: NotRequired[TimeWithoutService]  # absent unless a request followed an injection
    detection: NotRequired[dict[str, Any]]  # a `detection.Detection`; absent unless a fault was repeated
    fault_signs: NotRequired[list[str]]  # what showed a user's `inject`, if no key confirmed it; empty: nothing did
    incidents: NotRequired[Incidents]  # absent if there were none
    count_by: NotRequired[ValueCounts]  # absent unless the experiment file has that key
    measures: NotRequired[list[LoggedFigures]]  # absent unless the experiment file has a `[[measure]]`
