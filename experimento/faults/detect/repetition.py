"""Repeat a fault at random phases of a monitor's cycle, and record when the monitor reports it and its recovery.

One repetition: wait until the monitor shows the component as up, wait a random time, inject, wait for the report or the
timeout, hold the fault for its minimum time, undo, and wait until the monitor and the service have recovered.
All times are microseconds.
"""

import random
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import dataclass

from experimento.faults.observers import ReportedState
from experimento.faults.observers.observer import StateChange, StateObserver, describe_gap, is_blind
from experimento.faults.plan import Span
from experimento.runs.detection import Observations, Obstacle, ObstacleCode, Repetition, Sighting

Action = Callable[[], "Future[Span]"]  # starts the injection or the undo; its result is its start and end

_UNREADABLE = 5_000_000  # the experiment stops if the monitor is unreadable for this long before an injection
_CONFIRMATION = 2_000_000  # the time that the load needs to show a recovery
MOST_UNOBSERVED = 3  # consecutive repetitions that prove nothing, after which the experiment stops
_MOST_RESTARTS = 20  # of one random wait, each after a false alarm
_EXTRA_TIMEOUTS = 3  # for which the first fault is kept, if nothing has matched `down` by its timeout
_QUIET_PERIODS = 3  # without an `up` pattern, "down" ends after this many periods without a matching line


@dataclass(frozen=True, slots=True)
class Controls:
    """The clock and the two actions of the experiment."""

    now: Callable[[], int]
    sleep: Callable[[float], None]  # takes seconds
    inject: Action
    undo: Action
    is_serving: Callable[[int], bool | None] = lambda _since: True  # None: no request since that time has ended
    # When the latest fault was last seen active, and first seen over; None unless it has ended without its undo.
    get_early_end: Callable[[], tuple[int, int] | None] = lambda: None


