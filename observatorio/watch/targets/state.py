"""The up or down state of a target, derived from its answers.

A single answer never changes a known state. A state change ("flip") takes `failures` consecutive failures to go down
and `successes` consecutive successes to recover.

A named target also goes down when a quarter of its `Window` has failed, and then recovers once at most one has.

A target that is down only for a warning, such as an expiring certificate, can still really fail, and work again. Such
an outage follows the same rules, with warnings taken for successes. It changes the incident's `Severity`, and no state.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from enum import Enum, auto
from math import inf
from typing import NamedTuple

from comun.causes import UNRECORDED, Cause, Code, is_warning
from comun.checks import Check
from comun.ids import requested_at
from comun.messages import Status
from observatorio.watch.incidents import Incident, measure_interval
from observatorio.watch.targets.window import Window

OUTCOMES_KEPT = 30
OWN_FAILURES = (Code.CLIENT, Code.UNKNOWN_TARGET)  # the suite could not check the target, so its state is unknown


class Thresholds(NamedTuple):
    """The numbers of consecutive failures and successes that change a target's state."""

    failures: int
    successes: int
    window: int = 0  # answers; 0 exempts the target from the window's rule


class Pause(NamedTuple):
    """The latest time in which no monitor was polling, in epoch seconds."""

    start: float = 0.0
    end: float = 0.0


NO_PAUSE = Pause()
_EMPTY_WINDOW = Window()


class Severity(Enum):
    """What a target that stays down has come to."""

    OUTAGE = auto()  # it really fails
    WARNING = auto()  # it works again


class Flip(NamedTuple):
    """A state change. `at` is the time of the first answer in the streak that caused it, in microseconds."""

    at: int
    before: Status | None  # None: the target has never been up
    after: Status
    cause: Cause | None = None
    unobserved: int = 0  # microseconds without answers during the state that ends
    severity: Severity | None = None  # if set, the state stays and only this changes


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
    window: Window = _EMPTY_WINDOW
    real_window: Window = _EMPTY_WINDOW  # the same without warnings
    is_only_warned: bool = False  # it is down, but works
    working: int = 0  # consecutive answers without a real failure, in a real outage
    working_since: int = 0
    real_failures: int = 0  # consecutive ones, outside a real outage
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
    if not is_persistent and not _is_streak_enough(state, thresholds):
        return state, []
    after = replace(
        state, status=status, since=since, against=0, unobserved=state.against_unobserved, against_unobserved=0
    )
    if state.is_unconfirmed:
        return after, []  # no alert was sent, so there is nothing to take back
    return replace(after, said=state.said or at / 1e6), [
        Flip(since, state.status, status, check.cause, state.unobserved)
    ]


def _is_streak_enough(state: TargetState, thresholds: Thresholds) -> bool:
    if not state.is_down:
        return state.against >= thresholds.failures
    return state.is_unconfirmed or _has_recovered(state.window, state.against, thresholds)


def _has_recovered(window: Window, successes: int, thresholds: Thresholds) -> bool:
    return not window.blocks_recovery if window.is_tripped else successes >= thresholds.successes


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
    suite, and changes nothing. An answer that a later check has overtaken and contradicted counts only in the window,
    like the timeouts of a site that hangs on every second check. A gap of more than `normal_gap` seconds is unobserved.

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
        is_excused = is_in_maintenance(check)
        state = _add_to_windows(state, check, thresholds.window, is_excused=is_excused, is_overtaken=is_overtaken)
        was_down = state.label == "down"
        is_failure = check.status is not Status.AVAILABLE
        changes: list[Flip] = []
        if not is_overtaken or is_failure == bool(state.failing):
            state = state if is_overtaken else replace(state, last=check.id)
            gap = min(normal_gap, longest_gap)
            if is_failure and is_excused and not was_down:
                state = _add_gap(state, check, check.trail[-1], gap, pause)
                state = _record_answer(replace(state, status=None, against=0, said=0.0), check, check.trail[-1])
                continue
            state, changes = apply_check(state, check, thresholds, gap, pause, streak_gap=longest_gap)
        if changes:
            state = _settle_windows(state, changes[0])
        elif was_down:
            state = _count_real_streak(state, check, is_overtaken=is_overtaken)
            state, changes = _follow_severity(state, check, thresholds, is_excused=is_excused)
        elif state.window.must_trip(thresholds.window):
            state, changes = _trip_window(state, check)
        state = replace(state, cause=_add_share(state.cause, state))
        flips += changes
    return state, flips


def _is_real_failure(check: Check) -> bool:
    return check.status is not Status.AVAILABLE and not is_warning(check.cause)


