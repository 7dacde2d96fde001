"""Bets on how often a service fails that may be looked at as often as one likes (pure): `--until-decided`, the panel.

Why they hold, and how often they are wrong: docs/statistics.md, "Stopping early", and decision 0024.
"""

from bisect import bisect_left
from math import exp, log

from comun.stats.intervals import ALPHA

FEWER = ((0.3, 0.2), (0.6, 0.2), (0.85, 0.3), (0.97, 0.3))  # bet on fewer failures than allowed, share of the stake
MORE = ((-0.1, 0.1), (-0.5, 0.3), (-1.0, 0.3), (-2.0, 0.3))  # on more: 1 - bet times those allowed suit each best
_MOST = 2**40  # requests; beyond them nothing is looked for
_LARGEST = 700.0  # logarithm of a gain; much larger ones are no number any more


class Evidence:
    """What outages that hit at most `longest` requests say about the share of failures that is allowed."""

    def __init__(self, allowed: float, longest: int = 1, alpha: float = ALPHA) -> None:
        """Start with nothing seen; MET and NOT MET are each ever wrong with a chance of `alpha` at most."""
        self._fewer = _Stake(FEWER, allowed, longest)
        self._more = _Stake(MORE, allowed, longest)
        self._enough = 1 / alpha

    def add(self, failures: int, times: float = 1.0, *, goes_on: bool = False) -> None:
        """Take so many outages of so many failures each; what only goes on refutes nothing once more."""
        self._fewer.add(failures, times)
        if not goes_on:
            self._more.add(failures, times)

    def is_met(self, requests: int) -> bool:
        """Tell whether so many requests show that no more fail than are allowed; more of them only help."""
        return self._fewer.gain(requests) >= self._enough

    def is_not_met(self, requests: int) -> bool:
        """Tell whether so many requests show that more fail than are allowed; more of them only weaken it."""
        return self._more.gain(requests) >= self._enough

    def met_from(self) -> int:
        """Return the number of requests from which on it is met, if no more fail."""
        last = 1
        while last < _MOST and not self.is_met(last):
            last *= 2
        return bisect_left(range(last), True, key=self.is_met)


class _Stake:
    """One stake shared out over bets b: its gain is Σ share · exp(b · n · allowed / m) · Π (1 - b · failures / m)."""

    def __init__(self, bets: tuple[tuple[float, float], ...], allowed: float, longest: int) -> None:
        self._bets = [(share, bet / longest, bet * allowed / longest) for bet, share in bets]
        self._outages = [0.0] * len(bets)

    def add(self, failures: int, times: float) -> None:
        lost = (times * log(1 - bet * failures) for _, bet, _ in self._bets)
        self._outages = [so_far + more for so_far, more in zip(self._outages, lost, strict=True)]

    def gain(self, requests: int) -> float:
        pairs = zip(self._bets, self._outages, strict=True)
        return sum(share * exp(min(pace * requests + outages, _LARGEST)) for (share, _, pace), outages in pairs)
