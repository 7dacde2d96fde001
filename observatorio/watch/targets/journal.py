"""Redis storage for timeline events and each channel's queue of undelivered alerts."""

import json
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from typing import cast

import redis

from comun import store
from comun.messages import Status
from comun.store import Command, entries, heartbeat
from comun.store.timeline import MAX_EVENTS
from observatorio.counters.commands import push_items
from observatorio.watch.alerts.delivery import (
    Delivery,
    decode_delivery,
    encode_delivery,
    list_replaced_subjects,
    name_subject,
)
from observatorio.watch.outages import ROLES, ProcessOutage
from observatorio.watch.targets.alerts import Alert
from observatorio.watch.targets.codec import decode_state
from observatorio.watch.targets.events import Event, make_outage_event
from observatorio.watch.targets.state import TargetState
from observatorio.watch.worker_restarts import detect_silences

MAX_ALERTS = 10_000  # maximum undelivered alerts per channel: five outages of 1,000 targets
OPEN_OUTAGES_TTL = 30 * 86_400  # seconds; the panel's longest span


class Journal:
    """Bounded lists of JSON in the store, newest first."""

    def __init__(self, client: redis.Redis) -> None:
        self._client = client

    @property
    def client(self) -> redis.Redis:
        return self._client

    def events(self, limit: int = MAX_EVENTS) -> list[Event]:
        """Read the last events, newest first. Raises StoreUnavailable."""
        return decode_events(entries.fetch_reply(self._client, "LRANGE", store.EVENTS, 0, limit - 1))

    def read_timeline(self, now: float) -> list[Event]:
        """Read all events, with those of the outages that are open at `now`. Raises StoreUnavailable."""
        # In this order, an outage that ends meanwhile is read twice, and is never missed.
        silences = detect_silences(heartbeat.read_beats(self._client).values(), now)
        open_outages = decode_open_outages(entries.fetch_reply(self._client, "HGETALL", store.OPEN_OUTAGES))
        return [*self.events(), *open_outages, *map(make_outage_event, silences)]

    def write_outages(self, outages: Iterable[ProcessOutage]) -> None:
        """Atomically update the open outages, and move the finished ones to the events. Raises StoreUnavailable."""
        commands: list[Command] = []
        for outage in outages:
            field = f"{outage.process}:{outage.kind}:{outage.start}"
            event = make_outage_event(outage)
            if outage.is_open:
                commands.append(("HSET", store.OPEN_OUTAGES, field, json.dumps(event)))
            else:
                commands += [("HDEL", store.OPEN_OUTAGES, field), *build_commands([event], (), ())]
        self._execute([*commands, ("EXPIRE", store.OPEN_OUTAGES, OPEN_OUTAGES_TTL)])

    def write(
        self, *, events: Sequence[Event] = (), alerts: Sequence[Alert] = (), channels: Iterable[str] = ()
    ) -> None:
        """Atomically add events, and queue alerts for each channel.

        Not idempotent: a retry after a lost reply adds the entries twice. Raises StoreUnavailable.
        """
        self._execute(build_commands(events, alerts, channels))

    def _execute(self, commands: Iterable[Command]) -> None:
        with store.translate_errors():
            pipe = self._client.pipeline()
            for command in commands:
                pipe.execute_command(*command)  # type: ignore[no-untyped-call]
            pipe.execute()

    def next_alert(self, channel: str) -> Alert | None:
        """Return a channel's oldest alert without removing it, or None. Raises StoreUnavailable."""
        while True:
            with store.translate_errors():
                text = cast("str | None", self._client.lindex(_make_alerts_key(channel), -1))
            if (
                text is None
                or (alert := entries.decode_single(_make_alerts_key(channel), text, _decode_alert)) is not None
            ):
                return None if text is None else alert
            with store.translate_errors():
                self._client.rpop(_make_alerts_key(channel))  # a corrupt alert would block the queue

    def list_undelivered(self, channel: str) -> list[Alert]:
        """Return a channel's queued and deferred alerts. Raises StoreUnavailable."""
        key = _make_alerts_key(channel)
        queued = entries.fetch_reply(self._client, "LRANGE", key, 0, -1) or ()
        deferred = [cast(Alert, delivery.alert) for delivery in StoredBacklog(self, channel).list_deferred()]
        return entries.decode_entries(key, queued, _decode_alert) + deferred


