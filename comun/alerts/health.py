"""Record which alert channels fail, with their error and since when. Neither holds a secret."""

import json
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, NamedTuple

import redis

from comun import store
from comun.alerts.channels import FAILURES, describe
from comun.alerts.wording import format_local_time
from comun.errors import StoreUnavailable
from comun.i18n.language import LANGUAGES, _, current, use_language
from comun.store import entries
from comun.text import clean


class ChannelFailure(NamedTuple):
    """A channel whose last delivery failed."""

    channel: str
    errors: Mapping[str, str]  # the last one, by language
    since: float  # epoch seconds
    attempts: int  # consecutive
    at: float = 0.0  # of the last one

    def describe(self) -> str:
        return _(
            "El canal de alertas «{channel}» no entrega nada desde {time}: {error}",
            channel=self.channel,
            time=format_local_time(self.since),
            error=self.errors[current()],
        )


def deliver_and_record(
    client: redis.Redis, channel: str, deliver: Callable[[Any], None], alert: Mapping[str, Any]
) -> None:
    """Make one attempt, and record its result if the store is available. Raises the channel's error."""
    try:
        deliver(alert)
    except FAILURES as exc:
        with suppress(StoreUnavailable), store.translate_errors():
            _record_failure(client, channel, exc)
        raise
    with suppress(StoreUnavailable), store.translate_errors():
        client.hdel(store.CHANNEL_FAILURES, channel)


def read_failures(client: redis.Redis) -> dict[str, ChannelFailure]:
    """Return the failing channels by name. Raises StoreUnavailable."""
    return decode_failures(entries.fetch_reply(client, "HGETALL", store.CHANNEL_FAILURES))


def decode_failures(stored: Mapping[str, str] | None) -> dict[str, ChannelFailure]:
    """Decode the store's hash of failing channels, skipping invalid entries."""
    failures = entries.decode_entries(store.CHANNEL_FAILURES, sorted((stored or {}).items()), _decode_failure)
    return {failure.channel: failure for failure in failures}


def _record_failure(client: redis.Redis, channel: str, exc: Exception) -> None:
    errors = {}
    for language in LANGUAGES:
        with use_language(language):
            errors[language] = clean(describe(exc))
    earlier = read_failures(client).get(channel, ChannelFailure(channel, errors, time.time(), 0))
    fields = {"errors": errors, "since": earlier.since, "attempts": earlier.attempts + 1, "at": time.time()}
    client.hset(store.CHANNEL_FAILURES, channel, json.dumps(fields))


def _decode_failure(entry: tuple[str, str]) -> ChannelFailure:
    channel, text = entry
    fields = json.loads(text)
    errors = {language: clean(fields["errors"][language]) for language in LANGUAGES}
    since = entries.parse_time(fields["since"])
    return ChannelFailure(clean(channel, 64), errors, since, int(fields["attempts"]), entries.parse_time(fields["at"]))
