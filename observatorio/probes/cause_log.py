"""Log the changes of a target's cause in the worker's log, at a limited rate."""

import logging
import time
from collections.abc import Callable

from comun.causes import Cause, Code
from comun.config.targets import Target
from comun.errors import SuiteError
from comun.i18n.language import _
from comun.reasons import is_unknown_issuer, walk_exceptions
from comun.text import clean
from observatorio.probes.failures import Failure, format_traceback

log = logging.getLogger(__name__)
BURST = 10  # changes of one target that are logged without delay
REFILL = 60.0  # seconds after which one more change may be logged
_MEASURED = (Code.LATENCY, Code.HEARTBEAT, Code.CERTIFICATE)  # their detail changes while the cause stays the same


class CauseLog:
    """Logs a line when a target fails, fails for another cause or recovers. A token bucket limits a flapping target.

    A change that finds the bucket empty is logged by a later check, if it lasts.
    """

    def __init__(self, target: Target, clock: Callable[[], float] = time.monotonic) -> None:
        self._target = target
        self._clock = clock
        self._logged: Cause | None = None
        self._tokens = float(BURST)
        self._refilled_at = clock()

    def observe(self, failure: Failure | None) -> None:
        """Take the result of a check; None means available."""
        cause = failure.cause if failure else None
        if cause and cause.code in _MEASURED:
            cause = Cause(cause.code)
        if cause == self._logged:
            return
        now = self._clock()
        self._tokens = min(BURST, self._tokens + (now - self._refilled_at) / REFILL)
        self._refilled_at = now
        # A recovery takes no token: each follows a logged failure, and the last line should not be out of date.
        if failure is None:
            self._logged = None
            log.info(_("«{name}» vuelve a estar disponible", name=self._target.name))
        elif self._tokens >= 1:
            self._tokens -= 1
            self._logged = cause
            log.warning(self._target.redact(self._describe(failure)))  # as an argument it would be cut to one line

    def _describe(self, failure: Failure) -> str:
        cause, error = failure
        line = _("«{name}» no disponible: {cause}", name=self._target.name, cause=cause.describe())
        if error is None:
            return line
        if cause.code is Code.EXCEPTION or (cause.code is Code.CLIENT and cause.detail == type(error).__name__):
            return f"{line}\n{format_traceback(error)}"
        if cause.code is Code.TLS and any(map(is_unknown_issuer, walk_exceptions(error))):
            return _("{line}; una autoridad propia va en SSL_CERT_FILE", line=line)
        if (
            cause.code in (Code.CLIENT, Code.STATUS)
            and isinstance(error, SuiteError)
            and getattr(error, "detail", None)
        ):
            return f"{line}: {clean(error)}"  # the HTTP client's explanation of its own limit
        return line
