"""Keep the alert channels informed: a new one of the open incidents, and all of them of one that fails."""

import json
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, replace
from typing import cast

import redis

from comun import store
from comun.config.settings import Settings
from comun.i18n.language import current, use_session_language
from comun.store import Command, entries
from observatorio.watch.alerts import health
from observatorio.watch.alerts.channels import hash_destination
from observatorio.watch.alerts.stoppage import Stoppage, build_alert
from observatorio.watch.alerts.wording import FAILING_CHANNEL
from observatorio.watch.targets import alerts, journal
from observatorio.watch.targets.alerts import Alert
from observatorio.watch.targets.roster import WatchedTarget
from observatorio.watch.targets.state import Flip
from observatorio.watch.targets.storage import States

ATTEMPTS_BEFORE_NOTICE = 4  # seven seconds of retries, so that one lost request alarms nobody
SECONDS_BEFORE_NOTICE = 30.0  # for a channel that hangs, which gets fewer attempts


@dataclass(frozen=True, slots=True)
class KnownChannel:
    """A channel that is or was configured."""

    destination: str  # a hash: a webhook with a new URL may have new readers
    removed: float | None = None  # epoch seconds; None while it is configured
    notice: Stoppage | None = None  # its failure, once that has lasted
    notified: tuple[str, ...] = ()  # the channels that were told of it


class ChannelKeeper:
    """Compares the configured channels with those in the store."""

    def __init__(self, settings: Settings, client: redis.Redis, channels: Iterable[str]) -> None:
        self._client = client
        self._destinations = {name: hash_destination(settings, name) for name in channels}

    def plan_update(self, states: States, targets: Mapping[str, WatchedTarget], now: float) -> list[Command]:
        """Return the commands that queue what is due, to be run atomically; usually none. Raises StoreUnavailable."""
        pipe = self._client.pipeline(transaction=False)
        pipe.get(store.CHANNELS)
        pipe.hgetall(store.CHANNEL_FAILURES)
        text, stored_failures = entries.fetch_replies(pipe)
        failures = health.decode_failures(stored_failures)
        stored = entries.decode_single(store.CHANNELS, text, _decode_channels)
        # An earlier release kept no record. Assume that it had these channels, so that an upgrade repeats nothing.
        configured = {name: KnownChannel(destination) for name, destination in self._destinations.items()}
        channels = dict(configured if stored is None else stored)
        commands: list[Command] = []

        for name, destination in self._destinations.items():
            known = channels.get(name, KnownChannel(""))
            if known.destination != destination or known.removed:
                told_until = known.removed if known.destination == destination else None
                missed = self._list_missed_alerts(name, states, targets, told_until)
                commands += journal.build_commands([], missed, [name])
                channels[name] = replace(known, destination=destination, removed=None)
        for name in channels.keys() - configured.keys():
            channels[name] = replace(channels[name], removed=channels[name].removed or now)
        for name in failures.keys() - configured.keys():
            commands.append(("HDEL", store.CHANNEL_FAILURES, name))
            del failures[name]
        for name, channel in channels.items():
            channels[name], notices = _update_notice(channel, failures.get(name), configured.keys() - {name}, now)
            commands += notices

        if channels != stored:
            commands.append(("SET", store.CHANNELS, json.dumps(channels, default=asdict)))
        return commands

    def _list_missed_alerts(
        self, channel: str, states: States, targets: Mapping[str, WatchedTarget], told_until: float | None
    ) -> list[Alert]:
        """Return each open incident's opening alert and escalation, if a channel neither got nor is about to get it."""
        undelivered = journal.Journal(self._client).list_undelivered(channel)
        pending = {(alert.get("target"), alert.get("first_failure")) for alert in undelivered}
        missed = []
        for key, target in targets.items():
            incident = states.of(key).incident
            if incident is None or not incident.is_open or (target.name, incident.first_failure) in pending:
                continue
            if incident.late_warning:  # the outage that opened it is over
                if incident.is_only_warned:
                    reminder = alerts.build_reminder(states.of(key), target.name)
                    missed.append(alerts.complete_alert(reminder, target.address))
            elif told_until is None or (incident.detected or 0) >= told_until:
                flip = Flip(round(incident.first_failure * 1e6), None, incident.status, incident.cause)
                missed.append(
                    alerts.complete_alert(alerts.build_flip_alert(flip, target.name, incident), target.address)
                )
            if incident.escalated is not None:  # its alert's time is not kept, and a copy is better than a loss
                missed.append(alerts.complete_alert(alerts.build_escalation_alert(incident), target.address))
        return missed


def _update_notice(
    channel: KnownChannel, failure: health.ChannelFailure | None, others: set[str], now: float
) -> tuple[KnownChannel, list[Command]]:
    """Return the channel, and the commands that tell each of the `others` once that it fails or has recovered."""
    notice = channel.notice
    if failure and _deserves_notice(failure) and notice is None:
        with use_session_language():
            notice = Stoppage(FAILING_CHANNEL, f"{failure.channel}: {failure.errors[current()]}", failure.since, now)
    if notice is None:
        return channel, []
    if failure is None:
        kind = "removed" if channel.removed else "monitoring"
        recovery = cast(Alert, build_alert(notice, kind, resumed=now, detected=now))
        commands = journal.build_commands([], [recovery], others.intersection(channel.notified))
        return replace(channel, notice=None, notified=()), commands
    unaware = sorted(others.difference(channel.notified))
    commands = journal.build_commands([], [cast(Alert, build_alert(notice))], unaware)
    return replace(channel, notice=notice, notified=(*channel.notified, *unaware)), commands


def _deserves_notice(failure: health.ChannelFailure) -> bool:
    if failure.has_long_wait:  # the second attempt may be an hour away
        return True
    return failure.attempts >= ATTEMPTS_BEFORE_NOTICE or failure.at - failure.since >= SECONDS_BEFORE_NOTICE


def _decode_channels(text: str) -> dict[str, KnownChannel]:
    channels = {}
    for name, fields in json.loads(text).items():
        notice = None
        if fields["notice"]:
            _code, detail, *times = fields["notice"]
            notice = Stoppage(FAILING_CHANNEL, entries.parse_text(detail), *map(entries.parse_time, times))
        removed = None if fields["removed"] is None else entries.parse_time(fields["removed"])
        notified = tuple(map(entries.parse_text, fields["notified"]))
        channels[name] = KnownChannel(entries.parse_text(fields["destination"]), removed, notice, notified)
    return channels
