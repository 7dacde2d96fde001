"""The part of the watcher's poll that updates each target's state, records incidents and queues alerts."""

import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import cast

import redis

from comun import store
from comun.checks import Check
from comun.config.settings import Settings
from comun.config.targets import DEFAULT, Targets
from comun.ids import DEFAULT_KEY, get_key
from comun.messages import Status
from comun.store import entries, maintenance
from comun.store.maintenance import Periods
from comun.store.outbox import Outbox
from comun.store.target_calls import build_forget_command
from observatorio.counters.call_center import CounterStore
from observatorio.counters.named import RETENTION, TargetCounters
from observatorio.watch.incidents import Incident
from observatorio.watch.targets import alerts, journal
from observatorio.watch.targets.alerts import Alert
from observatorio.watch.targets.channel_keeper import ChannelKeeper
from observatorio.watch.targets.events import Event
from observatorio.watch.targets.reporter import Reporter
from observatorio.watch.targets.roster import WatchedTarget, build_roster
from observatorio.watch.targets.state import (
    NO_PAUSE,
    Flip,
    Pause,
    TargetState,
    apply_flip,
    apply_named_answers,
    apply_severity,
    update_unobserved,
)
from observatorio.watch.targets.storage import States, TargetStore

log = logging.getLogger(__name__)
SAMPLE_SIZE = 200  # in-flight checks sampled per poll: this many of the newest, and of the overdue
CLEANUP = 3_600  # seconds between searches for removed targets
LONGEST_STALL = 3  # maximum seconds between polls that still count as monitored time


@dataclass(slots=True)
class _Changes:
    """The outcome of one poll, which is stored in one atomic write."""

    states: dict[str, TargetState] = field(default_factory=dict)  # by key
    closed: list[tuple[str, Incident]] = field(default_factory=list)
    alerts: list[Alert] = field(default_factory=list)
    events: list[Event] = field(default_factory=list)

    def add_alert(self, alert: Alert, target: WatchedTarget | None) -> None:
        self.alerts.append(alerts.complete_alert(alert, target.address if target else None))


