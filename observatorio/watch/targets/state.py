"""The up or down state of a target, derived from its answers.

A single answer never changes a known state. A state change ("flip") takes `failures` consecutive failures to go down
and `successes` consecutive successes to recover.

A target that is down only for a warning, such as an expiring certificate, can still really fail. That is an
*escalation*: it takes `failures` consecutive real failures, and changes no state.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from math import inf
from typing import NamedTuple

from comun.causes import Cause, Code, is_warning
from comun.checks import Check
from comun.ids import requested_at
from comun.messages import Status
from observatorio.watch.incidents import Incident, measure_interval

OUTCOMES_KEPT = 30
OWN_FAILURES = (Code.CLIENT, Code.UNKNOWN_TARGET)  # the suite could not check the target, so its state is unknown


class Thresholds(NamedTuple):
    """The numbers of consecutive failures and successes that change a target's state."""

    failures: int
    successes: int


class Pause(NamedTuple):
    """The latest time in which no monitor was polling, in epoch seconds."""

    start: float = 0.0
    end: float = 0.0


NO_PAUSE = Pause()


class Flip(NamedTuple):
    """A state change. `at` is the time of the first answer in the streak that caused it, in microseconds."""

    at: int
    before: Status | None  # None: the target has never been up
    after: Status
    cause: Cause | None = None
    unobserved: int = 0  # microseconds without answers during the state that ends
    is_escalation: bool = False  # the target was down already, but only for a warning


@dataclass(frozen=True, slots=True)
class TargetState:
    """A target's current state, and the streak of answers that contradict it. Times are microseconds unless noted."""

    status: Status | None = None  # None: no answer yet
    since: int = 0
    against: int = 0  # consecutive answers that contradict `status`
    against_since: int = 0  # the start of that streak
    last: str = ""  # id of the last answer processed
    overdue: str = ""  # id of the last check counted as a failure for missing its deadline
    said: float = 0.0  # epoch seconds; time of the last alert or reminder, 0 if none
    checked: int = 0  # time of the last answer
    latency: int | None = None  # of the last answer: its probe's own, or end to end if it had no probe
    outcomes: str = ""  # the last answers, oldest first: "1" for a success and "0" for a failure
    failing: int = 0  # consecutive failures
    failed: int = 0  # time of the last failure
    cause: Cause | None = None  # of the last failure
    unobserved: int = 0  # time without answers since `since`, up to the start of the streak
    against_unobserved: int = 0  # the same within the streak
    incident: Incident | None = None  # the latest, open or closed
    incidents: int = 0  # all that were ever opened
    queue_length: int | None = None  # of a queue target, at the last answer
    queue_wait: int | None = None
    queue_obstacle: int | None = None  # an `Obstacle`
    working: int = 0  # consecutive answers without a real failure, while it is down
    was_only_warned: bool = False  # in this outage, it has been down for a warning alone
    real_failures: int = 0  # consecutive ones since then
    real_failures_since: int = 0

    @property
    def is_down(self) -> bool:
        return self.status in (Status.UNAVAILABLE, Status.UNANSWERED)

    @property
    def is_unconfirmed(self) -> bool:
        """Whether the target has failed from its first answer on, but not yet often enough for an alert."""
        return self.is_down and not self.said

    @property
    def label(self) -> str:
        """The state as the API names it: `up`, `down` or `unknown`."""
        if self.status is None or self.is_unconfirmed:
            return "unknown"
        return "down" if self.is_down else "up"


