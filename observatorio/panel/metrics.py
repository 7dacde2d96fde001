"""Prometheus metrics. Each scrape reads the store, so all API processes report the same values."""

import time
from collections import Counter
from collections.abc import Iterator, Mapping
from functools import partial
from itertools import accumulate
from math import nan
from typing import Any

from prometheus_client import CollectorRegistry
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

from comun import store
from comun.errors import StoreUnavailable
from comun.messages import DEADLINE, LEGS, Status
from comun.store.heartbeat import filter_running
from observatorio.counters.latency import BINS, BOUNDS
from observatorio.panel import budget, target_metrics
from observatorio.panel.panel import Read
from observatorio.panel.snapshot import Snapshot, compute_queue_age, count_refused_commands
from observatorio.panel.target_board import TargetBoard
from observatorio.watch.incidents import compute_reliability
from observatorio.watch.outages import ROLES
from observatorio.watch.targets.roster import WatchedTarget

LIMITS = [*(f"{bound:g}" for bound in BOUNDS), "+Inf"]


class StoreCollector(Collector):
    """Reads a snapshot on each scrape. Every label has a small, fixed set of values (see docs/alerts.md)."""

    def __init__(self, read: Read, target: float, deadline: float) -> None:
        self._read = read
        self._target = target
        self._deadline = deadline

    def describe(self) -> list[Metric]:
        """Declare no metrics, so that registering the collector does not read the store."""
        return []

    def collect(self) -> Iterator[Metric]:
        """Yield all metrics, or only `suite_broker_up` if the broker is unavailable."""
        now = time.time()
        plan = budget.plan_budget(int(now), self._deadline)
        try:
            snapshot = self._read(plan.chunks, now)
        except StoreUnavailable:
            yield GaugeMetricFamily("suite_broker_up", "Whether the store is reachable.", 0)
            return
        yield GaugeMetricFamily("suite_broker_up", "Whether the store is reachable.", 1)
        totals = Counter(snapshot.totals)  # missing totals read as 0
        yield from _collect_counters(totals)
        yield from _collect_histograms(totals)
        yield from _collect_gauges(snapshot, now)
        yield _collect_failing_channels(snapshot)
        yield from _collect_budgets(budget.build_budget(plan, snapshot.chunks, snapshot.watched_since, self._target))


class TargetCollector(Collector):
    """Reads the metrics of all targets, or those of one with its error budget, MTTR and MTBF."""

    def __init__(self, board: TargetBoard, now: float, target: WatchedTarget | None = None) -> None:
        self._board = board
        self._now = now
        self._target = target

    def collect(self) -> list[Metric]:
        """Return the metrics. Raises StoreUnavailable."""
        board = self._board
        target = self._target
        entries = board.entries() if target is None else [board.entry(target)]
        metrics = [
            *target_metrics.collect_counters(entries, *board.totals()),
            *target_metrics.collect_gauges(entries, self._now),
        ]
        if target is not None:
            report = board.budget(target, int(self._now), "reported", target.objective)
            metrics += target_metrics.collect_details(target.name, report, compute_reliability(board.incidents(target)))
        return metrics


def build_registry(read: Read, target: float, deadline: float = DEADLINE) -> CollectorRegistry:
    """Return a registry that contains only the suite's metrics."""
    collectors = CollectorRegistry(auto_describe=False)
    collectors.register(StoreCollector(read, target, deadline))
    return collectors


def _collect_counters(totals: Mapping[str, int]) -> Iterator[Metric]:
    ended = [status.name.lower() for status in (Status.AVAILABLE, Status.UNAVAILABLE, Status.UNANSWERED)]
    checks, requests = ({name: totals[name] for name in names} for names in (ended, ("accepted", "refused")))
    restarts = {role: totals[f"restarts:{role}"] for role in ROLES}
    requests_help = "Check requests, accepted into the outbox or refused with a 503."
    yield _counters_by("suite_checks", "Completed checks, by status.", "status", checks)
    yield _counters_by("suite_requests", requests_help, "outcome", requests)
    restarts_help = "Workers that replaced one whose heartbeat had stopped."
    yield _counters_by("suite_worker_restarts", restarts_help, "role", restarts)
    yield CounterMetricFamily("suite_checks_resent", "Checks resent because no answer arrived.", totals["resent"])
    yield CounterMetricFamily("suite_checks_late", "Answers received after the deadline.", totals["late"])
    yield CounterMetricFamily("suite_duplicates_dropped", "Duplicate check results dropped.", totals["duplicates"])
    yield CounterMetricFamily("suite_watched_seconds", "Seconds the monitor was running.", totals["watched"])


