"""The Prometheus metrics that have the label `target`. Its values come only from the targets file."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from math import nan
from typing import Any

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from comun.causes import UNRECORDED
from observatorio.counters.named import make_total_field
from observatorio.counters.time_buckets import Count
from observatorio.panel.target_rows import Entry
from observatorio.watch.incidents import Incident, Reliability

Samples = Iterable[tuple[Sequence[str], float]]  # label values and the sample's value


def collect_counters(
    entries: Sequence[Entry], named: Mapping[str, int], default: Mapping[str, int]
) -> Iterator[Metric]:
    """Yield the counters. `named` and `default` are the totals of the named targets and of the call center."""

    def sample_totals(*counts: Count) -> Samples:
        for target, _state in entries:
            for count in counts:
                name = count.name.lower()
                value = default.get(name, 0) if target.is_default else named.get(make_total_field(target.key, count), 0)
                yield [target.name, name][: 1 + (len(counts) > 1)], value

    checks = sample_totals(Count.AVAILABLE, Count.UNAVAILABLE, Count.UNANSWERED)
    yield _build_counter("suite_target_checks", "A target's completed checks, by status.", checks, "status")
    yield _build_counter(
        "suite_target_checks_late", "A target's answers received after the deadline.", sample_totals(Count.LATE)
    )
    yield _build_counter(
        "suite_target_checks_refused", "A target's checks refused with a 503.", sample_totals(Count.REFUSED)
    )
    incidents = (([target.name], state.incidents) for target, state in entries)
    yield _build_counter("suite_target_incidents", "Incidents opened for a target.", incidents)


def collect_gauges(entries: Sequence[Entry], now: float) -> Iterator[Metric]:
    """Yield the gauges. A target has no sample of a value that is not known."""

    def sample_known(value: Callable[[Entry], float | None]) -> Samples:
        return (([entry.target.name], sample) for entry in entries if (sample := value(entry)) is not None)

    def judge_state(entry: Entry) -> int | None:
        is_up = entry.state.label == "up" and not entry.target.is_stale(entry.state, now)
        return 1 if is_up else 0 if entry.state.label == "down" else None

    up = sample_known(judge_state)
    yield _build_gauge("suite_target_up", "Whether a target is considered available.", up)
    stale = sample_known(lambda entry: entry.target.is_stale(entry.state, now))
    yield _build_gauge("suite_target_stale", "Whether a target's scheduled checks have stopped getting answers.", stale)
    latency = sample_known(lambda entry: entry.state.latency and entry.state.latency / 1e6)
    yield _build_gauge("suite_target_latency_seconds", "Duration of a target's last probe.", latency)
    maintenance = sample_known(lambda entry: entry.target.maintenance_until)
    yield _build_gauge("suite_target_maintenance_end_timestamp_seconds", "End of a target's maintenance.", maintenance)
    length = sample_known(lambda entry: entry.state.queue_length)
    yield _build_gauge("suite_target_queue_length", "Messages that wait in a watched Celery queue.", length)
    wait = sample_known(lambda entry: entry.state.queue_wait and entry.state.queue_wait / 1e6)
    yield _build_gauge("suite_target_queue_wait_seconds", "Wait of the latest probe task of a Celery queue.", wait)
    objective = sample_known(lambda entry: entry.target.objective)
    yield _build_gauge("suite_target_objective_ratio", "A target's required availability.", objective)
    starts = (
        ([incident.target, _name_opening_cause(incident)], incident.first_failure)
        for _target, state in entries
        if (incident := state.incident) and incident.is_open
    )
    yield _build_gauge(
        "suite_target_incident_start_timestamp_seconds", "First failure of an open incident.", starts, "cause"
    )
    escalations = (
        ([incident.target, (incident.escalation_cause or UNRECORDED).code], incident.escalated)
        for _target, state in entries
        if (incident := state.incident) and incident.is_open and incident.escalated is not None
    )
    text = "Start of a real outage of a target that had only a warning."
    yield _build_gauge("suite_target_escalation_timestamp_seconds", text, escalations, "cause")


def _name_opening_cause(incident: Incident) -> str:
    """Drop the cause of an outage that has ended, or Prometheus would take the next one for the same alert."""
    cause = incident.late_warning or incident.cause
    return cause.code if cause else incident.status.name.lower()


def collect_details(name: str, budget: Mapping[str, Any], reliability: Reliability) -> Iterator[Metric]:
    """Yield one target's error budget, MTTR and MTBF, which take too long to read for all targets at once."""
    for metric, text, rows, field in (
        ("suite_target_error_budget_checks", "Failures allowed in a window.", "windows", "allowed"),
        ("suite_target_error_budget_spent_checks", "Failures in a window.", "windows", "spent"),
        ("suite_target_error_budget_burn_rate", "Observed failures per allowed failure.", "burn_rates", "rate"),
    ):
        samples = (([name, row["window"]], _or_nan(row[field])) for row in budget[rows])
        yield _build_gauge(metric, text, samples, "window")
    yield _build_gauge("suite_target_mttr_seconds", "Mean time to repair.", [([name], _or_nan(reliability["mttr"]))])
    yield _build_gauge(
        "suite_target_mtbf_seconds", "Mean time between failures.", [([name], _or_nan(reliability["mtbf"]))]
    )


def _or_nan(value: float | None) -> float:
    return nan if value is None else value


def _build_counter(name: str, text: str, samples: Samples, *labels: str) -> Metric:
    return _add_samples(CounterMetricFamily(name, text, labels=["target", *labels]), samples)


def _build_gauge(name: str, text: str, samples: Samples, *labels: str) -> Metric:
    return _add_samples(GaugeMetricFamily(name, text, labels=["target", *labels]), samples)


def _add_samples(family: CounterMetricFamily | GaugeMetricFamily, samples: Samples) -> Metric:
    for labels, value in samples:
        family.add_metric(labels, value)
    return family
