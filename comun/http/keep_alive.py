"""Estimate how long an idle HTTP connection can be reused safely. Times are in seconds.

A server may close an idle connection while a request is in transit (RFC 9112, section 9.5). Browsers retry in that
case. A measurement must not retry, so it avoids the race instead.
"""

from math import inf

SHORTEST = 0.1  # no server has a shorter keep-alive timeout
ASSUMED = 0.5  # safe without evidence: keep-alive timeouts start at one second
LONGEST = 2.0
_SLACK = 0.1  # for jitter of the network and of the server's timer


class KeepAlive:
    """Estimates a server's keep-alive timeout from all connections to it."""

    def __init__(self) -> None:
        self._longest_open = 0.0
        self._fastest_response = inf  # an upper bound of the round trip
        self._ceiling = LONGEST

    @property
    def limit(self) -> float:
        """The longest idle time after which a request still arrives well before the server's timeout."""
        return min(self._ceiling, max(ASSUMED, self._longest_open - self._compute_margin))

    @property
    def _compute_margin(self) -> float:
        return 2 * self._fastest_response + _SLACK

    def record_response(self, elapsed: float) -> None:
        self._fastest_response = min(self._fastest_response, elapsed)

    def record_open(self, idle: float) -> None:
        """Note that the server had not closed a connection after this idle time."""
        self._longest_open = max(self._longest_open, idle)

    def record_close(self, idle: float, elapsed: float) -> bool:
        """Record that a reused connection closed `elapsed` after a request. Return whether this may be the race.

        If so, the limit drops to half the idle time. A server that really drops requests then soon does so on new
        connections, where the failure counts against it.
        """
        if idle <= SHORTEST or elapsed > self._compute_margin:
            return False
        self._ceiling = min(self._ceiling, max(SHORTEST, idle / 2))
        return True
