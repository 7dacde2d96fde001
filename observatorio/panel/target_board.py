"""Read the states, figures and incidents of the watched targets, for the panel, the API and the metrics."""

import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace

import redis

from comun.checks import Check
from comun.config.settings import Settings
from comun.config.targets import DEFAULT, NO_TARGETS, Targets
from comun.messages import Status
from comun.store import maintenance, monitoring, receptor_choice
from observatorio.counters import named_layout
from observatorio.counters.reader import CounterReader
from observatorio.counters.time_buckets import Chunk, Count, Level, cover_range, list_chunks, sum_counters
from observatorio.panel import budget, responses
from observatorio.panel.availability import (
    Sample,
    Share,
    Window,
    WindowFigures,
    compute_reported_share,
    judge_window,
    measure_window,
    plan_window,
    sample_window,
)
from observatorio.panel.target_rows import (
    PANEL_INCIDENTS,
    PANEL_TARGETS,
    Entry,
    Overview,
    list_open_incidents,
    sort_by_urgency,
)
from observatorio.watch.incidents import Incident, sort_incidents
from observatorio.watch.targets.roster import WatchedTarget, build_roster
from observatorio.watch.targets.storage import MAX_INCIDENTS, TargetStore

DAY = 86_400


class TargetBoard:
    """The dashboard's view of the targets. Thread-safe; every method that reads raises StoreUnavailable."""

    def __init__(self, client: redis.Redis, settings: Settings, targets: Targets = NO_TARGETS) -> None:
        self.named = targets
        self._client = client
        self._deadline = settings.check_deadline
        self._settings = settings
        self._built = NO_TARGETS, build_roster(settings)  # a version of the targets, and its roster
        self._store = TargetStore(client)
        self.counters = CounterReader(client)
        self._shares: dict[str, tuple[tuple[int, int, int], Share]] = {}  # key → (its version, availability)

    @property
    def _roster(self) -> Mapping[str, WatchedTarget]:
        version, roster = self._built
        if (current := self.named.current()) is not version:
            self._built = current, (roster := build_roster(self._settings, current))
        return roster

    def find(self, name: str) -> WatchedTarget | None:
        return self._roster.get(name)

    def default(self) -> WatchedTarget:
        """Return the call center with the receptor that is active, which this process's settings may not name."""
        configured = self._roster[DEFAULT]
        choice = receptor_choice.read(self._client)
        if choice is None or choice.shown == configured.address:
            return configured
        kind = choice.shown.partition(":")[0].partition("?")[0]
        return replace(configured, kind=kind, address=choice.shown, is_simulated=bool(choice.model))

    def entries(self) -> list[Entry]:
        """Read the state of every target, in file order, with the call center last."""
        states = self._store.states()
        targets = {**self._roster, DEFAULT: self.default()}
        return [Entry(target, states.of(target.key)) for target in self._add_maintenance(targets.values())]

    def entry(self, target: WatchedTarget) -> Entry:
        (target,) = self._add_maintenance([self.default() if target.is_default else target])
        return Entry(target, self._store.states().of(target.key))

    def _add_maintenance(self, targets: Iterable[WatchedTarget]) -> Iterator[WatchedTarget]:
        now = time.time()
        periods = maintenance.read_periods(self._client, self.named, now, now) if self.named else maintenance.Periods()
        for target in targets:
            yield replace(target, maintenance_until=end) if (end := periods.find_end(target.key, now)) else target

    def overview(self, now: float) -> Overview:
        entries = self.entries()
        first_entries = sort_by_urgency(entries)[:PANEL_TARGETS]
        incidents = self.incidents(read=PANEL_INCIDENTS)[:PANEL_INCIDENTS]
        return Overview(
            entries,
            first_entries,
            self.shares(first_entries, now),
            incidents,
            monitoring.read_refusal_by_language(self._client),
            report.versions if (report := monitoring.read_report(self._client)) else {},
        )

    def shares(self, entries: Sequence[Entry], now: float) -> list[Share]:
        """Return each target's availability over the last 24 hours.

        A named target's is read again only after a new answer or in a new hour, so a poll of 1,000 targets reads few.
        """
        second = int(now)
        versions = {
            target.key: (state.checked, state.failed, second // 3_600) for target, state in entries if target.key
        }
        outdated = [key for key, version in versions.items() if self._shares.get(key, (None,))[0] != version]
        spans = cover_range(second + 1 - DAY, (second // 3_600 + 1) * 3_600, second, [named_layout.HOUR])
        for key, chunks in zip(outdated, self.counters.named.chunks(outdated, list_chunks(spans)), strict=True):
            self._shares[key] = versions[key], compute_reported_share(sum_counters(spans, chunks, Count.AVAILABLE + 1))
        return [
            self.measured(target, second + 1 - DAY, second + 1, second)[0].reported
            if target.is_default
            else self._shares[target.key][1]
            for target, _state in entries
        ]

    def incidents(self, target: WatchedTarget | None = None, read: int = MAX_INCIDENTS) -> list[Incident]:
        """Read the incidents of one target, or of all: the open ones first, then the newest.

        `read` limits how many of the closed incidents of all targets are examined.
        """
        states = self._store.states()
        targets = self._roster.values() if target is None else [target]
        entries = [Entry(watched, states.of(watched.key)) for watched in targets]
        stored = self._store.closed(limit=read)
        if target is not None:
            stored += self._store.closed(target.key)
        names = {watched.name for watched in targets}
        closed = [incident for incident in (*states.migrated, *stored) if incident.target in names]
        return sort_incidents(
            [*list_open_incidents(entries), *closed]
        )  # a closed record replaces one read while it was open

    def levels(self, target: WatchedTarget) -> Sequence[Level]:
        return self.counters[target.key].levels

    def chunks(self, target: WatchedTarget, wanted: Sequence[Chunk]) -> Mapping[Chunk, Sequence[int]]:
        return self.counters[target.key].chunks(wanted)

    def measured(self, target: WatchedTarget, start: int, end: int, now: int) -> tuple[WindowFigures, Sample]:
        """Read a target's figures over [start, end), in epoch seconds. `unknown_seconds` is left at 0."""
        buckets, chunks = self._read_window(target, start, end, now)
        return measure_window(buckets, chunks, None), sample_window(buckets, chunks)

    def judge_service(self, target: WatchedTarget, start: int, end: int, now: int, required: float) -> str:
        """Return the verdict on the share of a target's checks that were answered in time over [start, end)."""
        return judge_window(*self._read_window(target, start, end, now), required)

    def _read_window(
        self, target: WatchedTarget, start: int, end: int, now: int
    ) -> tuple[Window, Mapping[Chunk, Sequence[int]]]:
        buckets = plan_window(start, end, now, self._deadline, self.levels(target))
        return buckets, self.chunks(target, list_chunks(buckets.spans))

    def unknown_seconds(self, start: int, end: int, now: int) -> int:
        """Read the seconds of [start, end) in which no monitor was running. They are the same for all targets."""
        buckets = plan_window(start, end, now, self._deadline)
        counters = self.counters.call_center
        return measure_window(
            buckets, counters.chunks(list_chunks(buckets.spans)), counters.watched_since()
        ).unknown_seconds

    def budget(self, target: WatchedTarget, now: int, metric: str, objective: float) -> responses.Budget:
        """Read a target's error budget for a metric, as `/api/budget` reports it."""
        plan = budget.plan_budget(now, self._deadline, self.levels(target))
        report = budget.build_budget(plan, self.chunks(target, plan.chunks), None, objective, metric)
        for row in report["windows"]:
            row["unknown_seconds"] = self.unknown_seconds(now + 1 - budget.WINDOWS[row["window"]], now + 1, now)
        return report

    def recent(self, target: WatchedTarget, limit: int, status: Status | None = None) -> list[Check]:
        """Read a target's most recently ended checks, newest request first."""
        return self.counters[target.key].recent(limit, status)

    def totals(self) -> tuple[Mapping[str, int], Mapping[str, int]]:
        """Read the all-time totals of the named targets, by `make_total_field`, and those of the call center."""
        return self.counters.named.totals() if self.named else {}, self.counters.call_center.totals()
