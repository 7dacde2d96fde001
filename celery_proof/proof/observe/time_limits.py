"""Decide how long the proof follows a request whose journal is never silent, so that silence cannot end the wait.

A task that finds a lock taken may publish itself again, or hand its message back. Such a *loop* is stuck work after a
short time. Whatever else the application does, the request is undecided once it reaches the *trial's limit*.
"""

import time
from collections.abc import Sequence

from celery_accounting.effects.record import Operation
from celery_proof.proof.compare.usual import UsualRequest
from celery_proof.proof.judge.continuation import measure_claims
from experimento.system.reading import System

_SLOWDOWN = 3  # a fault may repeat all of a request's work, on a machine that it keeps busier
_GENEROUS = 300.0  # seconds, or `[app] longest`, if nothing says what the tasks are waiting for
_FIRST_REQUEST_FACTOR = 12  # until a request has ended, it may be a long chain of slow tasks


class TimeLimits:
    """What a proof has learned about the time that its requests need."""

    def __init__(self, system: System) -> None:
        app = system.tables.app
        self._deadline = system.tables.require.deadline
        self._task_seconds = max(self._deadline, app.longest if app else 0.0)
        self._request_seconds = 0.0  # the longest that a request without a fault has taken
        self._claims_lapse_at = 0.0  # on the monotonic clock
        self.usual: UsualRequest | None = None  # None until effects are recorded
        self.trial_seconds = 0.0  # for which all the requests of the current trial have been followed

    def begin_trial(self) -> None:
        self.trial_seconds = 0.0

    def note_request(self, seconds: float) -> None:
        self._request_seconds = max(self._request_seconds, seconds)

    def note_claims(self, operations: Sequence[Operation]) -> None:
        """Let the later requests wait for the claims that a trial still holds, if those lapse soon."""
        if self.usual:
            self._claims_lapse_at = time.monotonic() + measure_claims(operations, self.usual)

    def choose_trial_limit(self, own_seconds: float, hurried_retries: int) -> float:
        """Return the seconds for which a request is followed in all, of which it has had `own_seconds`.

        A trial's requests share one allowance. If a crashed task sleeps through it, the request that checks the
        application afterwards only gets the deadline, besides the time for its work, which each retry may repeat.
        """
        allowance = max(_GENEROUS, self._task_seconds)
        if not self._request_seconds:
            return _FIRST_REQUEST_FACTOR * allowance
        others_seconds = max(0.0, self.trial_seconds - own_seconds)
        allowance_left = max(self._deadline, allowance - others_seconds)
        return (_SLOWDOWN + hurried_retries) * self._request_seconds + allowance_left

    def choose_loop_limit(self, operations: Sequence[Operation], hurried_retries: int, *, may_give_up: bool) -> float:
        """Return the seconds for which a request may loop, after it has had these operations.

        With `may_give_up`, its task is using `retry`, whose limit usually ends it with a failure.
        """
        seconds = self._deadline + (_SLOWDOWN + hurried_retries) * self._request_seconds
        if self.usual:
            seconds += max(measure_claims(operations, self.usual), self._claims_lapse_at - time.monotonic())
        if may_give_up or not self.usual:
            return max(seconds, _GENEROUS, self._task_seconds)
        return seconds
