"""Decide when an open load replaces a connection, and how much of the new one's handshake is no latency.

A balancer in TCP mode picks a replica for each connection, so a load that keeps its connection tests one replica. Two
other ways fail sound services. Several connections in turn stall a server with one thread, and a connection for each
request makes the handshakes the load. Some services fail only on a reused connection. So each carries two requests
before it is replaced, and now and then one lingers for more.
"""

import asyncio
from contextlib import suppress
from math import inf
from typing import NamedTuple

from comun.http import keep_alive
from comun.http.connection import Connection

INTERVAL = 50_000  # microseconds of the schedule from one replacement to the next, at least
_LINGER_PERIOD = 13  # replacements; a prime, so that a balancer that goes round gives each replica such a connection
_FEWEST_LINGERING, _MOST_LINGERING = 3, 16  # requests of such a connection
_LINGER_SHARE = 0.1  # of the requests so far, so that one replica does not outweigh the others in a short load
_LINGER_TIME = 2_000_000  # microseconds for which it may hold up all replacements, and so hide a dead replica
# A handshake has stalled if it takes this much longer than the fastest one.
_STALL_FACTOR = 1.25
_STALL_MARGIN = 0.005  # seconds
_FIRST_PAUSE = 2_000_000  # microseconds without replacements, for a server that seems to take one connection at a time
_BUSY_TURN = 3  # requests from one replacement to the next, from which a handshake may overlap the next request
_PATIENCE = 1.5  # times the fastest response: how long an idle connection may keep a server with one thread from others
_SHORT_QUEUE = 16  # waiting connections that such a server gets through, even if it is slow to open them


class Turn(NamedTuple):
    """What the turnover means for one request."""

    is_last: bool = False  # its connection is closed after it, or else after its second request
    is_replacement: bool = False  # its connection was closed on purpose, and it opens the next one
    sent: int = 0
    allowance: float = 0.0  # seconds of its handshake that are no latency


class Turnover:
    """The replacements of one load's connections. Its times are microseconds."""

    def __init__(self) -> None:
        self._latest_turn = -inf
        self._latest_close = -inf
        self._fastest_handshake = inf  # seconds
        self._fastest_response = inf
        self._in_flight: set[Connection] = set()
        self._due: set[Connection] = set()  # their turn came with their first request
        self._replacements = _LINGER_PERIOD // 2  # an early one lingers, for the sake of short loads
        self._lingering: set[Connection] = set()
        self._closed: set[Connection] = set()  # by the load, and not opened again
        self._since_turn = 0  # requests
        self._requests = 0
        self._first_request = inf
        self._is_busy = False
        self._answered: set[Connection] = set()  # open, and accepted by the server
        self._is_concurrent = asyncio.Event()  # the server has had two such connections at once
        self._overlaps = 0  # responses that came while other requests waited, before that
        self._pause = _FIRST_PAUSE
        self._paused_until = -inf

    def begin(self, connection: Connection, intended: int, now: int) -> Turn:
        """Plan a request. The schedule decides, so at a constant rate all connections carry as many requests."""
        is_last = intended - self._latest_turn >= INTERVAL - 1  # the schedule is rounded
        is_last &= self._is_concurrent.is_set() or now >= self._paused_until
        self._since_turn += 1
        self._requests += 1
        self._first_request = min(self._first_request, now)
        if is_last:
            self._latest_turn = intended
            self._is_busy = self._since_turn >= _BUSY_TURN
            self._since_turn = 0
        if not connection.is_open:
            self._answered.discard(connection)
            self._due.discard(connection)
            self._lingering.discard(connection)
        self._in_flight.add(connection)
        is_replacement = connection in self._closed
        self._closed.discard(connection)

        # While one connection is being replaced, the next request needs a further one. That is the load's doing too.
        is_voluntary = is_replacement or not connection.opened
        would_have_expired = now - self._latest_close > keep_alive.LONGEST * 1e6
        if not is_voluntary or would_have_expired:
            return Turn(is_last, is_replacement, now)
        return Turn(is_last, is_replacement, now, _STALL_FACTOR * self._fastest_handshake + _STALL_MARGIN)

    async def end(self, connection: Connection, turn: Turn, now: int) -> None:
        """Close the connection if it is its turn. That comes before the next one opens, which one thread requires."""
        if connection.handshake:
            self._fastest_handshake = min(self._fastest_handshake, connection.handshake)
        self._in_flight.discard(connection)
        if not connection.is_open:
            return
        if not self._is_concurrent.is_set():
            self._watch_for_one_thread(connection, turn, now)
        self._fastest_response = min(self._fastest_response, now - turn.sent)
        if turn.is_last:
            self._due.add(connection)
        is_spent = connection in self._due and not connection.awaits_reuse and not self._lingers(connection, now)
        if is_spent or await self._must_give_way(now):
            self._latest_close = now
            self._closed.add(connection)
            await connection.close()

    def _lingers(self, connection: Connection, now: int) -> bool:
        """Return whether a connection whose turn has come carries another request all the same."""
        if connection not in self._lingering:
            self._replacements += 1
            if self._replacements % _LINGER_PERIOD:
                return False
            self._lingering.add(connection)
        length = min(max(_FEWEST_LINGERING, _LINGER_SHARE * self._requests), _MOST_LINGERING)
        return connection.responses < length and now - self._latest_close < _LINGER_TIME

    async def _must_give_way(self, now: int) -> bool:
        """Return whether to close an idle connection, because a server with one thread seems to keep others waiting.

        A server that is only slow answers them meanwhile. Waiting for that delays one with one thread, so it is done
        ever more rarely: at the 1st, 2nd, 4th, 8th… overlap.
        """
        if self._is_concurrent.is_set() or not self._in_flight:
            return False
        time_per_request = (now - self._first_request) / self._requests
        can_afford_handshakes = self._fastest_response + self._fastest_handshake * 1e6 < time_per_request
        if len(self._in_flight) > _SHORT_QUEUE and not can_afford_handshakes:
            return False
        self._overlaps += 1
        if self._overlaps.bit_count() == 1:
            with suppress(TimeoutError):
                await asyncio.wait_for(self._is_concurrent.wait(), _PATIENCE * self._fastest_response / 1e6)
        return not self._is_concurrent.is_set()

    def _watch_for_one_thread(self, connection: Connection, turn: Turn, now: int) -> None:
        """Pause the replacements if a new connection was answered only after another had closed.

        A request that comes during a handshake opens a second connection. A server with one thread leaves that waiting,
        and each replacement would add another to the queue. It may also be chance, so they resume, ever more rarely.
        """
        is_first_answer = connection not in self._answered
        self._answered = {other for other in self._answered if other.is_open} | {connection}
        if len(self._answered) > 1:
            self._is_concurrent.set()
        has_waited = is_first_answer and turn.sent < self._latest_close
        if has_waited and self._is_busy and now >= self._paused_until:
            self._paused_until = now + self._pause
            self._pause *= 2
