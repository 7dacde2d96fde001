"""The record of when the API could receive the calls of heartbeat targets. Times come from the store's clock."""

import threading
from math import inf
from typing import NamedTuple

import redis
from redis.client import Pipeline

from comun import store
from comun.store import entries
from comun.store.script import Script

LONGEST_PAUSE = 2.5  # seconds between two notes that still count as listening
GAPS_KEPT = 100

lost_calls = threading.Event()  # set when this process could not store a call

# Arguments: the keys LISTENED, LISTENING_GAPS and SCHEDULE_PAUSED; 1 if calls may have been lost since the last note.
# A suite that is shutting down notes nothing, because its API closes its socket before it exits.
_NOTE = f"""
if redis.call('EXISTS', ARGV[3]) == 1 then return 0 end
local time = redis.call('TIME')
local now = time[1] + time[2] / 1e6
local last = tonumber(redis.call('GET', ARGV[1]) or 0) or 0
if last < now and (ARGV[4] == '1' or now - last > {LONGEST_PAUSE}) then
  redis.call('LPUSH', ARGV[2], string.format('%.3f %.3f', last, now))
  redis.call('LTRIM', ARGV[2], 0, {GAPS_KEPT - 1})
end
redis.call('SET', ARGV[1], string.format('%.3f', now))
return 1
"""


class Listening(NamedTuple):
    """When calls could arrive, in epoch seconds. There is no record until an API process has listened."""

    until: float = inf  # the last moment at which an API process is known to have listened
    gaps: tuple[tuple[float, float], ...] = ()  # the start and end of each earlier interruption, oldest first

    @property
    def is_recorded(self) -> bool:
        return self.until != inf


class Listener:
    """Notes that this API process is listening."""

    def __init__(self, client: redis.Redis) -> None:
        self._note = Script(client, _NOTE)
        self._is_continuous = False  # a restart can be quicker than LONGEST_PAUSE

    def note(self) -> None:
        """Call it about once a second. Raises StoreUnavailable."""
        was_continuous = self._is_continuous and not lost_calls.is_set()
        self._is_continuous = False
        lost_calls.clear()
        with store.translate_errors():
            keys = store.LISTENED, store.LISTENING_GAPS, store.SCHEDULE_PAUSED
            self._is_continuous = bool(self._note(*keys, int(not was_continuous)))


def queue_read(pipe: Pipeline) -> None:
    """Add the two commands whose replies `decode` takes."""
    pipe.get(store.LISTENED)
    pipe.lrange(store.LISTENING_GAPS, 0, GAPS_KEPT - 1)


def decode(until: str | None, gaps: list[str] | None) -> Listening:
    last = entries.decode_single(store.LISTENED, until, lambda text: entries.parse_time(float(text)))
    return Listening(last or inf, tuple(sorted(entries.decode_entries(store.LISTENING_GAPS, gaps or (), _parse_gap))))


def _parse_gap(text: str) -> tuple[float, float]:
    start, end = (entries.parse_time(float(word)) for word in text.split())
    return start, end
