"""Bound when each request's work ended, from repeated readings of one witness. Times are microseconds.

The work ended between the start of the last reading without it and the end of the first with it.
"""

from collections.abc import Collection, Mapping
from heapq import nsmallest
from itertools import takewhile

from experimento.runs.trails import EndBounds

_SECOND = 1_000_000
_GROWTH_PAUSE = 2 * _SECOND  # a witness that showed nothing new for this long has stopped growing
_BLOCK = 20  # further ids that appear with the first, times the empty readings before them; chance rarely reaches it
_STEADY_STREAK = 5  # readings that bring ids and are no block; fewer may be the buffers of several workers
# Shares of the time limit. An answer to a later question might arrive after the limit.
_LAST_RETRY = 0.75
_LAST_QUESTION = 0.9


class Sightings:
    """What the readings of a witness have shown of each request."""

    def __init__(self) -> None:
        self.intended: dict[str, int] = {}
        self.pending: dict[str, int] = {}  # id → the start of the last reading without it, or else its intended time
        self._ends: dict[str, EndBounds] = {}
        self._last_start = 0
        self._empty_readings = 0  # in a row, while some work was pending
        self._growing_readings = 0  # since the last block
        self._blocks = 0  # since the witness last grew steadily
        self._has_grown_steadily = False
        self._has_repeated_block = False

    @property
    def may_be_buffered(self) -> bool:
        """Whether the witness grows in blocks. One block amid steady growth is only the backlog of an outage."""
        return self._has_repeated_block or (self._blocks > 0 and not self._has_grown_steadily)

    @property
    def is_catching_up(self) -> bool:
        """Whether the witness has just shown work that was requested before some pending work, as a queue does."""
        if not (self._ends and self.pending):
            return False
        newest = next(reversed(self._ends))
        has_just_grown = self._ends[newest].latest > max(self.pending.values()) - _GROWTH_PAUSE
        return has_just_grown and self.intended[newest] < max(map(self.intended.__getitem__, self.pending))

    def find_silence(self, missing: Collection[str]) -> int:
        """Return when the witness last gained work, if all the `missing` requests came after that work's; or 0."""
        if not (self._ends and missing):
            return 0
        is_all_later = min(map(self.intended.__getitem__, missing)) > max(map(self.intended.__getitem__, self._ends))
        return max(end.latest for end in self._ends.values()) if is_all_later else 0

    def add_request(self, request: str, intended: int) -> None:
        if request not in self.intended:
            self.intended[request] = self.pending[request] = intended

    def choose_requests(self, now: int, *, is_load_over: bool) -> list[str]:
        """Return the requests to ask about in the next reading."""
        return list(self.pending)

    def add_reading(self, start: int, end: int, has_ended: Mapping[str, bool]) -> None:
        """Record a reading. A request about which the witness gave no clear answer is not in `has_ended`."""
        ended = [request for request in has_ended if has_ended[request]]
        self.pending.update(dict.fromkeys(has_ended.keys() - ended, start))
        for request in ended:
            self._ends[request] = EndBounds(self.pending.pop(request), end)
        if has_ended:
            self._note_growth(start, ended, len(has_ended))

    def retract_end(self, request: str) -> None:
        """Take back a request's end, which was read from half of another request's line."""
        self.pending[request] = self._ends.pop(request).earliest

    def bound_end(self, request: str, confirmed: int) -> EndBounds:
        """Return the bounds for a request whose work is known to have ended by the time `confirmed`."""
        bounds = self._ends.get(request) or EndBounds(self.pending[request], confirmed)
        # A buffer hides finished work. Readings that never showed any work may have looked for the wrong ids.
        if self.may_be_buffered or not self._ends:
            return bounds._replace(earliest=self.intended[request])
        return bounds

    def _note_growth(self, start: int, ended: Collection[str], _asked: int) -> None:
        """Look for a block: after a silence, one reading brings the work of requests that were made far apart."""
        interval = start - self._last_start
        self._last_start = start
        if not ended:
            self._empty_readings += 1
            return

        times = [self.intended[request] for request in ended]
        are_far_apart = max(times) - min(times) > 2 * interval
        is_block = are_far_apart and (len(ended) - 1) * self._empty_readings >= _BLOCK
        self._empty_readings = 0
        if is_block:
            self._has_repeated_block |= self._blocks > 0
            self._blocks += 1
            self._growing_readings = 0
            return
        self._growing_readings += 1
        if not are_far_apart or self._growing_readings >= _STEADY_STREAK:
            self._has_grown_steadily = True
            self._blocks = 0


class PacedSightings(Sightings):
    """The sightings of a URL, which takes a question for each id and may get them only at the load's rate.

    That is one question a request, so each "not yet" delays all later ones. If the oldest id were asked about until it
    ended, an outage of 12 s would leave every later request 12 s behind, and none could be shown late or on time.
    """

    def __init__(self, limit: int) -> None:
        """`limit` is the time within which the work should end."""
        super().__init__()
        self._limit = limit
        self._allowance = 0.0  # questions that may be asked now
        self._last_choice = 0
        self._is_behind = False  # the last reading found unfinished work

    def add_request(self, request: str, intended: int) -> None:
        super().add_request(request, intended)
        self._allowance += 1

    def choose_requests(self, now: int, *, is_load_over: bool) -> list[str]:
        if not self.pending:
            return []
        span = next(reversed(self.intended.values())) - next(iter(self.intended.values()))
        rate = len(self.intended) * _SECOND / max(span, _SECOND)
        if is_load_over:
            self._allowance += rate * (now - self._last_choice) / _SECOND
        self._last_choice = now
        # After a reading that hung, do not make up for more than a second.
        recent = takewhile(lambda time: time > now - _SECOND, reversed(self.intended.values()))
        self._allowance = min(self._allowance, max(1, rate, len(list(recent))))

        ranks = {request: rank for request in self.pending if (rank := self._rank_question(request, now))}
        chosen = nsmallest(int(self._allowance), ranks, key=ranks.__getitem__)
        self._allowance -= len(chosen)
        return chosen

    def _rank_question(self, request: str, now: int) -> tuple[int, int] | None:
        """Return a key by which the questions that can decide a request come first, oldest first; None: not now."""
        intended = self.intended[request]
        age = now - intended
        missed_age = self.pending[request] - intended
        if age > self._limit:
            may_prove_late = self._is_behind and missed_age <= self._limit
            return (0, intended) if may_prove_late else (2, self.pending[request])
        last_retry = _LAST_RETRY * self._limit
        is_due = missed_age < last_retry and age >= min(2 * missed_age, last_retry)
        return (1, intended) if is_due and age < _LAST_QUESTION * self._limit else None

    def _note_growth(self, _start: int, ended: Collection[str], asked: int) -> None:
        """Look for no blocks, since the choice of the questions decides when the ids appear."""
        self._is_behind = len(ended) < asked
