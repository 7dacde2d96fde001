"""Estimate how long an idle HTTP connection can be reused safely. Times are in seconds.

A server may close an idle connection while a request is in transit (RFC 9112, section 9.5). Browsers retry in that
case. A measurement must not retry, so it avoids the race instead.
"""

from math import ceil, inf

SHORTEST = 0.1  # no server has a shorter keep-alive timeout
ASSUMED = 0.5  # safe without evidence: keep-alive timeouts start at one second
LONGEST = 2.0
LONGEST_FIRST = 120.0  # for the second request of a connection; some gateways forget a silent one after four minutes
_WIDEST_RACE = 0.5  # the longest round trip that `measure_pause` allows for
_SLACK = 0.1  # for jitter of the network and of the server's timer


class KeepAlive:
    """Estimates a server's keep-alive timeout from all connections to it."""

    def __init__(self) -> None:
        self._longest_open = 0.0
        self._fastest_response = inf  # an upper bound of the round trip
        self._ceiling = LONGEST
        self._was_dropped = False  # the latest request on a reused connection got no response

    @property
    def limit(self) -> float:
        """The longest idle time after which a request still arrives well before the server's timeout."""
        return min(self._ceiling, max(ASSUMED, self._longest_open - self._compute_margin))

    @property
    def _compute_margin(self) -> float:
        return 2 * self._fastest_response + _SLACK

    def measure_pause(self, idle: float) -> float:
        """Return how long to wait before a connection is reused in spite of `limit`.

        Keep-alive timeouts are whole seconds. After 0.98 s, waiting until 1.1 s shows whether the server closes at 1 s.
        """
        timeout = max(1, ceil(idle - _SLACK))
        is_safe = timeout + _SLACK <= self._longest_open or timeout - idle > min(self._compute_margin, _WIDEST_RACE)
        return 0.0 if is_safe else timeout + _SLACK - idle

    def record_response(self, elapsed: float, *, is_reused: bool = False) -> None:
        self._was_dropped &= not is_reused
        self._fastest_response = min(self._fastest_response, elapsed)

    def record_open(self, idle: float) -> None:
        """Note that the server had not closed a connection after this idle time."""
        self._longest_open = max(self._longest_open, idle)

    def record_close(self, idle: float, elapsed: float, *, is_forced: bool = False) -> bool:
        """Record that a reused connection closed `elapsed` after a request. Return whether this may be the race.

        If so, the limit drops to half the idle time. A reuse that `is_forced` ignores the limit, but has avoided
        the race with `measure_pause`, so a second close in a row is the server's doing.
        """
        is_repeated = is_forced and self._was_dropped
        self._was_dropped = True
        if is_repeated or idle <= SHORTEST or elapsed > self._compute_margin:
            return False
        self._ceiling = min(self._ceiling, max(SHORTEST, idle / 2))
        return True
