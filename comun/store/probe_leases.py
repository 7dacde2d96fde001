"""Leases on the checks that receptors are probing in the background. A leased check is slow, not lost.

A lease ends at a time of the outbox clock, so it is unaffected by wall clocks and outlasts a broker outage.
"""

from collections.abc import Sequence
from itertools import batched

import redis

from comun import store
from comun.store.script import Script

_CHUNK = 1_000  # ids per command

# Arguments: the clock and lease keys, the lease's duration, then the ids. Returns the ids that had no lease.
_RENEW = """
local now = tonumber(redis.call('GET', ARGV[1])) or 0
-- Not ZREMRANGEBYSCORE, which the documented ACL does not allow.
for _, id in ipairs(redis.call('ZRANGEBYSCORE', ARGV[2], '-inf', string.format('%.0f', now))) do
  redis.call('ZREM', ARGV[2], id)
end
local ends = string.format('%.0f', now + ARGV[3])
local new = {}
for place = 4, #ARGV do
  if redis.call('ZADD', ARGV[2], ends, ARGV[place]) == 1 then new[#new + 1] = ARGV[place] end
end
return new
"""


class ProbeLeases:
    """The sorted set of leased ids, scored by the end of each lease. All methods raise StoreUnavailable."""

    def __init__(self, client: redis.Redis) -> None:
        self._client = client
        self._renew = Script(client, _RENEW)

    def renew(self, ids: Sequence[str], seconds: float) -> set[str]:
        """Lease checks for `seconds` from now; 0 releases them. Return those that had no current lease."""
        new: set[str] = set()
        with store.translate_errors():
            for chunk in batched(ids, _CHUNK, strict=False):
                new.update(self._renew(store.CLOCK, store.PROBING, int(seconds * 1e6), *chunk))
        return new

    def leased(self, ids: Sequence[str], now: int) -> set[str]:
        """Return those of `ids` whose lease lasts beyond `now`, in microseconds of the outbox clock."""
        if not ids:
            return set()
        with store.translate_errors():
            ends = self._client.zmscore(store.PROBING, list(ids))
        return {check_id for check_id, end in zip(ids, ends, strict=True) if end is not None and end > now}