def apply_check(
    state: TargetState,
    check: Check,
    thresholds: Thresholds,
    longest_gap: float = inf,
    pause: Pause = NO_PAUSE,
    *,
    streak_gap: float | None = None,
) -> tuple[TargetState, list[Flip]]:
    """Apply one ended or overdue check. Return the new state and the flip, if there is one.

    The very first answer sets the state without a flip. More than `longest_gap` seconds between two answers count as
    unobserved time, and so does the part of a shorter gap that falls within `pause`. More than `streak_gap` seconds, by
    default the same, end a streak of failures that has not caused a flip yet.
    """
    status = check.status or Status.UNAVAILABLE
    at = check.trail[0 if status is Status.UNANSWERED else -1]
    is_success = status is Status.AVAILABLE
    is_after_gap = (
        not is_success and state.failing > 0 and _measure_gap(state, check, at) > (streak_gap or longest_gap) * 1e6
    )
    # If the failures outlast a second gap, checks are just rare, as from a cron job. They must still raise an alert.
    is_persistent = is_after_gap and state.failing > state.against > 0 and state.failing + 1 >= thresholds.failures
    state = _add_gap(state, check, at, longest_gap, pause)
    if is_after_gap and not is_persistent:
        state = _restart_streak(state, at)
    state = _record_answer(state, check, at)
    if state.status is None or (state.is_unconfirmed and state.failing == 1):
        # After a maintenance, a success continues the uptime that began at the last recovery.
        earlier_gaps = state.unobserved + state.against_unobserved if is_success else 0
        state = replace(state, status=status, since=at, unobserved=earlier_gaps, against_unobserved=0)
    if is_success != state.is_down:
        unobserved = state.unobserved + state.against_unobserved
        state = replace(state, against=0, unobserved=unobserved, against_unobserved=0)
        if state.is_unconfirmed and state.failing >= thresholds.failures:
            return replace(state, status=status, said=at / 1e6), [Flip(state.since, None, status, check.cause)]
        return state, []
    since = state.against_since if state.against else at
    state = replace(state, against=state.against + 1, against_since=since)
    needed = 1 if state.is_unconfirmed else thresholds.successes if state.is_down else thresholds.failures
    if state.against < needed and not is_persistent:
        return state, []
    after = replace(
        state, status=status, since=since, against=0, unobserved=state.against_unobserved, against_unobserved=0
    )
    if state.is_unconfirmed:
        return after, []  # no alert was sent, so there is nothing to take back
    return replace(after, said=state.said or at / 1e6), [
        Flip(since, state.status, status, check.cause, state.unobserved)
    ]


def apply_named_answers(
    state: TargetState,
    answers: Iterable[Check],
    thresholds: Thresholds,
    longest_gap: float,
    *,
    normal_gap: float = inf,
    pause: Pause = NO_PAUSE,
    is_in_maintenance: Callable[[Check], bool] = lambda check: False,
) -> tuple[TargetState, list[Flip]]:
    """Apply a named target's answers in arrival order. Return the new state and any flips.

    The receptor answers every probe, at its timeout at the latest. An unanswered check is therefore a failure of the
    suite, and changes nothing. Nor does an answer that a later check has overtaken and contradicted. A gap of
    more than `normal_gap` seconds is unobserved time.

    A failure during maintenance opens no incident, but makes the state unknown. Its streak goes on after the window.
    """
    flips: list[Flip] = []
    for check in answers:
        if check.status is Status.UNANSWERED:
            continue
        if check.cause and check.cause.code in OWN_FAILURES:
            state = replace(state, cause=check.cause, failed=check.trail[-1])
            continue
        # Bounded, so that an id from the future, or a clock that was set back, cannot hide later answers.
        is_overtaken = bool(state.last) and 0 < requested_at(state.last) - check.trail[0] <= longest_gap * 1e6
        if is_overtaken and (check.status is Status.AVAILABLE) == bool(state.failing):
            continue
        state = state if is_overtaken else replace(state, last=check.id)
        if check.status is not Status.AVAILABLE and state.label != "down" and is_in_maintenance(check):
            state = _add_gap(state, check, check.trail[-1], min(normal_gap, longest_gap), pause)
            state = _record_answer(replace(state, status=None, against=0, said=0.0), check, check.trail[-1])
            continue
        state, flip = apply_check(state, check, thresholds, min(normal_gap, longest_gap), pause, streak_gap=longest_gap)
        flips += flip
        state = _follow_warning(state, check, thresholds, has_flipped=bool(flip))
        if state.real_failures >= thresholds.failures and not is_in_maintenance(check):
            since = state.real_failures_since
            flips.append(Flip(since, state.status, Status.UNAVAILABLE, check.cause, is_escalation=True))
    return state, flips


def _follow_warning(state: TargetState, check: Check, thresholds: Thresholds, *, has_flipped: bool) -> TargetState:
    """Count the real failures of a target that has been down only for a warning.

    An outage begins with the warning, or comes to it: a server is restarted, but its certificate still expires soon.
    """
    if state.label != "down":
        has_counts = state.working or state.was_only_warned
        return replace(state, working=0, was_only_warned=False, real_failures=0) if has_counts else state

    is_working = check.status is Status.AVAILABLE or is_warning(check.cause)
    working = state.working + 1 if is_working else 0
    has_settled = is_warning(check.cause) and (has_flipped or working >= thresholds.successes)
    was_only_warned = state.was_only_warned or has_settled or _began_with_warning(state)
    state = replace(state, working=working, was_only_warned=was_only_warned)
    if is_working or not state.was_only_warned:
        return replace(state, real_failures=0)
    since = state.real_failures_since if state.real_failures else check.trail[-1]
    return replace(state, real_failures=state.real_failures + 1, real_failures_since=since)


