"""Read effects from Redis: a key for each id, or a list, set or stream of ids."""

import re
import time
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import batched, chain, islice
from typing import Any

import redis

from comun import store
from comun.brokers.address import BrokerAddress
from comun.brokers.connection import connect, make_redis_client, translate_errors
from comun.brokers.sockets import race_addresses
from comun.config import addresses
from comun.errors import ConfigurationError, StoreUnavailable
from comun.i18n.language import _
from comun.ids import to_bytes
from comun.inputs.id_spelling import as_uuid, canonical, id_text, other_spellings
from comun.text import clean
from experimento.sources.effects import Effects, EffectSource

_TIMEOUT = 60.0  # seconds for one reply
_BATCH_SIZE = 500  # keys in one round trip
# Replies of PTTL.
_NO_KEY = -2
_NO_EXPIRY = -1


@contextmanager
def connect_redis(url: str | BrokerAddress) -> Iterator[Any]:
    """Connect to a witness's Redis with redis-py if it accepts the address, otherwise with kombu."""
    address = BrokerAddress(url) if isinstance(url, str) else url
    try:
        if address.options or address.tls or not _is_store_url(address.url):
            with connect(address, _TIMEOUT) as connection:
                yield make_redis_client(connection)
        else:
            with translate_errors(), store.connect(address.url, timeout=_TIMEOUT) as client:
                race_addresses(client.connection_pool)
                client.connection_pool.connection_kwargs["decode_responses"] = False  # an id may be 16 raw bytes
                yield client
    except StoreUnavailable as exc:
        raise StoreUnavailable(_("el Redis del testigo no contesta ({why})", why=exc)) from exc


def _is_store_url(url: str) -> bool:
    try:
        return bool(addresses.store(url))
    except ValueError:
        return False


class RedisWitness(EffectSource):
    """One key per request if `key` contains `{id}`, and otherwise a list, set or stream of ids."""

    def __init__(self, url: str | BrokerAddress, key: str) -> None:
        self._url = url
        self._key = key

    def __call__(self, ids: Collection[str]) -> Effects:
        with connect_redis(self._url) as client:
            return _read_keys(client, self._key, list(ids)) if "{id}" in self._key else _read_members(client, self._key)

    def read_earlier(self) -> Effects:
        if "{id}" not in self._key:
            return self(())
        parts = self._key.encode().split(b"{id}")
        wildcard = b"*".join(re.sub(rb"[][*?\\]", rb"\\\g<0>", part) for part in parts)
        pattern = re.compile(b"(.+)".join(map(re.escape, parts)), re.DOTALL)
        with connect_redis(self._url) as client:
            matches = map(pattern.fullmatch, client.scan_iter(wildcard, count=_BATCH_SIZE))
            return Effects({id_text(match[1]): 1 for match in matches if match})


def _read_keys(client: Any, key: str, ids: Sequence[str]) -> Effects:
    lifetimes = _read_lifetimes(client, key, [[request.encode()] for request in ids])
    missing = [index for index, ttl in enumerate(lifetimes) if ttl == _NO_KEY and as_uuid(ids[index])]
    spellings = [[*map(str.encode, other_spellings(ids[index])), to_bytes(canonical(ids[index]))] for index in missing]
    for index, ttl in zip(missing, _read_lifetimes(client, key, spellings), strict=True):
        lifetimes[index] = ttl
    effects = Effects({request: int(ttl != _NO_KEY) for request, ttl in zip(ids, lifetimes, strict=True)}, counts=False)
    if not any(effects.values()):
        effects.hint = _describe_missing_key(client, key)
    elif (longest := max(lifetimes)) > _NO_EXPIRY:  # keys live at least that long
        effects.complete_since = time.time() - longest / 1_000, _("las claves «{key}» caducan", key=clean(key))
    return effects


def _read_lifetimes(client: Any, key: str, requests: Sequence[Sequence[bytes]]) -> list[int]:
    """Return the PTTL of each request's key, under whichever spelling exists."""
    lifetimes = []
    for batch in batched(requests, _BATCH_SIZE, strict=False):
        pipe = client.pipeline(transaction=False)
        for name in chain.from_iterable(batch):
            pipe.pttl(key.encode().replace(b"{id}", name))
        replies = iter(pipe.execute())
        lifetimes += [max(islice(replies, len(names))) for names in batch]
    return lifetimes


def _read_members(client: Any, key: str) -> Effects:
    kind = id_text(client.type(key))
    if kind == "none":
        return Effects(doubt=_describe_missing_key(client, key))
    if kind == "list":
        return Effects(Counter(map(id_text, client.lrange(key, 0, -1))))
    if kind in ("set", "zset"):
        members = client.smembers(key) if kind == "set" else client.zrange(key, 0, -1)
        return Effects(Counter(map(id_text, members)), counts=False)
    if kind != "stream":
        raise ConfigurationError(
            _("la clave «{key}» del testigo no es una lista, un conjunto ni un stream", key=clean(key))
        )
    entries = client.xrange(key)
    effects = Effects(Counter(id_text(value) for _at, fields in entries for value in fields.values()))
    with suppress(redis.ResponseError):
        if entries and client.xinfo_stream(key).get("entries-added", 0) > len(entries):
            first = int(id_text(entries[0][0]).partition("-")[0]) / 1_000  # an entry's id begins with its time
            effects.complete_since = first, _("el stream «{key}» se recortó", key=clean(key))
    return effects


def _describe_missing_key(client: Any, key: str) -> str:
    return _(
        "no hay ninguna clave «{key}» en la base de datos {number}; revise el servidor, el número y el nombre",
        key=clean(key),
        number=client.connection_pool.connection_kwargs.get("db", 0),
    )
