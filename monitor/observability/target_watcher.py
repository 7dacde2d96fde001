"""The part of the watcher's poll that updates each target's state, records incidents and queues alerts."""

import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace

import redis

from comun.config.settings import Settings
from comun.config.targets import DEFAULT, Targets
from comun.ids import DEFAULT_KEY, key_of
from comun.incidents import Incident
from comun.messages import Check, Status
from comun.store.outbox import Outbox
from monitor.observability import alerts, journal
from monitor.observability.alerts import Alert
from monitor.observability.counter_store import CounterStore
from monitor.observability.events import Event
from monitor.observability.roster import Watched, roster
from monitor.observability.target_counters import FORGOTTEN, TargetCounters
from monitor.observability.target_state import Flip, TargetState, follow_named, with_flip, with_pauses
from monitor.observability.target_store import States, TargetStore

log = logging.getLogger(__name__)
LOOKED_AT = 200  # in-flight checks sampled per poll: this many of the newest, and of the overdue
CLEANUP = 3_600  # seconds between searches for removed targets


@dataclass(slots=True)
class _Changes:
    """The outcome of one poll, which is stored in one atomic write."""

    states: dict[str, TargetState] = field(default_factory=dict)  # by key
    closed: list[tuple[str, Incident]] = field(default_factory=list)
    alerts: list[Alert] = field(default_factory=list)
    events: list[Event] = field(default_factory=list)


class TargetWatcher:
    """Follows every answer of the named targets, and the latest answers of the call center."""

    def __init__(
        self, settings: Settings, client: redis.Redis, figures: CounterStore, channels: Iterable[str], targets: Targets
    ) -> None:
        self._settings = settings
        self._figures = figures
        self._channels = tuple(channels)
        self._watched = {watched.key: watched for watched in roster(settings, targets).values()}
        self._store = TargetStore(client)
        self._counters = TargetCounters(client)
        self._outbox = Outbox(client)
        self._cleaned_at = 0.0  # epoch seconds

    def look(self, clock: Callable[[], float], *, had_time: bool, api_down_at: float = 0.0) -> None:
        """Poll once. `clock` returns epoch seconds. Raises StoreUnavailable.

        `had_time` is false just after a broker outage, when overdue checks are not the call center's fault.
        `api_down_at` is the last time at which no API process could receive a heartbeat.
        """
        states = self._store.states()
        answers, waiting = self._store.answers()
        followed = {
            DEFAULT_KEY: self._follow_default(states.of(DEFAULT_KEY), clock(), had_time=had_time),
            **self._follow_named(states, answers, api_down_at),
        }
        now = clock()  # read after the answers, so that no incident is detected before its last failure
        changes = _Changes(closed=[(DEFAULT_KEY, incident) for incident in states.migrated])
        for key, watched in self._watched.items():
            state, flips = followed.get(key) or (states.of(key), [])
            state = with_pauses(self._decide(watched, state, flips, now, changes))
            if state != states.of(key) or (key == DEFAULT_KEY and states.migrated):
                changes.states[key] = state
        if changes.states or waiting:
            besides = journal.commands(changes.events, changes.alerts, self._channels)
            if self._store.commit(states.revision, changes.states, changes.closed, answers=waiting, besides=besides):
                for alert in changes.alerts:
                    log.warning("%s", alert["text"])
        if not 0 <= now - self._cleaned_at < CLEANUP:
            self._forget_removed(now)
            self._cleaned_at = now

    def _follow_default(self, state: TargetState, now: float, *, had_time: bool) -> tuple[TargetState, list[Flip]]:
        settings, watched = self._settings, self._watched[DEFAULT_KEY]
        arrived = self._figures.arrived()
        state, flips = alerts.follow(state, arrived, watched.thresholds, watched.longest_gap)
        until = now - settings.check_deadline
        if had_time and alerts.is_silent(arrived, until):
            # Under load, none of the newest checks has missed its deadline, so sample overdue ones too. Some checks
            # that missed it may have been re-sent, and appear only among the newest.
            overdue = int((settings.check_deadline - settings.resend_grace) * 1e6)
            pending = {*self._outbox.latest(LOOKED_AT), *self._outbox.latest(LOOKED_AT, overdue)}
            own = [check_id for check_id in pending if key_of(check_id) == DEFAULT_KEY]
            state, overdue_flips = alerts.follow_overdue(state, own, until, watched.thresholds, watched.longest_gap)
            flips += overdue_flips
        return state, flips

    def _follow_named(
        self, states: States, answers: Iterable[Check], api_down_at: float
    ) -> Mapping[str, tuple[TargetState, list[Flip]]]:
        followed: dict[str, tuple[TargetState, list[Flip]]] = {}
        for check in answers:
            key = key_of(check.id)
            state, flips = followed.get(key) or (states.of(key), [])
            watched = self._watched.get(key)
            if watched and not watched.is_default and not watched.is_excused(state, check, api_down_at):
                state, flip = follow_named(state, [check], watched.thresholds, watched.longest_gap)
                followed[key] = state, flips + flip
        return followed

    def _decide(
        self, watched: Watched, state: TargetState, flips: Sequence[Flip], now: float, changes: _Changes
    ) -> TargetState:
        """Turn a target's flips into incidents and alerts, or remind that it is still down. Return its new state."""
        for flip in flips:
            previous = state.incident
            state = replace(with_flip(state, watched.name, flip, now), said=now)
            incident = state.incident if state.incident != previous else None
            changes.alerts.append(alerts.flip_alert(flip, watched.name, incident))
            if incident and flip.after is Status.AVAILABLE:
                changes.closed.append((watched.key, incident))
            if watched.name == DEFAULT and flip.before is not None:
                changes.events.append(alerts.flip_event(flip))
        is_known_down = state.label == "down" and (watched.is_default or not watched.is_stale(state, now))
        if is_known_down and alerts.reminder_due(state, now, self._settings.alert_reminder):
            changes.alerts.append(alerts.reminder(state, watched.name))
            return replace(state, said=now)
        return state

    def _forget_removed(self, now: float) -> None:
        states = self._store.states()
        known = {*states.by_key, *(name.partition(":")[0] for name in self._counters.totals())}
        removed = [key for key in known - self._watched.keys() if now - states.of(key).checked / 1e6 > FORGOTTEN]
        if removed:
            self._store.forget(states.revision, removed, now)