def _began_with_warning(state: TargetState) -> bool:
    """Return whether a warning opened the current outage's incident. An earlier release stored nothing else of it."""
    incident = state.incident
    return incident is not None and incident.first_failure == state.since / 1e6 and is_warning(incident.cause)


def apply_escalation(state: TargetState, flip: Flip) -> TargetState:
    """Note in the open incident that the target has really failed. Only the first time counts."""
    incident = state.incident
    if incident is None or not incident.is_open or incident.escalated is not None:
        return state
    return replace(state, incident=replace(incident, escalated=flip.at / 1e6, escalation_cause=flip.cause))


def apply_flip(state: TargetState, target: str, flip: Flip, now: float) -> TargetState:
    """Open or close the target's incident. `now` is the moment of the decision, in epoch seconds."""
    at = flip.at / 1e6
    previous = state.incident
    unobserved = flip.unobserved / 1e6
    is_measured = previous is not None and previous.detected is not None
    if flip.after is Status.AVAILABLE:
        if previous is None or not previous.is_open:
            return state
        closed = replace(previous, recovered=at, closed=now, unobserved=unobserved if is_measured else None)
        return replace(state, incident=closed)
    # After a time in an unknown state, the uptime is unknown too.
    uptime = None
    was_up = flip.before is not None
    if was_up and previous and previous.recovered is not None and previous.closed is not None:
        uptime = measure_interval(previous.recovered + unobserved, at)
    opened = Incident(target, flip.after, at, flip.cause, detected=now, uptime_before=uptime, was_up=was_up)
    return replace(state, incident=opened, incidents=state.incidents + 1)


def update_unobserved(state: TargetState) -> TargetState:
    """Bring the unobserved time of the open incident up to date."""
    incident = state.incident
    seconds = state.unobserved / 1e6
    if incident and incident.is_open and incident.detected is not None and incident.unobserved != seconds:
        return replace(state, incident=replace(incident, unobserved=seconds))
    return state


def _restart_streak(state: TargetState, at: int) -> TargetState:
    """Forget the failures before a gap. One failure, 90 s without checks and a 6 s outage are an incident of 6 s."""
    if state.is_unconfirmed:  # it has never been seen up, so its failures still count
        return replace(state, since=at, unobserved=0)
    if state.is_down:
        return state
    return replace(state, against=0, unobserved=state.unobserved + state.against_unobserved, against_unobserved=0)


def _measure_gap(state: TargetState, check: Check, at: int) -> int:
    # While the call center is silent, a waiting check is an observation: it shows that there is no answer yet.
    return (check.trail[0] if state.status is Status.UNANSWERED else at) - state.checked


def _add_gap(state: TargetState, check: Check, at: int, longest_gap: float, pause: Pause) -> TargetState:
    gap = _measure_gap(state, check, at)
    if gap <= longest_gap * 1e6:
        gap = min(state.checked + gap, int(pause.end * 1e6)) - max(state.checked, int(pause.start * 1e6))
    if not state.checked or gap <= 0:
        return state
    if state.against:
        return replace(state, against_unobserved=state.against_unobserved + gap)
    return replace(state, unobserved=state.unobserved + gap)


def _record_answer(state: TargetState, check: Check, at: int) -> TargetState:
    is_success = check.status is Status.AVAILABLE
    is_answer = check.status is not Status.UNANSWERED
    reading = check.reading
    return replace(
        state,
        checked=at if is_answer else max(at, state.checked),
        latency=reading.latency if reading else max(0, at - check.trail[0]) if is_answer else None,
        queue_length=reading.length if reading else None,
        queue_wait=reading.wait if reading else None,
        queue_obstacle=reading.obstacle if reading else None,
        outcomes=f"{state.outcomes}{is_success:d}"[-OUTCOMES_KEPT:],
        failing=0 if is_success else state.failing + 1,
        failed=state.failed if is_success else at,
        cause=state.cause if is_success else check.cause,
    )
