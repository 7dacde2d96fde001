"""Decide whether the proof waits or ends when the application refuses its requests.

`sending` recognises a refusal in a response, and the `Follower` brings it here. A short rate limit is waited out.
A long one, a lost session or three refusals in a row are a *lockout*: the proof sends nothing more.
"""

import math
import time

from celery_proof.proof.observe.probe import WaitListener
from celery_proof.proof.observe.sending import LockedOut, RateLimited, Refused
from comun.i18n.language import _

_MAX_REFUSALS = 3  # the proof ends after this many refusals in a row
_LONGEST_RETRY_AFTER = 60.0  # seconds of a rate limit that the proof waits out
_RETRY_AFTER_MARGIN = 1.0  # seconds; servers round the header down


class Refusals:
    """The refusals that one proof has met. `on_wait` announces each wait to the user."""

    def __init__(self, on_wait: WaitListener) -> None:
        self._on_wait = on_wait
        self._lockout: LockedOut | None = None
        self._count = 0  # how many requests in a row that were meant for a crash have been refused

    def wait_or_give_up(self, refusal: LockedOut, earlier_waits: int) -> None:
        """Wait out a short rate limit, such as a 429 with `Retry-After: 5`. Raise any other refusal, and remember it.

        `earlier_waits` is how often the same request has waited already.
        """
        retry_after = refusal.seconds if isinstance(refusal, RateLimited) else math.inf
        is_hopeless = retry_after > _LONGEST_RETRY_AFTER or earlier_waits == _MAX_REFUSALS
        if self._lockout or is_hopeless:
            self._lockout = refusal
            raise refusal
        seconds = retry_after + _RETRY_AFTER_MARGIN
        self._on_wait([_("que pase el límite de peticiones")], math.ceil(seconds))
        time.sleep(seconds)

    def wait_for_possible_rate_limit(self) -> None:
        """Wait as long as for the longest `Retry-After`, since a plain 500 may be a rate limit too."""
        seconds = _LONGEST_RETRY_AFTER + _RETRY_AFTER_MARGIN
        self._on_wait([_("que pase un posible límite de peticiones")], seconds)
        time.sleep(seconds)

    def check_lockout(self) -> None:
        """Raise LockedOut if the application has stopped letting the proof's requests in."""
        if self._lockout:
            raise self._lockout

    def note_refused_request(self, refusal: Refused) -> None:
        """Count a trial's request that was refused, as with a 400. Raises LockedOut after too many in a row."""
        self._count += 1
        if self._count >= _MAX_REFUSALS:
            raise LockedOut(_("{why}. Revise la sesión, los permisos y los límites de peticiones.", why=refusal))

    def note_accepted_request(self) -> None:
        self._count = 0
