"""The active receptor: the configured one, unless a simulated model was selected at run time.

Only simulated models can be selected at run time, because others may be able to write to the store. A function or URL
to call always comes from the calling process's own environment.
"""

import json
import time
from typing import Any, NamedTuple

import redis

from comun import store
from comun.config.receptor_model import Component, Model, compute_batch_limit, parse
from comun.config.settings import Settings
from comun.errors import StoreUnavailable
from comun.store import entries

POLL_INTERVAL = 0.5  # seconds between polls of the store


class Choice(NamedTuple):
    """The stored selection. It contains no secrets."""

    model: str  # specification of a simulated model; empty for the receptor's configured component
    shown: str  # for display
    expected: float | None  # independent probability that a check succeeds
    since: float  # epoch seconds
    configured: str  # the configured receptor at the time, for display
    portion: int | None = None  # maximum checks per message to a component, from the receptor's own settings


class ActiveReceptor:
    """A cached view of the active receptor, which polls the store at most twice a second."""

    def __init__(self, client: redis.Redis, settings: Settings) -> None:
        self._client = client
        self._settings = settings
        self._configured = settings.receptor
        self._answers = False  # true in the receptor's process, which publishes its configuration
        self._polled_at = float("-inf")  # monotonic seconds
        self._now: tuple[Model | Component, float] = (self._configured, time.time())
        self._portion = self._compute_portion(self._configured)

    def now(self) -> tuple[Model | Component, float]:
        """Return the active receptor and its start (epoch seconds); the last known ones while the store is down."""
        if time.monotonic() - self._polled_at >= POLL_INTERVAL:
            self._polled_at = time.monotonic()
            try:
                if choice := read(self._client):
                    self._now = (parse(choice.model, strict=False) if choice.model else self._configured, choice.since)
                    self._portion = self._compute_portion(self._now[0]) if choice.model else choice.portion
                elif self._answers:
                    self.start()
            except StoreUnavailable:
                pass
        return self._now

    def takes_time(self) -> bool:
        """Return whether the receptor's answers can be slow."""
        return self.now()[0].takes_time

    def portion(self) -> int | None:
        """Return the maximum number of checks per message to the receptor, or None for no limit."""
        self.now()
        return self._portion

    def start(self) -> None:
        """Select the configured receptor, unless the stored choice was made under the same settings.

        Raises StoreUnavailable.
        """
        self._answers = True
        choice = read(self._client)
        limit = self._compute_portion(self._configured)
        if (
            choice is None
            or choice.configured != self._configured.shown
            or not (choice.model or choice.portion == limit)
        ):
            choose(self._client, self._configured, configured=self._configured.shown, portion=limit)
            self._polled_at = float("-inf")  # the heartbeat may have cached the choice of the previous run

    def _compute_portion(self, model: Model | Component) -> int | None:
        return compute_batch_limit(model, self._settings.receptor_timeout, self._settings.receptor_concurrency)


def read(client: redis.Redis) -> Choice | None:
    """Return the stored choice, or None if it is missing or unreadable. Raises StoreUnavailable."""
    return decode(entries.fetch_reply(client, "GET", store.RECEPTOR_MODEL))


def decode(text: str | None) -> Choice | None:
    """Decode a stored choice; None if it is missing or unreadable."""
    return entries.decode_single(store.RECEPTOR_MODEL, text, _decode_choice)


def choose(client: redis.Redis, model: Model | Component, *, configured: str, portion: int | None = None) -> None:
    """Make `model` the active receptor. Raises StoreUnavailable."""
    model_text = model.text if isinstance(model, Model) else ""
    choice = Choice(model_text, model.shown, model.expected, time.time(), configured, portion)
    with store.translate_errors():
        client.set(store.RECEPTOR_MODEL, json.dumps(choice._asdict()))


def forget(client: redis.Redis) -> None:
    """Revert to the configured receptor. Raises StoreUnavailable."""
    with store.translate_errors():
        client.delete(store.RECEPTOR_MODEL)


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
    return Choice(model, shown, expected, entries.parse_time(fields["since"]), configured, limit)
