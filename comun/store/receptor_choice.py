"""The active receptor: the configured one, unless a simulated model was selected at run time.

Only simulated models can be selected at run time, because others may be able to write to the store. A function or URL
to call always comes from the calling process's own environment.

Without a selection, each receptor process answers from its own configuration, and the stored choice only describes
those that run, for the platform and for display.
"""

import json
import os
import socket
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

import redis

from comun import store
from comun.config.receptor_model import Component, Model, compute_batch_limit, parse
from comun.config.settings import Settings
from comun.errors import StoreUnavailable
from comun.store import entries, heartbeat

POLL_INTERVAL = 0.5  # seconds between polls of the store
BEAT_FIELD = "receptor"  # in a receptor's heartbeat: its own configuration, as an encoded `Choice`
_REPLACED_FIELD = "replaced"  # also there: when it last saw a selection in place of that, in epoch seconds


class Choice(NamedTuple):
    """The stored selection. It contains no secrets."""

    model: str  # specification of a simulated model; empty for the receptor's configured component
    shown: str  # for display
    expected: float | None  # independent probability that a check succeeds
    since: float  # epoch seconds
    configured: str  # the configured receptor at the time, for display
    portion: int | None = None  # maximum checks per message to a component, from the receptor's own settings
    selected: bool | None = None  # by `receptor set` or a fault; None if an earlier release stored it

    @property
    def overrides(self) -> bool:
        """Whether every receptor must answer from `model` instead of its own configuration."""
        is_selected = self.shown != self.configured if self.selected is None else self.selected
        return is_selected and bool(self.model)

    def matches(self, other: Choice) -> bool:
        """Return whether both describe the same receptors, whenever they started."""
        return (self.shown, self.portion, self.selected) == (other.shown, other.portion, other.selected)

    def encode(self) -> str:
        return json.dumps(self._asdict())


class ActiveReceptor:
    """A cached view of the active receptor, which polls the store at most twice a second."""

    def __init__(
        self,
        client: redis.Redis,
        settings: Settings,
        component: Component | None = None,
        *,
        limits_batches: bool = True,
    ) -> None:
        """`component` replaces the settings' receptor. Without `limits_batches`, it takes messages of any size."""
        self._client = client
        self._settings = settings
        self._configured = component or settings.receptor
        self._worker_pid: int | None = None  # set in the receptor's process, which publishes its configuration
        self._beat_fields: dict[str, object] = {}
        self._polled_at = float("-inf")  # monotonic seconds
        self._portion = self._compute_portion(self._configured) if limits_batches else None
        self._own = _make_choice(self._configured, self._configured.shown, self._portion, selected=False)
        self._since = self._own.since
        self._now: tuple[Model | Component, float] = (self._configured, self._since)

    def now(self) -> tuple[Model | Component, float]:
        """Return the active receptor and its start (epoch seconds); the last known ones while the store is down."""
        if time.monotonic() - self._polled_at >= POLL_INTERVAL:
            self._polled_at = time.monotonic()
            with suppress(StoreUnavailable):
                self._adopt(read(self._client))
        return self._now

    def describe_own(self) -> Choice:
        """Return this process's configured receptor."""
        return self._own._replace(since=self._since)

    def report_to(self, beat_fields: dict[str, object]) -> None:
        """Keep this process's configured receptor in its heartbeat's fields, with when it was last replaced."""
        beat_fields[BEAT_FIELD] = self.describe_own().encode()
        beat_fields[_REPLACED_FIELD] = ""
        self._beat_fields = beat_fields

    def takes_time(self) -> bool:
        """Return whether the receptor's answers can be slow."""
        return self.now()[0].takes_time

    def portion(self) -> int | None:
        """Return the maximum number of checks per message to the receptor, or None for no limit."""
        self.now()
        return self._portion

    def start(self) -> None:
        """Publish the configured receptor. Raises StoreUnavailable.

        A selection stays if it was made under the same settings, or if a receptor of that time is still running.
        """
        self._worker_pid = os.getpid()
        self._since = time.time()
        choice = read(self._client)
        if choice and choice.overrides and choice.configured != self._own.shown:
            is_in_use = any(other.since < choice.since for other in self._list_others())
            if not is_in_use:
                self._publish(choice)
        self._adopt(read(self._client))
        self._polled_at = float("-inf")  # the heartbeat may have cached the choice of the previous run

    def _adopt(self, choice: Choice | None) -> None:
        if choice and choice.overrides:
            model = parse(choice.model, strict=False)
            self._now = (model, choice.since)
            self._portion = self._compute_portion(model)
            self._beat_fields[_REPLACED_FIELD] = str(time.time())
            return
        if choice:
            self._portion = choice.portion
            if choice.selected is None and choice.model:  # earlier releases stored no limit for some models
                self._portion = self._compute_portion(parse(choice.model, strict=False))
            if choice.shown == self._own.shown:  # a schedule goes on after a restart, and is the same for all workers
                self._since = choice.since
        elif self._worker_pid:
            self._since = time.time()
        self._now = (self._configured, self._since)
        if self._worker_pid and not (choice and choice.matches(self._own)):
            self._publish(choice)

    def _publish(self, stored: Choice | None) -> None:
        """Describe the running receptors in place of `stored`, unless someone has replaced that meanwhile."""
        running = _merge_choices([self.describe_own(), *self._list_others()])
        if stored and stored.matches(running):
            return
        with store.translate_errors(), suppress(redis.WatchError), self._client.pipeline() as pipe:
            pipe.watch(store.RECEPTOR_MODEL)  # type: ignore[no-untyped-call]
            if read(self._client) == stored:
                pipe.multi()
                pipe.set(store.RECEPTOR_MODEL, running.encode())
                pipe.execute()

    def _list_others(self) -> list[Choice]:
        """Return the configurations of the other running receptors."""
        own_process = (socket.gethostname(), self._worker_pid)
        beats = heartbeat.filter_running(heartbeat.read_beats(self._client).values(), time.time())
        choices = [decode(beat.get(BEAT_FIELD)) for beat in beats if (beat["host"], beat["pid"]) != own_process]
        return [choice for choice in choices if choice]

    def _compute_portion(self, model: Model | Component) -> int | None:
        return compute_batch_limit(model, self._settings.receptor_timeout, self._settings.receptor_concurrency)


