"""Pick the call center's answers out of the monitor's output, for as long as a person could read them."""

import math
import re
from collections import deque

from comun.i18n.language import _
from comun.messages import Hop, Status

BURST = 2  # more answers than this within a second are load
QUIET = 3.0  # seconds; the load is over after this long without an answer
# The monitor's task logs an id and a text, which may be edited. A named target's line and a cause have "destino:".
_ANSWER = re.compile(rb"^(?:\[[^]\n]*\] |    )[0-9a-f-]{36} (?!.*destino: )(.+)", re.MULTILINE)


class AnswerEcho:
    """Passes single answers on. Under load it is quiet, and says so the first time."""

    def __init__(self) -> None:
        self._times: deque[float] = deque(maxlen=BURST + 1)  # of the latest answers
        self._quiet_until = -math.inf
        self._has_explained = False

    def select(self, lines: bytes, now: float) -> list[str]:
        """Return the texts to show for complete lines that arrive at `now` (monotonic seconds)."""
        if now < self._quiet_until:
            is_due = self._quiet_until - now < QUIET - 1  # under load, one search a second is enough
            if is_due and _ANSWER.search(lines):
                self._quiet_until = now + QUIET
            return []
        answers = _ANSWER.findall(lines)
        self._times.extend([now] * len(answers))
        if len(self._times) > BURST and now - self._times[0] < 1:
            self._quiet_until = now + QUIET
            notices = (
                [] if self._has_explained else [_("Llegan muchas respuestas: no se muestran mientras haya carga.")]
            )
            self._has_explained = True
            return notices
        return [_translate(answer.decode()) for answer in answers]


def _translate(answer: str) -> str:
    """The worker logs in Spanish. An edited text stays as it is."""
    return next((Hop.RECEIVED.describe(status) for status in Status if Hop.RECEIVED.message(status) == answer), answer)