class Repeater:
    """Run the repetitions that `observations` plans, and record them in it."""

    def __init__(
        self,
        observations: Observations,
        observer: StateObserver,
        controls: Controls,
        recovers: int = 0,
        *,
        linger: int = 0,
    ) -> None:
        """`recovers` is the time that the component may need to work again after the undo.

        `linger` is the time for which a fault is kept after its report.
        """
        self._observations = observations
        self._linger = linger
        self._observer = observer
        self._controls = controls
        self._now = controls.now
        self._random = random.Random(observations["seed"])
        self._recovers = recovers
        self._recovery_timeout = observations["timeout"] + recovers
        self._quiet_period = _QUIET_PERIODS * period if (period := observations["period"]) else observations["spread"]
        self._undone = 0  # the end of the latest undo
        self._was_down = False  # an old "down" line may still hold, and no `up` pattern can show otherwise

    def run(self, after_each: Callable[[], ObstacleCode | None]) -> None:
        """Repeat the fault. `after_each` may plan more, or return a reason to stop. Raises the actions' errors."""
        record = self._observations
        observer = self._observer
        record["stopped"] = self._start()
        while record["stopped"] is None and len(record["repetitions"]) < record["planned"]:
            wait, record["stopped"] = self._wait_random_time()
            if record["stopped"] is not None:
                break
            observer.keep_baseline()
            record["repetitions"].append(self._repeat(wait))
            unrecovered = self._wait_for_service(record["repetitions"][-1])
            code = after_each() or unrecovered
            is_last = len(record["repetitions"]) == record["planned"]
            if code and not is_last:
                record["stopped"] = {"code": code, "detail": ""}
            elif not is_last:
                record["stopped"] = self._find_persistent_obstacle() or self._wait_until_up(0)

    def watch(self, is_over: Callable[[], bool]) -> None:
        """Count false alarms until `is_over`, unless the monitor stays down or unreadable."""
        if self._observer.is_down:
            return
        while not is_over() and not self._is_unreadable():
            if not self._stays_up(self._observations["poll"]) and self._clear_false_alarm():
                return

    def _wait_for_service(self, repetition: Repetition) -> ObstacleCode | None:
        """Wait until requests are served again, since a monitor may report "up" before the component is ready."""
        undone = self._undone
        is_serving = self._controls.is_serving
        deadline = undone + self._recovers + _CONFIRMATION
        self.watch(lambda: is_serving(undone) is not None or self._now() >= deadline)
        if is_serving(undone) is False:  # the component is not healthy yet, so a report of "down" is no false alarm
            was_down = self._observer.is_down
            self._poll_until(lambda: bool(is_serving(undone)), deadline)
            if not was_down:
                self._wait_until_up(self._recovery_timeout)
        repetition["ended"] = self._now()
        return "unrecovered" if self._now() >= deadline and is_serving(undone) is False else None

    def _start(self) -> Obstacle | None:
        """Learn the monitor's initial state, which may take one of its periods."""
        observer = self._observer
        self._poll_until(lambda: False, self._now() + self._observations["spread"])
        obstacle = self._wait_until_up(self._recovery_timeout)
        if not observer.shows_up:
            self._was_down = bool(observer.down_at)
            observer.down_at = 0
        return obstacle

    def _wait_random_time(self) -> tuple[int, Obstacle | None]:
        """Wait a random time in which the monitor shows the component as up; draw again after a false alarm."""
        for _attempt in range(_MOST_RESTARTS):
            wait = round(self._random.random() * self._observations["spread"])
            if not self._stays_up(wait):
                obstacle = self._clear_false_alarm()
            elif self._observer.problem:
                obstacle = self._wait_until_up(self._recovery_timeout)
            else:
                return wait, None
            if obstacle:
                return 0, obstacle
        return 0, self._describe_obstacle()

    def _stays_up(self, time: int) -> bool:
        """Watch the healthy component for this long, or until a false alarm."""
        record = self._observations
        observer = self._observer
        start = self._now()
        known_changes = len(observer.changes)
        self._poll_until(lambda: len(observer.changes) > known_changes, start + time)
        end = self._now()
        blind = observer.blind_time(start, end)
        record["healthy"] += end - start - blind
        record["blind"] += blind
        for change in observer.changes[known_changes:]:
            if change.state is ReportedState.DOWN:
                self._prove_earlier_misses()
                record["false_alarms"].append({"at": change.at, "cleared": None})
            elif record["false_alarms"]:
                record["false_alarms"][-1]["cleared"] = change.at
        return len(observer.changes) == known_changes

    def _clear_false_alarm(self) -> Obstacle | None:
        obstacle = self._wait_until_up(self._recovery_timeout)
        if self._observer.shows_up and not self._observer.is_down:
            self._observations["false_alarms"][-1]["cleared"] = self._observer.changes[-1].at
        return obstacle

    def _wait_until_up(self, timeout: int) -> Obstacle | None:
        """Wait until the monitor is readable and shows the component as up; return the obstacle if it does not."""
        observer = self._observer
        start = self._now()
        if observer.shows_up:
            self._poll_until(lambda: not observer.is_down or self._is_unreadable(), start + timeout)
        elif observer.is_down:
            limit = start + self._recovery_timeout + self._quiet_period
            if self._poll_until(lambda: self._now() >= max(start, observer.down_at) + self._quiet_period, limit):
                observer.is_down = False
        if observer.problem:
            self._poll_until(lambda: not observer.problem, observer.read_at + _UNREADABLE)
        return self._describe_obstacle() if observer.problem or observer.is_down else None

    def _is_unreadable(self) -> bool:
        return bool(self._observer.problem) and self._now() > self._observer.read_at + _UNREADABLE

    def _describe_obstacle(self) -> Obstacle:
        observer = self._observer
        if observer.problem:
            return {"code": "unreadable", "detail": observer.problem}
        if observer.shows_up and not observer.has_said_up and self._observations["repetitions"]:
            return {"code": "unmatched_up", "detail": observer.last_text}
        return {"code": "already_down", "detail": observer.down_text}

    def _repeat(self, wait: int) -> Repetition:
        observer = self._observer
        failure = self._observe_action(self._controls.inject, ReportedState.DOWN, self._observations["timeout"])
        self._excuse_if_over(failure)
        if not self._observations["repetitions"] and failure["obstacle"] and failure["obstacle"]["code"] == "unmatched":
            # A slow monitor and a wrong pattern look alike until the pattern matches.
            if self._poll_until(
                lambda: observer.is_down, self._now() + _EXTRA_TIMEOUTS * self._observations["timeout"]
            ):
                self._mark_missed(failure)
        elif failure["outcome"] == "seen":
            # A monitor that is slow to report a fault may be as slow to reset.
            self._quiet_period = max(self._quiet_period, (observer.changes[-1].at - failure["end"]) * 3 // 2)
            self._prove_earlier_misses()
        undo_at = max(failure["end"] + self._observations.get("hold", 0), (failure["at"] or 0) + self._linger)
        if undo_at > self._now():
            self._poll_until(lambda: False, undo_at)
        known_changes = len(observer.changes)
        is_visible = failure["outcome"] == "seen" and observer.shows_up
        recovery = self._observe_action(
            self._controls.undo, ReportedState.UP, self._recovery_timeout if is_visible else 0
        )
        self._undone = recovery["end"]
        if early_end := self._controls.get_early_end():  # the undo had nothing left to do
            recovery["start"], recovery["end"] = early_end
        if not is_visible:
            code: ObstacleCode = "no_up" if failure["outcome"] == "seen" else "undetected"
            recovery |= {"outcome": "unobserved", "at": None, "obstacle": {"code": code, "detail": ""}}
        if failure["outcome"] != "seen":  # a report that comes late is not a false alarm
            self._poll_until(lambda: observer.is_down, self._now() + self._quiet_period)
            self._note_late_alarm(failure, observer.changes[known_changes:])
        if not is_visible:
            self._wait_until_up(self._recovery_timeout)
        return {"wait": wait, "failure": failure, "recovery": recovery}

    def _note_late_alarm(self, failure: Sighting, since_undo: list[StateChange]) -> None:
        """Record an alarm that followed the undo, as from a monitor that notices a silence only when it ends."""
        alarm = next((change for change in since_undo if change.state is ReportedState.DOWN), None)
        if alarm is None:
            return
        self._prove_earlier_misses()
        if failure["obstacle"] and failure["obstacle"]["code"] == "unmatched":
            self._mark_missed(failure)
        if failure["outcome"] == "missed":
            failure["late"] = alarm.at

    def _excuse_if_over(self, failure: Sighting) -> None:
        """Count no miss for a fault that ended before its timeout.

        A fault that ended unreported after 1 s shows only that the monitor needs more than 1 s.
        """
        early_end = self._controls.get_early_end()
        if early_end is None or failure["outcome"] == "seen":
            return
        last_active, _first_over = early_end
        if last_active < failure["end"] + self._observations["timeout"]:
            failure["outcome"] = "unobserved"
            failure["after"] = min(failure["after"], last_active)
            failure["obstacle"] = {"code": "ended_early", "detail": ""}

    def _observe_action(self, action: Action, state: ReportedState, timeout: int) -> Sighting:
        """Run an action, and wait up to `timeout` after its end until the monitor reports `state`."""
        observer = self._observer
        # The monitor may have cleared its alarm before the undo, if a supervisor replaced the process.
        first = len(observer.changes) - (state is ReportedState.UP and bool(observer.changes) and not observer.is_down)

        def find_report() -> StateChange | None:
            return next((change for change in observer.changes[first:] if change.state is state), None)

        future = action()
        self._poll_until(future.done)
        start, end, last_working = future.result()
        self._poll_until(lambda: find_report() is not None, end + timeout)
        if timeout and find_report() is None and observer.until < end + timeout:  # a slow source, or an unfinished line
            self._poll_until(lambda: bool(find_report() or observer.problem or observer.until >= end + timeout))
        sighting: Sighting = {
            "start": start, "end": end, "outcome": "missed", "after": end + timeout, "at": None, "obstacle": None
        }  # fmt: skip
        change = find_report()
        if last_working and not (change and change.at < last_working):  # an earlier alarm shows an earlier fault
            sighting["last_working"] = last_working
        if change and timeout and change.after > end + timeout:  # the wait for a `[[process]]` outlasted the timeout
            return sighting | {"late": change.at}
        if change:
            return sighting | {"outcome": "seen", "after": change.after, "at": change.at}
        if doubt := self._find_doubt(state, start, end + timeout // 2):
            return sighting | {"outcome": "unobserved", "after": doubt[0], "obstacle": doubt[1]}
        return sighting

    def _find_doubt(self, state: ReportedState, start: int, middle: int) -> tuple[int, Obstacle] | None:
        """Return since when and why the lack of a report proves no miss; None if it does.

        A miss needs evidence that the source is the right one. Either `down` has matched before and the source is still
        live, or the source says "up" in the second half of the wait.
        """
        observer = self._observer
        if observer.problem and not any(gap.end > start for gap in observer.gaps):
            return observer.read_at, {"code": "unreadable", "detail": observer.problem}
        for gap in observer.gaps:
            # A status file is rewritten all the time, and what it says afterwards still holds.
            is_outdated = state is ReportedState.DOWN and observer.confirmed_at >= middle and not is_blind(gap)
            if gap.end > start and not is_outdated:
                return gap.start, describe_gap(gap)
        if state is ReportedState.UP:
            is_proven = observer.has_said_up or observer.down_at >= middle
            return None if is_proven else (start, {"code": "unmatched_up", "detail": observer.last_text})
        if self._was_down and not self._observations["repetitions"]:
            return start, {"code": "already_down", "detail": observer.down_text}
        if (observer.down_at and observer.is_live) or observer.confirmed_at >= middle:
            return None
        return start, {"code": "unmatched", "detail": observer.last_text}

    def _prove_earlier_misses(self) -> None:
        """A match shows that the condition is right, so the earlier faults without one were misses."""
        for repetition in self._observations["repetitions"]:
            failure = repetition["failure"]
            if failure["obstacle"] and failure["obstacle"]["code"] == "unmatched":
                self._mark_missed(failure)

    def _mark_missed(self, failure: Sighting) -> None:
        failure |= {"outcome": "missed", "after": failure["end"] + self._observations["timeout"], "obstacle": None}

    def _find_persistent_obstacle(self) -> Obstacle | None:
        latest = [
            repetition["failure"]["obstacle"] for repetition in self._observations["repetitions"][-MOST_UNOBSERVED:]
        ]
        if latest[-1] and self._observer.absence:  # not even a fault made the monitor create its log
            return {"code": "unreadable", "detail": self._observer.absence}
        return latest[-1] if len(latest) == MOST_UNOBSERVED and all(latest) else None

    def _poll_until(self, condition: Callable[[], bool], deadline: int | None = None) -> bool:
        """Read the monitor until the condition holds or a reading has started at or after the deadline."""
        while True:
            started = self._now()
            self._observer.poll()
            if condition():
                return True
            if deadline is not None and started >= deadline:
                return False
            until = started + self._observations["poll"]
            self._controls.sleep(max(0, (until if deadline is None else min(until, deadline)) - self._now()) / 1e6)
