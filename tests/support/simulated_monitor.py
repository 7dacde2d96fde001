"""A polling monitor and a fault on a simulated clock, for the repetitions of a detection experiment."""

from concurrent.futures import Future
from dataclasses import dataclass, field

from experimento.faults.detect.repetition import Controls, Repeater
from experimento.faults.observers import MonitorReport, ReportedState
from experimento.faults.observers.log import StatePatterns
from experimento.faults.observers.observer import StateObserver
from experimento.faults.plan import Span
from tests.support.made_run import START

SECOND = 1_000_000


@dataclass
class SimulatedMonitor:
    """Polls once a `period`, logs DOWN after `threshold` failed polls, and UP at the next good one."""

    period: int = SECOND
    threshold: int = 3
    down: str = "DOWN"  # the observer's patterns
    up: str = "UP"
    repeats_down: bool = False  # it logs DOWN at every failed poll from the threshold on
    reports_when_over: bool = False  # it logs DOWN and UP together, once the fault has ended
    ignores: tuple[int, ...] = ()  # the faults that it does not notice, from 1
    glitches: tuple[int, ...] = ()  # the recoveries after which it raises a false alarm, from 1
    unreadable: tuple[int, ...] = ()  # the faults during which its log cannot be read; 0: always
    is_broken: bool = False
    command: int = 0  # the duration of an injection, which takes effect at its end
    start_up: int = 0  # the time after the undo for which requests still fail, unseen by the monitor
    repaired_after: int | None = None  # something else ends each fault after this time
    log: list[str] = field(default_factory=lambda: ["UP"])
    name: str = "monitor.log"

    def __post_init__(self):
        self.now, self.next_poll = START, START + self.period // 3
        self.faults = self.failures = self.broken_from = 0
        self.says_down = False
        self.shows_up = bool(self.up)
        self.patterns = StatePatterns(self.down, self.up)

    def sleep(self, seconds):
        self.now += max(1, round(seconds * SECOND))
        while self.next_poll <= self.now:
            self._poll(self.next_poll)
            self.next_poll += self.period

    def get_early_end(self, at=None):
        if self.repaired_after is None or (at or self.now) < self.broken_from + self.repaired_after:
            return None
        return (self.broken_from + self.repaired_after,) * 2

    def _poll(self, at):
        if self.is_broken and not self.get_early_end(at) and at >= self.broken_from and self.faults not in self.ignores:
            self.failures += 1
            if self.reports_when_over:
                return
            if self.failures == self.threshold or (self.repeats_down and self.failures > self.threshold):
                self.log.append("DOWN")
                self.says_down = True
            return
        if self.reports_when_over and self.failures:
            self.log += ["DOWN", "UP"]
        self.failures = 0
        if self.says_down:
            self.says_down = False
            self.log.append("UP")
        elif self.faults in self.glitches and not self.is_broken:
            self.glitches = tuple(set(self.glitches) - {self.faults})
            self.log.append("DOWN")
            self.says_down = True

    def read(self):
        if 0 in self.unreadable or (self.is_broken and self.faults in self.unreadable):
            return [MonitorReport(ReportedState.UNREADABLE, "monitor.log: gone")]
        lines, self.log = self.log, []
        return [self.patterns.match(line) for line in lines]

    def is_serving(self, since):
        return self.now >= since + self.start_up

    def inject(self):
        self.faults += 1
        self.is_broken, self.broken_from = True, self.now + self.command
        return self._action(self.command)

    def undo(self):
        self.is_broken = False
        return self._action(0)

    def _action(self, lasts):
        future, end = Future(), self.now + lasts
        future.set_result(Span(self.now, end))
        future.done = lambda: self.now >= end
        return future

    def observe(self, times, *, seed=0, timeout=10 * SECOND, poll=10_000, hold=0, after_each=lambda observations: None):
        """Run the repetitions and a few periods more, and return the observations."""
        observations = {
            "fault": "crash", "source": "log", "monitor": self.name, "seed": seed, "spread": self.period,
            "period": self.period, "timeout": timeout, "poll": poll, "planned": times, "repetitions": [],
            "false_alarms": [], "healthy": 0, "blind": 0, "stopped": None, "hold": hold,
        }  # fmt: skip
        controls = Controls(lambda: self.now, self.sleep, self.inject, self.undo, self.is_serving, self.get_early_end)
        repeater = Repeater(observations, StateObserver(self, controls.now), controls, 30 * SECOND)
        repeater.run(lambda: after_each(observations))
        end = self.now + 3 * self.period
        repeater.watch(lambda: self.now >= end)
        return observations
