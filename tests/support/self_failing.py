"""Draws systems that make and log their own faults, and watches them through real files on a simulated clock.

A system keeps its own record of what happened. Its logs are untidy, and it runs before and after the experiment.
"""

import random
from bisect import bisect_right
from dataclasses import dataclass, field
from math import inf
from operator import itemgetter
from pathlib import Path

from comun.config.settings import Settings
from experimento.faults.detect.own_faults import Recorder, open_logs
from experimento.faults.plan import RepeatPlan
from experimento.faults.target import find_target
from experimento.judgement.summary import summarize
from experimento.runs.run_folder import Run
from experimento.stats.requirements import parse_requirement
from tests.support.made_run import START
from tests.support.simulated_commands import BadReading, FollowingCommand, ListingCommand, simulate_commands

SECOND = 1_000_000
POLL = 10_000
BEFORE = 30.0  # seconds that the system runs before the experiment, and after it
FIRST_OLD_ID = 500_000


@dataclass
class SelfFailing:
    """A voter, whose lines have ids, or a heartbeat, whose lines have none. Times are seconds."""

    has_ids: bool
    tick: float  # between two requests, or two heartbeats
    fails: float  # the share of ticks with a fault
    lag: float  # from a fault to its alarm; negative if the alarm is written first
    seconds: float
    misses: float = 0.0  # the share of faults without an alarm
    cries: float = 0.0  # the share of healthy ticks with an alarm
    dies_at: float | None = None  # the monitor writes nothing from then on
    weak_from: float = -BEFORE  # it neither misses nor cries before then
    weak_until: float = inf  # nor afterwards
    lines: int = 1  # of each fault
    line_gap: float = 0.0  # between two lines of one fault
    buffers: tuple[str, ...] = ()  # the logs that are written in blocks of 4,096 bytes
    is_one_log: bool = False
    has_earlier_run: bool = False  # its lines are still there, and its ids also began at 1
    is_emptied: bool = False  # the logs are emptied in the middle of the experiment
    empties_every: float = 0.0  # the monitor's log is emptied this often, just after a write
    trims_to: int = 0  # in the middle, each log is replaced by this many of its last lines
    ends_line_late: bool = False  # each write is the ending and then the text
    has_same_text: bool = False  # its alarms have no number
    encoding: str = "utf-8"
    ending: str = "\n"
    has_colours: bool = False
    has_times: bool = False  # each line ends with its time
    restarts: tuple[float, ...] = ()  # at each, the ids begin at 1 again
    numbers_faults: bool = False  # an id counts the faults, and not the requests; then no alarm can be false
    emptied_at_restart: tuple[str, ...] = ()  # the logs that a restart empties
    old_faults: int = 0  # from long before, with ids of their own
    are_old_faults_missed: bool = False
    listed: dict[str, BadReading | None] = field(default_factory=dict)  # the logs that a command lists whole
    followed: dict[str, tuple[float, ...]] = field(default_factory=dict)  # by a command; when it prints its history
    omits_history: bool = False  # those commands have `--tail 0`
    sets_lasts: bool = True
    fault_keys: str = ""  # more keys of [[fault]]
    keys: str = ""  # more keys of [monitor]
    seed: int = 0
    # The system's own record of the experiment.
    lags: list[float | None] = field(default_factory=list)  # of each fault; None for a miss
    false_alarms: int = 0

    @property
    def missed(self):
        return self.lags.count(None)

    def write_file(self, folder: Path) -> Path:
        number = r"(?P<id>\d+)" if self.has_ids else r"\d+"
        # A heartbeat's consecutive silences get one alarm.
        lasts = 1.5 * self.tick if not self.has_ids else 0.01 + 10 * self.line_gap if self.lines > 1 else None
        text = f"""
            name = "drawn"
            [[fault]]
            name = "own"
            {self._format_source("faults")}
            line = '^falló {number}'
            {f"lasts = {lasts}" if lasts and self.sets_lasts else ""}
            {self.fault_keys}
            [monitor]
            {self._format_source("faults" if self.is_one_log else "alarms")}
            down = '^alarma a {"" if self.has_same_text else number}'
            {self.keys}
        """
        (folder / "experiment.toml").write_text(text, encoding="utf-8")
        return folder / "experiment.toml"

    def _format_source(self, log):
        is_command = log in self.listed or log in self.followed
        return f'command = "{self._format_command(log)}"' if is_command else f'log = "{log}.log"'

    def _format_command(self, log):
        if log in self.listed:
            return f"show-logs {log} | grep motor || exit 0"
        return f"show-logs -f {log}" + " --tail 0" * self.omits_history

    def _make_commands(self, folder, seconds):
        commands = {}
        for log, bad_reading in self.listed.items():
            commands[self._format_command(log)] = ListingCommand(folder / f"{log}.log", seconds, bad_reading)
        for log, history_times in self.followed.items():
            command = FollowingCommand(folder / f"{log}.log", seconds, history_times)
            if self.omits_history:
                command.skip_history()
            commands[self._format_command(log)] = command
        return commands

    def _draw_lines(self):
        """Yield the time, log and text of each line, and keep the record."""
        draw = random.Random(self.seed)
        ticks = round((self.seconds + 2 * BEFORE) / self.tick)
        failing = [draw.random() < self.fails for _tick in range(ticks)] + [False]
        silent_for = 0.0
        for number in range(FIRST_OLD_ID, FIRST_OLD_ID + self.old_faults):
            yield -2 * BEFORE, "faults", f"falló {number} del motor"
            if not self.are_old_faults_missed:
                yield -2 * BEFORE, "alarms", f"alarma a {number} del motor"
        restarts = 0
        number = 0 if self.numbers_faults else -1
        for tick in range(ticks):
            at = (tick + 0.37) * self.tick - BEFORE
            if restarts < bisect_right(self.restarts, at):
                restarts += 1
                number = 0
            number += failing[tick] or not self.numbers_faults
            is_weak = self.weak_from <= at < self.weak_until
            is_counted = 0 <= at <= self.seconds
            is_alive = self.dies_at is None or at < self.dies_at
            lag = self.lag * draw.uniform(0.9, 1.1)
            if not (self.numbers_faults or self.listed):
                yield at, "faults", f"otro componente atendió {number}"
                if is_alive and not self.has_same_text:
                    yield at, "alarms", f"revisión {number} sin novedad, señor"
            if failing[tick]:
                for line in range(self.lines):
                    yield at + line * self.line_gap, "faults", f"falló {number} del motor"
                if not self.has_ids and failing[tick + 1]:
                    silent_for += self.tick
                    continue
                is_alarmed = is_alive and draw.random() >= self.misses * is_weak
                self.lags += [silent_for + lag if is_alarmed else None] * is_counted
                silent_for = 0.0
            else:
                is_alarmed = is_alive and draw.random() < self.cries * is_weak
                self.false_alarms += is_alarmed and is_counted
            if is_alarmed:
                yield at + lag, "alarms", f"alarma a {'' if self.has_same_text else number} del motor"

    def _list_writes(self, day="hoy"):
        """Return the time, file and bytes of each write. A buffer cuts lines anywhere."""
        self.lags, self.false_alarms = [], 0
        writes, pending = [], {"faults": b"", "alarms": b""}
        for at, log, text in sorted(self._draw_lines(), key=lambda line: line[0]):
            name = "faults" if self.is_one_log else log
            line = f"{text} {day} a las {at:.3f}" if self.has_times else text
            line = f"\x1b[31m{line}\x1b[0m" if self.has_colours else line
            pending[name] += (self.ending + line if self.ends_line_late else line + self.ending).encode(self.encoding)
            size = 4_096 if name in self.buffers else len(pending[name])
            if len(pending[name]) >= size:
                writes.append((START + round(at * SECOND), f"{name}.log", pending[name][:size]))
                pending[name] = pending[name][size:]
        return writes

    def observe(self, folder: Path, limit=None):
        """Run the experiment, and return its observations."""
        target = find_target(Settings.load(), str(self.write_file(folder)))
        writes = self._list_writes()
        mark = "\ufeff".encode(self.encoding) if self.encoding.startswith("utf-16") else b""

        def append(name, data):
            with (folder / name).open("ab") as file:
                file.write(data if file.tell() else mark + data)

        for log in self.followed:
            append(f"{log}.log", b"")
        for _at, name, data in self._list_writes("ayer") if self.has_earlier_run else ():
            append(name, data)
        for name in ("faults.log", "alarms.log"):
            if earlier := b"".join(data for at, other, data in writes if other == name and at < START):
                append(name, earlier)
        now = START
        end = START + round(self.seconds * SECOND)
        until = end + 12 * SECOND
        emptied_at = (START + end) // 2 if self.is_emptied or self.trims_to else until
        last_emptied = START
        fault = target.find_fault("own")
        restarts = [START + round(restart * SECOND) for restart in self.restarts]
        commands = self._make_commands(folder, lambda: (now - START) / SECOND)
        # A command may print although nothing is written, so an empty write stands for each of those moments.
        history_times = [START + round(time * SECOND) + POLL for times in self.followed.values() for time in times]
        writes = sorted([*writes, *((at, "faults.log", b"") for at in history_times + restarts)], key=itemgetter(0))
        with simulate_commands(commands), open_logs(target, fault, lambda: now) as logs:
            plan = RepeatPlan(timeout=logs.monitor.timeout, limit=limit)
            recorder = Recorder(logs, fault, plan)
            for at, name, data in (write for write in writes if START <= write[0] < until):
                if at > now:  # only the readings next to a write can show anything
                    logs.poll()
                    now = max(now, at // POLL * POLL)
                    logs.poll()
                    now += POLL
                    if at > emptied_at:
                        emptied_at = until
                        for path in folder.glob("*.log"):
                            self._shorten(path)
                if restarts and at >= restarts[0]:
                    del restarts[0]
                    for log in self.emptied_at_restart:
                        (folder / f"{log}.log").write_bytes(b"")
                append(name, data)
                if self.empties_every and name == "alarms.log" and at > last_emptied + self.empties_every * SECOND:
                    last_emptied = at
                    (folder / name).write_bytes(b"")
            logs.poll()
            now = max(now, until)
            logs.poll()
            return recorder.observe(START, end, until)[0]

    def _shorten(self, path):
        if not self.trims_to:
            path.write_bytes(b"")
            return
        new = path.with_name("new")
        new.write_bytes(b"".join(path.read_bytes().splitlines(keepends=True)[-self.trims_to :]))
        new.replace(path)

    def judge(self, folder: Path, *texts):
        """Return the summary of an experiment with these requirements."""
        requirements = [parse_requirement(text) for text in texts]
        limit = max((item.value / SECOND for item in requirements if item.subject == "detection"), default=None)
        plan = {"experiment": "drawn", "no_load": True, "hops": [], "evidence": False}
        return summarize(Run("run", [], plan=plan, observations=self.observe(folder, limit)), requirements)


def draw_system(seed: int, monitor: str) -> SelfFailing:
    """Draw a system with some hundred faults, and a monitor that is "sound", "weak" or "random"."""
    draw = random.Random(f"{seed} {monitor}")
    has_ids = draw.random() < 0.5
    tick = draw.choice([0.05, 0.2, 1.0] if has_ids else [0.5, 1.0, 2.0])
    fails = draw.choice([0.1, 0.2, 0.3])
    lag = draw.choice([-0.3, 0.02, 0.3, 2.0]) if has_ids else tick * draw.choice([0.05, 1.0])
    system = SelfFailing(has_ids, tick, fails, lag, seconds=130 * tick / fails, seed=seed)
    if monitor == "weak":
        flaw = draw.choice(["misses", "cries", "both", "dies"])
        system.misses = draw.uniform(0.25, 0.6) if flaw in ("misses", "both") else 0.0
        system.cries = draw.uniform(0.02, 0.05) if flaw in ("cries", "both") else 0.0
        system.dies_at = system.seconds / 2 if flaw == "dies" else None
    elif monitor == "random":  # a fault makes an alarm no more likely
        system.cries = draw.choice([0.1, 0.5, 0.9, 0.98, 1.0])
        system.misses = 1 - system.cries
    system.lines = draw.choice([1, 1, 9])
    system.is_one_log = draw.random() < 0.25
    system.buffers = draw.choice([(), (), (), (), ("faults",), ("alarms",), ("faults", "alarms")])
    if system.is_one_log and system.buffers:
        system.buffers = ("faults",)
    system.has_earlier_run = not system.buffers and draw.random() < 0.4
    system.is_emptied = not system.buffers and draw.random() < 0.2
    system.encoding = draw.choice(["utf-8", "cp1252", "utf-16-le"])
    system.ending = draw.choice(["\n", "\r\n"])
    system.has_colours = draw.random() < 0.3
    return system


def draw_doubtful_system(seed: int, monitor: str, trouble: str) -> SelfFailing:
    """Draw a system whose old lines may look new, or its new ones old, by a `trouble` of `TROUBLES`."""
    draw = random.Random(f"{seed} {monitor} {trouble}")
    has_ids = trouble == "restart" or draw.random() < 0.8
    tick = draw.choice([0.2, 0.5, 1.0] if has_ids else [0.5, 1.0])
    fails = draw.choice([0.2, 0.3])
    lag = draw.choice([-0.3, 0.02, 0.3, 2.0]) if has_ids else 0.05 * tick
    system = SelfFailing(has_ids, tick, fails, lag, seconds=130 * tick / fails, seed=seed)
    system.lines = draw.choice([1, 3])
    system.line_gap = draw.choice([0, 0.002])
    system.sets_lasts = not has_ids or draw.random() < 0.3
    system.is_one_log = draw.random() < 0.3
    logs = draw.choice([("faults",)] if system.is_one_log else [("faults",), ("alarms",), ("faults", "alarms")])
    TROUBLES[trouble](system, logs, draw)
    if monitor == "weak":
        flaw = "misses" if system.numbers_faults else draw.choice(["misses", "cries", "both"])
        system.misses = draw.choice([0.05, 0.3, 0.6, 1.0]) if flaw != "cries" else 0.0
        system.cries = draw.choice([0.01, 0.05]) if flaw != "misses" else 0.0
        if system.restarts:
            restart = draw.choice(system.restarts)
            system.weak_from, system.weak_until = draw.choice([(-BEFORE, inf), (restart, inf), (-BEFORE, restart)])
    elif monitor == "random":
        system.numbers_faults = False
        system.cries = draw.choice([0.1, 0.5, 0.9, 1.0])
        system.misses = 1 - system.cries
    return system


def _draw_restarts(system, logs, draw):
    lives = draw.choice([2, 2, 3, 5])
    system.restarts = tuple(system.seconds * (life + draw.uniform(-0.3, 0.3)) / lives for life in range(1, lives))
    system.numbers_faults = draw.random() < 0.6
    system.emptied_at_restart = draw.choice([(), logs])
    if draw.random() < 0.2:
        system.listed = dict.fromkeys(logs)
    elif not (system.emptied_at_restart or system.numbers_faults) and draw.random() < 0.5:
        system.buffers = logs


def _draw_old_faults(system, draw):
    system.old_faults = draw.choice([0, 40, 1_000])
    system.are_old_faults_missed = draw.random() < 0.3


def _draw_bad_reading(system, logs, draw):
    _draw_old_faults(system, draw)
    at = draw.choice([-1, 0.01, draw.uniform(1, system.seconds), draw.uniform(1, system.seconds)])
    kept = draw.choice([(0, 0), (0, draw.random()), (draw.random(), 1)])
    system.listed = dict.fromkeys(logs, BadReading(at, kept))


def _draw_slow_history(system, logs, draw):
    _draw_old_faults(system, draw)
    for log in logs:
        first = draw.choice([-0.01, draw.uniform(0.1, 1), draw.uniform(1, 8)])
        pause = draw.choice([0.02, 0.1, 1.0])
        system.followed[log] = tuple(first + part * pause for part in range(draw.choice([1, 1, 4])))


TROUBLES = {"restart": _draw_restarts, "bad reading": _draw_bad_reading, "slow history": _draw_slow_history}