def _add_to_windows(
    state: TargetState, check: Check, size: int, *, is_excused: bool, is_overtaken: bool
) -> TargetState:
    def add(window: Window, *, is_failure: bool, is_in_outage: bool) -> Window:
        is_from_last_outage = is_overtaken and check.trail[0] < window.recovered
        is_counted = window.is_tripped or not (is_in_outage or is_excused or is_from_last_outage)
        return window.add_answer(size, check.trail[-1] if is_failure and is_counted else None)

    is_down = state.label == "down"
    is_failure = check.status is not Status.AVAILABLE
    window = add(state.window, is_failure=is_failure, is_in_outage=is_down)
    is_really_down = is_down and not state.is_only_warned
    real_window = add(state.real_window, is_failure=_is_real_failure(check), is_in_outage=is_really_down)
    if is_failure and window.is_tripped:  # even an overtaken failure postpones the recovery
        state = replace(state, against=0, cause=check.cause)
    return replace(state, window=window, real_window=real_window)


def _trip_window(state: TargetState, check: Check) -> tuple[TargetState, list[Flip]]:
    """Take a target down, from the first of its recent failures."""
    window = state.window._replace(is_tripped=True)
    is_only_warned = is_warning(check.cause)
    since = window.find_start()
    was_up = state.label == "up" and state.since < since
    after = replace(
        state,
        status=Status.UNAVAILABLE,
        since=since,
        against=0,
        said=check.trail[-1] / 1e6,
        cause=check.cause,
        unobserved=0,
        against_unobserved=0,
        window=window,
        real_window=state.real_window._replace(is_tripped=not is_only_warned),
        is_only_warned=is_only_warned,
    )
    before = Status.AVAILABLE if was_up else None
    unobserved = state.unobserved + state.against_unobserved
    return after, [Flip(since, before, Status.UNAVAILABLE, _add_share(check.cause, after), unobserved)]


def _settle_windows(state: TargetState, flip: Flip) -> TargetState:
    """Take the failures of an incident out of the windows, when a streak opens it and when it closes."""
    state = replace(state, working=0, real_failures=0, is_only_warned=is_warning(flip.cause))
    if flip.after is Status.AVAILABLE:
        window, real_window = state.window.end_outage(flip.at), state.real_window.end_outage(flip.at)
    else:
        window = state.window.drop_streak(state.failing)
        real_window = state.real_window if state.is_only_warned else state.real_window.drop_streak(state.failing)
    return replace(state, window=window, real_window=real_window)


def _count_real_streak(state: TargetState, check: Check, *, is_overtaken: bool) -> TargetState:
    """Count the consecutive answers that contradict the severity of a target that is down."""
    at = check.trail[-1]
    if _is_real_failure(check) != state.is_only_warned:
        is_outdated = is_overtaken and not state.real_window.is_tripped
        return state if is_outdated else replace(state, working=0, real_failures=0)
    if not state.is_only_warned:
        working_since = state.working_since if state.working and state.working_since else at
        return replace(state, working=state.working + 1, working_since=working_since)
    if is_overtaken and not state.real_failures:
        return state
    since = state.real_failures_since if state.real_failures else at
    return replace(state, real_failures=state.real_failures + 1, real_failures_since=since)


def _follow_severity(
    state: TargetState, check: Check, thresholds: Thresholds, *, is_excused: bool
) -> tuple[TargetState, list[Flip]]:
    """Begin or end a real outage of a target that stays down."""
    window = state.real_window
    cause = check.cause
    if not state.is_only_warned:
        if not state.working or not _has_recovered(window, state.working, thresholds):
            return state, []
        since = state.working_since or check.trail[-1]
        window = window.end_outage(since)
        cause = state.cause if is_warning(state.cause) else None
    elif state.real_failures >= thresholds.failures and _is_real_failure(check) and not is_excused:
        since = state.real_failures_since
        window = window.drop_streak(state.real_failures)
    elif window.must_trip(thresholds.window):
        since = window.find_start()
        window = window._replace(is_tripped=True)
        cause = cause and replace(cause, share=window.share)
    else:
        return state, []
    severity = Severity.OUTAGE if state.is_only_warned else Severity.WARNING
    after = replace(state, real_window=window, is_only_warned=not state.is_only_warned, working=0, real_failures=0)
    return after, [Flip(since, state.status, Status.UNAVAILABLE, cause, severity=severity)]


def _add_share(cause: Cause | None, state: TargetState) -> Cause | None:
    """Return a cause that says how many recent checks failed, if that is why the target is down."""
    window = state.window if state.window.is_tripped or is_warning(cause) else state.real_window
    share = window.share if window.is_tripped and window.lapses else None
    return cause if cause is None or cause.share == share else replace(cause, share=share)


def apply_severity(state: TargetState, flip: Flip) -> TargetState:
    """Note in the open incident that a real outage has begun or ended."""
    incident = state.incident
    if incident is None or not incident.is_open:
        return state
    if flip.severity is Severity.OUTAGE:
        return replace(state, incident=replace(incident, escalated=flip.at / 1e6, escalation_cause=flip.cause))
    ended = replace(incident, escalated=None, escalation_cause=None, ended_outages=incident.ended_outages + 1)
    if not incident.late_warning and not is_warning(incident.cause):
        ended = replace(ended, late_warning=flip.cause or UNRECORDED)
    return replace(state, incident=ended)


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
    state = replace(state, window=state.window.drop_times(), real_window=state.real_window.drop_times())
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