def read(client: redis.Redis) -> Choice | None:
    """Return the stored choice, or None if it is missing or unreadable. Raises StoreUnavailable."""
    return decode(entries.fetch_reply(client, "GET", store.RECEPTOR_MODEL))


def decode(text: str | None) -> Choice | None:
    """Decode a stored choice; None if it is missing or unreadable."""
    return entries.decode_single(store.RECEPTOR_MODEL, text, _decode_choice)


def choose(client: redis.Redis, model: Model | Component, *, configured: str, since: float = 0.0) -> None:
    """Make `model` the active receptor. Its schedule starts now, or at `since`. Raises StoreUnavailable."""
    choice = _make_choice(model, configured, portion=None, selected=True)
    with store.translate_errors():
        client.set(store.RECEPTOR_MODEL, choice._replace(since=since or choice.since).encode())


def forget(client: redis.Redis) -> None:
    """Revert to the configured receptor. Raises StoreUnavailable."""
    with store.translate_errors():
        client.delete(store.RECEPTOR_MODEL)


def find_replaced_components(choice: Choice | None, beats: Iterable[Mapping[str, Any]], now: float) -> dict[str, float]:
    """Return when a simulation last took the place of each running receptor's function or real component.

    The times are epoch seconds, by the component's name. One that was never replaced is left out.
    """
    times: dict[str, float] = {}
    for beat in heartbeat.filter_running(beats, now):
        own = decode(beat.get(BEAT_FIELD))
        if own is None or own.model:  # another role, or a simulated receptor
            continue
        with suppress(KeyError, TypeError, ValueError):
            replaced_at = now if choice and choice.overrides else entries.parse_time(float(beat[_REPLACED_FIELD]))
            times[own.shown] = max(replaced_at, times.get(own.shown, 0.0))
    return times


def _make_choice(model: Model | Component, configured: str, portion: int | None, *, selected: bool) -> Choice:
    model_text = model.text if isinstance(model, Model) else ""
    return Choice(model_text, model.shown, model.expected, time.time(), configured, portion, selected)


def _merge_choices(choices: Sequence[Choice]) -> Choice:
    """Describe several receptors as one. If their availabilities differ, none is expected: either may get a check."""
    first = choices[0]
    return first._replace(
        model=first.model if all(choice.model for choice in choices) else "",
        shown=" + ".join(sorted({choice.shown for choice in choices})),
        expected=first.expected if all(choice.expected == first.expected for choice in choices) else None,
        configured=min(choices, key=lambda choice: choice.since).shown,
        portion=min((choice.portion for choice in choices if choice.portion), default=None),
    )


def _decode_choice(text: str) -> Choice:
    fields: dict[str, Any] = json.loads(text)
    model, shown, configured = (entries.parse_text(fields[name]) for name in ("model", "shown", "configured"))
    if model and not isinstance(parse(model, strict=False), Model):
        raise ValueError("not a simulated receptor")
    expected = fields["expected"]
    if expected is not None and not 0 <= float(expected) <= 1:
        raise ValueError("not a share")
    limit = fields.get("portion")
    if limit is not None and not (type(limit) is int and limit > 0):
        raise ValueError("not a number of checks")
    selected = fields.get("selected")
    if not isinstance(selected, bool | None):
        raise ValueError("not a truth value")
    return Choice(model, shown, expected, entries.parse_time(fields["since"]), configured, limit, selected)