class StoredBacklog:
    """One channel's `Backlog` in the store. Every method raises StoreUnavailable."""

    def __init__(self, journal: Journal, channel: str, *, per_incident: bool = False) -> None:
        self._journal = journal
        self._channel = channel
        self._key = store.DEFERRED_ALERTS + channel
        self._per_incident = per_incident
        self._name_subject = partial(name_subject, per_incident=per_incident)
        self._old_fields: dict[str, str] | None = None  # field → subject, where an earlier release named it otherwise

    def next_alert(self) -> Alert | None:
        return self._journal.next_alert(self._channel)

    def list_deferred(self) -> list[Delivery]:
        stored = entries.fetch_reply(self._journal.client, "HGETALL", self._key) or {}
        deferred = dict(entries.decode_entries(store.DEFERRED_ALERTS, stored.items(), _decode_deferred))
        subjects = {field: self._name_subject(delivery.alert) for field, delivery in deferred.items()}
        self._old_fields = {field: subject for field, subject in subjects.items() if field != subject}
        oldest_first = sorted(deferred, key=lambda field: deferred[field].alert["since"])
        latest = {subjects[field]: deferred[field] for field in oldest_first}
        return list(latest.values())

    def settle(self, delivery: Delivery, *, is_finished: bool) -> None:
        if self._old_fields is None:
            self.list_deferred()
        subject = self._name_subject(delivery.alert)
        replaced = list_replaced_subjects(delivery.alert, per_incident=self._per_incident)
        old_fields = [field for field, old_subject in (self._old_fields or {}).items() if old_subject in replaced]
        commands: list[Command] = [
            ("LREM", _make_alerts_key(self._channel), -1, json.dumps(delivery.alert)),
            ("HDEL", self._key, *replaced, *old_fields),
        ]
        if not is_finished:
            commands.append(("HSET", self._key, subject, json.dumps(encode_delivery(delivery))))
        with store.translate_errors():
            self._journal.client.eval(f"{store.RUN} run(ARGV[1])", 0, json.dumps(commands))


def build_commands(events: Sequence[Event], alerts: Sequence[Alert], channels: Iterable[str]) -> list[Command]:
    """Return the Redis commands that add events, and queue alerts for each channel."""
    texts = [json.dumps(alert) for alert in alerts]
    return [
        *push_items(store.EVENTS, [json.dumps(event) for event in events], MAX_EVENTS),
        *(command for channel in channels for command in push_items(_make_alerts_key(channel), texts, MAX_ALERTS)),
    ]


def decode_events(found: Iterable[str] | None) -> list[Event]:
    """Decode stored events, skipping invalid entries."""
    return entries.decode_entries(store.EVENTS, found or (), _decode_event)


def decode_open_outages(reply: Mapping[str, str] | None) -> list[Event]:
    """Decode the events of the open outages, skipping invalid entries."""
    return entries.decode_entries(store.OPEN_OUTAGES, (reply or {}).values(), _decode_event)


def decode_receptor(text: str | None) -> TargetState:
    """Decode the receptor's state. A missing or invalid value gives the initial state."""
    return entries.decode_single(store.RECEPTOR, text, decode_state) or TargetState()


def _decode_event(text: str) -> Event:
    event = json.loads(text)
    kind = event["kind"]
    fields = {"at": entries.parse_time(event["at"]), "kind": kind, "text": entries.parse_text(event["text"])}
    if kind == "flip":
        fields |= {side: Status[event[side].upper()].name.lower() for side in ("before", "after")}
    elif kind not in ("restart", "fault"):
        raise ValueError("not a kind of event")
    if event.get("role") and event["role"] not in ROLES:
        raise ValueError("not a role")
    texts = ("process", "role", "service", "how", "begins", "ends")
    fields |= {name: entries.parse_text(event[name]) for name in texts if name in event}
    fields |= {name: entries.parse_time(event[name]) for name in ("lasted",) if name in event}
    if event.get("is_open") is True:
        fields["is_open"] = True
    return cast(Event, fields)


def _decode_alert(text: str) -> Alert:
    alert = json.loads(text)
    decode_delivery(alert)
    if (
        json.dumps(alert) != text
        or not isinstance(alert["text"], str)
        or alert["kind"] not in ("flip", "reminder", "removed", "monitoring")
    ):
        raise ValueError("not an alert of ours")  # `settle` finds an alert only by its exact JSON
    return cast(Alert, alert)


def _decode_deferred(entry: tuple[str, str]) -> tuple[str, Delivery]:
    field, text = entry
    return field, decode_delivery(_decode_alert(text))


def _make_alerts_key(channel: str) -> str:
    return f"{store.ALERTS}:{channel}"