def _build_family(
    kind: type[CounterMetricFamily | GaugeMetricFamily], name: str, text: str, label: str, values: Mapping[str, float]
) -> Metric:
    family = kind(name, text, labels=[label])
    for value, figure in values.items():
        family.add_metric([value], figure)
    return family


_counters_by = partial(_build_family, CounterMetricFamily)
_gauges_by = partial(_build_family, GaugeMetricFamily)


def _collect_histograms(totals: Mapping[str, int]) -> Iterator[Metric]:
    whole = HistogramMetricFamily("suite_check_seconds", "End-to-end check latency.")
    whole.add_metric([], *_read_histogram(totals, "check"))
    yield whole
    hops = HistogramMetricFamily("suite_hop_seconds", "Latency since the previous hop.", labels=["hop"])
    for hop in LEGS:
        hops.add_metric([hop.name.lower()], *_read_histogram(totals, str(int(hop))))
    yield hops


def _read_histogram(totals: Mapping[str, int], name: str) -> tuple[list[tuple[str, float]], float]:
    counts = accumulate(totals[f"{name}:{index}"] for index in range(BINS))
    return list(zip(LIMITS, map(float, counts), strict=True)), totals[f"{name}:us"] / 1e6


def _collect_gauges(snapshot: Snapshot, now: float) -> Iterator[Metric]:
    ages = {queue: compute_queue_age(snapshot, queue, now) for queue in snapshot.depths}
    help_text = "Queued messages; each is a batch of checks."
    yield _gauges_by("suite_queue_messages", help_text, "queue", snapshot.depths)
    yield _gauges_by("suite_queue_oldest_seconds", "Age of the oldest queued message.", "queue", ages)
    alive = Counter(beat["role"] for beat in filter_running(snapshot.workers, now))
    workers = {role: alive[role] for role in ROLES}
    yield _gauges_by("suite_workers", "Worker processes with a recent heartbeat.", "role", workers)
    unacknowledged = snapshot.unacknowledged if snapshot.queue_ages else nan  # RabbitMQ exposes neither
    yield GaugeMetricFamily("suite_unacknowledged_messages", "Unacknowledged deliveries.", unacknowledged)
    yield GaugeMetricFamily("suite_outbox_checks", "Accepted checks that have not completed.", snapshot.outbox)
    oldest = max(0.0, now - snapshot.oldest / 1e6) if snapshot.oldest else 0
    yield GaugeMetricFamily("suite_outbox_oldest_seconds", "Age of the check in the outbox that is due first.", oldest)
    yield GaugeMetricFamily("suite_dead_letters", "Malformed messages kept.", snapshot.dead_letters)
    counts = count_refused_commands(snapshot)
    codes = {code: counts[code] for code in sorted(store.PASSING)}
    help_text = "Commands that the broker temporarily refused."
    yield _gauges_by("suite_broker_refusals", help_text, "code", codes)
    skipped = sum(snapshot.unreadable.values())
    yield GaugeMetricFamily("suite_unreadable_entries", "Invalid store entries that were skipped.", skipped)
    if snapshot.receptor.status is not None:
        up = snapshot.receptor.status is Status.AVAILABLE
        yield GaugeMetricFamily("suite_receptor_available", "Whether the receptor is considered available.", up)


def _collect_failing_channels(snapshot: Snapshot) -> Metric:
    name = "suite_alert_channel_failing_since_timestamp_seconds"
    family = GaugeMetricFamily(name, "When a failing alert channel began to fail.", labels=["channel", "error"])
    for failure in snapshot.failing_channels.values():
        family.add_metric([failure.channel, failure.errors["en"]], failure.since)
    return family


def _collect_budgets(report: Mapping[str, Any]) -> Iterator[Metric]:
    yield GaugeMetricFamily("suite_target_ratio", "Availability target, as a share of requests.", report["target"])
    windows = report["windows"]
    allowed, spent = ({row["window"]: row[name] for row in windows} for name in ("allowed", "spent"))
    ends = {row["window"]: row["runs_out"][0] if row["runs_out"] else nan for row in windows}
    rates = {row["window"]: nan if row["rate"] is None else row["rate"] for row in report["burn_rates"]}
    yield _gauges_by("suite_error_budget_requests", "Failures allowed in a window.", "window", allowed)
    yield _gauges_by("suite_error_budget_spent_requests", "Failures in a window.", "window", spent)
    yield _gauges_by(
        "suite_error_budget_runs_out_timestamp_seconds", "Earliest forecast exhaustion, or NaN.", "window", ends
    )
    yield _gauges_by("suite_error_budget_burn_rate", "Observed failures per allowed failure.", "window", rates)