class TargetWatcher:
    """Follows every answer of the named targets, and the latest answers of the call center."""

    def __init__(
        self, settings: Settings, client: redis.Redis, figures: CounterStore, channels: Iterable[str], targets: Targets
    ) -> None:
        self._settings = settings
        self._call_center = figures
        self._channels = tuple(channels)
        self._channel_keeper = ChannelKeeper(settings, client, self._channels)
        self.has_checked_channels = False
        self._client = client
        self._source = targets
        self._targets = targets.current()
        self._watched = self._index_roster()
        self._removed: dict[str, WatchedTarget] = {}  # by key, until their removal is stored
        self._reporter = Reporter(client)
        self._pause = NO_PAUSE
        self._store = TargetStore(client)
        self._counters = TargetCounters(client)
        self._outbox = Outbox(client)
        self._cleaned_at = 0.0  # epoch seconds

    def look(self, clock: Callable[[], float], *, had_time: bool) -> None:
        """Poll once. `clock` returns epoch seconds. Raises StoreUnavailable.

        `had_time` is false just after a broker outage, when overdue checks are not the call center's fault.
        """
        self._adopt_edit(clock())
        self._note_poll(clock())
        states = self._update_channels(self._store.states(), clock())
        answers, waiting = self._store.answers()
        updates = {
            DEFAULT_KEY: self._follow_default(states.of(DEFAULT_KEY), clock(), had_time=had_time),
            **self._follow_named(states, answers),
        }
        now = clock()  # read after the answers, so that no incident is detected before its last failure
        changes = _Changes(closed=[(DEFAULT_KEY, incident) for incident in states.migrated])
        periods = maintenance.read_periods(self._client, self._targets, now, now) if self._targets else Periods()
        observed = []
        for key, target in self._watched.items():
            state, flips = updates.get(key) or (states.of(key), [])
            state = self._decide(target, state, flips, now, changes)
            if state.is_down and periods.find_end(key, now) is None:
                state = self._remind(target, state, now, changes)
            state = update_unobserved(state)
            observed.append((target, state))
            if state != states.of(key) or (key == DEFAULT_KEY and states.migrated):
                changes.states[key] = state
        removed = self._close_removed(states, now, changes)
        if changes.states or waiting or removed:
            commands = journal.build_commands(changes.events, changes.alerts, self._channels)
            commands += map(build_forget_command, removed)
            if self._store.commit(states.revision, changes.states, changes.closed, answers=waiting, besides=commands):
                self._removed.clear()
                for alert in changes.alerts:
                    log.warning("%s", alert["text"])
        self._reporter.publish(observed, self._targets, periods, now)
        if not 0 <= now - self._cleaned_at < CLEANUP:
            self._forget_removed(now)
            self._cleaned_at = now

    def _update_channels(self, states: States, now: float) -> States:
        """Queue what a new channel has missed, before this poll can close an incident. Return the current states."""
        if commands := self._channel_keeper.plan_update(states, self._watched, now):
            self._store.commit(states.revision, {}, besides=commands)
            states = self._store.states()
        self.has_checked_channels = True
        return states

    def _index_roster(self) -> dict[str, WatchedTarget]:
        return {target.key: target for target in build_roster(self._settings, self._targets).values()}

    def _adopt_edit(self, now: float) -> None:
        if (current := self._source.current()) is not self._targets:
            earlier = self._removed | self._watched
            self._targets = current
            self._watched = self._index_roster()
            self._removed = {key: target for key, target in earlier.items() if key not in self._watched}
            self._reporter.restart(now)

    def _note_poll(self, now: float) -> None:
        """Remember the time since the previous poll, by any leader, if it was too long to count as monitored."""
        with store.translate_errors():
            text = cast("str | None", self._client.set(store.WATCHED_UNTIL, now, get=True))
        last = entries.decode_single(store.WATCHED_UNTIL, text, lambda text: entries.parse_time(float(text)))
        if last is None or now - last > LONGEST_STALL:
            self._pause = Pause(last or now, now)
            self._reporter.restart(now)

    def _follow_default(self, state: TargetState, now: float, *, had_time: bool) -> tuple[TargetState, list[Flip]]:
        settings = self._settings
        target = self._watched[DEFAULT_KEY]
        arrived = self._call_center.arrived()
        state, flips = alerts.apply_answers(state, arrived, target.thresholds, target.longest_gap, self._pause)
        until = now - settings.check_deadline
        if had_time and alerts.is_silent(arrived, until):
            # Under load, none of the newest checks has missed its deadline, so sample overdue ones too. Some checks
            # that missed it may have been re-sent, and appear only among the newest.
            overdue = int((settings.check_deadline - settings.resend_grace) * 1e6)
            pending = {*self._outbox.latest(SAMPLE_SIZE), *self._outbox.latest(SAMPLE_SIZE, overdue)}
            own = [check_id for check_id in pending if get_key(check_id) == DEFAULT_KEY]
            state, overdue_flips = alerts.apply_overdue_checks(state, own, until, target.thresholds, target.longest_gap)
            flips += overdue_flips
        return state, flips

    def _follow_named(self, states: States, answers: Sequence[Check]) -> Mapping[str, tuple[TargetState, list[Flip]]]:
        updates: dict[str, tuple[TargetState, list[Flip]]] = {}
        periods = maintenance.read_periods_of(self._client, self._targets, answers)
        for check in answers:
            key = get_key(check.id)
            state, flips = updates.get(key) or (states.of(key), [])
            target = self._watched.get(key)
            if target and not target.is_default:
                state, flip = apply_named_answers(
                    state,
                    [check],
                    target.thresholds,
                    target.longest_gap,
                    normal_gap=target.normal_gap,
                    pause=self._pause,
                    is_in_maintenance=periods.covers,
                )
                updates[key] = state, flips + flip
        return updates

    def _decide(
        self, target: WatchedTarget, state: TargetState, flips: Sequence[Flip], now: float, changes: _Changes
    ) -> TargetState:
        """Turn a target's flips into incidents and alerts. Return its new state."""
        for flip in flips:
            previous = state.incident
            if flip.severity:
                if previous and previous.is_open:
                    changes.add_alert(alerts.build_severity_alert(flip, previous), target)
                    state = replace(apply_severity(state, flip), said=now)
                continue
            state = replace(apply_flip(state, target.name, flip, now), said=now)
            incident = state.incident if state.incident != previous else None
            changes.add_alert(alerts.build_flip_alert(flip, target.name, incident), target)
            if incident and flip.after is Status.AVAILABLE:
                changes.closed.append((target.key, incident))
            if target.name == DEFAULT and flip.before is not None:
                changes.events.append(alerts.build_flip_event(flip))
        return state

    def _remind(self, target: WatchedTarget, state: TargetState, now: float, changes: _Changes) -> TargetState:
        is_known_down = state.label == "down" and (target.is_default or not target.is_stale(state, now))
        if is_known_down and alerts.is_reminder_due(state, now, self._settings.alert_reminder):
            changes.add_alert(alerts.build_reminder(state, target.name), target)
            return replace(state, said=now)
        return state

    def _close_removed(self, states: States, now: float, changes: _Changes) -> set[str]:
        """Close the open incidents of targets that have left the file. Return the keys of those that just left."""
        keys = set(self._removed)
        for key in states.by_key.keys() - self._watched.keys():
            state = states.of(key)
            if state.incident and state.incident.is_open:
                # Without `unobserved`, it does not count as a repair.
                ended = replace(state.incident, recovered=now, closed=now, unobserved=None, removed=True)
                changes.closed.append((key, ended))
                changes.add_alert(alerts.build_removal_alert(state.incident, now), self._removed.get(key))
                changes.states[key] = TargetState(checked=state.checked, incidents=state.incidents)
                keys.add(key)
        return keys

    def _forget_removed(self, now: float) -> None:
        states = self._store.states()
        known = {*states.by_key, *(name.partition(":")[0] for name in self._counters.totals())}
        removed = [key for key in known - self._watched.keys() if now - states.of(key).checked / 1e6 > RETENTION]
        if removed:
            self._store.forget(states.revision, removed, now)
