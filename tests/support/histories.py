"""Follow a named target through a history that has one letter for each second's answer."""

from comun.causes import Cause, Code
from comun.checks import Check, make_failed
from comun.ids import new_id
from comun.messages import Status
from observatorio.watch.targets import alerts
from observatorio.watch.targets.codec import decode_state, encode_state
from observatorio.watch.targets.state import (
    Severity,
    TargetState,
    Thresholds,
    apply_flip,
    apply_named_answers,
    apply_severity,
)
from observatorio.watch.targets.window import compute_window_size

START = 1_795_431_073_000_000  # microseconds
CODES = {  # besides these, `u` is up and `_` is a hundred seconds without an answer
    "c": Code.CERTIFICATE,
    "l": Code.LATENCY,
    "b": Code.BACKLOG,
    "R": Code.REFUSED,
    "m": Code.REFUSED,  # in a maintenance
    "o": Code.TIMEOUT,  # of a check that began before the latest twelve, and was overtaken
}


def make_check(second: int, letter: str) -> Check:
    at = START + second * 1_000_000
    if letter == "u":
        return Check(new_id(at, 0), Status.AVAILABLE, (at, at))
    requested = at - 12_500_000 if letter == "o" else at
    return make_failed(new_id(requested, 0), (requested, at), Cause(CODES[letter]))


class Followed:
    """The state is stored and read back after each `batch` of answers, as if the watcher had changed."""

    def __init__(self, history: str, *, batch: int = 1, failures: int = 3) -> None:
        self.state = TargetState()
        self.alerts: list[alerts.Alert] = []
        self.changes: list[tuple[int, str]] = []  # the second that a new state is dated from, and `up` or `down`
        self.outage_changes: list[int] = []
        self._thresholds = Thresholds(failures, 2, compute_window_size(failures))
        self._batch = batch
        self._second = 0
        self.add(history)

    def add(self, history: str) -> "Followed":
        checks, in_maintenance = [], set()
        for letter in history:
            if letter != "_":
                checks.append(make_check(self._second, letter))
            if letter == "m":
                in_maintenance.add(checks[-1].id)
            self._second += 100 if letter == "_" else 1
        for index in range(0, len(checks), self._batch):
            self._apply(checks[index : index + self._batch], in_maintenance)
        return self

    def _apply(self, checks: list[Check], in_maintenance: set[str]) -> None:
        state, flips = apply_named_answers(
            self.state, checks, self._thresholds, 60, is_in_maintenance=lambda check: check.id in in_maintenance
        )
        for flip in flips:
            second = (flip.at - START) // 1_000_000
            if flip.severity:
                assert state.incident
                alert = alerts.build_severity_alert(flip, state.incident)
                state = apply_severity(state, flip)
                self.outage_changes.append(second if flip.severity is Severity.OUTAGE else -second)
            else:
                state = apply_flip(state, "site", flip, checks[-1].trail[-1] / 1e6)
                alert = alerts.build_flip_alert(flip, "site", state.incident)
                self.changes.append((second, "up" if flip.after is Status.AVAILABLE else "down"))
            self.alerts.append(alerts.complete_alert(alert, None))
        self.state = decode_state(encode_state(state))
        assert self.state == state
